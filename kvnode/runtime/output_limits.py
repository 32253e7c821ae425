"""Replies that clients leave unread: who does not read is cut off before it costs memory that others need.

A node runs nothing more for a client whose replies the kernel does not take (`pause_writing`), so what is kept for it
is little, or one large reply. Only such clients are looked at here; the others have less than 64 KiB each.

    output_bytes_max            of one client: who has more, and has taken nothing for a while, is cut off
    unread_replies_bytes_max    of all together: beyond it who takes nothing goes first, then who has most
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from kvnode.config import Config

STILL_S: Final = 5.0
"""Who has taken nothing for so long does not read."""
COUNT_AGAIN: Final = 32
"""All are counted when as much as this part of the limit has been written at once since the last time."""


@dataclass(slots=True)
class _Waiting:
    """`size`: bytes that were left when it was looked at last; `taken_s`: when it took some of them."""

    client_id: int
    transport: asyncio.Transport
    size: int
    taken_s: float


class Unread:
    def __init__(self, config: Config, clock: Callable[[], float], logger: Any) -> None:
        self._config = config
        self._clock = clock
        self._logger = logger
        self._waiting: dict[int, _Waiting] = {}
        self._written = 0

    def add(self, client_id: int, transport: asyncio.Transport) -> None:
        """The kernel does not take what is written to it."""
        size = transport.get_write_buffer_size()
        self._waiting[client_id] = _Waiting(client_id, transport, size, self._clock())

    def discard(self, client_id: int) -> None:
        """It has taken nearly all, or is gone."""
        self._waiting.pop(client_id, None)

    def wrote(self, size: int) -> None:
        """So much was written to a client at once: more than a second's look can wait for, if many ask for it."""
        self._written += size
        if self._written >= self._config.unread_replies_bytes_max // COUNT_AGAIN:
            self.look()

    def look(self) -> None:
        """Every second, and when much has been written."""
        self._written = total = 0
        now_s = self._clock()
        for waiting in list(self._waiting.values()):
            size = waiting.transport.get_write_buffer_size()
            if size < waiting.size:
                waiting.taken_s = now_s
            waiting.size = size
            if size > self._config.output_bytes_max and now_s >= waiting.taken_s + STILL_S:
                self._cut_off(waiting, "it does not read its replies", "output_bytes_max")
            else:
                total += size
        while total > self._config.unread_replies_bytes_max:
            most = max(self._waiting.values(), key=lambda each: (now_s >= each.taken_s + STILL_S, each.size))
            total -= most.size
            self._cut_off(most, "too many replies are left unread, most of them by it", "unread_replies_bytes_max")

    def _cut_off(self, waiting: _Waiting, why: str, key: str) -> None:
        del self._waiting[waiting.client_id]
        self._logger.warning(f"client cut off: {why}", client=waiting.client_id, unread_bytes=waiting.size, limit=key)
        waiting.transport.abort()
