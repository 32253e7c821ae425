"""Protocol fuzzers that send arbitrary commands to real nodes and disconnect mid-request.

Each reply is checked on arrival (see tests/checker/conversation.py), and a wrong one is added to `Shared.faults`.
Missing replies and unexpected disconnects are added to `Shared.overdue`, because an injected fault may explain them.
Only the fuzzers use keys with the prefix KEY_PREFIX.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Mapping
from random import Random
from typing import cast

from kvnode.net.requests import REQUEST_BYTES_MAX
from kvnode.node.sessions.logins import changes_user
from kvnode.runtime.tls.connection import HANDSHAKE_RECORD
from kvnode.store.limits import Limits
from tests.checker.conversation import Conversation, UnexpectedReply
from tests.torture.clients import CONNECT_S, POLL_S, RECONNECT_DELAYS_S, Address, Overdue, Shared

KEY_PREFIX = b"said."
COMMANDS_MAX = 8
"""The maximum number of commands in one write."""
PENDING_MAX = 40
"""A fuzzer stops sending while this many replies are pending."""
READ_PAUSE_S_MAX = 0.5


def _extends_deadlines(name: bytes) -> bool:
    """The node does not time the commands that wait behind a login, or behind the checkpoint of a SAVE."""
    return changes_user(name) or name.upper() == b"SAVE"


class FuzzerConnection(asyncio.Protocol):
    """A fuzzer's connection. `is_done` is set once either side has closed it."""

    def __init__(self, shared: Shared, node: str, conversation: Conversation) -> None:
        self.node = node
        self.conversation = conversation
        self.is_done = False
        self._shared = shared
        self._sends: deque[tuple[int, float, int]] = deque()
        """For each write: the command count, the time, and the allowed timeouts."""
        self._advanced_s = 0.0
        """When a command last succeeded. The node renews a pipeline's timeout while its commands succeed."""
        self.transport: asyncio.Transport

    def __repr__(self) -> str:
        return f"FuzzerConnection {self.node} {self.conversation!r} over={self.is_done}"

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def send(self, data: bytes) -> None:
        before = self.conversation.count
        self.conversation.sent(data)
        timeouts = 1 + sum(_extends_deadlines(asked.command[0]) for asked in self.conversation.asked)
        self._sends.append((self.conversation.count, time.monotonic(), timeouts))
        self._shared.counts["fuzzed"] += self.conversation.count - before
        self.transport.write(data)

    def data_received(self, data: bytes) -> None:
        if self.is_done:
            return
        unanswered = len(self.conversation.asked)
        try:
            self.conversation.received(data)
        except UnexpectedReply as error:
            self._shared.faults.append(f"{self.node} answers {self.conversation!r}: {error}")
            self.leave()
        if len(self.conversation.asked) < unanswered and b"-CLUSTERDOWN " not in data and b"-UNKNOWN " not in data:
            self._advanced_s = time.monotonic()

    def connection_lost(self, error: Exception | None) -> None:
        if self.is_done:
            return
        self.is_done = True
        try:
            self.conversation.closed()
        except UnexpectedReply as unexpected:
            now_s = time.monotonic()
            self._shared.overdue.append(Overdue(self.node, f"{unexpected} ({error})", now_s, now_s))

    def leave(self) -> None:
        """Abort the connection."""
        self.is_done = True
        self.transport.abort()

    def overdue(self, answer_s_max: float) -> Overdue | None:
        """Return the reply or the close that is overdue, if there is one."""
        now_s = time.monotonic()
        while (
            self._sends
            and not self.conversation.due(self._sends[0][0])
            and not (self.conversation.is_over and len(self._sends) == 1)
        ):
            self._sends.popleft()
        if not self._sends or now_s - max(self._sends[0][1], self._advanced_s) < answer_s_max * self._sends[0][2]:
            return None
        what = next(map(str, self.conversation.due()), "the end of the connection")
        return Overdue(self.node, what, self._sends[0][1], now_s)


class Fuzzer:
    """Opens successive connections, each with its own keys. `pause_ms` is the mean time between writes."""

    def __init__(
        self,
        shared: Shared,
        addresses: Mapping[str, Address],
        name: str,
        *,
        seed: int,
        answer_s_max: float,
        pause_ms: float,
    ) -> None:
        self.name = name
        self.is_busy = False
        self._shared = shared
        self._addresses = addresses
        self._random = Random(f"{name} {seed}")
        self._answer_s_max = answer_s_max
        self._pause_ms = pause_ms
        self._connections = 0
        self._connection: FuzzerConnection | None = None

    def __repr__(self) -> str:
        return f"Fuzzer {self.name} busy={self.is_busy} {self._connection!r}"

    async def run(self) -> None:
        while not self._shared.is_done:
            if self._shared.is_paused:
                await asyncio.sleep(POLL_S)
                continue
            self.is_busy = True
            self._connection = await self._connect()
            if self._connection is not None:
                await self._use(self._connection)
                self._connection.leave()
            self.is_busy = False
            await asyncio.sleep(self._random.choice(RECONNECT_DELAYS_S))

    async def _connect(self) -> FuzzerConnection | None:
        node = self._random.choice(sorted(self._addresses))
        self._connections += 1
        prefix = b"%b%b.%d." % (KEY_PREFIX, self.name.encode(), self._connections)
        may_lose_writes = self._shared.may_lose_writes
        conversation = Conversation(self._random, prefix, Limits(), REQUEST_BYTES_MAX, may_lose_writes=may_lose_writes)
        connection = FuzzerConnection(self._shared, node, conversation)
        try:
            async with asyncio.timeout(CONNECT_S):
                await asyncio.get_running_loop().create_connection(lambda: connection, *self._addresses[node])
        except (OSError, TimeoutError):
            return None
        return connection

    async def _use(self, connection: FuzzerConnection) -> None:
        """Send commands until either side closes. Occasionally disconnect, half-close or stop reading."""
        random, conversation = self._random, connection.conversation
        rest = b""
        while not connection.is_done and not self._shared.is_done:
            if (overdue := connection.overdue(self._answer_s_max)) is not None:
                self._shared.overdue.append(overdue)
                return
            if self._shared.is_paused and not conversation.due():
                return
            if len(conversation.asked) >= PENDING_MAX and not conversation.due() and not conversation.is_over:
                return  # After CLIENT REPLY OFF, no reply will ever make room.
            if not self._shared.is_paused and not conversation.is_over and len(conversation.asked) < PENDING_MAX:
                data = rest or conversation.generate(COMMANDS_MAX)
                if not rest and not conversation.count and data.startswith(HANDSHAKE_RECORD):
                    continue  # The node would treat the connection as TLS, which the model does not cover.
                end = random.randrange(len(data)) + 1 if random.random() < 0.2 else len(data)
                data, rest = data[:end], data[end:]
                connection.send(data)
                chance = random.random()
                if chance < 0.02:
                    return
                if chance < 0.04:
                    conversation.leave()
                    connection.transport.write_eof()
                elif chance < 0.06 and not connection.is_done:
                    connection.transport.pause_reading()
                    await asyncio.sleep(random.uniform(0, READ_PAUSE_S_MAX))
                    if not connection.is_done:
                        connection.transport.resume_reading()
            await asyncio.sleep(random.expovariate(1000 / self._pause_ms))
