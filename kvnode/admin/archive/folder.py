"""Reads and writes the objects of one cluster in a store. Everything that it returns has been verified."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future
from functools import partial
from itertools import chain

from kvnode.admin.archive import catalog
from kvnode.admin.archive.catalog import ANY_VERSION, CHECKPOINTS, LOG, Base, Catalog, Run
from kvnode.admin.archive.contents import Batch, Header, checkpoint_frames, checkpoint_header
from kvnode.admin.archive.stores.store import Store
from kvnode.admin.errors import Failure
from kvnode.admin.system import REAL_SYSTEM, System
from kvnode.log.record import BadRecord

IDENTITY = re.compile("[0-9a-f]{32}")
READS_MAX = 16
"""The small runs that are downloaded at the same time."""


class UnusableError(Failure):
    """An object is corrupt, or an archiver has deleted it since it was listed. A new catalog leaves it out."""


def is_cluster_folder(store: Store, prefix: str = "") -> bool:
    """Whether a cluster's objects are at the top of the store, or in the folder `prefix`."""
    return any(ANY_VERSION.fullmatch(name) for each in (CHECKPOINTS, LOG) for name, _ in store.objects(prefix + each))


def identities_in(store: Store) -> list[str]:
    return sorted(name for name in store.folders() if IDENTITY.fullmatch(name) and is_cluster_folder(store, f"{name}/"))


class Folder:
    """One cluster's part of an archive.

    Threads may share it. `identity` is "" if the store itself is the cluster's folder.

    `corrupt` has the reason for each object that was found to be corrupt, which is also passed to `warn`."""

    def __init__(self, store: Store, identity: str, warn: Callable[[str], None], system: System = REAL_SYSTEM) -> None:
        self.identity = identity
        self.location = f"{store.location}/{identity}" if identity else store.location
        self.corrupt: dict[str, str] = {}
        self.warn = warn
        self._store = store
        self._system = system
        self._prefix = f"{identity}/" if identity else ""

    def catalog(self) -> Catalog:
        """During a merge, a listing can lack both the old runs and the new one, so a loss must be seen twice."""
        seen = None
        while True:
            found = Catalog(self._sizes(CHECKPOINTS) | self._sizes(LOG), self.corrupt)
            ranges = [missing for missing in found.missing_ranges() if not missing.was_skipped]
            if ranges == seen or (found.bases and not ranges):
                return found
            seen = ranges

    def catalog_from(self, seq: int) -> Catalog:
        """List only the runs that start at `seq` or later."""
        return Catalog(self._sizes(LOG, f"{seq:020}"), self.corrupt)

    def _sizes(self, kind: str, after: str = "") -> dict[str, int]:
        return {f"{kind}/{name}": size for name, size in self._store.objects(self._prefix + kind, after)}

    # Reading. These methods raise UnusableError.

    def read_run(self, run: Run) -> Batch:
        batch = Batch()
        try:
            batch.add(self._read(run.name))
        except BadRecord as bad:
            raise self.mark_corrupt(run.name, str(bad)) from None
        if batch.run() != run:
            raise self.mark_corrupt(run.name, "it is truncated, or its records do not match its name")
        return batch

    def read_runs(self, runs: Iterable[Run]) -> Iterator[tuple[Run, Batch]]:
        """Read ahead, because an hour has thousands of runs until they are merged."""
        ahead: deque[tuple[Run, Future[Batch]]] = deque()
        for run in runs:
            ahead.append((run, self._system.in_background(partial(self.read_run, run))))
            while len(ahead) >= READS_MAX or sum(each.size for each, _ in ahead) > 2 * catalog.OBJECT_BYTES:
                yield ahead[0][0], ahead.popleft()[1].result()
        yield from ((run, reading.result()) for run, reading in ahead)

    def read_base(self, base: Base) -> tuple[Header, Iterator[bytes]]:
        """Return a checkpoint's header and its frames. It is fully verified only when all frames have been read."""
        frames = self._frames(base)
        first = next(frames)
        return checkpoint_header(first), chain([first], frames)

    def _frames(self, base: Base) -> Iterator[bytes]:
        name = ""
        try:
            frames = checkpoint_frames((self._read(name := each) for each in base.names()), base.digest)
            header = checkpoint_header(first := next(frames))
            if (header.end.seq, header.time_ms) != (base.seq, base.time_ms):
                raise BadRecord("the checkpoint does not match its name")
            yield first
            yield from frames
        except BadRecord as bad:
            where = "" if name == next(base.names()) else " (in this part or an earlier one)"
            raise self.mark_corrupt(name, bad.reason + where) from None

    def _read(self, name: str) -> bytes:
        if (data := self._store.read(self._prefix + name)) is not None:
            return data
        if name in self._sizes(name.partition("/")[0]) and self._store.read(self._prefix + name) is None:
            raise self.mark_corrupt(name, "it is listed, but has no content")
        raise UnusableError(f"{self.location}/{name} was deleted while it was being read")

    def mark_corrupt(self, name: str, reason: str) -> UnusableError:
        text = f"{self.location}/{name} is corrupt: {reason}"
        if name not in self.corrupt:
            self.corrupt[name] = reason
            self.warn(text)
        return UnusableError(text)

    # Writing

    def create(self, name: str, data: bytes) -> None:
        """Store an object, unless another archiver or an upload that timed out has done so."""
        path = self._prefix + name
        if not self._store.create(path, data) and (found := self._store.read(path)) != data:
            if found is not None:
                self.warn(f"{self.location}/{name} differs from the cluster's copy, so it is uploaded again")
            self._store.delete([path])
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

    def delete(self, names: Sequence[str]) -> None:
        if names:
            self._store.delete([self._prefix + name for name in names])
