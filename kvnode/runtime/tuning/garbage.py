"""Keeps garbage collection pauses independent of the size of the data, and releases the data between incarnations.

A full collection visits every container that is not frozen. The runtime runs one every second and freezes the survivors
as soon as they make it slow. Reference counting still frees a frozen object, unless the object is part of a cycle.
The data has no cycles. A node has, so `release_memory` unfreezes everything.
"""

from __future__ import annotations

import ctypes
import gc
import time
from typing import Final

THRESHOLDS: Final = (50_000, 20, 100)
"""Automatic collections are made rare, because the hot path creates no reference cycles."""
COLLECTION_S_MAX: Final = 0.002
"""The survivors of a collection that takes more CPU time than this are frozen."""


def collect_garbage() -> None:
    """Collect the objects that are not frozen, and freeze the survivors if that was slow.

    Python's own trigger counts allocations minus deallocations. It would let overwritten values pile up unnoticed, and
    then visit them all at once."""
    began_s = time.thread_time()
    gc.collect()
    if time.thread_time() - began_s > COLLECTION_S_MAX:
        gc.freeze()


def release_memory() -> None:
    """Free the previous incarnation's node and data, and return their memory to the operating system.

    The log is read in another thread, for which glibc would not reuse the memory that this thread has allocated."""
    gc.unfreeze()
    gc.collect()
    libc = ctypes.CDLL(None)
    if hasattr(libc, "malloc_trim"):
        libc.malloc_trim(0)
