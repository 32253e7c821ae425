"""Recognizes paused queues among deleted keys, by their names. A purge may pause a queue before it deletes it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import heappop, heappush

from kvclient.job_libraries import BULLMQ
from kvclient.migration.pieces import HASH, LIST
from kvnode.admin.recover.finding.selection import Name, Tally
from kvnode.admin.recover.lost.bullmq import is_meta, queue_of
from kvnode.admin.recover.lost.loss import effects_from, elements_of
from kvnode.admin.recover.values import StoredKey

_META, _FLAG, _WAIT, _PAUSED = map(BULLMQ.part, ("meta", "pause_flag", "wait", "paused"))


class Pauses:
    """Takes back the pause that `obliterate()` sets, in the databases whose keys were deleted and not flushed.

    `resumed` has those queues of BullMQ and Bull, and `left` the other keys whose names suggest a pause."""

    def __init__(self, databases: set[int]) -> None:
        self._databases = databases
        self.resumed: set[Name] = set()
        self.left = Tally()

    def without_pauses(self, rows: Iterable[StoredKey]) -> Iterator[StoredKey]:
        """Yield the keys as they were before the pauses. Both `rows` and the result are in order."""
        renamed: list[StoredKey] = []
        for row in rows:
            while renamed and renamed[0][:2] < row[:2]:
                yield heappop(renamed)
            if renamed and renamed[0][:2] == row[:2] and row.type == LIST:
                yield row._replace(effects=[*row.effects, *heappop(renamed).effects], tail=row.tail)
            elif row.db not in self._databases or not row.name.endswith((_META, b"paused")):
                yield row
            elif row.name.endswith(_PAUSED) and row.type == LIST and queue_of(*row[:2]) in self.resumed:
                wait = row.name.removesuffix(_PAUSED) + _WAIT
                heappush(renamed, row._replace(name=wait, effects=[(each[0], wait, *each[2:]) for each in row.effects]))
            else:
                yield from self._without_flag(row)
        yield from sorted(renamed)

    def _without_flag(self, row: StoredKey) -> Iterator[StoredKey]:
        if row.name.endswith(_FLAG) and row.plain_string == b"1":
            self.resumed.add(queue_of(*row[:2]))
        elif is_meta(row) and (fields := elements_of(row.effects)).pop(b"paused", None):
            self.resumed.add(queue_of(*row[:2]))
            yield row._replace(effects=effects_from(HASH, row.name, fields))
        else:
            self.left.add(row.db, [row.name] * row.name.endswith(b"paused"))
            yield row
