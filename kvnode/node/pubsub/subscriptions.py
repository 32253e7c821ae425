"""This node's subscribers, and the delivery of messages to them in log order.

Safety: An open subscription has no gaps. If this node cannot deliver a message, it closes the connection.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from kvnode import log_events, versions
from kvnode.log.record import Record
from kvnode.net.replies import RESP3, encode
from kvnode.node.context import NodeContext
from kvnode.node.protocol.pubsub import CHANNEL, KINDS, PATTERN, SHARD_CHANNEL
from kvnode.node.pubsub.counts import ClusterCounts
from kvnode.node.pubsub.order import NO_LIMIT, MessageOrder
from kvnode.node.pubsub.patterns import Patterns
from kvnode.node.read_barriers import ReadBarriers
from kvnode.node.sessions.parts import Subscriber
from kvnode.node.sessions.session import Session
from kvnode.node.sessions.sessions import Sessions
from kvnode.reply import CommandError, Reply, over_limit
from kvnode.store import events
from kvnode.store.commands.publish import SENTINEL_CHANNELS
from kvnode.store.effects import Entry
from kvnode.store.glob import literals_of

NAME_BYTES: Final = 32
NAME_BYTES_MIN: Final = 256
"""What a name counts toward `subscription_bytes_max` besides its length, and at least. The minimum bounds the number of
names, because a disconnect removes all of its subscriptions in one step."""
PATTERN_WEIGHT: Final = 8
"""A pattern's length counts this many times. In the worst case, a new channel is compared with all patterns."""
OLD_PATTERNS_BYTES_MAX: Final = 256 * 1024
"""The limit on a node's distinct patterns below cluster version 3, each counted with NAME_BYTES."""
SUBSCRIPTION_BYTES: Final = 160
"""The memory that a connection takes for each of its names, besides the name's length."""
MANY_NAMES: Final = 100
MESSAGE_BYTES: Final = 200
BACKLOG_BYTES_MAX = 256 * 1024 * 1024
"""The limit on messages that are applied but not delivered yet, each counted with MESSAGE_BYTES."""
DELIVERY_BYTES_PER_TURN: Final = 8 * 1024 * 1024
JOINED_BYTES_MAX: Final = 16 * 1024
"""Longer messages are written one by one, so that subscribers share their bytes."""


def push(elements: list[Reply], protocol: int) -> bytes:
    """Encode a message or confirmation, which RESP3 marks as a push."""
    data = encode(elements, protocol)
    return b">" + data[1:] if protocol == RESP3 else data


def _counted_bytes(kind: int, name: bytes) -> int:
    return max(NAME_BYTES_MIN, NAME_BYTES + len(name) * (PATTERN_WEIGHT if kind == PATTERN else 1))


def _may_match_events(pattern: bytes) -> bool:
    start = literals_of(pattern[: len(events.CHANNEL_PREFIXES[0])])[0]
    return any(prefix.startswith(start) for prefix in events.CHANNEL_PREFIXES)


