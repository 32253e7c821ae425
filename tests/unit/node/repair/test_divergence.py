"""Tests that checksums detect a diverged log, and that the node resyncs if a quorum agrees on a different log.

A forged log has one changed record. All later records are rebuilt so that the checksum chain remains valid.
"""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from kvnode.log.record import Record, encode
from kvnode.node.disk_ops import SaveVoter, TruncateDivergedLog
from kvnode.node.protocol.repair import CompareAnswer, CompareQuestion, Resync
from kvnode.node.repair.divergence import DivergenceDetector
from kvnode.raft import messages as m
from tests.support.forms import size
from tests.support.node.forged_records import forged
from tests.support.small_cluster import Cluster, Host, led_by

MANY = 5000


def forge(cluster: Cluster, member: str, seq: int, value: str = "forged") -> None:
    """Change the entry at `seq` in the log of a stopped member."""
    host = cluster.hosts[member]
    assert 0 < seq <= host.records[-1].last_seq
    host.records = forged(host.records, seq, value)


def errors(host: Host, event: str = "histories differ") -> list[dict[str, Any]]:
    assert {level for level, name, _ in host.log_events if name == event} <= {"error"}
    return host.logged(event)


def has_resynced(cluster: Cluster, member: str) -> bool:
    return bool(errors(cluster.hosts[member], "set aside: this log is not the cluster's"))


def agree(cluster: Cluster, *members: str) -> bool:
    """Return whether the members are all voters, and have stored and applied the same records."""
    logs = [cluster.hosts[member].raws for member in members]
    return all(
        log == logs[0]
        and cluster[member].raft.may_vote
        and not cluster.hosts[member].log.identity.set_aside
        and cluster[member].applier.applied_seq == cluster.hosts[member].log.last_seq
        for member, log in zip(members, logs, strict=True)
    )


def cluster_of(count: int, ids: str = "ABC", **settings: Any) -> Cluster:
    """Return a stopped cluster whose members have the same `count` records, each with one SET."""
    cluster = Cluster(ids, down=ids, **settings)
    records: list[Record] = []
    for seq in range(1, count + 1):
        prev = records[-1].checksum if records else 0
        records.append(encode(prev, seq, 1, 1_700_000_000_000 + seq, seq - 1, [["SET", b"k", b"%d" % seq]]))
    for host in cluster.hosts.values():
        host.records = records
    return cluster


# Deciding which member has diverged


def test_diverged_follower_resyncs() -> None:
    cluster = led_by("A")
    client = cluster.client("A")
    for number in range(9):
        client.ask(f"SET k {number}")
    cluster.crash("C")
    forge(cluster, "C", 4)
    cluster.start("C")
    cluster.run(1000)
    (error,) = errors(cluster.hosts["A"])
    assert (error["member"], error["seq"], error["record_ends_at"]) == ("C", 4, 4)
    assert error["verdict"] == "C has diverged from the quorum (A, B) and will resync automatically"
    assert len(set(error["checksums"].split())) == 3
    (resync,) = errors(cluster.hosts["C"], "set aside: this log is not the cluster's")
    assert resync == {"after_seq": 3, "reason": "the log has diverged from the quorum (A, B) at seq 4"}
    assert agree(cluster, "A", "B", "C")
    assert cluster.local("C", "k") == b"8"
    assert cluster.leaders == ["A"]
    client.ask("SET k last")
    cluster.run(10)
    assert cluster.local("C", "k") == b"last"


def test_diverged_leader_steps_down_and_resyncs() -> None:
    cluster = cluster_of(20)
    forge(cluster, "A", 7)
    cluster.start("A", "B", "C")
    cluster.elect("A")
    cluster.run(3000)
    (error,) = errors(cluster.hosts["A"])
    assert error["verdict"] == "leader A has diverged from the quorum (B, C) and will resync automatically"
    assert error["seq"] == 7
    assert not has_resynced(cluster, "B")
    assert not has_resynced(cluster, "C")
    assert not cluster.hosts["A"].logged("handing over leadership")
    assert len(cluster.leaders) == 1
    assert agree(cluster, "A", "B", "C")
    assert cluster.local("A", "k") == b"20"


@pytest.mark.parametrize("wrong", ["A", "C"])
def test_nothing_is_truncated_until_a_quorum_agrees(wrong: str) -> None:
    cluster = cluster_of(20)
    forge(cluster, wrong, 7)
    before = {member: cluster.hosts[member].raws for member in "AC"}
    cluster.start("A", "C")
    cluster.elect("A")
    cluster.run(20_000)
    assert not has_resynced(cluster, "A")
    assert not has_resynced(cluster, "C")
    assert cluster.leaders == ["A"]
    assert cluster.hosts["C"].raws == before["C"]
    assert cluster.hosts["A"].raws[:20] == before["A"]
    (error,) = errors(cluster.hosts["A"])
    assert error["seq"] == 7
    assert error["verdict"] == (
        "no quorum agrees on one log, so nothing is truncated; unreachable or non-voting members: B"
        " (see docs/guide/TROUBLESHOOTING.md)"
    )
    cluster.run(60_000)
    assert len(errors(cluster.hosts["A"])) == 2  # The error is repeated at a low rate.

    cluster.start("B")
    cluster.run(3000)
    assert has_resynced(cluster, wrong)
    assert not has_resynced(cluster, {"A": "C", "C": "A"}[wrong])
    assert agree(cluster, "A", "B", "C")
    assert cluster.local("B", "k") == b"20"


