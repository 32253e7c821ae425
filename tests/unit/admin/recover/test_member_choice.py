"""`recover` and `branch` read the running cluster from a member that retains the point. A has a new disk."""

from types import SimpleNamespace

import pytest

from kvnode.admin.formatting import moment
from tests.support.cli.recovering import ASK, commands_in, saved
from tests.support.cli.virtual_recovery import RecoveryTools


@pytest.fixture
def tools(monkeypatch, tmp_path):
    with RecoveryTools(monkeypatch, tmp_path, "ABC", segment_bytes=4096, retain_bytes=20_000) as tools:
        yield tools


@pytest.fixture
def before_flush(tools):
    cluster, client = tools.cluster, tools.client("B")
    for _ in range(12):  # A whole log would be sent to A in place of a checkpoint.
        client.set("filler", "x" * 5000)
        for id in "BC":
            tools.client(id).save()
    client.set("color", "green")
    point = SimpleNamespace(seq=cluster[cluster.leader].raft.commit_seq, time=moment(tools.wall_ms() + 500))
    tools.sleep(1)
    client.flushall()
    cluster.crash("A")
    cluster.wipe("A")
    for id in "BC":
        tools.client(id).set("later", id)
        tools.client(id).save()
    cluster.start("A")
    cluster.run_until(lambda: cluster["A"].raft.may_vote)
    starts = [tools.client(id).info("raft")["earliest_restorable_seq"] for id in "ABC"]
    assert starts[0] > point.seq + 1 > max(starts[1:])
    return point


@pytest.fixture(params=["ABC", "A"])
def addresses(request, tools, monkeypatch):
    monkeypatch.setenv("KVCLIENT_NODES", ",".join(map(tools.address, request.param)))


def test_recover_finds_a_point_that_only_other_members_retain(tools, before_flush, addresses):
    client = tools.client("B")
    assert commands_in(tools.run("recover")) == [["--undo", str(before_flush.seq + 1), *ASK]]
    for point in ("--undo flush", f"--until-seq {before_flush.seq}", f"--until-time {before_flush.time}"):
        for log in saved("*.backup"):
            log.unlink()
        assert "warning" not in tools.run(f"recover {point} --yes --again")
        assert client.getdel("color") == b"green"
        assert saved("*.backup")


@pytest.mark.parametrize("has_quorum", [True, False])
def test_branch_finds_a_point_that_only_other_members_retain(tools, before_flush, addresses, has_quorum):
    if not has_quorum:
        tools.cluster.elect("A")
        tools.cluster.partition("A B C")
        tools.cluster.client("A").send("SET newest A")
        tools.sleep(10)
    for point in (("--until-seq", before_flush.seq), ("--until-time", before_flush.time)):
        with tools.branch(*point) as branch:
            assert branch.get("color") == b"green"


def test_a_longer_log_that_cannot_be_used_is_named(tools, before_flush):
    tools.hidden = {"B", "C"}
    assert "B retains an older log than A" in tools.run("recover")
