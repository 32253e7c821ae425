"""Tests the tools that read directories and backups whose members have changed."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from kvnode.admin.history.backup_file import read_backup
from kvnode.log.checkpoint import checkpoint_path
from kvnode.log.directory import read_identity
from kvnode.log.files import REAL
from kvnode.log.identity import encode_identity
from kvnode.membership import Membership
from tests.support.cli.running import NEW, done, refused, run
from tests.support.cli.small_logs import MEMBERS, append, open_or_make

LEARNING = Membership(MEMBERS, "D", (), {id: f"{id.lower()}:1/2" for id in "ABCD"})
FOUR = LEARNING.promoted()
REPLACED = LEARNING, FOUR, FOUR.without("A")
QUORUM = "writes acknowledged after the copying began"


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def make(ids, *changes, term=1):
    """Write a directory with the right to vote for each id. Only its last entry is not known to be committed."""
    for id in ids:
        log = open_or_make(Path(id), node_id=id)
        append(log, ["IDENTITY", b"a" * 32], ["SET", b"key", b"MEMBERS"])
        for change in changes:
            append(log, change.entry(log.last_seq + 1) if isinstance(change, Membership) else change, term=term)
        log.close()
        founders = MEMBERS if id in MEMBERS else ()
        identity = replace(read_identity(REAL, Path(id)), may_vote=True, has_joined=True, members=founders)
        Path(id, "identity").write_bytes(encode_identity(identity))


def restore(*sources):
    return done("restore", *sources, *NEW, "--data", "from-" + "".join(sources))


def test_restore_drops_the_old_members():
    make("D", *REPLACED)
    done("backup", "D", "plain")
    for source in ("D", "plain"):
        restore(source)
        state = read_backup(REAL, checkpoint_path(Path(f"from-{source}"), 5)).state
        assert [entry[0] for block in state.blocks() for entry in block] == ["VERSION", "SET"]


def test_a_quorum_of_copies_is_one_of_the_logged_voters():
    make("ABCD", *REPLACED)
    assert QUORUM in restore("B", "D")
    assert "no copy of B, C was given\n" in restore("D")


def test_the_copy_of_a_removed_member_does_not_count():
    make("A", LEARNING, FOUR)
    make("B", *REPLACED)
    assert "no copy of C, D was given; A was a removed member" in restore("A", "B")


def test_the_copy_of_a_learner_does_not_count():
    make("ABD", LEARNING)
    assert "no copy of B, C was given; D was a learner" in restore("A", "D")
    assert QUORUM in restore("A", "B")


def test_a_change_that_is_not_known_to_be_committed_counts():
    """C and D may have gone on to remove A, and to commit writes without B."""
    make("AB", LEARNING, FOUR)
    assert "no copy of C, D was given" in restore("A", "B")


def test_a_change_that_a_later_leader_replaced_does_not_count():
    make("A", replace(LEARNING, learner="").without("B"))
    make("B", ["NOOP"], term=2)
    assert QUORUM in restore("A", "B")


def test_a_newer_backup_names_the_voters_for_older_copies():
    make("AB")
    make("C", *REPLACED)
    done("backup", "C", "plain")
    assert "A was a removed member" in restore("A", "B", "plain")


def test_a_joiner_that_knows_no_voters_is_no_quorum():
    make("D")
    assert "no copy of other members was given" in restore("D")
    assert "node D, cluster " in done("verify", "D")


def test_restore_refuses_the_join_setting(monkeypatch):
    make("A")
    monkeypatch.setenv("KVNODE_JOIN", "a" * 32)
    assert "unset KVNODE_JOIN" in refused("restore", "A", *NEW, "--data", "new")


def test_the_directory_of_a_learner_is_reported_and_not_backed_up():
    make("D", LEARNING)
    assert "this node is a learner; the voters are A, B, C" in done("verify", "D")
    assert "which is a learner; back up a voter" in refused("backup", "D", "plain")


def test_verify_finds_the_members_in_a_log_a_backup_and_a_checkpoint():
    make("D", *REPLACED)
    assert "node D of B, C, D, cluster" in done("verify", "D")
    done("backup", "D", "plain")
    assert "voters     B=b:1/2,C=c:1/2,D=d:1/2" in done("verify", "plain")
    checkpoint = checkpoint_path(Path("D"), 5)
    checkpoint.parent.mkdir(exist_ok=True)
    Path("plain").rename(checkpoint)
    for segment in Path("D").glob("*.log"):
        segment.unlink()
    assert json.loads(run("verify", "D", "--json").stdout)["members"] == ["B", "C", "D"]


def test_inspect_log_shows_the_members():
    make("B", *REPLACED)
    assert "MEMBERS  voters A,B,C; learner D; addresses A=a:1/2," in done("inspect-log", "B", "--verb", "members")
    last = {"members_seq": 5, "voters": {"B": "b:1/2", "C": "c:1/2", "D": "d:1/2"}, "learner": {}, "removed": ["A"]}
    assert json.loads(done("inspect-log", "B", "--json", "--last", "1")).items() >= last.items()
    assert "was created" in done("inspect-log", "B", "--state-at", "2", "--verb", "members")
    done("backup", "B", "plain")
    for source in ("B", "plain"):
        state = "inspect-log", source, "--state-at", "5"
        assert "# members since seq 5: voters B,C,D; removed A; " in done(*state)
        assert json.loads(done(*state, "--json"))["key"] == "key"
        assert json.loads(done(*state, "--json", "--verb", "members")) == last


@pytest.mark.parametrize("operands", [[], [3, 1, 2, 3], [3, b"\xff", b"", b""], [3, b"A=\x1b[2J", b"", b""]])
def test_inspect_log_shows_a_malformed_members_entry(operands):
    make("A")
    log = open_or_make(Path("A"))
    append(log, ["NOOP"], ["MEMBERS", *operands])
    log.close()
    assert "\x1b" not in done("inspect-log", "A")
    assert json.loads(done("inspect-log", "A", "--json", "--last", "1"))["verb"] == "MEMBERS"
