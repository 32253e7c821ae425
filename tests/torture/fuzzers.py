"""Protocol fuzzers that send arbitrary commands to real nodes and disconnect mid-request.

Each reply is checked on arrival (see tests/checker/conversation.py), and a wrong one is added to `Shared.faults`.
Missing replies and unexpected disconnects are added to `Shared.overdue`, because an injected fault may explain them.
Only the fuzzers use keys with the prefix SAID.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Mapping
from random import Random
from typing import cast

from kvnode.net.requests import REQUEST_BYTES_MAX
from kvnode.node.sessions.gate import changes_user
from kvnode.runtime.tls.connection import HANDSHAKE_RECORD
from kvnode.store.limits import Limits
from tests.checker.conversation import Conversation, Unexpected
from tests.torture.clients import AGAIN_S, CONNECT_S, POLL_S, Address, Overdue, Shared

SAID = b"said."
COMMANDS_MAX = 8
"""In one write."""
DUE_MAX = 40
"""Who is owed more replies than this waits for some."""
NOT_READ_S_MAX = 0.5


class Line(asyncio.Protocol):
    """One connection. `is_over`: it is closed, by whom ever."""

    def __init__(self, shared: Shared, node: str, talk: Conversation) -> None:
        self.node = node
        self.talk = talk
        self.is_over = False
        self._shared = shared
        self._said: deque[tuple[int, float, int]] = deque()
        """How much had been asked, when, and how many timeouts it may take: AUTH, HELLO and RESET each start one."""
        self.transport: asyncio.Transport

    def __repr__(self) -> str:
        return f"Line {self.node} {self.talk!r} over={self.is_over}"

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def send(self, data: bytes) -> None:
        before = self.talk.count
        self.talk.sent(data)
        timeouts = 1 + sum(changes_user(asked.command[0]) for asked in self.talk.asked)
        self._said.append((self.talk.count, time.monotonic(), timeouts))
        self._shared.counts["said"] += self.talk.count - before
        self.transport.write(data)

    def data_received(self, data: bytes) -> None:
        if self.is_over:
            return
        try:
            self.talk.heard(data)
        except Unexpected as error:
            self._shared.faults.append(f"{self.node} answers {self.talk!r}: {error}")
            self.leave()

    def connection_lost(self, error: Exception | None) -> None:
        if self.is_over:
            return
        self.is_over = True
        try:
            self.talk.closed()
        except Unexpected as unexpected:
            now_s = time.monotonic()
            self._shared.overdue.append(Overdue(self.node, f"{unexpected} ({error})", now_s, now_s))

    def leave(self) -> None:
        """Without a word."""
        self.is_over = True
        self.transport.abort()

    def overdue(self, answer_s_max: float) -> Overdue | None:
        """What should have come by now: a reply, or the end."""
        now_s = time.monotonic()
        while self._said and not self.talk.due(self._said[0][0]) and not (self.talk.is_over and len(self._said) == 1):
            self._said.popleft()
        if not self._said or now_s - self._said[0][1] < answer_s_max * self._said[0][2]:
            return None
        what = next(map(str, self.talk.due()), "the end of the connection")
        return Overdue(self.node, what, self._said[0][1], now_s)


class Fuzzer:
    """One after the other it has many connections, each with keys of its own. `pause_ms`: between two writes."""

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
        self._lines = 0
        self._line: Line | None = None

    def __repr__(self) -> str:
        return f"Fuzzer {self.name} busy={self.is_busy} {self._line!r}"

    async def run(self) -> None:
        while not self._shared.is_over:
            if self._shared.is_paused:
                await asyncio.sleep(POLL_S)
                continue
            self.is_busy = True
            self._line = await self._connect()
            if self._line is not None:
                await self._use(self._line)
                self._line.leave()
            self.is_busy = False
            await asyncio.sleep(self._random.choice(AGAIN_S))

    async def _connect(self) -> Line | None:
        node = self._random.choice(sorted(self._addresses))
        self._lines += 1
        prefix = b"%b%b.%d." % (SAID, self.name.encode(), self._lines)
        may_forget = self._shared.may_forget
        talk = Conversation(self._random, prefix, Limits(), REQUEST_BYTES_MAX, may_forget=may_forget)
        line = Line(self._shared, node, talk)
        try:
            async with asyncio.timeout(CONNECT_S):
                await asyncio.get_running_loop().create_connection(lambda: line, *self._addresses[node])
        except (OSError, TimeoutError):
            return None
        return line

    async def _use(self, line: Line) -> None:
        """Say something, or do something else that people do, until one of the two has had enough."""
        random, talk = self._random, line.talk
        rest = b""
        while not line.is_over and not self._shared.is_over:
            if (overdue := line.overdue(self._answer_s_max)) is not None:
                self._shared.overdue.append(overdue)
                return
            if self._shared.is_paused and not talk.due():
                return
            if len(talk.asked) >= DUE_MAX and not talk.due() and not talk.is_over:
                return  # After CLIENT REPLY OFF, no reply will ever make room.
            if not self._shared.is_paused and not talk.is_over and len(talk.asked) < DUE_MAX:
                data = rest or talk.say(COMMANDS_MAX)
                if not rest and not talk.count and data.startswith(HANDSHAKE_RECORD):
                    continue  # The node would treat the connection as TLS, which the model does not cover.
                end = random.randrange(len(data)) + 1 if random.random() < 0.2 else len(data)
                data, rest = data[:end], data[end:]
                line.send(data)
                chance = random.random()
                if chance < 0.02:
                    return
                if chance < 0.04:
                    talk.leave()
                    line.transport.write_eof()
                elif chance < 0.06 and not line.is_over:
                    line.transport.pause_reading()
                    await asyncio.sleep(random.uniform(0, NOT_READ_S_MAX))
                    if not line.is_over:
                        line.transport.resume_reading()
            await asyncio.sleep(random.expovariate(1000 / self._pause_ms))
