"""Simulated clients, and the history of their requests and replies.

Every written value is unique, so verdict.py can locate each reply in the log.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any, NamedTuple

import hiredis

from kvnode import versions
from tests.checker.models import words
from tests.simulation.checks import Checks
from tests.simulation.host import Host
from tests.simulation.network import Connection, Network
from tests.simulation.world import Violation, World

REGISTERS = (b"r0", b"r1", b"r2", b"r3")
LISTS = (b"l0", b"l1")
COUNTERS = (b"c0", b"c1", b"c2")
ACCOUNTS = (b"m0", b"m1", b"m2")
"""Money is moved between these (movers.py): what they hold comes to nothing together."""
ANY = REGISTERS + LISTS + COUNTERS + ACCOUNTS
ANSWER_MS_MAX = 4400.0
"""A node answers within 4 s; the rest is the way there and the turns."""
TIMEOUT_MS_MIN = 3750.0
"""The request timeout on a clock that runs fast."""


class Words(NamedTuple):
    """What is to be asked. `token`: a value that it alone writes. `is_mode`: its reply tells nothing of keys.
    `transaction`: what EXEC runs, as tests/checker/models.py has it."""

    command: list[bytes]
    token: bytes | None = None
    is_mode: bool = False
    transaction: Any = None


def transaction(token: bytes, requests: Iterable[tuple[str, bytes, Any]], watched: Any = ()) -> list[Words]:
    """MULTI, the commands, EXEC."""
    requests = tuple(requests)
    queued = [Words(words(*request), is_mode=True) for request in requests]
    return [Words([b"MULTI"], is_mode=True), *queued, Words([b"EXEC"], token, transaction=(watched, requests))]


@dataclass(slots=True)
class Request:
    """One command. `invoked`, `returned`: the world's order of what clients do; `returned` None: no answer came.
    `changed_within`: EXEC answered null, and so one of the watched keys has changed between these seqs.
    `exactly_once_until_ms`: before this time, the node may answer -UNKNOWN only if it restarts."""

    command: list[bytes]
    token: bytes | None
    client: int
    connection: int
    member: str
    reads_locally: bool
    is_mode: bool
    transaction: Any
    invoked: int
    returned: int | None = None
    reply: Any = None
    seq: int | None = None
    changed_within: tuple[int, int] | None = None
    exactly_once_until_ms: float = 0.0

    def __str__(self) -> str:
        text = b" ".join(self.command)[:80].decode("ascii", "replace")
        return f"client {self.client}.{self.connection} at {self.member}: {text} -> {self.reply!r:.80} seq={self.seq}"


def answer_ms(commands: Iterable[list[bytes]]) -> float:
    """How long the last of them takes at most. A WAIT has time of its own from when its turn comes."""
    return ANSWER_MS_MAX * (1 + any(command[0][:5].upper() == b"WAIT" for command in commands))


def after_timeout(connection: Connection, ms: float, check: Callable[..., None], *arguments: object) -> None:
    """Call `check` after `ms`, plus the time by which the connection's node extends its deadlines while it works."""
    host: Host = connection.ends[1]
    node = host.node

    def extended_ms() -> float:
        session = node.sessions.clients.get(connection.ids[1]) if node else None
        return (node.sessions.extended_ms if node else 0.0) + (session.postponed_ms if session else 0.0)

    before_ms = extended_ms()

    def on_time() -> None:
        more_ms = extended_ms() - before_ms
        if more_ms > 0:
            after_timeout(connection, more_ms * (1 + host.world.options.clock_drift), check, *arguments)
        else:
            check(*arguments)

    host.world.after(ms, on_time)


def some_node(hosts: Sequence[Host], random: Random) -> Host | None:
    """One that serves clients, if one does."""
    up = [host for host in hosts if host.node is not None and not host.is_paused]
    return random.choice(up) if up else None


