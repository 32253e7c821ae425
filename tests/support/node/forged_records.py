"""Forges records that differ from those of the cluster but have valid checksums."""

from __future__ import annotations

from kvnode.log.record import Record, encode


def forged(records: list[Record], seq: int, value: str = "forged") -> list[Record]:
    """Return a valid chain of records in which the entry at `seq` has a different value."""
    made: list[Record] = []
    for record in records:
        entries = [list(entry) for entry in record.entries]
        if record.first_seq <= seq <= record.last_seq:
            entries[seq - record.first_seq] = ["SET", b"k", value.encode()]
        prev = made[-1].checksum if made else 0
        fields = (record.first_seq, record.term, record.time_ms, record.commit_seq, entries, record.outcomes)
        made.append(encode(prev, *fields))
    return made
