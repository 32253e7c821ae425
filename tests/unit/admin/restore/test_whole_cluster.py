"""Tests the restore of a whole cluster through its restore file, and the operator's slips, on stopped members."""

import errno
import os
import shutil
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest
from click.testing import CliRunner

from kvclient.cluster.node_info import NodeInfo
from kvnode.admin.errors import Refusal
from kvnode.admin.history.data_dir import scan_directory
from kvnode.admin.restore.survivors import choose_logs
from kvnode.cli import main
from kvnode.config.config import load
from kvnode.log.directory import identify, lock, owner_of, read_identity
from kvnode.log.errors import LogError
from kvnode.log.files import REAL, RealFiles
from kvnode.log.recovery import open_log
from kvnode.log.wal import LogOptions
from kvnode.runtime.disk.opening import StartError, _adopt_restored_name, _refuse_unfinished_restore
from tests.support.cli.running import done, output_of, refused, run
from tests.support.cli.small_logs import append, make, tree
from tests.support.cli.virtual_tools import VirtualTools
from tests.support.small_cluster import Cluster

FILE = "operator/cluster.restore"
MEMBERS = "A=127.0.0.1:1,B=127.0.0.1:2,C=127.0.0.1:3"


@pytest.fixture(autouse=True)
def _without_running_nodes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    VirtualTools(monkeypatch, Cluster(down="ABC"))


@pytest.fixture
def cluster(tmp_path):
    """The admin's folders are in this directory. Server X has etc/X and var/X. The backup lacks the second entry."""
    done("init", "--cluster", MEMBERS, "--data", str(tmp_path / "var"), "--out", ".")
    for id in "ABC":
        push(id)
    write("A")
    done("backup", "var/A", "backup")
    write("A")


def push(id):
    shutil.copytree(f"node-{id}", f"etc/{id}", dirs_exist_ok=True)


def settings(id):
    return load({}, {}, Path("etc", id, "kvnode.toml"))


def owner(id):
    config = settings(id)
    return owner_of(REAL, config.data, id, config.member_ids, config.cluster_name, config.join)


def write(id):
    """Open the log as the server's node would, and append an entry."""
    about = {"cluster_id": owner(id).cluster_id, "node_id": id, "members": owner(id).members}
    log = open_log(settings(id).data, options=LogOptions(segment_bytes=4096), **about).log
    log.save_hard_state(9, None)
    append(log, ["SET", b"key%d" % log.last_seq, b"v"])
    log.close()


def last_seq(directory):
    return scan_directory(REAL, Path(directory)).end.seq


def on(id, file=FILE):
    return "restore", file, "--config", f"etc/{id}/kvnode.toml"


def files(*places):
    found = {name: digest for place in places for name, digest in tree(Path(place)).items()}
    return {name: digest for name, digest in found.items() if not name.endswith((".undone", ".restore", "/lock"))}


def test_all_members_get_the_same_state_name_and_pinned_identity(cluster):
    servers = files("etc", "var")
    done("restore", "backup")
    assert files("etc", "var") == servers
    push("B")  # The order of copying and restoring does not matter.
    for id in "ABC":
        assert CliRunner().invoke(main, on(id, "-"), input=Path(FILE).read_bytes()).exit_code == 0
        assert Path(f"etc/{id}/kvnode.toml").read_text() == Path(f"node-{id}/kvnode.toml").read_text()
    found = [identify(REAL, Path("var", id), owner(id)) for id in "ABC"]
    ((_, identity, may_vote),) = {(each.origin, each.cluster_identity, each.may_vote) for each in found}
    assert not may_vote
    assert Path(FILE).stat().st_mode & 0o077 == 0
    assert f"IDENTITY={identity}\n" in Path("operator/env.sh").read_text()
    assert [last_seq(each) for each in sorted(Path("var").glob("A*"))] == [1, 2]


def test_repeated_steps_keep_later_writes(cluster):
    done("restore", "backup")
    done(*on("A"))
    write("A")
    before = files(".")
    assert "pass --again" in output_of("restore", "backup")
    assert "already restored" in done(*on("A"))
    assert "has already run" in refused(*on("A"), "--undo")
    assert files(".") == before


