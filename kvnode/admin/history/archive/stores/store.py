"""The interface of a place that holds immutable objects, and its errors."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Protocol

from kvnode.admin.errors import Failure, Refusal

TIMEOUT_VARIABLE = "KVNODE_ARCHIVE_TIMEOUT"
PAGE_OBJECTS = 1000
"""The most that S3 lists in one reply."""


class StoreRefusal(Refusal):
    """The operator must correct something, such as the location, the credentials or the permissions."""


class StrayKey(StoreRefusal):
    """A bucket has a key such as `a//b`, for which obstore discards a whole page of a listing."""


class StoreFailure(Failure):
    """The store is down or full, so a later attempt may succeed. A write that failed may have been applied."""


class StoreUnreachable(StoreFailure):
    """The service has sent no complete reply."""


class Store(Protocol):
    """Objects with names such as `folder/name`. Every method is thread-safe, and can raise these errors.

    Each part of a name must sort after "0", because listings may skip the others."""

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
