"""Tests that corruption found on a running node is reported and repaired only from memory or from a peer."""

from __future__ import annotations

import pytest

from kvnode.log.errors import NoSpaceError
from kvnode.log.record import encode
from kvnode.node.peers import wire
from kvnode.node.peers.links import REPLIES_PENDING_MAX
from tests.support.node.scrubbing import (
    PAUSE_MS,
    VALUE,
    corrupt,
    disable_scrub,
    events,
    evict_tail,
    fill,
    scrubbing_cluster,
)
from tests.support.small_cluster import Cluster, led_by


def test_scrub_pass_reads_the_whole_log() -> None:
    cluster = scrubbing_cluster()
    fill(cluster)
    cluster.run(3 * PAUSE_MS)
    scrubbing = cluster["B"].repair.scrubber
    assert scrubbing.passes >= 1
    assert scrubbing.bytes_read >= sum(record.size for record in cluster.hosts["B"].records)
    assert (scrubbing.found, scrubbing.damaged_entries) == (0, 0)


def test_zero_rate_disables_scrubbing() -> None:
    cluster = scrubbing_cluster(scrub_bytes_per_second=0)
    fill(cluster)
    corrupt(cluster, "B", 5)
    cluster.run(5 * PAUSE_MS)
    assert cluster["B"].repair.scrubber.bytes_read == 0


def test_scrub_respects_its_rate_limit() -> None:
    cluster = scrubbing_cluster(scrub_bytes_per_second=4096)
    fill(cluster)
    size = sum(record.size for record in cluster.hosts["B"].records)
    cluster.run(PAUSE_MS + 100)
    assert cluster["B"].repair.scrubber.passes == 0, "the pass must not end before the rate limit allows"
    cluster.run(1000 * size / 4096 + 200)
    assert cluster["B"].repair.scrubber.passes == 1


def test_recent_records_are_repaired_from_memory() -> None:
    cluster = scrubbing_cluster()
    fill(cluster)
    corrupt(cluster, "B", 7)
    cluster.partition("B")
    cluster.run(2 * PAUSE_MS)
    assert not cluster.hosts["B"].corrupt_seqs
    assert cluster["B"].repair.scrubber.healed == 1


def test_older_records_are_repaired_from_a_peer() -> None:
    cluster = scrubbing_cluster()
    fill(cluster)
    for seq in (3, 5, 20):
        corrupt(cluster, "B", seq)
    evict_tail(cluster, "B")
    cluster.run(3 * PAUSE_MS)
    assert not cluster.hosts["B"].corrupt_seqs
    assert cluster["B"].repair.scrubber.found == 3
    assert "damage in the log: it is healed while this node serves" in events(cluster, "B")
    assert events(cluster, "B").count("healed: the records can be read again") == 3


def test_leader_with_corruption_transfers_leadership_and_repairs_its_log() -> None:
    cluster = scrubbing_cluster()
    fill(cluster)
    corrupt(cluster, "A", 9)
    evict_tail(cluster, "A")
    cluster.run(4 * PAUSE_MS)
    assert cluster["A"].raft.leading is None
    assert cluster["A"].raft.may_vote, "A still has its applied state"
    assert not cluster.hosts["A"].corrupt_seqs
    assert cluster.client("A").ask("GET key9") == VALUE.encode()


def test_fetched_records_must_match_the_local_checksums() -> None:
    """Safety: A peer's record may have a valid checksum and still differ from the lost one."""
    cluster = scrubbing_cluster()
    fill(cluster)
    cluster.run(100)
    corrupted = corrupt(cluster, "B", 9)
    evict_tail(cluster, "B")
    r = corrupted
    forged = encode(
        r.prev_checksum, r.first_seq, r.term, r.time_ms, r.commit_seq, [["SET", b"key8", b"f" * len(VALUE)]]
    )
    cluster.partition("B-C")
    cluster.hosts["A"].corrupt(9, forged.raw)
    disable_scrub(cluster, "A")
    cluster.run(4 * PAUSE_MS)
    assert cluster.hosts["B"].corrupt_seqs, "A serves a different record, and C is unreachable"
    assert "damage in the log that no member can heal now" in events(cluster, "B")
    cluster.heal()
    cluster.run(2 * PAUSE_MS)
    assert not cluster.hosts["B"].corrupt_seqs


