"""Tests that transactions and key expiry on real nodes are recorded and checked, and that violations are detected."""

from __future__ import annotations

from math import inf

import pytest

from tests.checker.expiry import ExpiringKeys
from tests.checker.history import OK, UNKNOWN, Operation
from tests.checker.transactions import Bundles, Transfers
from tests.support.cluster.harness import eventually
from tests.torture import checks
from tests.torture.checks import Violation
from tests.torture.clients import AbortedExec
from tests.torture.cluster import ProxiedCluster
from tests.torture.fleet import Fleet

ABORTED = AbortedExec("trader0.1", (b"k",), 10.0, 12.0, 5, 7)


def test_transactions_and_expiry_stay_correct_when_the_leader_is_killed(cluster: ProxiedCluster) -> None:
    workloads = [
        Transfers("t.transfer.", width=1),
        Bundles("t.bundle.", width=2),
        ExpiringKeys("t.timer.", width=5, tolerance_s=4),
    ]
    addresses = {id: cluster.address(id) for id in cluster.ids}
    with Fleet(addresses, workloads, seed=1, answer_s_max=6, pause_ms=5, transaction_clients=3) as fleet:
        counts = fleet.shared.counts
        eventually(lambda: counts["null"] >= 5 and counts["answered"] >= 500, "some transactions")
        killed = cluster.wait_for_leader()
        cluster.kill(killed)
        until = counts["answered"] + 500
        eventually(lambda: counts["answered"] >= until, "more transactions")
        cluster.start(killed)
        fleet.pause()
        checks.converge(cluster)
        history, entries = fleet.history, checks.read_logs(cluster)
    checks.check_history(history, 0, entries, workloads)
    checks.check_aborts(fleet.shared.aborts, history, entries)
    checks.check_values(cluster, entries)
    checks.check_replies(fleet.shared, [])
    done = [each for each in history if each.kind == "EXEC" and each.status is OK]
    assert {len(each.argument[0]) for each in done} == {0, 2}
    # A partial transaction in the log matches no request.
    transactions = (
        index for index, (_, entry) in enumerate(entries) if entry[0] == "TX" and entry[1][-1][0] != "EXPIREAT"
    )
    index = next(transactions)
    half = [*entries[:index], (entries[index][0], entries[index][1][1][0]), *entries[index + 1 :]]
    with pytest.raises(Violation, match="C1"):
        checks.check_against_log(history, half)


def written(began_s: float, ended_s: float, process: str = "client1.1") -> Operation:
    return Operation(process, "MSET", (b"j", b"k"), (b"1", b"2"), began_s, ended_s, UNKNOWN if ended_s == inf else OK)


@pytest.mark.parametrize(
    ("history", "noop_seq"),
    [([written(1, 10.5)], 1), ([written(11, 13)], 1), ([written(1, inf)], 1), ([], 6), ([], 7)],
)
def test_abort_after_a_concurrent_write_or_leader_change_is_accepted(history: list[Operation], noop_seq: int) -> None:
    checks.check_aborts([ABORTED], history, [(noop_seq, ("NOOP",))])


@pytest.mark.parametrize(
    ("history", "noop_seq"),
    [([], 5), ([], 8), ([written(1, 9)], 1), ([written(13, 14)], 1), ([written(11, 13, ABORTED.process)], 1)],
)
def test_unexplained_abort_is_detected(history: list[Operation], noop_seq: int) -> None:
    with pytest.raises(Violation, match="nothing has changed"):
        checks.check_aborts([ABORTED], history, [(noop_seq, ("NOOP",))])
