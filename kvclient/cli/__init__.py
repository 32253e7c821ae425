"""The `kvclient` command line and its shell. The `kvnode` tools share some of these modules."""

from typing import Any


def __getattr__(name: str) -> Any:
    """Import the entry point `main` on demand, so that the shared modules do not slow a node's start."""
    if name != "main":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from kvclient.cli.commands import main

    return main
