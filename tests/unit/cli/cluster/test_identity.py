"""Tests that `init`, `restore` and `status` keep clusters and members apart."""

from dataclasses import replace

import pytest

from kvclient.cluster.node_info import NodeInfo
from kvclient.cluster.strangers import strangers_to_majority
from kvclient.cluster.view import Answer, ClusterView
from kvclient.diagnosis import why_no_leader
from kvnode.config.config import ConfigError, load
from kvnode.log.errors import ForeignLogError
from kvnode.log.identity import cluster_id
from kvnode.log.recovery import open_log
from tests.support.cli.running import output_of
from tests.support.small_cluster import Cluster

REMOTE = "A=a:3000,B=b:3000/4000,C=c:3000/peer:13000"


def init(out, *options, cluster=REMOTE, code=0):
    return output_of("init", "--cluster", cluster, "--out", out, "--data", out.parent / "data", *options, code=code)


def use_directory(out):
    config = load({}, {}, out / "node-A/kvnode.toml")
    members = config.member_ids
    log = open_log(config.data, cluster_id=cluster_id(members, config.cluster_name), node_id="A", members=members).log
    log.save_identity(replace(log.identity, may_vote=True))
    log.close()


def stopped_cluster(data, leader):
    cluster = Cluster(data=data)
    cluster.run(250)
    cluster.elect(leader)
    cluster.crash(*"ABC")
    return data


def test_init_gives_all_members_one_name_and_no_default_peer_port(tmp_path):
    init(tmp_path / "out")
    files = sorted(tmp_path.glob("out/node-*/kvnode.toml"))
    (name,) = {load({}, {}, file).cluster_name for file in files}
    assert name
    assert f'cluster = "{REMOTE}"' in files[0].read_text()


def test_a_node_of_a_second_init_refuses_the_first_ones_directory(tmp_path):
    init(tmp_path / "first")
    use_directory(tmp_path / "first")
    init(tmp_path / "second")
    with pytest.raises(ForeignLogError, match="Each `kvnode init` names a new cluster"):
        use_directory(tmp_path / "second")


@pytest.mark.parametrize(("cluster", "options"), [("A=127.0.0.1:3000", ()), (REMOTE, ("--cluster-name", "same"))])
def test_a_second_init_refuses_a_directory_on_this_machine(tmp_path, cluster, options):
    init(tmp_path / "first", *options, cluster=cluster)
    use_directory(tmp_path / "first")
    assert "data of an earlier cluster" in init(tmp_path / "second", *options, cluster=cluster, code=2)
    assert not (tmp_path / "second").exists()


def test_restore_does_not_offer_one_members_file_for_the_others(tmp_path):
    init(tmp_path / "out")
    source = stopped_cluster(tmp_path / "old", "A") / "A"
    output = output_of("restore", source, "--config", tmp_path / "out/node-A/kvnode.toml")
    assert f"kvnode restore {source} --config FILE\n" in output


def test_restore_refuses_sources_with_different_identities(tmp_path):
    sources = [stopped_cluster(tmp_path / leader, leader) / leader for leader in "AB"]
    output = output_of("restore", *sources, "--cluster-name", "new", "--id", "A", "--data", tmp_path / "new", code=2)
    assert "their cluster identities differ" in output


@pytest.mark.parametrize(("gone", "error"), [("A", "another member"), ("c", "another member"), ("B, C", "quorum")])
def test_gone_members_must_be_a_minority_of_other_members(gone, error):
    with pytest.raises(ConfigError, match=error):
        load({"id": "A", "gone_members": gone}, {})


def info(node, **fields):
    return NodeInfo.of({"node": node, "leader": "A", "term": 2, "state": "", "members": REMOTE, **fields})


@pytest.mark.parametrize(
    ("fields", "heard", "state"),
    [
        ({}, "alive=1,lag=0", ""),
        ({}, "alive=0", "not following"),
        ({"term": 1}, "alive=1", "not following"),
        ({"leader": ""}, "alive=1", "not following"),
        ({"state": "cut off"}, "alive=0", "cut off"),
    ],
)
def test_a_member_is_ok_only_if_it_follows_the_leader(fields, heard, state):
    member, leader = Answer("c:1", info("C", **fields)), Answer("a:1", info("A", role="leader", member_C=heard))
    assert ClusterView([member, leader]).state_of(member) == state


@pytest.mark.parametrize(
    ("ours", "theirs", "members", "expected"),
    [
        ("x", "y", REMOTE, ["c:3000"]),
        ("x", "", REMOTE, []),
        ("", "y", "A=p:1,B=q:1,C=c:3000", ["c:3000"]),
        ("", "", "A=p:1,B=q:1,C=c:3000", ["c:3000"]),
        ("x", "x", "A=p:1,B=q:1,C=c:3000", []),
        ("", "", "A=moved:1,B=b:3000,C=c:3000", []),
    ],
)
def test_a_node_of_another_cluster_is_recognized_even_as_a_leader(ours, theirs, members, expected):
    nodes = {f"{id.lower()}:3000": info(id, cluster_identity=ours, member_C="alive=0") for id in "AB"}
    nodes["c:3000"] = info("C", cluster_identity=theirs, members=members, role="leader", term=9)
    assert list(strangers_to_majority(nodes)) == expected


def test_newly_restored_members_have_not_lost_their_quorum():
    waiting = {"leader": "", "state": "no vote", "last_seq": 5, "newly_restored": 1, "why_no_leader": "waiting"}
    assert why_no_leader([info(id, **waiting) for id in "AB"], has_leader=False) == ["waiting"]
