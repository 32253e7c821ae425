"""Clients that run the collection workloads and subscribe to their channels, at any node.

They keep a history of their own, because other models check it. They run in the thread of clients.py, and they pause,
stop and report missing replies through its `Shared`.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from random import Random
from typing import Any

import hiredis

from tests.checker.collection_models import GROUP_EXISTS, NO_GROUP, READS, normalize, words
from tests.checker.collection_workloads import (
    CHANNELS,
    PREFIX,
    SHARD_CHANNEL,
    CollectionWorkload,
    collection_workloads,
)
from tests.checker.history import UNKNOWN, Recorder
from tests.checker.subscribers import Subscription
from tests.checker.workloads import Request
from tests.torture.clients import AGAIN_S, CONNECT_S, Address, Overdue, Runs, Shared
from tests.torture.traders import Ended, Line

DATABASES = (0, 3)
WORKERS_PER_DATABASE = 3
SUBSCRIBERS = 3
DEPTHS = (1, 1, 2, 4)
DISCONNECTS = 0.005
"""The chance that a worker disconnects instead of reading its replies, or a subscriber after a message."""
LISTEN_S = 0.1


@dataclass(slots=True)
class Collected:
    """The workloads of these clients, and what they have recorded."""

    workloads: dict[int, list[CollectionWorkload]] = field(default_factory=dict)
    recorder: Recorder = field(default_factory=lambda: Recorder(time.monotonic))
    subscriptions: list[Subscription] = field(default_factory=list)

    def use_new_keys(self, name: str) -> None:
        self.workloads = {database: collection_workloads(name, database) for database in DATABASES}


@dataclass(frozen=True, slots=True)
class Setting:
    """`tells_seq` is False for Redis, which has no CLIENT REPLYSEQ."""

    shared: Shared
    collected: Collected
    addresses: Mapping[str, Address]
    seed: int
    answer_s_max: float
    pause_ms: float
    tells_seq: bool = True

    def clients(self) -> list[Runs]:
        databases = DATABASES * WORKERS_PER_DATABASE
        workers = [Worker(self, f"worker{number}", database) for number, database in enumerate(databases)]
        return [*workers, *(Subscriber(self, f"subscriber{number}") for number in range(SUBSCRIBERS))]


class Reconnecting:
    """A client that connects to a random node, in RESP2 or RESP3, whenever its connection has ended."""

    def __init__(self, setting: Setting, name: str) -> None:
        self.name = name
        self.is_busy = False
        self._setting = setting
        self._random = Random(f"{name} {setting.seed}")
        self._connections = 0

    def __repr__(self) -> str:
        return f"{self.name} busy={self.is_busy}"

    async def run(self) -> None:
        while not self._setting.shared.is_over:
            node, line = self._random.choice(sorted(self._setting.addresses)), None
            self._connections += 1
            try:
                async with asyncio.timeout(CONNECT_S):
                    line = Line(node, *await asyncio.open_connection(*self._setting.addresses[node]))
                    await _require(line, b"HELLO", self._random.choice((b"2", b"3")))
                await self._use(line, f"{self.name}.{self._connections}")
            except (OSError, Ended):  # A TimeoutError is an OSError.
                pass
            finally:
                if line is not None:
                    line.writer.transport.abort()
            await asyncio.sleep(self._random.choice(AGAIN_S))

    async def _use(self, line: Line, process: str) -> None:
        raise NotImplementedError


async def _require(line: Line, *command: bytes) -> None:
    line.send(list(command))
    if isinstance(await line.hear(), hiredis.ReplyError):
        raise Ended


class Worker(Reconnecting):
    """Sends short pipelines in one database. Requests that have no reply when the connection ends stay unknown."""

    def __init__(self, setting: Setting, name: str, database: int) -> None:
        super().__init__(setting, name)
        self._database = database
        self._pending: deque[tuple[int, CollectionWorkload, Request]] = deque()

    async def _use(self, line: Line, process: str) -> None:
        setting = self._setting
        async with asyncio.timeout(CONNECT_S):
            await _require(line, b"SELECT", b"%d" % self._database)
            if setting.tells_seq:
                await _require(line, b"CLIENT", b"REPLYSEQ", b"ON")
        while not setting.shared.is_over:
            await asyncio.sleep(self._random.expovariate(1000 / setting.pause_ms))
            if setting.shared.is_paused:
                continue
            self.is_busy = True
            try:
                await self._run_pipeline(line, process)
            finally:
                while self._pending:
                    self._note_unknown(*self._pending.popleft()[1:])
                self.is_busy = False

    async def _run_pipeline(self, line: Line, process: str) -> None:
        """Raises Ended if an outcome is unknown, because later requests belong to another process."""
        setting, random = self._setting, self._random
        for _ in range(random.choice(DEPTHS)):
            workload = random.choice(setting.collected.workloads[self._database])
            request = workload.next(random)
            self._pending.append((setting.collected.recorder.invoke(process, *request), workload, request))
        line.send(*(words(*request) for _, _, request in self._pending))
        if random.random() < DISCONNECTS:
            raise Ended
        asked_s, has_unknown = time.monotonic(), False
        while self._pending:
            try:
                async with asyncio.timeout(setting.answer_s_max):
                    reply = await line.hear()
            except TimeoutError:
                setting.shared.overdue.append(Overdue(line.node, self._pending[0][2], asked_s, time.monotonic()))
                raise
            has_unknown |= self._record(reply, *self._pending.popleft())
        if has_unknown:
            raise Ended

    def _record(self, reply: Any, ticket: int, workload: CollectionWorkload, request: Request) -> bool:
        """Return whether the outcome is unknown."""
        recorder, seq = self._setting.collected.recorder, None
        if self._setting.tells_seq and not isinstance(reply, hiredis.ReplyError):
            seq, reply = reply
        if not isinstance(reply, hiredis.ReplyError):
            recorder.answer(ticket, normalize(request.kind, reply), seq)
            return False
        code = str(reply).partition(" ")[0]
        text = code if code in (NO_GROUP.text, GROUP_EXISTS.text) else str(reply)
        is_unknown = recorder.error(ticket, text, seq) is UNKNOWN
        if is_unknown:
            self._note_unknown(workload, request)
        return is_unknown

    def _note_unknown(self, workload: CollectionWorkload, request: Request) -> None:
        if request.kind not in READS:
            workload.note_unknown(request)


class Subscriber(Reconnecting):
    """Subscribes to all channels, by name or with a pattern, and records the messages after the last confirmation."""

    async def _use(self, line: Line, process: str) -> None:
        setting = self._setting
        channels = self._random.choice(([b"SUBSCRIBE", *CHANNELS], [b"PSUBSCRIBE", PREFIX + b"*"]))
        line.send(channels, [b"SSUBSCRIBE", SHARD_CHANNEL])
        async with asyncio.timeout(CONNECT_S):
            while (await self._push(line))[0] != b"ssubscribe":
                pass
        subscription = Subscription(f"{process} at {line.node}", time.monotonic())
        setting.collected.subscriptions.append(subscription)
        try:
            while not setting.shared.is_over:
                try:
                    async with asyncio.timeout(LISTEN_S):
                        *_, channel, message = await self._push(line)
                except TimeoutError:
                    continue
                subscription.messages.append((channel, message))
                if self._random.random() < DISCONNECTS:
                    return
        finally:
            subscription.is_open = False

    async def _push(self, line: Line) -> Any:
        reply = await line.hear()
        if isinstance(reply, hiredis.ReplyError):
            raise Ended
        return reply
