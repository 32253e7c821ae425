"""Tests that the torture clients record an accurate history, and that checks.py detects inconsistencies in it."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random

import pytest

from tests.checker.history import FAIL, OK, UNKNOWN, Operation
from tests.checker.workloads import Request
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import STABLE_TIMEOUTS, eventually
from tests.torture import checks
from tests.torture.checks import Outage, Violation
from tests.torture.clients import Clients, Overdue, Shared, Spec, all_workloads
from tests.torture.cluster import MakeProxied, ProxiedCluster
from tests.torture.fleet import Fleet
from tests.torture.links import isolate

ANSWER_S_MAX = 6.0


@contextmanager
def fleet_of(cluster: ProxiedCluster, answer_s_max: float = ANSWER_S_MAX) -> Iterator[Fleet]:
    addresses = {id: cluster.address(id) for id in cluster.ids}
    with Fleet(addresses, all_workloads("test"), seed=1, answer_s_max=answer_s_max, pause_ms=10) as fleet:
        yield fleet


def wait_for_replies(fleet: Fleet, more: int) -> None:
    until = fleet.shared.counts["answered"] + more
    eventually(lambda: fleet.shared.counts["answered"] >= until, f"{more} more answers: {fleet!r}")


def check_all(cluster: ProxiedCluster, fleet: Fleet) -> checks.Entries:
    """Run all checks and return the log's entries."""
    fleet.pause()
    checks.converge(cluster)
    entries = checks.read_logs(cluster)
    checks.check_history(fleet.history, 0, entries, fleet.shared.workloads)
    checks.check_values(cluster, entries)
    checks.check_processes(cluster)
    assert not fleet.shared.faults
    return entries


def test_history_without_faults_is_complete_and_valid(make_proxied: MakeProxied) -> None:
    cluster = make_proxied(**STABLE_TIMEOUTS)
    started(cluster)
    with fleet_of(cluster) as fleet:
        wait_for_replies(fleet, 1000)
        entries = check_all(cluster, fleet)
        before = len(fleet.history)
        fleet.use(all_workloads("second"))
        fleet.resume()
        wait_for_replies(fleet, 300)
        fleet.pause()
        recent = fleet.history[before:]
        checks.check_history(fleet.history, before, checks.read_logs(cluster), fleet.shared.workloads)
    assert all(operation.keys[0].startswith(b"second.") for operation in recent)
    assert not [operation for operation in fleet.history if operation.status is FAIL]
    processes = {str(operation.process).partition(".")[0] for operation in fleet.history}
    assert processes == {*(f"client{number}" for number in range(9)), "redis-py", "kvclient"}
    assert {operation.seq is None for operation in fleet.history if operation.process == "kvclient.1"} == {True}
    assert len(entries) > 300


def test_history_with_a_partition_and_a_crash_is_valid(cluster: ProxiedCluster) -> None:
    with fleet_of(cluster) as fleet:
        wait_for_replies(fleet, 200)
        cluster.links.add_rule(isolate(cluster.ids, cluster.wait_for_leader()), held=True)
        wait_for_replies(fleet, 200)
        cluster.links.heal()
        killed = cluster.followers()[0]
        cluster.kill(killed)
        wait_for_replies(fleet, 200)
        cluster.start(killed)
        wait_for_replies(fleet, 200)
        check_all(cluster, fleet)
    assert [operation for operation in fleet.history if operation.status is UNKNOWN]
    checks.check_overdue(fleet.shared.overdue, [])


def test_client_uses_a_new_process_id_after_an_unknown_outcome(cluster: ProxiedCluster) -> None:
    with fleet_of(cluster) as fleet:
        for _ in range(3):
            wait_for_replies(fleet, 100)
            leader = cluster.wait_for_leader()
            cluster.kill(leader)
            wait_for_replies(fleet, 100)
            cluster.start(leader)
        fleet.pause()
    history = fleet.history
    unknown: dict[object, Operation] = {}
    for operation in history:
        first = unknown.get(operation.process)
        is_same_write = first is not None and operation.invoked - first.invoked < 0.05
        assert first is None or is_same_write, (first, operation)
        if operation.status is UNKNOWN:
            unknown.setdefault(operation.process, operation)
    assert unknown