class Client:
    """Sends pipelines of commands to one member after the other."""

    id = "client"
    reads_locally_chance = 0.15

    def __init__(
        self,
        world: World,
        network: Network,
        hosts: Sequence[Host],
        number: int,
        checks: Checks,
        history: list[Request],
    ) -> None:
        self.world = world
        self.network = network
        self.hosts = hosts
        self.number = number
        self.checks = checks
        self.history = history
        self.random = world.random(f"client {number}")
        self.pending: list[Request] = []
        self.is_done = False
        self._connection: Connection | None = None
        self._connections = 0
        self._requests_left = world.options.requests_max
        self._only_reads = self.random.random() < 0.3
        self._depth = self.random.choice((1, 1, 2, 3))
        self._reader = hiredis.Reader()
        self._tells_seq = self._reads_locally = False
        self._number_of_value = 0

    @property
    def has_asked_all(self) -> bool:
        return self._requests_left <= 0 and not self.pending

    def connect(self) -> None:
        if self._connection is not None or self.is_done:
            return
        host = some_node(self.hosts, self.random)
        if host is None:
            self.world.after(300, self.connect)
            return
        connection = self._connection = Connection(self.network, (self, host), (0, host.next_id()), "")
        self._connections += 1
        self._reader = hiredis.Reader()
        host.on_client(connection)
        self._tells_seq = self.random.random() < 0.5
        self._reads_locally = self.random.random() < self.reads_locally_chance
        modes = [[b"HELLO", b"3"]] if self.random.random() < 0.3 else []
        modes += [[b"CLIENT", b"REPLYSEQ", b"ON"]] if self._tells_seq else []
        modes += [[b"READONLY"]] if self._reads_locally else []
        self._send([Words(command, is_mode=True) for command in modes])
        self.step()

    def step(self) -> None:
        options = self.world.options
        if self._connection is None or self.is_done or self._requests_left <= 0:
            return
        if len(self.pending) < options.pipeline * self._depth:
            self._requests_left -= 1
            self._send(self._next())
            self._maybe_leave()
        if self._depth > 1 and self.random.random() < 0.5:
            self.world.after(self.random.expovariate(1 / options.think_ms), self.step)

    def go_on(self, requests: int) -> None:
        """So many more and no others, now that all is healed."""
        self._requests_left = requests
        self.step()

    def _maybe_leave(self) -> None:
        if self.world.is_faulty and self.random.random() < 0.03:
            self.world.after(self.random.random() * 1000, self._leave, self._connection)

    def _leave(self, connection: Connection) -> None:
        if connection is self._connection:
            self.network.close(connection, 0)
            self._lose()

    def _next(self) -> list[Words]:
        """What it asks in one go."""
        return [words for _ in range(self.random.randint(1, self.world.options.pipeline)) for words in self._make()]

    def _make(self) -> list[Words]:
        random = self.random
        self._number_of_value += 1
        token = b"t%d.%d." % (self.number, self._number_of_value)
        value = token + random.choice((b"", b"", b"x" * random.choice((10, 100, 700))))
        register, other = random.sample(REGISTERS, 2)
        if not self._only_reads and random.random() < 0.08:
            commands = [("SET", register, value), ("GET", random.choice(ANY), None), ("DEL", other, None)]
            commands += [("APPEND", random.choice(LISTS), token), ("MGET", (register, other), None)]
            random.shuffle(commands)
            return transaction(value, commands)
        choice = random.uniform(0.53, 0.95) if self._only_reads else random.random()
        table: tuple[tuple[float, list[bytes], bytes | None], ...] = (
            (0.10, [b"INCR", random.choice(COUNTERS)], None),
            (0.20, [b"APPEND", random.choice(LISTS), token], token),
            (0.30, [b"SET", register, value], value),
            (0.36, [b"SET", register, value, b"NX"], value),
            (0.40, [b"UPD", register, value], value),
            (0.43, [b"SET", register, value, b"GET"], value),
            (0.47, [b"DEL", register], None),
            (0.49, [b"DEL", register, other], None),
            (0.53, [b"MSET", register, value, other, value], value),
            (0.75, [b"GET", random.choice(ANY)], None),
            (0.85, [b"MGET", *random.sample(ANY, 3)], None),
            (0.89, [b"DBSIZE"], None),
            (0.92, [b"KEYS", b"*"], None),
            (0.95, [b"EXISTS", register], None),
            (0.96, [b"PING"], None),
            (0.97, [b"WAIT", b"1", b"50"], None),
            (0.975, [b"FLUSHALL"] if self.world.options.flushes else [b"PING"], None),
            (1.0, [b"GET", register], None),
        )
        _, command, unique = next(row for row in table if choice <= row[0])
        return [Words(command, unique)]

    def _send(self, asked: list[Words]) -> None:
        connection = self._connection
        if connection is None or not asked:
            return
        data, node = b"", connection.ends[1].node
        logs_outcomes = node is not None and node.applier.keyspace.version >= versions.LOGGED_OUTCOMES
        for command, token, is_mode, transaction in asked:
            request = Request(
                command,
                token,
                self.number,
                self._connections,
                connection.ends[1].id,
                self._reads_locally,
                is_mode,
                transaction,
                self.world.tick(),
                exactly_once_until_ms=self.world.now_ms + TIMEOUT_MS_MIN if logs_outcomes else 0.0,
            )
            self.pending.append(request)
            self.history.append(request)
            data += hiredis.pack_command(tuple(command))
        self.network.write(connection, 0, data)
        answer_ms_max = answer_ms(request.command for request in self.pending)
        after_timeout(connection, answer_ms_max, self._check_answered, connection, self.pending[-1])

    def _check_answered(self, connection: Connection, request: Request) -> None:
        """No command hangs: a node that lives answers in time, be it with an error."""
        host: Host = connection.ends[1]
        if request.returned is None and connection is self._connection and host.must_answer(connection):
            raise Violation(f"a command hangs: {request} [{host!r}]")

    def on_data(self, connection: Connection, data: bytes) -> None:
        if connection is not self._connection:
            return
        self._reader.feed(data)
        while (reply := self._reader.gets()) is not False:
            if not self.pending:
                if isinstance(reply, hiredis.ReplyError):
                    continue  # too many clients, or shutting down
                raise Violation(f"a reply that nobody asked for: client {self.number}: {reply!r}")
            self._take(self.pending.pop(0), reply)
        if not self.pending or self._depth > 1:
            self.world.after(self.random.expovariate(1 / self.world.options.think_ms), self.step)

    def _take(self, request: Request, reply: Any) -> None:
        request.returned = self.world.tick()
        request.reply = reply
        if self._tells_seq and not request.is_mode:
            if isinstance(reply, list) and len(reply) == 2 and isinstance(reply[0], int):
                request.seq, request.reply = reply
                self.checks.on_seq(reply[0], request)
            elif not isinstance(reply, hiredis.ReplyError):
                raise Violation(f"a reply without its seq: {request}")
        self._check_unknown(request)

    def _check_unknown(self, request: Request) -> None:
        """S20: A lost leader or link causes no -UNKNOWN. S9 checks that the command was applied once."""
        if isinstance(request.reply, hiredis.ReplyError) and str(request.reply).startswith("UNKNOWN"):
            assert self._connection is not None
            host: Host = self._connection.ends[1]
            has_restarted = host.node is None or host.node.restart.is_over or host.life != self._connection.lives[1]
            if self.world.now_ms < request.exactly_once_until_ms and not has_restarted:
                raise Violation(f"S20 the outcome is unknown before the timeout: {request}")

    def on_closed(self, connection: Connection) -> None:
        if connection is self._connection:
            self._lose()

    def _lose(self) -> None:
        """What was not answered stays unknown for ever."""
        self.pending = []
        self._connection = None
        self.world.after(self.random.choice((1, 20, 200)), self.connect)
