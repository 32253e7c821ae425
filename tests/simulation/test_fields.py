"""The workload of field TTLs reaches its checks, and they find planted bugs."""

from dataclasses import replace

import pytest

from kvnode.node.service import active_expiry
from kvnode.store import field_expiry, running
from kvnode.store.commands.hashes import hashes
from kvnode.versions import SUPPORTED
from tests.simulation.faults import plan
from tests.simulation.options import draw
from tests.simulation.run import Simulation
from tests.simulation.world import Violation
from tests.support.forms import size

BUGS = {
    "a command sees an expired field": (running, "expire_named", lambda *_: None),
    "HINCRBY drops the TTL": (hashes, "put_keeping_ttls", hashes.put_fields),
}


def expire_late(store, budget):
    return store.now_ms % 700 < 200 and field_expiry.expire_earliest(store, budget)


@pytest.fixture(autouse=True)
def _backlog(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader deletes fields late, as if millions were ahead of them, so that commands often meet expired ones."""
    monkeypatch.setattr(active_expiry, "expire_earliest", expire_late)


def run_busy(seed: int, safety_ms: int, **workloads: bool) -> dict[str, int]:
    others = dict.fromkeys(("workers", "clients", "bank_clients", "expiry_clients", "fuzzers"), 0)
    fast = {"disk_ms": 1, "network_ms": 0.5, "network_jitter_ms": 1, "disk_stall_chance": 0, "frames_lost_chance": 0}
    own = {
        "field_clients": 3,
        "fields_per_slice": 1000 if seed % 2 else 1,
        "cluster_protocol": seed % 3 == 1,
        "first_version": SUPPORTED,
    }
    options = draw(seed, **{"changes": False, "feed": False, "caches": False} | workloads)
    options = replace(options, members=3, safety_ms=safety_ms, **others | fast | own)
    simulation = Simulation(options, plan(options))
    simulation.run()
    return simulation.world.counts


def test_the_workload_reaches_its_checks() -> None:
    counts = run_busy(7, size(1500, 6000))
    for what in ("field replies", "field expiries", "field watches", "field rollbacks", "topologies checked"):
        assert counts.get(what), what


@pytest.mark.system
@pytest.mark.parametrize("seed", range(size(2, 3, long=10)))
def test_seed_with_a_backlog(seed: int) -> None:
    run_busy(seed, 4000, feed=True, caches=True)


@pytest.mark.system
@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_found(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*BUGS[bug])
    with pytest.raises(Violation, match="S36"):
        _ = [run_busy(seed, 4000) for seed in range(20)]
