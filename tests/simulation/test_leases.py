"""Cuts off a leader that has a lease, with clocks at the bound of its assumption and beyond it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from kvnode.versions import SUPPORTED
from tests.simulation.faults import Fault
from tests.simulation.lease_checks import LeaseChecks
from tests.simulation.options import draw
from tests.simulation.run import Simulation
from tests.simulation.world import Violation

OPTIONS = {
    **dict.fromkeys(("workers", "bank_clients", "expiry_clients", "fuzzers", "readers", "caches", "field_clients"), 0),
    **dict.fromkeys(("disk_stall_chance", "frames_lost_chance", "clock_drift"), 0),
    **dict.fromkeys(("disk_ms", "network_ms", "network_jitter_ms"), 1),
    "members": 3,
    "clients": 4,
    "think_ms": 40,
    "requests_max": 300,
    "first_version": SUPPORTED,
    "election_ms": 250,
    "heartbeat_ms": 50,
    "safety_ms": 6000,
    "suspend_every_ms": 2000,
    "leases": True,
}


def count_lease_reads(lease_clock_error: float, seeds: int) -> int:
    count = 0
    for seed in range(seeds):
        options = replace(draw(seed, changes=False), **OPTIONS, lease_clock_error=lease_clock_error)
        simulation = Simulation(options, [Fault(3000 + 1500 * number, "suspend", number) for number in range(3)])
        simulation.run()
        count += simulation.world.counts.get("reads confirmed by a lease", 0)
    return count


def test_no_read_is_stale_with_clocks_at_the_bound() -> None:
    assert count_lease_reads(0.2, 3) > 100


def test_the_lease_check_notices_a_clock_beyond_the_bound() -> None:
    with pytest.raises(Violation, match="S43"):
        count_lease_reads(0.6, 20)


def test_the_history_shows_the_stale_reads_of_a_clock_that_almost_stands_still(monkeypatch) -> None:
    monkeypatch.setattr(LeaseChecks, "on_leader_turn", lambda *_: None)
    with pytest.raises(Violation, match="S9"):
        count_lease_reads(0.95, 20)
