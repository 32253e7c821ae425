"""The mixed torture test, which looks for bugs where features meet: `python -m tests.torture --mixed`.

A cluster with TLS serves the string workloads and the application of application.py. Every round pauses the clients,
freezes a node, writes a checkpoint and adds or removes a member, among random faults. Nodes restart with their first
member list. Once the cluster has recovered, an endless script is killed and one member loses its disk. The traffic
then stops for the checks. Two archivers run throughout, and each round recovers deleted keys (backups.py).
An export keeps a Redis in step, and is killed in every other round (standby.py). In the end, the workers must empty
the queues above `maxmemory`, and the standby must equal the cluster.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random

from kvnode.config.members import generate_name
from kvnode.store.commands.receipts import RECEIPTS
from tests.support.cluster.harness import HANG_S, PRODUCT_TIMEOUTS, STABLE_TIMEOUTS, eventually
from tests.torture import checks
from tests.torture.clients import CLOSED, BalancedClient, Clients, Shared, Spec, all_workloads
from tests.torture.lease_switch import switching_leases
from tests.torture.mixed.application import (
    ADD_WORKER_USER,
    DATABASE,
    LIST,
    PAGE_BYTES,
    PAGE_PREFIX,
    PAGES,
    SORTED_SET,
    WORKER_USER,
    Application,
    seq_of,
)
from tests.torture.mixed.backups import Backups
from tests.torture.mixed.checks import check_copies, check_evictions, check_feed, check_jobs, check_pauses, check_usage
from tests.torture.mixed.cluster import MACHINES, ChangingCluster
from tests.torture.mixed.connection import Connection
from tests.torture.mixed.nemesis import IN_EVERY_ROUND, KINDS, MEMBERS_MAX, SCRIPT_KEY, Operator
from tests.torture.mixed.standby import Standby, find_server
from tests.torture.nemesis import Fault, plan
from tests.torture.options import Options
from tests.torture.run import Rounds, Run, Totals

PLAN_S = 6.0
"""All faults of a round start within this time."""
OVERTIME_S = 1.0
"""How much longer than the socket timeout a pause or a freeze lasts."""
CLIENT_PAUSE_MS = 100.0
BACKLOG = [b"backlog%d" % number for number in range(200)]
PROGRESS = (
    "jobs recorded",
    "invalidations",
    "changes",
    "copies",
    "evictions",
    "revocations",
    "settings",
    "usage reports",
)


class MixedRounds(Rounds):
    def __init__(self, directory: Path, library: Path, seed: int, options: Options) -> None:
        super().__init__(directory, seed, options)
        self.cluster = ChangingCluster(directory, options.node | {"cluster_name": generate_name()}, library, seed)
        self.application = Application(self.cluster, options.node["request_timeout_ms"])
        self.nemesis = Operator(self.cluster, f"{seed} {options.number}", self.application.socket_timeout_s)
        self.backups = Backups(self.cluster, self.application.counts)
        server = find_server()
        self.standby = Standby(self.cluster, self.application.counts, server) if server else None
        self.shared = Shared([], faults=self.application.faults)
        self._balanced: list[str] = []
        """The members over which the clients of the string workloads spread."""

    def start(self) -> None:
        self.cluster.grow(len(self.options.ids))
        self._ask(*ADD_WORKER_USER)
        self._ask("CONFIG", "CLUSTERSET", "worker_user", WORKER_USER)
        self.backups.restart_archiver()
        if self.standby:
            self.standby.start()

    def close(self, totals: Totals) -> None:
        totals.application += self.application.counts
        self.backups.close()
        if self.standby:
            self.standby.close()
        try:
            super().close(totals)
        finally:
            self.nemesis.close()

    def run_round(self, totals: Totals) -> None:
        self.rounds += 1
        name = f"{self.seed} {self.options.number} {self.rounds}"
        random, nemesis = Random(f"round {name}"), self.nemesis
        faults = plan(random, self.options.kinds, PLAN_S, faults_max=3)
        faults += [Fault(random.uniform(0, PLAN_S), kind, OVERTIME_S, 0) for kind in IN_EVERY_ROUND]
        self.faults = [*map(str, sorted(faults))]
        new_from = len(self.shared.recorder.history())
        self._limit_cache()
        with self._string_clients(), self.application.running(name):
            self._wait_for_progress()
            with self.backups.recovering(f"deleted{self.rounds}", Random(f"recover {name}"), PLAN_S):
                nemesis.after(Random(f"archive {name}").uniform(0, PLAN_S), self.backups.restart_archiver)
                if self.standby and self.rounds % 2:
                    nemesis.after(Random(f"export {name}").uniform(0, PLAN_S), self.standby.kill)
                faults_s = time.monotonic()
                with switching_leases(self.cluster, Random(f"leases {name}"), totals.leases):
                    nemesis.run_faults(faults, PLAN_S + self.application.socket_timeout_s + OVERTIME_S)
                healed_s = time.monotonic()
                nemesis.heal()
                self._balanced[:] = self.cluster.ids
                recovery_s = self._wait_for_writes(healed_s)
            self._wait_for_progress()
            nemesis.run_endless_script(random)
            self._wait_for_writes(time.monotonic())
            nemesis.replace_disk()
            self._wait_for_writes(time.monotonic())
            self._wait_for_progress()
            nemesis.heal()
        totals.faults += Counter(fault.kind for fault in faults)
        self._check(new_from)
        totals.add_round(self.shared.recorder.history()[new_from:], faults_s, healed_s, recovery_s)

    def _limit_cache(self) -> None:
        """Leave room for half of the pages. The other data grows from round to round."""
        fields = self.cluster.client(self.cluster.wait_for_leader()).info("raft")
        limit = fields["dataset_bytes"] - fields["cache_bytes"] + PAGES // 2 * PAGE_BYTES
        self._ask("CONFIG", "CLUSTERSET", "cache_keys", PAGE_PREFIX + b"*", "maxmemory", limit)

    def finish(self, totals: Totals) -> None:
        """Until now, a job in a receipt has counted as queued. Each of them must return."""
        self.faults = ["maxmemory is exceeded, and the leader is killed"]
        self._drain_above_maxmemory()
        client = self.cluster.client(self.cluster.wait_for_leader(), db=DATABASE)
        check_jobs(client, self.application.owed, self.application.dropped)
        if self.standby:
            self.standby.check_switch()
        self.backups.check_restore()

    def _drain_above_maxmemory(self) -> None:
        """Only the workers run, because the other clients share their address and would get the margin too."""
        application, nemesis = self.application, self.nemesis
        self._ask("LPUSH", LIST, *BACKLOG)
        application.pushed.update(BACKLOG)
        for id in self.cluster.ids:
            check_usage(self.cluster.client(id, db=DATABASE))
        self._ask("CONFIG", "CLUSTERSET", "maxmemory", 1, "drain_when_full", 1)
        with application.running(f"drain {self.seed}", only_workers=True):
            self._wait_for_progress(("jobs recorded",))
            self._ask("CONFIG", "CLUSTERUNSET", "drain_when_full")
            nemesis.kill(self.cluster.wait_for_leader(), restart_s=None)
            nemesis.heal()
            eventually(lambda: not self._ask("EXISTS", LIST, SORTED_SET, RECEIPTS), "the queues drain", poll_s=0.2)
        checks.require(not application.faults, f"{application.faults}")
        self._ask("CONFIG", "CLUSTERUNSET", "maxmemory")
        checks.converge(self.cluster)

    def _ask(self, *command: str | bytes | int) -> object:
        """Repeat a command until a leader has answered it."""

        def replies() -> list[object]:
            with suppress(OSError), closing(Connection(self.cluster, self.cluster.wait_for_leader(), HANG_S)) as leader:
                leader.ask("SELECT", DATABASE)
                return [leader.ask(*command)]
            return []

        return eventually(replies, f"{command[0]!r} succeeds")[0]

    @contextmanager
    def _string_clients(self) -> Iterator[None]:
        """Run at least one client at each member, so that the history would show a second cluster."""
        cluster, shared = self.cluster, self.shared
        shared.use(all_workloads(str(self.rounds)))
        shared.is_done = False
        self._balanced[:] = cluster.ids
        addresses = {id: cluster.address(id) for id in MACHINES}
        spec = Spec(self._balanced, depth=4, pause_ms=CLIENT_PAUSE_MS, connect_s=HANG_S, tls=cluster.tls)
        numbers = range(self.rounds * MEMBERS_MAX, (self.rounds + 1) * MEMBERS_MAX)
        clients = [BalancedClient(shared, addresses, spec, number, HANG_S) for number in numbers]
        with Clients(shared, addresses, [], answer_s_max=HANG_S, seed=self.seed, others=clients):
            try:
                yield
            except BaseException:
                cluster.kill(*cluster.running)  # No client may keep waiting for a frozen node.
                raise

    def _wait_for_progress(self, names: tuple[str, ...] = PROGRESS) -> None:
        """Wait until each part of the application has done something, so that no check passes for lack of data."""
        counts = self.application.counts
        before = {name: counts[name] for name in names}

        def has_grown(name: str) -> bool:
            self.nemesis.check_exits()
            checks.require(not self.shared.faults, f"{self.shared.faults}")
            return counts[name] > before[name]

        for name in names:
            eventually(partial(has_grown, name), f"more {name}")

    def _check(self, new_from: int) -> None:
        cluster, shared, application = self.cluster, self.shared, self.application
        checks.converge(cluster)
        self.nemesis.check_exits()
        self.entries = checks.read_logs(cluster, self.entries)
        # A node may close connections whenever it lacks a quorum, which a busy machine can cause.
        shared.overdue = [call for call in shared.overdue if call.request != CLOSED]
        checks.check_replies(shared, self.nemesis.outages)
        checks.check_history(shared.recorder.history(), new_from, self.entries, shared.workloads)
        checks.check_values(cluster, self.entries)
        checks.check_processes(cluster)
        check_jobs(cluster.client(cluster.wait_for_leader(), db=DATABASE), application.owed, application.dropped)
        eventually(self._read_rest_of_feed, "the reader of the feed catches up")
        check_feed(application.changes, self.entries)
        checks.require(all(change[4] != SCRIPT_KEY.encode() for change in application.changes), "a killed script wrote")
        check_copies(application.copies, self.entries)
        check_evictions(self.entries)
        check_pauses(application.changes, self.entries)
        self.backups.wait_for_archive()
        if self.standby:
            self.standby.wait_for(self.entries[-1][0])

    def _read_rest_of_feed(self) -> bool:
        for id in self.cluster.ids:
            with suppress(OSError), closing(Connection(self.cluster, id, HANG_S)) as connection:
                self.application.read_feed(connection)
        return seq_of(self.application.cursor) >= self.entries[-1][0]


class MixedRun(Run):
    all_kinds = KINDS
    command = f"{Run.command} --mixed"

    def _create(self, directory: Path, options: Options) -> Rounds:
        if not find_server():
            self._log("the standby is left out, because no suitable Redis is installed (make redis-servers)")
        pick = Random(f"mixed {self._seed} {options.number}").choice
        node = options.node | pick((PRODUCT_TIMEOUTS, STABLE_TIMEOUTS))
        node |= {"heartbeat_ms": 100, "request_timeout_ms": pick((2000, 4000)), "close_when_unavailable": pick((0, 1))}
        return MixedRounds(directory, self._library, self._seed, replace(options, node=node))
