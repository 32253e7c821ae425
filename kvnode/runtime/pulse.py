"""A thread that keeps the heartbeats going while a turn is busy with a step that cannot check its clock.

One Lua instruction can be slow: comparing two strings takes a C call for each NUL byte. lupa releases the GIL while
Lua runs, so this thread can call the node's pulse (node/long_turns.py) meanwhile. It also covers a large
record or value: kvnode/packing.py releases the GIL while it encodes, decodes or copies one. Checking or applying a
record is slow only in the pure-Python build, where threads take turns.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from kvnode.node.node import Node


class PulseThread:
    """The thread that resends heartbeats during a long turn.

    Safety: `links_lock` guards the transports and their SSL objects. The event loop's thread creates this object,
    and releases the lock only during a turn, when it uses no transport. The turn cannot send its outputs until the
    pulse has ended."""

    def __init__(
        self, interval_ms: float, get_node: Callable[[], Node | None], on_error: Callable[[BaseException], None]
    ) -> None:
        self.links_lock = threading.RLock()
        self.links_lock.acquire()
        self._interval_s = interval_ms / 1000
        self._get_node = get_node
        self._on_error = on_error

    def start(self) -> None:
        threading.Thread(target=self._run, name="pulse", daemon=True).start()

    def _run(self) -> None:
        while True:
            time.sleep(self._interval_s)
            if self.links_lock.acquire(blocking=False):
                try:
                    self._pulse()
                except BaseException as error:
                    self._on_error(error)
                finally:
                    self.links_lock.release()

    def _pulse(self) -> None:
        node = self._get_node()
        if node is not None:
            node.long_turns.pulse_from_thread(time.monotonic() * 1000)
