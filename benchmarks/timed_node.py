"""Runs `kvnode` with this script's arguments, and prints the CPU time of each long callback of its event loop.

A callback is one turn with its output, or one garbage collection. Those before the node serves are included.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import uvloop

from kvnode.__main__ import main

PRINTED_MS_MIN = 10


def timed(callback: Callable[..., object], *arguments: object) -> None:
    began_s, cpu_s = time.monotonic(), time.thread_time()
    callback(*arguments)
    if (cpu_ms := 1000 * (time.thread_time() - cpu_s)) >= PRINTED_MS_MIN:
        name = getattr(callback, "__name__", "task")
        print(f"callback={name} cpu_ms={cpu_ms:.0f} monotonic_s={began_s:.3f},{time.monotonic():.3f}", flush=True)


class TimedLoop(uvloop.Loop):
    def call_soon(self, *arguments: Any, **options: Any) -> Any:  # type: ignore[override]
        return super().call_soon(timed, *arguments, **options)

    def call_soon_threadsafe(self, *arguments: Any, **options: Any) -> Any:  # type: ignore[override]
        return super().call_soon_threadsafe(timed, *arguments, **options)

    def call_later(self, delay: float, *arguments: Any, **options: Any) -> Any:  # type: ignore[override]
        """uvloop's `call_at` calls this too."""
        return super().call_later(delay, timed, *arguments, **options)


if __name__ == "__main__":
    uvloop.new_event_loop = TimedLoop
    main()
