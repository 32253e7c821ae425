"""Tests that the checks of collections and subscribers accept a real cluster's run, and find planted violations."""

from __future__ import annotations

import pytest

from tests.checker.collection_log import state_after
from tests.checker.history import OK
from tests.support.cluster.harness import eventually
from tests.torture import checks, collection_checks
from tests.torture.checks import Violation
from tests.torture.clients import all_workloads
from tests.torture.cluster import ProxiedCluster
from tests.torture.collection_clients import Collected
from tests.torture.fleet import Fleet


def test_a_real_run_is_accepted_and_planted_violations_are_found(cluster: ProxiedCluster) -> None:
    collected = Collected()
    collected.use_new_keys("test")
    addresses = {id: cluster.address(id) for id in cluster.ids}
    with Fleet(addresses, all_workloads("test"), seed=1, answer_s_max=10, collected=collected) as fleet:
        eventually(lambda: sum(each.status is OK for each in collected.recorder.history()) >= 600, "600 replies", 60)
        fleet.pause()
        checks.converge(cluster)
        history, entries = collected.recorder.history(), checks.read_logs(cluster)
        collection_checks.check_subscribers(collected, entries)
    assert fleet.shared.faults == []
    collection_checks.check_history(history, 0, entries)
    collection_checks.check_values(cluster, entries)

    longest = max(collected.subscriptions, key=lambda subscription: len(subscription.messages))
    del longest.messages[-2]
    with pytest.raises(Violation, match="out of order"):
        collection_checks.check_subscribers(collected, entries, timeout_s=0)

    last_add = max(each.seq or 0 for each in history if each.kind == "XADD")
    shorter = [(seq, ("NOOP",) if seq == last_add else entry) for seq, entry in entries]
    with pytest.raises(Violation, match="C1"):
        collection_checks.check_history(history, 0, shorter)
    with pytest.raises(Violation, match="the log"):
        collection_checks.check_values(cluster, shorter)

    collection_checks.flush_last_database(cluster, collected)
    checks.converge(cluster)
    entries = checks.read_logs(cluster)
    assert {key[:2] for key in state_after(entries) if not key.startswith(b"message/")} == {b"0/"}
    collection_checks.check_against_log(collected.recorder.history(), entries)
    collection_checks.check_values(cluster, entries)
