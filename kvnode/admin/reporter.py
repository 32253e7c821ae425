"""How a long operation reports to the operator while it runs. kvnode/cli/progress.py implements it."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Protocol


class Progress(Protocol):
    """The progress of one step."""

    def add(self, count: int) -> None:
        """Advance by `count` bytes."""

    def of(self, bytes_done: int, bytes_total: int) -> None:
        """Set both the progress and the total, for work whose size is not known in advance."""


class Reporter(Protocol):
    """Where an operation sends its progress, notes and warnings."""

    def progress(self, what: str, total_bytes: int = 0) -> AbstractContextManager[Progress]:
        """Show the progress of one step until the block ends."""

    def note(self, text: str) -> None:
        """Report something unexpected that does not stop the operation."""

    def warn(self, text: str) -> None:
        """Report something that the operator should check."""
