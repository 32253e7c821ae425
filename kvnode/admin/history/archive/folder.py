"""Lists and reads the objects of one cluster in a store. Everything that it returns has been verified."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from functools import lru_cache, partial
from itertools import chain, takewhile

from kvnode.admin.errors import Failure
from kvnode.admin.history.archive import catalog
from kvnode.admin.history.archive.catalog import Catalog
from kvnode.admin.history.archive.contents import Batch, Header, checkpoint_frames, checkpoint_header
from kvnode.admin.history.archive.listing import Listing, Window
from kvnode.admin.history.archive.names import (
    ANY_VERSION,
    CHECKPOINTS,
    CLAIMS,
    CONFLICTS,
    LOG,
    Base,
    Claim,
    Listed,
    Point,
    Run,
    SkipMarker,
    leading_seq,
)
from kvnode.admin.history.archive.stores.store import Store
from kvnode.admin.system import REAL_SYSTEM, System
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord

IDENTITY = re.compile("[0-9a-f]{32}")
READS_MAX = 16
"""The small runs that are downloaded at the same time."""
CHECKSUMS_MAX = 1024
"""The downloaded checksums that are remembered, because an archiver compares the same objects in each round."""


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
        self._log = Listing(store, self._prefix, LOG)
        self._checkpoints = Listing(store, self._prefix, CHECKPOINTS)
        self._conflicts = Listing(store, self._prefix, CONFLICTS)
        self.checksum_at = lru_cache(CHECKSUMS_MAX)(self._checksum_at)

    # Listing

    def catalog(self, from_seq: int = 0) -> Catalog:
        """List everything from a seq on. An archiver never does that."""

        def attempt() -> Catalog:
            objects = chain(self._checkpoints.objects(from_seq), self._log.objects(from_seq), self._conflicts.objects())
            return Catalog(objects, self.corrupt, from_seq)

        return _settled(attempt)

    def newest(self, near_seq: int = 0) -> Catalog:
        """List the last checkpoints and runs, or all of a small archive. A good guess of its end saves requests."""

        def attempt() -> Catalog:
            parts = self._checkpoints.newest(near_seq, lambda objects: Catalog(objects, self.corrupt).bases)
            log = self._log.newest(near_seq, lambda objects: Catalog(objects, self.corrupt).log)
            return self._catalog_of(log, parts.objects)

        return _settled(attempt)

    def newest_state(self, near_seq: int) -> Catalog:
        """Like `newest`, but list all runs that the newest state needs, however many those are."""
        found = self.newest(near_seq)
        from_seq, step = found.from_seq, found.last_seq + 1 - found.from_seq
        while found.bases and found.listed_after(seq := found.bases[-1].seq) > seq:
            from_seq, step = max(0, min(from_seq, seq) - step), 4 * step  # A run may start before the checkpoint.
            found = self.catalog(from_seq)
        return found

    def window(self, from_seq: int) -> Catalog:
        """List the next runs that start at `from_seq` or later, and the checkpoints after the gaps among them."""

        def attempt() -> Catalog:
            log = self._log.window(from_seq)
            seqs = {each.last_seq for each in log.objects if isinstance(each, SkipMarker)}
            parts = self._checkpoints.window(min(seqs)).objects if seqs else []
            return self._catalog_of(log, [part for part in parts if leading_seq(part) in seqs])

        return _settled(attempt, needs_base=False)

    def oldest(self, until_ms: int) -> Catalog:
        """List the first checkpoints of that age, and the log up to them: about a window, but enough to delete one."""
        parts = self._checkpoints.window().objects
        if not (seqs := [base.seq for base in Catalog(parts, self.corrupt).bases if base.time_ms <= until_ms]):
            return Catalog([], {})
        first = self._log.window()
        listed_seq = leading_seq(first.objects[-1]) if first.has_more else seqs[-1]
        last_seq = max(seqs[:3] + [seq for seq in seqs if seq <= listed_seq])  # The second may follow a gap.
        log = chain(first.objects, self._log.objects(listed_seq + 1) if last_seq > listed_seq else ())
        objects = (takewhile(lambda each: leading_seq(each) <= last_seq, kind) for kind in (parts, log))
        return Catalog(chain(*objects, self._conflicts.objects()), self.corrupt)

    def claims(self) -> list[Claim]:
        names = (f"{CLAIMS}/{name}" for name, _ in self._store.objects(self._prefix + CLAIMS))
        return [claim for name in names if (claim := Claim.parse(name))]

    def _catalog_of(self, log: Window, parts: list[Listed]) -> Catalog:
        return Catalog(chain(parts, log.objects, self._conflicts.objects()), self.corrupt, log.from_seq, log.has_more)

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
        """Yield each run with its records. Read ahead, because an hour has thousands of runs until they are merged."""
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

    def read_end(self, stored: Run | Base) -> tuple[RecordEnd, int]:
        """Return the position and the time at which an object ends."""
        if isinstance(stored, Run):
            return self.read_run(stored).end, stored.latest_ms
        return self.read_base(stored)[0].end, stored.time_ms

    def end_of(self, stored: Run | Base) -> Point:
        """Like `read_end`, but this trusts a run's name, and downloads a checkpoint's header only once."""
        return stored.end if isinstance(stored, Run) else Point(stored.seq, self.checksum_at(stored, stored.seq) or 0)

    def _checksum_at(self, stored: Run | Base, seq: int) -> int | None:
        """Return an object's checksum of the log up to `seq`, or None if none of its records ends or starts there."""
        if isinstance(stored, Base):
            return self.read_end(stored)[0].checksum if seq == stored.seq else None
        if seq == stored.last_seq:
            return stored.checksum
        return next((checksum for at, checksum in self.read_run(stored).checksums() if at == seq), None)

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
        kind, _, file = name.partition("/")
        listed = (each for each, _ in self._store.objects(self._prefix + kind, file[:-1]) if each >= file)
        if next(listed, "") == file and self._store.read(self._prefix + name) is None:
            raise self.mark_corrupt(name, "it is listed, but has no content")
        raise UnusableError(f"{self.location}/{name} was deleted while it was being read")

    def mark_corrupt(self, name: str, reason: str) -> UnusableError:
        text = f"{self.location}/{name} is corrupt: {reason}"
        if name not in self.corrupt:
            self.corrupt[name] = reason
            self.warn(text)
        return UnusableError(text)


def _settled(attempt: Callable[[], Catalog], *, needs_base: bool = True) -> Catalog:
    """Repeat a listing until it can be trusted.

    During a merge, a listing can lack both the old runs and the new one, so a loss must be seen twice."""
    seen = None
    while True:
        found = attempt()
        ranges = [each for each in (found.missing_ranges() if needs_base else found.holes()) if not each.was_skipped]
        if ranges == seen or (not ranges and (found.bases or not needs_base)):
            return found
        seen = ranges
        del found  # It may be large.
