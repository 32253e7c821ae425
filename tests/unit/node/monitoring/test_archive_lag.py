"""What a node does for an archiver: it serves committed records, keeps the log, and reports the lag."""

import pytest

from kvclient.requests import parse_info
from kvnode.diagnosis.archive import archive_lines, archive_warnings
from kvnode.log.record import BadRecord, check_chain, encode, split
from kvnode.node.monitoring import archive
from kvnode.node.protocol.reports import ArchiveProgress, ArchiverReport
from tests.support.cli.views import node_info
from tests.support.small_cluster import led_by


def info(cluster, id):
    return parse_info(cluster.client(id).ask("INFO raft"))


def field(cluster, name, ids="ABC"):
    return [info(cluster, id).get(f"archive_{name}") for id in ids]


def report(cluster, id, seq=None, continuous=1):
    seq = cluster[id].raft.commit_seq if seq is None else seq
    assert cluster.client(id).ask(f"BACKUP ARCHIVED {seq} {continuous}") == b"OK"
    cluster.run(100)
    return seq


def write(cluster, request="SET k v"):
    assert cluster.client(cluster.leader).wait_for(request) == b"OK"
    cluster.run(10)


def archived(**settings):
    """Return a cluster whose archive is up to date, and which tolerates a lag of one second."""
    cluster = led_by("A", **settings)
    write(cluster, "CONFIG CLUSTERSET archive_lag_warn_ms 1s")
    report(cluster, "B")
    return cluster


def about(ms):
    return pytest.approx([ms] * 3, abs=100)


def test_a_deposed_leader_serves_no_replaced_record_while_its_disk_is_slow():
    cluster = led_by("A")
    cluster.partition("A")
    cluster.client("A").send("SET lost 1")
    cluster.run(10)
    cluster.elect("B")
    cluster.stop_disk("A")
    cluster.heal()
    cluster.run_until(lambda: cluster.hosts["A"].ops)
    cluster.hosts["A"].run_disk_ops(1)  # the new term
    cluster.run_until(lambda: cluster["A"].raft.commit_seq == cluster["B"].raft.commit_seq)
    assert b"lost" in cluster.hosts["A"].raws[-1]
    assert cluster.client("A").ask("BACKUP LOG 0 0")[0] == cluster.hosts["B"].raws[0]


def test_the_chain_is_checked_without_decoding():
    first = encode(0, 1, 1, 0, 0, [("NOOP",)])
    short = encode(0, 1, 1, 13845, 0, [("NOOP",)])
    assert short.checksum < 2**16, "msgpack encodes this checksum in fewer bytes"
    for record, other in (first, short), (short, first):
        following = encode(record.checksum, 2, 1, 0, 0, [("NOOP",)]).raw
        check_chain(record.raw + following)
        for data in other.raw + following, record.raw + following[:-1], record.raw + following[:-1] + b"x":
            with pytest.raises(BadRecord):
                check_chain(data)


def test_the_lag_is_the_age_of_the_oldest_unarchived_entry_at_every_member():
    cluster = archived()
    cluster.run(2000)
    seq = report(cluster, "B")
    assert archive_lines(node_info(cluster, "A")) == [f"Archive: up to date (seq {seq})."]
    assert cluster["A"].raft.index.last_seq == seq, "an idle cluster logs nothing"
    cluster.run(2000)
    for lag_ms in 700, 1400:
        assert not archive_warnings(node_info(cluster, "A"))
        write(cluster)
        cluster.run(700)
        assert field(cluster, "lag_ms") == about(lag_ms)
    assert archive_lines(node_info(cluster, "A")) == [f"Archive: 1.4 s behind (seq {seq})."]
    assert "kvnode config unset archive_lag_warn_ms" in archive_warnings(node_info(cluster, "A"))[0]
    report(cluster, "C", seq + 1)
    assert field(cluster, "lag_ms") == about(800)
    report(cluster, "C")
    report(cluster, "A", seq)  # a second, slower archiver
    assert field(cluster, "lag_ms") == [0, 0, 0]


def test_a_member_that_missed_the_reports_raises_no_alarm():
    cluster = archived()
    write(cluster)
    cluster.partition("A")
    cluster.elect("B")
    report(cluster, "B")
    cluster.run(2000)
    assert not any(archive_warnings(node_info(cluster, id)) for id in "ABC")
    cluster.heal()
    cluster.run(1100)
    assert field(cluster, "lag_ms") == [0, 0, 0]


def test_a_dead_archiver_stays_visible_through_restarts_until_the_setting_is_unset():
    cluster = archived()
    write(cluster)
    written_ms = cluster.now_ms
    for id in "ABC":
        cluster.crash(id)
        cluster.start(id)
        cluster.run(1200)
    assert field(cluster, "lag_ms") == about(cluster.now_ms - written_ms)
    cluster.crash(*"ABC")
    cluster.start(*"ABC")
    cluster.run(2000)
    assert archive_lines(node_info(cluster, "A")) == ["Archive: no progress reported for 2 s."]
    assert archive_warnings(node_info(cluster, "A"))
    write(cluster, "CONFIG CLUSTERUNSET archive_lag_warn_ms")
    assert field(cluster, "lag_ms") == [None] * 3


