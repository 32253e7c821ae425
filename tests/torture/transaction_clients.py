"""Clients that run transactions on real nodes as libraries do: WATCH and MGET, then MULTI ... EXEC in one write.

Each EXEC is one operation in the shared history (see tests/checker/models.py). An EXEC that returns null was not
applied and is recorded as failed. `Shared.aborts` keeps the data needed to check that the abort was justified.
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
from tests.torture.clients import CONNECT_S, POLL_S, RECONNECT_DELAYS_S, AbortedExec, Address, Call, Overdue, Shared

READ_BYTES = 65_536
PIPELINED = (1, 1, 2, 4)


class ConnectionEnded(Exception):
    """The connection is closed, or must not be used any more."""


class Response(NamedTuple):
    """A reply and its seq, which is None for an error."""

    reply: Any
    seq: int | None

    @property
    def is_error(self) -> bool:
        return isinstance(self.reply, hiredis.ReplyError)


def _parse_response(reply: Any) -> Response:
    return Response(reply, None) if isinstance(reply, hiredis.ReplyError) else Response(reply[1], reply[0])


class StreamConnection:
    """A connection on which each reply includes its seq."""

    def __init__(self, node: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.node = node
        self.writer = writer
        self._reader = reader
        self._replies = hiredis.Reader()

    def __repr__(self) -> str:
        return f"StreamConnection {self.node}"

    async def ask(self, *commands: list[bytes]) -> list[Response]:
        """Send the commands in one write and return their replies. Raise ConnectionEnded on a disconnect."""
        self.send(*commands)
        return [_parse_response(await self.receive()) for _ in commands]

    def send(self, *commands: list[bytes]) -> None:
        if self.writer.is_closing():
            raise ConnectionEnded
        self.writer.write(b"".join(hiredis.pack_command(tuple(command)) for command in commands))

    async def handshake(self) -> bool:
        """Enable reply seqs, and return whether the node serves clients."""
        (response,) = await self.ask([b"CLIENT", b"REPLYSEQ", b"ON"])
        return not response.is_error

    async def receive(self) -> Any:
        while (reply := self._replies.gets()) is False:
            try:
                data = await self._reader.read(READ_BYTES)
            except OSError as error:
                raise ConnectionEnded from error
            if not data:
                raise ConnectionEnded
            self._replies.feed(data)
        return reply


class TransactionClient:
    """Runs transactions over successive connections. `pause_ms` is the mean time between transactions."""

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
        self._in_flight: list[Call] = []

    def __repr__(self) -> str:
        return f"TransactionClient {self.name} busy={self.is_busy} {self._in_flight}"

    async def run(self) -> None:
        while not self._shared.is_done:
            connection = await self._connect()
            if connection is not None:
                await self._use(connection)
                connection.writer.transport.abort()
            await asyncio.sleep(self._random.choice(RECONNECT_DELAYS_S))

    async def _connect(self) -> StreamConnection | None:
        node = self._random.choice(sorted(self._addresses))
        connection = None
        with suppress(OSError, TimeoutError, ConnectionEnded):
            async with asyncio.timeout(CONNECT_S):
                connection = StreamConnection(node, *await asyncio.open_connection(*self._addresses[node]))
                if await connection.handshake():
                    return connection
        if connection is not None:
            connection.writer.transport.abort()
        return None

    async def _use(self, connection: StreamConnection) -> None:
        """Run transactions until a reply is missing or an outcome is unknown."""
        self._connections += 1
        process = f"{self.name}.{self._connections}"
        while not self._shared.is_done:
            await asyncio.sleep(self._random.expovariate(1000 / self._pause_ms))
            if self._shared.is_paused:
                await asyncio.sleep(POLL_S)
                continue
            self.is_busy = True
            sent_s = time.monotonic()
            try:
                async with asyncio.timeout(2 * self._answer_s_max):
                    await self._run_transaction(connection, process)
            except ConnectionEnded:
                return
            except TimeoutError:
                what = self._in_flight[0].request if self._in_flight else "WATCH"
                self._shared.overdue.append(Overdue(connection.node, what, sent_s, time.monotonic()))
                return
            finally:
                for call in self._in_flight:
                    self._shared.lose(call)
                self._in_flight.clear()
                self.is_busy = False

    async def _run_transaction(self, connection: StreamConnection, process: str) -> None:
        """Run one transaction, or pipeline several that watch nothing. Raise ConnectionEnded on a disconnect."""
        shared, random = self._shared, self._random
        with shared.lock:
            workload: Any = random.choice([each for each in shared.workloads if isinstance(each, Transactions)])
            keys, watched = workload.begin(random)
        sent_s = time.monotonic()
        found: Any = ()
        since_seq = 0
        if watched:
            read = self._begin(process, workload, Request("MGET", watched))
            watch, values = await connection.ask([b"WATCH", *watched], words(*read.request))
            self._record(connection, read, values)
            if watch.is_error or values.is_error:
                await connection.ask([b"UNWATCH"])  # Otherwise the watch would affect the next transaction.
                return
            found, since_seq = values.reply, watch.seq or 0
        for _ in range(1 if watched else random.choice(PIPELINED)):
            with shared.lock:
                request = workload.execute(random, keys, watched, found)
            self._begin(process, workload, request)
            connection.send([b"MULTI"], *[words(*each) for each in request.argument[1]], [b"EXEC"], [b"PING"])
        for call in list(self._in_flight):
            result = await self._finish(connection, call)
            if result.reply is None:
                aborted = AbortedExec(process, watched, sent_s, time.monotonic(), since_seq, result.seq or 0)
                shared.aborts.append(aborted)

    async def _finish(self, connection: StreamConnection, call: Call) -> Response:
        """Record the replies to a transaction and its PING, and return that of EXEC."""
        shared, request, commands = self._shared, call.request, call.request.argument[1]
        *queued, result, pong = [_parse_response(await connection.receive()) for _ in range(len(commands) + 3)]
        if not pong.is_error and pong.reply != b"PONG":
            shared.faults.append(f"{connection.node} answers PING with {pong}")
        if result.reply is None:
            self._in_flight.remove(call)
            shared.recorder.fail(call.ticket)
            shared.counts["null"] += 1
            return result
        if not result.is_error and [response.reply for response in queued] != [b"OK", *[b"QUEUED"] * len(commands)]:
            shared.faults.append(f"{connection.node} runs a transaction that it has not queued: {request}: {queued}")
        self._record(connection, call, result)
        return result

    def _begin(self, process: str, workload: Workload, request: Request) -> Call:
        call = self._shared.begin(process, workload, request)
        self._in_flight.append(call)
        return call

    def _record(self, connection: StreamConnection, call: Call, response: Response) -> None:
        """Record a reply. Raise ConnectionEnded if the outcome is unknown, so that the process id changes."""
        self._in_flight.remove(call)
        if not response.is_error:
            self._shared.answer(call, _normalize(response.reply), response.seq, connection.node)
        elif self._shared.error(call, str(response.reply), response.seq):
            raise ConnectionEnded


def _normalize(reply: Any) -> Any:
    """Convert a reply to the history's format."""
    if isinstance(reply, hiredis.ReplyError):
        return Error(str(reply).removeprefix("ERR "))
    return tuple(map(_normalize, reply)) if isinstance(reply, list) else reply
