"""Error handling for operations on an open log. After one disk failure, every later operation fails too."""

from __future__ import annotations

from pathlib import Path

from kvnode.invariant import InvariantError
from kvnode.log.errors import DiskError, DoesNotFit, LogError, NoSpaceError


class Operations:
    """Wraps each log operation, as in `with operations("append to the log"):`, and remembers the first failure.

    An OSError is raised as DiskError, and every later operation raises the same error. NoSpaceError and DoesNotFit are
    recoverable, so they do not count as failures.
    """

    def __init__(self, directory: Path) -> None:
        self.failure: str | None = None
        self.is_closed = False
        self._directory = directory

    def __call__(self, what: str) -> Operation:
        return Operation(self, what)

    def begin(self, what: str) -> None:
        if self.is_closed:
            raise InvariantError(f"cannot {what}: the log is closed")
        if self.failure is not None:
            raise DiskError(self.failure)

    def fail(self, what: str, error: BaseException) -> None:
        if isinstance(error, (NoSpaceError, DoesNotFit)):
            return
        if isinstance(error, OSError):
            self.failure = (
                f"Could not {what} in {self._directory}: {error.strerror or error}. The state of the data on disk is "
                "unknown, so the node must exit. Check the disk, then restart the node to recover the log."
            )
            raise DiskError(self.failure) from error
        if isinstance(error, LogError):
            self.failure = str(error)


class Operation:
    """The context manager that `Operations` returns for one operation."""

    def __init__(self, operations: Operations, what: str) -> None:
        self._operations = operations
        self._what = what

    def __enter__(self) -> None:
        self._operations.begin(self._what)

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: object) -> None:
        if error is not None:
            self._operations.fail(self._what, error)