def test_the_file_of_an_earlier_restore_is_refused(cluster):
    done("restore", "backup")
    shutil.copy(FILE, "first")
    done(*on("A"))
    stale = Path("etc/A/kvnode.toml").read_bytes()
    done("restore", "backup", "--again")
    for id in "AB":  # B has skipped the first restore.
        assert "Restored " in done(*on(id))
    assert "later restore" in refused("restore", "first")
    assert "later restore" in refused(*on("A", "first"))
    Path("etc/A/kvnode.toml").write_bytes(stale)
    assert "later restore" in refused(*on("A", "first"))


def test_undo_brings_back_every_file_and_the_restore_can_resume(cluster):
    before = files(".")
    done("restore", "backup", "--members", "A, B")
    assert not Path("node-C").exists()
    assert "is not a member of the restored cluster" in refused(*on("C"))
    done(*on("A"))
    push("B")
    for _ in range(2):
        for step in (("restore", FILE), on("A"), on("B")):
            done(*step, "--undo")
        assert files(".") == before
    done("restore", FILE)
    assert load({}, {}, Path("node-A/kvnode.toml")).member_ids == ("A", "B")


def test_two_prepared_restores_are_undone_in_turn(cluster):
    before = files("node-A", "node-C")
    done("restore", "backup", "--members", "A,B")
    done("restore", "var/A")
    done(*done("restore", FILE, "--undo").partition("also run: kvnode ")[2].split())
    assert files("node-A", "node-C") == before


def test_bad_input_and_a_running_node_change_nothing(cluster):
    make(Path("other"))
    assert "pass --other-cluster" in refused("restore", "other")
    assert "no folder node-D" in refused("restore", "backup", "--members", "A,D")
    assert "cannot read the log of A" in refused("restore", "--survivors", "A")
    assert "--undo needs" in refused("restore", "backup", "--undo")
    done("restore", "other", "--other-cluster")
    before, whole = files("etc", "var"), Path(FILE).read_bytes()
    assert "already fixes" in refused(*on("A"), "--until-seq", "1")
    assert "not an intact" in refused(*on("A", "-"))
    for size in (50, 5000, len(whole) - 1):
        Path("part").write_bytes(whole[:size])
        assert "cluster.restore" in refused(*on("A", "part"))
    assert "belongs to member A" in refused(*on("B"), "--data", "var/A")
    assert "name the old cluster" in refused(*on("A"), "--cluster", MEMBERS)
    held = lock(REAL, Path("var/A"))
    assert "Stop the node" in refused(*on("A"))
    REAL.unlock(held)
    assert files("etc", "var") == before


def test_a_member_that_was_started_before_its_restore_is_restored(cluster):
    done("restore", "backup")
    push("A")
    with pytest.raises(LogError, match="run `kvnode restore` for this member first"):
        write("A")
    push("B")
    write("B")
    assert "The old data is kept" in done(*on("B"))


@pytest.mark.parametrize("undo", [(), ("--undo",)])
def test_a_server_never_starts_empty_after_a_failed_step(cluster, monkeypatch, undo):
    done("restore", "backup")
    sync = RealFiles.fsync_dir
    for failing in count():
        done(*on("A"), *(() if undo else ("--undo",)))
        calls = count(-failing)

        def fail(files, path, calls=calls):
            if not next(calls):
                raise OSError(errno.ENOSPC, "No space left on device")
            sync(files, path)

        with monkeypatch.context() as patch:
            patch.setattr(RealFiles, "fsync_dir", fail)
            result = CliRunner().invoke(main, [*on("A"), *undo])
        if result.exit_code == 0:
            break
        assert (result.exit_code, "No space left" in result.stderr) == (1, True)
        with suppress(StartError):
            _refuse_unfinished_restore(settings("A"))
            assert Path("var/A/identity").exists()
        done(*on("A"), *undo)
        assert identify(REAL, Path("var/A"), owner("A"))
        assert [last_seq(each) for each in sorted(Path("var").iterdir())] == ([2] if undo else [1, 2])
    assert failing > 2


