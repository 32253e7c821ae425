"""Tests /status on real clusters. Only the node that is asked has an HTTP port."""

from __future__ import annotations

import json
import re
import signal
import subprocess
from collections.abc import Callable
from http.client import HTTPConnection
from typing import Any

import pytest

from tests.support.cluster.fixtures import MakeCluster, started
from tests.support.cluster.harness import (
    HANG_S,
    ROOT,
    Cluster,
    eventually,
    free_ports,
    links_dropped,
    node_environment,
    program,
)
from tests.support.cluster.load import load
from tests.support.cluster.wire import Wire
from tests.support.releases import release_environment

Document = dict[str, Any]
POSITIONS = ("last_seq", "durable_seq", "commit_seq", "applied_seq")
CHECKPOINTING = {"checkpoint_min_bytes": "256KiB", "segment_bytes": "128KiB", "retain_bytes": "64KiB"}


class Viewer:
    """Requests /status at the node `id`, which gets an HTTP port at its next start."""

    def __init__(self, cluster: Cluster, id: str) -> None:
        self.cluster = cluster
        (cluster.http_ports[id],) = free_ports(1)
        self.address = (cluster.host, cluster.http_ports[id])

    def get(self) -> Document:
        """Return the document, with its members also listed under their ids."""
        connection = HTTPConnection(*self.address, timeout=HANG_S)
        try:
            connection.request("GET", "/status")
            response = connection.getresponse()
            assert response.status == 200
            document: Document = json.load(response)
        finally:
            connection.close()
        return document | {member["id"]: member for member in document["members"]}

    def until(self, condition: Callable[[Document], object], what: str) -> Document:
        return eventually(lambda: document if condition(document := self.get()) else {}, what)

    def event(self, pattern: str) -> Document:
        """Wait for an event whose text matches, and return the newest one."""
        return eventually(lambda: events(self.get(), pattern), f"the timeline has {pattern}")[-1]

    def until_settled(self) -> Document:
        def is_settled(document: Document) -> bool:
            seqs = {member[name] for member in document["members"] for name in POSITIONS}
            is_healthy = all(member["reachable"] and member["state"] == "" for member in document["members"])
            return is_healthy and len(seqs) == 1

        return self.until(is_settled, "all members report the same position")


def events(document: Document, pattern: str) -> list[Document]:
    return [event for event in document["events"] if re.match(pattern, event["text"])]


def watched(cluster: Cluster) -> tuple[Viewer, str, str, str]:
    """Start three members. Return a viewer at a follower, that follower, the leader and the other follower."""
    started(cluster)
    here = cluster.followers()[0]
    viewer = Viewer(cluster, here)
    cluster.restart(here)
    viewer.until_settled()
    leader = cluster.wait_for_leader()
    return viewer, here, leader, next(id for id in cluster.ids if id not in (here, leader))


def seqs_on_disk(cluster: Cluster, id: str) -> list[int]:
    command = [*program("kvnode"), "inspect-log", str(cluster.data(id)), "--json"]
    done = subprocess.run(command, cwd=ROOT, env=node_environment(), capture_output=True, text=True, check=True)
    return [json.loads(line)["seq"] for line in done.stdout.splitlines()]


def test_a_follower_shows_a_member_fall_behind_and_fetch_what_it_missed(make_cluster: MakeCluster) -> None:
    cluster = make_cluster("ABC", {"log_level": "error"})
    viewer, here, leader, other = watched(cluster)
    client = cluster.client(leader)
    client.set("secret-key", "secret-value")
    cluster.wait_until_equal()
    before = viewer.until(lambda document: document[other]["keys"] == 1, "the write is reported")
    assert [member["id"] for member in before["members"]] == ["A", "B", "C"]
    assert (before["node"], before["leader"], before["why_no_writes"]) == (here, leader, "")
    assert (before[leader]["role"], before[other]["role"]) == ("leader", "follower")
    assert before[other]["address"] == f"{cluster.host}:{cluster.client_ports[other]}"
    assert not [name for member in before["members"] for name, value in member.items() if value is None]

    cluster.kill(other)
    had = seqs_on_disk(cluster, other)[-1]
    for number in range(40):
        client.set(f"secret{number}", "secret-value")
    down = viewer.until(lambda document: document[leader]["commit_seq"] == had + 40, "the leader goes on")
    assert (down[other]["reachable"], down[other]["role"], down[other]["durable_seq"]) == (False, None, had)

    cluster.start(other)
    fetched = viewer.event(rf"{other} fetched 40 entries \(seq {had + 1} to {had + 40}\) from {leader}: [\d,]+ bytes")
    assert (fetched["kind"], fetched["from_seq"], fetched["to_seq"]) == ("catch-up", had + 1, had + 40)
    after = viewer.until_settled()
    assert after[other]["run_id"] != before[other]["run_id"]
    assert after[other]["catch_up_entries_received"] == 40
    story = [event["text"] for event in after["events"] if event["member"] == other]
    assert story.index(f"{other} replayed its log up to seq {had}.") < story.index(fetched["text"])
    assert len(events(after, f"{other} started")) == 2
    assert events(after, f"{leader} is connected to {other} again")
    assert len({event["id"] for event in after["events"]}) == len(after["events"])
    assert [event["time_ms"] for event in after["events"]] == sorted(event["time_ms"] for event in after["events"])
    assert "secret" not in json.dumps(after)

    cluster.kill(leader)
    viewer.event(rf"[{here}{other}] was elected leader in term (?!{after['term']}\.)")
    last = viewer.until(lambda document: document["leader"] in (here, other), "there is a new leader")
    assert (last[leader]["reachable"], last[leader]["commit_seq"]) == (False, had + 40)
    assert events(last, f"{leader} was elected leader")