def test_calls_to_a_paused_node_time_out_and_are_recorded(cluster: ProxiedCluster) -> None:
    with fleet_of(cluster, answer_s_max=1.0) as fleet:
        wait_for_replies(fleet, 100)
        stopped = cluster.followers()[0]
        began_s = time.monotonic()
        cluster.send_signal(stopped, signal.SIGSTOP)
        try:
            eventually(lambda: fleet.shared.overdue, "calls at the stopped node are given up")
        finally:
            cluster.send_signal(stopped, signal.SIGCONT)
        ended_s = time.monotonic()
        check_all(cluster, fleet)
    assert {call.node for call in fleet.shared.overdue} == {stopped}
    checks.check_overdue(fleet.shared.overdue, [Outage(stopped, began_s, ended_s)])
    with pytest.raises(Violation, match="hung"):
        checks.check_overdue(fleet.shared.overdue, [])


def test_overdue_call_is_excused_only_by_an_overlapping_outage_of_its_node() -> None:
    call = Overdue("A", all_workloads("w")[0].next(Random(1)), 10.0, 16.0)
    checks.check_overdue([call], [Outage("A", 1.0, 10.5)])
    checks.check_overdue([call], [Outage("A", 15.5, 20.0)])
    for outage in (Outage("B", 1.0, 20.0), Outage("A", 1.0, 9.0), Outage("A", 17.0, 20.0)):
        with pytest.raises(Violation, match="hung"):
            checks.check_overdue([call], [outage])


def test_resp3_and_pipelines(cluster: ProxiedCluster) -> None:
    shared = Shared(all_workloads("test"))
    specs = [Spec((id,), depth=20, pause_ms=5, protocol=3) for id in cluster.ids]
    addresses = {id: cluster.address(id) for id in cluster.ids}
    with Clients(shared, addresses, specs, answer_s_max=ANSWER_S_MAX, seed=1):
        eventually(lambda: shared.counts["answered"] >= 1000, "a thousand answers")
    checks.converge(cluster)
    checks.check_history(shared.recorder.history(), 0, checks.read_logs(cluster), shared.workloads)
    assert not shared.faults


def test_checks_detect_lost_and_unexplained_writes(cluster: ProxiedCluster) -> None:
    with fleet_of(cluster) as fleet:
        wait_for_replies(fleet, 300)
        entries = check_all(cluster, fleet)
        history, workloads = fleet.history, fleet.shared.workloads
    writes = [operation for operation in history if operation.kind == "SET" and operation.status is OK]
    index = next(index for index, (_, entry) in enumerate(entries) if entry[0] == "SET")
    for log in (entries[:-50], [*entries[:index], (entries[index][0], ("NOOP",)), *entries[index + 1 :]]):
        with pytest.raises(Violation, match="C1"):
            checks.check_history(history, 0, log, workloads)
        with pytest.raises(Violation, match="acknowledged writes are lost"):
            checks.check_written(history, log)
    failed = [each._replace(status=FAIL, result=None, seq=None) if each is writes[0] else each for each in history]
    with pytest.raises(Violation, match="C1"):  # The log contains a write that was reported as refused.
        checks.check_history(failed, 0, entries, workloads)
    key = min(checks.state_after(entries))
    with pytest.raises(Violation, match="returned values that differ"):
        checks.check_values(cluster, [*entries, (len(entries) + 1, ("SET", key, b"another"))])


def test_only_a_blocking_pop_may_wait_for_a_lost_quorum() -> None:
    pop, other = (Overdue("A", Request(kind, (b"k",), ()), 10.0, 16.0) for kind in ("BLPOP", "LPOP"))
    together = [Outage("B", 9.0, 12.0), Outage("C", 11.0, 13.0)]
    assert checks.awaits_quorum(pop, together, 3)
    assert not checks.awaits_quorum(other, together, 3)
    assert not checks.awaits_quorum(pop, together, 5)
    assert not checks.awaits_quorum(pop, [Outage("B", 9.0, 12.0), Outage("C", 12.5, 13.0)], 3)
    assert not checks.awaits_quorum(pop, [Outage("B", 1.0, 9.0), Outage("C", 1.0, 9.0)], 3)
