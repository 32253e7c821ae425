"""Rolls a majority back to before the cluster's identity, which few seeds do."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest

from kvnode.versions import SUPPORTED
from tests.simulation import run
from tests.simulation.options import draw
from tests.support.forms import size
from tests.support.log.memory_disk import MODELS

CALM = {
    **dict.fromkeys(("bank_clients", "expiry_clients", "fuzzers", "workers", "clock_drift"), 0),
    **dict.fromkeys(("disk_stall_chance", "frames_lost_chance", "frames_reordered_chance"), 0),
    **dict.fromkeys(("clients", "disk_ms", "network_ms", "network_jitter_ms"), 1),
    "first_version": SUPPORTED,
    "kills": False,
    "checkpoint_min_bytes": 1 << 30,
    "safety_ms": 4000,
    "election_ms": 250,
    "heartbeat_ms": 50,
}


def roll_back_majority(members: int, partition_after_ms: float) -> run.Simulation:
    """Copy a majority's disks once they may vote. Restore them later, and let them elect a leader on their own."""
    options = draw(7, changes=False, feed=False, caches=False)
    simulation = run.Simulation(replace(options, members=members, **CALM), [])
    world, faults, hosts = simulation.world, simulation.faults, simulation.hosts
    majority = hosts[: members // 2 + 1]

    def copy() -> None:
        if all(host.node and host.log.identity.may_vote for host in majority):
            faults._copies = {host: host.disk.after_crash(MODELS[0], 0) for host in majority}
            world.after(1500, restore)
        else:
            world.after(1, copy)

    def restore() -> None:
        faults._restore_copies(Random(0))
        pairs = {(a.id, b.id) for a in hosts for b in hosts if (a in majority) != (b in majority)}
        world.after(partition_after_ms, faults._block, pairs, 2000)
        for host in hosts:
            host.start()

    world.after(0, copy)
    simulation.run()
    return simulation


@pytest.mark.parametrize("members", size([3], [3, 5]))
def test_the_others_refuse_a_second_identity_until_they_are_wiped(members: int, monkeypatch) -> None:
    monkeypatch.setattr(run, "CONVERGE_MS", size(3000, run.CONVERGE_MS))
    simulation = roll_back_majority(members, partition_after_ms=100)
    assert simulation.world.counts.get("members refused after a rollback") == members // 2


def test_the_others_resync_if_the_majority_has_no_identity_yet() -> None:
    """A leader that has not met every member stays at cluster version 0, which has no identity."""
    world = roll_back_majority(3, partition_after_ms=0).world
    assert "disks wiped" not in world.counts
    assert any("C warning records cut, kept in discarded/" in line for line in world.trace)
