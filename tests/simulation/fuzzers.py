"""Simulated clients that fuzz any node and may disconnect mid-request. See tests/checker/conversation.py.

Replies are checked as they arrive. The fuzzers use their own keys and kill only each other's connections.
"""

from __future__ import annotations

from collections.abc import Sequence

from kvnode.node.sessions.logins import changes_user
from kvnode.store.limits import Limits
from tests.checker.conversation import Conversation, PendingRequest, UnexpectedReply
from tests.simulation.checks import Checks
from tests.simulation.client_connection import ClientConnection
from tests.simulation.clients import ANSWER_MS_MAX, after_timeout, answer_ms, pick_node
from tests.simulation.host import KEY_BYTES_MAX, REQUEST_BYTES_MAX, VALUE_BYTES_MAX, Host
from tests.simulation.world import Violation, World

PENDING_MAX = 40
"""A fuzzer stops sending while this many replies are pending."""
LIMITS = Limits(KEY_BYTES_MAX, VALUE_BYTES_MAX)


class Fuzzer:
    def __init__(self, world: World, hosts: Sequence[Host], number: int, checks: Checks) -> None:
        self.id = f"fuzzer{number}"
        """Also serves as the client's address."""
        self.world = world
        self.hosts = hosts
        self.checks = checks
        self.random = world.random(self.id)
        self.is_done = False
        self._sends_left = world.options.fuzzer_sends_max
        self._connections = 0
        self._connection: ClientConnection | None = None
        self._conversation: Conversation
        self._unsent = b""
        """The rest of a partly sent pipeline."""

    def __repr__(self) -> str:
        return (
            f"{self.id} at {self._connection!r}: {self._conversation!r}"
            if self._connection
            else f"{self.id} is disconnected"
        )

    @property
    def is_finished(self) -> bool:
        return self._sends_left <= 0 and not self.pending

    @property
    def pending(self) -> list[PendingRequest]:
        return self._conversation.due() if self._connection is not None else []

    def connect(self) -> None:
        if self._connection is not None or self.is_finished or self.is_done:
            return
        host = pick_node(self.hosts, self.random)
        if host is None:
            self.world.after(300, self.connect)
            return
        options, was_rolled_back = self.world.options, self.world.rolled_back_at is not None
        self._connections += 1
        self._unsent = b""
        self._conversation = Conversation(
            self.random,
            b"%b.%d." % (self.id.encode(), self._connections),
            LIMITS,
            REQUEST_BYTES_MAX,
            may_flush=options.flushes or (was_rolled_back and not options.job_workers),
            may_lose_writes=was_rolled_back,
            may_follow=options.readers > 0,
            may_notify=options.notifies,
            victims=tuple(b"fuzzer%d" % number for number in range(options.fuzzers)) if options.kills else (),
            on_seq=lambda seq: self.checks.on_seq(seq, self),
            on_command=lambda command: self._note_effect_on_others(host, command),
        )
        connection = self._connection = ClientConnection(self, host)
        self._step(connection)

    def _note_effect_on_others(self, host: Host, command: list[bytes]) -> None:
        match [word[:20].upper() for word in command[:4]]:
            case [b"BACKUP", b"ARCHIVED", seq, b"0" | b"1"] if seq.isdigit():
                self.checks.archived_by_fuzzers = max(self.checks.archived_by_fuzzers, int(seq))
            case [b"CLIENT", b"UNBLOCK", client_id, *_] if client_id.isdigit():
                self.checks.unblocked_by_fuzzers.add((host.id, int(client_id)))

    def set_remaining(self, sends: int) -> None:
        """Limit the fuzzer to `sends` more writes after the faults have stopped."""
        self._sends_left = sends
        self.connect()

    def _step(self, connection: ClientConnection) -> None:
        """Send more data. Occasionally disconnect, half-close the connection or stop reading."""
        random, conversation = self.random, self._conversation
        if connection is not self._connection or conversation.is_over:
            return
        if self.is_done or (self._sends_left <= 0 and not conversation.due()):
            self._leave(connection)
            return
        if self._sends_left > 0 and len(conversation.asked) < PENDING_MAX:
            self._send(connection)
        chance = random.random()
        if conversation.is_over:
            after_timeout(connection, self._answer_ms(), self._check_closed, connection)
        elif chance < 0.02:
            self._leave(connection)
        elif chance < 0.04:
            conversation.leave()
            connection.finish()
            after_timeout(connection, self._answer_ms(), self._check_closed, connection)
        elif chance < 0.06:
            connection.host.on_backed_up(connection, is_backed_up=True)
            self.world.after(random.random() * 500, connection.host.on_backed_up, connection, False)
        self.world.after(random.expovariate(1 / self.world.options.think_ms), self._step, connection)

    def _send(self, connection: ClientConnection) -> None:
        """Send a pipeline or a part of it."""
        self._sends_left -= 1
        data = self._unsent or self._conversation.generate(self.world.options.pipeline)
        end = self.random.randrange(len(data)) + 1 if self.random.random() < 0.2 else len(data)
        data, self._unsent = data[:end], data[end:]
        self._conversation.sent(data)
        connection.write(data)
        after_timeout(connection, self._answer_ms(), self._check_answered, connection, self._conversation.count)

    def _answer_ms(self) -> float:
        """The commands behind a blocking one, or behind AUTH, HELLO, RESET or ACL, get a new deadline when it ends.

        CHANGES has a second timeout for the disk, as in feed_clients.py."""
        waits_ms = ANSWER_MS_MAX * sum(
            asked.blocks or changes_user(asked.command[0]) or asked.command[0].upper() in (b"ACL", b"CHANGES")
            for asked in self._conversation.asked
        )
        return answer_ms(asked.command for asked in self._conversation.asked) + waits_ms

    def _leave(self, connection: ClientConnection) -> None:
        connection.close()
        self._on_disconnect()

    def _on_disconnect(self) -> None:
        self._connection = None
        self.world.after(self.random.choice((1, 20, 200)), self.connect)

    # Replies

    def on_data(self, connection: ClientConnection, data: bytes) -> None:
        try:
            self._conversation.received(data)
        except UnexpectedReply as error:
            self._fail(connection, str(error))

    def on_closed(self, connection: ClientConnection) -> None:
        host = connection.host
        # A pause drops the delayed commands of a client whose input has ended.
        may_drop = self._conversation.is_over and host.client_pause_ms >= connection.since_ms
        if host.must_serve(connection) and not (self.world.options.kills or may_drop):
            try:
                self._conversation.closed()
            except UnexpectedReply as error:
                self._fail(connection, str(error))
        self._on_disconnect()

    def _check_answered(self, connection: ClientConnection, count: int) -> None:
        if connection is self._connection and connection.host.must_answer(connection) and self._conversation.due(count):
            self._fail(connection, f"no reply to {self._conversation.due(count)[0]}")

    def _check_closed(self, connection: ClientConnection) -> None:
        if connection is self._connection and connection.host.must_answer(connection):
            self._fail(connection, "a connection stays open that was to be closed")

    def _fail(self, connection: ClientConnection, what: str) -> None:
        raise Violation(f"S16 {self.id} at {connection.host!r}: {what}")
