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
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from math import inf
from pathlib import Path
from random import Random

from tests.checker import collection_models
from tests.checker import history as histories
from tests.checker.deadlines import Timers
from tests.checker.history import OK, History
from tests.checker.transactions import Bundles, Transfers
from tests.checker.workloads import Workload
from tests.support.cluster.harness import eventually
from tests.torture import collection_judge, judge
from tests.torture.clients import all_workloads
from tests.torture.cluster import TorturedCluster
from tests.torture.collection_clients import Collected
from tests.torture.faults import FAULTS
from tests.torture.fleet import Fleet
from tests.torture.judge import Violation
from tests.torture.nemesis import Nemesis, plan
from tests.torture.options import Options, draw

BEFORE_S = 1.0
PLAN_S = 2.0
"""Faults begin within so long …"""
FAULTS_S = 4.0
"""… and traffic goes on for so long with what they have done."""
WRITES_S = 60.0
"""After the healing every node acknowledges a write within this time."""
SLOW_S = 10.0
"""What the fault matrix asks for (I7). On a machine that does other things too it is counted, and no violation."""
START_S = 60.0
FULL = "disk is full"
FUZZERS = 3
TRADERS = 3
UNCERTAIN_S = 4.0
"""What members have told each other of their clocks may have come so late."""


@dataclass(slots=True)
class Totals:
    """What a run has done so far."""

    rounds: int = 0
    clusters: int = 0
    operations: int = 0
    collection_operations: Counter[str] = field(default_factory=Counter)
    """By outcome. They are not counted in `operations`."""
    messages: int = 0
    """Received by subscribers."""
    said: int = 0
    """Commands of fuzzers."""
    seconds: float = 0.0
    outcomes: Counter[str] = field(default_factory=Counter)
    faults: Counter[str] = field(default_factory=Counter)
    exits: Counter[str] = field(default_factory=Counter)
    links: Counter[str] = field(default_factory=Counter)
    longest_gap_s: float = 0.0
    """Without any answer, while there were faults."""
    longest_recovery_s: float = 0.0
    """From the healing until every node had acknowledged a write."""
    slow_recoveries: int = 0
    violations: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        def shown(counts: Counter[str]) -> str:
            return ", ".join(f"{name} {number:,}" for name, number in sorted(counts.items())) or "none"

        return "\n".join(
            (
                f"minutes {self.seconds / 60:.1f}, clusters {self.clusters}, rounds {self.rounds}, "
                f"operations {self.operations:,} ({shown(self.outcomes)}), "
                f"fuzzer commands {self.said:,}",
                f"collection operations: {shown(self.collection_operations)}; messages received: {self.messages:,}",
                f"faults {sum(self.faults.values())}: {shown(self.faults)}",
                f"process exits: {shown(self.exits)}",
                f"frames and connections: {shown(self.links)}",
                f"longest time without a successful reply: {self.longest_gap_s:.1f} s",
                f"time from clearing the faults until every node acknowledged a write: "
                f"{self.longest_recovery_s:.1f} s at most; recoveries over {SLOW_S:.0f} s: {self.slow_recoveries}",
                f"violations: {len(self.violations)}",
                *self.violations,
            )
        )


