"""The interface of a place that holds immutable objects, and its errors."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Protocol

from kvnode.admin.errors import Failure, Refusal


class StoreRefusal(Refusal):
    """The operator must correct something, such as the location, the credentials or the permissions."""


class StoreFailure(Failure):
    """The store is down or full, so a later attempt may succeed. A write that failed may have been applied."""


class Store(Protocol):
    """Objects with names such as `folder/name`. Every method is thread-safe, and can raise either error."""

    location: str
    """The path or URL, without secrets or a trailing slash."""

    def create(self, name: str, data: bytes) -> bool:
        """Write an object atomically and durably, or return False if it exists.

        The name must determine the content, because not every file system or service can refuse a second writer.
        """

    def read(self, name: str) -> bytes | None:
        """Return an object's content, or None if it does not exist."""

    def objects(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        """Yield the base name and size of each object directly in `folder` that sorts after `after`, in that order.

        The listing is fetched a page at a time, so the caller may stop early, or delete objects while it iterates.
        """

    def folders(self) -> list[str]:
        """Return the sorted names of the folders at the top level."""

    def delete(self, names: Sequence[str]) -> None:
        """Delete those of the objects that exist, in any order. After an error, any of them may remain."""
