"""Helpers that corrupt the files of a stopped or running node.

`record_locations` locates the records of an intact log, and `flip_records` corrupts selected records.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from kvnode.log.identity import decode_identity
from kvnode.log.record import BadRecord, Record, decode_at, decode_header, encode
from kvnode.log.recovery import open_log


@dataclass(frozen=True, slots=True)
class RecordLocation:
    """A record with its segment file and offset."""

    path: Path
    offset: int
    record: Record

    @property
    def size(self) -> int:
        return len(self.record.raw)


def segments(directory: Path) -> list[Path]:
    return sorted(directory.glob("*.log"))


def record_locations(directory: Path) -> Iterator[RecordLocation]:
    """Yield every record of an intact log. Raise BadRecord at an invalid or partly written record."""
    for path in segments(directory):
        data = path.read_bytes()
        _, offset = decode_header(data)
        data = data.rstrip(b"\0")  # Skip the preallocated space.
        while offset < len(data):
            try:
                record = decode_at(data, offset)
            except BadRecord:
                if path.read_bytes().rstrip(b"\0") == data:
                    raise
                return  # A running node was appending this record during the first read.
            yield RecordLocation(path, offset, record)
            offset += len(record.raw)


def locate_records(directory: Path, seqs: Iterable[int]) -> list[RecordLocation]:
    """Locate the records that contain the given entries."""
    wanted = set(seqs)
    return [
        location
        for location in record_locations(directory)
        if wanted & set(range(location.record.first_seq, location.record.last_seq + 1))
    ]


def last_seq(directory: Path) -> int:
    return list(record_locations(directory))[-1].record.last_seq


def flip(path: Path, offset: int, count: int = 1) -> None:
    """Invert bytes in place."""
    with path.open("r+b") as file:
        file.seek(offset)
        data = file.read(count)
        assert len(data) == count
        file.seek(offset)
        file.write(bytes(byte ^ 0xFF for byte in data))


def flip_records(directory: Path, seqs: Iterable[int]) -> list[RecordLocation]:
    """Corrupt the records that contain the given entries, and return their locations."""
    corrupted = locate_records(directory, seqs)
    for location in corrupted:
        flip(location.path, location.offset + location.size // 2, min(4, location.size // 2))
    return corrupted


def forge(directory: Path, from_seq: int) -> None:
    """Rewrite the log with a different value in each SET from `from_seq` on.

    The result is a diverged log whose checksums and checksum chain are valid.
    """
    identity = decode_identity((directory / "identity").read_bytes())
    forged = directory.with_name(directory.name + ".forged")
    opened = open_log(forged, cluster_id=identity.cluster_id, node_id=identity.node_id, members=identity.members)
    checksum = 0
    for record in [location.record for location in record_locations(directory)]:
        entries = record.entries if record.last_seq < from_seq else [_forged(entry) for entry in record.entries]
        written = encode(
            checksum, record.first_seq, record.term, record.time_ms, record.commit_seq, entries, record.outcomes
        )
        checksum = written.checksum
        if written.term > opened.log.hard_state.term:
            opened.log.save_hard_state(written.term, None)
        opened.log.append([written])
    opened.log.save_identity(replace(identity, may_vote=True))
    opened.log.close()
    shutil.copy(directory / "ballot", forged / "ballot")
    shutil.rmtree(directory)
    forged.rename(directory)


def _forged(entry: Any) -> Any:
    return [entry[0], entry[1], b"forged"] if entry[0] == "SET" else entry
