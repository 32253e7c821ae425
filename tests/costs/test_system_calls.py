"""Checks lower and upper bounds on the disk and network system calls that real nodes make per record.

One client sends pipelines one at a time, so each becomes one record. tests/support/faults/shim.c records the calls on
the data directory and on sockets. Heartbeats are distinguished by their message type.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import pytest

from tests.costs.counting import set_pipeline
from tests.support.cluster.fixtures import started
from tests.support.cluster.wire import Wire
from tests.support.faults.cluster import FaultyCluster

RECORDS = 50
COMMANDS = 16
TRACE_RULES = (
    "sync *|pwrite *|write *|send client|recv client|send member/0/|recv member/0/|send member/1/|recv member/1/"
)
"""Message type 0 is Append, type 1 is AppendReply."""
SLACK = 3
"""Extra calls allowed in total, for an earlier or later record, or for syncing the marker of an idle log."""

AT_MOST = {
    "leader": {
        "recv client": 1,
        "send client": 1,
        "pwrite log": 1,
        "fdatasync log": 1,
        "pwrite mark": 1,
        "send member/0/": 2,
        "recv member/1/": 2,
    },
    "follower": {
        "recv member/0/": 1,
        "pwrite log": 1,
        "fdatasync log": 1,
        "pwrite mark": 1,
        "send member/1/": 1,
    },
}
"""The limits per record."""


@pytest.fixture
def traced(make_faulty: Callable[..., FaultyCluster]) -> tuple[str, dict[str, Counter[str]]]:
    """The leader, and each node's system call counts for RECORDS pipelines."""
    cluster = make_faulty()
    started(cluster)
    leader = cluster.wait_for_leader()
    with cluster.connect(leader) as wire:
        send_pipelines(wire, 5)
        for id in cluster.ids:
            cluster.inject_faults(id, TRACE_RULES)
        send_pipelines(wire, RECORDS)
    return leader, {id: Counter(map(call, cluster.faults(id))) for id in cluster.ids}


def send_pipelines(wire: Wire, count: int) -> None:
    for number in range(count):
        wire.send(set_pipeline(number * COMMANDS, COMMANDS))
        assert [wire.line() for _ in range(COMMANDS)] == [b"+OK\r\n"] * COMMANDS


def call(line: str) -> str:
    """`fdatasync 00000000000000000001.log call=3 …` -> `fdatasync log`."""
    operation, path = line.split()[:2]
    if path.startswith("member/"):  # A call can carry further messages, such as a clock reply: member/1/1/34/.
        path = f"member/{path.split('/')[1]}/"
    return f"{operation} {'log' if path.endswith('.log') else path}"


def test_system_calls_per_record_stay_within_limits(traced: tuple[str, dict[str, Counter[str]]]) -> None:
    leader, calls = traced
    for id, counts in calls.items():
        at_most = AT_MOST["leader" if id == leader else "follower"]
        too_many = {name: count for name, count in counts.items() if count > at_most.get(name, 0) * RECORDS + SLACK}
        assert too_many == {}, f"{id}, leader {leader}, {RECORDS} records: {dict(counts)}"


def test_each_acknowledged_record_was_synced_at_two_nodes(traced: tuple[str, dict[str, Counter[str]]]) -> None:
    _, calls = traced
    assert sum(counts["fdatasync log"] for counts in calls.values()) >= 2 * RECORDS