class Tortured:
    """One cluster, its clients and its nemesis."""

    def __init__(self, directory: Path, library: Path, seed: int, options: Options) -> None:
        self.directory = directory
        self.options = options
        self.seed = seed
        self.rounds = 0
        self.cluster = TorturedCluster(directory, options.ids, options.node, library, seed)
        self.nemesis = Nemesis(self.cluster, f"{seed} {options.number}")
        addresses = {id: self.cluster.address(id) for id in self.cluster.ids}
        self.collected = Collected()
        self.fleet = Fleet(
            addresses,
            [],
            seed=seed,
            answer_s_max=options.answer_s_max,
            pause_ms=options.pause_ms,
            fuzzers=FUZZERS,
            traders=TRADERS,
            collected=self.collected,
        )
        self.faults: list[str] = []
        """Of the present round."""
        self.entries: judge.Entries = []

    def __repr__(self) -> str:
        return f"Tortured seed={self.seed} {self.options} rounds={self.rounds}"

    def start(self) -> None:
        self.cluster.start()
        self.cluster.wait_until_all_vote(START_S)
        self.cluster.wait_for_leader(START_S)
        self.fleet.shared.is_paused = True
        self.fleet.__enter__()

    def close(self) -> None:
        try:
            self.cluster.close()  # first, so that no client waits for an answer
        finally:
            self.fleet.__exit__(None, None, None)

    def _workloads(self, name: str) -> list[Workload]:
        knows_time = not {"clock", FULL} & set(
            self.options.kinds
        )  # with a full disk nobody can log that a key has gone
        return [
            *all_workloads(name),
            Transfers(f"{name}.transfer.", width=2),
            Bundles(f"{name}.bundle.", width=2),
            Timers(f"{name}.timer.", width=20, uncertain_s=UNCERTAIN_S if knows_time else inf),
        ]

    def one_round(self, totals: Totals) -> None:
        """Raises Violation, or what the harness itself met."""
        self.rounds += 1
        random = Random(f"round {self.seed} {self.options.number} {self.rounds}")
        faults = plan(random, self.options.kinds, PLAN_S)
        self.faults = [*map(str, faults)]
        workloads = self._workloads(f"{self.rounds}")
        new_from = len(self.fleet.history)
        collections_from = len(self.collected.recorder.history())
        self.fleet.use(workloads)
        self.collected.use_new_keys(f"{self.rounds}")
        self.fleet.go_on()
        self.nemesis.carry_out([], BEFORE_S)
        faults_s = time.monotonic()
        self.nemesis.carry_out(faults, FAULTS_S)
        healed_s = time.monotonic()
        self.nemesis.heal()
        totals.faults += Counter(fault.kind for fault in faults)
        recovery_s = self._wait_for_writes(healed_s)
        self.fleet.pause()
        judge.converge(self.cluster)
        self._check(new_from, workloads)
        self._check_collections(collections_from, totals)
        recent = self.fleet.history[new_from:]
        totals.operations += len(recent)
        totals.outcomes += Counter(operation.status.value for operation in recent)
        totals.longest_gap_s = max(totals.longest_gap_s, _longest_gap_s(recent, faults_s, healed_s))
        totals.longest_recovery_s = max(totals.longest_recovery_s, recovery_s)
        totals.slow_recoveries += recovery_s > SLOW_S
        totals.rounds += 1

    def last_round(self, totals: Totals) -> None:
        """Some members, or all, get the disks again that they had before. What clients were told until then may be
        lost, so this is the end of the cluster. What they are told later holds; where a node finds that the cluster
        lacks what it has, what they are told after that."""
        random = Random(f"set back {self.seed} {self.options.number}")
        ids = sorted(random.sample(self.cluster.ids, random.randint(1, len(self.cluster.ids))))
        self.faults = [f"set back {' '.join(ids)}"]
        self.fleet.use(self._workloads("last"))
        self.collected.use_new_keys("last")
        self.fleet.go_on()
        self.nemesis.carry_out([], BEFORE_S)
        copies = self.nemesis.copy_disks(ids)
        self.nemesis.carry_out([], BEFORE_S)
        self.fleet.shared.may_forget = True
        lost_s = self.nemesis.set_back(copies, random)
        self.nemesis.carry_out([], FAULTS_S)
        healed_s = time.monotonic()
        self.nemesis.heal()
        totals.faults["set back"] += 1
        self._wait_for_writes(healed_s)
        self.fleet.pause()
        judge.converge(self.cluster)
        self._check_nodes()
        lost_s = max(lost_s, self.nemesis.strayed_s)
        judge.check_against_log(judge.after_a_loss(self.fleet.history, lost_s), self.entries)
        history = judge.after_a_loss(self.collected.recorder.history(), lost_s, collection_models.may_write)
        collection_judge.check_against_log(history, self.entries)

    def _wait_for_writes(self, healed_s: float) -> float:
        """Until every node has acknowledged a write; how long that took."""
        written_s = self.fleet.shared.written_s

        def all_write() -> bool:
            self.nemesis.note_ended()
            return all(written_s.get(id, 0.0) > healed_s for id in self.cluster.ids)

        try:
            eventually(all_write, "every node acknowledges a write after the healing", WRITES_S)
        except AssertionError as error:
            states = {id: self.cluster.maybe_info(id) for id in self.cluster.running}
            raise Violation(f"{error}: {states}") from error
        return max(written_s[id] for id in self.cluster.ids) - healed_s

    def _check(self, new_from: int, workloads: list[Workload]) -> None:
        self._check_nodes()
        judge.check_history(self.fleet.history, new_from, self.entries, workloads)
        if FULL not in self.options.kinds:  # there a leader takes back what it has evaluated, and that is a change
            judge.check_nulls(self.fleet.shared.nulls, self.fleet.history[new_from:], self.entries)
        self.fleet.shared.nulls.clear()
        judge.check_terms(self.cluster)

    def _check_collections(self, new_from: int, totals: Totals) -> None:
        history = self.collected.recorder.history()
        collection_judge.check_history(history, new_from, self.entries)
        collection_judge.check_subscribers(self.collected, self.entries)
        totals.collection_operations += Counter(operation.status.value for operation in history[new_from:])
        if self.rounds % 2:
            collection_judge.flush_last_database(self.cluster, self.collected)
            judge.converge(self.cluster)

    def _check_nodes(self) -> None:
        self.nemesis.listen()
        judge.check_replies(self.fleet.shared, self.nemesis.spells)
        self.entries = judge.read_logs(self.cluster, self.entries)
        judge.check_values(self.cluster, self.entries)
        collection_judge.check_values(self.cluster, self.entries)
        judge.check_processes(self.cluster)

    def save(self, error: BaseException) -> None:
        """All that is needed to look at a failure, beside the data directories and what the nodes have printed."""
        with (self.directory / "history.jsonl").open("w") as file:
            histories.write(self.fleet.history, file)
        with (self.directory / "collections.jsonl").open("w") as file:
            histories.write(self.collected.recorder.history(), file)
        with (self.directory / "subscriptions.txt").open("w") as file:
            file.writelines(f"{subscription}\n" for subscription in self.collected.subscriptions)
        with (self.directory / "log.txt").open("w") as file:
            file.writelines(f"{seq} {entry}\n" for seq, entry in self.entries)
        told = [f"seed {self.seed}, {self.options}, round {self.rounds}", *self.faults, *self.nemesis.told, repr(error)]
        (self.directory / "what.txt").write_text("\n".join(told) + "\n")


