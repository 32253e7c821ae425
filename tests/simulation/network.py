"""Simulated connections between members and clients: byte streams in which each direction fails independently.

Like TCP, a stream delivers all bytes in order until it breaks. An arbitrary prefix of the bytes in flight then still
arrives. One direction between two members can be blocked, which delays its bytes. The connection breaks if they are
delayed for too long (TCP_USER_TIMEOUT) or if nothing comes back.

Unlike in TCP, frames between members can also be lost, duplicated or reordered, as they could be across reconnects.
Forwarded requests and subscriber counts are exempt, because they rely on the stream and start over on a new one.
A request to change the members and its reply are never duplicated, because no node sends them again after a reconnect.
"""

from __future__ import annotations

from collections import deque
from random import Random
from typing import TYPE_CHECKING, Any, Protocol

from kvnode.node.peers import wire
from kvnode.node.protocol.cluster import MemberReply, MemberRequest
from kvnode.node.protocol.pubsub import SubscriberCounts
from tests.simulation.world import World

if TYPE_CHECKING:
    from tests.simulation.host import Host

USER_TIMEOUT_MS = 5000.0
REDIAL_DELAYS_MS = (50.0, 100.0, 200.0, 400.0)
CONNECT_TIMEOUT_MS = 2000.0
_EXEMPT_MODULES = (wire.Forward.__module__, SubscriberCounts.__module__)
_EXEMPT = {code for code, kind in enumerate(wire._TYPES) if kind.__module__ in _EXEMPT_MODULES}
_SENT_ONCE = {bytes([wire._TYPES.index(kind)]) for kind in (MemberRequest, MemberReply)}


class Endpoint(Protocol):
    """A host or client at one end of a connection."""

    id: str

    def on_data(self, connection: Connection, data: bytes) -> None: ...
    def on_closed(self, connection: Connection) -> None: ...


class Stream:
    """One direction of a connection."""

    __slots__ = ("in_flight", "last_due_ms", "stalled_since_ms")

    def __init__(self) -> None:
        self.in_flight: deque[tuple[float, bytes]] = deque()
        self.last_due_ms = 0.0
        self.stalled_since_ms: float | None = None


class Connection:
    """A connection from `ends[0]` to `ends[1]`.

    `ids[k]` is its ID at that end, and `lives[k]` is that host's `life` when the connection was opened.
    """

    def __init__(self, network: Network, ends: tuple[Any, Any], ids: tuple[int, int], channel: str) -> None:
        self.network = network
        self.ends = ends
        self.ids = ids
        self.channel = channel
        self.lives = tuple(getattr(end, "life", 0) for end in ends)
        self.is_open = [True, True]
        self.is_broken = False
        self.was_held = False
        """Whether the node delayed reading from it, so that request timeouts start later than the client expects."""
        self.delayed_ms = 0.0
        """The last time at which its input was held during a cooldown, as behind a HELLO or an AUTH."""
        self.streams = (Stream(), Stream())
        self.writes = [0, 0]
        self.since_ms = network.world.now_ms

    def __repr__(self) -> str:
        return f"{self.ends[0].id}->{self.ends[1].id} {self.channel}"

    @property
    def is_between_members(self) -> bool:
        return self.channel != ""

    def side_of(self, end: Any) -> int:
        return 0 if self.ends[0] is end else 1


