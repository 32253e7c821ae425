"""Tests how `kvnode status` determines the leader from the members' replies, and what it prints."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import click
import pytest
from click.testing import CliRunner

from kvnode.admin.cluster.overview import Overview
from kvnode.admin.status import StatusReport
from kvnode.cli import main
from kvnode.cli.cluster.status_text import status_object, summary, table
from kvnode.diagnosis.diagnose import diagnose
from tests.support.cli.views import view_of
from tests.support.fake_resolver import fake_resolver


@contextmanager
def server(info: bytes) -> Iterator[int]:
    """Yield the port of a server that greets one client and replies to its first request with `info`."""

    def serve() -> None:
        link, _ = listener.accept()
        with link:
            for reply in (b"%0\r\n+OK\r\n", b"$%d\r\n%b\r\n" % (len(info), info)):
                link.recv(1000)
                link.sendall(reply)
            link.recv(1)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield listener.getsockname()[1]
        finally:
            thread.join()


def member(node: str, role: str, term: int = 3, leader: str = "B", last_seq: int = 40) -> dict:
    about = {"id": node, "address": f"127.0.0.1:300{'ABC'.index(node)}", "node": node, "role": role}
    numbers = {"term": term, "last_seq": last_seq, "durable_seq": 39, "commit_seq": 38, "applied_seq": 37}
    return about | numbers | {"leader": leader, "state": ""}


def silent(node: str) -> dict:
    return {"id": node, "address": "127.0.0.1:3009", "problem": "connection refused"}


def overview(statuses):
    return Overview(view_of(statuses))


def find_leader(statuses):
    return overview(statuses).leader


def shown(statuses):
    return click.unstyle(table(overview(statuses)))


def test_the_member_with_the_leader_role_is_the_leader() -> None:
    assert find_leader([member("A", "follower"), member("B", "leader"), member("C", "follower")]) == "B"


def test_the_leader_with_the_higher_term_wins() -> None:
    assert (
        find_leader([member("A", "leader", 2, "A"), member("B", "leader", 3), member("C", "follower", 2, "A")]) == "B"
    )
    assert find_leader([member("A", "follower", 3), member("B", "leader", 3)]) == "B"


def test_an_unreachable_or_demoted_leader_is_not_reported() -> None:
    assert find_leader([member("A", "follower"), silent("B"), member("C", "follower")]) is None
    assert find_leader([member("A", "follower"), member("B", "follower", 2)]) is None


def test_a_leader_that_was_not_queried_is_taken_from_its_follower() -> None:
    assert find_leader([member("A", "follower")]) == "B"


def test_there_is_no_leader_if_no_member_knows_one() -> None:
    assert find_leader([silent("A")]) is None
    assert find_leader([member("A", "candidate", leader="")]) is None


def test_lag_is_counted_from_the_leaders_last_entry() -> None:
    statuses = [member("A", "follower", last_seq=31), member("B", "leader"), silent("C")]
    led, leaderless = overview(statuses), overview(statuses[:1])
    assert [*map(led.lag_of, led.view.answers)] == [9, 0, None]
    assert [*map(leaderless.lag_of, leaderless.view.answers)] == [None]


def test_the_table_shows_every_member_and_fits_a_terminal() -> None:
    statuses = [member("A", "follower", last_seq=31), member("B", "leader"), silent("C")]
    assert max(len(line.rstrip()) for line in shown(statuses).splitlines()) <= 84
    rows = [line.split() for line in shown(statuses).splitlines() if line.strip()]
    assert rows[0] == ["member", "address", "role", "term", "last", "durable", "commit", "applied", "lag", "state"]
    assert rows[2] == ["A", "127.0.0.1:3000", "follower", "3", "31", "39", "38", "37", "9", "ok"]
    assert rows[3] == ["B", "127.0.0.1:3001", "leader", "3", "40", "39", "38", "37", "0", "ok"]
    assert rows[4] == ["C", "127.0.0.1:3009", "no", "answer", "-"]
    assert summary(overview(statuses)) == "B is the leader; 2 of 3 members up.\nC at 127.0.0.1:3009: connection refused"


@pytest.mark.system
def test_json_fields_keep_their_types() -> None:
    text = b"node:1\r\nrole:leader\r\nterm:3\r\nlog_checksum:00000012\r\nlast_seq:40\r\n"
    text += b"durable_seq:39\r\ncommit_seq:38\r\napplied_seq:37\r\n"
    with server(text) as port:
        result = CliRunner().invoke(main, ["status", "--cluster", f"1=127.0.0.1:{port}", "--json"])
    (member,) = json.loads(result.stdout)["members"]
    assert result.exit_code == 0
    assert member == {
        "id": "1",
        "address": f"127.0.0.1:{port}",
        "alive": True,
        "node": "1",
        "role": "leader",
        "term": 3,
        "log_checksum": "00000012",
        "last_seq": 40,
        "durable_seq": 39,
        "commit_seq": 38,
        "applied_seq": 37,
        "lag": 0,
    }


@pytest.mark.system
def test_without_a_leader_the_exit_code_is_1() -> None:
    result = CliRunner().invoke(main, ["status", "--node", "127.0.0.1:1", "--json"])
    assert result.exit_code == 1
    assert json.loads(result.stdout)["leader"] is None
    assert json.loads(result.stdout)["members"][0]["problem"] == "connection refused"


@pytest.mark.system
def test_slow_dns_times_out_without_blocking_other_members() -> None:
    with fake_resolver():
        asked = ["--cluster", "A=a.test:1,B=127.0.0.1:1", "--timeout", "0.1", "--json"]
        result = CliRunner().invoke(main, ["status", *asked])
    members = {member["id"]: member["problem"] for member in json.loads(result.stdout)["members"]}
    assert members == {"A": "timed out", "B": "connection refused"}


def test_an_invalid_target_is_rejected() -> None:
    for arguments in (
        ["--node", "3000"],
        ["--node", "a..b"],
        ["--cluster", "A"],
        ["--cluster", "A=h:1", "--node", "h:1"],
    ):
        result = CliRunner().invoke(main, ["status", *arguments])
        assert result.exit_code == 2
        assert result.stderr.count("\n") == 1


def test_a_refused_member_with_a_higher_term_does_not_hide_the_leader():
    conflict = {"incompatible_members": "B and C were not restored from the same state"}
    statuses = [member("B", "leader") | conflict, member("C", "follower", term=9, leader="") | conflict]
    assert find_leader(statuses) == "B"
    assert "Incompatible members: B and C were not restored" in summary(
        overview(statuses), diagnose(view_of(statuses), {}, 0)
    )


def test_the_summary_shows_disk_space_restorable_time_clock_skew_and_versions():
    new = {"kvnode_version": "0.3.0", "cluster_version": 1, "cluster_version_max": 2, "cluster_version_supported": 2}
    history = {"earliest_restorable_seq": 7, "earliest_restorable_ms": 1_798_192_680_005}
    statuses = [
        member("A", "follower") | new | {"clock_skew_ms": -2500, "cluster_version_max": 1, "disk_bytes_needed": 2**21},
        member("B", "leader") | new | history | {"clock_skew_ms": 1},
        member("C", "follower"),
    ]
    assert summary(overview(statuses), diagnose(view_of(statuses), {}, 0)).splitlines()[1:] == [
        "The cluster version is held at 1 for an upgrade. Run `kvnode upgrade finish` once all members are upgraded "
        "and you need no rollback.",
        "A needs 2.0 MiB more disk space.",
        "Earliest restorable time at B: 2026-12-25T09:58:00.005Z (seq 7).",
        "Clock skew: A -2,500 ms, B +1 ms.",
        "Cluster version: 1; kvnode releases: A 0.3.0 (holds version 1), B 0.3.0, C 0.2.0 or older.",
    ]


@pytest.mark.parametrize(
    ("why", "verb"),
    [("CLIENT PAUSE delays writes", "waiting"), ("B is transferring leadership", "waiting"), ("disk full", "refused")],
)
def test_the_summary_tells_waiting_writes_from_refused_ones(why, verb):
    assert f"Writes are {verb}: {why}" in summary(overview([member("B", "leader") | {"why_no_writes": why}]))


def test_problems_come_before_the_routine_lines():
    usage = {"keys": 1, "log_bytes": 1, "dataset_bytes": 1, "maxmemory_bytes": 1024, "redeliver_keys": "b"}
    statuses = [member("A", "follower") | {"redeliver_keys": "a"}, member("B", "leader") | usage, silent("C")]
    lines = summary(overview(statuses), ["Reload failed.", *diagnose(view_of(statuses), {}, 0)]).splitlines()
    assert [line.split()[0] for line in lines] == ["B", "C", "Reload", "maxmemory", "redeliver_keys", "Keys:", "Data:"]


def test_the_table_shows_standard_terms_for_states():
    statuses = [
        member("A", "follower") | {"state": "cut off, disk full, no vote"},
        member("B", "follower") | {"state": "damage, strays"},
        silent("C") | {"node": "C", "state": "set aside"},
    ]
    states = [line.rpartition("  ")[2] for line in shown(statuses).splitlines()[2:]]
    assert states == ["no quorum, disk full, non-voter", "corrupt, diverged", "repairing"]
    assert status_object(StatusReport(overview(statuses), [], [], []))["members"][1]["state"] == "damage, strays"


def leaderless(node: str, state: str, last_seq: int) -> dict:
    about = {"state": state, "members": "A=a:1,B=b:1,C=c:1", "why_no_leader": f"{node} is waiting"}
    return member(node, "follower", leader="", last_seq=last_seq) | about


def test_too_many_non_voters_are_reported_as_a_permanent_loss_of_quorum() -> None:
    text = summary(overview([leaderless("A", "", 40), leaderless("B", "no vote", 0), leaderless("C", "no vote", 0)]))
    assert "Quorum is lost permanently: too few voters remain without B, C." in text
    assert "Newer data is on A (last seq 40)." in text
    assert "`kvnode restore --survivors A,B,C`" in text
    assert "from all their data directories, not from a backup" in text
    assert "waiting" not in text


def test_a_new_cluster_or_a_single_non_voter_is_not_a_permanent_loss_of_quorum() -> None:
    new = [leaderless(node, "no vote", 0) for node in "ABC"]
    one_down = [leaderless("A", "", 40), leaderless("B", "no vote", 0), silent("C")]
    for statuses in (new, one_down):
        text = summary(overview(statuses))
        assert "permanently" not in text
        assert "A is waiting" in text


def test_a_member_without_a_leader_gives_its_reason_while_the_others_have_one() -> None:
    assert "C is waiting" in summary(
        overview([member("A", "follower"), member("B", "leader"), leaderless("C", "cut off", 0)])
    )


def test_a_reason_is_printed_once_while_another_member_still_follows_the_dead_leader() -> None:
    statuses = [member("A", "follower"), silent("B"), leaderless("C", "", 0)]
    assert summary(overview(statuses)).count("C is waiting") == 1
