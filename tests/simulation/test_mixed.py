"""Runs mixed seeds, and tests that the checks of jobs, pauses and stale settings detect bugs."""

from __future__ import annotations

from dataclasses import replace

import pytest

from kvnode.admin.history.archive.contents import Batch
from kvnode.node.cache.cache import Cache
from kvnode.node.cluster import split_guard
from kvnode.node.cluster.split_guard import SplitGuard
from kvnode.node.commands.host import NodeHost
from kvnode.node.queues.margin import MemoryMargin
from kvnode.node.queues.receipts import Receipts
from kvnode.node.sessions import gate
from kvnode.node.sessions.client_pause import ClientPause
from kvnode.node.sessions.gate import Gate
from kvnode.store.evaluation import Evaluation
from kvnode.store.keyspace import EFFECTS
from kvnode.versions import SUPPORTED
from tests.simulation.options import NEVER, draw
from tests.simulation.report import how_to_reproduce
from tests.simulation.run import Simulation, run
from tests.simulation.world import Violation
from tests.support.forms import size

CALM = {
    **dict.fromkeys(("clients", "bank_clients", "expiry_clients", "fuzzers", "workers", "users", "clock_drift"), 0),
    **dict.fromkeys(("disk_stall_chance", "frames_lost_chance", "change_fault_chance"), 0),
    **dict.fromkeys(("members", "disk_ms", "network_ms", "network_jitter_ms"), 1),
    "checkpoint_min_bytes": 1 << 30,
    "set_back_every_ms": NEVER,
    "script_every_ms": NEVER,
    "first_version": SUPPORTED,
    "changes_settings": False,
    "archives": False,
    "fills_memory": False,
    "evicts": False,
    "views_usage": False,
}
PAUSES = {"client_pause_every_ms": 1000}
USERS = {"job_workers": 0, "members": 3, "users": 3, "safety_ms": 3000}
SETTINGS = USERS | {"users": 0, "changes_settings": True}
ARCHIVE = SETTINGS | {"archives": True, "network_ms": 10}
STALE = {"job_workers": 0, "change_every_ms": 300, "stale_every_ms": 2000, "safety_ms": 10_000, "is_named": True}
UNNAMED = STALE | {"is_named": False}
MEMORY = {"fills_memory": True, "changes_settings": True, "client_pause_every_ms": NEVER}
FEED = {"readers": 1, "job_workers": 0, "client_pause_every_ms": NEVER, "safety_ms": 3000}
EVICTION = MEMORY | {"evicts": True, "job_workers": 0, "safety_ms": 4000}


def run_calm_seeds(changed: dict[str, int], count: int = 20) -> set[str]:
    """Run seeds without planned faults or other clients. Return what they have counted."""
    counted: set[str] = set()
    for seed in range(count):
        options = draw(seed, changes=False, feed=False, caches=False, mixed=True)
        simulation = Simulation(replace(options, **CALM | changed), [])
        simulation.run()
        counted |= {what for what, number in simulation.world.counts.items() if number}
    return counted


@pytest.mark.parametrize("seed", range(1, size(2, 6, long=21)))
def test_mixed_seed(seed: int) -> None:
    result = run(seed, mixed=True)
    assert result.violation is None, how_to_reproduce(result.options)


def test_the_checks_detect_a_receipt_that_is_deleted_during_a_pause(monkeypatch) -> None:
    monkeypatch.setattr(Receipts, "_may_confirm", lambda *_: True)
    monkeypatch.setattr(Receipts, "_now_ms", property(lambda self: self._turn.now_ms))
    with pytest.raises(Violation, match="S29 jobs are neither recorded nor queued"):
        run_calm_seeds(PAUSES)


def test_the_checks_detect_a_write_during_a_pause(monkeypatch) -> None:
    monkeypatch.setattr(ClientPause, "holds", lambda *_: False)
    with pytest.raises(Violation, match="S30 seq"):
        run_calm_seeds(PAUSES)


@pytest.mark.parametrize(("owner", "name"), [(Gate, "recheck"), (Gate, "is_cluster_login"), (gate, "is_privileged")])
def test_the_checks_detect_outdated_users(monkeypatch, owner, name) -> None:
    def skip_recheck(self, session, now_ms):
        session.clearance.end_recheck()

    monkeypatch.setattr(owner, name, skip_recheck if name == "recheck" else lambda *_: False)
    with pytest.raises(Violation, match="S33"):
        run_calm_seeds(USERS)


