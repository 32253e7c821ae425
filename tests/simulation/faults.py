"""The fault schedule of a run. It is generated from the seed in advance so that a failing schedule can be shrunk.

Each fault picks its target when it fires, using its own random generator, so removing one fault does not change the
others.

Only a minority of the members lose durable data (through a wiped disk, bit rot or a forged log), as all guarantees
assume. Bit rot affects only records covered by the durable marker, because corruption beyond the marker is
indistinguishable from a torn write.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from kvnode import versions
from tests.simulation import corruption
from tests.simulation.fault_model import FaultModel, may_vote
from tests.simulation.host import DIRECTORY, Host
from tests.simulation.network import Network
from tests.simulation.options import NEVER, Options
from tests.simulation.world import World
from tests.support.log.memory_disk import MODELS, MemoryDisk


@dataclass(frozen=True, slots=True)
class Fault:
    at_ms: float
    kind: str
    number: int

    def __str__(self) -> str:
        return f"{self.at_ms:.0f} {self.kind}"


KINDS = {
    "crash": "crash_every_ms",
    "pause": "pause_every_ms",
    "partition": "partition_every_ms",
    "break": "break_every_ms",
    "stop": "stop_every_ms",
    "clock": "clock_every_ms",
    "wipe": "wipe_every_ms",
    "rot": "rot_every_ms",
    "disk_failure": "disk_failure_every_ms",
    "fill": "fill_every_ms",
    "forge": "forge_every_ms",
    "set_back": "set_back_every_ms",
    "away": "away_every_ms",
    "all_clocks": "all_clocks_every_ms",
    "upgrade": "upgrade_every_ms",
    "transfer": "transfer_every_ms",
    "suspend": "suspend_every_ms",
}


def plan(options: Options) -> list[Fault]:
    """Return all faults of a run in chronological order."""
    faults = []
    for kind, every in KINDS.items():
        mean_ms: float = getattr(options, every)
        random = Random(f"plan {kind} {options.seed}")
        at_ms, end_ms = options.begin_ms + options.calm_ms, options.begin_ms + options.safety_ms
        while mean_ms != NEVER and (at_ms := at_ms + random.expovariate(1 / mean_ms)) < end_ms:
            faults.append(Fault(at_ms, kind, len(faults)))
    return sorted(faults, key=lambda fault: fault.at_ms)


class Faults:
    """Injects the planned faults. Each kind has a method of the same name, and that name seeds its random generator."""

    def __init__(self, world: World, network: Network, hosts: list[Host], faults: list[Fault]) -> None:
        self.world = world
        self.network = network
        self.hosts = hosts
        lossy = Random(f"lossy {world.options.seed}").sample(hosts, (len(hosts) - 1) // 2)
        self._lossy = lossy
        self._skewed = Random(f"clocks {world.options.seed}").sample(hosts, (len(hosts) - 1) // 2)
        for host in self._skewed:
            host.wall_clock_drifts = world.options.wall_clocks_drift
        self.corrupted: set[Host] = set()
        self._copies: dict[Host, MemoryDisk] = {}
        actions: dict[str, Callable[[Random], None]] = {kind: getattr(self, f"_{kind}") for kind in KINDS}
        for fault in faults:
            random = Random(f"fault {fault.kind} {fault.at_ms} {world.options.seed}")
            world.at(fault.at_ms, self._inject, actions[fault.kind], fault.kind, random)

    def _inject(self, action: Callable[[Random], None], kind: str, random: Random) -> None:
        self.world.count(kind)
        action(random)

    def _pick(self, random: Random) -> Host:
        """Pick a random member, with a bias toward the leader."""
        leaders = [host for host in self.hosts if host.node and host.node.raft.leading]
        return random.choice(leaders if leaders and random.random() < 0.4 else self.hosts)

    def _restart_later(self, host: Host, random: Random) -> None:
        delays_ms = (1, 1, 5, 50) if self.world.options.restarts_quickly else (1, 50, 300, 1500)
        self.world.after(random.choice(delays_ms), host.start)

    # Processes

    def _crash(self, random: Random) -> None:
        victims = self.hosts if random.random() < 0.1 else [self._pick(random)]
        loses_power = random.random() < 0.5
        for host in victims:
            if host.is_up:
                host.crash(loses_power=loses_power)
                self._restart_later(host, random)

    def _away(self, random: Random) -> None:
        host = self._pick(random)
        if host.is_up:
            host.crash(loses_power=random.random() < 0.5)
            self.world.after(random.choice((2000, 4000)), host.start)

    def _pause(self, random: Random) -> None:
        host = self._pick(random)
        host.pause()
        self.world.after(random.choice((30, 400, 1500, 4000)), host.resume, host.life)

    def _suspend(self, random: Random) -> None:
        """Suspend the leader's machine for longer than an election. It wakes up before its peer connections do.

        No other fault lets a deposed leader serve clients for long, because its own clock makes it step down."""
        election_ms = self.world.options.election_ms
        duration_ms = random.choice((3, 4)) * election_ms
        for host in self.hosts:
            if host.node and host.node.raft.leading and host.node.raft.peers and not host.is_paused:
                host.suspend(duration_ms)
                self.world.suspended_ms += duration_ms
                self._block({(peer, host.id) for peer in host.node.raft.peers}, duration_ms + election_ms)

    def _stop(self, random: Random) -> None:
        self._pick(random).stop()

    def _transfer(self, random: Random) -> None:
        for host in self.hosts:
            leader = host.node.raft.leading if host.node and not host.is_paused else None
            if leader is not None and leader.raft.peers and not leader.is_transferring:
                target = random.choice(leader.raft.peers)
                refusal = leader.request_transfer(target)
                self.world.log(f"{host.id} is asked to transfer leadership to {target}: {refusal or 'started'}")
                self.world.count("transfers refused" if refusal else "transfers started")
                host.post_all([])

    def _clock(self, random: Random) -> None:
        """Step the wall clock of one member of a fixed minority, which may include the leader."""
        if self._skewed:
            host = random.choice(self._skewed)
            host.wall_offset_ms += random.choice((-3_600_000.0, 1000.0, -1000.0, 86_400_000.0))
            self.world.was_a_clock_behind |= host.wall_offset_ms < 0

    def _all_clocks(self, random: Random) -> None:
        self.world.were_clocks_ahead = True
        self._set_all_clocks(7_200_000.0)
        self.world.after(random.choice((20, 300, 1000)), self._set_all_clocks, 0.0)

    def _set_all_clocks(self, ahead_ms: float) -> None:
        self.world.log(f"all wall clocks are ahead by {ahead_ms:.0f} ms")
        self.world.clocks_ahead_ms = ahead_ms

    def _upgrade(self, random: Random) -> None:
        held = [host for host in self.hosts if host.version_max < versions.SUPPORTED]
        if held:
            host = random.choice(held)
            self.world.log(f"{host.id} stops holding the cluster version back")
            host.version_max = versions.SUPPORTED
            host.crash(loses_power=False)
            self._restart_later(host, random)

    # Links

    def _partition(self, random: Random) -> None:
        ids = [host.id for host in self.hosts]
        if len(ids) == 1:
            return
        one = self._pick(random).id
        rest = [each for each in ids if each != one]
        other = random.choice(rest)
        group = set(random.sample(ids, random.randint(1, len(ids) - 1)))
        shapes = (
            {(one, each) for each in rest} | {(each, one) for each in rest},
            {(one, other)},
            {(one, other), (other, one)},
            {(each, one) for each in rest},
            {(one, each) for each in rest},
            {(a, b) for a in ids for b in ids if (a in group) != (b in group)},
        )
        self._block(random.choice(shapes), random.choice((100, 700, 2000, 4000)))

    def _block(self, pairs: set[tuple[str, str]], duration_ms: float) -> None:
        self.world.log(f"blocked: {sorted(pairs)}")
        self.network.block(pairs)
        self.world.after(duration_ms, self.network.unblock, pairs)

    def _break(self, random: Random) -> None:
        intact = [each for each in self.network.connections if all(each.is_open) and not each.is_broken]
        if intact:
            connection = random.choice(intact)
            self.world.log(f"breaks: {connection!r}")
            self.network.break_one(connection)

    # Disks

    def _disk_failure(self, random: Random) -> None:
        """Make one of a member's next disk operations fail."""
        host = random.choice(self.hosts)
        if host.is_up:
            position = len(host.disk.calls) + random.randint(0, 6)
            host.disk.fail_at[position] = OSError(errno.EIO, "Input/output error")

    def _fill(self, random: Random) -> None:
        """Temporarily fill one member's disk or all disks, leaving at most a few bytes free."""
        victims = self.hosts if random.random() < 0.3 else [self._pick(random)]
        for host in victims:
            host.disk.capacity = host.disk.bytes_used + random.choice((0, 0, 100, 5000))
            host.disk.reported_size = random.choice((0, 16 * 2000))  # Space counts as low below 2,000 bytes, or never.
            self.world.log(f"{host.id}: the disk is full")
            self.world.after(random.choice((50, 500, 2000)), self._free_space, host)
            may_corrupt = self.world.options.rot_every_ms != NEVER and host in self._lossy
            if (
                may_corrupt
                and self._can_be_spared(host)
                and corruption.corrupt_newest_checkpoint(host.disk, DIRECTORY, random)
            ):
                self._mark_corrupted(host)
                self.world.log(f"{host.id}: the newest checkpoint is corrupt")

    def _free_space(self, host: Host) -> None:
        host.disk.capacity = None

    def _set_back(self, random: Random) -> None:
        """Copy some or all disks, and later stop the nodes and roll those disks back, as a volume snapshot restore
        does.

        The affected members lose acknowledged records and votes.
        """
        if self._copies:
            return
        for host in random.sample(self.hosts, random.randint(1, len(self.hosts))):
            self._copies[host] = host.disk.after_crash(random.choice(MODELS), random.getrandbits(32))
        self.world.after(random.choice((300, 1000, 2500)), self._restore_copies, random)

    def _restore_copies(self, random: Random) -> None:
        if not self.world.is_faulty:
            return
        self.world.rolled_back_at = self.world.tick()
        for host in self.hosts:
            host.crash(loses_power=False)
            self._restart_later(host, random)
        for host, disk in self._copies.items():
            self.world.log(f"{host.id} is set back")
            host.disk = disk

    def _wipe(self, random: Random) -> None:
        if not self._lossy:
            return
        host = random.choice(self._lossy)
        if self._can_be_wiped(host):
            host.crash(loses_power=False)
            host.wipe()
            self._restart_later(host, random)

    def _can_be_wiped(self, host: Host) -> bool:
        return host.node is not None and host.node.raft.may_vote and self._can_be_spared(host)

    def _rot(self, random: Random) -> None:
        """Corrupt bytes in one or more files, or make part of a segment unreadable. The node may then be restarted."""
        host = random.choice(self._lossy) if self._lossy else None
        if host is None or not self._can_be_spared(host):
            return
        for _ in range(random.choice((1, 1, 1, 2, 4))):
            choices = corruption.choices(host.disk, DIRECTORY)
            if not choices:
                return
            name, size = random.choice(choices)
            file = host.disk.file(DIRECTORY / name)
            at = random.randrange(size)
            end = min(size, at + random.choice((1, 1, 16, 600)))
            self._mark_corrupted(host)
            if name not in corruption.METADATA_FILES and random.random() < 0.2:
                file.unreadable.update(range(at, end))
                self.world.log(f"{host.id}: {name} can not be read at offset {at}")
            else:
                corruption.corrupt_bytes(file, at, end, random)
                self.world.log(f"{host.id}: {name} rots from offset {at} to {end}")
        if random.random() < 0.7 and host.is_up:
            host.crash(loses_power=random.random() < 0.5)
            self._restart_later(host, random)

    def _forge(self, random: Random) -> None:
        """Restart a member with a diverged log whose checksums are valid.

        All other members must have the original records. A member without them would accept the forged ones from a
        leader.
        """
        host = self._forgeable(random)
        if host is None or not self._can_be_spared(host) or not (host.node and host.node.raft.may_vote):
            return
        mark = corruption.mark_of(host.disk, DIRECTORY)
        if mark is None or not all(corruption.holds(other.disk, DIRECTORY, mark) for other in self.hosts):
            return
        host.crash(loses_power=False)
        is_unchanged = (
            corruption.mark_of(host.disk, DIRECTORY) == mark
        )  # A newer marker may cover records that peers lack.
        forged = corruption.forge(host.disk, DIRECTORY, random) if is_unchanged else {}
        if forged:
            host.forged |= forged.keys()
            host.replaced |= set(forged.values())
            self._mark_corrupted(host)
            self.world.log(f"{host.id}: {len(forged)} records are others now")
            self.world.count("forged logs")
        self._restart_later(host, random)

    def _forgeable(self, random: Random) -> Host | None:
        return self._lossy[0] if len(self._lossy) == 1 else None

    def _mark_corrupted(self, host: Host) -> None:
        self.corrupted.add(host)
        host.is_corrupted = True

    def _can_be_spared(self, host: Host) -> bool:
        """Whether the others can elect a leader without this host. A non-voter needs a leader to rejoin."""
        voters = [other for other in self.hosts if other is not host and other not in self._lossy and may_vote(other)]
        return len(voters) > len(self.hosts) // 2


