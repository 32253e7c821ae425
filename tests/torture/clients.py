"""Clients that continuously send requests to real nodes and record the history for the checkers.

    shared = Shared(all_workloads("first"))
    with Clients(shared, addresses, specs(ids, Random(1)), answer_s_max=6, seed=1):
        ...
    shared.recorder.history()

These clients share one thread. libraries.py has clients with their own threads, and fleet.py combines both kinds. All
timestamps come from the monotonic clock.

Each client has one connection, on which every reply includes its seq (CLIENT REPLYSEQ ON). After a disconnect or an
unknown outcome, the client reconnects under a new process id in the history. A healthy node always replies in time,
even if only with an error. So if a request has waited for `answer_s_max`, the client closes the connection and adds the
call to `overdue`.
"""

from __future__ import annotations

import asyncio
import ssl
import threading
import time
from collections import Counter, deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import cycle
from random import Random
from types import TracebackType
from typing import Any, NamedTuple, Protocol, Self, cast

import hiredis
import uvloop

from tests.checker.history import OK, UNKNOWN, Recorder, status_of_error
from tests.checker.models import KINDS, words
from tests.checker.workloads import Bank, Counters, Lists, Registers, Request, Workload

CONNECT_S = 1.0
RECONNECT_DELAYS_S = (0.02, 0.05, 0.2)
POLL_S = 0.005
CLIENTS = 8
THREAD_STOP_S = 30.0
DISCONNECT_CHANCE = 0.002
"""The chance that a client disconnects right after sending, without reading the replies."""
CLOSED = "the connection was closed"

Address = tuple[str, int]


@dataclass(frozen=True, slots=True)
class Spec:
    """A client's configuration. It moves to the next of its `nodes` after each disconnect."""

    nodes: Sequence[str]
    depth: int = 1
    """The maximum number of requests in a pipeline."""
    pause_ms: float = 20.0
    """The mean time from the last reply to the next request."""
    protocol: int = 2
    reads: bool = False
    """Whether the client only reads.

    It then never blocks on a write, so it can expose a deposed leader's stale reads.
    """
    reports_seq: bool = True
    """Whether to send CLIENT REPLYSEQ ON, which only kvnode supports."""
    connect_s: float = CONNECT_S
    tls: ssl.SSLContext | None = None
    login: tuple[str, ...] = ()
    """The arguments of AUTH, if the nodes need it."""


def specs(ids: Sequence[str], random: Random, count: int = CLIENTS, pause_ms: float = 20.0) -> list[Spec]:
    """Return random client configurations. Three in four are pinned to one node, and the others use all nodes."""
    turns = cycle(ids)
    return [
        Spec(
            nodes=tuple(random.sample(ids, len(ids))) if number % 4 == 3 else (next(turns),),
            depth=random.choice((1, 1, 4, 12)),
            pause_ms=pause_ms,
            protocol=random.choice((2, 2, 3)),
        )
        for number in range(count)
    ]


def readers(ids: Iterable[str], pause_ms: float = 20.0) -> list[Spec]:
    """Return the configuration of one read-only client for each node."""
    return [Spec((id,), pause_ms=pause_ms, reads=True) for id in ids]


def all_workloads(name: str, width: int = 2) -> list[Workload]:
    """Return one workload of each kind, with disjoint keys and values. Each uses `width` keys at a time."""
    return [
        Registers(f"{name}.register.", width=width),
        Registers(f"{name}.mixed.", mixed=True, width=width),
        Counters(f"{name}.counter.", width=width),
        Lists(f"{name}.list.", width=width),
        Bank(f"{name}.bank.", width=width),
    ]


class Overdue(NamedTuple):
    """A request that a node did not answer in time, or a connection that it closed unexpectedly."""

    node: str
    request: Request | str
    sent_s: float
    timed_out_s: float


class AbortedExec(NamedTuple):
    """An EXEC that returned null. The times and reported seqs span from its WATCH to its reply."""

    process: str
    watched: tuple[bytes, ...]
    began_s: float
    ended_s: float
    first_seq: int
    last_seq: int


