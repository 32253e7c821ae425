"""Row P7: kills a node with SIGKILL before and after each action that sends a message or changes the disk.

Other tests cover disk calls (test_crashes.py and test_corruption_repair.py in tests/faults) and recovery (test_p09). By
default this covers messages, replies and log truncation. `--full` covers every point in every role.
"""

from __future__ import annotations

from random import Random
from typing import Any, NamedTuple

import pytest

from kvnode.node.peers import wire
from kvnode.raft import messages as m
from tests.fault_matrix.traffic import Traffic, under_traffic, wait_for_leader_among
from tests.support.cluster.harness import eventually
from tests.support.faults import corruption
from tests.support.faults.cluster import KILLED, SHORT_TIMEOUTS, FaultyCluster
from tests.support.faults.fixtures import MakeFaulty
from tests.support.forms import size
from tests.torture.checks import require

LEADER, FOLLOWER, VOTER = "leader", "follower", "voter or candidate"


def message(kind: type[Any]) -> str:
    """Return the path by which shim.c identifies a message type."""
    return f"/{wire._TYPES.index(kind)}/"


class Failpoint(NamedTuple):
    """A crash point. `rule` is a shim.c rule, in which `{n}` selects the n-th matching call."""

    name: str
    roles: tuple[str, ...]
    rule: str


def around(name: str, roles: tuple[str, ...], call: str) -> list[Failpoint]:
    return [Failpoint(f"{when} {name}", roles, f"{call} crash={when}") for when in ("before", "after")]


MESSAGES = [
    *around("the reply to an Append", (FOLLOWER,), f"send {message(m.AppendReply)} n={{n}}"),
    *around("a request for votes", (VOTER,), f"send {message(m.VoteRequest)}"),
    *around("a vote", (VOTER,), f"send {message(m.VoteReply)}"),
    *around("sending an Append", (LEADER,), f"send {message(m.Append)} n={{n}}"),
    Failpoint("before applying a commit", (LEADER,), f"recv {message(m.AppendReply)} n={{n}} crash=before"),
    Failpoint("before applying a commit", (FOLLOWER,), f"recv {message(m.Append)} n={{n}} crash=before"),
    *around("a reply to a client", (LEADER, FOLLOWER), "send client n={n}"),
    *around("a reply to a forwarded request", (LEADER,), f"send {message(wire.ForwardReplies)} n={{n}}"),
    *around("forwarding", (FOLLOWER,), f"send {message(wire.LoggedForward)} n={{n}}"),
]
CALLS = [
    *around("a write of records", (LEADER, FOLLOWER), "pwrite .log$ n={n}"),
    Failpoint("half way through a write of records", (LEADER, FOLLOWER), "pwrite .log$ n={n} short=30 crash=after"),
    *around("an fsync of records", (LEADER, FOLLOWER), "fdatasync .log$ n={n}"),
    *around("writing the marker", (LEADER, FOLLOWER), "pwrite mark n={n}"),
    *around("saving a vote", (VOTER,), "rename ballot"),
    *around("the fsync of a vote", (VOTER,), "fsync ballot"),
    *around("the fsync of the directory of a vote", (VOTER,), "fsync /"),
    *around("creating a segment", (LEADER, FOLLOWER), "open .log.tmp$"),
    *around("writing a segment's header", (LEADER, FOLLOWER), "pwrite .log.tmp$"),
    *around("the fsync of a segment", (LEADER, FOLLOWER), "fsync .log.tmp$"),
    *around("renaming a segment", (LEADER, FOLLOWER), "rename .log$"),
    *around("the fsync of the directory of a segment", (LEADER, FOLLOWER), "fsync /"),
]


def kill_at(traffic: Traffic, cluster: FaultyCluster, role: str, rule: str, turn: int) -> None:
    """Wait until a node in this role hits the crash point, then restart it immediately."""
    leader = wait_for_leader_among(cluster, cluster.ids)
    others = [id for id in cluster.ids if id != leader]
    ids = {LEADER: [leader], FOLLOWER: [others[turn % 2]], VOTER: others}[role]
    for id in ids:
        cluster.inject_faults(id, rule)
    if role == VOTER:
        cluster.kill(leader)
    eventually(lambda: not set(ids) <= set(cluster.running), f"a {role} is killed: {rule}")
    for id in ids:
        cluster.clear_faults(id)
    for id in set(ids) - set(cluster.running):
        exit_code = cluster.wait_for_exit(id)
        require(exit_code == KILLED, f"{id} ended with {exit_code}: {rule}: {cluster.log_text(id)[-2000:]}")
    cluster.start()


def test_p07_killed_at_each_failpoint(make_cluster: MakeFaulty) -> None:
    cluster, rng = make_cluster("p07", **SHORT_TIMEOUTS | {"segment_bytes": 16384}), Random("p07")
    points = size(MESSAGES, MESSAGES + CALLS)
    with under_traffic(cluster, "p07") as traffic:
        for number, point in enumerate(points):
            for role in size([point.roles[number % len(point.roles)]], point.roles):
                kill_at(traffic, cluster, role, point.rule.format(n=rng.randrange(1, 30)), number)
                traffic.wait_for(20)


TRUNCATION_CRASHES = [
    "pwrite discarded short=30 crash=after",
    "rename discarded crash=after",
    "fsync mark crash=before",
    "ftruncate .log$ crash=before",
    "ftruncate .log$ crash=after",
]
"""The order matters: every crash but the last leaves the truncation unfinished for the next start."""


@pytest.mark.parametrize("lose", size([" lose"], ["", " lose"]))
def test_p07_killed_while_truncating_uncommitted_records(make_cluster: MakeFaulty, lose: str) -> None:
    """A leader without a quorum appends records and is replaced, so it must truncate them when it rejoins."""
    cluster = make_cluster(f"p07.cut{lose}", **SHORT_TIMEOUTS)
    with under_traffic(cluster, f"p07.cut{lose}", pause_ms=5) as traffic:
        traffic.wait_for(50)
        old = wait_for_leader_among(cluster, cluster.ids)
        others = [id for id in cluster.ids if id != old]
        with traffic.probe(old) as probe:
            traffic.fleet.pause()  # The leader would not start a record while another is in flight.
            for id in others:  # If they were killed first, the leader could step down before the writes arrive.
                cluster.inject_faults(id, "pwrite .log$ crash=before")
            for number in range(10):
                probe.send("SET", b"p07.alone", b"%d" % number)
            for id in others:
                assert cluster.wait_for_exit(id) == KILLED
                cluster.clear_faults(id)
            eventually(lambda: cluster.info(old)["role"] != "leader", "it notices that it is alone")
            cluster.kill(old)
            traffic.fleet.resume()
        ends = {id: corruption.last_seq(cluster.data(id)) for id in cluster.ids}
        assert ends[old] > max(ends[id] for id in others), "it has logged something that nobody else has"
        cluster.start(*others)
        traffic.wait_for(50)
        for rule in TRUNCATION_CRASHES:
            cluster.inject_faults(old, rule + lose)
            cluster.launch(old)
            exit_code = cluster.wait_for_exit(old)
            require(exit_code == KILLED, f"{old} ended with {exit_code}: {rule}: {cluster.log_text(old)[-2000:]}")
            traffic.wait_for(10)
        cluster.clear_faults(old)
        cluster.start(old)
    assert any((cluster.data(old) / "discarded").iterdir())