def test_a_survivor_refuses_to_drop_entries_that_it_got_since(cluster):
    assert "machines of B, C" in done("restore", "--survivors", "A", "var/A")
    write("A")
    assert "has newer entries" in refused(*on("A"))
    done("restore", "--survivors", "A", "var/A")
    done(*on("A"))
    assert (last_seq("var/A"), settings("A").member_ids) == (3, ("A",))


def answers(**nodes):
    common = {"members": f"{MEMBERS},D=127.0.0.1:4", "may_vote": 1, "durable_seq": 5, "commit_seq": 0}
    return {id.lower(): NodeInfo.of(common | {"node": id} | fields) for id, fields in nodes.items()}


@pytest.mark.parametrize(
    ("nodes", "named", "reason"),
    [
        (answers(A={"leader": "B"}), "A", "not lost: B is the leader"),
        (answers(A={}, B={}, C={}), "ABC", "not lost: A, B, C are running"),
        (answers(A={}, B={}), "A", "B survived too"),
        (answers(A={}) | {"b": NodeInfo.of({"node": "B", "state": "loading"})}, "A", "B survived too"),
        (answers(A={}), "AB", "cannot read the log of B"),
        (answers(A={}, B={"via": "A", "durable_seq": 6}), "AB", "B has a longer log"),
    ],
)
def test_no_running_quorum_or_survivor_is_left_out(nodes, named, reason):
    with pytest.raises(Refusal, match=reason):
        choose_logs(nodes, set(named), set())


def test_a_removed_member_that_is_loading_is_no_survivor():
    nodes = answers(A={"removed_members": "X"}) | {"x": NodeInfo.of({"node": "X", "state": "loading"})}
    assert choose_logs(nodes, {"A"}, set()) == {"A": "a"}


def test_survivors_may_be_empty_relayed_or_copied():
    nodes = answers(A={}, B={"via": "A"}, C={"may_vote": 0, "durable_seq": 0})
    assert choose_logs(nodes, set("ABCD"), {"D"}) == {"A": "a"}


@pytest.mark.root
@pytest.mark.parametrize("is_new_machine", [False, True])
def test_root_leaves_all_files_to_the_nodes_user(cluster, is_new_machine):
    def paths():
        return [path for place in map(Path, ("etc", "var")) for path in (place, *place.rglob("*"))]

    done("restore", "backup")
    for path in paths():
        os.chown(path, 65534, 65534)
    if is_new_machine:
        shutil.rmtree("var")
    done(*on("A"))
    assert {(path.stat().st_uid, path.stat().st_gid) for path in paths()} == {(65534, 65534)}


def test_the_advice_to_recover_reaches_a_local_cluster_on_other_ports():
    make(Path("data/C"), "C")
    cluster = "A=127.0.0.1:1/2,B=127.0.0.1:3/4,C=127.0.0.1:5/6"
    result = run("restore", "data/C", "--until-seq", "3", "--cluster", cluster, "--node", "127.0.0.1:3")
    assert f"  kvnode recover data/C --until-seq 3 --cluster {cluster}\n" in result.output
    assert "--other-cluster --until-seq 5 --node 127.0.0.1:1`" in result.output


def test_a_local_cluster_is_restored_from_one_of_its_own_directories():
    make(Path("data/C"), "C")
    held = lock(REAL, Path("data/C"))
    assert "Stop the cluster" in refused("restore", "data/C")
    REAL.unlock(held)
    assert "give its parent" in refused("restore", "data/C", "--data", "data/C")
    done("restore", "data/C", "--until-seq", "3")
    assert [last_seq(f"data/{id}") for id in "ABC"] == [3, 3, 3]
    assert len({read_identity(REAL, Path("data", id)).cluster_id for id in "ABC"}) == 1
    member, unrelated = load({"id": "A"}, {}), load({"id": "dev", "cluster": "dev=127.0.0.1:1"}, {})
    for config in (member, unrelated):
        _adopt_restored_name(config)
    assert (member.cluster_name[:7], unrelated.cluster_name) == ("kvnode-", "")
    done("restore", "data/cluster.restore", "--undo")
    assert (last_seq("data/C"), Path("data/cluster_name").read_text()) == (5, "")