def test_nothing_is_truncated_when_all_three_logs_differ() -> None:
    cluster = cluster_of(20)
    forge(cluster, "A", 7, "one")
    forge(cluster, "B", 7, "other")
    cluster.start("A", "B", "C")
    cluster.elect("A")
    cluster.run(10_000)
    assert not any(has_resynced(cluster, member) for member in "ABC")
    assert {error["member"] for error in errors(cluster.hosts["A"])} == {"B", "C"}
    assert all("no quorum agrees on one log" in error["verdict"] for error in errors(cluster.hosts["A"]))
    assert {cluster.hosts[member].log.last_seq for member in "BC"} == {20}


def test_two_diverged_followers_of_five_both_resync() -> None:
    cluster = cluster_of(20, "ABCDE")
    forge(cluster, "D", 7)
    forge(cluster, "E", 12)
    cluster.start(*"ABCDE")
    cluster.elect("A")
    cluster.run(3000)
    assert {(error["member"], error["seq"]) for error in errors(cluster.hosts["A"])} == {("D", 7), ("E", 12)}
    assert agree(cluster, *"ABCDE")
    assert [has_resynced(cluster, member) for member in "ABCDE"] == [False, False, False, True, True]


def test_leader_and_follower_with_different_divergences_both_resync() -> None:
    cluster = cluster_of(20, "ABCDE")
    forge(cluster, "A", 7)
    forge(cluster, "E", 12)
    cluster.start(*"ABCDE")
    cluster.elect("A")
    cluster.run(5000)
    assert agree(cluster, *"ABCDE")
    assert [has_resynced(cluster, member) for member in "ABCDE"] == [True, False, False, False, True]


def test_divergence_between_two_nodes_is_reported_but_not_resolved() -> None:
    cluster = cluster_of(5, "AB")
    forge(cluster, "B", 2)
    cluster.start("A", "B")
    cluster.elect("A")
    cluster.run(5000)
    assert [error["verdict"] for error in errors(cluster.hosts["A"])] == [
        "no quorum agrees on one log, so nothing is truncated; unreachable or non-voting members: none"
        " (see docs/guide/TROUBLESHOOTING.md)"
    ]
    assert cluster.hosts["B"].log.last_seq == 5


# Finding the divergence point


@pytest.mark.parametrize("wrong", ["A", "C"])
@pytest.mark.parametrize("seq", size([2500], [1, 2, 2500, MANY - 1, MANY]))
def test_divergence_point_is_found_in_one_round_trip(wrong: str, seq: int) -> None:
    """The result is exact near the end of the log. Further back, more records before the point are truncated."""
    cluster = cluster_of(MANY)
    forge(cluster, wrong, seq)
    cluster.start("A", "B", "C")
    cluster.elect("A")
    detector = cluster["A"].repair.divergence_detector
    asked = 0
    for _ in range(100):
        before = detector._nonce
        cluster.run(10)
        asked += detector._nonce - before
        if cluster["A"].repair.divergence_detector is not detector or has_resynced(cluster, wrong):
            break
    assert has_resynced(cluster, wrong)
    (reported,) = {error["seq"] for error in errors(cluster.hosts["A"])}
    assert seq - (MANY - seq) - 1 <= reported <= seq
    assert asked <= (2 if wrong == "A" else 1)
    cluster.run(4000)
    assert agree(cluster, "A", "B", "C")


def test_divergence_is_reported_at_record_boundaries() -> None:
    cluster = led_by("A")
    client = cluster.client("A")
    cluster.stop_disk("A", "B", "C")
    client.send("SET a 1", *(["SET k 1"] * 10))
    client.send(*(["SET k 2"] * 10))
    cluster.start_disk("A", "B", "C")
    cluster.run(10)
    ends = [record.last_seq for record in cluster.hosts["C"].records]
    place = next(record for record in cluster.hosts["C"].records if len(record.entries) > 5)
    cluster.crash("C")
    forge(cluster, "C", place.last_seq - 1)
    cluster.start("C")
    cluster.run(1000)
    (error,) = errors(cluster.hosts["A"])
    assert (error["seq"], error["record_ends_at"]) == (place.first_seq, place.last_seq)
    assert place.last_seq in ends
    assert agree(cluster, "A", "B", "C")


