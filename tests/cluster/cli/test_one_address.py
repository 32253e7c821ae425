"""Tests the tools when a tunnel or a load balancer is the only way into a cluster."""

import json
import os
import socket
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from kvclient import NotApplied
from kvclient.requests import command
from kvnode.admin.backup import create
from kvnode.admin.cluster import live_cluster
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.survey import survey
from kvnode.admin.fetching import fetcher
from kvnode.admin.fetching.client_port import ClientPortTransport
from kvnode.admin.history import download
from kvnode.admin.history.download import fetch_backup
from kvnode.versions import SUPPORTED
from tests.support.certificates import Authority
from tests.support.cli.running import output_of
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually
from tests.support.cluster.tunnels import FarCluster, tunnel
from tests.support.releases import release_environment

USERS = """\
user default on >pw ~* &* +@all
user info on >pw +info
user backup on >pw +info +dbsize +backup %R~*
user old-backup on >pw +info +config|get +dbsize %R~*
"""


@pytest.fixture(autouse=True)
def _in_process(monkeypatch, tmp_path):
    monkeypatch.setattr(create, "NICENESS", 0)
    monkeypatch.chdir(tmp_path)


def ready(cluster):
    started(cluster)
    eventually(lambda: all(cluster.info(id)["cluster_identity"] for id in cluster.ids), "all have the identity")
    return cluster


@pytest.fixture(scope="module")
def _lasting(tmp_path_factory):
    root = tmp_path_factory.mktemp("far")
    (root / "users.acl").write_text(USERS)
    with closing(FarCluster(root, options={"acl_file": root / "users.acl"})) as cluster:
        cluster.credentials["password"] = "pw"
        yield cluster.with_tls(Authority(root / "certificates"))


@pytest.fixture
def secured(_lasting, monkeypatch):
    """The variables are those of env.sh, but without a backup certificate."""
    monkeypatch.setenv("KVCLIENT_NODES", _lasting.spec)
    monkeypatch.setenv("KVCLIENT_CLUSTER_IDENTITY", ready(_lasting).info("A")["cluster_identity"])
    monkeypatch.setenv("KVCLIENT_PASSWORD", "pw")
    monkeypatch.setenv("KVCLIENT_TLS_CA_FILE", _lasting.credentials["ssl_ca_certs"])
    return _lasting


@pytest.fixture
def far(tmp_path):
    with closing(FarCluster(tmp_path / "far")) as cluster:
        yield cluster


@pytest.fixture(params=["tunnel", "balancer"])
def entrance(secured, request):
    with tunnel(*map(secured.address, secured.followers()[:1] if request.param == "tunnel" else "ABC")) as address:
        yield "--node", address


def status(*words, code=0):
    return json.loads(output_of("status", "--json", "--timeout", 10, *words, code=code))


def check_healthy(cluster, *words):
    report = status("--writes", *words)
    assert report["leader"] == cluster.wait_for_leader()
    rows = [(each["id"], each.get("node"), each["address"], each["alive"]) for each in report["members"]]
    assert rows == [(id, id, "{}:{}".format(*cluster.listed(id)), True) for id in cluster.ids]
    return report


def test_status_shows_every_member(secured, entrance, monkeypatch):
    assert check_healthy(secured, *entrance)["security_warnings"] == []
    monkeypatch.setenv("KVCLIENT_NODES", entrance[1])
    check_healthy(secured, "--user", "info")
    assert entrance[1] not in output_of("member", "list")


def test_leadership_moves_to_every_member(secured, entrance):
    for id in "ABC":
        secured.wait_until_equal()
        output_of("transfer-leader", id, *entrance)
        assert secured.wait_for_leader() == id


def test_settings_and_users_change(secured, entrance):
    output_of("config", "set", "maxmemory", "123456789", *entrance)
    assert "123456789" in output_of("config", "list", "--json", *entrance)
    output_of("config", "unset", "maxmemory", *entrance)
    output_of("user", "add", "shop", *entrance)
    assert "shop" in output_of("user", "list", *entrance)
    output_of("user", "remove", "shop", *entrance)