@pytest.mark.parametrize(
    ("admits", "violation"), [(True, "the data has grown"), *size([], [(False, "the queues do not drain")])]
)
def test_the_checks_detect_an_endless_or_missing_margin(monkeypatch, admits, violation) -> None:
    monkeypatch.setattr(MemoryMargin, "admits", lambda *_: admits)
    with pytest.raises(Violation, match=f"S38 {violation}"):
        run_calm_seeds(MEMORY)


def test_the_checks_detect_the_eviction_of_an_undeclared_key(monkeypatch) -> None:
    monkeypatch.setattr(Cache, "has", lambda *_: True)
    with pytest.raises(Violation, match="S40 seq"):
        run_calm_seeds(EVICTION)


def test_the_checks_detect_a_deletion_cause_below_version_6(monkeypatch) -> None:
    monkeypatch.setattr(Evaluation, "apply_deletion", Evaluation.apply)
    for verb in ("EMPTY", "RENAMED"):
        monkeypatch.setattr(EFFECTS[verb], "version", 0)
    with pytest.raises(Violation, match="S42"):
        run_calm_seeds(FEED | {"first_version": 5})


def test_the_checks_detect_a_queue_that_usage_misses(monkeypatch) -> None:
    monkeypatch.setattr("kvnode.node.usage.census.queues_in", lambda *_: [])
    with pytest.raises(Violation, match="S41"):
        run_calm_seeds({"views_usage": True, "job_workers": 0, "safety_ms": 3000})


def test_the_checks_detect_an_outdated_setting(monkeypatch) -> None:
    monkeypatch.setattr(NodeHost, "on_settings_committed", lambda *_: None)
    with pytest.raises(Violation, match="S34"):
        run_calm_seeds(SETTINGS)


def test_the_checks_detect_that_a_clones_record_is_confirmed(monkeypatch) -> None:
    monkeypatch.setattr("kvnode.admin.archive.upstream.Upstream._confirm", lambda *_: None)
    with pytest.raises(Violation, match=r"S35 .* clone's record"):
        run_calm_seeds(ARCHIVE)


def test_the_checks_detect_an_uncommitted_record_in_the_archive(monkeypatch) -> None:
    add = Batch.add
    monkeypatch.setattr(Batch, "add", lambda self, data, until_seq: add(self, data))
    with pytest.raises(Violation, match=r"S35 .* not committed"):
        run_calm_seeds(ARCHIVE)


@pytest.mark.parametrize(
    ("owner", "name", "bug", "violation"),
    [
        (split_guard, "LISTEN_MS", 100.0, "without listening"),
        *size([], [(SplitGuard, "_on_outsider", lambda *_: None, "after it has met a member")]),
    ],
)
def test_the_checks_detect_a_second_cluster(monkeypatch, owner, name, bug, violation) -> None:
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(Violation, match=f"S31 .* {violation}"):
        run_calm_seeds(STALE)


def test_the_checks_detect_a_founder_that_does_not_wait_for_its_listed_members(monkeypatch) -> None:
    monkeypatch.setattr(SplitGuard, "is_listening", property(lambda self: self._listen_ms > 0))
    with pytest.raises(Violation, match=r"S31 .* its settings list other members"):
        run_calm_seeds(UNNAMED)


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        (PAUSES, {"client pauses", "jobs recorded", "jobs dropped by workers", "receipts returned"}),
        (USERS, {"commands of cluster users allowed", "commands of cluster users denied"}),
        (EVICTION, {"keys evicted"}),
        (FEED, {"deletions logged as EMPTY", "deletions logged as RENAMED"}),
        *size([], [(SETTINGS, {"cluster settings changed", "cluster settings checked"})]),
        *size([], [(MEMORY, {"writes refused at maxmemory", "turns with a full margin"})]),
        *size([], [({"script_every_ms": 500}, {"scripts killed"})]),
        *size([], [(STALE, {"second clusters founded", "stale settings with the old disk", "strays stopped"})]),
        *size([], [(UNNAMED, {"current settings with the old disk", "strays stopped"})]),
    ],
)
def test_the_workloads_reach_their_checks(changed: dict[str, int], expected: set[str]) -> None:
    assert expected <= run_calm_seeds(changed, size(4, 20))
