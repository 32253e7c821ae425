"""Runs a torture test: generates real clusters from a seed and puts each through several rounds of faults.

A round injects faults under traffic, clears them, and waits until every node accepts a write. It then stops the
traffic, waits for the nodes to converge, and checks the invariants.

The seed, the cluster number and the round number determine the faults, but their exact timing is not reproducible. A
failed round keeps a directory with the nodes' data, their server logs, the history and the list of injected faults.
"""

from __future__ import annotations

import shutil
import time
import traceback
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from math import inf
from pathlib import Path
from random import Random

from tests.checker import collection_models
from tests.checker import history as histories
from tests.checker.expiry import ExpiringKeys
from tests.checker.field_log import UNBOUNDED_MS, FieldLog
from tests.checker.field_workload import FieldWorkload
from tests.checker.history import OK, History
from tests.checker.transactions import Bundles, Transfers
from tests.checker.workloads import Workload
from tests.support.cluster.harness import eventually
from tests.torture import checks, collection_checks
from tests.torture.checks import Violation
from tests.torture.clients import Shared, all_workloads
from tests.torture.cluster import ProxiedCluster
from tests.torture.collection_clients import Collected
from tests.torture.faults import FAULTS
from tests.torture.fleet import Fleet
from tests.torture.lease_switch import switching_leases
from tests.torture.nemesis import Nemesis, plan
from tests.torture.options import Options, draw

BEFORE_S = 1.0
PLAN_S = 2.0
"""All faults of a round start within this time."""
FAULTS_S = 4.0
"""How long traffic runs under the faults."""
WRITES_S = 60.0
"""Every node must acknowledge a write within this time after the faults are cleared."""
SLOW_S = 10.0
"""The fault matrix's recovery target (I7). A slower recovery is only counted, because the machine may be busy."""
START_S = 60.0
FULL = "disk is full"
FUZZERS = 3
TRANSACTION_CLIENTS = 3
CLOCK_TOLERANCE_S = 4.0
"""The maximum delay of clock readings between members."""


@dataclass(slots=True)
class Totals:
    """The statistics of a run."""

    rounds: int = 0
    clusters: int = 0
    operations: int = 0
    collection_operations: Counter[str] = field(default_factory=Counter)
    """By outcome. They are not counted in `operations`."""
    fields: Counter[str] = field(default_factory=Counter)
    """What the checker of field TTLs has seen, before each cluster's last round."""
    messages: int = 0
    """Received by subscribers."""
    fuzzer_commands: int = 0
    overlaps: int = 0
    """Read rounds that overlapped. Those of a node that restarted may be missing."""
    leases: Counter[str] = field(default_factory=Counter)
    application: Counter[str] = field(default_factory=Counter)
    """What the application of a mixed run has done."""
    seconds: float = 0.0
    outcomes: Counter[str] = field(default_factory=Counter)
    faults: Counter[str] = field(default_factory=Counter)
    exits: Counter[str] = field(default_factory=Counter)
    links: Counter[str] = field(default_factory=Counter)
    longest_gap_s: float = 0.0
    """The longest time without a successful reply during faults."""
    longest_recovery_s: float = 0.0
    """The longest time from clearing the faults until every node had acknowledged a write."""
    slow_recoveries: int = 0
    violations: list[str] = field(default_factory=list)

    def add_round(self, recent: History, faults_s: float, healed_s: float, recovery_s: float) -> None:
        self.operations += len(recent)
        self.outcomes += Counter(operation.status.value for operation in recent)
        self.longest_gap_s = max(self.longest_gap_s, _longest_gap_s(recent, faults_s, healed_s))
        self.longest_recovery_s = max(self.longest_recovery_s, recovery_s)
        self.slow_recoveries += recovery_s > SLOW_S
        self.rounds += 1

    def __str__(self) -> str:
        def format_counts(counts: Counter[str]) -> str:
            return ", ".join(f"{name} {number:,}" for name, number in sorted(counts.items())) or "none"

        return "\n".join(
            (
                f"minutes {self.seconds / 60:.1f}, clusters {self.clusters}, rounds {self.rounds}, "
                f"operations {self.operations:,} ({format_counts(self.outcomes)}), "
                f"fuzzer commands {self.fuzzer_commands:,}, overlapping read rounds {self.overlaps:,}",
                f"collection operations: {format_counts(self.collection_operations)}; "
                f"messages received: {self.messages:,}",
                *([f"field TTLs: {format_counts(self.fields)}"] if self.fields else []),
                *([f"application: {format_counts(self.application)}"] if self.application else []),
                f"leases: {format_counts(self.leases)}",
                f"faults {sum(self.faults.values())}: {format_counts(self.faults)}",
                f"process exits: {format_counts(self.exits)}",
                f"frames and connections: {format_counts(self.links)}",
                f"longest time without a successful reply: {self.longest_gap_s:.1f} s",
                f"time from clearing the faults until every node acknowledged a write: "
                f"{self.longest_recovery_s:.1f} s at most; recoveries over {SLOW_S:.0f} s: {self.slow_recoveries}",
                f"violations: {len(self.violations)}",
                *self.violations,
            )
        )


