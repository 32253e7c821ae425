"""A region of memory whose huge pages a test can count."""

from __future__ import annotations

import ctypes
import mmap
import os
import re
from pathlib import Path
from typing import BinaryIO

import pytest

from kvnode.runtime.tuning.huge_pages import PAGE, PIECE

SIZE = 5 * PIECE
PAGES = PIECE // PAGE


class Memory:
    """An anonymous or file-backed mapping. `pieces` is the number of aligned huge pages that fit in it."""

    def __init__(self, file: int = -1) -> None:
        anonymous = mmap.MAP_ANONYMOUS if file == -1 else 0
        self._mapping = mmap.mmap(file, SIZE, flags=mmap.MAP_PRIVATE | anonymous)
        self._mapping.madvise(mmap.MADV_DONTDUMP)  # This keeps the kernel from merging adjacent mappings.
        self._held = ctypes.c_char.from_buffer(self._mapping)
        self._address = ctypes.addressof(self._held)
        self._before = -self._address % PIECE
        self.pieces = (SIZE - self._before) // PIECE

    def _positions(self, piece: int, pages: int) -> range:
        first = self._before + piece * PIECE
        return range(first, first + pages * PAGE, PAGE)

    def use_all(self) -> None:
        for piece in range(self.pieces):
            self.use(piece)

    def holds_all(self) -> bool:
        return all(self.holds(piece) for piece in range(self.pieces))

    def is_all_huge(self) -> bool:
        return self.huge_bytes() == self.pieces * PIECE

    def use(self, piece: int, pages: int = PAGES) -> None:
        for number, position in enumerate(self._positions(piece, pages)):
            self._mapping[position] = number % 251

    def holds(self, piece: int, pages: int = PAGES) -> bool:
        return all(self._mapping[position] == n % 251 for n, position in enumerate(self._positions(piece, pages)))

    def pin(self, piece: int) -> BinaryIO:
        """Return a pipe that references a page of `piece`. Until it is closed, MADV_COLLAPSE fails with EAGAIN."""
        reader, writer = os.pipe()
        iovec = (ctypes.c_size_t * 2)(self._address + self._positions(piece, 1)[0], PAGE)
        size = ctypes.CDLL(None).vmsplice(writer, iovec, ctypes.c_size_t(1), 0)
        os.close(writer)
        if size < 0:
            os.close(reader)
            pytest.skip("needs vmsplice, which a seccomp filter may forbid")
        return os.fdopen(reader, "rb")

    def forbid(self) -> None:
        self._mapping.madvise(mmap.MADV_NOHUGEPAGE)

    def huge_bytes(self) -> int:
        return self._smaps_bytes("AnonHugePages")

    def resident_bytes(self) -> int:
        return self._smaps_bytes("Rss")

    def _smaps_bytes(self, field: str) -> int:
        start = re.escape(f"{self._address:x}-")
        found = re.search(rf"^{start}.*?^{field}: +(\d+) kB", Path("/proc/self/smaps").read_text(), re.M | re.S)
        assert found, "the mapping has other bounds"
        return int(found[1]) * 1024

    def close(self) -> None:
        del self._held
        self._mapping.close()
