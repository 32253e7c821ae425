"""Reads a large record from its file in pieces. Decoding it at once would take several times its size in memory."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, cast

import google_crc32c
import msgpack

from kvnode.log.files import CHUNK_BYTES, Files
from kvnode.log.record import HEADER_BYTES, BadRecord, Record

BATCH_BYTES: Final = 64 * 1024


def read_large_record(files: Files, fd: int, progress: Callable[[int], None] | None, offset: int, size: int) -> Record:
    """Verify the record of `size` bytes at `offset`. Raises BadRecord or OSError.

    The result has no `raw` bytes, and its `entries` are a LargeEntries, which is valid while `fd` is open."""
    checksum = int.from_bytes(files.pread(fd, HEADER_BYTES, offset)[2:6])
    payload = _Payload(files, fd, offset, size, checksum)
    while data := payload.read(CHUNK_BYTES):
        if progress is not None:
            progress(len(data))
    entries = LargeEntries(_Payload(files, fd, offset, size, checksum))
    prev_checksum, first_seq, term, time_ms, commit_seq = entries.head
    record = Record(b"", checksum, prev_checksum, first_seq, term, time_ms, commit_seq, cast(Any, entries), None)
    record.size = size
    return record


class _Payload:
    """A record's payload as a file object. Reading past its end verifies the checksum."""

    def __init__(self, files: Files, fd: int, offset: int, size: int, checksum: int) -> None:
        self.offset = offset
        self._files = files
        self._fd = fd
        self._at = offset + HEADER_BYTES
        self._end = offset + size
        self._expected = checksum
        self._checksum = 0

    def read(self, count: int) -> bytes:
        data = self._files.pread(self._fd, min(count, self._end - self._at), self._at)
        self._at += len(data)
        self._checksum = google_crc32c.extend(self._checksum, data)
        if not data and (self._at < self._end or self._checksum != self._expected):
            raise BadRecord("checksum mismatch", self.offset)
        return data


class LargeEntries:
    """The entries of a large record. They can be read once. `head` has the five fields that precede them."""

    def __init__(self, payload: _Payload) -> None:
        self._payload = payload
        self._unpacker = msgpack.Unpacker(payload, read_size=CHUNK_BYTES, use_list=False, max_buffer_size=0)
        try:
            self._unpacker.read_array_header()
            self.head = [int(self._unpacker.unpack()) for _ in range(5)]
            self._count: int = self._unpacker.read_array_header()
        except (ValueError, TypeError, msgpack.OutOfData):
            raise BadRecord("the payload is not a valid record", payload.offset, may_be_torn=False) from None

    def __len__(self) -> int:
        return self._count

    def batches(self) -> Iterator[tuple[list[Any], int]]:
        """Yield lists of entries with their size in bytes. A TX is replaced by its effects.

        Raises BadRecord or OSError, possibly after the last batch, because the file is read a second time."""
        unpacker = self._unpacker
        batch: list[Any] = []
        start = 0
        try:
            for _ in range(self._count):
                fields, verb = unpacker.read_array_header(), unpacker.unpack()
                for _ in range(unpacker.read_array_header() if verb == "TX" else 1):
                    if verb == "TX":
                        batch.append(unpacker.unpack())
                    else:
                        batch.append((verb, *[unpacker.unpack() for _ in range(fields - 1)]))
                    if unpacker.tell() - start >= BATCH_BYTES:
                        yield batch, unpacker.tell() - start
                        batch, start = [], unpacker.tell()
        except (ValueError, msgpack.OutOfData):
            raise BadRecord("the payload is not valid msgpack", self._payload.offset) from None
        yield batch, unpacker.tell() - start
        # Safety: the bytes that were decoded must match the checksum, not only those of the first read.
        while self._payload.read(CHUNK_BYTES):
            pass
