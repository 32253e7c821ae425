"""Sorts the lost keys into temporary files, in the order in which they are written.

Safety: A job's data is written before the key that makes a worker run it, because a worker drops a job that has no
data. Counters come before both, so that new keys cannot take the ids of the old ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from itertools import chain
from pathlib import Path

from kvclient.migration.pieces import HASH, LIST, SET, STREAM, STRING, ZSET
from kvnode.admin.recover.frames import read_frames, writing_frames
from kvnode.admin.recover.lost.counters import has_only_numbers
from kvnode.admin.recover.values import StoredKey, batches_of, stored_key

STAGES = {STRING: 1, HASH: 1, SET: 2, ZSET: 3, STREAM: 4, LIST: 5}
"""Stage 0 has the counters."""


def read_batches(path: Path) -> Iterator[list[StoredKey]]:
    return ([*map(stored_key, batch)] for batch in read_frames(path))


class Stages:
    """Keys in batches of one database and stage. The files are named after `place`."""

    def __init__(self, rows: Iterable[StoredKey], place: Path) -> None:
        self._paths = [Path(f"{place}-{number}") for number in range(max(STAGES.values()) + 1)]
        self.count = 0
        with ExitStack() as stack:
            files = [stack.enter_context(writing_frames(path)) for path in self._paths]
            for batch in batches_of(rows):
                parts: list[list[StoredKey]] = [[] for _ in files]
                for row in batch:
                    parts[0 if has_only_numbers(row) else STAGES[row.type]].append(row)
                for append, part in zip(files, parts, strict=True):
                    if part:
                        self.count += len(part)
                        append(part)

    def counters(self) -> Iterator[list[StoredKey]]:
        return read_batches(self._paths[0])

    def others(self) -> Iterator[list[StoredKey]]:
        return chain.from_iterable(map(read_batches, self._paths[1:]))

    def rows(self, *types: bytes) -> Iterator[StoredKey]:
        """Yield the keys of these types. Strings and hashes come together."""
        numbers = {STAGES[type] for type in types} | ({0} if STRING in types else set())
        return (row for number in sorted(numbers) for batch in read_batches(self._paths[number]) for row in batch)