class Subscriptions:
    """Tracks this node's subscribers, and delivers messages to them.

    `count` is the number of subscribed connections, and `backlog` holds the entries that they have yet to receive.

    `is_current`: this node has caught up with a leader since it started or was cut off. Until then, it starts no
    subscription, because the subscriber would receive old messages."""

    def __init__(
        self, node: NodeContext, sessions: Sessions, read_barriers: ReadBarriers, counts: ClusterCounts
    ) -> None:
        self.counts = counts
        self.count = 0
        self.backlog: deque[Entry] = deque()
        self.is_current = False
        self.by_name: list[dict[bytes, dict[Session, None]]] = [{} for _ in KINDS]
        self._sentinel_by_name: list[dict[bytes, dict[Session, None]]] = [{} for _ in KINDS]
        self._sentinel_patterns = Patterns(node.evaluation.pulse)
        self._node = node
        self._sessions = sessions
        self._turn = node.turn
        self._backlog_bytes = 0
        self._bytes = self._patterns_bytes = 0  # what the distinct names count toward the two limits
        self._patterns_left: list[bytes] = []  # the patterns that have yet to get the backlog's first message
        self._outboxes: dict[Session, list[bytes]] = {}
        self._delivered_turn = self._delivered_bytes = 0
        self.order = MessageOrder(node, sessions, read_barriers)
        self._seqs: deque[int] = deque()  # for each message in the backlog, the last seq of its record
        sessions.memory.shared.append(lambda: self._backlog_bytes + self._bytes)

    # Subscribing

    def _table(self, session: Session, kind: int) -> dict[bytes, dict[Session, None]]:
        """Safety: Subscribers on the Sentinel port are kept apart, because channel rules do not restrict them."""
        return self._sentinel_by_name[kind] if session.info.is_sentinel else self.by_name[kind]

    def check_room(self, session: Session, kind: int, names: list[bytes]) -> None:
        """Raise CommandError if new subscriptions would exceed this node's limits.

        Safety: Below version 3, a member may run a release that compiles every pattern of the cluster and tries all of
        them on each new channel. With more patterns, one message would stall it until its watchdog ends it."""
        known = self._table(session, kind)
        limit = self._node.config.subscription_bytes_max
        is_old = kind == PATTERN and self._node.keyspace.version < versions.MANY_PATTERNS
        if not is_old and self._bytes + NAME_BYTES_MIN * len(names) + PATTERN_WEIGHT * sum(map(len, names)) <= limit:
            return
        new = {name for name in names if name not in known}
        size = self._bytes + sum([_counted_bytes(kind, name) for name in new])
        if new and size > limit:
            text = f"ERR this node has too many subscribed channels and patterns ({size} bytes, the limit is {limit})"
            raise CommandError(over_limit(text, "subscription_bytes_max"))
        if is_old and self._patterns_bytes + sum(map(len, new)) + NAME_BYTES * len(new) > OLD_PATTERNS_BYTES_MAX:
            rule = f"each counts {NAME_BYTES} bytes plus its length, the limit is {OLD_PATTERNS_BYTES_MAX}"
            remedy = f"more need cluster version {versions.MANY_PATTERNS}"
            raise CommandError(f"ERR this node has too many subscribed patterns ({rule}); {remedy}")

    def _count_name(self, kind: int, name: bytes, by: int) -> None:
        self._bytes += by * _counted_bytes(kind, name)
        if kind == PATTERN:
            self._patterns_bytes += by * (len(name) + NAME_BYTES)

    def subscribe(self, session: Session, kind: int, name: bytes) -> None:
        """A connection's first subscription starts without asking the leader."""
        if session.subscriber is None:
            session.subscriber = Subscriber()
            self.count += 1
            self.order.exempt(session)
        if name not in session.subscriber.names[kind]:
            session.subscriber.names[kind][name] = None
            session.registered_bytes += SUBSCRIPTION_BYTES + len(name)
        table = self._table(session, kind)
        if name not in table:
            table[name] = {}
            self._count_name(kind, name, 1)
            if session.info.is_sentinel and kind == PATTERN:
                self._sentinel_patterns.add(name)
        subscribers = table[name]
        subscribers[session] = None
        if not session.info.is_sentinel:
            self.counts.set_local(kind, name, len(subscribers))

    def unsubscribe(self, session: Session, kind: int, name: bytes) -> None:
        subscriber = session.subscriber
        if subscriber is None or name not in subscriber.names[kind]:
            return
        del subscriber.names[kind][name]
        session.registered_bytes -= SUBSCRIPTION_BYTES + len(name)
        if not any(subscriber.names):
            session.subscriber = None
            self.count -= 1
        table = self._table(session, kind)
        subscribers = table[name]
        del subscribers[session]
        if not subscribers:
            del table[name]
            self._count_name(kind, name, -1)
            if session.info.is_sentinel and kind == PATTERN:
                self._sentinel_patterns.remove(name)
        if not session.info.is_sentinel:
            self.counts.set_local(kind, name, len(subscribers))

    def unsubscribe_all(self, session: Session) -> None:
        if (subscriber := session.subscriber) is not None:
            for kind in KINDS:
                for number, name in enumerate(list(subscriber.names[kind]), 1):
                    self.unsubscribe(session, kind, name)
                    if number % MANY_NAMES == 0:  # Any number of clients may disconnect in one turn.
                        self._node.evaluation.pulse()

    # Delivering

    def may_receive(self, entries: Sequence[Entry]) -> bool:
        """Whether the entries may have a message for this node. Patterns are not matched, because that can be slow."""
        for entry in entries:
            verb: str = entry[0]
            if verb == "PUBLISH" and (self.by_name[PATTERN] or entry[1] in self.by_name[CHANNEL]):
                return True
            if verb == "SPUBLISH" and entry[1] in self.by_name[SHARD_CHANNEL]:
                return True
            if verb == "TX" and self.may_receive(entry[1]):
                return True
        return False

    def on_applied(self, record: Record) -> None:
        self._collect(record.entries, record.last_seq)
        if self._backlog_bytes > min(BACKLOG_BYTES_MAX, self._sessions.memory.limit // 2):
            self.close_all("messages are published faster than this node can deliver them")

    def _collect(self, entries: Sequence[Entry], seq: int) -> None:
        for entry in entries:
            verb: str = entry[0]
            if verb == "TX":
                self._collect(entry[1], seq)
            elif verb == "PUBLISH" and entry[1] in SENTINEL_CHANNELS:
                pass  # Safety: A leader that runs an older release lets clients publish Sentinel's events.
            elif verb == "PUBLISH" or verb == "SPUBLISH":
                self.backlog.append(entry)
                self._seqs.append(seq)
                self._backlog_bytes += MESSAGE_BYTES + len(entry[1]) + len(entry[2])

    def deliver(self) -> None:
        """Send the backlog to the subscribers, as far as the turn allows."""
        turn = self._turn
        if self._delivered_turn != turn.number:
            self._delivered_turn, self._delivered_bytes = turn.number, 0
        while self._may_deliver() and self._delivered_bytes < DELIVERY_BYTES_PER_TURN and turn.has_time():
            verb, channel, message = self.backlog[0]
            if self._patterns_left:
                pattern = self._patterns_left.pop()
                self._send(self.by_name[PATTERN].get(pattern), [b"pmessage", pattern, channel, message])
            elif verb == "SPUBLISH":
                self._send(self.by_name[SHARD_CHANNEL].get(channel), [b"smessage", channel, message])
            elif channel == events.DROPPED:
                self._close_event_subscribers()
            else:
                self._send(self.by_name[CHANNEL].get(channel), [b"message", channel, message])
                if self.by_name[PATTERN]:
                    self._patterns_left = self.counts.patterns.matching(channel)[::-1]
            if not self._patterns_left:
                self.backlog.popleft()
                self._seqs.popleft()
                self._backlog_bytes -= MESSAGE_BYTES + len(channel) + len(message)
        self._flush()
        if self._may_deliver():
            turn.outputs.wants_turn = True

    def _may_deliver(self) -> bool:
        return len(self._seqs) > 0 and self._seqs[0] <= self.order.deliverable_seq

    def advance_order(self) -> None:
        self.order.advance(self._seqs[0] if self._seqs else NO_LIMIT)
        if self._may_deliver():
            self._turn.outputs.wants_turn = True

    def announce(self, channel: bytes, message_for: Callable[[Session], bytes]) -> None:
        """Send a message that is not in the log to this node's subscribers.

        On the client port, the pattern `*` does not receive it, because applications use that for their messages."""
        for tables, patterns in (self.by_name, self.counts.patterns), (self._sentinel_by_name, self._sentinel_patterns):
            for session in tables[CHANNEL].get(channel, {}):
                self._send({session: None}, [b"message", channel, message_for(session)])
            for pattern in patterns.matching(channel):
                for session in tables[PATTERN].get(pattern, {}):
                    if session.info.is_sentinel or pattern != b"*":
                        self._send({session: None}, [b"pmessage", pattern, channel, message_for(session)])
        self._flush()

    def _send(self, subscribers: dict[Session, None] | None, elements: list[Reply]) -> None:
        if not subscribers:
            return
        protocol, data = 0, b""
        encoded: dict[int, bytes] = {}
        for session in subscribers:
            if session.protocol != protocol:
                protocol = session.protocol
                data = encoded[protocol] = encoded.get(protocol) or push(elements, protocol)
            outbox = self._outboxes.get(session)
            if outbox is None:
                outbox = self._outboxes[session] = []
            outbox.append(data)
        self._delivered_bytes += len(subscribers) * (len(data) + MESSAGE_BYTES)

    def _flush(self) -> None:
        writes = self._turn.outputs.client_writes
        for session, outbox in self._outboxes.items():
            if session.is_ending and session.is_idle:
                continue  # The connection is closing.
            for data in outbox if max(map(len, outbox)) > JOINED_BYTES_MAX else [b"".join(outbox)]:
                writes.append((session.id, data))
                self._sessions.bytes_sent += len(data)
                self._turn.allocated += len(data)
        self._outboxes.clear()

    # Closing

    def sweep(self) -> None:
        """Close all subscriptions if this node is cut off, so that their clients can go elsewhere.

        Also close those whose command has timed out behind a barrier, because this node lags too far."""
        for session in self.order.take_overdue():
            self.unsubscribe_all(session)
            self._sessions.close_when_answered(session)
        if self._sessions.deadlines.is_cut_off:
            self.is_current = False
            self.close_all("this node has no leader or cannot write to its disk")

    def close_all(self, reason: str) -> None:
        self._seqs.clear()
        self.backlog.clear()
        self._patterns_left = []
        self._backlog_bytes = 0
        if self.count:
            self._close([each for each in self._sessions.clients.values() if each.subscriber is not None], reason)

    def _close_event_subscribers(self) -> None:
        """Close the connections that may have missed keyspace notifications, after the messages before the gap."""
        self._flush()
        self._node.evaluation.pulse()
        affected: dict[Session, None] = {}
        for channel, subscribers in self.by_name[CHANNEL].items():
            if channel.startswith(events.CHANNEL_PREFIXES):
                affected.update(subscribers)
        for pattern, subscribers in self.by_name[PATTERN].items():
            if _may_match_events(pattern):
                affected.update(subscribers)
        if affected:
            self._close(list(affected), "keyspace notifications did not fit in one record or on the full disk")

    def _close(self, sessions: list[Session], reason: str) -> None:
        self._turn.log_event("warning", log_events.SUBSCRIBERS_DISCONNECTED, count=len(sessions), reason=reason)
        for session in sessions:
            self.unsubscribe_all(session)
            self._sessions.close_when_answered(session)
