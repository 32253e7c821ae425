"""Which nodes `kvnode backup` and `kvnode restore --survivors` take their data from."""

from pathlib import Path

import pytest

from kvnode import versions
from tests.support.node.members import hold_records, restart, with_learner
from tests.support.node.secured import load_users
from tests.support.small_cluster import led_by


def write_without(cluster, id):
    cluster.partition(id)
    assert cluster.client("A").ask("SET k v") == b"OK"


def test_a_deposed_leader_does_not_supply_the_backup(tools):
    tools.cluster.hold("A")
    tools.cluster.elect("B")
    assert tools.cluster.client("B").ask("SET k v") == b"OK"
    output = tools.run("backup file --node host:3000")
    assert "host:3000 cannot confirm that it is up to date, so the backup comes from host:3001" in output
    assert "file: 1 key" in output


def test_a_follower_that_lags_refers_to_the_leader(tools):
    tools.cluster = led_by("A", cluster_version_max=versions.RELAYS - 1, request_timeout_ms=2000)
    hold_records(tools.cluster, "A", "C")
    assert tools.cluster.client("A").ask("SET k v") == b"OK"
    tools.hidden.update("AB")
    assert "use the leader (A) or try again later" in tools.refused("backup file")
    assert "file: 1 key" in tools.run(f"backup file --node {tools.tunnel('tunnel:1', 'A')}")


def test_without_a_leader_an_empty_log_is_skipped_and_the_operator_is_warned(tools):
    write_without(tools.cluster, "C")
    tools.cluster.crash("C")
    restart(tools.cluster, "A", wiped=True)
    output = tools.run("backup file")
    assert "backing up the log of host:3001, which may lack some acknowledged writes" in output
    assert "file: 1 key" in output


def test_a_learner_does_not_supply_the_backup(tools):
    tools.cluster = with_learner()
    tools.cluster.crash(*"ABC")
    assert "host:3003 is a learner or a removed member" in tools.refused("backup file --node host:3003")
    assert not Path("file").exists()


def test_a_user_that_cannot_confirm_a_read_gets_no_backup(tools):
    load_users(tools.cluster, b"user default on nopass ~* +@all -dbsize")
    assert "pass another --user, or change this one's rules" in tools.refused("backup file")
    assert not Path("file").exists()
    load_users(tools.cluster, b"user default on nopass +info +dbsize +backup %R~*")
    assert "file: 0 keys" in tools.run("backup file")


@pytest.fixture
def _folders(tools, tmp_path):
    """Write the folders of `kvnode init` for the virtual cluster, which has no name."""
    tools.run(f"init --cluster A=host:3000,B=host:3001,C=host:3002 --cluster-name test --data {tmp_path} --out .")
    for file in Path().glob("node-*/kvnode.toml"):
        file.write_text(file.read_text().replace('cluster_name = "test"', ""))


@pytest.mark.usefixtures("_folders")
def test_survivors_are_restored_only_after_a_lost_quorum_and_only_all_together(tools):
    write_without(tools.cluster, "C")
    assert "the quorum is not lost: A is the leader" in tools.refused("restore --survivors C")
    tools.cluster.crash("A")
    tools.cluster.run(2000)
    assert "B, C are running and can vote" in tools.refused("restore --survivors C")
    tools.cluster.crash("C")
    assert "B survived too, and may have later writes" in tools.refused("restore --survivors C")
    assert "cannot read the log of C" in tools.refused("restore --survivors B,C")
    assert not Path("operator/cluster.restore").exists()
    output = tools.run("restore --survivors B")
    assert "1 key" in output
    assert "Erase or disable the machines of A, C." in output


@pytest.mark.usefixtures("_folders")
def test_an_empty_survivor_needs_a_backup(tools):
    tools.run("backup file")
    tools.cluster.crash("A", "B")
    restart(tools.cluster, "C", wiped=True)
    assert "no survivor has a voter's data; give a backup" in tools.refused("restore --survivors C")
    tools.run("restore --survivors C file")
