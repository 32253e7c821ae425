"""Runs the simulator with fixed seeds, of which the long form has 200, and with the seeds that have found bugs.

`make sim SEED=1 RUNS=50000` runs more. A failure prints its seed, which reproduces the run exactly.
"""

from __future__ import annotations

import os
from dataclasses import replace

import pytest

from kvnode.membership import Membership
from kvnode.node import applying
from kvnode.node.cluster.member_changes import MemberChanges
from kvnode.node.peers import tail
from kvnode.node.service import batches
from kvnode.versions import SUPPORTED
from tests.simulation.faults import KINDS, Fault, plan
from tests.simulation.model import Model
from tests.simulation.options import NEVER, VARIANT_STEP, draw
from tests.simulation.queue_checks import check_calls
from tests.simulation.report import how_to_reproduce
from tests.simulation.run import Simulation, rerun, run
from tests.simulation.subscribers import check_subscribers
from tests.simulation.world import Violation
from tests.support.forms import size

SEEDS = int(os.environ.get("KVNODE_TEST_SEEDS", size(24, 40, long=200)))
FIRST_SEED = 1_000_000
REGRESSION_SEEDS = (16, 40, 67, 4231, 12_031, 17_140, 17_664, 211_263, 1_902_197, 4_004_024, 5_000_312)


def check_seed(seed: int, **workloads: bool) -> None:
    result = run(seed, **workloads)
    assert result.violation is None, how_to_reproduce(result.options)


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))
def test_seed(seed: int) -> None:
    check_seed(seed)


@pytest.mark.parametrize("seed", REGRESSION_SEEDS)
def test_regression_seed(seed: int) -> None:
    check_seed(seed, changes=False, feed=False, caches=False)


@pytest.mark.parametrize("seed", size((2148,), (960, 2148, 3688)))
def test_regression_seed_with_changes(seed: int) -> None:
    check_seed(seed, changes=True, feed=False, caches=False)


def test_a_variant_has_the_same_faults_and_other_events() -> None:
    original, variant = run(7), run(7 + VARIANT_STEP)
    assert (replace(variant.options, variant=0), variant.faults) == (original.options, original.faults)
    assert variant.trace != original.trace
    assert rerun(variant.options, variant.faults).trace == variant.trace


def _quiet_simulation(faults: list[Fault], **options: object) -> Simulation:
    quiet = {
        "workers": 0,
        "clients": 0,
        "bank_clients": 0,
        "fuzzers": 0,
        "expiry_clients": 1,
        "disk_stall_chance": 0,
        "frames_lost_chance": 0,
    }
    return Simulation(replace(draw(7), members=3, **quiet | options), faults)


def test_drifting_clocks_do_not_accumulate_an_error() -> None:
    _quiet_simulation([], first_version=SUPPORTED, clock_drift=0.05, wall_clocks_drift=True, safety_ms=40_000).run()


@pytest.mark.parametrize("first_version", [1, 2, SUPPORTED])
def test_time_recovers_after_all_clocks_were_ahead(first_version: int) -> None:
    kinds = ["all_clocks"] * 3 + ["upgrade"] * 3
    faults = [Fault(4000 + 1000 * number, kind, number) for number, kind in enumerate(kinds)]
    simulation = _quiet_simulation(faults, first_version=first_version, clock_drift=0, safety_ms=13_000)
    simulation.run()
    assert simulation.world.counts[f"runs from version {first_version} to {SUPPORTED}"]


def test_read_rounds_overlap() -> None:
    simulation = _quiet_simulation([], network_ms=10, clients=8, think_ms=5, safety_ms=400, first_version=SUPPORTED)
    simulation.run()
    for role in ("leaders", "followers"):
        assert simulation.world.counts.get(f"overlapping read rounds of {role}"), role


def _queue_simulation() -> Simulation:
    types = ("list", "zset", "set", "stream")
    workload = {"workers": 6, "subscribers": 2, "databases": (0, 1), "queue_types": types, "requests_max": 80}
    faults = [Fault(2500, "crash", 0), Fault(3000, "transfer", 1)]
    return _quiet_simulation(faults, first_version=SUPPORTED, safety_ms=3000, disk_ms=1, network_ms=0.5, **workload)


def test_the_queue_workload_reaches_its_checks() -> None:
    simulation = _queue_simulation()
    simulation.run()
    for what in ("queue replies checked", "waits that timed out", "messages received", "rolled-back publishers"):
        assert simulation.world.counts.get(what), what


