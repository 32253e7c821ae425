"""Tests on real files that members repair log gaps from their peers and reject records that do not match."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvnode.log.record import Record, encode
from kvnode.node.repair import record_fetcher
from kvnode.node.repair.repair_mode import EntriesLost
from tests.support.node.corrupt_logs import (
    VALUE,
    WRITES,
    corrupt_record,
    filled_cluster,
    is_in_repair_mode,
    locate_record,
    read_records,
)
from tests.support.small_cluster import Cluster


def records(cluster: Cluster, member: str) -> list[Record]:
    return [item.record for item in read_records(cluster, member)]


def raws(cluster: Cluster, member: str, to_seq: int) -> list[bytes]:
    return [record.raw for record in records(cluster, member) if record.last_seq <= to_seq]


def test_member_repairs_its_gaps_from_a_peer_and_rejoins(tmp_path: Path) -> None:
    cluster = filled_cluster(tmp_path)
    before = raws(cluster, "B", 10**9)
    corrupt_record(cluster, "B", 17)
    corrupt_record(cluster, "B", 40)
    cluster.start("A", "C")
    cluster.run(3000)
    cluster.start("B")
    cluster.run(3000)
    assert not is_in_repair_mode(cluster, "B")
    assert raws(cluster, "B", WRITES + 1)[: len(before)] == before
    assert cluster["B"].raft.may_vote
    assert cluster.local("B", "key16") == VALUE.encode()


def test_repair_fetches_only_corrupt_records_and_grants_no_vote(tmp_path: Path) -> None:
    """B and C would be a quorum, but B has one corrupt record, and C's disk is slow to read it."""
    cluster = filled_cluster(tmp_path)
    before = raws(cluster, "B", 10**9)
    bad = locate_record(cluster, "B", 17).record
    corrupt_record(cluster, "B", 17)
    cluster.start("C")
    cluster.hosts["C"].reader_is_stopped = True
    cluster.start("B")
    term = cluster["C"].raft.term
    cluster.run(10_000)
    assert is_in_repair_mode(cluster, "B")
    assert not cluster["C"].raft.leading
    assert cluster["C"].raft.term == term
    assert raws(cluster, "B", 10**9) == [raw for raw in before if raw != bad.raw], "the other records are unchanged"
    cluster.hosts["C"].reader_is_stopped = False
    cluster.run(10_000)
    repairs = [fields for _, event, fields in cluster.hosts["B"].log_events if event.startswith("healed")]
    size = bad.last_seq - bad.first_seq + 1
    assert repairs == [{"entries": size, "bytes": len(bad.raw), "from_members": "C"}]
    assert raws(cluster, "B", 10**9)[: len(before)] == before
    assert cluster.leaders


def test_repair_needs_no_leader(tmp_path: Path) -> None:
    """Both running members are in repair mode, so there is no quorum until they have repaired each other."""
    cluster = filled_cluster(tmp_path)
    before = raws(cluster, "A", 10**9)
    corrupt_record(cluster, "A", 17)
    corrupt_record(cluster, "B", 40)
    cluster.start("A", "B")
    cluster.run(3000)
    assert not is_in_repair_mode(cluster, "A")
    assert not is_in_repair_mode(cluster, "B")
    assert raws(cluster, "A", WRITES + 1)[: len(before)] == raws(cluster, "B", WRITES + 1)[: len(before)] == before
    cluster.run(2000)
    assert cluster.leaders


def test_three_members_with_different_gaps_repair_each_other(tmp_path: Path) -> None:
    cluster = filled_cluster(tmp_path)
    for member, seq in zip("ABC", (17, 30, 45), strict=True):
        corrupt_record(cluster, member, seq)
    cluster.start("A", "B", "C")
    cluster.run(5000)
    assert not any(is_in_repair_mode(cluster, member) for member in "ABC")
    assert raws(cluster, "A", WRITES) == raws(cluster, "B", WRITES) == raws(cluster, "C", WRITES)


def test_members_with_the_same_gap_stay_in_repair_mode_until_a_third_starts(tmp_path: Path) -> None:
    cluster = filled_cluster(tmp_path)
    corrupt_record(cluster, "A", 17)
    corrupt_record(cluster, "B", 17)
    cluster.start("A", "B")
    cluster.run(5000)
    assert is_in_repair_mode(cluster, "A"), "B lacks the same record"
    assert is_in_repair_mode(cluster, "B")
    cluster.start("C")
    cluster.run(5000)
    assert not is_in_repair_mode(cluster, "A")
    assert not is_in_repair_mode(cluster, "B")


def test_entry_lost_on_all_members_is_a_fatal_error_that_names_its_seq(tmp_path: Path) -> None:
    cluster = filled_cluster(tmp_path)
    for member in "ABC":
        corrupt_record(cluster, member, 17)
    cluster.start("A", "B", "C")
    with pytest.raises(EntriesLost, match="entry 17"):
        cluster.run(30_000)
    assert len(records(cluster, "A")) >= 15, "nothing was truncated"


def test_repair_waits_indefinitely_for_a_member_that_is_down(tmp_path: Path) -> None:
    cluster = filled_cluster(tmp_path)
    for member in "AB":
        corrupt_record(cluster, member, 17)
    cluster.start("A", "B")
    cluster.run(60_000)
    assert is_in_repair_mode(cluster, "A")
    warnings = [
        fields for _, event, fields in cluster.hosts["A"].log_events if event.startswith("no member that answers")
    ]
    assert warnings[-1]["waiting_for"] == "C"
    assert len(warnings) <= 3, "the warning is rate-limited"