def test_a_single_run_leaves_no_trace(monkeypatch):
    monkeypatch.setattr(archive, "SHOWN_MS", 300)
    monkeypatch.setattr(archive, "REPEAT_MS", 50)
    cluster = led_by("A")
    assert field(cluster, "seq") == [None] * 3
    seq = report(cluster, "B", continuous=0)
    assert field(cluster, "seq") == [seq] * 3
    cluster.run(300)
    cluster.hold("B>C")
    cluster.run(300)
    assert field(cluster, "seq") == [None] * 3
    assert not cluster.messages("B>C", ArchiveProgress)
    assert cluster["A"].raft.index.last_seq == seq


@pytest.mark.parametrize("id", "AB")
@pytest.mark.parametrize("trouble", ["CLIENT PAUSE 60000 ALL", "CONFIG CLUSTERSET maxmemory 1", "full disks"])
def test_a_restricted_archiver_works_while_writes_do_not(id, trouble):
    cluster = led_by("A")
    write(cluster)
    write(cluster, "ACL SETUSER archiver on >pw +info +dbsize +backup %R~*")
    if trouble == "full disks":
        cluster.fill_disk(*"ABC")
        cluster.client("A").send("SET k w")
        cluster.run(200)
    else:
        write(cluster, trouble)
    client = cluster.client(id)
    assert client.wait_for("AUTH archiver pw") == b"OK"
    seq = parse_info(client.ask("INFO raft"))["commit_seq"]
    assert client.ask(f"BACKUP ARCHIVED {seq} 1") == b"OK"
    assert split(client.ask("BACKUP LOG 0 0")[0])[-1].last_seq >= seq
    cluster.run(100)
    assert field(cluster, "seq") == [seq] * 3
    if trouble == "full disks":
        cluster.free_disk(*"ABC")
        cluster.run(4000)
        report(cluster, id)
    assert field(cluster, "lag_warn_ms") == [60_000] * 3


@pytest.mark.parametrize("limit_ms", [0, 5000])
def test_a_lagging_follower_does_not_overwrite_the_operators_limit(limit_ms):
    cluster = led_by("A")
    cluster.hold("A>B")
    write(cluster, f"CONFIG CLUSTERSET archive_lag_warn_ms {limit_ms}")
    report(cluster, "B")
    cluster.heal()
    report(cluster, "B")
    assert field(cluster, "lag_warn_ms") == [limit_ms] * 3


def test_nothing_is_logged_or_sent_below_version_4():
    cluster = led_by("A", cluster_version_max=3)
    cluster.hold("B>A")
    seq = report(cluster, "B")
    assert {type(message).__name__ for message in cluster.messages("B>A")} <= {"HeartbeatReply", "ClockReply"}
    report(cluster, "A")
    assert field(cluster, "seq") == [seq, seq, None]
    assert cluster["A"].raft.index.last_seq == seq


def test_a_wrong_report_hides_no_later_lag():
    cluster = archived()
    for arguments in "-1 1", "1 2", "x 1", "1", "1 1 ok", "1 1 fine 0", "1 1 ok -1", "1 1 ok 86400001":
        assert cluster.client("A").ask(f"BACKUP ARCHIVED {arguments}").startswith("-ERR")
    report(cluster, "A", 2**63 - 1)
    write(cluster)
    cluster.run(500)
    assert field(cluster, "lag_ms") == about(500)


@pytest.mark.parametrize("is_empty", [False, True])
def test_all_members_keep_the_log_that_the_slower_archiver_needs(is_empty):
    cluster = led_by("A", retain_bytes=0)
    for _ in range(4):
        cluster.client("B").ask(f"BACKUP ARCHIVED {0 if is_empty else 1} 1")
        if not is_empty:
            report(cluster, "B")
        write(cluster)
        write(cluster, "SAVE")
        cluster.run(200)
    assert [info(cluster, id)["oldest_seq"] > 1 for id in "ABC"] == [is_empty] * 3


def test_a_missing_or_silent_archiver_is_reported_without_any_lag(monkeypatch):
    monkeypatch.setattr("kvnode.diagnosis.archive.SILENCE_MS_MIN", 0)
    cluster = led_by("A")
    write(cluster, "CONFIG CLUSTERSET archive_lag_warn_ms 1s")
    assert "No archiver has reported" in archive_warnings(node_info(cluster, "A"))[0]
    report(cluster, "B")
    assert not archive_warnings(node_info(cluster, "A"))
    cluster.run(1000)
    assert "No archiver has checked the archive for more than 1 s" in archive_warnings(node_info(cluster, "A"))[0]


def test_a_problem_survives_a_restart_and_lasts_until_an_archive_has_caught_up():
    cluster = archived()
    assert cluster.client("B").ask("BACKUP ARCHIVED 0 1 conflict 0") == b"OK"
    cluster.run(100)
    cluster.crash("B")
    cluster.start("B")
    cluster.run(1200)
    report(cluster, "B", 1)
    assert field(cluster, "state") == ["conflict"] * 3
    report(cluster, "C")
    assert field(cluster, "state") == ["ok"] * 3


def test_no_state_is_sent_below_version_5():
    cluster = archived(cluster_version_max=4)
    cluster.hold("B>A")
    report(cluster, "B")
    assert cluster.messages("B>A", ArchiveProgress)
    assert not cluster.messages("B>A", ArchiverReport)