class Rounds(ABC):
    """One cluster, its clients and its nemesis. Each step raises Violation, or any error from the harness."""

    cluster: ProxiedCluster
    nemesis: Nemesis
    shared: Shared

    def __init__(self, directory: Path, seed: int, options: Options) -> None:
        self.directory = directory
        self.options = options
        self.seed = seed
        self.rounds = 0
        self.faults: list[str] = []
        """The faults of the current round."""
        self.entries: checks.Entries = []

    def __repr__(self) -> str:
        return f"{type(self).__name__} seed={self.seed} {self.options} rounds={self.rounds}"

    @abstractmethod
    def start(self) -> None: ...

    @abstractmethod
    def run_round(self, totals: Totals) -> None: ...

    @abstractmethod
    def finish(self, totals: Totals) -> None: ...

    def close(self, totals: Totals) -> None:
        totals.links += Counter(self.cluster.links.counts())
        totals.exits += self.nemesis.exits
        self.cluster.close()

    def _wait_for_writes(self, healed_s: float) -> float:
        """Wait until every node has acknowledged a write, and return the time since `healed_s`."""
        written_s = self.shared.written_s

        def all_write() -> bool:
            self.nemesis.check_exits()
            return all(written_s.get(id, 0.0) > healed_s for id in self.cluster.ids)

        try:
            eventually(all_write, "every node acknowledges a write after the faults", WRITES_S)
        except AssertionError as error:
            states = {id: self.cluster.maybe_info(id) for id in self.cluster.running}
            raise Violation(f"{error}: {states}") from error
        return max(written_s[id] for id in self.cluster.ids) - healed_s

    def save(self, error: BaseException) -> None:
        """Save the histories and faults of a failed run next to the data directories and server logs."""
        with (self.directory / "history.jsonl").open("w") as file:
            histories.write(self.shared.recorder.history(), file)
        with (self.directory / "log.txt").open("w") as file:
            file.writelines(f"{seq} {entry}\n" for seq, entry in self.entries)
        events = [
            f"seed {self.seed}, {self.options}, round {self.rounds}",
            *self.faults,
            *self.nemesis.events,
            repr(error),
        ]
        (self.directory / "what.txt").write_text("\n".join(events) + "\n")


