"""A cluster of real nodes in one process with virtual time, for tests of specific scenarios.

    cluster = Cluster()                   connected voters A, B and C, with no leader
    cluster = led_by("A")                 the same, but A is the leader and every node has applied its no-op
    client = cluster.client("B")          a connection; `ask` returns the reply, `send` only sends
    cluster.settle()                      deliver messages and complete disk operations until the cluster is idle
    cluster.run(ms)                       advance time, settling whenever a node's timer is due

Tests reach intermediate states and inject faults with these methods:

    hold, release             delay and release the messages from one node to another
    partition, heal           close and reconnect links
    stop_disk, start_disk     pause and resume disk operations
    slow_disk                 add latency to disk operations
    fill_disk, free_disk      remove and restore the free space for records
    crash, start              lose all data that is not durable, and restart from the disk

`add_member` and `remove_member` make a whole change of members. Its steps are `start_joiner`, `ask_to_add`,
`ask_to_remove` and `run_until`. A host's `members`, `join` and `settings` configure its next start.

A request is a string of space-separated arguments, or a list of bytes if a string cannot express it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import cache
from itertools import repeat
from math import inf
from pathlib import Path
from random import Random
from typing import Any

import hiredis

from kvnode.config.config import Config, Member
from kvnode.log.errors import NoSpaceError
from kvnode.log.files import REAL
from kvnode.log.identity import cluster_id
from kvnode.log.record import BadRecord, Record, split
from kvnode.log.recovery import open_log
from kvnode.log.wal import LogOptions, WriteAheadLog
from kvnode.net.frames import Frames, unpack
from kvnode.node import events as ev
from kvnode.node.cluster.split_guard import SecondCluster
from kvnode.node.node import Node
from kvnode.node.peers import wire
from kvnode.node.peers.links import Removed
from kvnode.node.sessions.clients import CLIENT_CONNECTED
from kvnode.node.stats.incidents import Incidents
from kvnode.node.turn import Outputs
from kvnode.raft.state import Campaign
from kvnode.store.types.strings import string_of
from tests.simulation.machine import EPOCH_MS, Machine
from tests.support.log.memory_disk import MemoryDisk

DIRECTORY = Path("/data")
RECORDS_PER_APPEND = 1000
STEPS_MAX = 5000
"""A cluster that is still busy after this many steps, without time passing, is in a livelock."""


@cache
def _voter_disk(id: str, members: tuple[Member, ...]) -> MemoryDisk:
    """Return the disk of a voter that has an empty log and has not voted yet."""
    machine = Machine(id, members, MemoryDisk(), DIRECTORY)
    log = open_log(DIRECTORY, **machine.owner, options=LogOptions(reserve_bytes=0), files=machine.disk).log
    log.save_identity(replace(log.identity, may_vote=True))
    log.close()
    return machine.disk  # type: ignore[no-any-return]


class Link:
    """A connection that `sender` has dialed. `in_flight` holds the undelivered writes for each end, in order."""

    def __init__(self, sender: Host, receiver: Host, channel: str) -> None:
        self.sender, self.receiver, self.channel = sender, receiver, channel
        self.ids = {sender: sender.next_id(), receiver: receiver.next_id()}
        self.in_flight: dict[Host, deque[bytes]] = {sender: deque(), receiver: deque()}
        sender.connections[self.ids[sender]] = receiver.connections[self.ids[receiver]] = self
        sender.post(ev.LINK_DIALED, self.ids[sender], receiver.id, channel, *receiver.seen_as)
        receiver.post(ev.LINK_ACCEPTED, self.ids[receiver], *sender.seen_as)

    def other(self, host: Host) -> Host:
        return self.receiver if host is self.sender else self.sender

    def flush(self, receiver: Host) -> None:
        """Deliver what was written before an orderly close, such as a refusal, unless the test holds it."""
        queue = self.in_flight[receiver]
        while queue and self.ids[receiver] in receiver.connections and receiver.cluster.can_deliver(self, receiver):
            receiver.post(ev.LINK_BYTES, self.ids[receiver], queue.popleft())

    def close(self) -> None:
        for host, link_id in self.ids.items():
            if host.connections.pop(link_id, None) is not None:
                host.post(ev.LINK_CLOSED, link_id)
        self.sender.cluster.needs_redial = True


class Host(Machine):
    """A node and its disk. Each step of the cluster performs its pending work, unless the test has paused that."""

    def __init__(self, cluster: Cluster, id: str, *, may_vote: bool) -> None:
        self.cluster = cluster
        self.monotonic_offset_ms = self.boot_offset_ms = 0.0
        self.settings: dict[str, Any] = {}  # These override the cluster's.
        self.is_removed = False  # whether the last process stopped because it was removed from the cluster
        self.why_stopped = ""  # the message with which the last process refused to be a second cluster
        self.seen_as: tuple[str, tuple[str, ...] | None] = id, None  # its address and certificate URIs on a link
        self._peers: tuple[str, ...] = ()
        if cluster.data is not None:
            super().__init__(id, cluster.members, REAL, cluster.data / id)
        else:
            disk = _voter_disk(id, cluster.members).copy() if may_vote else MemoryDisk()
            super().__init__(id, cluster.members, disk, DIRECTORY)
        self.log_events: list[tuple[str, str, dict[str, object]]] = []
        self._clear_disk_faults()

    def _clear_disk_faults(self) -> None:
        self.disk_is_stopped = self.reader_is_stopped = False
        self.disk_ms = 0.0
        self.disk_is_full = self.disk_space_changed = False
        self.reserve = 0  # The number of records that still fit on a full disk.

    def _reset_process(self) -> None:
        super()._reset_process()
        self.ops: deque[Any] = deque()
        self.reads: deque[Any] = deque()
        self.outputs = Outputs()
        self.disk_due_ms = inf
        self._ops_started = 0

    @property
    def up(self) -> Node:
        assert self.machine is not None, f"{self.id} is down"
        return self.machine  # type: ignore[return-value]

    @property
    def now_ms(self) -> float:
        return self.cluster.now_ms + self.monotonic_offset_ms

    @property
    def boot_ms(self) -> float:
        return self.cluster.now_ms + self.boot_offset_ms

    @property
    def wall_ms(self) -> float:
        return EPOCH_MS + self.cluster.now_ms + self.wall_offset_ms

    @property
    def due_ms(self) -> float:
        """The time of the next timer or disk completion."""
        is_writing = self.disk_ms and not self.disk_is_stopped
        return min(self.outputs.deadline_ms, self.disk_due_ms if is_writing else inf) - self.monotonic_offset_ms

    def start(self) -> None:
        self.life += 1
        self.cluster.needs_redial = True
        self._reset_process()
        self.is_removed, self.why_stopped = False, ""
        settings = {"join": self.join, **self.cluster.settings, **self.settings}
        config = Config(self.id, self.directory, self.members, **settings)
        self.open(config, self.cluster.log_options, Random(f"{self.id} {self.life}"), self.now_ms, self.wall_ms)
        if self.node is not None and hasattr(self.log, "__dict__"):  # A compiled log cannot be made full.
            append = self.log.append
            self.log.append = lambda records: self._use_disk_space(records) or append(records)
            self.log.refill_reserve = lambda: not self.disk_is_full
        self.turn()

    def crash(self) -> None:
        """Crash the node. Data that is not durable is lost."""
        for link in list(self.connections.values()):
            link.close()
        for client in self.clients.values():
            client.is_closed = True
        if self.machine is not None and self.cluster.data is not None:
            self.log.close()
        elif self.machine is not None:
            self.disk = self.disk.after_crash("synced")
        self.machine = None
        self._clear_disk_faults()
        self._reset_process()
        self.incidents = Incidents()

    def turn(self) -> None:
        """Run one turn of the node with the posted events."""
        events, self.events = self.events, []
        try:
            outputs = self.outputs = self.up.turn(self.now_ms, self.wall_ms, events)
        except Removed:
            self.is_removed = True
            self.crash()
            return
        except SecondCluster as error:
            self.stop_itself(error)
            return
        if self.up.contacts.peers != self._peers:
            self._peers, self.cluster.needs_redial = self.up.contacts.peers, True
        self.ops += outputs.disk
        self.reads += [*outputs.reads, *outputs.checkpoint_jobs]
        self.log_events += outputs.log_events
        self.perform_outputs(outputs)
        if outputs.restart:
            incidents = self.incidents  # A real node reopens its log in the same process.
            self.crash()
            self.incidents = incidents
            self.start()

    def stop_itself(self, error: SecondCluster) -> None:
        self.why_stopped = str(error)
        self.crash()

    def send(self, connection: Link, data: bytes) -> None:
        connection.in_flight[connection.other(self)].append(data)

    def reply(self, connection: Client, data: bytes) -> None:
        connection.receive(data)

    def disconnect(self, connection: Link | Client) -> None:
        if isinstance(connection, Link):
            connection.flush(connection.other(self))
        connection.close()

    def logged(self, event: str) -> list[dict[str, Any]]:
        """Return the fields of each server log line with this event."""
        return [fields for _, name, fields in self.log_events if name == event]

    # Disk

    def run_disk_ops(self, count: int | None = None) -> bool:
        """Perform the first `count` disk operations, or all of them. Return whether there were any."""
        if self.disk_space_changed:
            self.disk_space_changed = False
            self.writing.pause()
        ops = [self.ops.popleft() for _ in range(len(self.ops) if count is None else min(count, len(self.ops)))]
        if ops:
            self.writing.perform(ops)
        return bool(ops)

    def advance_slow_disk(self) -> bool:
        """Start the pending disk operations as one batch, and complete it `disk_ms` later."""
        if self.now_ms >= self.disk_due_ms:
            self.disk_due_ms = inf
            return self.run_disk_ops(self._ops_started)
        if self.ops and self.disk_due_ms == inf:
            self.disk_due_ms = self.now_ms + self.disk_ms
            self._ops_started = len(self.ops)
        return False

    def read_from_disk(self) -> bool:
        reads, self.reads = self.reads, deque()
        self.reading.perform(reads)
        return bool(reads)

    def _use_disk_space(self, records: Sequence[Record]) -> None:
        if self.disk_is_full:
            if len(records) > self.reserve:
                raise NoSpaceError("No space left on device")
            self.reserve -= len(records)

    @contextmanager
    def open_log(self) -> Iterator[WriteAheadLog]:
        """Yield the log so that a test can modify it. If the node is down, the log is opened temporarily."""
        if self.machine is not None:
            yield self.log
            return
        self.log = open_log(self.directory, **self.owner, options=self.cluster.log_options, files=self.disk).log
        try:
            yield self.log
        finally:
            self.log.close()

    @property
    def records(self) -> list[Record]:
        """All records in the log, which must be intact."""
        parts, at = [], 0
        while (piece := self.log.read(at, 1 << 30))[0]:
            parts.append(piece[0])
            at = piece[1]
        return split(b"".join(parts))

    @property
    def raws(self) -> list[bytes]:
        return [record.raw for record in self.records]

    @records.setter
    def records(self, records: Sequence[Record]) -> None:
        with self.open_log() as log:
            log.truncate(0)
            if log.hard_state.term < records[-1].term:
                log.save_hard_state(records[-1].term, None)
            for start in range(0, len(records), RECORDS_PER_APPEND):
                log.append(records[start : start + RECORDS_PER_APPEND])

    def corrupt(self, seq: int, data: bytes = b"") -> Record:
        """Overwrite the record that contains `seq` with `data`, or flip a bit at its end. Return the original."""
        for segment, start, end, last_seq in self._record_locations():
            if last_seq >= seq:
                file = self.disk.file(segment.path)
                record = split(bytes(file.data[start:end]))[0]
                file.data[start:end] = data or record.raw[:-1] + bytes([record.raw[-1] ^ 1])
                file.sync()
                return record
        raise AssertionError(f"no record holds {seq}")

    @property
    def corrupt_seqs(self) -> set[int]:
        """The last seq of each record that is corrupt on disk."""
        return {
            last_seq
            for segment, start, end, last_seq in self._record_locations()
            if not self._is_intact(segment, start, end)
        }

    def _record_locations(self) -> Iterator[tuple[Any, int, int, int]]:
        for segment in self.log._segments:
            yield from zip(
                repeat(segment), [segment.start, *segment.ends], segment.ends, segment.last_seqs, strict=False
            )

    def _is_intact(self, segment: Any, start: int, end: int) -> bool:
        try:
            return bool(split(bytes(self.disk.file(segment.path).data[start:end])))
        except BadRecord:
            return False


class Client:
    """A client connection. A reply is bytes, an int, None or a list. An error is a string that starts with '-'."""

    def __init__(self, host: Host, ip: str = "client") -> None:
        self.host = host
        self.id = host.next_id()
        self.is_closed = False
        self.replies: list[Any] = []
        self._reader = hiredis.Reader()
        host.clients[self.id] = self
        host.post(CLIENT_CONNECTED, self.id, f"{ip}:{self.id}")

    def send(self, *requests: str | list[bytes]) -> Client:
        """Send the requests in one write. The node does not process them yet."""
        self.send_bytes(b"".join(map(_encode, requests)))
        return self

    def send_bytes(self, data: bytes) -> None:
        self.host.post_from_client(ev.CLIENT_BYTES, self.id, data)

    def ask(self, request: str | list[bytes]) -> Any:
        """Send a request, settle the cluster, and return the reply."""
        assert not self.replies, f"there are replies already: {self.replies}"
        self.send(request)
        self.host.cluster.settle()
        assert len(self.replies) == 1, f"{request} has {len(self.replies)} replies"
        return self.replies.pop()

    def wait_for(self, request: str | list[bytes]) -> Any:
        """Send a request, advance the time until it is answered, and return the reply."""
        assert not self.replies, f"there are replies already: {self.replies}"
        self.send(request)
        self.host.cluster.run_until(lambda: self.replies)
        return self.replies.pop()

    def take(self) -> list[Any]:
        """Return the replies received so far, and clear them."""
        replies, self.replies = self.replies, []
        return replies

    def receive(self, data: bytes) -> None:
        self._reader.feed(data)
        while (reply := self._reader.gets()) is not False:
            self.replies.append(_plain(reply))

    def close(self) -> None:
        self.is_closed = True
        if self.host.clients.pop(self.id, None) is not None:
            self.host.post(ev.CLIENT_GONE, self.id)


def _encode(request: str | list[bytes]) -> bytes:
    arguments = request.encode().split() if isinstance(request, str) else request
    return b"*%d\r\n" % len(arguments) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in arguments)


def _plain(reply: Any) -> Any:
    if isinstance(reply, hiredis.ReplyError):
        return f"-{reply}"
    return [_plain(item) for item in reply] if isinstance(reply, list) else reply


class Cluster:
    """Nodes that are connected by in-memory links and share a virtual clock.

    `settings` configure every node. With `may_vote=False`, the nodes start with empty data directories. Disks are in
    memory unless `data` names a directory for real files. The members in `down` are not started.
    """

    def __init__(
        self,
        ids: str = "ABC",
        *,
        may_vote: bool = True,
        down: str = "",
        data: Path | None = None,
        segment_bytes: int = 0,
        **settings: Any,
    ) -> None:
        self.data = data
        self.settings = settings
        self.now_ms = 1000.0
        self._addresses: dict[str, Member] = {}
        self.members = tuple(map(self.member, ids))  # the founders
        segment_bytes = segment_bytes or (64 * 1024 if data is None else 4096)
        self.log_options = LogOptions(segment_bytes=segment_bytes, reserve_bytes=0, preallocate_bytes=0)
        self.cluster_id = cluster_id(ids)
        self.hosts = {id: Host(self, id, may_vote=may_vote) for id in ids}
        self.links: dict[tuple[str, str, str], Link] = {}
        self._held: set[tuple[str, str]] = set()
        self._held_links: set[Link] = set()
        self._partitioned: set[tuple[str, str]] = set()
        self.needs_redial = True
        self.start(*(id for id in ids if id not in down))

    def __getitem__(self, member_id: str) -> Node:
        return self.hosts[member_id].up

    def __repr__(self) -> str:
        return " / ".join(map(repr, self.hosts.values()))

    # Nodes and their disks

    def start(self, *ids: str) -> None:
        for id in ids:
            self.hosts[id].start()
        self._dial()
        self.settle()

    def crash(self, *ids: str) -> None:
        """Crash the nodes. Data that is not durable and undelivered messages are lost."""
        for id in ids:
            self.hosts[id].crash()

    def wipe(self, member_id: str) -> None:
        """Replace the disk of a stopped node with an empty one."""
        self.hosts[member_id].disk = MemoryDisk()

    def stop_disk(self, *ids: str) -> None:
        for id in ids:
            self.hosts[id].disk_is_stopped = True

    def start_disk(self, *ids: str) -> None:
        for id in ids:
            self.hosts[id].disk_is_stopped = False

    def slow_disk(self, ms: float, *ids: str) -> None:
        for id in ids:
            self.hosts[id].disk_ms = ms

    def fill_disk(self, *ids: str, reserve: int = 0) -> None:
        """Make the disks full, except for space for `reserve` more records."""
        for id in ids:
            self.hosts[id].disk_is_full, self.hosts[id].reserve = True, reserve
            self.hosts[id].disk_space_changed = True

    def free_disk(self, *ids: str) -> None:
        for id in ids:
            self.hosts[id].disk_is_full, self.hosts[id].disk_space_changed = False, True

    def log(self, member_id: str) -> list[tuple[Any, ...]]:
        """Return the entries on a member's disk."""
        return [tuple(entry) for record in self.hosts[member_id].records for entry in record.entries]

    # Links

    def _dial(self) -> None:
        self.needs_redial = False
        for sender in self.hosts.values():
            for receiver in self.hosts.values():
                are_up = sender.machine is not None and receiver.machine is not None
                is_wanted = are_up and receiver.id in sender.up.contacts.peers
                if not is_wanted or (sender.id, receiver.id) in self._partitioned:
                    continue
                for channel in wire.CHANNELS:
                    name = (sender.id, receiver.id, channel)
                    link = self.links.get(name)
                    if link is None or link.ids[sender] not in sender.connections:
                        self.links[name] = Link(sender, receiver, channel)

    def _parse_pairs(self, pairs: str) -> Iterable[tuple[str, str]]:
        """Parse space-separated links: `A>B` is one direction, `A-B` is both, and `A` is every link of A."""
        for pair in pairs.split():
            if len(pair) == 1:
                for other in self.hosts:
                    if other != pair:
                        yield from ((pair, other), (other, pair))
            else:
                yield (pair[0], pair[2])
                if pair[1] == "-":
                    yield (pair[2], pair[0])

    def hold(self, pairs: str) -> None:
        """Delay the messages on these links until `release` or `heal`."""
        self._held.update(self._parse_pairs(pairs))

    def release(self, pairs: str) -> None:
        self._held.difference_update(self._parse_pairs(pairs))

    def hold_link(self, link: Link) -> None:
        """Delay the messages of a single channel."""
        self._held_links.add(link)

    def release_link(self, link: Link) -> None:
        self._held_links.discard(link)

    def lose(self, pairs: str) -> None:
        """Close the links and drop their messages. They reconnect when time advances."""
        for sender, receiver in self._parse_pairs(pairs):
            for channel in wire.CHANNELS:
                self.links[sender, receiver, channel].close()

    def partition(self, pairs: str) -> None:
        """Close the links that the first member of each pair has dialed, and keep them closed until `heal`."""
        for sender, receiver in self._parse_pairs(pairs):
            self._partitioned.add((sender, receiver))
            for channel in wire.CHANNELS:
                if (sender, receiver, channel) in self.links:
                    self.links[sender, receiver, channel].close()

    def reconnect(self, pairs: str) -> None:
        """Heal only these links."""
        self.release(pairs)
        self._partitioned.difference_update(self._parse_pairs(pairs))
        self._dial()
        self.settle()

    def heal(self) -> None:
        self._held.clear()
        self._held_links.clear()
        self._partitioned.clear()
        self._dial()
        self.settle()

    def messages(self, pair: str, kind: type[Any] | None = None) -> list[Any]:
        """Return the undelivered messages from one node to another in order, starting with the control channel."""
        (sender, receiver), *_ = self._parse_pairs(pair)
        found = []
        for channel in wire.CHANNELS:
            data = b"".join(self.links[sender, receiver, channel].in_flight[self.hosts[receiver]])
            found += [wire.decode(body) for body in Frames(1 << 30).feed(data) if type(unpack(body)[0]) is int]
        return [message for message in found if kind is None or isinstance(message, kind)]

    def inject(self, sender: str, receiver: str, message: Any) -> None:
        """Queue a message from `sender` behind those that are already in flight."""
        data = wire.encode(message)
        self.links[sender, receiver, wire.channel_of(message)].in_flight[self.hosts[receiver]].append(data)

    # Time

    def settle(self) -> None:
        """Deliver messages and complete disk operations until the cluster is idle. No time passes."""
        for _ in range(STEPS_MAX):
            if not self._step():
                return
        raise AssertionError(f"the cluster never becomes idle: {self!r}")

    def _step(self) -> bool:
        moved = False
        for host in self.hosts.values():
            if host.machine is None:
                continue
            if not host.disk_is_stopped:
                moved |= host.advance_slow_disk() if host.disk_ms else host.run_disk_ops()
            if not host.reader_is_stopped:
                moved |= host.read_from_disk()
            if host.events or host.outputs.wants_turn:
                host.turn()
                moved = True
        for link in list(self.links.values()):
            for receiver, queue in link.in_flight.items():
                if queue and link.ids[receiver] in receiver.connections and self.can_deliver(link, receiver):
                    receiver.post(ev.LINK_BYTES, link.ids[receiver], queue.popleft())
                    moved = True
        return moved

    def can_deliver(self, link: Link, receiver: Host) -> bool:
        return (link.other(receiver).id, receiver.id) not in self._held and link not in self._held_links

    def run(self, ms: float) -> None:
        """Advance the time by `ms`. Closed links reconnect."""
        end_ms = self.now_ms + ms
        self.settle()
        while True:
            due = [host.due_ms for host in self.hosts.values() if host.machine]
            at_ms = min(end_ms, max(self.now_ms + 0.5, min(due, default=end_ms)))
            self.now_ms = at_ms
            if self.needs_redial:
                self._dial()
            for host in self.hosts.values():
                if host.machine and host.outputs.deadline_ms <= host.now_ms:
                    host.turn()
            self.settle()
            if at_ms >= end_ms:
                return

    def run_until(self, condition: Callable[[], object], ms_max: float = 30_000) -> None:
        """Advance the time in small steps until the condition holds."""
        end_ms = self.now_ms + ms_max
        self.settle()
        while not condition():
            assert self.now_ms < end_ms, f"the condition does not hold after {ms_max} ms: {self!r}"
            self.run(10)

    # Members

    def member(self, member_id: str) -> Member:
        """Return the address of a present or future host."""
        k = len(self._addresses)
        return self._addresses.setdefault(member_id, Member(member_id, "host", 3000 + k, "host", 13000 + k))

    def start_joiner(self, member_id: str, knows: str = "", **settings: Any) -> Host:
        """Start a host with `join` and an empty disk. It lists itself and `knows`, by default the leader's members."""
        ids = sorted({member_id, *(knows or self[self.leader].raft.members)})
        host = self.hosts[member_id] = Host(self, member_id, may_vote=False)
        host.members, host.join, host.settings = tuple(map(self.member, ids)), self.cluster_id, settings
        self.start(member_id)
        return host

    def ask_to_add(self, member_id: str, at: str = "") -> Any:
        """Return the reply to MEMBER ADD, by default from the leader."""
        return self._ask_member(at or self.leader, f"MEMBER ADD {self.member(member_id)}")

    def ask_to_remove(self, member_id: str, at: str = "") -> Any:
        """Return the reply to MEMBER REMOVE, by default from the leader or, if that is to go, from a follower."""
        if not at:
            ids = self.leader, *self[self.leader].raft.peers
            at = next((id for id in ids if id != member_id and id in self.hosts and self.hosts[id].node), member_id)
        return self._ask_member(at, f"MEMBER REMOVE {member_id}")

    def _ask_member(self, at: str, request: str) -> Any:
        client = self.client(at)
        reply = client.wait_for(request)
        client.close()
        return reply

    def add_member(self, member_id: str) -> None:
        """Add and start a new host, and wait until its promotion is committed. A sole founder first gets `join`."""
        self._wait_for_identity()
        if len(self.hosts) == 1:
            self.hosts[self.leader].join = self.cluster_id
            self[self.leader].config.update(join=self.cluster_id)  # as a reloaded config file does
        reply = self.ask_to_add(member_id)
        assert reply == b"OK", reply
        self.start_joiner(member_id)
        self.run_until(lambda: member_id in self[member_id].raft.memberships[0].voters)

    def remove_member(self, member_id: str) -> None:
        """Remove a member. If it is running and reachable, it has stopped when this returns."""
        self._wait_for_identity()
        reply = self.ask_to_remove(member_id)
        assert reply == b"OK", reply
        self.run(100)

    def _wait_for_identity(self) -> None:
        """The identity comes with the cluster version that allows changes of members."""
        self.run_until(lambda: self.leaders and self[self.leader].compatibility.identity)

    # Roles

    def campaign(self, member_id: str) -> None:
        """Start an election immediately, as in a leader transfer. No message is delivered yet."""
        self[member_id].raft.become(Campaign(transfer=True, real=True))
        self.hosts[member_id].turn()

    def elect(self, member_id: str) -> None:
        self.campaign(member_id)
        self.settle()
        assert self[member_id].raft.leading, f"{member_id} was not elected: {self!r}"

    @property
    def leaders(self) -> list[str]:
        return [id for id, host in self.hosts.items() if host.node and host.node.raft.leading]

    @property
    def leader(self) -> str:
        """The leader with the highest term."""
        assert self.leaders, f"there is no leader: {self!r}"
        return max(self.leaders, key=lambda id: self[id].raft.term)

    # Clients

    def client(self, member_id: str, ip: str = "client") -> Client:
        return Client(self.hosts[member_id], ip)

    def local(self, member_id: str, key: str) -> Any:
        """Return a key's value directly from a node's keyspace."""
        return string_of(self[member_id].applier.keyspace.lookup(key.encode()))


def led_by(leader: str, ids: str = "ABC", **settings: Any) -> Cluster:
    cluster = Cluster(ids, **settings)
    cluster.elect(leader)
    cluster.run(10)
    return cluster