def test_different_record_boundaries_count_as_divergence() -> None:
    """Some members have one record where the others have two with the same entries."""
    cluster = cluster_of(10)
    records = cluster.hosts["C"].records
    first, second = records[3:5]
    joined = encode(records[2].checksum, 4, 1, first.time_ms, 3, [*first.entries, *second.entries])
    made = [*records[:3], joined]
    for record in records[5:]:
        fields = (record.first_seq, record.term, record.time_ms, record.commit_seq, record.entries)
        made.append(encode(made[-1].checksum, *fields))
    for joined_at in ("C", "A", "AB", "BC"):
        cluster = cluster_of(10)
        for member in joined_at:
            cluster.hosts[member].records = made
        cluster.start("A", "B", "C")
        cluster.elect("A")
        cluster.run(4000)
        assert [has_resynced(cluster, member) for member in "ABC"] == [
            (member in joined_at) == (len(joined_at) == 1) for member in "ABC"
        ]
        assert errors(cluster.hosts["A"])[0]["seq"] == 4
        assert agree(cluster, "A", "B", "C")


def test_lagging_member_with_the_divergent_seq_counts_toward_the_quorum() -> None:
    """The member does not need the later record at which the mismatch was detected."""
    cluster = led_by("A")
    client = cluster.client("A")
    for number in range(5):
        client.ask(f"SET k {number}")
    cluster.hold_link(cluster.links["A", "B", "data"])
    for number in range(5):
        client.ask(f"SET k {number}")
    cluster.crash("C")
    forge(cluster, "C", 3)
    cluster.start("C")
    cluster.run(1000)
    assert cluster["B"].raft.index.last_seq == 6
    assert has_resynced(cluster, "C")
    assert cluster.hosts["C"].log.last_seq == 11
    cluster.heal()
    cluster.run(1000)
    assert agree(cluster, "A", "B", "C")


def test_conflicting_uncommitted_suffix_is_not_a_divergence() -> None:
    cluster = led_by("A")
    cluster.partition("A")
    cluster.client("A").send("SET k lost")
    cluster.settle()
    cluster.elect("B")
    cluster.client("B").ask("SET k kept")
    cluster.heal()
    cluster.run(3000)
    assert agree(cluster, "A", "B", "C")
    assert cluster.hosts["A"].logged("conflicting suffix cut")
    assert not any(errors(host) for host in cluster.hosts.values())


def test_lagging_member_is_not_diverged() -> None:
    cluster = led_by("A")
    cluster.crash("C")
    for number in range(5):
        cluster.client("A").ask(f"SET k {number}")
    cluster.start("C")
    cluster.run(1000)
    assert agree(cluster, "A", "B", "C")
    assert not errors(cluster.hosts["A"])


# Detecting a divergence


def test_heartbeat_checksum_reveals_a_divergence() -> None:
    """The follower is up to date, so the leader does not probe its position."""
    cluster = led_by("A")
    cluster.client("A").ask("SET k 1")
    cluster.run(200)
    index = cluster["C"].raft.index
    index._checksums[-1] ^= 1
    index.last_checksum ^= 1
    cluster.run(101)
    assert errors(cluster.hosts["A"])[0]["seq"] == 2
    cluster.run(1000)
    assert has_resynced(cluster, "C")
    assert agree(cluster, "A", "B", "C")


def test_false_divergence_report_is_cleared() -> None:
    """After a stale or wrong LogPosition, the leader compares checksums and resumes replication."""
    cluster = led_by("A")
    cluster.client("A").ask("SET k 1")
    cluster.inject("C", "A", m.LogPosition(1, 2, 1, 12345, True))
    cluster.settle()
    assert not errors(cluster.hosts["A"])
    assert not cluster["A"].repair.divergence_detector._differences
    cluster.client("A").ask("SET k 2")
    cluster.run(200)
    assert agree(cluster, "A", "B", "C")


def test_member_that_lacks_the_record_is_not_diverged() -> None:
    """The position that the member reported may be from before a restart."""
    cluster = led_by("A")
    cluster.hold_link(cluster.links["A", "C", "data"])
    cluster.client("A").ask("SET k 1")
    cluster.inject("C", "A", m.LogPosition(1, 2, 1, 12345, True))
    cluster.run(1000)
    assert cluster["C"].raft.index.last_seq == 1
    assert not errors(cluster.hosts["A"])
    assert not cluster["A"].repair.divergence_detector._differences


def test_divergence_is_cleared_when_its_member_goes_down() -> None:
    cluster = cluster_of(5, "ABCDE")
    forge(cluster, "C", 2)
    forge(cluster, "D", 2, "other")  # No quorum agrees on one log.
    cluster.start("A", "B", "C", "D")
    cluster.elect("A")
    cluster.run(5000)
    difference = cluster["A"].repair.divergence_detector._differences["C"]
    assert cluster["A"].repair.divergence_detector.told() == "C@2,D@2"
    assert b"histories_differ:C@2" in cluster.client("A").ask("INFO raft")
    cluster.run(5000)
    assert cluster["A"].repair.divergence_detector._differences["C"] is difference
    cluster.crash("C")
    cluster.run(4000)
    assert cluster.leaders == ["A"]
    assert cluster["A"].repair.divergence_detector.told() == "D@2"


