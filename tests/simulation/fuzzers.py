"""Simulated clients that fuzz any node and may disconnect mid-request. See tests/checker/conversation.py.

Replies are checked as they arrive. The fuzzers use their own keys and kill only each other's connections.
"""

from __future__ import annotations

from collections.abc import Sequence

from kvnode.node.sessions.gate import changes_user
from kvnode.store.limits import Limits
from tests.checker.conversation import Asked, Conversation, Unexpected
from tests.simulation.checks import Checks
from tests.simulation.clients import ANSWER_MS_MAX, after_timeout, answer_ms, some_node
from tests.simulation.host import KEY_BYTES_MAX, REQUEST_BYTES_MAX, VALUE_BYTES_MAX, Host
from tests.simulation.network import Connection, Network
from tests.simulation.world import Violation, World

DUE_MAX = 40
"""Who is owed more replies than this waits for some."""
LIMITS = Limits(KEY_BYTES_MAX, VALUE_BYTES_MAX)


class Fuzzer:
    def __init__(self, world: World, network: Network, hosts: Sequence[Host], number: int, checks: Checks) -> None:
        self.id = f"fuzzer{number}"
        """Its address as well."""
        self.world = world
        self.network = network
        self.hosts = hosts
        self.checks = checks
        self.random = world.random(self.id)
        self.is_done = False
        self._says_left = world.options.says_max
        self._connections = 0
        self._connection: Connection | None = None
        self._talk: Conversation
        self._rest = b""
        """What it has begun to say."""

    def __repr__(self) -> str:
        return f"{self.id} at {self._connection!r}: {self._talk!r}" if self._connection else f"{self.id} is away"

    @property
    def has_asked_all(self) -> bool:
        return self._says_left <= 0 and not self.pending

    @property
    def pending(self) -> list[Asked]:
        return self._talk.due() if self._connection is not None else []

    def connect(self) -> None:
        if self._connection is not None or self.has_asked_all or self.is_done:
            return
        host = some_node(self.hosts, self.random)
        if host is None:
            self.world.after(300, self.connect)
            return
        options = self.world.options
        self._connections += 1
        self._rest = b""
        self._talk = Conversation(
            self.random,
            b"%b.%d." % (self.id.encode(), self._connections),
            LIMITS,
            REQUEST_BYTES_MAX,
            may_flush=options.flushes or self.world.forgot is not None,
            victims=tuple(b"fuzzer%d" % number for number in range(options.fuzzers)) if options.kills else (),
            on_seq=lambda seq: self.checks.on_seq(seq, self),
        )
        connection = self._connection = Connection(self.network, (self, host), (0, host.next_id()), "")
        host.on_client(connection)
        self._go_on(connection)

    def go_on(self, says: int) -> None:
        """So many times more, now that all is healed."""
        self._says_left = says
        self.connect()

    def _go_on(self, connection: Connection) -> None:
        """Say something, or do something else that people do."""
        random, talk = self.random, self._talk
        if connection is not self._connection or talk.is_over:
            return
        if self.is_done or (self._says_left <= 0 and not talk.due()):
            self._leave(connection)
            return
        if self._says_left > 0 and len(talk.asked) < DUE_MAX:
            self._say(connection)
        chance = random.random()
        if talk.is_over:
            after_timeout(connection, self._answer_ms(), self._check_closed, connection)
        elif chance < 0.02:
            self._leave(connection)
        elif chance < 0.04:
            talk.leave()
            self.network.finish(connection, 0)
            after_timeout(connection, self._answer_ms(), self._check_closed, connection)
        elif chance < 0.06:
            connection.ends[1].on_backed_up(connection, is_backed_up=True)
            self.world.after(random.random() * 500, connection.ends[1].on_backed_up, connection, False)
        self.world.after(random.expovariate(1 / self.world.options.think_ms), self._go_on, connection)

    def _say(self, connection: Connection) -> None:
        """Some commands, or a part of them."""
        self._says_left -= 1
        data = self._rest or self._talk.say(self.world.options.pipeline)
        end = self.random.randrange(len(data)) + 1 if self.random.random() < 0.2 else len(data)
        data, self._rest = data[:end], data[end:]
        self._talk.sent(data)
        self.network.write(connection, 0, data)
        after_timeout(connection, self._answer_ms(), self._check_answered, connection, self._talk.count)

    def _answer_ms(self) -> float:
        """The commands behind a blocking one, or behind AUTH, HELLO or RESET, get a new deadline when it ends."""
        waits_ms = ANSWER_MS_MAX * sum(asked.blocks or changes_user(asked.command[0]) for asked in self._talk.asked)
        return answer_ms(asked.command for asked in self._talk.asked) + waits_ms

    def _leave(self, connection: Connection) -> None:
        self.network.close(connection, 0)
        self._lose()

    def _lose(self) -> None:
        self._connection = None
        self.world.after(self.random.choice((1, 20, 200)), self.connect)

    # What comes back

    def on_data(self, connection: Connection, data: bytes) -> None:
        if connection is self._connection:
            try:
                self._talk.heard(data)
            except Unexpected as error:
                self._fail(connection, str(error))

    def on_closed(self, connection: Connection) -> None:
        if connection is not self._connection:
            return
        if connection.ends[1].must_serve(connection) and not self.world.options.kills:
            try:
                self._talk.closed()
            except Unexpected as error:
                self._fail(connection, str(error))
        self._lose()

    def _check_answered(self, connection: Connection, count: int) -> None:
        if connection is self._connection and connection.ends[1].must_answer(connection) and self._talk.due(count):
            self._fail(connection, f"no reply to {self._talk.due(count)[0]}")

    def _check_closed(self, connection: Connection) -> None:
        if connection is self._connection and connection.ends[1].must_answer(connection):
            self._fail(connection, "a connection stays open that was to be closed")

    def _fail(self, connection: Connection, what: str) -> None:
        raise Violation(f"S16 {self.id} at {connection.ends[1]!r}: {what}")