def test_the_queue_checks_reject_altered_histories() -> None:
    simulation = _queue_simulation()
    simulation.run()
    world, queues = simulation.world, simulation.queues
    model = Model()
    model.extend(simulation.checks.records())
    calls = queues.calls
    pop = next(call for call in calls if call.command[0] in (b"BLPOP", b"BRPOP") and isinstance(call.reply, list))
    with pytest.raises(Violation, match="is not true"):  # delivered twice
        check_calls(world, model, [*calls, replace(pop, connection=None)])
    with pytest.raises(Violation, match="is not true"):  # invented
        check_calls(world, model, [replace(pop, reply=[pop.reply[0], b"invented"]), *calls])
    push = next(call for call in calls if call.command[0] == b"RPUSH" and isinstance(call.reply, int))
    with pytest.raises(Violation, match="no command explains"):  # applied although it was refused
        check_calls(world, model, [replace(call, reply="CLUSTERDOWN") if call is push else call for call in calls])
    subscriptions = [each for subscriber in queues.subscribers for each in subscriber.subscriptions]
    del max(subscriptions, key=lambda each: len(each.messages)).messages[1]
    with pytest.raises(Violation, match="but the log has"):
        check_subscribers(world, model, queues.subscribers, calls)


def _changing_simulation(seed: int, **changed: object) -> Simulation:
    """Return a run with many changes, wipes and checkpoints, and without the outages that would delay them."""
    calm = dict.fromkeys(KINDS.values(), NEVER) | {"disk_stall_chance": 0, "frames_lost_chance": 0}
    fast = {"disk_ms": 1, "network_ms": 0.5, "network_jitter_ms": 1, "election_ms": 250, "heartbeat_ms": 50}
    small = {"checkpoint_min_bytes": 2000, "retain_bytes": 0, "workers": 0, "fuzzers": 0, "safety_ms": 6000}
    busy = {"change_every_ms": 100, "change_fault_chance": 0.15, "wipe_every_ms": 1000, "first_version": SUPPORTED}
    options = replace(draw(seed, changes=True, feed=False, caches=False), **calm | fast | small | busy | changed)
    return Simulation(options, plan(options))


def test_changes_of_members_reach_their_checks() -> None:
    missing = {"promotions", "voters removed", "learners removed", "changes truncated", "visitors", "disks wiped"}
    missing |= {"checkpoints installed", "removed nodes restarted", "MEMBER replies TRYAGAIN", "MEMBER replies ERR"}
    missing |= size(set(), {"transfers for a removal", "machines destroyed", "starts in repair mode"})
    for seed in range(30):
        simulation = _changing_simulation(seed, rot_every_ms=size(NEVER, 2000))
        simulation.run()
        missing -= simulation.world.counts.keys()
        if not missing:
            break
    assert not missing


@pytest.mark.parametrize(
    ("owner", "name", "bug", "violation"),
    [
        (Membership, "quorum", property(lambda self: (len(self.voters) + 1) // 2 or 1), "S6 commits|S1 leads"),
        (Membership, "promoted", lambda self: replace(self, learner=""), "S24 the removed ids"),
        (MemberChanges, "advance", lambda *arguments: True, "S25 MEMBER .* returns OK"),
        *size([], [(MemberChanges, "maybe_promote", lambda self: None, "S25 the learner is not promoted")]),
    ],
)
def test_checks_detect_a_wrong_change_of_members(monkeypatch, owner, name, bug, violation) -> None:
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(Violation, match=violation):  # noqa: PT012 - any of the seeds may find it
        for seed in range(10):
            _changing_simulation(seed, members=1).run()


def test_a_seed_runs_the_same_way_each_time() -> None:
    one, other = run(size(16, 7)), run(size(16, 7))
    assert one.events == other.events
    assert one.trace == other.trace


def test_checks_detect_a_premature_commit() -> None:
    options = draw(3, changes=False)
    simulation = Simulation(options, plan(options))
    host = simulation.hosts[0]
    simulation.world.at(2000.0, lambda: setattr(host, "watch", lambda host: _commit_everything(simulation, host)))
    with pytest.raises(Violation, match="S"):
        simulation.run()


def _commit_everything(simulation: Simulation, host: object) -> None:
    node = host.node  # type: ignore[attr-defined]
    if node is not None:
        node.raft.commit_seq = node.raft.index.last_seq
        simulation.checks.after_turn(host)  # type: ignore[arg-type]


def test_run_restores_the_patched_node_limits() -> None:
    before = (batches.RECORDS_IN_FLIGHT_MAX, tail.TAIL_BYTES_MAX, applying.ENTRIES_PER_TURN)
    assert run(size(16, 7)).violation is None
    assert before == (batches.RECORDS_IN_FLIGHT_MAX, tail.TAIL_BYTES_MAX, applying.ENTRIES_PER_TURN)