def test_divergences_are_cleared_when_the_leader_steps_down() -> None:
    cluster = cluster_of(5)
    forge(cluster, "C", 2)
    cluster.start("A", "C")
    cluster.elect("A")
    cluster.run(1000)
    assert cluster["A"].repair.divergence_detector.told() == "C@2"
    cluster.partition("A")
    cluster.run(1500)
    assert cluster.leaders == []
    assert not cluster["A"].repair.divergence_detector._differences


def test_leader_requests_a_resync_only_after_committing_in_its_term() -> None:
    """Safety: Until then, the leader's records are not known to be durable on a quorum."""
    cluster = cluster_of(20)
    forge(cluster, "C", 7)
    cluster.start("A", "B", "C")
    link = cluster.links["A", "B", "data"]
    cluster.hold_link(link)
    cluster.elect("A")
    cluster.run(3000)
    (error,) = errors(cluster.hosts["A"])
    assert error["verdict"] == "C has diverged from the quorum (A, B); waiting for a commit"
    assert not has_resynced(cluster, "C")
    assert cluster.hosts["C"].log.last_seq == 20
    cluster.release_link(link)
    cluster.run(2000)
    assert has_resynced(cluster, "C")
    assert agree(cluster, "A", "B", "C")


def comparing_with_c(**settings: Any) -> tuple[Cluster, DivergenceDetector]:
    """Return a cluster in which A has sent a compare request to C, whose replies are delayed."""
    cluster = cluster_of(20, **settings)
    forge(cluster, "C", 7)
    cluster.start("A", "B", "C")
    cluster.hold("C>A")
    cluster.campaign("A")
    cluster.run(300)
    assert cluster.leaders == ["A"]
    cluster.release("C>A")
    detector = cluster["A"].repair.divergence_detector
    while not detector._differences:
        assert cluster._step()
    cluster.hold("C>A")
    return cluster, detector


def test_lost_compare_requests_are_retried() -> None:
    cluster, _ = comparing_with_c()
    cluster.release("C>A")
    cluster.lose("A-C")
    cluster.run(4000)
    assert agree(cluster, "A", "B", "C")


def test_resync_requests_are_rate_limited() -> None:
    cluster, detector = comparing_with_c()
    cluster.hold("B>A")
    cluster.release("C>A")
    while "C" not in detector._differences["C"].answers:
        assert cluster._step()
    cluster.hold("A>C")
    cluster.release("B>A")
    cluster.run(900)
    assert len(cluster.messages("A>C", Resync)) == 1


def test_reply_to_a_superseded_compare_request_is_ignored() -> None:
    cluster, detector = comparing_with_c()
    difference = detector._differences["C"]
    late = difference.nonce
    cluster.run(1500)
    assert late != difference.nonce
    detector.on_message("C", CompareAnswer(late, [1] * len(difference.seqs), True))
    assert "C" not in difference.answers


# Resyncing


def with_pending_resync() -> Cluster:
    """Return a cluster in which C has received a resync request, but has not changed its disk yet."""
    cluster = cluster_of(20)
    forge(cluster, "C", 7)
    cluster.start("A", "B", "C")
    cluster.elect("A")
    cluster.stop_disk("C")
    for _ in range(100):
        cluster.run(10)
        if cluster["C"].restart.is_over:
            return cluster
    raise AssertionError("C received no resync request")


def sent_by(cluster: Cluster, member: str) -> int:
    """Count the writes in flight from a member."""
    links = cluster.hosts[member].connections.values()
    return sum(len(queue) for link in links for host, queue in link.in_flight.items() if host.id != member)


def test_resyncing_member_answers_neither_peers_nor_clients() -> None:
    cluster = with_pending_resync()
    host = cluster.hosts["C"]
    assert isinstance(host.ops[-1], TruncateDivergedLog)
    cluster.hold("C>A C>B")
    before = sent_by(cluster, "C")
    term = cluster["A"].raft.term
    client = cluster.client("C")
    client.send("PING", "GET k", "SET k 9")
    last = cluster["A"].raft.index
    for message in (
        m.Heartbeat(term, 0, 99, True, 0),
        m.PreVoteRequest(term + 1, last.last_seq, last.last_term),
        m.VoteRequest(term + 1, last.last_seq, last.last_term, True),
        m.Heartbeat(term + 2, 0, 99, True, 0),
        CompareQuestion(1, term, [1]),
    ):
        cluster.inject("A", "C", message)
    ops = len(host.ops)
    cluster.run(1000)
    assert sent_by(cluster, "C") == before
    assert host.outputs.deadline_ms >= cluster.now_ms + 500  # C waits only for its disk.
    cluster.lose("A-C B-C")
    cluster.run(2000)
    assert sent_by(cluster, "C") == 0
    assert client.take() == []
    assert len(host.ops) == ops
    assert not cluster["C"].raft.may_vote
    assert cluster.client("A").ask("SET k 10") == b"OK"  # A and B keep serving.
    cluster.start_disk("C")
    cluster.settle()
    assert cluster.hosts["C"].life == 2
    cluster.heal()
    cluster.run(2000)
    assert agree(cluster, "A", "B", "C")


