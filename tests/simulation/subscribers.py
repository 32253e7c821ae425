"""Simulated subscribers, and S23: each subscription receives a contiguous run of the log's messages.

The run includes every message that was sent after the confirmation arrived, until the subscription ends, and so
every message that was committed when UNSUBSCRIBE was sent. A connection receives the messages of all its subscriptions
in log order, and only once they are committed.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from tests.simulation.checks import Checks
from tests.simulation.client_connection import ClientConnection
from tests.simulation.clients import ANSWER_MS_MAX, after_timeout, pick_node
from tests.simulation.host import Host
from tests.simulation.model import Message, Model
from tests.simulation.workers import CHANNELS, Call
from tests.simulation.world import Violation, World


class Topic(NamedTuple):
    """A channel or pattern to subscribe to.

    `prefix` is that of the command: none for a channel, p for a pattern and s for a shard channel.
    """

    prefix: bytes
    name: bytes

    def matches(self, message: Message) -> bool:
        is_named = message.channel in CHANNELS if self.prefix == b"p" else message.channel == self.name
        return is_named and (message.verb == "SPUBLISH") == (self.prefix == b"s")


TOPICS = (*(Topic(b"", channel) for channel in CHANNELS), Topic(b"p", b"ch:*"), Topic(b"s", CHANNELS[0]))


@dataclass(slots=True)
class Subscription:
    """One confirmed subscription, with the messages that it has received. `confirmed` is a `World.order` value.

    `delivered` holds all messages of the connection, each with the commit seq on its arrival. `delivered_count` is
    their number when UNSUBSCRIBE was confirmed, and `left_seq` is the commit seq when it was sent.
    """

    topic: Topic
    connection: ClientConnection
    confirmed: int
    delivered: list[tuple[Message, int]]
    delivered_count: int | None = None
    left_seq: int = 0
    messages: list[Message] = field(default_factory=list)

    def __str__(self) -> str:
        return f"{self.connection!r}{self.topic.prefix.decode()}subscribe {self.topic.name.decode()}"


class Subscriber:
    """Subscribes and unsubscribes at any node, one request at a time. `active` holds the confirmed subscriptions."""

    def __init__(self, world: World, hosts: Sequence[Host], number: int, checks: Checks) -> None:
        self.id = f"subscriber{number}"
        self.world = world
        self.hosts = hosts
        self.checks = checks
        self.random = world.random(self.id)
        self.connection: ClientConnection | None = None
        self.pending: list[bytes] | None = None
        self.subscriptions: list[Subscription] = []
        self.active: dict[Topic, Subscription] = {}
        self._delivered: list[tuple[Message, int]] = []
        self._sent_at_seq = 0

    def start(self) -> None:
        if self.world.is_faulty:
            self.act()
            self.world.after(self.random.expovariate(1 / (400 if self.active else 50)), self.start)

    def act(self) -> None:
        random = self.random
        if self.connection is None:
            if (host := pick_node(self.hosts, random)) is not None:
                self.connection = ClientConnection(self, host)
                self._delivered = []
                self._send([b"HELLO", random.choice((b"2", b"3"))])
        elif random.random() < 0.05:
            self.leave(self.connection)
        elif self.pending is None:
            topic = random.choice(TOPICS)
            if topic not in self.active or random.random() < 0.4:
                self._send([topic.prefix + (b"unsubscribe" if topic in self.active else b"subscribe"), topic.name])

    def leave(self, connection: ClientConnection | None) -> None:
        if connection is not None:
            connection.close()
            self.on_closed(connection)

    def on_closed(self, connection: ClientConnection) -> None:
        self.connection, self.pending, self.active = None, None, {}

    def _send(self, command: list[bytes]) -> None:
        assert self.connection is not None
        self.pending, self._sent_at_seq = command, self.checks.committed_seq
        self.connection.send(command)
        after_timeout(self.connection, ANSWER_MS_MAX, self._check_answered, self.connection, command)

    def _check_answered(self, connection: ClientConnection, command: list[bytes]) -> None:
        """A first subscription waits for as long as its node cannot catch up with a leader."""
        host = connection.host
        if self.pending is not command or not host.must_answer(connection):
            return
        if self.active or command[0] == b"HELLO" or host.node.services.subscriptions.is_current:
            raise Violation(f"S23 a command hangs: {self.id}: {command} [{host!r}]")

    def on_data(self, connection: ClientConnection, data: bytes) -> None:
        for reply in connection.replies(data):
            self._on_reply(connection, reply)

    def _on_reply(self, connection: ClientConnection, reply: Any) -> None:
        if isinstance(reply, list) and reply[0].endswith(b"message"):
            topic = Topic(reply[0].removesuffix(b"message"), reply[1])
            if topic not in self.active:
                raise Violation(f"S23 {self.id} receives {reply} without a confirmed subscription")
            message = Message("SPUBLISH" if topic.prefix == b"s" else "PUBLISH", *reply[-2:])
            self.active[topic].messages.append(message)
            self._delivered.append((message, self.checks.committed_seq))
            return
        command, self.pending = self.pending, None
        if command is not None and command[0] == b"HELLO":
            return
        if command is None or not isinstance(reply, list) or reply[:2] != command:
            raise Violation(f"S23 {self.id} receives {reply!r} in reply to {command}")
        topic = Topic(command[0].removesuffix(b"subscribe").removesuffix(b"un"), command[1])
        if topic in self.active:
            ended = self.active.pop(topic)
            ended.delivered_count, ended.left_seq = len(self._delivered), self._sent_at_seq
        else:
            self.active[topic] = Subscription(topic, connection, self.world.tick(), self._delivered)
            self.subscriptions.append(self.active[topic])


def check_subscribers(world: World, model: Model, subscribers: list[Subscriber], calls: list[Call]) -> None:
    """Call this when nothing is in flight, so that an open subscription must have received everything."""
    logged = [(message, seq) for seq, change in enumerate(model.changes) for message in change.messages]
    positions = {message: position for position, (message, _) in enumerate(logged)}
    sent = {command[-1]: call.sent for call in calls for command in (*call.queued, call.command)}
    for subscriber in subscribers:
        for subscription in subscriber.subscriptions:
            if subscription.confirmed < (world.rolled_back_at or 0):
                continue
            delivered = subscription.delivered[: subscription.delivered_count]
            for message, committed_seq in (
                delivered if world.rolled_back_at is None else [(m, model.last_seq) for m in subscription.messages]
            ):
                if message not in positions or logged[positions[message]][1] > committed_seq:
                    raise Violation(f"S23 {subscription}: its connection receives {message}, which is not committed")
            order = [positions[message] for message, _ in delivered if message in positions]
            if order != sorted(order):
                raise Violation(f"S23 {subscription}: its connection receives messages out of log order: {order}")
            is_open = subscriber.active.get(subscription.topic) is subscription
            committed = sum(seq <= subscription.left_seq for _, seq in logged) if world.rolled_back_at is None else 0
            end = len(logged) if is_open else max(committed, *order, 0)
            _check_run(subscription, [message for message, _ in logged], end, sent)
            world.count("messages received", len(subscription.messages))


def _check_run(subscription: Subscription, logged: list[Message], end: int, sent: dict[bytes, int]) -> None:
    """The subscription was still open when its node delivered `logged[:end]`."""
    received = subscription.messages
    matching = list(filter(subscription.topic.matches, logged))
    start = matching.index(received[0]) if received and received[0] in matching else 0
    if received != matching[start : start + len(received)]:
        raise Violation(f"S23 {subscription}: receives {received}, but the log has {matching[start:]}")
    for message in filter(subscription.topic.matches, logged[:end]):
        if sent[message.text] > subscription.confirmed and message not in received:
            raise Violation(f"S23 {subscription}: misses {message}, which was sent after the confirmation")
