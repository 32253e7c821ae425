"""Clients that run transactions on real nodes as libraries do: WATCH and MGET, then MULTI ... EXEC in one write.

Each EXEC is one operation in the shared history (see tests/checker/models.py). An EXEC that returns null was not
applied and is recorded as failed. `Shared.nulls` keeps the data needed to check that the abort was justified.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from contextlib import suppress
from random import Random
from typing import Any, NamedTuple

import hiredis

from tests.checker.history import Error
from tests.checker.models import words
from tests.checker.transactions import Transactions
from tests.checker.workloads import Request, Workload
from tests.torture.clients import AGAIN_S, CONNECT_S, POLL_S, Address, Call, Null, Overdue, Shared

READ_BYTES = 65_536


class Ended(Exception):
    """The connection is over, or nothing may be asked on it any more."""


class Told(NamedTuple):
    """`seq` is None with an error."""

    reply: Any
    seq: int | None

    @property
    def is_error(self) -> bool:
        return isinstance(self.reply, hiredis.ReplyError)


def _told(reply: Any) -> Told:
    return Told(reply, None) if isinstance(reply, hiredis.ReplyError) else Told(reply[1], reply[0])


class Line:
    """One connection, on which each reply tells its seq."""

    def __init__(self, node: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.node = node
        self.writer = writer
        self._reader = reader
        self._replies = hiredis.Reader()

    def __repr__(self) -> str:
        return f"Line {self.node}"

    async def ask(self, *commands: list[bytes]) -> list[Told]:
        """In one write; the replies. Raises Ended."""
        self.send(*commands)
        return [_told(await self.hear()) for _ in commands]

    def send(self, *commands: list[bytes]) -> None:
        if self.writer.is_closing():
            raise Ended
        self.writer.write(b"".join(hiredis.pack_command(tuple(command)) for command in commands))

    async def greet(self) -> bool:
        """Whether the node serves."""
        (told,) = await self.ask([b"CLIENT", b"REPLYSEQ", b"ON"])
        return not told.is_error

    async def hear(self) -> Any:
        while (reply := self._replies.gets()) is False:
            try:
                data = await self._reader.read(READ_BYTES)
            except OSError as error:
                raise Ended from error
            if not data:
                raise Ended
            self._replies.feed(data)
        return reply


class Trader:
    """One after the other it has many connections. `pause_ms`: between two transactions."""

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
        self._under_way: list[Call] = []

    def __repr__(self) -> str:
        return f"Trader {self.name} busy={self.is_busy} {self._under_way}"

    async def run(self) -> None:
        while not self._shared.is_over:
            line = await self._connect()
            if line is not None:
                await self._use(line)
                line.writer.transport.abort()
            await asyncio.sleep(self._random.choice(AGAIN_S))

    async def _connect(self) -> Line | None:
        node = self._random.choice(sorted(self._addresses))
        line = None
        with suppress(OSError, TimeoutError, Ended):
            async with asyncio.timeout(CONNECT_S):
                line = Line(node, *await asyncio.open_connection(*self._addresses[node]))
                if await line.greet():
                    return line
        if line is not None:
            line.writer.transport.abort()
        return None

    async def _use(self, line: Line) -> None:
        """Until an answer does not come, or an outcome is unknown."""
        self._lines += 1
        process = f"{self.name}.{self._lines}"
        while not self._shared.is_over:
            await asyncio.sleep(self._random.expovariate(1000 / self._pause_ms))
            if self._shared.is_paused:
                await asyncio.sleep(POLL_S)
                continue
            self.is_busy = True
            asked_s = time.monotonic()
            try:
                async with asyncio.timeout(2 * self._answer_s_max):
                    await self._trade(line, process)
            except Ended:
                return
            except TimeoutError:
                what = self._under_way[0].request if self._under_way else "WATCH"
                self._shared.overdue.append(Overdue(line.node, what, asked_s, time.monotonic()))
                return
            finally:
                for call in self._under_way:
                    self._shared.lose(call)
                self._under_way.clear()
                self.is_busy = False

    async def _trade(self, line: Line, process: str) -> None:
        """One transaction. Raises Ended."""
        shared, random = self._shared, self._random
        with shared.guard:
            workload: Any = random.choice([each for each in shared.workloads if isinstance(each, Transactions)])
            keys, watched = workload.begin(random)
        asked_s = time.monotonic()
        found: Any = ()
        since_seq = 0
        if watched:
            read = self._begin(process, workload, Request("MGET", watched))
            watch, values = await line.ask([b"WATCH", *watched], words(*read.request))
            self._settle(line, read, values)
            if watch.is_error or values.is_error:
                await line.ask([b"UNWATCH"])  # else it would count for the next ones, too
                return
            found, since_seq = values.reply, watch.seq or 0
        with shared.guard:
            request = workload.execute(random, keys, watched, found)
        call = self._begin(process, workload, request)
        commands = [words(*each) for each in request.argument[1]]
        *queued, result = await line.ask([b"MULTI"], *commands, [b"EXEC"])
        if result.reply is None:
            self._under_way.remove(call)
            shared.recorder.fail(call.ticket)
            shared.counts["null"] += 1
            shared.nulls.append(Null(process, watched, asked_s, time.monotonic(), since_seq, result.seq or 0))
            return
        if not result.is_error and [told.reply for told in queued] != [b"OK", *[b"QUEUED"] * len(commands)]:
            shared.faults.append(f"{line.node} runs a transaction that it has not queued: {request}: {queued}")
        self._settle(line, call, result)

    def _begin(self, process: str, workload: Workload, request: Request) -> Call:
        call = self._shared.begin(process, workload, request)
        self._under_way.append(call)
        return call

    def _settle(self, line: Line, call: Call, told: Told) -> None:
        """Raises Ended where the outcome is unknown: what is asked next is another process's."""
        self._under_way.remove(call)
        if not told.is_error:
            self._shared.answer(call, _plain(told.reply), told.seq, line.node)
        elif self._shared.error(call, str(told.reply), told.seq):
            raise Ended


def _plain(reply: Any) -> Any:
    """As a history has it."""
    if isinstance(reply, hiredis.ReplyError):
        return Error(str(reply).removeprefix("ERR "))
    return tuple(map(_plain, reply)) if isinstance(reply, list) else reply