def test_messages_in_the_same_turn_as_a_resync_request_get_no_reply() -> None:
    cluster = cluster_of(20)
    cluster.start("A", "B", "C")
    cluster.elect("A")
    cluster.run(200)
    forge_in_memory(cluster, "C")
    cluster.stop_disk("C")
    cluster.hold("A>C C>A")
    term, index = cluster["A"].raft.term, cluster["A"].raft.index
    request = Resync(term, 2, index.checksum_at(2), 20, index.checksum_at(20), "because")
    for message in (
        CompareQuestion(1, term, [1]),
        m.Heartbeat(term, 0, 98, True, 0),
        request,
        m.Heartbeat(term, 0, 99, True, 0),
        m.VoteRequest(term + 1, 99, term, True),
        m.Heartbeat(term + 2, 0, 99, True, 0),
    ):
        cluster.inject("A", "C", message)
    link = cluster.links["A", "C", "control"]
    queue = link.in_flight[cluster.hosts["C"]]
    together = b"".join(queue)
    queue.clear()
    queue.append(together)
    before = sent_by(cluster, "C")
    cluster.release("A>C")
    cluster.settle()
    assert cluster["C"].restart.is_over
    assert sent_by(cluster, "C") == before
    assert [type(op) for op in cluster.hosts["C"].ops] == [TruncateDivergedLog]


def forge_in_memory(cluster: Cluster, member: str) -> None:
    """Change the checksums of the later records in a running member's log index."""
    index = cluster[member].raft.index
    row = len(index._ends) - 1
    assert index._ends[row] == index.last_seq
    for position in range(4, row + 1):
        index._checksums[position] ^= 1
    index.last_checksum ^= 1


def test_resync_drops_votes_and_acknowledgments_that_wait_for_the_disk() -> None:
    cluster = cluster_of(20)
    cluster.start("A", "B", "C")
    cluster.elect("A")
    cluster.run(200)
    cluster.stop_disk("C")
    cluster.client("A").ask("SET k 21")  # C has received the record, but has not stored it.
    cluster.elect("B")  # C also gets a vote request.
    assert [type(op).__name__ for op in cluster.hosts["C"].ops].count("SaveHardState") == 2
    assert cluster["C"].raft.leader == "B"
    forge_in_memory(cluster, "C")
    cluster.hold("C>A C>B")
    before = sent_by(cluster, "C")
    term, index = cluster["B"].raft.term, cluster["B"].raft.index
    cluster.inject("B", "C", Resync(term, 2, index.checksum_at(2), 20, index.checksum_at(20), "because"))
    cluster.settle()
    assert cluster["C"].restart.is_over
    host = cluster.hosts["C"]
    while not isinstance(host.ops[0], TruncateDivergedLog):
        host.run_disk_ops(1)
        cluster.settle()
        assert sent_by(cluster, "C") == before
    assert host.log.hard_state.term == term  # C keeps its hard state, so it cannot vote twice in a term.
    cluster.start_disk("C")
    cluster.heal()
    cluster.run(3000)
    assert agree(cluster, "A", "B", "C")


def test_resyncing_leader_refuses_pending_requests() -> None:
    cluster = cluster_of(20)
    forge(cluster, "A", 7)
    cluster.start("A", "B", "C")
    cluster.elect("A")
    write, read, remote = cluster.client("A"), cluster.client("A"), cluster.client("B")
    write.send("SET k 21", "GET k")
    read.send("GET k")
    remote.send("SET far 1")
    cluster.run(300)
    assert has_resynced(cluster, "A")
    assert [reply.split()[0] for reply in write.replies] == ["-CLUSTERDOWN", "-CLUSTERDOWN"]
    assert [reply.split()[0] for reply in read.replies] == ["-CLUSTERDOWN"]
    assert write.is_closed
    assert read.is_closed
    cluster.run(3000)
    assert remote.replies == [b"OK"]
    assert agree(cluster, "A", "B", "C")


def test_resyncing_leader_reports_unknown_only_for_logged_writes() -> None:
    cluster = led_by("A")
    cluster.client("A").ask("SET k 1")
    cluster.run(200)
    cluster.stop_disk("B", "C")
    logged, batched, remote = cluster.client("A"), cluster.client("A"), cluster.client("B")
    logged.send("SET k 2")
    cluster.settle()
    batched.send("SET k 3", "GET k")
    remote.send("SET far 1")
    cluster.settle()
    assert logged.replies == batched.replies == remote.replies == []
    cluster["A"].raft.index._checksums[1] ^= 1  # This is the last committed record.
    cluster.run(300)
    assert has_resynced(cluster, "A")
    assert [reply.split()[0] for reply in logged.replies] == ["-UNKNOWN"]
    assert [reply.split()[0] for reply in batched.replies] == ["-CLUSTERDOWN", "-CLUSTERDOWN"]
    cluster.start_disk("B", "C")
    cluster.run(3000)
    assert agree(cluster, "A", "B", "C")
    assert cluster.local("A", "k") == b"2"  # B and C had the record and committed it.
    assert remote.replies == [b"OK"]  # A refused the write, so B retried it on the next leader.


