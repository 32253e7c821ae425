"""Simulated clients, and the history of their requests and replies.

Every written value is unique, so history_checks.py can locate each reply in the log.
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
from tests.simulation.client_connection import ClientConnection
from tests.simulation.host import Host
from tests.simulation.world import Violation, World

REGISTERS = (b"r0", b"r1", b"r2", b"r3")
LISTS = (b"l0", b"l1")
COUNTERS = (b"c0", b"c1", b"c2")
ACCOUNTS = (b"m0", b"m1", b"m2")
"""The accounts of bank_clients.py. Their balances always sum to 0."""
ANY = REGISTERS + LISTS + COUNTERS + ACCOUNTS
ANSWER_MS_MAX = 4400.0
"""The request timeout of 4 s, plus a margin for network and turn delays."""
TIMEOUT_MS_MIN = 3750.0
"""The request timeout on a clock that runs fast."""


class Planned(NamedTuple):
    """A command that a client is about to send.

    `token` is a value that only this command writes. `is_control` means that its reply says nothing about keys.
    `transaction` describes an EXEC in the format of tests/checker/models.py.
    """

    command: list[bytes]
    token: bytes | None = None
    is_control: bool = False
    transaction: Any = None


def transaction(token: bytes, requests: Iterable[tuple[str, bytes, Any]], watched: Any = ()) -> list[Planned]:
    """Wrap the requests in MULTI and EXEC."""
    requests = tuple(requests)
    queued = [Planned(words(*request), is_control=True) for request in requests]
    return [Planned([b"MULTI"], is_control=True), *queued, Planned([b"EXEC"], token, transaction=(watched, requests))]


@dataclass(slots=True)
class Request:
    """A command in the history. `invoked` and `returned` are `World.order` values; `returned` is None without a reply.

    If EXEC returned null, a watched key must have changed between the seqs in `changed_within`. Before
    `exactly_once_until_ms`, the node may answer -UNKNOWN only if it restarts.
    """

    command: list[bytes]
    token: bytes | None
    client: int
    connection: int
    member: str
    reads_locally: bool
    is_control: bool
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
    """Return the time limit for a pipeline's last reply. A WAIT gets a new timeout when it starts."""
    return ANSWER_MS_MAX * (1 + any(command[0][:4].upper() == b"WAIT" for command in commands))


def after_timeout(connection: ClientConnection, ms: float, check: Callable[..., None], *arguments: object) -> None:
    """Call `check` after `ms`, plus the time by which the connection's node extends its deadlines while it works.

    The time starts again after a CLIENT PAUSE. Nothing times out in the cooldown that follows a long turn, and the
    commands behind a HELLO or an AUTH begin only after it."""
    host = connection.host
    node = host.node

    def extended_ms() -> float:
        session = node.sessions.clients.get(connection.ids[1]) if node else None
        postponed_ms = session.timeouts.postponed_ms if session else 0.0
        return postponed_ms + (node.sessions.deadlines.extended_ms if node else 0.0)

    before_ms, began_ms = extended_ms(), host.world.now_ms

    def on_time() -> None:
        more_ms = extended_ms() - before_ms + max(0.0, connection.delayed_ms - began_ms)
        if host.client_pause_ms >= began_ms:
            after_timeout(connection, max(ms, ANSWER_MS_MAX), check, *arguments)
        elif more_ms > 0:
            after_timeout(connection, more_ms * (1 + host.world.options.clock_drift), check, *arguments)
        elif node and node is host.node and node.long_turns.is_cooling_down:
            after_timeout(connection, host.world.options.election_ms, check, *arguments)
        else:
            check(*arguments)

    host.world.after(ms, on_time)


def pick_node(hosts: Sequence[Host], random: Random) -> Host | None:
    """Return a random host that serves clients, or None if there is none."""
    up = [host for host in hosts if host.node is not None and not host.is_paused]
    return random.choice(up) if up else None


