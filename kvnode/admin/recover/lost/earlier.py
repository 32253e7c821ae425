"""What earlier recoveries have written, so that no later one writes it again.

The log shows that by their markers, also for a recovery from another machine. But a source may end before those writes,
and a large recovery compacts the log itself. Each recovery therefore also leaves a ledger in its folder.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from hashlib import blake2b
from pathlib import Path

from kvnode.admin.recover.folder import Job
from kvnode.admin.recover.frames import read_frames, writing_frames
from kvnode.store.effects import Entry
from kvnode.store.verbs import added_by

DIGEST_BYTES = 8

Written = tuple[int, bytes, bytes | None]
"""A database, a key, and the result of `digests_in` for what it got."""


def digest_of(element: bytes) -> bytes:
    return blake2b(element, digest_size=DIGEST_BYTES).digest()


def digests_in(effects: Sequence[Entry]) -> bytes | None:
    """Return the joined digests of the elements that a key's effects add, or None if they write the key as a whole."""
    found: list[bytes] = []
    for effect in effects:
        if effect[0] != "XADD":  # A stream is written as a whole.
            found += map(digest_of, added_by(effect))
    return b"".join(found) or None


@dataclass(frozen=True, slots=True)
class Ledger:
    """The writes of one run. The other fields are as in Job."""

    run: str
    identity: str
    option: str
    seq: int
    batches: Iterable[Sequence[Written]]

    @classmethod
    def of(cls, job: Job, plan: Path, steps: dict[int, int]) -> Ledger:
        """Return the ledger of a plan. `steps` has the last step that is done in each database."""
        return cls(job.run, job.identity, job.option, job.seq, _written(plan, steps, set(job.skipped)))

    @classmethod
    def read(cls, path: Path) -> Ledger:
        frames = read_frames(path)
        run, identity, option, seq = next(frames)
        return cls(run, identity, option, seq, frames)

    def without(self, databases: set[int]) -> Ledger:
        return replace(self, batches=([each for each in batch if each[0] not in databases] for batch in self.batches))

    def write(self, path: Path) -> None:
        with writing_frames(path) as append:
            append((self.run, self.identity, self.option, self.seq))
            for batch in self.batches:
                append(batch)


def _written(plan: Path, steps: dict[int, int], skipped: set[int]) -> Iterator[list[Written]]:
    done = 0
    for batch in read_frames(plan):
        yield [
            (db, key, None if effects[0][0] == "SET" else digests_in(effects))
            for step, (db, key, _, effects, _, _) in enumerate(batch, done + 1)
            if step <= steps[db] and step not in skipped
        ]
        done += len(batch)
