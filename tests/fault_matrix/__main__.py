"""`python -m tests.fault_matrix`: the table of rows, as Markdown."""

from __future__ import annotations

from tests.fault_matrix.table import render

print(render(), end="")