def test_resync_survives_a_crash_before_any_disk_change() -> None:
    cluster = with_pending_resync()
    cluster.crash("C")
    assert cluster.hosts["C"].log.identity.may_vote
    cluster.start("C")
    cluster.run(2000)
    assert has_resynced(cluster, "C")
    assert agree(cluster, "A", "B", "C")


def test_resync_survives_a_crash_between_demotion_and_truncation() -> None:
    """The member is a non-voter with its old log. The leader repeats the request, which cannot affect any quorum."""
    cluster = with_pending_resync()
    op = cluster.hosts["C"].ops[-1]
    cluster.crash("C")
    with cluster.hosts["C"].open_log() as log:
        log.truncate_diverged(log.last_seq, op.reason)
    assert len(cluster.hosts["C"].records) == 20
    cluster.start("C")
    assert not cluster["C"].raft.may_vote
    cluster.stop_disk("C")
    cluster.run(1500)
    assert cluster["C"].restart.is_over
    cluster.hold("C>A C>B")
    cluster.run(1000)
    assert sent_by(cluster, "C") == 0  # C does not even request admission.
    cluster.start_disk("C")
    cluster.settle()
    cluster.heal()
    cluster.run(2000)
    assert agree(cluster, "A", "B", "C")


def test_resync_survives_crashes_before_readmission() -> None:
    cluster = with_pending_resync()
    cluster.partition("C>A A>C")  # The leader cannot reach C.
    cluster.start_disk("C")
    cluster.settle()
    for _ in range(3):
        log = cluster.hosts["C"].log
        assert (log.last_seq, log.identity.may_vote) == (6, False)
        assert log.identity.set_aside == "the log has diverged from the quorum (A, B) at seq 7"
        cluster.crash("C")
        cluster.start("C")
        cluster.run(500)
        assert not cluster["C"].raft.may_vote
    cluster.heal()
    cluster.run(2000)
    assert agree(cluster, "A", "B", "C")


def test_resyncing_member_does_not_vote() -> None:
    """Safety: The member has discarded entries that commits may depend on, so an election needs both other members."""
    cluster = with_pending_resync()
    cluster.start_disk("C")
    cluster.settle()
    cluster.partition("C>A A>C")
    cluster.crash("A")
    cluster.run(5000)
    assert cluster.leaders == []
    assert not cluster["C"].raft.may_vote
    cluster.start("A")
    cluster.heal()
    cluster.run(5000)
    assert agree(cluster, "A", "B", "C")
    assert cluster.local("B", "k") == b"20"


def test_non_voter_does_not_count_toward_the_quorum_for_a_resync() -> None:
    """Safety: Otherwise only one voter of three would remain, and no leader could readmit the others."""
    cluster = led_by("A")
    cluster.client("A").ask("SET k 1")
    cluster.client("A").ask("SET k 2")
    cluster.crash("B", "C")
    cluster.wipe("C")
    forge(cluster, "B", 2)
    cluster.start("B")
    cluster.stop_disk("C")
    cluster.start("C")
    host = cluster.hosts["C"]
    while not (host.ops and isinstance(host.ops[0], SaveVoter)):
        cluster.run(10)
        while host.ops and not isinstance(host.ops[0], SaveVoter):
            host.run_disk_ops(1)
    cluster.run(1500)
    assert cluster.leaders == ["A"]  # A has committed in its term.
    assert not cluster["C"].raft.may_vote
    assert cluster["C"].raft.index.last_seq == 3  # C has the disputed record.
    assert not has_resynced(cluster, "B")
    assert "unreachable or non-voting members: C" in errors(cluster.hosts["A"])[-1]["verdict"]
    cluster.start_disk("C")
    cluster.run(3000)
    assert has_resynced(cluster, "B")
    assert agree(cluster, "A", "B", "C")


# Stale and invalid messages


@pytest.mark.parametrize(
    ("sender", "changes"),
    [
        ("B", {}),
        ("A", {"term": -1}),
        ("A", {"term": +1}),
        ("A", {"after_seq": +1}),
        ("A", {"after_seq": 20}),
        ("A", {"after_seq": 500}),
        ("A", {"after_checksum": +1}),
        ("A", {"seq": -18}),
        ("A", {"seq": +500}),
        ("A", {"checksum": None}),
    ],
)
def test_mismatched_resync_request_is_ignored(sender: str, changes: dict[str, Any]) -> None:
    cluster = cluster_of(20)
    cluster.start("A", "B", "C")
    cluster.elect("A")
    cluster.run(200)
    term, index = cluster["A"].raft.term, cluster["C"].raft.index
    good = {
        "term": term,
        "after_seq": 2,
        "after_checksum": index.checksum_at(2),
        "seq": 20,
        "checksum": index.checksum_at(20) ^ 1,
        "reason": "because",
    }
    wrong: dict[str, Any] = dict(good)
    for name, change in changes.items():
        wrong[name] = index.checksum_at(20) if change is None else good[name] + change  # type: ignore[operator]
    cluster.inject(sender, "C", Resync(**wrong))
    cluster.run(500)
    assert not has_resynced(cluster, "C")
    assert agree(cluster, "A", "B", "C")
    cluster.inject("A", "C", Resync(**good))  # type: ignore[arg-type]
    cluster.settle()
    assert has_resynced(cluster, "C")


