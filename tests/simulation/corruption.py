"""Corrupts durable data by changing bytes, making them unreadable or forging a different but self-consistent log.

Only data covered by the durable marker is affected, because corruption beyond it looks like a torn write.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from random import Random

from kvnode.log.checkpoint import checkpoint_path, checkpoint_seqs, read_checkpoint
from kvnode.log.mark import RecordEnd, decode_mark, encode_mark
from kvnode.log.record import BadRecord, Record, SegmentHeader, decode_header, encode, encode_header, split
from kvnode.log.segment import first_seq_of, segment_name
from tests.support.log.memory_disk import MemoryDisk, MemoryFile

METADATA_FILES = ("ballot", "mark", "identity")
Content = tuple[SegmentHeader, int, list[Record]]
"""A segment's header, the header's end offset, and its records."""


def segments_of(disk: MemoryDisk, directory: Path) -> list[str]:
    names = disk.listdir(directory) if disk.cached.get(str(directory)) else []
    return [name for name in names if first_seq_of(name) is not None]


def mark_of(disk: MemoryDisk, directory: Path) -> RecordEnd | None:
    """Return the durable marker as it would be after a power failure, or None if it is missing, invalid or empty."""
    try:
        mark = decode_mark(disk.file(directory / "mark").synced)
    except (BadRecord, FileNotFoundError):
        return None
    return mark if mark.seq else None


def choices(disk: MemoryDisk, directory: Path) -> list[tuple[str, int]]:
    """Return (file name, prefix length) for the data that may be corrupted. Segments are repeated to weight them."""
    mark = mark_of(disk, directory)
    segments = segments_of(disk, directory)
    if mark is None or not segments or "identity" not in disk.listdir(directory):
        return []
    found = [(name, _common_size(disk.file(directory / name))) for name in [*segments[:-1] * 3, *METADATA_FILES]]
    end = _end_of(disk.file(directory / segments[-1]), mark.seq)
    found += [(segments[-1], end)] * 3 if end else []
    for seq in checkpoint_seqs(disk, directory):
        path = checkpoint_path(directory, seq)
        found.append((str(path.relative_to(directory)), _common_size(disk.file(path))))
    return [(name, size) for name, size in found if size]


def corrupt_bytes(file: MemoryFile, at: int, end: int, random: Random) -> None:
    """Change the bytes from `at` to `end`, both in the page cache and on disk."""
    for position in range(at, end):
        file.data[position] ^= random.randint(1, 255)
    synced = bytearray(file.synced)
    synced[at : min(end, len(synced))] = file.data[at : min(end, len(synced))]
    file.synced = bytes(synced)


def corrupt_newest_checkpoint(disk: MemoryDisk, directory: Path, random: Random) -> bool:
    """Change one byte of it. Return False if there is no checkpoint."""
    seqs = checkpoint_seqs(disk, directory) if segments_of(disk, directory) else []
    if seqs:
        file = disk.file(checkpoint_path(directory, seqs[-1]))
        at = random.randrange(_common_size(file))
        corrupt_bytes(file, at, at + 1, random)
    return bool(seqs)


def intact_restore_points(disk: MemoryDisk, directory: Path) -> set[int]:
    """Return the seqs from which a start could replay the log; 0 stands for the empty state."""
    intact = {0}
    for seq in checkpoint_seqs(disk, directory):
        with suppress(BadRecord):
            intact.add(read_checkpoint(disk, checkpoint_path(directory, seq)).end.seq)
    return {seq for seq in intact if disk.kind(directory / segment_name(seq + 1))}


def forge(disk: MemoryDisk, directory: Path, random: Random) -> dict[int, int]:
    """Make the log diverge at a random durable record, by changing timestamps and recomputing the checksums.

    Return a map from the new checksums to the old ones.
    """
    mark = mark_of(disk, directory)
    names = segments_of(disk, directory)
    contents = [_content(disk.file(directory / name)) for name in names]
    known = [content for content in contents if content is not None]
    if mark is None or len(known) < len(contents):
        return {}
    ends = [record.last_seq for _, _, records in known for record in records if record.last_seq <= mark.seq]
    if not ends or ends[-1] != mark.seq:
        return {}
    from_seq = random.choice(ends)
    forged: dict[int, int] = {}
    checksum = 0
    for name, (header, _, records) in zip(names, known, strict=True):
        parts: list[bytes] = []
        if forged:
            header = SegmentHeader(header.cluster_id, header.node_id, header.first_seq, checksum, header.prev_term)
        parts.append(encode_header(header))
        for record in records:
            if record.last_seq >= from_seq:
                previous = checksum if forged else record.prev_checksum
                fields = (previous, record.first_seq, record.term, record.time_ms + 1, record.commit_seq)
                before, record = record, encode(*fields, record.entries, record.outcomes)
                forged[record.checksum] = before.checksum if record.last_seq <= mark.seq else record.checksum
            checksum = record.checksum
            parts.append(record.raw)
            if record.last_seq == mark.seq:
                disk.put(directory / "mark", encode_mark(RecordEnd(mark.seq, record.term, record.checksum)))
        disk.put(directory / name, b"".join(parts))
    return forged


def holds(disk: MemoryDisk, directory: Path, mark: RecordEnd) -> bool:
    """Whether the log is intact and durably contains the record at `mark`."""
    contents = [_content(disk.file(directory / name)) for name in segments_of(disk, directory)]
    records = [record for content in contents if content is not None for record in content[2]]
    is_there = any(record.last_seq == mark.seq and record.checksum == mark.checksum for record in records)
    known = mark_of(disk, directory)
    return is_there and None not in contents and known is not None and known.seq >= mark.seq


def _content(file: MemoryFile) -> Content | None:
    try:
        header, end = decode_header(bytes(file.data))
        # Zeros are preallocated; no record ends in one.
        return header, end, split(bytes(file.data[end:]).rstrip(b"\0"))
    except BadRecord:
        return None


def _end_of(file: MemoryFile, seq: int) -> int:
    """Return the end offset of the record that ends at `seq`, or 0 if it is missing or follows corruption."""
    try:
        _, end = decode_header(file.synced)
        while True:
            record = split(file.synced[end : end + _size_at(file.synced, end)])[0]
            end += record.size
            if record.last_seq >= seq:
                return end if record.last_seq == seq else 0
    except (BadRecord, IndexError):
        return 0


def _size_at(data: bytes, offset: int) -> int:
    return 11 + int.from_bytes(data[offset + 7 : offset + 11], "big")


def _common_size(file: MemoryFile) -> int:
    return min(len(file.data), len(file.synced))