def test_corrupt_records_are_not_served_to_peers() -> None:
    cluster = scrubbing_cluster()
    fill(cluster)
    for member in "BC":
        corrupt(cluster, member, 9)
        evict_tail(cluster, member)
    cluster.partition("A")
    cluster.run(3 * PAUSE_MS)
    assert cluster.hosts["B"].corrupt_seqs, "C has the same corruption"
    assert cluster.hosts["C"].corrupt_seqs
    cluster.heal()
    cluster.run(3 * PAUSE_MS)
    assert not cluster.hosts["B"].corrupt_seqs
    assert not cluster.hosts["C"].corrupt_seqs


def corrupt_leader_with_lagging_follower() -> Cluster:
    """Return a cluster in which C is down, and one of the records that it lacks is corrupt on the leader's disk."""
    cluster = scrubbing_cluster(scrub_pause_ms=3_600_000)
    fill(cluster)
    cluster.crash("C")
    fill(cluster)
    corrupt(cluster, "A", 45)
    evict_tail(cluster, "A")
    return cluster


def test_leader_repairs_corruption_that_a_follower_reports() -> None:
    """During catch-up, the leader sends records from its disk without verifying them."""
    cluster = corrupt_leader_with_lagging_follower()
    cluster.start("C")
    cluster.run(5000)
    assert not cluster.hosts["A"].corrupt_seqs
    assert cluster["C"].raft.index.last_seq == cluster["A"].raft.index.last_seq


def test_repaired_record_is_resent_to_the_follower(monkeypatch: pytest.MonkeyPatch) -> None:
    """There are no new writes, so the same leader sends the same Append again."""
    cluster = corrupt_leader_with_lagging_follower()
    monkeypatch.setattr(cluster["A"].raft, "transfer", lambda **_: None)  # Keep A as the leader.
    cluster.start("C")
    cluster.run(5000)
    assert "healed: the records can be read again" in events(cluster, "A")
    assert cluster.leaders == ["A"]
    assert cluster.log("C") == cluster.log("A")


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("other", ["is down", "is corrupt"])
def test_follower_fetches_a_checkpoint_if_no_member_can_supply_the_records(other: str, restarts: bool) -> None:
    cluster = scrubbing_cluster(scrub_pause_ms=3_600_000)
    cluster.crash("C")
    fill(cluster)
    cluster.client("A").ask("BGSAVE")
    cluster.run_until(lambda: cluster["A"].checkpoints.seq and cluster["B"].checkpoints.seq)
    if restarts:
        cluster.crash("A", "B")
        cluster.start("A", "B")
        cluster.elect("A")
        cluster.run_until(
            lambda: cluster["A"].checkpoints.has_read_history and cluster["B"].checkpoints.has_read_history
        )
    for member in "AB":
        corrupt(cluster, member, 9)
        evict_tail(cluster, member)
    if other == "is down":
        cluster.crash("B")
    cluster.start("C")
    cluster.run(10_000)
    assert cluster.local("C", "key29") == VALUE.encode()
    assert cluster.client("C").ask("SET after 1") == b"OK"


def test_follower_waits_for_corrupt_records_that_no_checkpoint_covers() -> None:
    cluster = corrupt_leader_with_lagging_follower()
    cluster.crash("B")
    cluster.start("C")
    cluster.run(10_000)
    assert "damage in the log that no member can heal now" in events(cluster, "A")
    assert not cluster["C"].repair.checkpoint_receiver.is_active
    cluster.start("B")
    cluster.run(10_000)
    assert cluster.log("C") == cluster.log("A")