def test_records_from_a_diverged_log_do_not_fill_a_gap(tmp_path: Path) -> None:
    """Safety: Fetched records must chain to the records on both sides of the gap."""
    cluster = filled_cluster(tmp_path)
    record, path, offset = locate_record(cluster, "C", 17)
    r = record
    entries = [["SET", b"key15", b"w" * 300]]
    forged = encode(r.prev_checksum, r.first_seq, r.term, r.time_ms, r.commit_seq, entries, r.outcomes)
    assert forged.size == record.size
    data = bytearray(path.read_bytes())
    data[offset : offset + record.size] = forged.raw
    path.write_bytes(data)
    corrupt_record(cluster, "B", 17)
    cluster.start("B", "C")
    cluster.run(5000)
    assert is_in_repair_mode(cluster, "B")
    cluster.start("A")
    cluster.run(5000)
    assert not is_in_repair_mode(cluster, "B")
    assert cluster.local("B", "key15") == VALUE.encode()


def test_missing_segments_are_restored_from_peers(tmp_path: Path) -> None:
    cluster = filled_cluster(tmp_path)
    names = sorted(path.name for path in (tmp_path / "B").glob("*.log"))
    assert len(names) >= 4
    (tmp_path / "B" / names[0]).unlink()
    (tmp_path / "B" / names[2]).unlink()
    cluster.start("A", "B", "C")
    cluster.run(5000)
    assert not is_in_repair_mode(cluster, "B")
    assert raws(cluster, "B", WRITES) == raws(cluster, "A", WRITES)


def test_corrupt_segment_header_is_repaired_locally(tmp_path: Path) -> None:
    cluster = filled_cluster(tmp_path)
    names = sorted((tmp_path / "B").glob("*.log"))
    data = bytearray(names[1].read_bytes())
    data[5] ^= 0xFF
    names[1].write_bytes(data)
    cluster.start("B")
    cluster.run(2000)
    assert not is_in_repair_mode(cluster, "B"), "the repair needs no peer"


def test_log_is_truncated_at_a_gap_that_the_leader_lacks(tmp_path: Path) -> None:
    """The partitioned leader A logs uncommitted records. One becomes corrupt after the others elect a new leader."""
    cluster = Cluster(data=tmp_path)
    cluster.run(3000)
    cluster.elect("A")
    client = cluster.client("A")
    for number in range(10):
        assert client.ask(f"SET key{number} {VALUE}") == b"OK"
    cluster.partition("A")
    isolated = [cluster.client("A") for _ in range(5)]
    for number, each in enumerate(isolated):
        each.send(f"SET lonely{number} {VALUE}")
        cluster.run(5)
    last_seq = cluster["A"].raft.index.last_seq
    assert last_seq > cluster["A"].raft.commit_seq
    cluster.run(5000)
    cluster.crash("A")
    assert records(cluster, "A")[-1].last_seq > 12
    corrupt_record(cluster, "A", 12)
    cluster.heal()
    cluster.start("A")
    cluster.run(8000)
    assert not is_in_repair_mode(cluster, "A")
    assert cluster["A"].raft.may_vote, "A has caught up and is a voter"
    assert cluster.local("A", "lonely0") is None
    assert cluster["A"].raft.index.last_seq == cluster["B"].raft.index.last_seq


def test_lost_entry_stops_all_members_even_if_they_start_at_different_times(tmp_path: Path) -> None:
    """A member's reply stays valid after it exits, because it cannot have obtained the entry from any peer."""
    cluster = filled_cluster(tmp_path)
    for member in "ABC":
        corrupt_record(cluster, member, 17)
    cluster.start("A", "B")
    cluster.run(500)
    cluster.start("C")
    cluster.run(8000)
    stopped: list[str] = []
    while len(stopped) < 3:
        try:
            cluster.run(30_000)
        except EntriesLost as lost:
            (name,) = (member for member in "ABC" if f"/{member}/" in str(lost))
            stopped.append(name)
            cluster.crash(name)
    assert sorted(stopped) == ["A", "B", "C"]


def test_uncommitted_records_of_a_peer_do_not_mislead_repair(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """C has uncommitted records from its time as leader, which also chain to the record before B's gap."""
    monkeypatch.setattr(record_fetcher, "FETCH_BYTES_MAX", 1000)  # The gap needs several fetches.
    cluster = Cluster(data=tmp_path, scrub_bytes_per_second=0)
    cluster.run(3000)
    cluster.elect("C")
    assert cluster.client("C").ask(f"SET before {VALUE}") == b"OK"
    cluster.run(500)
    last_seq = cluster["B"].raft.index.last_seq
    cluster.partition("C")
    for number in range(12):
        cluster.client("C").send(f"SET lonely{number} {VALUE}")
        cluster.run(5)
    cluster.crash("C")
    cluster.run(3000)
    cluster.elect("A")
    client = cluster.client("A")
    for number in range(20):
        assert client.ask(f"SET later{number} {VALUE}") == b"OK"
    cluster.run(500)
    cluster.crash("A", "B")
    for seq in range(last_seq + 1, last_seq + 11):
        corrupt_record(cluster, "B", seq)
    cluster.heal()
    cluster.hosts["B"].start()
    cluster.hosts["C"].start()
    cluster.run(15_000)
    assert is_in_repair_mode(cluster, "B"), "B must wait for A, because C lacks the records"
    cluster.start("A")
    cluster.run(8000)
    assert not is_in_repair_mode(cluster, "B")
    truncated = "records cut off: they are no committed history"
    assert truncated not in [event for _, event, _ in cluster.hosts["B"].log_events]
    assert cluster.local("B", "later19") == VALUE.encode()
    assert cluster.local("B", "lonely0") is None
