"""Tests status reports and the timeline: what is sent to whom, and what the asking node makes of it."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from kvnode import log_events
from kvnode.access.state import Access
from kvnode.net.frames import FrameError
from kvnode.node import events as ev
from kvnode.node.monitoring.reports import sentences
from kvnode.node.monitoring.reports.timeline import EVENTS_PER_KIND, Timeline
from kvnode.node.peers import wire
from kvnode.node.peers.compatibility import PeerInfo
from kvnode.node.protocol.relay import RelayRequest
from kvnode.node.protocol.reports import EVENTS_MAX, TEXT_CHARS_MAX, StatusQuery, StatusReport
from kvnode.runtime.connections import Hub
from kvnode.runtime.http import status
from kvnode.runtime.http.status_peer import QUERIES_PER_ROUND_MAX, PeerStatus
from kvnode.runtime.http.survey import NO_LOGIN
from tests.support.small_cluster import Cluster, led_by


class LoopWithoutTimers(asyncio.SelectorEventLoop):
    """A real timer could fire on a busy machine, although no virtual time has passed."""

    def call_at(self, when, callback, *args, context=None):
        return asyncio.TimerHandle(when, callback, args, self, context)


class Viewer:
    """Runs the ClusterStatus of the node `id` on the cluster's virtual time."""

    def __init__(self, cluster: Cluster, id: str) -> None:
        self.cluster = cluster
        node = cluster[id]
        hub = SimpleNamespace(
            config=node.config, node=node, timeline=node.reporter.timeline, post=cluster.hosts[id].post
        )
        hub.access = Access()
        hub.running_node = lambda: Hub.running_node(hub)
        self.hub: Any = hub
        self.status = status.ClusterStatus(self.hub)
        cluster.hosts[id].on_report = self.status.on_report

    def refresh(self) -> asyncio.Future[None] | None:
        async def refresh() -> asyncio.Future[None] | None:
            return self.status.refresh(NO_LOGIN)

        with asyncio.Runner(loop_factory=LoopWithoutTimers) as runner:
            return runner.run(refresh())

    def get(self) -> dict[str, Any]:
        """Run one round of queries. Return the document, with its members also listed under their ids."""
        self.cluster.run(status.ROUND_MS)
        answered = self.refresh()
        self.cluster.settle()
        self.status._end_wait(answered)  # A timer does this in a real node.
        document: dict[str, Any] = self.status.document(None, NO_LOGIN)
        return document | {member["id"]: member for member in document["members"]}


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    cluster = led_by("A")
    monkeypatch.setattr(status, "_now_ms", lambda: cluster.now_ms)
    return cluster


def texts(document: dict[str, Any], member: str) -> list[str]:
    return [event["text"] for event in document["events"] if event["member"] == member]


def test_status_queries_are_sent_only_on_demand_and_are_shared(cluster: Cluster) -> None:
    viewer = Viewer(cluster, "B")
    cluster.hold("B>C")
    cluster.run(2000)
    assert not cluster.messages("B>C", StatusQuery)
    assert len({viewer.refresh() for _ in range(10)}) == 1
    cluster.settle()
    assert len(cluster.messages("B>C", StatusQuery)) == 1


def test_info_is_asked_only_on_demand_and_once_a_second(cluster: Cluster) -> None:
    viewer = Viewer(cluster, "B")
    cluster.hold_link(cluster.links["B", "C", wire.DATA])
    cluster.run(2000)
    assert not cluster.messages("B>C", RelayRequest)
    documents = [viewer.get() for _ in range(10)]
    cluster.run(2000)
    assert len(cluster.messages("B>C", RelayRequest)) == 2
    assert {(each["A"]["resources"]["disk_full"], each["C"]["resources"]["disk_full"]) for each in documents} == {
        (0, None)
    }


