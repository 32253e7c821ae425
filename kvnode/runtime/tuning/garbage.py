"""Keeps garbage collection pauses independent of the size of the data, and releases the data between incarnations.

A full collection visits every container that is not frozen, and each of its elements. The runtime runs one before many
new containers can pile up, hides the large ones from it, and freezes the survivors as soon as they make it slow.
Reference counting still frees a frozen object, unless the object is part of a cycle.
The data has no cycles. A node has, so `release_memory` unfreezes everything.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
import time
from collections import deque
from itertools import chain, filterfalse
from operator import call
from typing import Any, Final

THRESHOLDS: Final = (50_000, 20, 100)
"""Automatic collections are made rare, because the hot path creates no reference cycles."""
COLLECTION_S_MAX: Final = 0.002
"""The survivors of a collection that takes more CPU time than this are frozen."""
INTERVAL_S: Final = 0.1
"""The CPU time that the process may use between two collections."""
CONTAINERS: Final = (list, dict, set, deque)
LARGE_MIN: Final = 100
VISITED_MAX: Final = 50_000
"""The containers with LARGE_MIN elements are frozen without a visit if together they have more than this."""

_OBJECT_FUNCTION: Final = ctypes.PYFUNCTYPE(None, ctypes.py_object)  # A call keeps the GIL.
_track: Final = _OBJECT_FUNCTION(("PyObject_GC_Track", ctypes.pythonapi))
_untrack: Final = _OBJECT_FUNCTION(("PyObject_GC_UnTrack", ctypes.pythonapi))


def collect_regularly(loop: asyncio.AbstractEventLoop, due_s: float = 0.0) -> None:
    """Collect after every INTERVAL_S of CPU time.

    Python's own trigger counts allocations minus deallocations. It would let overwritten values pile up unnoticed, and
    then visit them all at once."""
    if time.process_time() >= due_s:
        collect_garbage()
        due_s = time.process_time() + INTERVAL_S
    loop.call_later(INTERVAL_S, collect_regularly, loop, due_s)


def collect_garbage() -> None:
    """Collect the objects that are not frozen, and freeze the survivors if they are slow to visit.

    A hidden container keeps its elements alive. Freezing without a collection would instead keep all garbage."""
    began_s = time.thread_time()
    large = _find_large()
    hidden = large if sum(map(len, large)) > VISITED_MAX else []
    list(map(_untrack, hidden))
    gc.collect()
    # Tracking twice is fatal, and an insertion may track a dict. Without bytecode in this step, no other thread runs.
    list(map(_track, filterfalse(gc.is_tracked, hidden)))
    if hidden or time.thread_time() - began_s > COLLECTION_S_MAX:
        gc.freeze()


def _find_large() -> list[Any]:
    """Return the large containers that are not frozen."""
    # This step has no bytecode either. Another thread would fail to build a tuple while `get_objects` refers to it.
    found = list(filterfalse(tuple.__instancecheck__, chain.from_iterable(map(call, [gc.get_objects]))))
    large = [
        each for each in found if issubclass(type(each), CONTAINERS) and len(each) >= LARGE_MIN and each is not found
    ]
    found.clear()  # The list contains itself.
    return large


def release_memory() -> None:
    """Free the previous incarnation's node and data, and return their memory to the operating system.

    The log is read in another thread, for which glibc would not reuse the memory that this thread has allocated."""
    gc.unfreeze()
    gc.collect()
    libc = ctypes.CDLL(None)
    if hasattr(libc, "malloc_trim"):
        libc.malloc_trim(0)
