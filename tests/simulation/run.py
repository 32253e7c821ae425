"""Runs one seed: injects faults, stops them, waits for the cluster to converge and checks the history.

python -m tests.simulation --seed 42        run one seed and print its options and statistics
python -m tests.simulation --runs 1000      run many seeds, starting at --seed
python -m tests.simulation --changes        change the members, whatever the seed
python -m tests.simulation --feed           add readers of CHANGES, whatever the seed
python -m tests.simulation --caches         add client-side caches, whatever the seed
python -m tests.simulation --mixed          all three, and jobs, users, CLIENT PAUSE, and changed and stale settings
"""

from __future__ import annotations

import traceback
from dataclasses import dataclass

from kvnode import versions
from kvnode.log.record import Record, split
from kvnode.node.peers.wire import CHANNELS
from tests.simulation.archive import Archiver
from tests.simulation.bank_clients import BankClient
from tests.simulation.caches import Caches
from tests.simulation.checks import Checks
from tests.simulation.clients import Client, DeposedLeaderReader, Request
from tests.simulation.deletion_checks import check_deletions
from tests.simulation.eviction import Evictions
from tests.simulation.expiry_clients import ExpiryClient
from tests.simulation.fault_model import FaultModel
from tests.simulation.faults import Fault, Faults, FaultsWithChanges, plan
from tests.simulation.feed import Feed
from tests.simulation.fields import Fields
from tests.simulation.full_memory import JobsInFullMemory
from tests.simulation.fuzzers import Fuzzer
from tests.simulation.history_checks import History, check_history
from tests.simulation.host import Host
from tests.simulation.jobs import Jobs
from tests.simulation.member_operator import Operator, member_at
from tests.simulation.network import Network
from tests.simulation.options import NEVER, Options, draw
from tests.simulation.queues import Queues
from tests.simulation.settings import SettingsAdmin
from tests.simulation.split_checks import refused_members
from tests.simulation.stale_founders import StaleFounders
from tests.simulation.time_checks import SETTLE_MS, check_settled_time, check_timestamps
from tests.simulation.topology import TopologyClient
from tests.simulation.undo_checks import check_undo
from tests.simulation.usage import UsageViewer
from tests.simulation.users import Users
from tests.simulation.world import Violation, World

FINAL_LOAD_MS = 4000.0
CONVERGE_MS = 30_000.0
"""In virtual time. It allows for a stalled disk, a silently broken connection and a rejoining member."""
FINAL_REQUESTS = 3
READ_BYTES = 1 << 20


@dataclass(slots=True)
class Result:
    options: Options
    faults: list[Fault]
    violation: str | None
    events: int
    requests: int
    answered: int
    counts: dict[str, int]
    trace: list[str]