def test_a_single_member_shows_itself(make_cluster: MakeCluster) -> None:
    cluster = make_cluster("A")
    viewer = Viewer(cluster, "A")
    started(cluster).client("A").set("k", "v")
    document = viewer.until(lambda document: document["A"]["keys"] == 1, "the write is shown")
    assert document["A"]["role"] == "leader"
    assert document["A"]["commits"] == cluster.info("A")["commits"] > 0
    assert events(document, "A has an empty log")
    assert events(document, "A was elected leader in term 1")


@pytest.mark.slow
def test_the_fetched_range_is_exact_while_clients_write(make_cluster: MakeCluster) -> None:
    cluster = make_cluster("ABC")
    viewer, _, leader, other = watched(cluster)
    with load(cluster, "key", leader, clients=2, pause_ms=2) as writers:
        writers.wait_for(100)
        cluster.kill(other)
        had = seqs_on_disk(cluster, other)[-1]
        writers.wait_for(300)
        cluster.start(other)
        fetched = viewer.event(rf"{other} fetched .*\(seq {had + 1} to")
        writers.wait_for(100)
    document = viewer.until_settled()
    count = fetched["to_seq"] - had
    assert f"fetched {count:,} entries" in fetched["text"]
    assert document[other]["catch_up_entries_received"] == count >= 300
    assert events(document, f"{other} replayed")[-1]["to_seq"] == had
    assert events(document, f"{other} fetched")[-1] == fetched


@pytest.mark.slow
def test_a_suspended_member_is_unreachable_and_responses_stay_in_order(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    viewer, _, _, other = watched(cluster)
    before = viewer.get()
    cluster.send_signal(other, signal.SIGSTOP)
    frozen = viewer.until(lambda document: not document[other]["reachable"], "it is unreachable")
    assert frozen[other]["applied_seq"] == before[other]["applied_seq"]
    with Wire(viewer.address, 10) as connection:
        connection.socket.sendall(b"GET /status HTTP/1.1\r\nHost: localhost\r\n\r\nGET /healthz HTTP/1.0\r\n\r\n")
        replies = connection.socket.makefile("rb").read()
    assert replies.index(b'"members"') < replies.index(b'"alive"')
    cluster.send_signal(other, signal.SIGCONT)
    viewer.until_settled()


@pytest.mark.slow
def test_five_members_and_a_fetched_checkpoint(make_cluster: MakeCluster) -> None:
    cluster = make_cluster("ABCDE", CHECKPOINTING)
    viewer = Viewer(cluster, "A")
    started(cluster)
    assert [member["id"] for member in viewer.until_settled()["members"]] == list("ABCDE")
    cluster.kill("E")
    cluster.wipe("E")
    with load(cluster, "key", "A", value_bytes=5000) as writers:
        eventually(lambda: all(cluster.info(id)["oldest_seq"] > 1 for id in "ABCD"), "the logs are compacted")
        writers.stop()
    cluster.start("E")
    fetched = viewer.event(r"E fetched the checkpoint at seq \d+ from [A-D]")
    replayed = viewer.event("E replayed")
    assert replayed["to_seq"] == fetched["to_seq"]
    assert replayed["id"].split("-")[1] == fetched["id"].split("-")[1], "The timeline outlives the reopening."
    viewer.event("B wrote a checkpoint")


@pytest.mark.slow
def test_a_repair_at_startup_is_on_the_timeline(make_cluster: MakeCluster) -> None:
    cluster = make_cluster("ABC", {"segment_bytes": "64KiB"})
    viewer, _, leader, other = watched(cluster)
    for number in range(40):
        cluster.client(leader).set(f"key{number}", "v" * 5000)
    cluster.wait_until_equal()
    cluster.stop(other)
    with min(cluster.data(other).glob("*.log")).open("r+b") as segment:
        segment.seek(20_000)
        segment.write(b"corrupt")
    cluster.start(other)
    repaired = viewer.event(rf"{other} repaired its log with \d+ entr\w+ from [ABC]")
    assert viewer.event(f"{other} found corruption")["time_ms"] <= repaired["time_ms"]


@pytest.mark.slow
def test_a_member_of_release_0_2_0_is_shown_as_the_leader_sees_it(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    cluster.environments["C"] = release_environment("0.2.0")
    viewers = {id: Viewer(cluster, id) for id in "AB"}
    started(cluster)
    if cluster.wait_for_leader() == "C":
        cluster.stop("C")
        eventually(lambda: cluster.maybe_leader() in viewers, "A or B is the leader")
        cluster.start("C")
    cluster.client("A").set("k", "v")
    cluster.wait_until_equal()
    seq = cluster.info("C")["durable_seq"]
    for viewer in viewers.values():
        old = viewer.until(lambda document: document["C"]["durable_seq"] == seq, "its match seq is shown")["C"]
        assert (old["reachable"], old["role"], old["applied_seq"], old["run_id"]) == (True, "follower", None, None)
    cluster.send_signal("C", signal.SIGSTOP)
    for viewer in viewers.values():
        old = viewer.until(lambda document: not document["C"]["reachable"], "it is unreachable")["C"]
        assert old["durable_seq"] == seq
    assert links_dropped(cluster.log_text("C")) == 0
