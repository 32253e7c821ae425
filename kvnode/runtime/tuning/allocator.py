"""Tunes the C allocator of a process that needs large buffers only now and then."""

from __future__ import annotations

import ctypes
from typing import Final

M_MMAP_THRESHOLD: Final = -3
LARGE_BYTES: Final = 1024 * 1024


def return_large_buffers() -> None:
    """From now on, return each freed large buffer to the operating system.

    By default, glibc raises this threshold to the largest freed buffer, and later ones then fragment its heaps."""
    libc = ctypes.CDLL(None)
    if hasattr(libc, "mallopt"):
        libc.mallopt(M_MMAP_THRESHOLD, LARGE_BYTES)
