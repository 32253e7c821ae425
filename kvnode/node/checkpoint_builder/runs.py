"""Temporary storage for sorted runs of changes (changes.py).

A stored run is a sequence of blocks, so that reading it takes little memory:

    size of the pairs (4 bytes) | size of the large edits (8 bytes) | msgpack array of (key, change) | large edits

Large edits belong to the block's last pair. They are read only when that key is replayed, and never if a later run
replaces the key.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator
from pathlib import Path
from struct import Struct
from typing import Any, Final

import msgpack

from kvnode.log.files import CHUNK_BYTES, Files, write_paced
from kvnode.log.space import SPILL_BYTES
from kvnode.node.checkpoint_builder.changes import KEY_OVERHEAD_BYTES, PIECE_BYTES, Run, base_of, pieces_of
from kvnode.packing import Packing

FILE_STEP_BYTES = SPILL_BYTES
BLOCK_BYTES = 64 * 1024
"""A block ends when its pairs take about this much memory. A quarter of it is the limit for one change in a block."""
_HEADER: Final = Struct(">IQ")


class Spool:
    """An append-only sequence of `size` bytes. Its start is in a temporary file, and the remainder is in memory.

    The file grows in steps of FILE_STEP_BYTES, because log/space.py reserves no more disk space than that. It is opened
    for each access, so an abandoned fold leaves no descriptor open."""

    def __init__(self, files: Files, path: Path, rest: Callable[[], None]) -> None:
        self.size = 0
        self._files = files
        self._path = path
        self._rest = rest
        self._tail: dict[int, bytearray] = {}
        """The chunks that are not in the file, by their number. Growing one large buffer would copy it."""
        self._file_bytes = 0
        self._chunk_bytes = min(CHUNK_BYTES, FILE_STEP_BYTES)

    def append(self, data: Any) -> None:
        view = memoryview(data)
        while view:
            number, start = divmod(self.size, self._chunk_bytes)
            if not start:
                self._tail[number] = bytearray(self._chunk_bytes)
            count = min(len(view), self._chunk_bytes - start)
            memoryview(self._tail[number])[start : start + count] = view[:count]
            view = view[count:]
            self.size += count
            if start + count == self._chunk_bytes and self.size - self._file_bytes >= FILE_STEP_BYTES:
                self._spill()
        self._rest()

    def _spill(self) -> None:
        fd = self._files.open_write(self._path) if self._file_bytes else self._files.create(self._path)
        try:
            for number in list(self._tail):
                write_paced(self._files, fd, bytes(self._tail.pop(number)), number * self._chunk_bytes)
                self._rest()
        finally:
            self._files.close(fd)
        self._file_bytes = self.size

    def read(self, at: int, count: int) -> bytes:
        parts: list[Any] = []
        end = at + count
        if at < self._file_bytes:
            count = min(end, self._file_bytes) - at
            fd = self._files.open_read(self._path)
            try:
                parts.append(self._files.pread(fd, count, at))
            finally:
                self._files.close(fd)
            if len(parts[0]) < count:
                raise OSError(errno.EIO, "the temporary file is truncated", str(self._path))
            at += count
        while at < end:
            number, start = divmod(at, self._chunk_bytes)
            parts.append(memoryview(self._tail[number])[start : start + end - at])
            at += len(parts[-1])
        return b"".join(parts)

    def release(self, at: int) -> None:
        """Free the memory of the bytes from `at` on, which must not be read again."""
        for number in [number for number in self._tail if number * self._chunk_bytes >= at]:
            del self._tail[number]

    def delete(self) -> None:
        self._tail.clear()
        if self._file_bytes:
            self._files.unlink(self._path)


class Extent:
    """A range of a spool. Iterating over it reads it in pieces."""

    def __init__(self, spool: Spool, start: int, end: int) -> None:
        self.spool = spool
        self.start = start
        self.end = end

    def __len__(self) -> int:
        return self.end - self.start

    def __iter__(self) -> Iterator[bytes]:
        for at in range(self.start, self.end, PIECE_BYTES):
            yield self.spool.read(at, min(PIECE_BYTES, self.end - at))


def write_run(spool: Spool, run: Run) -> Extent:
    start, packing = spool.size, Packing()
    pairs: list[Any] = []
    block_bytes = 0
    for pair in run:
        key, change = pair
        size = _size(change)
        if size > BLOCK_BYTES // 4:
            _write_large(spool, packing, pairs, key, change)
            pairs, block_bytes = [], 0
            continue
        pairs.append(pair)
        block_bytes += KEY_OVERHEAD_BYTES + len(key) + size
        if block_bytes >= BLOCK_BYTES:
            _write_block(spool, packing.pack(pairs), 0)
            pairs, block_bytes = [], 0
    if pairs:
        _write_block(spool, packing.pack(pairs), 0)
    return Extent(spool, start, spool.size)


def _size(change: Any) -> int:
    if change is None:
        return 0
    if type(change) is bytes:
        return len(change)
    base, edits, last = change
    size = len(edits)
    if type(base) is bytes:
        size += len(base)
    if last is not None and type(last[1]) is bytes:
        size += len(last[1])
    return size


def _write_large(spool: Spool, packing: Packing, pairs: list[Any], key: bytes, change: Any) -> None:
    """End a block with a change whose contents all become large edits."""
    base: Any = base_of(change)
    edits: Any = b"" if change is base else change[1]
    last: Any = None if change is base else change[2]
    head = b""
    if type(base) is bytes:
        head = packing.pack(("SET", base))
    tail = b"" if last is None else packing.pack(last)
    _write_block(spool, packing.pack([*pairs, (key, None if head else base)]), len(head) + len(edits) + len(tail))
    spool.append(head)
    for piece in pieces_of(edits):
        spool.append(piece)
    spool.append(tail)


def _write_block(spool: Spool, pairs: bytes, large_bytes: int) -> None:
    spool.append(_HEADER.pack(len(pairs), large_bytes) + pairs)


def read_run(run: Extent) -> Iterator[tuple[bytes, Any]]:
    spool, at = run.spool, run.start
    while at < run.end:
        pairs_bytes, large_bytes = _HEADER.unpack(spool.read(at, _HEADER.size))
        pairs = msgpack.unpackb(spool.read(at + _HEADER.size, pairs_bytes), use_list=False)
        at += _HEADER.size + pairs_bytes + large_bytes
        if large_bytes:
            key, base = pairs[-1]
            pairs = (*pairs[:-1], (key, (base, Extent(spool, at - large_bytes, at), None)))
        yield from pairs