@pytest.mark.parametrize("seqs", [{"B": 9}, {"A": 9}, {"A": 9, "B": 15, "C": 21}], ids=["follower", "leader", "all"])
def test_corrupt_records_that_stop_a_checkpoint_are_repaired_at_once(seqs: dict[str, int]) -> None:
    cluster = scrubbing_cluster(scrub_pause_ms=3_600_000)
    fill(cluster)
    for member, seq in seqs.items():
        corrupt(cluster, member, seq)
        evict_tail(cluster, member)
    cluster.client("A").ask("BGSAVE")
    cluster.run(2000)
    for member in seqs:
        assert not cluster.hosts[member].corrupt_seqs
        incidents = cluster.hosts[member].incidents
        assert incidents.found["log"] == incidents.repaired["log"] == 1
    cluster.run(10_000)
    for member in "ABC":
        assert cluster[member].checkpoints.seq > 30
        assert cluster.hosts[member].life == 1, "no member has reopened its log to install a checkpoint"


@pytest.mark.parametrize("member", ["A", "B"])
def test_member_fetches_a_checkpoint_that_corrupt_records_keep_it_from_building(member: str) -> None:
    cluster = scrubbing_cluster(scrub_pause_ms=3_600_000, retain_bytes=0)
    fill(cluster)
    corrupt(cluster, member, 9)
    evict_tail(cluster, member)
    cluster.hosts[member].reader_is_stopped = True  # The peers compact the record before this member has checked it.
    for _ in range(4):
        fill(cluster)
        cluster.client("A").ask("BGSAVE")
        cluster.run(500)
    assert cluster["C"].raft.index.base_seq > 9
    cluster.hosts[member].reader_is_stopped = False
    cluster.run(15_000)
    assert "damage in the log that no member can heal now" in events(cluster, member)
    assert events(cluster, member).count("checkpoint fetched") == 1
    assert cluster[member].checkpoints.newest == cluster["C"].checkpoints.newest
    assert cluster.client(member).ask("SET after 1") == b"OK"
    cluster.client(member).ask("BGSAVE")
    cluster.run(1000)
    assert cluster[member].checkpoints.newest == cluster["C"].checkpoints.newest
    assert not cluster.hosts[member].corrupt_seqs


def test_single_node_reports_unrepairable_corruption() -> None:
    cluster = led_by("A", ids="A", scrub_pause_ms=PAUSE_MS)
    fill(cluster)
    corrupt(cluster, "A", 5)
    evict_tail(cluster, "A")
    cluster.run(3 * PAUSE_MS)
    assert events(cluster, "A").count("damage in the log that no member can heal now") == 1
    assert cluster["A"].repair.scrubber.damaged_entries == 1
    assert cluster["A"].status.state() == "damage"
    assert cluster.client("A").ask("GET key4") == VALUE.encode()


def test_corruption_report_is_cleared_by_a_truncation() -> None:
    cluster = scrubbing_cluster()
    fill(cluster, 5)
    cluster.partition("A")
    isolated = cluster.client("A").send("SET lost 1")
    cluster.run(50)
    last_seq = cluster["A"].raft.index.last_seq
    bad = [(last_seq - 1, last_seq, "corrupted")]
    cluster["A"].repair.scrubber.on_scrubbed(last_seq - 1, [(last_seq, 0)], bad, 10)
    cluster.run(3000)
    cluster.heal()
    cluster.run(3000)
    assert cluster["A"].repair.scrubber.damaged_entries == 0
    assert isolated.replies is not None


@pytest.mark.parametrize("token", [0, 1, 2**62])
def test_unsolicited_fetch_reply_is_ignored(token: int) -> None:
    cluster = scrubbing_cluster()
    fill(cluster, 3)
    link = cluster.links["B", "A", "records"]
    before = repr(cluster["B"])
    cluster["B"]._on_message(
        cluster["B"].peers.links.dialed["A", "records"], wire.Fetched(token, b"junk", "", leads=True)
    )
    cluster.settle()
    assert repr(cluster["B"]) == before
    assert link is not None