class Call(NamedTuple):
    ticket: int
    workload: Workload
    request: Request
    sent_s: float


@dataclass(slots=True)
class Shared:
    """The state that all clients of a run share across threads."""

    workloads: list[Workload]
    recorder: Recorder = field(default_factory=lambda: Recorder(time.monotonic))
    counts: Counter[str] = field(default_factory=Counter)
    overdue: list[Overdue] = field(default_factory=list)
    refusals: list[Overdue] = field(default_factory=list)
    """The errors with which a node refused a request or left its outcome unknown, each in place of the request."""
    aborts: list[AbortedExec] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)
    """Descriptions of invalid replies and of crashed clients."""
    written_s: dict[str, float] = field(default_factory=dict)
    """When each node last acknowledged a write."""
    may_lose_writes: bool = False
    """Whether a disk rollback may have lost acknowledged writes."""
    is_paused: bool = False
    is_done: bool = False
    lock: threading.Lock = field(default_factory=threading.Lock)

    def use(self, workloads: Iterable[Workload]) -> None:
        """Switch all clients to these workloads."""
        with self.lock:
            self.workloads = list(workloads)

    def _next(self, random: Random, *, reads: bool) -> tuple[Workload, Request]:
        with self.lock:
            workload = random.choice(self.workloads)
            if not reads:
                return workload, workload.next(random)
            key = workload.keys.pick(random)
            return workload, Request("MGET" if isinstance(key, tuple) else "GET", key)

    def invoke(self, process: str, random: Random, *, reads: bool = False) -> Call:
        """Generate a request and record its invocation."""
        return self.begin(process, *self._next(random, reads=reads))

    def begin(self, process: str, workload: Workload, request: Request) -> Call:
        """Record the invocation of a request that is about to be sent."""
        ticket = self.recorder.invoke(process, *request)
        return Call(ticket, workload, request, time.monotonic())

    def answer(self, call: Call, result: Any, seq: int | None, node: str = "") -> None:
        self.recorder.answer(call.ticket, result, seq)
        self.counts["answered"] += 1
        if KINDS[call.request.kind].wrote is not None:
            self.written_s[node] = time.monotonic()

    def error(self, call: Call, text: str, seq: int | None) -> bool:
        """Record an error reply, and return whether the outcome is unknown."""
        status = self.recorder.error(call.ticket, text, seq)
        is_loading = text.startswith("LOADING")
        self.counts["loading" if is_loading else status.value if status is not UNKNOWN else "reported as unknown"] += 1
        if status is UNKNOWN:
            self._note_unknown(call)
        return status is UNKNOWN

    def lose(self, call: Call) -> None:
        """Record that a call will never get a reply."""
        self.counts["lost"] += 1
        self._note_unknown(call)

    def _note_unknown(self, call: Call) -> None:
        if KINDS[call.request.kind].wrote is not None:
            with self.lock:
                call.workload.keys.note_unknown(call.request.key)