def test_a_backup_needs_no_peer_port(secured, entrance):
    client = secured.client("A", **secured.credentials)
    client.set("before", os.urandom(2_500_000))
    assert output_of("checkpoint", *entrance).count("digest") == 3
    client.set("after", os.urandom(1_500_000))
    for words in ["--user", "backup"], ["--with-log"]:
        text = output_of("backup", "file", *words, *entrance)
        assert (secured.wait_until_equal() in text, "kvnode:" in text) == (True, False), text
    denials = [secured.info(id, "security")["acl_access_denied_cmd"] for id in "ABC"]
    assert "+backup" in output_of("backup", "file", "--user", "old-backup", *entrance, code=2)
    assert denials == [secured.info(id, "security")["acl_access_denied_cmd"] for id in "ABC"]
    for seq, position in (0, 2**63 - 1), (2**63 - 1, 0):
        assert [client.execute_command("BACKUP", part, seq, position)[0] for part in ("LOG", "CHECKPOINT")] == [b""] * 2


def test_the_node_that_supplies_a_backup_answers_its_read(secured):
    for id in "AB":
        secured.client(id, **secured.credentials).config_resetstat()
    with tunnel(*map(secured.address, "AB")) as address:
        output_of("backup", address, "file")
    assert {"cmdstat_dbsize", "cmdstat_backup"} <= secured.info("A", "commandstats").keys()


def test_a_backup_continues_if_its_node_dies_behind_a_balancer(secured, monkeypatch):
    client = secured.client("A", **secured.credentials)
    for key in "abc":
        client.set(key, os.urandom(1_100_000))
    digest, ask, nodes = secured.wait_until_equal(), ClientPortTransport.execute, []

    def die_after_one_piece(self, *arguments):
        nodes.append(self._connection.info.node)
        if len(nodes) == 2:
            secured.kill(nodes[0])
        return ask(self, *arguments)

    monkeypatch.setattr(ClientPortTransport, "execute", die_after_one_piece)
    with tunnel(*map(secured.address, [*secured.followers(), secured.wait_for_leader()])) as address:
        assert digest in output_of("backup", address, "file")
    assert len(set(nodes)) == 2


def test_listed_addresses_are_not_tried_while_their_members_answer_another_way(secured, entrance):
    """They might time out, or take long to resolve."""
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(secured.listed(id))) for id in "ABC"]
        for tool in "status --timeout 10", "member list", "transfer-leader", "backup file":
            output_of(*tool.split(), *entrance)
        for listener in listeners:
            listener.setblocking(False)
            with pytest.raises(BlockingIOError):
                listener.accept()


def test_one_listed_address_is_enough_even_if_it_leads_to_another_member(far, monkeypatch):
    leader, follower = ready(far).wait_for_leader(), far.followers()[0]
    monkeypatch.setenv("KVCLIENT_NODES", far.spec)
    with tunnel(far.address(follower), at=far.listed(follower)) as address:
        for words in [], ["--node", address], ["--cluster", far.spec]:
            check_healthy(far, *words)
            output_of("config", "set", "maxmemory", "1GiB", *words)
            output_of("backup", "file", *words)
    with tunnel(far.address(follower), at=far.listed(leader)) as address:
        check_healthy(far, "--node", address)
        for tool in "config unset maxmemory", "backup file", "transfer-leader":
            output_of(*tool.split(), "--node", address)


def test_another_cluster_at_the_listed_addresses_gets_no_command(far, make_cluster):
    other = ready(make_cluster())
    near, dead = ready(far).followers()
    with ExitStack() as stack:
        for id in "ABC":
            stack.enter_context(tunnel(other.address(id), at=far.listed(id)))
        address = stack.enter_context(tunnel(far.address(near)))
        check_healthy(far, "--node", address)
        survey(connector := Connector(), [address], 10)
        with pytest.raises(NotApplied, match="another cluster"):
            connector.execute("{}:{}".format(*far.listed(dead)), command("SET", "k", "v"), 10)
        far.kill(dead)
        text = output_of("status", "--node", address, "--timeout", 10)
        assert ("2 of 3 members up" in text, other.info("A")["cluster_identity"] in text) == (True, True), text
        output_of("member", "remove", dead, "--node", address)
    assert (far.info(near)["removed_members"], other.info("A")["removed_members"]) == (dead, "")


