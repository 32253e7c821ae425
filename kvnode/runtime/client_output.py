"""The replies and messages that clients have not taken yet.

A transport gets a slice at a time, and only while its socket has room. The rest waits here, in the client's backlog.
The transport's own buffer is not suitable: it takes about 800 bytes for each write however small, and it would copy a
large message to a thousand subscribers in one iteration of the event loop.

A client with a backlog is *backed up*, and the node runs none of its commands. The node counts the backlogs against its
memory budget (node/sessions/memory.py).
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Any, Final

from kvnode import log_events
from kvnode.config.config import Config
from kvnode.node.sessions.memory import Unsent
from kvnode.runtime.tls.connection import Connection

STALLED_S: Final = 5.0
"""A client that has read nothing for this long is stalled."""
SLICE_BYTES: Final = 64 * 1024
STEP_BYTES: Final = 8 * 1024 * 1024
"""How much all clients together are sent in one step, which takes a few milliseconds."""
SMALL_BYTES: Final = 4 * 1024
"""The high-water mark of a client's transport. In a backlog, smaller writes are joined, and larger ones are shared."""


class Backlog:
    """The output that one client has not taken yet.

    `size` is the total of `chunks`, and `offset` bytes of the first one have been written.

    `is_full`: the socket has no room. `read_s` is when the client last made room."""

    def __init__(self, connection: Connection, now_s: float) -> None:
        self.connection = connection
        self.chunks: deque[Any] = deque()  # bytes, or a bytearray of small writes
        self.size = self.offset = 0
        self.is_full = self.closes = False
        self.read_s = now_s

    @property
    def memory(self) -> int:
        if not self.is_full:
            return self.size
        return self.size + max(SLICE_BYTES, self.connection.transport.get_write_buffer_size())


class ClientOutput:
    """Keeps the backlogs of all clients, and writes them as the sockets have room.

    `on_backed_up(client id, bool)` is called when a backlog begins or ends."""

    def __init__(
        self, config: Config, loop: asyncio.AbstractEventLoop, logger: Any, on_backed_up: Callable[[int, bool], None]
    ) -> None:
        self._config = config
        self._loop = loop
        self._logger = logger
        self._on_backed_up = on_backed_up
        self._backlogs: dict[int, Backlog] = {}
        self._writable: OrderedDict[int, Backlog] = OrderedDict()  # those whose socket has room, in round-robin order
        self._is_step_due = False
        self._references: dict[int, int] = {}  # id of a large chunk -> the number of backlogs that hold it
        self._shared_bytes = 0  # the part of the backlogs' sizes that takes no memory of its own

    def _backlog_of(self, client_id: int, connection: Connection) -> Backlog:
        backlog = self._backlogs.get(client_id)
        if backlog is None:
            backlog = self._backlogs[client_id] = Backlog(connection, self._loop.time())
            self._on_backed_up(client_id, True)
        return backlog

    def add(self, client_id: int, connection: Connection, data: bytes) -> None:
        backlog = self._backlog_of(client_id, connection)
        chunks = backlog.chunks
        backlog.size += len(data)
        if len(data) > SMALL_BYTES:
            chunks.append(data)
            others = self._references.get(id(data), 0)
            self._references[id(data)] = others + 1
            self._shared_bytes += len(data) if others else 0
        elif chunks and type(chunks[-1]) is bytearray and len(chunks[-1]) + len(data) <= SLICE_BYTES:
            chunks[-1].extend(data)
        else:
            chunks.append(bytearray(data))
        if not backlog.is_full:
            self._schedule(client_id, backlog)

    def _drop_first(self, backlog: Backlog) -> None:
        chunk = backlog.chunks.popleft()
        backlog.size -= len(chunk)
        backlog.offset = 0
        others = self._references.pop(id(chunk), 1) - 1
        if others:
            self._references[id(chunk)] = others
            self._shared_bytes -= len(chunk)

    def on_full(self, client_id: int, connection: Connection) -> None:
        self._backlog_of(client_id, connection).is_full = True

    def on_room(self, client_id: int) -> None:
        backlog = self._backlogs.get(client_id)
        if backlog is not None:
            backlog.is_full, backlog.read_s = False, self._loop.time()
            self._schedule(client_id, backlog)

    def _schedule(self, client_id: int, backlog: Backlog) -> None:
        self._writable[client_id] = backlog
        if not self._is_step_due:
            self._is_step_due = True
            self._loop.call_soon(self._step)

    def _step(self) -> None:
        left = STEP_BYTES
        while self._writable and left > 0:
            client_id, backlog = self._writable.popitem(last=False)
            transport = backlog.connection.transport
            while backlog.chunks and left > 0 and not backlog.is_full and not transport.is_closing():
                left -= self._write_slice(backlog)
            if backlog.is_full or transport.is_closing():
                continue
            if backlog.chunks:
                self._writable[client_id] = backlog
                continue
            self.discard(client_id)
            self._on_backed_up(client_id, False)
            if backlog.closes:
                transport.close()
        self._is_step_due = bool(self._writable)
        if self._is_step_due:
            self._loop.call_soon(self._step)

    def _write_slice(self, backlog: Backlog) -> int:
        """The slice is a copy, because a view would keep the whole chunk in memory after it is no longer counted."""
        data = bytes(backlog.chunks[0][backlog.offset : backlog.offset + SLICE_BYTES])
        backlog.offset += len(data)
        if backlog.offset == len(backlog.chunks[0]):
            self._drop_first(backlog)
        backlog.connection.write(data)
        return len(data)

    def close(self, client_id: int, connection: Connection) -> None:
        """Close a connection once its backlog has been written."""
        backlog = self._backlogs.get(client_id)
        if backlog is None:
            connection.transport.close()
        else:
            backlog.closes = True

    def abort(self, client_id: int) -> None:
        """Close a connection at once if it has a backlog, and free that."""
        backlog = self._backlogs.get(client_id)
        if backlog is not None:
            self.discard(client_id)
            backlog.connection.transport.abort()

    def discard(self, client_id: int) -> None:
        backlog = self._backlogs.pop(client_id, None)
        self._writable.pop(client_id, None)
        while backlog is not None and backlog.chunks:
            self._drop_first(backlog)

    def unsent(self) -> Unsent:
        unsent = Unsent()
        unsent.clients = {client_id: backlog.memory for client_id, backlog in self._backlogs.items()}
        unsent.shared_bytes = self._shared_bytes
        unsent.stalled = self._stalled()
        return unsent

    def _stalled(self) -> set[int]:
        since_s = self._loop.time() - STALLED_S
        return {client_id for client_id, each in self._backlogs.items() if each.is_full and each.read_s <= since_s}

    def disconnect_stalled(self) -> None:
        """Disconnect the stalled clients that have left more than `output_bytes_max` unread."""
        for client_id in self._stalled():
            size = self._backlogs[client_id].size - self._backlogs[client_id].offset
            if size > self._config.output_bytes_max:
                self._logger.warning(
                    log_events.CLIENT_NOT_READING, client=client_id, unread_bytes=size, limit="output_bytes_max"
                )
                self.abort(client_id)
