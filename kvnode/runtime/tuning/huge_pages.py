"""Moves the process's memory into 2 MiB huge pages (Linux 6.1 or newer).

With 4 KiB pages, random access to a large keyspace causes frequent TLB misses, which are especially expensive in a
virtual machine. For measurements, see "Built-in optimizations" in docs/internals/PERFORMANCE.md.

Python allocates memory in 1 MiB arenas, so the kernel cannot back them with a huge page on first use. It can merge the
pages later with MADV_COLLAPSE. Whenever the process has grown, a background thread requests this for one 2 MiB region
at a time, and sleeps nine times as long as each request took.

A region that the kernel refuses keeps its small pages. The thread does nothing if transparent huge pages are set to
"never".
"""

from __future__ import annotations

import ctypes
import errno
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvnode.node.monitoring.info import resident_bytes

PIECE: Final = 2 * 1024 * 1024
"""Size of a huge page on x86-64, and on ARM with 4 KiB pages. With larger huge pages, the kernel refuses the
request."""
PAGE: Final = 4096
RESIDENT_MIN: Final = PIECE // PAGE * 3 // 4
"""Resident pages that a region needs to be collapsed. Collapsing makes the whole region resident, which would waste
memory on sparse regions such as thread stacks."""
LOOK_S: Final = 1.0
"""Interval for checking the resident size of the process."""
GROWTH: Final = 1 / 32
"""A new pass starts when the process has grown by this fraction since the last pass started."""
REST: Final = 9
"""Ratio of sleep time to work time after each region."""
SHORT_S: Final = 0.0001
"""A request that returns faster than this found a huge page already in place, and needs no sleep."""
RETRY_DELAYS_S: Final = (0.01, 0.1, 1.0)
"""Delays before each retry of the regions that failed with EAGAIN, because the kernel was using one of their pages."""

_MADV_COLLAPSE: Final = 25
_MODE: Final = Path("/sys/kernel/mm/transparent_hugepage/enabled")
# CDLL releases the GIL during a call, and PyDLL keeps it.
_madvise: Final = ctypes.CDLL(None, use_errno=True).madvise
_mincore: Final = ctypes.PyDLL(None).mincore
_madvise.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)
_mincore.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_void_p)


class HugePages(threading.Thread):
    """A thread that moves this process's memory into huge pages until `stopping` is set."""

    def __init__(self) -> None:
        super().__init__(name="huge pages", daemon=True)
        self.stopping = threading.Event()

    def run(self) -> None:
        size_before = 0
        while can_use_huge_pages() and not self.stopping.wait(LOOK_S):
            size = resident_bytes()
            if size > size_before * (1 + GROWTH):
                with suppress(OSError):  # For example, too many open files.
                    self.collapse_all()
                size_before = size  # Use the size before the pass, which may miss memory allocated since.

    def collapse_all(self) -> None:
        """Collapse all eligible regions, and retry those that were busy."""
        busy = self._collapse_each(
            piece for start, end in _own_memory() for piece in range(-(-start // PIECE) * PIECE, end - PIECE + 1, PIECE)
        )
        for delay_s in RETRY_DELAYS_S:
            if not busy or self.stopping.wait(delay_s):
                return
            busy = self._collapse_each(busy)

    def _collapse_each(self, pieces: Iterable[int]) -> list[int]:
        """Collapse the regions and return those to retry. Give up if the kernel runs out of huge pages."""
        busy = []
        for piece in filter(_is_in_use, pieces):
            began = time.perf_counter()
            error = 0 if _collapse(piece, PIECE) else ctypes.get_errno()
            took = time.perf_counter() - began
            if error == errno.ENOMEM or (took > SHORT_S and self.stopping.wait(REST * took)):
                return []
            if error == errno.EAGAIN:
                busy.append(piece)
        return busy


def can_use_huge_pages() -> bool:
    """Whether huge pages are allowed, the resident size is available and the kernel supports MADV_COLLAPSE."""
    try:
        is_forbidden = "[never]" in _MODE.read_text()
    except OSError:  # The kernel has no transparent huge pages, or this is not Linux.
        return False
    return not is_forbidden and resident_bytes() > 0 and _collapse(0, 0)


def _collapse(address: int, size: int) -> bool:
    return bool(_madvise(address, size, _MADV_COLLAPSE) == 0)


def _is_in_use(piece: int) -> bool:
    """Whether most of the region is resident. A region that has been unmapped in the meantime is not."""
    is_resident = (ctypes.c_char * (PIECE // PAGE))()
    return _mincore(piece, PIECE, is_resident) == 0 and is_resident.raw.count(1) >= RESIDENT_MIN


def _own_memory() -> Iterator[tuple[int, int]]:
    """Yield the start and end address of each private, writable, anonymous mapping."""
    for line in Path("/proc/self/maps").read_bytes().split(b"\n")[:-1]:  # File names can contain any other byte.
        addresses, permissions, _, _, inode, *name = line.split()
        if permissions == b"rw-p" and inode == b"0" and name in ([], [b"[heap]"]):
            start, _, end = addresses.partition(b"-")
            yield int(start, 16), int(end, 16)