def test_the_reached_member_is_removed_only_if_another_can_be_reached(far):
    near = ready(far).followers()[0]
    with tunnel(far.address(near)) as address:
        assert "a member that stays" in output_of("member", "remove", near, "--node", address, code=2)
    with tunnel(*map(far.address, [near, *"ABC"])) as address:
        text = output_of("member", "remove", near, "--node", address)
    assert (f"Removed {near}" in text, address in text, far.wait_for_exit(near)) == (True, False, 6)


def test_the_reached_member_loses_its_quorum_and_dies(far, monkeypatch):
    ready(far).client("A").set("k", "v")
    digest = far.wait_until_equal()
    far.kill("B", "C")
    far.wait_for_info("A", leader="")
    far.client("A").config_set("request_timeout_ms", 200)

    def fetch_after_its_death(*arguments, **options):
        far.kill("A")
        fetch_backup(*arguments, **options)

    with tunnel(far.address("A")) as address:
        assert "There is no leader; 1 of 3 members up" in output_of(
            "status", "--node", address, "--timeout", 10, code=1
        )
        text = output_of("backup", address, "file")
        assert ("may lack" in text, digest in text) == (True, True), text
        monkeypatch.setattr(download, "fetch_backup", fetch_after_its_death)
        monkeypatch.setattr(fetcher, "PATIENCE_S", 0)
        assert address in output_of("backup", address, "second", code=1)
        assert not list(Path().glob("second*"))
        assert "No member answered" in output_of("status", "--node", address, code=1)


def test_status_tells_the_truth_about_release_0_4_0(far, monkeypatch):
    far.environments = dict.fromkeys("ABC", release_environment("0.4.0"))
    leader, (near, other) = ready(far).wait_for_leader(), far.followers()
    with tunnel(*map(far.address, "ABC")) as address:
        check_healthy(far, "--node", address)
        output_of("backup", address, "file")
    with tunnel(far.address(near)) as address:
        monkeypatch.setenv("KVCLIENT_NODES", address)
        assert f"{leader} is the leader; 3 of 3 members up" in output_of("status", "--writes", "--timeout", 10)
        far.kill(other)
        far.wait_for_info(near, **{f"member_{other}": {"alive": 0}})
        assert f"{leader} is the leader; 2 of 3 members up" in output_of("status", "--timeout", 10)
        assert f"from {leader} to {near}" in output_of("transfer-leader", near)
        output_of("member", "remove", other)


def test_an_upgrade_through_a_follower_names_the_command_that_helps(far, monkeypatch):
    far.options["cluster_version_max"] = 3
    near = ready(far).followers()[0]
    monkeypatch.setattr(live_cluster, "PATIENCE_S", 1000)
    with tunnel(far.address(near)) as address:
        monkeypatch.setenv("KVCLIENT_NODES", address)
        assert f"`kvnode transfer-leader {near}`" in output_of("upgrade", "finish", code=1)
        output_of("transfer-leader", near)
        assert f"from 3 to {SUPPORTED}" in output_of("upgrade", "finish")
        output_of("transfer-leader")
        assert f"held at {SUPPORTED}" in output_of("upgrade", "begin")
        assert "not held" in output_of("upgrade", "finish")


@pytest.mark.parametrize("is_balanced", [False, True])
def test_a_restricted_user_archives_through_one_address(secured, is_balanced):
    secured.client("A", **secured.credentials).set("archived", str(is_balanced))
    with tunnel(*map(secured.address, secured.ids if is_balanced else secured.followers()[:1])) as address:
        output_of("archive", "archive", "--once", "--node", address, "--user", "backup")
        assert "+backup" in output_of("archive", "archive", "--node", address, "--user", "old-backup", code=2)
    assert json.loads(output_of("verify", "archive", "--json"))["digest"] == secured.wait_until_equal()