class Network:
    """All connections of a world. `blocked` holds the directed pairs of members that cannot reach each other."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.options = world.options
        self.random = Random(f"network {world.options.full_seed}")
        self.blocked: set[tuple[str, str]] = set()
        self.connections: list[Connection] = []
        self.hosts: dict[str, Host] = {}
        """Every machine of the run, including those that are out of service."""

    def connects(self, host: Host, other: Host) -> bool:
        """Whether the two hosts have open, unblocked connections in both directions."""
        if (host.id, other.id) in self.blocked or (other.id, host.id) in self.blocked:
            return False
        channels = {
            (each.ends[0] is host, each.channel)
            for each in host.connections.values()
            if other in each.ends and all(each.is_open) and not each.is_broken
        }
        return len(channels) == 2 * len(wire.CHANNELS)

    # Making connections

    def dial(self, host: Host, life: int, peer: Host, channel: str, attempt: int = 0) -> None:
        """Connect to a peer's channel, retrying until it succeeds, as the runtime does."""
        world = self.world
        if not host.is_up or host.life != life:
            return
        if peer.id not in host.dialed_ids:
            host.dialers.remove((peer.id, channel))
            return
        again_ms = REDIAL_DELAYS_MS[min(attempt, len(REDIAL_DELAYS_MS) - 1)]
        is_blocked = (host.id, peer.id) in self.blocked or (peer.id, host.id) in self.blocked
        if host.is_paused or channel not in host.channels:
            world.after(50, self.dial, host, life, peer, channel, attempt)
        elif is_blocked:
            world.after(CONNECT_TIMEOUT_MS + again_ms, self.dial, host, life, peer, channel, attempt + 1)
        elif not peer.is_up:
            world.after(again_ms, self.dial, host, life, peer, channel, attempt + 1)
        else:
            connection = Connection(self, (host, peer), (host.next_id(), peer.next_id()), channel)
            self.connections.append(connection)
            host.on_dialed(connection)
            peer.on_accepted(connection)

    def redial(self, connection: Connection) -> None:
        host, peer = connection.ends
        lasted = self.world.now_ms - connection.since_ms > 1000
        attempt = 0 if lasted else 1
        wait_ms = REDIAL_DELAYS_MS[attempt]
        self.world.after(wait_ms, self.dial, host, connection.lives[0], peer, connection.channel, attempt)

    # Bytes

    def write(self, connection: Connection, side: int, data: bytes) -> None:
        if not connection.is_open[side] or connection.is_broken:
            return
        stream = connection.streams[side]
        connection.writes[side] += 1
        copies = [data]
        if connection.is_between_members and connection.writes[side] > 1 and self.world.is_faulty:
            copies = self._apply_frame_faults(stream, data)
        for copy in copies:
            self._send(connection, side, stream, copy)

    def _apply_frame_faults(self, stream: Stream, data: bytes) -> list[bytes]:
        options, random = self.options, self.random
        if len(data) > 5 and data[5] in _EXEMPT:
            return [data]
        chance = random.random()
        if chance < options.frames_lost_chance:
            self.world.count("frames lost")
            return []
        if random.random() < options.frames_repeated_chance and data[5:6] not in _SENT_ONCE:
            self.world.count("frames repeated")
            return [data, data]
        if random.random() < options.frames_reordered_chance and stream.in_flight:
            due_ms, before = stream.in_flight[-1]
            if len(before) > 5 and before[5] not in _EXEMPT and before[:4] == (len(before) - 4).to_bytes(4, "big"):
                self.world.count("frames reordered")
                stream.in_flight[-1] = (due_ms, data)
                return [before]
        return [data]

    def _send(self, connection: Connection, side: int, stream: Stream, data: bytes) -> None:
        if connection.is_between_members:
            wait_ms = self.options.network_ms * (0.5 + self.random.random())
            wait_ms += self.random.expovariate(1 / self.options.network_jitter_ms)
        else:
            wait_ms = self.random.uniform(0.05, 1)
        stream.last_due_ms = max(stream.last_due_ms, self.world.now_ms + wait_ms)
        stream.in_flight.append((stream.last_due_ms, data))
        self.world.at(stream.last_due_ms, self._deliver, connection, side)

    def _deliver(self, connection: Connection, side: int) -> None:
        stream = connection.streams[side]
        if not stream.in_flight or stream.in_flight[0][0] > self.world.now_ms:
            return
        sender, receiver = connection.ends[side], connection.ends[1 - side]
        if connection.is_between_members:
            if (sender.id, receiver.id) in self.blocked:
                self._stall(connection, side)
                return
            if (receiver.id, sender.id) in self.blocked:
                self._stall(connection, side)  # The TCP acknowledgment is blocked.
        _, data = stream.in_flight.popleft()
        if not data:
            return
        if connection.is_open[1 - side]:
            receiver.on_data(connection, data)
        elif connection.is_open[side]:
            self._close_side(connection, side)  # The closed end answers with a reset.

    def _stall(self, connection: Connection, side: int) -> None:
        stream = connection.streams[side]
        if stream.stalled_since_ms is None:
            stream.stalled_since_ms = self.world.now_ms
            self.world.after(USER_TIMEOUT_MS, self._time_out, connection, side)

    def _time_out(self, connection: Connection, side: int) -> None:
        since_ms = connection.streams[side].stalled_since_ms
        if since_ms is not None and self.world.now_ms - since_ms >= USER_TIMEOUT_MS - 1:
            connection.streams[side].in_flight.clear()
            self._close_side(connection, side)

    # Closing connections

    def finish(self, connection: Connection, side: int) -> None:
        """Half-close the connection: this end stops sending but still receives."""
        due_ms = max(connection.streams[side].last_due_ms, self.world.now_ms) + 0.01
        self.world.at(due_ms, connection.ends[1 - side].on_finished, connection)

    def close(self, connection: Connection, side: int) -> None:
        """Close this end. The other end notices after it has received the data in flight."""
        if not connection.is_open[side]:
            return
        connection.is_open[side] = False
        due_ms = max(connection.streams[side].last_due_ms, self.world.now_ms) + 0.5
        self.world.at(due_ms, self._deliver_close, connection, 1 - side)
        if side == 0 and connection.is_between_members:
            self.redial(connection)

    def abandon(self, connection: Connection, side: int, *, silently: bool, flushed: bool) -> None:
        """Close this end because its process has exited.

        With `silently`, the machine is down too, so the peer notices late. With `flushed`, all written data still
        arrives; otherwise only a prefix does.
        """
        if not flushed:
            self._truncate(connection.streams[side])
        connection.is_open[side] = False
        wait_ms = self.random.choice((100.0, 1000.0, 5000.0)) if silently else 0.5
        self.world.after(wait_ms, self._deliver_close, connection, 1 - side)

    def break_one(self, connection: Connection) -> None:
        """Break a connection. A prefix of the data in flight arrives in each direction."""
        connection.is_broken = True
        for side in (0, 1):
            self._truncate(connection.streams[side])
            self.world.after(self.random.choice((0, 1, 20, 300)), self._deliver_close, connection, side)

    def _truncate(self, stream: Stream) -> None:
        left = self.random.randint(0, sum(len(data) for _, data in stream.in_flight))
        kept: deque[tuple[float, bytes]] = deque()
        for due_ms, data in stream.in_flight:
            kept.append((due_ms, data[:left]))
            left = max(0, left - len(data))
        stream.in_flight = kept

    def _deliver_close(self, connection: Connection, side: int) -> None:
        if not connection.is_open[side]:
            return
        source, receiver = connection.ends[1 - side], connection.ends[side]
        stream = connection.streams[1 - side]
        if connection.is_between_members and (source.id, receiver.id) in self.blocked:
            self.world.after(self.random.choice((500, 3000)), self._deliver_close, connection, side)
        elif stream.in_flight:
            due_ms = max(stream.in_flight[-1][0], self.world.now_ms) + 0.1
            self.world.at(due_ms, self._deliver_close, connection, side)
        else:
            self._close_side(connection, side)

    def _close_side(self, connection: Connection, side: int) -> None:
        if not connection.is_open[side]:
            return
        connection.is_open[side] = False
        connection.streams[side].in_flight.clear()
        connection.ends[side].on_closed(connection)
        if side == 0 and connection.is_between_members:
            self.redial(connection)

    # Partitions

    def block(self, pairs: set[tuple[str, str]]) -> None:
        self.blocked |= pairs

    def unblock(self, pairs: set[tuple[str, str]]) -> None:
        """End a partition and deliver the delayed data in order."""
        self.blocked -= pairs
        self.connections = [each for each in self.connections if any(each.is_open)]
        for connection in self.connections:
            for side in (0, 1):
                sender, receiver = connection.ends[side].id, connection.ends[1 - side].id
                stream = connection.streams[side]
                if (sender, receiver) in self.blocked:
                    continue
                if (receiver, sender) not in self.blocked:
                    stream.stalled_since_ms = None
                due_ms = self.world.now_ms
                stream.in_flight = deque((max(due_ms, at_ms), data) for at_ms, data in stream.in_flight)
                for at_ms, _ in stream.in_flight:
                    self.world.at(at_ms, self._deliver, connection, side)
