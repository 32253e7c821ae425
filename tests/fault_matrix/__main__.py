"""Prints the fault matrix as a Markdown table: `python -m tests.fault_matrix`."""

from __future__ import annotations

from tests.fault_matrix.table import render

print(render(), end="")