class ClusterRun(Rounds):
    """A cluster with fixed members, under all kinds of fault."""

    def __init__(self, directory: Path, library: Path, seed: int, options: Options) -> None:
        super().__init__(directory, seed, options)
        self.cluster = ProxiedCluster(directory, options.ids, options.node | {"script_time_max_ms": 200}, library, seed)
        self.nemesis = Nemesis(self.cluster, f"{seed} {options.number}")
        addresses = {id: self.cluster.address(id) for id in self.cluster.ids}
        self.collected = Collected()
        self.fields = FieldWorkload(time.monotonic, lambda: 1000 * time.time(), endless_chance=0.05)
        self._field_counts: Counter[str] = Counter()
        self._times_ms: dict[int, int] = {}
        self.fleet = Fleet(
            addresses,
            [],
            seed=seed,
            answer_s_max=options.answer_s_max,
            pause_ms=options.pause_ms,
            fuzzers=FUZZERS,
            transaction_clients=TRANSACTION_CLIENTS,
            collected=self.collected,
            fields=self.fields,
            has_cluster_client=bool(options.node["cluster_protocol"]),
        )
        self.shared = self.fleet.shared

    def start(self) -> None:
        self.cluster.start()
        self.cluster.wait_until_all_vote(START_S)
        self.cluster.wait_for_leader(START_S)
        self.fleet.shared.is_paused = True
        self.fleet.__enter__()

    def close(self, totals: Totals) -> None:
        totals.fuzzer_commands += self.shared.counts["fuzzed"]
        totals.fields += self._field_counts
        totals.messages += sum(len(each.messages) for each in self.collected.subscriptions)
        try:
            super().close(totals)  # Close the cluster first, so that no client keeps waiting for a reply.
        finally:
            self.fleet.__exit__(None, None, None)

    def _workloads(self, name: str) -> list[Workload]:
        knows_time = not {"clock", FULL} & set(self.options.kinds)  # A node with a full disk cannot log a key's expiry.
        return [
            *all_workloads(name),
            Transfers(f"{name}.transfer.", width=2),
            Bundles(f"{name}.bundle.", width=2),
            ExpiringKeys(f"{name}.timer.", width=20, tolerance_s=CLOCK_TOLERANCE_S if knows_time else inf),
        ]

    def run_round(self, totals: Totals) -> None:
        self.rounds += 1
        random = Random(f"round {self.seed} {self.options.number} {self.rounds}")
        faults = plan(random, self.options.kinds, PLAN_S)
        self.faults = [*map(str, faults)]
        workloads = self._workloads(f"{self.rounds}")
        new_from = len(self.fleet.history)
        collections_from = len(self.collected.recorder.history())
        self.fleet.use(workloads)
        self.collected.use_new_keys(f"{self.rounds}")
        overlaps = self._overlaps()
        self._add_distance()
        self.fleet.resume()
        with switching_leases(self.cluster, random, totals.leases):
            self.nemesis.run_faults([], BEFORE_S)
            faults_s = time.monotonic()
            self.nemesis.run_faults(faults, FAULTS_S)
        healed_s = time.monotonic()
        self.nemesis.heal()
        self._add_distance()
        totals.faults += Counter(fault.kind for fault in faults)
        recovery_s = self._wait_for_writes(healed_s)
        self.fleet.pause()
        checks.converge(self.cluster)
        totals.overlaps += (self._overlaps() - overlaps).total()
        self._check(new_from, workloads)
        self._field_counts = self._check_fields()
        self._check_collections(collections_from, totals)
        totals.add_round(self.fleet.history[new_from:], faults_s, healed_s, recovery_s)

    def finish(self, totals: Totals) -> None:
        """Roll some or all disks back to earlier copies. This may lose acknowledged writes, so it is the last round.

        Replies must be correct after the rollback, or after the last time that a node detected the divergence.
        """
        random = Random(f"set back {self.seed} {self.options.number}")
        ids = sorted(random.sample(self.cluster.ids, random.randint(1, len(self.cluster.ids))))
        self.faults = [f"set back {' '.join(ids)}"]
        self.fleet.use(self._workloads("last"))
        self.collected.use_new_keys("last")
        self.fleet.resume()
        self.nemesis.run_faults([], BEFORE_S)
        copies = self.nemesis.copy_disks(ids)
        self.nemesis.run_faults([], BEFORE_S)
        self.fleet.shared.may_lose_writes = True
        lost_s = self.nemesis.roll_back(copies, random)
        self.nemesis.run_faults([], FAULTS_S)
        healed_s = time.monotonic()
        self.nemesis.heal()
        totals.faults["set back"] += 1
        self._wait_for_writes(healed_s)
        self.fleet.pause()
        checks.converge(self.cluster)
        self._check_nodes()
        lost_s = max(lost_s, self.nemesis.diverged_s)
        checks.check_against_log(checks.after_rollback(self.fleet.history, lost_s), self.entries)
        history = checks.after_rollback(self.collected.recorder.history(), lost_s, collection_models.may_write)
        collection_checks.check_against_log(history, self.entries)
        self._check_fields(lost_s)

    def _add_distance(self) -> None:
        """Give every other cluster a slow network, so that its faults meet overlapping read rounds."""
        if (self.seed + self.options.number) % 2 == 0:
            self.cluster.links.add_rule(self.cluster.links.all, delay_ms=5)

    def _overlaps(self) -> Counter[str]:
        return Counter({id: self.cluster.info(id).get("read_rounds_overlapped", 0) for id in self.cluster.ids})

    def _check_fields(self, lost_s: float = -inf) -> Counter[str]:
        log = FieldLog(self.fields.calls, lost_s, UNBOUNDED_MS if "clock" in self.options.kinds else 0)
        log.check((self._times_ms[seq], entry) for seq, entry in self.entries)
        return log.counts

    def _check(self, new_from: int, workloads: list[Workload]) -> None:
        self._check_nodes()
        checks.check_history(self.fleet.history, new_from, self.entries, workloads)
        if FULL not in self.options.kinds:  # A full leader rolls back writes, which also aborts watchers.
            checks.check_aborts(self.fleet.shared.aborts, self.fleet.history[new_from:], self.entries)
        self.fleet.shared.aborts.clear()
        checks.check_terms(self.cluster)

    def _check_collections(self, new_from: int, totals: Totals) -> None:
        history = self.collected.recorder.history()
        collection_checks.check_history(history, new_from, self.entries)
        collection_checks.check_subscribers(self.collected, self.entries)
        totals.collection_operations += Counter(operation.status.value for operation in history[new_from:])
        if self.rounds % 2:
            collection_checks.flush_last_database(self.cluster, self.collected)
            checks.converge(self.cluster)

    def _check_nodes(self) -> None:
        self.nemesis.read_server_logs()
        checks.check_replies(self.fleet.shared, self.nemesis.outages, len(self.cluster.ids))
        self.entries = checks.read_logs(self.cluster, self.entries, times_ms=self._times_ms)
        checks.check_values(self.cluster, self.entries)
        collection_checks.check_values(self.cluster, self.entries)
        checks.check_processes(self.cluster)

    def save(self, error: BaseException) -> None:
        super().save(error)
        with (self.directory / "collections.jsonl").open("w") as file:
            histories.write(self.collected.recorder.history(), file)
        with (self.directory / "subscriptions.txt").open("w") as file:
            file.writelines(f"{subscription}\n" for subscription in self.collected.subscriptions)