def test_below_version_4_a_node_shows_only_its_own_resources_and_warnings(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = led_by("A", cluster_version_max=3)
    monkeypatch.setattr(status, "_now_ms", lambda: cluster.now_ms)
    document = Viewer(cluster, "B").get()
    assert [document[id]["resources"]["disk_full"] for id in "ABC"] == [None, 0, None]
    assert "kvnode upgrade finish" in document["warnings"][-1]


def test_the_wait_ends_when_all_peers_have_answered(cluster: Cluster) -> None:
    cluster.hold("C>B")
    answered = Viewer(cluster, "B").refresh()
    cluster.settle()
    assert answered is not None
    assert not answered.done()
    cluster.heal()
    assert answered.done()


def test_a_report_does_not_wait_behind_records(cluster: Cluster) -> None:
    cluster.hold_link(cluster.links["A", "B", wire.DATA])
    assert cluster.client("A").ask("SET k v") == b"OK"
    document = Viewer(cluster, "B").get()
    assert document["A"]["commit_seq"] == document["C"]["durable_seq"] == document["B"]["last_seq"] + 1


@pytest.mark.parametrize("older", ["handshake", "welcome"])
def test_neither_message_is_sent_to_an_older_member(cluster: Cluster, older: str) -> None:
    links = cluster["B"].peers.links
    if older == "handshake":
        links.versions["C"] = 1
        links.compatibility.cluster_version = lambda: 1  # At a later version, an older member is refused.
    else:
        links.dialed["C", wire.CONTROL].info = PeerInfo(supported=1)
    cluster.hold("B>C")
    cluster.inject("C", "B", StatusQuery(1, "", 0))
    old = Viewer(cluster, "B").get()["C"]
    assert not cluster.messages("B>C", StatusQuery) + cluster.messages("B>C", StatusReport)
    assert (old["reachable"], old["durable_seq"], old["applied_seq"]) == (True, cluster["C"].raft.durable_seq, None)


def test_a_silent_member_turns_unreachable_and_keeps_its_positions(cluster: Cluster) -> None:
    viewer = Viewer(cluster, "B")
    before = viewer.get()["C"]
    cluster.hold("C")
    assert cluster.client("A").ask("SET k v") == b"OK"
    silent = [viewer.get()["C"] for _ in range(10)][-1]
    assert (before["reachable"], silent["reachable"], silent["role"]) == (True, False, None)
    assert silent["applied_seq"] == before["applied_seq"]
    assert len(cluster.messages("B>C", StatusQuery)) == 2, "It is asked only once per second."


def test_only_the_latest_of_the_queries_that_have_piled_up_is_answered(cluster: Cluster) -> None:
    link, host = cluster.links["B", "C", wire.CONTROL], cluster.hosts["C"]
    cluster.hold("C>B")
    host.post(ev.LINK_BYTES, link.ids[host], b"".join(wire.encode(StatusQuery(n, "", 0)) for n in range(100)))
    cluster.settle()
    assert [report.token for report in cluster.messages("C>B", StatusReport)] == [99]


def test_loading_node_shows_the_last_known_status(cluster: Cluster) -> None:
    viewer = Viewer(cluster, "B")
    before = viewer.get()
    viewer.hub.node = None
    loading = viewer.get()
    assert (loading["leader"], loading["B"]["state"], loading["B"]["last_seq"]) == (None, "loading", None)
    assert (loading["A"]["reachable"], loading["A"]["last_seq"]) == (False, before["A"]["last_seq"])
    assert texts(loading, "A") == texts(before, "A")


def test_events_are_sent_once_and_those_of_earlier_runs_are_kept(cluster: Cluster) -> None:
    viewer = Viewer(cluster, "B")
    cluster["C"].reporter.timeline.record(cluster.now_ms, "stopping", {})
    first = texts(viewer.get(), "C")
    assert first[1:] == ["C began to shut down."]
    cluster.hold("C>B")
    viewer.get()
    assert [report.events for report in cluster.messages("C>B", StatusReport)] == [[]]
    cluster.heal()
    cluster["C"].reporter.timeline = Timeline("C", "second run", cluster.now_ms)
    assert texts(viewer.get(), "C") == [*first, first[0]]


def test_the_time_of_an_event_does_not_depend_on_the_clocks_of_its_member(cluster: Cluster) -> None:
    host = cluster.hosts["C"]
    cluster.crash("C")
    host.wall_offset_ms, host.monotonic_offset_ms = 3_600_000, 77_000
    cluster.start("C")
    cluster["B"].reporter.timeline.record(cluster.now_ms, "stopping", {})
    cluster.run(500)
    times = {event["text"][:9]: event["time_ms"] for event in Viewer(cluster, "B").get()["events"]}
    assert times["C started"] == times["B began t"]


def test_a_full_timeline_arrives_in_frames_that_the_control_channel_accepts(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = led_by("A", "ABCDEFG")
    monkeypatch.setattr(status, "_now_ms", lambda: cluster.now_ms)
    timeline = cluster["A"].reporter.timeline
    for number in range(10):
        for event in sentences.SENTENCES:
            fields = {"member": "m" * 64, "from_members": "é" * 400, "entries": 2**62, "to_seq": 2**62 + number}
            timeline.record(cluster.now_ms, event, fields)
    viewer = Viewer(cluster, "B")
    viewer.get()
    assert texts(viewer.get(), "A") == [event.text for event in timeline.events.all()]
    assert len(timeline.events.all()) == EVENTS_PER_KIND * len(sentences.KINDS)
    assert not [event for _, event, _ in cluster.hosts["B"].log_events if event == "link dropped"]


def test_a_peer_that_always_has_more_events_is_not_asked_forever(cluster: Cluster) -> None:
    peer, report = PeerStatus(), replace(cluster["A"].reporter.report(), has_more_events=True)
    query, count = peer.begin_round(0), 0
    while query is not None and count < 100:
        query, count = peer.on_report(0, replace(report, token=query.token)), count + 1
    assert count == QUERIES_PER_ROUND_MAX


def test_a_report_that_is_late_or_was_not_requested_is_ignored(cluster: Cluster) -> None:
    peer, report = PeerStatus(), cluster["A"].reporter.report(token=1)
    peer.on_report(0, report)
    peer.begin_round(0)
    peer.on_report(0, replace(report, token=2))
    peer.on_report(60_000, report)
    assert peer.report is None


EVENT = [1, 0, "start", "A started.", 0, 0]


def decoded(report: StatusReport, **changes: Any) -> Any:
    return wire.decode(wire.encode(replace(report, **changes))[4:])


@pytest.mark.parametrize(
    "changes",
    [
        {"events": [EVENT] * (EVENTS_MAX + 1)},
        {"events": [EVENT[:5]]},
        {"events": [[0, *EVENT[1:]]]},
        {"events": [[1, 2**48, *EVENT[2:]]]},
        {"events": [[1, 0, "start", "x" * (TEXT_CHARS_MAX + 1), 0, 0]]},
        {"events": [[1, 0, "start", "\x1b[2J", 0, 0]]},
        {"state": "x" * 101},
        {"role": "two\nlines"},
    ],
)
def test_a_report_is_bounded(cluster: Cluster, changes: dict[str, Any]) -> None:
    with pytest.raises(FrameError, match="StatusReport"):
        decoded(cluster["A"].reporter.report(), **changes)


def test_event_fields_from_a_later_release_are_ignored(cluster: Cluster) -> None:
    peer = PeerStatus()
    peer.begin_round(0)
    events = [[*EVENT, "more"], [2, 0, "new kind", "text", 0, 0]]
    peer.on_report(0, decoded(cluster["A"].reporter.report(token=1), events=events))
    assert [event.text for event in peer.events.all()] == ["A started."]


def test_a_peers_losses_and_its_first_cluster_version_are_tagged(cluster: Cluster) -> None:
    timeline = cluster["A"].reporter.timeline
    timeline.record(cluster.now_ms, log_events.LOG_REPLAYED, {"last_seq": 0})
    for event in log_events.VERSION_RAISED, log_events.VERSION_RAISED, log_events.MEMBER_LOST, log_events.QUORUM_LOST:
        timeline.record(cluster.now_ms, event, {})
    tags = [event["tag"] for event in Viewer(cluster, "B").get()["events"] if event["member"] == "A"]
    assert tags[-4:] == ["setup", None, "loss", "loss"]


def test_frequent_events_do_not_displace_an_election() -> None:
    timeline = Timeline("A", "run", 0)
    timeline.record(1, "leadership won", {"term": 2})
    for number in range(1000):
        timeline.record(2, "checkpoint made", {"seq": number})
        timeline.record(2, log_events.MEMBER_LOST, {"member": "B"})
    found = [event.text for event in timeline.events.all()]
    assert found[1] == "A was elected leader in term 2."
    assert len(found) == 2 + 2 * EVENTS_PER_KIND


def test_no_sentence_quotes_a_free_text_field() -> None:
    fields = dict.fromkeys(("reason", "what", "why", "answer", "verdict", "directory", "address"), "secret")
    for event in sentences.SENTENCES:
        described = sentences.describe("A", event, {**fields, "entries": 2})
        assert described is not None
        assert "secret" not in described[1]


def test_the_document_follows_the_members(cluster: Cluster) -> None:
    viewer = Viewer(cluster, "B")
    cluster.add_member("D")
    assert viewer.get()["D"]["role"] == "follower"
    late = cluster["C"].reporter.report()
    cluster.remove_member("C")
    cluster.ask_to_add("E")
    document = viewer.get()
    assert {each["id"]: each["is_learner"] for each in document["members"]} == {id: id == "E" for id in "ABDE"}
    assert "C" in {event["member"] for event in document["events"]}
    cluster["B"].reporter.on_report("C", late)


def test_the_positions_in_a_report_are_not_given_to_other_members(cluster: Cluster) -> None:
    cluster.add_member("D")
    before = cluster["A"].reporter.report()
    cluster.hold("A>B")
    cluster.remove_member("C")
    cluster.ask_to_add("E")
    after = cluster["A"].reporter.report()
    assert len(before.match_seqs) == len(after.match_seqs)
    assert [status._has_same_members(cluster["B"].raft, report) for report in (before, after)] == [True, False]
    assert [status._has_same_members(cluster["D"].raft, report) for report in (before, after)] == [False, True]