class Simulation:
    def __init__(self, options: Options, faults: list[Fault]) -> None:
        self.options = options
        self.world = World(options)
        self.network = Network(self.world)
        self.hosts = [self._make_host() for _ in range(options.members)]
        self.checks = Checks(self.world, self.network, self.hosts)
        context = (self.world, self.network, self.hosts)
        self.operator: Operator | None = None
        if options.changes_members:
            model = FaultModel(self.network.hosts, self.checks.members)
            self.faults: Faults = FaultsWithChanges(*context, faults, model)
            self.operator = Operator(*context, model, self._make_newcomer)
        else:
            self.faults = Faults(*context, faults)
        self.history: list[Request] = []
        kinds = (
            [Client] * options.clients + [BankClient] * options.bank_clients + [ExpiryClient] * options.expiry_clients
        )
        if options.suspend_every_ms != NEVER:
            kinds += [DeposedLeaderReader] * 3
        elif options.leases and options.clients:
            kinds.append(DeposedLeaderReader)
        self.clients: list[Client | Fuzzer] = [
            *(kind(self.world, self.hosts, number, self.checks, self.history) for number, kind in enumerate(kinds)),
            *(Fuzzer(self.world, self.hosts, number, self.checks) for number in range(options.fuzzers)),
        ]
        self.queues = Queues(self.world, self.hosts, self.checks) if options.workers else None
        self.feed = Feed(self.checks) if options.readers else None
        self.caches = Caches(self.checks) if options.caches else None
        self.fields = Fields(self.checks) if options.field_clients else None
        self.topology = TopologyClient(self.checks) if options.cluster_protocol or options.changes_settings else None
        self.jobs = (JobsInFullMemory if options.fills_memory else Jobs)(self.checks) if options.job_workers else None
        self.evictions = Evictions(self.checks) if options.evicts else None
        self.users = Users(self.checks) if options.users else None
        self.settings = SettingsAdmin(self.checks) if options.changes_settings else None
        self.archiver = Archiver(self.checks) if options.archives else None
        self.usage = UsageViewer(self.checks) if options.views_usage else None
        has_stale_founders = options.stale_every_ms != NEVER
        self.stale_founders = StaleFounders(self.operator, model) if self.operator and has_stale_founders else None

    def _make_host(self) -> Host:
        founders = tuple(map(member_at, range(self.options.members)))
        host = Host(self.world, self.network, member_at(len(self.network.hosts)), founders)
        host.work_ms = self.options.work_ms
        self.network.hosts[host.id] = host
        return host

    def _make_newcomer(self) -> Host:
        host, other = self._make_host(), self.hosts[0]
        host.watch, host.before_turn, host.on_record = other.watch, other.before_turn, other.on_record
        host.on_reply = other.on_reply
        host.version_max = versions.SUPPORTED
        return host

    def run(self) -> None:
        """Run the simulation. Raise Violation, or any exception from a node."""
        with self.options.applied():
            self._run()

    def _run(self) -> None:
        world = self.world
        random = world.random("beginning")
        for host in self.hosts:
            world.after(random.choice((0, 10, 300)), host.start)
        if self.options.begin_ms > world.now_ms:
            world.run_until(self.options.begin_ms)
        for client in self.clients:
            world.after(random.random() * 1500, client.connect)
        workloads = self.queues, self.feed, self.caches, self.jobs, self.users, self.settings, self.archiver, self.usage
        for part in (*workloads, self.evictions, self.fields, self.topology, self.operator, self.stale_founders):
            if part:
                part.start()
        world.run_until(self.options.begin_ms + self.options.safety_ms)
        self._clear_faults()
        world.run_until(world.now_ms + FINAL_LOAD_MS, self._is_all_done)
        for client in self.clients:
            client.is_done = True
        world.run_until(world.now_ms + CONVERGE_MS, self._has_converged)
        if world.rolled_back_at is not None:
            self._wipe_refused_members()
        if not self._has_converged():
            raise Violation(f"S10 no convergence: {'; '.join(map(repr, self.hosts))}")
        if self.fields:
            self.fields.check(self._committed_records())
        if self.caches:
            self.caches.finish(self._has_converged)
            self.caches.check(History(self._committed_records()))
        if self.feed:
            self.feed.finish(self._has_converged)
        if self.queues:
            self.queues.finish(self._has_converged)
        if self.jobs:
            self.jobs.finish(self._has_converged)
            self.jobs.check(self._committed_records())
        if self.evictions:
            self.evictions.check(self._committed_records())
        check_history(self._committed_records(), self.history, world.rolled_back_at)
        check_deletions(world, self._committed_records())
        if self.options.archives:
            check_undo(world, self._committed_records())
        if self.usage:
            self.usage.check(self._committed_records())
        version = max(host.node.applier.keyspace.version for host in self.hosts if host.node)
        world.count(f"runs from version {self.options.first_version} to {version}")
        if world.were_clocks_ahead or self.options.clock_drift:
            world.run_until(world.now_ms + SETTLE_MS)
            if not self._are_all_linked():  # After a power loss, peers may take seconds to notice their dead links.
                world.run_until(world.now_ms + CONVERGE_MS, self._are_all_linked)
                world.run_until(world.now_ms + SETTLE_MS)
            check_settled_time(world, self.hosts)
        if self.fields:
            self.fields.await_deletions()

    def _wipe_refused_members(self) -> None:
        """If a rollback has split the cluster, do what the manual tells the operator."""
        world, refused = self.world, refused_members(self.hosts)
        for host in refused:
            world.count("members refused after a rollback")
            host.crash(loses_power=False)
            host.wipe()
            host.start()
        if refused:
            world.rolled_back_at = world.tick()  # Their replies so far may come from the lost history.
            world.run_until(world.now_ms + CONVERGE_MS, self._has_converged)

    def _are_all_linked(self) -> bool:
        peers = [host.node.peers for host in self.hosts if host.node]
        return all(each.can_forward_to(member) for each in peers for member in each.raft.peers)

    def _clear_faults(self) -> None:
        """Stop injecting faults, undo the active ones and restart stopped nodes."""
        world = self.world
        world.log("everything heals")
        world.is_faulty = False
        world.clocks_ahead_ms = 0.0
        self.network.unblock(set(self.network.blocked))
        for host in self.hosts:
            host.disk.fail_at.clear()
            host.disk.capacity = None
            host.resume(host.life)
            world.after(1000, host.start)
        if self.stale_founders:
            self.stale_founders.settle()
        if self.operator:
            self.operator.settle()
        if self.jobs:
            self.jobs.wait_for_pause()
        for client in self.clients:
            client.set_remaining(FINAL_REQUESTS)

    def _is_all_done(self) -> bool:
        return all(client.is_finished for client in self.clients) and self._has_converged()

    def _has_converged(self) -> bool:
        nodes = [host.node for host in self.hosts]
        states = {
            (n.raft.term, n.raft.index.last_seq, n.raft.index.last_checksum, n.raft.durable_seq, n.raft.commit_seq)
            for n in nodes
            if n is not None
        }
        if len(states) != 1 or not all(nodes) or any(client.pending for client in self.clients):
            return False
        is_settled = all(
            n.raft.may_vote
            and not n.applier.evaluation.effects  # The keyspace shows an open batch, which the log does not have yet.
            and n.applier.applied_seq == n.raft.index.last_seq == n.raft.commit_seq == n.raft.durable_seq
            for n in nodes
            if n is not None
        )
        leaders = [n for n in nodes if n is not None and n.raft.leading is not None]
        return is_settled and len(leaders) == 1 and leaders[0].services.leader.can_serve()

    def _committed_records(self) -> list[Record]:
        """Return the committed records, after comparing them with the retained log on an intact disk."""
        if self.world.rolled_back_at is not None:
            self.checks.reset_committed(self.hosts[0])
        log = next(host.log for host in self.hosts if host not in self.faults.corrupted)
        records = self.checks.records()
        parts: list[bytes] = []
        at_seq = log.base.seq
        while True:
            data, last_seq = log.read(at_seq, READ_BYTES)
            if not data:
                break
            parts.append(data)
            at_seq = last_seq
        stored = [record.raw for record in split(b"".join(parts)) if record.last_seq <= self.checks.committed_seq]
        expected = [record.raw for record in records if record.first_seq > log.base.seq]
        if stored != expected:
            raise Violation(f"S3 the log has {len(stored)} of the {len(expected)} records that were committed")
        for record in records:
            if self.checks.committed.get(record.last_seq) != record.checksum:
                raise Violation(f"S3 {record!r} is not what was committed")
        check_timestamps(records)
        return records