def _longest_gap_s(history: History, from_s: float, to_s: float) -> float:
    """Between two answers of any kind that say that something was done, within that time."""
    times = sorted(operation.returned for operation in history if operation.status is OK)
    times = [from_s, *(each for each in times if from_s < each < to_s), to_s]
    return max(later - earlier for earlier, later in pairwise(times))


class Run:
    """From a seed to `totals`. It ends when the time is over, so many rounds are done, or something is found."""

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
        say: Callable[[str], None] = lambda line: None,
    ) -> None:
        """`kinds`: faults to choose from, all of them for None. `say` is told what goes on, line by line."""
        self.totals = Totals()
        self._directory = directory
        self._library = library
        self._seed = seed
        self._minutes = minutes
        self._rounds = rounds
        self._members = members
        self._kinds = sorted(kinds or FAULTS)
        self._say = say
        self._began_s = time.monotonic()

    def __repr__(self) -> str:
        return f"Run seed={self._seed} rounds={self.totals.rounds} violations={len(self.totals.violations)}"

    def run(self, first_cluster: int = 1) -> Totals:
        """The directory of a cluster that has failed stays. KeyboardInterrupt ends it with what was done so far."""
        number = first_cluster
        try:
            while not self._is_over() and not self.totals.violations:
                self._one_cluster(draw(self._seed, number, self._kinds, self._members))
                number += 1
        except KeyboardInterrupt:
            self._say("interrupted")
        return self.totals

    def _is_over(self) -> bool:
        totals = self.totals
        totals.seconds = time.monotonic() - self._began_s
        has_time = self._minutes is None or totals.seconds < 60 * self._minutes
        return not has_time or (self._rounds is not None and totals.rounds >= self._rounds)

    def _one_cluster(self, options: Options) -> None:
        self._say(str(options))
        directory = self._directory / f"cluster{options.number}"
        tortured = Tortured(directory, self._library, self._seed, options)
        self.totals.clusters += 1
        has_failed = False
        try:
            tortured.start()
            while tortured.rounds < options.rounds and not self._is_over():
                tortured.one_round(self.totals)
                self._say(self._progress(tortured))
            tortured.last_round(self.totals)
            self._say(self._progress(tortured))
        except Exception as error:  # whatever it is, it has to be looked at: the cluster's fault, or the harness's
            has_failed = True
            self._fail(tortured, error)
        finally:
            self.totals.links += Counter(tortured.cluster.links.counts())
            self.totals.exits += tortured.nemesis.exits
            self.totals.said += tortured.fleet.shared.counts["said"]
            self.totals.messages += sum(len(each.messages) for each in tortured.collected.subscriptions)
            tortured.close()
            if not has_failed:
                shutil.rmtree(directory)

    def _progress(self, tortured: Tortured) -> str:
        seconds = time.monotonic() - self._began_s
        done = f"round {self.totals.rounds}, operations {self.totals.operations:,}, log {len(tortured.entries):,}"
        return f"{seconds:5.0f} s, {done}: {', '.join(tortured.faults)}"

    def _fail(self, tortured: Tortured, error: Exception) -> None:
        number = tortured.options.number
        place = "" if isinstance(error, AssertionError) else "".join(traceback.format_exception(error))
        tortured.save(error)
        again = f"python -m tests.torture --seed {self._seed} --cluster {number} --rounds {tortured.rounds}"
        members = f" --members {self._members}" if self._members else ""
        self.totals.violations.append(
            f"seed {self._seed}, cluster {number}, round {tortured.rounds}: {type(error).__name__}: {error}\n{place}"
            f"  faults: {'; '.join(tortured.faults)}\n"
            f"  saved in {tortured.directory}: data, what.txt, history.jsonl, *.out\n"
            f"  to reproduce (timing may differ): {again}{members}"
        )
