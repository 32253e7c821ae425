"""Guards against regressions in the cost of a pipeline: turns, events, messages, bytes and memory.

The figures are per pipeline and come from a deterministic run. Operation counts are exact, while the limits for bytes
have some headroom. Lower the limit when you make something cheaper. virtual.py guards the CPU cost.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import pytest

from kvnode.node.peers import tail
from tests.costs.counting import LEADER, Counts, count_pipelines, get_pipeline, retained_blocks, set_pipeline
from tests.support.small_cluster import led_by

PIPELINES = 50
FOLLOWER = "B"  # the follower to which clients connect
VALUE_AND_KEY_BYTES = 64 + 16


@dataclass(frozen=True, slots=True)
class Workload:
    """Pipelines of `commands` commands, sent to the node `at`."""

    make: Callable[[int, int], bytes]
    commands: int
    at: str = LEADER


WORKLOADS = {
    "SET": Workload(set_pipeline, 1),
    "SET 16": Workload(set_pipeline, 16),
    "GET 16": Workload(get_pipeline, 16),
    "forwarded 16": Workload(set_pipeline, 16, FOLLOWER),
    "follower GET 16": Workload(get_pipeline, 16, FOLLOWER),
}


@dataclass(frozen=True, slots=True)
class Cost:
    """A limit per pipeline, and the reason why it is not lower."""

    workload: str
    node: str
    figure: str
    at_most: float
    reason: str


COSTS = (
    # The events are the pipeline, the disk completion and each follower's AppendReply.
    Cost("SET 16", LEADER, "events", 4, "one for the client, the disk, and each follower"),
    Cost("SET 16", LEADER, "turns", 3, "one for each of these; both followers often answer in one"),
    Cost("SET 16", LEADER, "appends", 1, "one write and one fsync for all commands of a turn"),
    Cost("SET 16", LEADER, "records", 1, "a batch is a record"),
    Cost("SET 16", LEADER, "peer_writes", 2, "one Append each"),
    Cost("SET 16", LEADER, "client_writes", 1, "the replies of one turn leave together"),
    Cost("SET 16", LEADER, "client_bytes", 16 * 5, "+OK"),
    Cost(
        "SET 16", LEADER, "log_bytes", 16 * (VALUE_AND_KEY_BYTES + 10) + 40, "verb and lengths; header, chain and time"
    ),
    Cost("SET 16", LEADER, "peer_bytes", 2 * (16 * (VALUE_AND_KEY_BYTES + 10) + 80), "the record to two followers"),
    Cost("SET 16", FOLLOWER, "events", 2, "the Append, the completion of the disk"),
    Cost("SET 16", FOLLOWER, "turns", 2, "one for each of these"),
    Cost("SET 16", FOLLOWER, "appends", 1, "the leader's batch is written as it is"),
    Cost("SET 16", FOLLOWER, "records", 1, "the same record"),
    Cost("SET 16", FOLLOWER, "peer_writes", 1, "AppendReply"),
    Cost("SET 16", FOLLOWER, "peer_bytes", 16, "a term and a position"),
    Cost("SET", LEADER, "turns", 3, "as for sixteen"),
    Cost("SET", LEADER, "appends", 1, "as for sixteen"),
    Cost("SET", LEADER, "log_bytes", VALUE_AND_KEY_BYTES + 10 + 40, "header, chain and time for one command"),
    Cost("GET 16", LEADER, "appends", 0, "a read is not logged"),
    Cost("GET 16", LEADER, "turns", 2, "one that asks, one that answers"),
    Cost("GET 16", LEADER, "events", 3, "one for the client, one for each follower"),
    Cost("GET 16", LEADER, "peer_writes", 2, "one round for all reads of a turn"),
    Cost("GET 16", LEADER, "peer_bytes", 46, "a heartbeat each"),
    Cost("GET 16", LEADER, "client_writes", 1, "the replies of one turn leave together"),
    Cost("forwarded 16", FOLLOWER, "client_writes", 1, "all replies together"),
    Cost("forwarded 16", LEADER, "records", 1, "commands that were forwarded together stay so"),
    Cost("follower GET 16", FOLLOWER, "peer_writes", 1, "one ReadIndex request for all"),
    Cost("follower GET 16", LEADER, "peer_writes", 1, "its answer: it needs no round"),
    Cost("follower GET 16", LEADER, "appends", 0, "a read is not logged"),
)


def measured(name: str) -> dict[str, Counts]:
    """Return each node's total counts for a workload, after a warm-up."""
    workload = WORKLOADS[name]
    cluster = led_by(LEADER)
    pipelines = [workload.make(number * workload.commands, workload.commands) for number in range(PIPELINES)]
    count_pipelines(cluster, pipelines, workload.commands, workload.at)
    return count_pipelines(cluster, pipelines, workload.commands, workload.at)


@pytest.mark.parametrize("name", WORKLOADS)
def test_pipeline_costs_stay_within_limits(name: str) -> None:
    counts = measured(name)
    for cost in COSTS:
        if cost.workload == name:
            value = getattr(counts[cost.node], cost.figure) / PIPELINES
            assert value <= cost.at_most, f"{cost.figure} at {cost.node} for {name}: {value}, {cost.reason}"


def test_counts_are_deterministic() -> None:
    assert measured("SET 16") == measured("SET 16")


@pytest.mark.parametrize(
    ("first", "blocks"),
    [
        pytest.param(0, 0, id="overwrites: the old value is freed"),
        pytest.param(100_000, 2, id="new keys: a key and a value"),
    ],
)
def test_memory_retained_per_command_stays_within_limits(
    first: int, blocks: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tail, "TAIL_BYTES_MAX", 0)  # Exclude the fixed-size cache of recent records.
    cluster = led_by(LEADER)
    # Start above SPREAD_MIN keys, so that the dicts of the key space already exist.
    pipelines = [set_pipeline(number * 16, 16) for number in range(2 * PIPELINES)]
    count_pipelines(cluster, pipelines, 16)
    kept = retained_blocks(cluster, [set_pipeline(first + number * 16, 16) for number in range(PIPELINES)], 16)
    commands_at_nodes = PIPELINES * 16 * len(cluster.hosts)
    assert kept / commands_at_nodes <= blocks + 0.2  # The margin is for the record index.
