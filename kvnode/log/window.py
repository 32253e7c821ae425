"""A buffered reader for files that may be corrupt. It reads a record at any offset and finds the next valid record.

After a read error, the range is read again page by page. A record that overlaps an unreadable page is rejected.

Memory use is limited to one buffer of `chunk_bytes`, or one record if that is larger. Search time is limited too,
because a file may be full of byte sequences that look like the start of a huge record. The search checks a candidate's
leading fields before it reads the whole record, and it counts the bytes that it reads and checks without success. Once
they exceed WASTE_FACTOR times the file size, the search stops and the rest of the file counts as corrupt.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

import google_crc32c

from kvnode.log.files import CHUNK_BYTES, PAGE_BYTES, Files
from kvnode.log.record import FRAME_START, HEADER_BYTES, BadRecord, Record, decode_at

WASTE_FACTOR: Final = 16
WASTE_BYTES_MIN: Final = 64 * 1024 * 1024
WASTE_PER_TRY: Final = 1024
"""The fixed cost in bytes that each failed attempt adds to the wasted work."""

SECTOR_BYTES: Final = 512
"""Disks write atomically in units of this size or a multiple of it."""

_INTEGER: Final = rb"([\x00-\x7f]|\xcc.|\xcd..|\xce....|\xcf........)"
_ARRAY: Final = rb"(?:[\x91-\x9f]|\xdc..|\xdd....)"
_BEGINNING: Final = re.compile(
    re.escape(FRAME_START) + rb"....\xc6(....)(?:[\x97-\x9f]|\xdc..|\xdd....)" + _INTEGER * 5 + _ARRAY, re.DOTALL
)
"""Matches the start of a record: length, prev_checksum, first_seq, term, time_ms, commit_seq and an array of entries.
"""
LARGE_RECORD_BYTES: Final = 2 * 1024 * 1024
_BEGINNING_BYTES_MAX: Final = HEADER_BYTES + 5 + 5 * 9 + 5


class Window:
    """A sliding buffer over the bytes [0, size) of an open file.

    `progress` is called with the number of bytes that each read covers for the first time. `read_large`, if given, is
    called with the offset and size of each record above LARGE_RECORD_BYTES, which is then not loaded into the buffer.
    """

    def __init__(
        self,
        files: Files,
        fd: int,
        size: int,
        progress: Callable[[int], None] | None = None,
        *,
        chunk_bytes: int = CHUNK_BYTES,
        read_large: Callable[[int, int], Record] | None = None,
    ) -> None:
        self.size = size
        self._files = files
        self._fd = fd
        self._progress = progress
        self._read_large = read_large
        self._chunk_bytes = max(chunk_bytes, 4 * _BEGINNING_BYTES_MAX)
        self._data = b""
        self._at = 0
        self._read_to = 0
        self._unreadable: list[tuple[int, int, str]] = []
        self._waste_left = max(WASTE_FACTOR * size, WASTE_BYTES_MIN)

    def head(self, count: int) -> bytes:
        """Return up to `count` bytes from the start of the file. Unreadable bytes are returned as zeros."""
        self._load(0, max(count, self._chunk_bytes))
        return self._data[:count]

    def record_at(self, offset: int) -> Record:
        """Return the record at `offset`. Raises BadRecord with the offset in the file."""
        while True:
            try:
                # Treat an offset before the buffer like a record that extends past its end: both need a reload.
                if offset < self._at:
                    raise BadRecord("", is_short=True)
                record = decode_at(self._data, offset - self._at)
                if self._unreadable:
                    self.refuse_unreadable(offset, offset + record.size)
                return record
            except BadRecord as bad:
                if self._unreadable:
                    self.refuse_unreadable(offset, offset + HEADER_BYTES)
                if bad.is_short and self._read_large is not None and self.announced(offset) > LARGE_RECORD_BYTES:
                    self._read_to = offset + self.announced(offset)
                    return self._read_large(offset, self.announced(offset))
                if bad.is_short and self._load_record(offset):
                    continue
                if self._unreadable:
                    self.refuse_unreadable(offset, offset + self.announced(offset))
                self._waste_left -= self.announced(offset) + WASTE_PER_TRY
                raise BadRecord(bad.reason, offset, is_short=bad.is_short, may_be_torn=bad.may_be_torn) from None

    def find(self, offset: int, low_seq: int, high_seq: int) -> tuple[int, Record] | None:
        """Return (offset, record) for the first record at or after `offset` that lies in [low_seq, high_seq]."""
        while offset + HEADER_BYTES < self.size and self._waste_left > 0:
            if not self._covers(offset, _BEGINNING_BYTES_MAX):
                self._load(offset, self._chunk_bytes)
            match = _BEGINNING.search(self._data, offset - self._at)
            if match is None:
                end = self._at + len(self._data)
                # Overlap with the next buffer, in case a record starts right at the end of this one.
                offset = end if end >= self.size else max(offset + 1, end - _BEGINNING_BYTES_MAX)
                continue
            offset = self._at + match.start()
            if self._can_be_record(match, offset, low_seq, high_seq):
                try:
                    record = self.record_at(offset)
                except BadRecord:
                    pass
                else:
                    if low_seq <= record.first_seq and record.last_seq <= high_seq:
                        return offset, record
                    offset += record.size - 1  # The record is out of range, so skip its contents too.
            self._waste_left -= WASTE_PER_TRY
            offset += 1
        return None

    def find_after(self, bad_at: int, low_seq: int, high_seq: int) -> tuple[int, Record] | None:
        """Find the next record after the corrupt record at `bad_at`.

        If the corrupt record's length field points to a record that continues it, that record is returned without
        searching the bytes in between. This matters because a stored value may itself contain the bytes of a record.
        """
        size = self.announced(bad_at)
        if size and bad_at + size < self.size and self._covers(bad_at, size):
            start = bad_at - self._at
            announced = int.from_bytes(self._data[start + 2 : start + 6])
            found = google_crc32c.value(self._data[start + HEADER_BYTES : start + size])
            try:
                record = self.record_at(bad_at + size)
            except BadRecord:
                pass
            else:
                in_range = low_seq <= record.first_seq and record.last_seq <= high_seq
                if in_range and record.prev_checksum in (announced, found):
                    return bad_at + size, record
        return self.find(bad_at + 1, low_seq, high_seq)

    def has_unwritten_sector(self, start: int, end: int) -> bool:
        """Whether the range [start, end) contains a sector that was never written and still holds zeros.

        Only sectors that end within the range count. The bytes of the first sector before `start` are ignored.
        """
        while (sector_end := start - start % SECTOR_BYTES + SECTOR_BYTES) <= end:
            if not self._covers(start, SECTOR_BYTES):
                self._load(start, self._chunk_bytes)
            sector = self._data[start - self._at : sector_end - self._at]
            if not sector.strip(b"\0") and not self._is_unreadable(start, sector_end):
                return True
            start = sector_end
        return False

    def _can_be_record(self, match: re.Match[bytes], offset: int, low_seq: int, high_seq: int) -> bool:
        if offset + HEADER_BYTES + int.from_bytes(match[1]) > self.size:
            return False
        _, first_seq, term, _, commit_seq = (_integer(match[i]) for i in range(2, 7))
        return low_seq <= first_seq <= high_seq and term > 0 and commit_seq < first_seq

    def announced(self, offset: int) -> int:
        """Return the record size in the frame header at `offset`, or 0 if there is no header or it exceeds the file."""
        head = self._data[offset - self._at : offset - self._at + HEADER_BYTES] if offset >= self._at else b""
        if len(head) < HEADER_BYTES or not head.startswith(FRAME_START) or head[6] != 0xC6:
            return 0
        size = HEADER_BYTES + int.from_bytes(head[7:])
        return size if offset + size <= self.size else 0

    def _load_record(self, offset: int) -> bool:
        """Load the record at `offset` into the buffer, up to the end of the file. Return False if already loaded."""
        end = self._at + len(self._data)
        size = self.announced(offset) or HEADER_BYTES
        if self._at <= offset and (offset + size <= end or end >= self.size):
            return False
        self._load(offset, max(size, self._chunk_bytes))
        return True

    def _covers(self, offset: int, count: int) -> bool:
        return self._at <= offset and min(offset + count, self.size) <= self._at + len(self._data)

    def _load(self, offset: int, count: int) -> None:
        count = max(min(count, self.size - offset), 0)
        pieces: list[bytes] = []
        for start, data, reason in read_past_errors(self._files, self._fd, count, offset):
            pieces.append(data)
            if reason is not None:
                self._note_unreadable(start, start + len(data), reason)
        self._data, self._at = b"".join(pieces), offset
        end = offset + len(self._data)
        if len(self._data) < count:
            self.size = end  # The file was truncated during the read.
        new = end - self._read_to
        self._waste_left -= max(len(self._data) - max(new, 0), 0)
        if new > 0:
            self._read_to = end
            if self._progress is not None:
                self._progress(new)

    def _note_unreadable(self, start: int, end: int, reason: str) -> None:
        if self._is_unreadable(start, end):
            return
        if self._unreadable and self._unreadable[-1][1] == start:
            start = self._unreadable.pop()[0]
        self._unreadable.append((start, end, reason))

    def _is_unreadable(self, start: int, end: int) -> bool:
        return any(at < end and start < at_end for at, at_end, _ in self._unreadable)

    def refuse_unreadable(self, start: int, end: int) -> None:
        """Raise BadRecord if an earlier read failed for any of the bytes [start, end)."""
        for at, at_end, reason in self._unreadable:
            if at < end and start < at_end:
                raise BadRecord(f"the disk reports a read error ({reason})", start, may_be_torn=False)


def read_past_errors(files: Files, fd: int, count: int, offset: int) -> list[tuple[int, bytes, str | None]]:
    """Read up to `count` bytes at `offset` and return them as a list of (offset, data, error message).

    The message is None for readable data. For each unreadable page, the data is zeros.
    """
    try:
        return [(offset, files.pread(fd, count, offset), None)]
    except OSError as error:
        if offset // PAGE_BYTES == (offset + count - 1) // PAGE_BYTES:
            return [(offset, bytes(count), error.strerror or str(error))]
    pieces: list[tuple[int, bytes, str | None]] = []
    at = offset
    while at < offset + count:
        size = min(PAGE_BYTES - at % PAGE_BYTES, offset + count - at)
        pieces += read_past_errors(files, fd, size, at)
        at += size
    return pieces


def pieces_past_errors(files: Files, fd: int, start: int, end: int) -> Iterator[bytes]:
    """Yield the bytes [start, end) of a file in chunks, for copying.

    Unreadable bytes and bytes past the end of the file become zeros, which cannot be mistaken for a record.
    """
    for at in range(start, end, CHUNK_BYTES):
        size = min(CHUNK_BYTES, end - at)
        yield b"".join([data for _, data, _ in read_past_errors(files, fd, size, at)]).ljust(size, b"\0")


def _integer(encoded: bytes) -> int:
    return encoded[0] if len(encoded) == 1 else int.from_bytes(encoded[1:])
