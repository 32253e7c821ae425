"""Pins the event loop and the log writer to the same CPU while records are being written (Linux only).

The two threads alternate anyway because of the GIL. The kernel prefers to wake a thread on an idle CPU, which is slower
than a switch on the same CPU and starts with cold caches. For measurements, see "Built-in optimizations" in
docs/internals/PERFORMANCE.md.

The kernel still chooses the CPU. The threads are pinned for `cpu_stay_ms` and then briefly released. At the next write,
they are pinned to the CPU on which the event loop is running. If either thread had to wait for the CPU, the machine is
busy and they are released for longer. Without writes they stay unpinned.

If the kernel refuses a call, both threads stay unpinned. A thread that is started by a pinned thread inherits its
affinity.
"""

from __future__ import annotations

import ctypes
import os
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

GAP_MS: Final = 2.0
"""Unpinned time between two pinned periods. The threads must sleep during it, or the kernel will not move them."""
CONTENDED: Final = 0.25
"""The CPU counts as contended if either thread waited for it for this fraction of a pinned period."""
FREE_MS: Final = 200.0
"""Unpinned time after contention, or after pinning was not possible."""
_PINNING_ERRORS: Final = (OSError, ValueError)
"""Raised if the kernel refuses a call or /proc lacks the scheduler statistics."""


def can_bind_threads() -> bool:
    """Whether this system can pin individual threads to a CPU."""
    return hasattr(os, "sched_setaffinity")


class Affinity:
    """Pins and releases the two threads. It must be created and called by the event loop's thread.

    `leave_ms` is the end of the current pinned period, or infinity while the threads are unpinned.
    """

    def __init__(self, loop_thread: int, writer_thread: int, free_thread: int, stay_ms: float) -> None:
        """Take kernel thread ids. `free_thread` is never pinned, so its affinity shows the CPUs allowed for the
        process."""
        self.leave_ms = inf
        self._threads = (loop_thread, writer_thread)
        self._free_thread = free_thread
        self._stay_ms = stay_ms
        self._cpu = -1
        self._read_cpu = ctypes.CDLL(None).sched_getcpu  # Returns the calling thread's CPU.
        self._came_ms = 0.0
        self._waited_ms = [0.0, 0.0]
        self._free_until_ms = -inf

    def stay(self, now_ms: float) -> None:
        """Pin both threads to the current CPU before a write, unless they are already pinned or must stay unpinned."""
        if self.leave_ms < inf or now_ms < self._free_until_ms:
            return
        try:
            allowed, own = os.sched_getaffinity(self._free_thread), os.sched_getaffinity(0)
            # Skip pinning if only one CPU is allowed, or if this thread's affinity was changed externally.
            if len(allowed) > 1 and own in (allowed, {self._cpu}):
                self._came_ms, self._waited_ms = now_ms, self._read_waited_ms()
                self._cpu = self._read_cpu()
                self.leave_ms = now_ms + self._stay_ms
                for thread in self._threads:
                    os.sched_setaffinity(thread, {self._cpu})
                return
        except _PINNING_ERRORS:
            self.free()
        self._free_until_ms = now_ms + FREE_MS

    def leave(self, now_ms: float) -> None:
        """End the pinned period, and decide how long the threads stay unpinned."""
        try:
            waited_ms = max(now - before for now, before in zip(self._read_waited_ms(), self._waited_ms, strict=True))
        except _PINNING_ERRORS:
            waited_ms = inf
        self.free()
        is_contended = waited_ms >= CONTENDED * (now_ms - self._came_ms)
        self._free_until_ms = now_ms + (FREE_MS if is_contended else GAP_MS)

    def free(self) -> None:
        """Unpin both threads. An affinity that was changed externally in the meantime is left as it is."""
        if self.leave_ms < inf:
            self.leave_ms = inf
            for thread in self._threads:
                with suppress(OSError):  # The thread may have exited.
                    if os.sched_getaffinity(thread) == {self._cpu}:
                        os.sched_setaffinity(thread, os.sched_getaffinity(self._free_thread))

    def _read_waited_ms(self) -> list[float]:
        """Return the total time that each thread has spent waiting for a CPU.

        Raises ValueError if the kernel does not collect scheduler statistics.
        """
        waited_ms = []
        for thread in self._threads:
            ran, waited, _ = Path(f"/proc/self/task/{thread}/schedstat").read_bytes().split()
            if not int(ran):
                raise ValueError("the kernel does not collect scheduler statistics")
            waited_ms.append(int(waited) / 1e6)
        return waited_ms