class Connection(asyncio.Protocol):
    """A connection to one node, which matches replies to requests in order."""

    def __init__(self, shared: Shared, node: str, *, reports_seq: bool) -> None:
        self.node = node
        self.pending: deque[Call] = deque()
        self.is_open = True
        self.closed_s = 0.0
        self.has_unknown = False
        """Whether an outcome is unknown, so that later requests need a new process id."""
        self.settled = asyncio.Event()
        """Set when no reply is pending or the connection is closed."""
        self._shared = shared
        self._reports_seq = reports_seq
        self._reader = hiredis.Reader()
        self._setup_replies: list[Any] = []
        self._awaited_setup_replies = 0
        self.transport: asyncio.Transport

    def __repr__(self) -> str:
        return f"Connection {self.node} pending={len(self.pending)} open={self.is_open}"

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    async def handshake(self, commands: list[bytes]) -> list[Any]:
        """Send setup commands and return their raw replies. Some are missing if the connection closed."""
        self._awaited_setup_replies = len(commands)
        self.settled.clear()
        self.transport.write(b"".join(commands))
        await self.settled.wait()
        return self._setup_replies

    def send(self, calls: list[Call]) -> None:
        self.pending += calls
        self.settled.clear()
        request = [hiredis.pack_command(tuple(words(*call.request))) for call in calls]
        self.transport.write(b"".join(request))

    def data_received(self, data: bytes) -> None:
        self._reader.feed(data)
        while (reply := self._reader.gets()) is not False:
            if self._awaited_setup_replies:
                self._awaited_setup_replies -= 1
                self._setup_replies.append(reply)
            elif self.pending:
                self._on_reply(self.pending.popleft(), reply)
            elif not isinstance(reply, hiredis.ReplyError):
                self._shared.faults.append(f"an unsolicited reply from {self.node}: {reply!r:.200}")
        if not self.pending and not self._awaited_setup_replies:
            self.settled.set()

    def _on_reply(self, call: Call, reply: Any) -> None:
        seq = None
        if self._reports_seq and not isinstance(reply, hiredis.ReplyError):
            if not isinstance(reply, list) or len(reply) != 2 or not isinstance(reply[0], int):
                self._shared.faults.append(f"{self.node} replied without a seq: {call.request}: {reply!r:.200}")
                return
            seq, reply = reply
        if isinstance(reply, hiredis.ReplyError):
            self.has_unknown |= self._shared.error(call, str(reply), seq)
            if status_of_error(str(reply)) is not OK:
                self._shared.refusals.append(Overdue(self.node, str(reply), call.sent_s, time.monotonic()))
        else:
            self._shared.answer(call, reply, seq, self.node)

    def connection_lost(self, error: Exception | None) -> None:
        self.is_open, self.closed_s = False, time.monotonic()
        while self.pending:
            self._shared.lose(self.pending.popleft())
        self.settled.set()


class Client:
    """A client that behaves as its Spec describes."""

    def __init__(
        self, shared: Shared, addresses: Mapping[str, Address], spec: Spec, name: str, seed: int, answer_s_max: float
    ) -> None:
        self.name = name
        self._shared = shared
        self._addresses = addresses
        self._spec = spec
        self._random = Random(f"client {name} {seed}")
        self._answer_s_max = answer_s_max
        self._processes = 0
        self._nodes = 0
        self.connection: Connection | None = None

    def __repr__(self) -> str:
        return f"Client {self.name} {self._spec} {self.connection!r}"

    def _new_process(self) -> str:
        self._processes += 1
        return f"{self.name}.{self._processes}"

    async def run(self) -> None:
        while not self._shared.is_done:
            self.connection = await self._connect()
            if self.connection is not None:
                await self._use(self.connection)
                self.connection.transport.abort()
            await asyncio.sleep(self._random.choice(RECONNECT_DELAYS_S))

    def _next_node(self) -> str:
        self._nodes += 1
        return self._spec.nodes[(self._nodes - 1) % len(self._spec.nodes)]

    def _stays_at(self, node: str) -> bool:
        return not self._shared.is_done

    async def _connect(self) -> Connection | None:
        """Connect to the next node and complete the handshake. Return None on failure."""
        node, loop = self._next_node(), asyncio.get_running_loop()
        make = lambda: Connection(self._shared, node, reports_seq=self._spec.reports_seq)  # noqa: E731
        connection = None
        try:
            async with asyncio.timeout(self._spec.connect_s):
                _, connection = await loop.create_connection(make, *self._addresses[node], ssl=self._spec.tls)
                commands = self._setup_commands()
                replies = await connection.handshake(commands) if commands else []
        except (OSError, TimeoutError):
            replies = []
        if connection is None:
            return None
        if len(replies) < len(commands) or any(isinstance(each, hiredis.ReplyError) for each in replies):
            connection.transport.abort()
            return None
        return connection

    def _setup_commands(self) -> list[bytes]:
        hello = [b"HELLO 3\r\n"] if self._spec.protocol == 3 else []
        auth = [hiredis.pack_command(("AUTH", *self._spec.login))] if self._spec.login else []
        return auth + hello + ([b"CLIENT REPLYSEQ ON\r\n"] if self._spec.reports_seq else [])

    async def _use(self, connection: Connection) -> None:
        """Send requests until the connection is lost."""
        process = self._new_process()
        while True:
            await asyncio.sleep(self._random.expovariate(1000 / self._spec.pause_ms))
            if not connection.is_open or not self._stays_at(connection.node):
                return
            if self._shared.is_paused:
                continue
            if connection.has_unknown:
                process = self._new_process()
                connection.has_unknown = False
            count = self._random.randint(1, self._spec.depth)
            connection.send([self._shared.invoke(process, self._random, reads=self._spec.reads) for _ in range(count)])
            if self._random.random() < DISCONNECT_CHANCE:
                return
            try:
                async with asyncio.timeout(self._answer_s_max):
                    await connection.settled.wait()
            except TimeoutError:
                if not connection.pending:
                    continue  # The last reply or a disconnect arrived in the same event loop iteration.
                oldest = connection.pending[0]
                overdue = Overdue(connection.node, oldest.request, oldest.sent_s, time.monotonic())
                self._shared.overdue.append(overdue)
                return

    @property
    def is_busy(self) -> bool:
        return self.connection is not None and bool(self.connection.pending)