class FaultsWithChanges(Faults):
    """The faults of a run whose members change. The fault model takes the place of the fixed minorities."""

    def __init__(
        self, world: World, network: Network, hosts: list[Host], faults: list[Fault], model: FaultModel
    ) -> None:
        super().__init__(world, network, hosts, faults)
        self._model = model
        self._lossy = hosts
        model.members.on_logged = self._on_change_logged

    def _on_change_logged(self, leader: Host) -> None:
        """Aim a fault at the short time in which a change is not committed, which random faults seldom hit."""
        world, random = self.world, self.world.random("faults in a change")
        if world.is_faulty and random.random() < world.options.change_fault_chance:
            others = [host.id for host in self.hosts if host is not leader]
            pairs = {(leader.id, id) for id in others if random.random() < 0.8}
            self._block(pairs, random.choice((1.5, 3, 4)) * world.options.election_ms)

    def _can_be_spared(self, host: Host) -> bool:
        return self._model.may_lose_data(host)

    def _clock(self, random: Random) -> None:
        self._skewed = [host for host in self.hosts if self._model.may_skew(host)]
        super()._clock(random)

    def _can_be_wiped(self, host: Host) -> bool:
        return self._can_be_spared(host)

    def _set_back(self, random: Random) -> None:
        """Roll back only within one membership. Reviving a former one could create a second quorum."""
        members = self._model.members.committed
        hosts = [self.network.hosts[id] for id in members.ids]
        is_known = all(host.node and host.node.raft.durable_seq >= members.seq and may_vote(host) for host in hosts)
        if is_known and members.seq and not (members.learners or members.leaving) and not self._copies:
            self._model.final_members = members
            super()._set_back(random)

    def _restore_copies(self, random: Random) -> None:
        members = self._model.members
        if self.world.is_faulty and members.committed is self._model.final_members and not members.open:
            self.world.count("rollbacks after a change")
            super()._restore_copies(random)

    def _forgeable(self, random: Random) -> Host | None:
        host = random.choice(self.hosts)
        return host if self.corrupted <= {host} else None