def test_leader_ignores_a_resync_request() -> None:
    cluster = cluster_of(20)
    cluster.start("A", "B", "C")
    cluster.elect("A")
    index = cluster["A"].raft.index
    request = Resync(cluster["A"].raft.term, 2, index.checksum_at(2), 20, index.checksum_at(20) ^ 1, "because")
    cluster.inject("B", "A", request)
    cluster.run(500)
    assert not has_resynced(cluster, "A")


@pytest.mark.parametrize("late", [CompareAnswer(1, [1], True), CompareAnswer(1, [None] * 64, False)])
def test_unsolicited_compare_reply_is_ignored(late: CompareAnswer) -> None:
    cluster = cluster_of(20)
    forge(cluster, "C", 7)
    cluster.start("A", "C")
    cluster.elect("A")
    cluster.run(1000)
    before = repr(cluster["A"].repair.divergence_detector)
    cluster.inject("C", "A", late)
    cluster.settle()
    assert repr(cluster["A"].repair.divergence_detector) == before


@pytest.mark.parametrize("extra", [0, 2])
def test_compare_reply_of_the_wrong_length_is_ignored(extra: int) -> None:
    cluster, detector = comparing_with_c()
    difference = detector._differences["C"]
    detector.on_message("C", CompareAnswer(difference.nonce, [1] * (len(difference.seqs) + extra), True))
    assert "C" not in difference.answers
    cluster.release("C>A")
    cluster.run(2000)
    assert agree(cluster, "A", "B", "C")


def test_compare_reply_has_no_checksum_for_missing_seqs() -> None:
    cluster = cluster_of(3)
    cluster.start("A", "B", "C")
    cluster.elect("A")
    cluster.hold("C>A")
    cluster.inject("A", "C", CompareQuestion(7, cluster["A"].raft.term, [0, 1, 3, 500, 2**63 - 1]))
    cluster.inject("A", "C", CompareQuestion(8, cluster["A"].raft.term + 1, [1]))
    cluster.inject("B", "C", CompareQuestion(9, cluster["A"].raft.term, [1]))
    cluster.settle()
    index = cluster["A"].raft.index
    (answer,) = cluster.messages("C>A", CompareAnswer)
    assert answer == CompareAnswer(7, [0, index.checksum_at(1), index.checksum_at(3), None, None], True)


def test_false_divergence_at_seq_0_is_cleared_with_a_small_request() -> None:
    """Logs cannot differ before their first record. The leader compares them as usual, and finds them equal."""
    cluster = cluster_of(500)
    cluster.start("A", "B", "C")
    cluster.elect("A")
    cluster.run(200)
    cluster.hold("A>C")
    cluster.inject("C", "A", m.LogPosition(cluster["A"].raft.term, 0, 0, 12345, True))
    cluster.settle()
    (question,) = cluster.messages("A>C", CompareQuestion)
    assert len(question.seqs) <= 3
    cluster.release("A>C")
    cluster.run(500)
    assert not cluster["A"].repair.divergence_detector._differences
    assert agree(cluster, "A", "B", "C")


# Random scenarios