class Client:
    """Sends pipelines of commands, and reconnects to a random member after a disconnect."""

    id = "client"
    reads_locally_chance = 0.15
    retry_ms = 300

    def __init__(
        self,
        world: World,
        hosts: Sequence[Host],
        number: int,
        checks: Checks,
        history: list[Request],
    ) -> None:
        self.world = world
        self.hosts = hosts
        self.number = number
        self.checks = checks
        self.history = history
        self.random = world.random(f"client {number}")
        self._bursts = world.random(f"bursts {number}")
        self.pending: list[Request] = []
        self.is_done = False
        self._connection: ClientConnection | None = None
        self._connections = 0
        self._requests_left = world.options.requests_max
        self._only_reads = self.random.random() < 0.3
        self._depth = self.random.choice((1, 1, 2, 3))
        self._reports_seq = self._reads_locally = False
        self._value_count = 0

    @property
    def is_finished(self) -> bool:
        return self._requests_left <= 0 and not self.pending

    def connect(self) -> None:
        if self._connection is not None or self.is_done:
            return
        host = self._pick_node()
        if host is None:
            self.world.after(self.retry_ms, self.connect)
            return
        self._connection = ClientConnection(self, host)
        self._connections += 1
        self._reports_seq = self.random.random() < 0.5
        self._reads_locally = self.random.random() < self.reads_locally_chance
        modes = [[b"HELLO", b"3"]] if self.random.random() < 0.3 else []
        modes += [[b"CLIENT", b"REPLYSEQ", b"ON"]] if self._reports_seq else []
        modes += [[b"READONLY"]] if self._reads_locally else []
        self._send([Planned(command, is_control=True) for command in modes])
        self.step()

    def _pick_node(self) -> Host | None:
        return pick_node(self.hosts, self.random)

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

    def set_remaining(self, requests: int) -> None:
        """Limit the client to `requests` more pipelines after the faults have stopped."""
        self._requests_left = requests
        self.step()

    def _maybe_leave(self) -> None:
        if self.world.is_faulty and self.random.random() < 0.03:
            self.world.after(self.random.random() * 1000, self._leave, self._connection)

    def _leave(self, connection: ClientConnection) -> None:
        if connection is self._connection:
            connection.close()
            self._on_disconnect()

    def _next(self) -> list[Planned]:
        """Return the next pipeline."""
        count = self.random.randint(1, self.world.options.pipeline)
        if self._bursts.random() < 0.05:  # Several tasks share the connection, and most use transactions.
            echo = Planned([b"ECHO", b"%d" % self._value_count], is_control=True)
            return [words for _ in range(3) for words in (*self._make(0.7), echo)]
        return [words for _ in range(count) for words in self._make()]

    def _make(self, transaction_chance: float = 0.08) -> list[Planned]:
        random = self.random
        self._value_count += 1
        token = b"t%d.%d." % (self.number, self._value_count)
        value = token + random.choice((b"", b"", b"x" * random.choice((10, 100, 700))))
        register, other = random.sample(REGISTERS, 2)
        if not self._only_reads and random.random() < transaction_chance:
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
            (0.969, [b"WAIT", b"1", b"50"], None),
            (0.97, [b"WAIT", b"9", b"250"], None),  # This takes several attempts.
            (0.975, [b"FLUSHALL"] if self.world.options.flushes else [b"PING"], None),
            (1.0, [b"GET", register], None),
        )
        _, command, unique = next(row for row in table if choice <= row[0])
        return [Planned(command, unique)]

    def _send(self, planned: list[Planned]) -> None:
        connection = self._connection
        if connection is None or not planned:
            return
        node = connection.host.node
        logs_outcomes = node is not None and node.applier.keyspace.version >= versions.LOGGED_OUTCOMES
        for command, token, is_control, transaction in planned:
            request = Request(
                command,
                token,
                self.number,
                self._connections,
                connection.host.id,
                self._reads_locally and not self.world.options.cluster_protocol,  # READONLY then has no effect.
                is_control,
                transaction,
                self.world.tick(),
                exactly_once_until_ms=self.world.now_ms + TIMEOUT_MS_MIN if logs_outcomes else 0.0,
            )
            self.pending.append(request)
            self.history.append(request)
        connection.send(*(each.command for each in planned))
        answer_ms_max = answer_ms(request.command for request in self.pending)
        after_timeout(connection, answer_ms_max, self._check_answered, connection, self.pending[-1])

    def _check_answered(self, connection: ClientConnection, request: Request) -> None:
        """Check that a running node has replied in time, if only with an error."""
        host = connection.host
        if request.returned is None and connection is self._connection and host.must_answer(connection):
            raise Violation(f"a command hangs: {request} [{host!r}]")

    def on_data(self, connection: ClientConnection, data: bytes) -> None:
        for reply in connection.replies(data):
            if not self.pending:
                if isinstance(reply, hiredis.ReplyError):
                    continue  # too many clients, or shutting down
                raise Violation(f"an unsolicited reply: client {self.number}: {reply!r}")
            self._on_reply(self.pending.pop(0), reply)
        if not self.pending or self._depth > 1:
            self.world.after(self.random.expovariate(1 / self.world.options.think_ms), self.step)

    def _on_reply(self, request: Request, reply: Any) -> None:
        request.returned = self.world.tick()
        request.reply = reply
        if self._reports_seq and not request.is_control:
            if isinstance(reply, list) and len(reply) == 2 and isinstance(reply[0], int):
                request.seq, request.reply = reply
                self.checks.on_seq(reply[0], request)
            elif not isinstance(reply, hiredis.ReplyError):
                raise Violation(f"a reply without its seq: {request}")
        if request.command[0] == b"ECHO":
            echoed = reply[1] if isinstance(reply, list) else reply
            if echoed != request.command[1] and not isinstance(echoed, hiredis.ReplyError):
                raise Violation(f"the reply belongs to another command: {request}")
        self._check_unknown(request)

    def _check_unknown(self, request: Request) -> None:
        """S20: A lost leader or link causes no -UNKNOWN. S9 checks that the command was applied once."""
        if isinstance(request.reply, hiredis.ReplyError) and str(request.reply).startswith("UNKNOWN"):
            assert self._connection is not None
            host = self._connection.host
            has_restarted = host.node is None or host.node.restart.is_over or host.life != self._connection.lives[1]
            if self.world.now_ms < request.exactly_once_until_ms and not has_restarted:
                raise Violation(f"S20 the outcome is unknown before the timeout: {request}")

    def on_closed(self, connection: ClientConnection) -> None:
        self._on_disconnect()

    def _on_disconnect(self) -> None:
        """Reconnect later. The outcomes of pending requests remain unknown."""
        self.pending = []
        self._connection = None
        self.world.after(self.random.choice((1, 20, 200)), self.connect)


class DeposedLeaderReader(Client):
    """Waits until there are two leaders, and reads at the older one. Other clients are soon stuck on a write there."""

    reads_locally_chance = 0.0
    retry_ms = 20

    def _pick_node(self) -> Host | None:
        leaders = [host for host in self.hosts if host.node and not host.is_paused and host.node.raft.leading]
        if len(leaders) > 1:
            return min(leaders, key=lambda host: host.node.raft.term)
        return None if self.world.is_faulty else super()._pick_node()

    def _next(self) -> list[Planned]:
        return [Planned([b"GET", key]) for key in self.random.sample(ANY, len(ANY))]
