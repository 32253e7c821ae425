"""Output buffer limits: disconnects clients whose unread replies use too much memory.

The node stops executing a client's commands when its output backs up (`pause_writing`), so the buffer is either small
or holds one large reply, unless the client is a subscriber. Only these paused clients are tracked here. Every other
client has less than 64 KiB buffered.

    output_bytes_max            Limit per client. A client above it is disconnected if stalled for `STALLED_S`.
    unread_replies_bytes_max    Limit for all clients together. Above it, stalled clients are disconnected first, then
                                those with the largest buffers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from kvnode.config import Config

STALLED_S: Final = 5.0
"""A client that has read nothing for this long is considered stalled."""
EARLY_CHECK_DIVISOR: Final = 32
"""The limits are checked early once large writes add up to `unread_replies_bytes_max` divided by this number."""


@dataclass(slots=True)
class _Waiting:
    """A paused client. `size` is its buffer size at the last check, and `taken_s` is when it last read data."""

    client_id: int
    transport: asyncio.Transport
    size: int
    taken_s: float


class OutputLimits:
    """Tracks the output buffers of paused clients and enforces the limits."""

    def __init__(self, config: Config, clock: Callable[[], float], logger: Any) -> None:
        self._config = config
        self._clock = clock
        self._logger = logger
        self._waiting: dict[int, _Waiting] = {}
        self._written = 0

    def add(self, client_id: int, transport: asyncio.Transport) -> None:
        """Start tracking a client whose output has backed up."""
        size = transport.get_write_buffer_size()
        self._waiting[client_id] = _Waiting(client_id, transport, size, self._clock())

    def discard(self, client_id: int) -> None:
        """Stop tracking a client that has caught up or disconnected."""
        self._waiting.pop(client_id, None)

    def wrote(self, size: int) -> None:
        """Account for a large write, or one to a paused client. Many could exceed the limit before the next check."""
        self._written += size
        if self._written >= self._config.unread_replies_bytes_max // EARLY_CHECK_DIVISOR:
            self.look()

    def look(self) -> None:
        """Disconnect clients that exceed a limit. Called every second and after many large writes."""
        self._written = total = 0
        now_s = self._clock()
        for waiting in list(self._waiting.values()):
            size = waiting.transport.get_write_buffer_size()
            if size < waiting.size:
                waiting.taken_s = now_s
            waiting.size = size
            if size > self._config.output_bytes_max and now_s >= waiting.taken_s + STALLED_S:
                self._disconnect(waiting, "it does not read its replies", "output_bytes_max")
            else:
                total += size
        while total > self._config.unread_replies_bytes_max:
            most = max(self._waiting.values(), key=lambda each: (now_s >= each.taken_s + STALLED_S, each.size))
            total -= most.size
            self._disconnect(most, "too many replies are left unread, most of them by it", "unread_replies_bytes_max")

    def _disconnect(self, waiting: _Waiting, why: str, key: str) -> None:
        del self._waiting[waiting.client_id]
        self._logger.warning(f"client cut off: {why}", client=waiting.client_id, unread_bytes=waiting.size, limit=key)
        waiting.transport.abort()