@pytest.mark.parametrize("seed", range(size(4, 5, long=25)))
def test_randomly_diverged_minorities_converge_without_data_loss(seed: int) -> None:
    random = Random(seed)
    ids = random.choice(["ABC", "ABC", "ABCDE"])
    cluster = cluster_of(random.randrange(1, 200), ids)
    wrong = random.sample(ids, random.randrange(1, (len(ids) + 1) // 2))
    for member in wrong:
        forge(cluster, member, random.randrange(1, len(cluster.hosts[member].records) + 1), f"forged by {member}")
    expected = cluster.hosts[next(member for member in ids if member not in wrong)].raws
    for member in random.sample(ids, len(ids)):
        cluster.start(member)
        cluster.run(random.choice([0, 20, 700]))
    for _ in range(random.randrange(12)):
        cluster.run(random.randrange(400))
        member = random.choice(ids)
        if random.random() < 0.5:
            cluster.hosts[member].disk_is_stopped = not cluster.hosts[member].disk_is_stopped
        elif cluster.hosts[member].node:
            cluster.crash(member)
        else:
            cluster.start(member)
    for member, host in cluster.hosts.items():
        host.disk_is_stopped = False
        if not host.node:
            cluster.start(member)
    cluster.run(20_000)
    assert agree(cluster, *ids), f"{cluster!r}"
    assert cluster.hosts["A"].raws[: len(expected)] == expected
    assert [has_resynced(cluster, member) for member in ids] == [member in wrong for member in ids]


@pytest.mark.parametrize(
    ("end_seq", "is_same", "holders"),
    [(20, True, ["A", "B"]), (19, True, []), (20, False, [])],
    ids=["forgotten", "lacking", "another log"],
)
def test_compacted_record_counts_toward_the_quorum_but_a_missing_one_does_not(
    end_seq: int, is_same: bool, holders: list[str]
) -> None:
    cluster, detector = comparing_with_c()
    difference = detector._differences["C"]
    difference.end_seq = end_seq
    checksum = cluster["A"].raft.index.checksum_at(end_seq)
    nothing: list[int | None] = [None] * len(difference.seqs)
    answer = CompareAnswer(difference.nonce, [*nothing, checksum if is_same else checksum ^ 1], True)
    difference.answers = {"B": answer}
    difference.diverged_seq = difference.seqs[0]
    assert difference.diverged_seq == 20
    assert detector._majority(difference) == holders


def test_leader_resyncs_if_a_quorum_agrees_with_a_member_that_has_compacted_the_common_prefix() -> None:
    cluster, detector = comparing_with_c()
    difference, index = detector._differences["C"], cluster["A"].raft.index
    other = index.checksum_at(difference.seq) ^ 1
    earlier = difference.seqs[1:]
    of_b = [index.checksum_at(seq) ^ (seq > 10) if seq else 0 for seq in earlier]
    of_c = [None if seq else 0 for seq in earlier]
    for member, checksums in ("B", of_b), ("C", of_c):
        detector.on_message(member, CompareAnswer(difference.nonce, [other, *checksums, other], True))
    cluster.run(100)
    assert errors(cluster.hosts["A"])[-1]["verdict"].startswith("leader A has diverged from the quorum (B, C)")
    assert has_resynced(cluster, "A")


def compacted_while_comparing_with_c() -> tuple[Cluster, DivergenceDetector]:
    """Return a cluster in which A has compacted the records that it has asked about. B and C still have them."""
    cluster, detector = comparing_with_c(retain_bytes=0)
    cluster.hosts["B"].reader_is_stopped = True  # B builds no checkpoint, and so keeps its log.
    client = cluster.client("A")
    while cluster["A"].raft.index.base_seq < 20:
        client.ask("INCR n")
        client.ask("BGSAVE")
        cluster.run(20)
    return cluster, detector


def test_mismatch_in_the_compacted_part_of_the_log_starts_no_comparison() -> None:
    cluster, detector = compacted_while_comparing_with_c()
    cluster.run(200)
    assert not detector._differences
    cluster.hold("A>B")
    base_seq = cluster["A"].raft.index.base_seq
    detector.on_difference("C", base_seq - 1)
    cluster.run(100)
    assert not cluster.messages("A>B", CompareQuestion)
    detector.on_difference("C", base_seq)
    cluster.run(100)
    assert len(cluster.messages("A>B", CompareQuestion)) == 1


@pytest.mark.parametrize("delay_ms", [0, 600], ids=["first question", "repeated question"])
def test_leader_that_compacts_during_a_comparison_keeps_its_log(delay_ms: int) -> None:
    """B and C agree on the early records. The leader has only compacted them, which is no divergence."""
    cluster, _ = compacted_while_comparing_with_c()
    cluster.run(delay_ms)
    cluster.release("C>A")
    cluster.run(100)
    assert not has_resynced(cluster, "A")
    cluster.hosts["B"].reader_is_stopped = False
    cluster.run(3000)
    assert cluster.leaders == ["A"]
    assert cluster.client("A").ask("SET k last") == b"OK"
    cluster.run(100)
    assert (cluster.local("C", "k"), cluster["C"].raft.may_vote) == (b"last", True)


def test_comparison_starts_again_if_the_mismatch_outlasts_a_compaction() -> None:
    cluster = led_by("A", retain_bytes=0, segment_bytes=4096)
    client = cluster.client("A")
    cluster.hosts["C"].reader_is_stopped = True  # C builds no checkpoint, and so keeps its log.
    for request in *[f"SET k {'x' * 2000}"] * 5, "BGSAVE", "SET k last":
        client.ask(request)
        cluster.run(100)
    cluster.crash("C")
    forge(cluster, "C", seq := cluster["A"].raft.commit_seq)
    cluster.start("C")
    while not cluster["A"].repair.divergence_detector._differences:
        assert cluster._step()
    cluster.hold("C>A")
    index = cluster["A"].raft.index
    assert index.base_seq == 0
    client.ask("BGSAVE")
    cluster.run_until(lambda: index.base_seq > 0)
    assert index.base_seq < seq
    cluster.hosts["C"].reader_is_stopped = False
    cluster.release("C>A")
    cluster.run(3000)
    assert [has_resynced(cluster, member) for member in "ABC"] == [False, False, True]
    assert (cluster.local("C", "k"), cluster["C"].raft.may_vote) == (b"last", True)