class BalancedClient(Client):
    """Spreads out over its Spec's `nodes`, a list that may change. It moves only between requests.

    Whenever a node closes the connection, the client adds that to `overdue`.
    """

    def __init__(
        self, shared: Shared, addresses: Mapping[str, Address], spec: Spec, number: int, answer_s_max: float
    ) -> None:
        super().__init__(shared, addresses, spec, f"balanced{number}", number, answer_s_max)
        self._number = number

    def _next_node(self) -> str:
        nodes = list(self._spec.nodes)
        return nodes[self._number % len(nodes)]

    def _stays_at(self, node: str) -> bool:
        return super()._stays_at(node) and node == self._next_node()

    async def _use(self, connection: Connection) -> None:
        await super()._use(connection)
        if not connection.is_open:
            closed_s = connection.closed_s
            self._shared.overdue.append(Overdue(connection.node, CLOSED, closed_s, closed_s))


class Runnable(Protocol):
    """A client of any kind."""

    @property
    def is_busy(self) -> bool: ...

    async def run(self) -> None: ...


class Clients:
    """A context manager that runs the clients, including `others`, in one thread."""

    def __init__(
        self,
        shared: Shared,
        addresses: Mapping[str, Address],
        specs: Iterable[Spec],
        *,
        answer_s_max: float,
        seed: int,
        others: Iterable[Runnable] = (),
    ) -> None:
        self.shared = shared
        self._clients: list[Runnable] = [
            Client(shared, addresses, spec, f"client{number}", seed, answer_s_max) for number, spec in enumerate(specs)
        ]
        self._clients += others
        self._thread = threading.Thread(target=self._run, name="clients", daemon=True)

    def __repr__(self) -> str:
        return f"Clients {len(self._clients)} {dict(self.shared.counts)}"

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.shared.is_done = True
        self._thread.join(THREAD_STOP_S)
        if self._thread.is_alive():
            raise RuntimeError(f"the clients do not end: {self._clients}")

    def _run(self) -> None:
        try:
            uvloop.run(self._run_all())
        except BaseException as error:  # The checks report it as a violation.
            self.shared.faults.append(f"the clients have failed: {error!r}")

    async def _run_all(self) -> None:
        async with asyncio.TaskGroup() as group:
            for client in self._clients:
                group.create_task(client.run())

    @property
    def is_busy(self) -> bool:
        """Whether a request is in flight."""
        return any(client.is_busy for client in self._clients)