def _longest_gap_s(history: History, from_s: float, to_s: float) -> float:
    """Return the longest gap between successful replies in the given period."""
    times = sorted(operation.returned for operation in history if operation.status is OK)
    times = [from_s, *(each for each in times if from_s < each < to_s), to_s]
    return max(later - earlier for earlier, later in pairwise(times))


class Run:
    """Runs a seed until the time limit, the round limit or the first violation, and collects `totals`."""

    all_kinds = sorted(FAULTS)
    command = "python -m tests.torture"

    def __init__(
        self,
        directory: Path,
        library: Path,
        seed: int,
        *,
        minutes: float | None = None,
        rounds: int | None = None,
        members: int | None = None,
        kinds: Sequence[str] | None = None,
        log: Callable[[str], None] = lambda line: None,
    ) -> None:
        """`kinds` are the faults to choose from (default: all). `log` receives progress lines."""
        self.totals = Totals()
        self._directory = directory
        self._library = library
        self._seed = seed
        self._minutes = minutes
        self._rounds = rounds
        self._members = members
        self._kinds = sorted(kinds or self.all_kinds)
        self._log = log
        self._began_s = time.monotonic()

    def __repr__(self) -> str:
        return f"Run seed={self._seed} rounds={self.totals.rounds} violations={len(self.totals.violations)}"

    def run(self, first_cluster: int = 1) -> Totals:
        """Run clusters and keep the directory of one that fails. On KeyboardInterrupt, return the totals so far."""
        number = first_cluster
        try:
            while not self._is_over() and not self.totals.violations:
                self._run_cluster(draw(self._seed, number, self._kinds, self._members))
                number += 1
        except KeyboardInterrupt:
            self._log("interrupted")
        return self.totals

    def _is_over(self) -> bool:
        totals = self.totals
        totals.seconds = time.monotonic() - self._began_s
        has_time = self._minutes is None or totals.seconds < 60 * self._minutes
        return not has_time or (self._rounds is not None and totals.rounds >= self._rounds)

    def _create(self, directory: Path, options: Options) -> Rounds:
        return ClusterRun(directory, self._library, self._seed, options)

    def _run_cluster(self, options: Options) -> None:
        directory = self._directory / f"cluster{options.number}"
        cluster_run = self._create(directory, options)
        self._log(str(cluster_run.options))
        self.totals.clusters += 1
        has_failed = False
        try:
            cluster_run.start()
            while cluster_run.rounds < options.rounds and not self._is_over():
                cluster_run.run_round(self.totals)
                self._log(self._progress(cluster_run))
            cluster_run.finish(self.totals)
            self._log(self._progress(cluster_run))
        except Exception as error:  # Report every error, whether it is from the cluster or the harness.
            has_failed = True
            self._fail(cluster_run, error)
        finally:
            cluster_run.close(self.totals)
            if not has_failed:
                shutil.rmtree(directory)

    def _progress(self, cluster_run: Rounds) -> str:
        seconds = time.monotonic() - self._began_s
        done = f"round {self.totals.rounds}, operations {self.totals.operations:,}, log {len(cluster_run.entries):,}"
        return f"{seconds:5.0f} s, {done}: {', '.join(cluster_run.faults)}"

    def _fail(self, cluster_run: Rounds, error: Exception) -> None:
        number = cluster_run.options.number
        stack = "" if isinstance(error, AssertionError) else "".join(traceback.format_exception(error))
        cluster_run.save(error)
        again = f"{self.command} --seed {self._seed} --cluster {number} --rounds {cluster_run.rounds}"
        members = f" --members {self._members}" if self._members else ""
        self.totals.violations.append(
            f"seed {self._seed}, cluster {number}, round {cluster_run.rounds}: {type(error).__name__}: {error}\n{stack}"
            f"  faults: {'; '.join(cluster_run.faults)}\n"
            f"  saved in {cluster_run.directory}: data, what.txt, history.jsonl, *.out\n"
            f"  to reproduce (timing may differ): {again}{members}"
        )