def test_scrub_pass_completes_while_clients_write() -> None:
    """A pass stops at the seq that was the end of the log when it started."""
    cluster = scrubbing_cluster(scrub_bytes_per_second=20_000)
    fill(cluster)
    corrupt(cluster, "B", 3)
    evict_tail(cluster, "B")
    client = cluster.client("A")
    for number in range(150):
        assert client.ask(f"SET more{number} {VALUE}") == b"OK"
        cluster.run(50)
    assert cluster["B"].repair.scrubber.passes >= 1
    assert cluster["B"].repair.scrubber.healed == 1


def test_each_peer_has_only_a_few_fetches_in_progress() -> None:
    """Replies are large, so a peer must not be able to queue many."""
    cluster = scrubbing_cluster()
    fill(cluster)
    cluster.hosts["A"].reader_is_stopped = True
    for token in range(100):
        cluster.inject("B", "A", wire.Fetch(token, 0, 0, 1 << 20))
    cluster.settle()
    assert len(cluster.hosts["A"].reads) == REPLIES_PENDING_MAX


def test_failed_repair_is_retried() -> None:
    cluster = scrubbing_cluster()
    fill(cluster)
    corrupt(cluster, "B", 7)
    log = cluster.hosts["B"].log
    repair, log.repair = log.repair, _raise_no_space
    cluster.run(3 * PAUSE_MS)
    assert cluster["B"].repair.scrubber.damaged_entries == 1
    assert "damage in the log that can not be healed now" in events(cluster, "B")
    log.repair = repair
    cluster.run(2 * PAUSE_MS)
    assert not cluster.hosts["B"].corrupt_seqs
    assert cluster["B"].repair.scrubber.damaged_entries == 0


def _raise_no_space(after_seq: int, to_seq: int, data: bytes) -> None:
    raise NoSpaceError("There is no room on the disk.")


def with_corrupt_only_copy() -> Cluster:
    """Return a restarted cluster in which the former leader A has the only copy of a record, which is corrupt."""
    cluster = scrubbing_cluster()
    fill(cluster, 5)
    cluster.partition("A")
    cluster.client("A").send("SET lost 1")
    cluster.run(50)
    cluster.crash("A", "B", "C")
    cluster.heal()
    cluster.start("A", "B", "C")
    corrupt(cluster, "A", cluster.hosts["A"].log.last_seq)
    return cluster


def test_leader_steps_down_if_the_only_copy_of_a_record_is_corrupt() -> None:
    cluster = with_corrupt_only_copy()
    cluster.elect("A")
    cluster["A"].repair.scrubber.suspect(cluster["A"].raft.index.end_at_or_before(6, cluster["A"].raft.term))
    cluster.run(5000)
    assert "stepping down" in events(cluster, "A")
    (leader,) = cluster.leaders
    assert leader != "A"
    assert cluster.client("A").ask("GET lost") is None
    cluster.run(3 * PAUSE_MS)
    assert cluster["A"].repair.scrubber.damaged_entries == 0
    assert not cluster["A"].raft.has_unrepairable_record
    assert cluster.log("A") == cluster.log(leader)


def test_node_does_not_campaign_while_it_has_an_unrepairable_record() -> None:
    cluster = with_corrupt_only_copy()
    cluster["A"].repair.scrubber.suspect(cluster["A"].raft.index.end_at_or_before(6, cluster["A"].raft.term))
    cluster.run(200)
    assert cluster["A"].raft.has_unrepairable_record
    cluster["A"].raft._role._deadline_ms = cluster.now_ms  # A's election timer fires first.
    cluster.run(5000)
    assert len(cluster.leaders) == 1
    assert cluster.leaders != ["A"]
    assert events(cluster, "A").count("leadership won") == 1, "A won only before the crash"
    cluster.elect("A")
    assert cluster.client("A").ask("SET later 1") == b"OK"
