"""Restarts founders with their first member list and without `join`, on their own disk, an empty one or an old copy.

An old copy may get the current settings instead. That is the only case in a cluster without a name.

A sole founder *strays* if it founds the cluster again while the members cannot reach it, or runs on a copy from before
the cluster grew. It then gets no clients, and counts as a dead machine for the other checks.

S31: A stray leads only after it has listened for three seconds and met no member. It stops once it meets one, and
rejoins when the operator follows its advice. No other node stops as a second cluster. With the current settings, a
stray never leads.
"""

from __future__ import annotations

from kvnode.log.record import Record
from kvnode.node import events as ev
from tests.simulation.fault_model import FaultModel, may_vote
from tests.simulation.host import Host
from tests.simulation.member_operator import Operator
from tests.simulation.options import LISTEN_MS, NEVER
from tests.simulation.world import Violation
from tests.support.log.memory_disk import MemoryDisk

POLL_MS = 100.0
STOP_MS_MAX = 20_000.0


class StaleFounders:
    """Restarts founders with outdated member lists and disks.

    Create this after the other workloads, because it hides a stray from their checks."""

    def __init__(self, operator: Operator, model: FaultModel) -> None:
        self.world = operator.world
        self.network = operator.network
        self.hosts = operator.hosts
        self.random = self.world.random("stale founders")
        self._operator = operator
        self._model = model
        self._founders = list(self.hosts)
        self._old_disk: MemoryDisk | None = None
        self._stray: Host | None = None
        self._met_in_life = 0
        self._dials: set[int] = set()  # the sole founder's connections from members that know of the growth
        first = self.hosts[0]
        self._sole = first if len(self.hosts) == 1 else None
        self._watch, self._before_turn, self._on_record = first.watch, first.before_turn, first.on_record
        if self._sole:
            operator.spared = first.id if self.random.random() < 0.8 else ""  # Nobody dials a removed founder.
            first.watch, first.before_turn, first.on_record = self._check_turn, self._note_handshakes, self._note_record
            first.on_removed, first.on_second_cluster = self._on_removed, self._on_second_cluster

    def start(self) -> None:
        """Poll, because the fault model allows the loss of a founder's disk only at times."""
        world, random, model = self.world, self.random, self._model
        if not world.is_faulty:
            return
        host, wait_ms = random.choice(self._founders), POLL_MS
        if model.members.committed.seq and host in self.hosts:
            may_lose = world.options.set_back_every_ms == NEVER and model.may_lose_data(host) and model.may_skew(host)
            if random.random() < (0.5 if may_lose and may_vote(host) else 0.005):
                disks = ("own", "empty", "empty", "empty", *["old"] * 2 * (self._old_disk is not None))
                if may_lose and self._old_disk is not None and (not world.options.is_named or random.random() < 0.2):
                    self._restart(host, "old", "current")
                elif world.options.is_named:
                    self._restart(host, random.choice(disks) if may_lose else "own", "stale")
                wait_ms = world.options.stale_every_ms * random.uniform(0.1, 2)
        world.after(wait_ms, self.start)

    def _restart(self, host: Host, disk: str, settings: str) -> None:
        world, random = self.world, self.random
        host.crash(loses_power=random.random() < 0.3)
        world.log(f"{host.id} gets {settings} settings and its {disk} disk")
        world.count(f"{settings} settings with the {disk} disk")
        if settings == "current":
            self._operator.configure(host)
        else:
            host.join, host.members = "", tuple(each.member for each in self._founders)
        if disk != "own":
            host.wipe()
        if disk == "old":
            host.disk = self._old_disk.copy()
            self._set_apart(host)
        if disk != "own" and random.random() < 0.5:
            pairs = {pair for id in self.network.hosts for pair in ((id, host.id), (host.id, id))}
            self.network.block(pairs)
            world.after(random.choice((0.5, 0.9, 1.3, 1.5)) * LISTEN_MS, self.network.unblock, pairs)
        world.after(random.choice((1, 300)), host.start)

    def _set_apart(self, host: Host) -> None:
        self.world.log(f"{host.id} strays")
        self._stray = host
        self._model.dead.add(host.id)
        self.hosts.remove(host)
        while host.clients:
            number, connection = host.clients.popitem()
            connection.lives = (0, 0)  # The client sees the end of a process.
            host.disconnect(connection)
            host.post(ev.CLIENT_GONE, number)

    def _take_back(self, host: Host) -> None:
        """Follow the advice of the error: move the directory away, and use the current settings."""
        host.crash(loses_power=False)
        host.wipe()
        self._operator.configure(host)
        self._stray = None
        self._model.dead.remove(host.id)
        self.hosts.append(host)
        self.world.after(100, host.start)

    # The hooks of the hosts

    def _note_record(self, host: Host, record: Record) -> None:
        if host is not self._stray:
            if self._old_disk is None and any(entry[0] == "MEMBERS" for entry in record.entries):
                self._old_disk = host.disk.after_crash("synced")
            self._on_record(host, record)

    def _note_handshakes(self, host: Host, events: list[ev.Event]) -> None:
        self._before_turn(host, events)
        for kind, arguments in events if host is self._sole else ():
            if kind is ev.LINK_ACCEPTED and (connection := host.connections.get(arguments[0])):
                node = connection.ends[0].node
                is_new = self.world.now_ms - connection.since_ms < 1
                if is_new and connection.channel == "control" and node and node.raft.memberships[0].seq:
                    self._dials.add(arguments[0])
            elif kind is ev.LINK_BYTES and arguments[0] in self._dials:
                data = arguments[1]
                if len(data) >= 4 + int.from_bytes(data[:4]):  # A broken connection may truncate the handshake.
                    self._met_in_life = host.life

    def _check_turn(self, host: Host) -> None:
        raft = host.node.raft if host.node else None
        if (
            host is self._sole
            and not self._stray
            and host.retired
            and raft
            and raft.may_vote
            and not raft.index.last_seq
        ):
            self.world.count("second clusters founded")
            self._set_apart(host)
        if host is not self._stray:
            self._watch(host)
        elif raft and raft.leading:
            if len(host.node.config.members) > 1:  # `host.members` applies to the next start.
                raise Violation(f"S31 leads a second cluster although its settings list other members [{host!r}]")
            if self._met_in_life == host.life:
                raise Violation(f"S31 leads a second cluster after it has met a member [{host!r}]")
            if (self.world.now_ms - host.started_ms) * (1 + self.world.options.clock_drift) < LISTEN_MS:
                raise Violation(f"S31 leads a second cluster without listening first [{host!r}]")

    def _on_second_cluster(self, host: Host, reason: str) -> None:
        if host is not self._stray:
            raise Violation(f"S31 {host.id} stops without cause: {reason}")
        self.world.count("strays stopped")
        self._take_back(host)

    def _on_removed(self, host: Host) -> None:
        if host is self._stray:
            self._take_back(host)
        self._operator.on_removed(host)

    # After the faults

    def settle(self) -> None:
        """Wait until a stray has stopped. Nobody dials one that was removed."""
        world, host = self.world, self._sole

        def is_settled() -> bool:
            is_back = self._stray is None and (
                host not in self.hosts or host.join or (host.node and host.node.raft.term)
            )
            return is_back or host.id in self._model.members.committed.removed

        if host is not None:
            world.run_until(world.now_ms + STOP_MS_MAX, is_settled)
            if self._stray and not is_settled():
                raise Violation(f"S31 a stray keeps running [{host!r}]: {'; '.join(map(repr, self.hosts))}")
