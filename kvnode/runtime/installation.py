"""Tells whether this installation of kvnode is compiled or pure Python."""

from __future__ import annotations

from importlib.machinery import ExtensionFileLoader
from importlib.util import find_spec


def build_name() -> str:
    """Return "compiled" or "pure Python". The compiled library is not loaded, so that `--version` stays fast."""
    spec = find_spec("kvnode.record_head")  # setup.py compiles all its modules or none, so any of them will do.
    return "compiled" if spec is not None and isinstance(spec.loader, ExtensionFileLoader) else "pure Python"