def run(
    seed: int,
    faults: list[Fault] | None = None,
    *,
    changes: bool | None = None,
    feed: bool | None = None,
    caches: bool | None = None,
    mixed: bool = False,
) -> Result:
    """Run a seed with its own fault schedule, or with `faults` if given."""
    options = draw(seed, changes, feed, caches, mixed)
    if faults is None:
        faults = plan(options)
    simulation = Simulation(options, faults)
    violation = None
    try:
        simulation.run()
    except Violation as found:
        violation = str(found)
    except Exception as error:  # This is a bug in a node or in the simulator, and both must be reported.
        stack = "".join(traceback.format_exception(error)[-6:])
        violation = f"{type(error).__name__}: {error}\n{stack}"
    world = simulation.world
    answered = sum(request.returned is not None for request in simulation.history)
    return Result(
        options,
        faults,
        violation,
        world.events,
        len(simulation.history),
        answered,
        world.counts,
        list(world.trace),
    )


def rerun(options: Options, faults: list[Fault]) -> Result:
    """Run the same seed and workloads with other faults."""
    return run(options.full_seed, faults, **options.workloads)


def shrink(options: Options, faults: list[Fault], rounds_max: int = 60) -> list[Fault]:
    """Return a shorter fault list with which the seed still fails, by removing ever smaller chunks."""
    size = max(1, len(faults) // 2)
    while rounds_max > 0:
        start = 0
        while start < len(faults) and rounds_max > 0:
            shorter = faults[:start] + faults[start + size :]
            rounds_max -= 1
            if rerun(options, shorter).violation is not None:
                faults = shorter
            else:
                start += size
        if size == 1:
            break
        size = max(1, size // 2)
    return faults


assert set(CHANNELS) == {"control", "data", "records"}
