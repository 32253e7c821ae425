"""Checks that every write acknowledged during a benchmark is in the logs of a quorum.

The load generator gives each write a unique value that starts with `RUN:NUMBER:` (see load/main.c). After a benchmark,
the nodes are killed and their logs are read as `kvnode inspect-log` reads them, verifying the checksum chain.

This does not show that a write was fsynced before it was acknowledged. That is tested in tests/faults, where the disk
drops unsynced data, and in tests/costs, which counts fsyncs.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain, zip_longest
from pathlib import Path

from kvnode.log.record import Record
from kvnode.log.viewing.listing import list_log
from kvnode.log.viewing.reader import Fault, Found, Reader

RUN_BYTES = 16
NUMBER_END = RUN_BYTES + 1 + 12
SHOWN_MAX = 5
WRITES = frozenset({"SET", "UPD", "LPUSH", "SADD", "ZADD", "XADD"})
"""The effects that the load generator's writes are logged as. The value is the last field of each."""


class LostWrites(Exception):
    """An acknowledged write is missing from a quorum of logs, or a log is corrupt."""


@dataclass(frozen=True, slots=True)
class Proof:
    """The number of acknowledged writes, and how many of them were found on every node."""

    acknowledged: int
    everywhere: int


def prove(logs: Sequence[Path], acknowledged: Mapping[str, Collection[int]]) -> Proof:
    """Search the logs of all nodes for the acknowledged writes, given as write numbers by run ID.

    Raises LostWrites if any write is in fewer than a quorum of the logs.
    """
    holders = {run: bytearray(max(numbers, default=-1) + 1) for run, numbers in acknowledged.items()}
    by_name = {run.encode(): writes for run, writes in holders.items()}
    for records in zip_longest(*map(read_records, logs)):
        if len({record and record.raw for record in records}) == 1:  # One search covers equal records.
            note_writes(records[0], (1 << len(logs)) - 1, by_name)
        else:
            for position, record in enumerate(records):
                if record is not None:
                    note_writes(record, 1 << position, by_name)
    majority = len(logs) // 2 + 1
    everywhere, lost = 0, Counter[str]()
    for run, numbers in acknowledged.items():
        found = holders[run] if len(numbers) == len(holders[run]) else bytes(map(holders[run].__getitem__, numbers))
        for held_by, count in Counter(found).items():
            everywhere += count if held_by == (1 << len(logs)) - 1 else 0
            lost[run] += count if held_by.bit_count() < majority else 0
    if lost.total():
        shown = ", ".join(f"{count} of run {run}" for run, count in lost.most_common(SHOWN_MAX) if count)
        raise LostWrites(f"acknowledged writes are missing from a quorum of logs: {shown}")
    return Proof(sum(map(len, acknowledged.values())), everywhere)


def read_records(log: Path) -> Iterator[Record]:
    """Raises LostWrites if the log is corrupt."""
    for item in Reader(list_log(log)):
        if isinstance(item, Fault) and not item.is_torn:
            raise LostWrites(f"a log is corrupt: {item}")
        if isinstance(item, Found):
            yield item.record


def note_writes(record: Record, bits: int, holders: Mapping[bytes, bytearray]) -> None:
    """Set `bits` in `holders` for each write in this record."""
    for entry in chain.from_iterable(entry[1] if entry[0] == "TX" else (entry,) for entry in record.entries):
        if entry[0] not in WRITES:
            continue
        value = entry[-1]
        writes = holders.get(value[:RUN_BYTES])
        if writes is not None:
            number = int(value[RUN_BYTES + 1 : NUMBER_END])
            if number < len(writes):
                writes[number] |= bits
