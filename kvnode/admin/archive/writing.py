"""Stores and deletes the objects of one cluster. Nothing else changes an archive."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

from kvnode.admin.history.archive import catalog
from kvnode.admin.history.archive.contents import Header, checkpoint_frames, checkpoint_header
from kvnode.admin.history.archive.folder import Folder
from kvnode.admin.history.archive.names import Base
from kvnode.admin.history.archive.stores.store import StoreFailure, StoreRefusal

DELETIONS_MAX = 1000
"""The objects that are deleted with one request."""


class DeletionRefusedError(StoreFailure):
    """The store protects an object, as with Object Lock, or the archiver may not delete. Uploads still work."""


class WritableFolder(Folder):
    """A Folder that an archiver may change. The methods raise Failure."""

    def create(self, name: str, data: bytes) -> None:
        """Store an object, unless another archiver or an upload that timed out has done so."""
        path = self._prefix + name
        if not self._store.create(path, data) and (found := self._store.read(path)) != data:
            if found is not None:
                self.warn(f"{self.location}/{name} differs from the cluster's copy, so it is uploaded again")
            self.delete([name])
            self._store.create(path, data)
        self.corrupt.pop(name, None)

    def create_base(self, pieces: Iterable[bytes], size: int, digest: str) -> Header:
        """Store a checkpoint. Raises BadRecord. Safety: A corrupt one never gets its last part."""
        frames, part_bytes = checkpoint_frames(pieces, digest), catalog.OBJECT_BYTES
        header = checkpoint_header(first := next(frames))
        part = bytearray(first)
        for name in Base(header.end.seq, header.time_ms, digest, -(-size // part_bytes)).names():
            while len(part) < part_bytes and (data := next(frames, b"")):
                part += data
            self.create(name, bytes(memoryview(part)[:part_bytes]))
            del part[:part_bytes]
        return header

    def delete(self, names: Iterable[str]) -> None:
        paths = (self._prefix + name for name in names)
        while some := list(islice(paths, DELETIONS_MAX)):
            try:
                self._store.delete(some)
            except StoreRefusal as refusal:
                raise DeletionRefusedError(str(refusal)) from None
