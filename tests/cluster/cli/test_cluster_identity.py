"""The clients and tools, given the addresses of two clusters that differ only in their identity."""

import asyncio
import subprocess
from types import SimpleNamespace

import pytest

from kvclient import AsyncKVClient, KVClient, NotApplied, WrongCluster
from tests.support.cli.running import output_of
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import Cluster, eventually, node_environment, program

PIN = "KVCLIENT_CLUSTER_IDENTITY"
USERS = """\
user default on nopass ~* &* +@all
user info on nopass ~* +@read +info
user reader on nopass ~* +@read
"""
TOOLS = ["status", "backup file", "checkpoint", "transfer-leader", "member list", "member add B=127.0.0.1:1"]


def describe(cluster, id="A"):
    identity = eventually(lambda: cluster.info(id)["cluster_identity"], "the cluster has an identity")
    return SimpleNamespace(address="{}:{}".format(*cluster.address(id)), identity=identity, client=cluster.client(id))


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    root = tmp_path_factory.mktemp("pair")
    (root / "users.acl").write_text(USERS)
    clusters = [Cluster(root / name, "A", {"acl_file": root / "users.acl"}) for name in ("ours", "other")]
    try:
        yield [describe(started(cluster)) for cluster in clusters]
    finally:
        for cluster in clusters:
            cluster.close()


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def kvclient(*words):
    done = subprocess.run([*program("kvclient"), *words], capture_output=True, text=True, env=node_environment())
    return done.returncode, done.stdout + done.stderr


def check_names(text, *clusters):
    assert all(each.identity in text for each in clusters), text


@pytest.mark.parametrize("discover", [True, False])
def test_a_pinned_client_writes_only_to_its_cluster(pair, discover):
    ours, other = pair
    options = {"nodes": [other.address, ours.address], "cluster_identity": ours.identity, "discover": discover}

    async def increment():
        async with AsyncKVClient(**options) as client:
            await client.incr("n")

    with KVClient(**options) as client:
        client.set("n", 1)
    asyncio.run(increment())
    assert (ours.client.get("n"), other.client.get("n")) == (b"2", None)


def test_every_kind_of_call_names_both_identities(pair, monkeypatch):
    ours, other = pair
    monkeypatch.setenv(PIN, f' "{ours.identity.upper()}" ')
    with KVClient(other.address) as client:
        for call in (client.get, client.subscribe, client.changes):
            with pytest.raises(WrongCluster) as caught:
                call("k")
            check_names(caught.value.reason, *pair)
    with KVClient(ours.address) as client:
        check_names(client.status(other.address)[0].error, *pair)
    with KVClient(other.address, cluster_identity="") as client:
        assert client.dbsize() == 0


def test_a_pin_needs_permission_for_one_of_two_commands(pair):
    ours, other = pair
    with KVClient(ours.address, username="info", cluster_identity=ours.identity) as client:
        assert client.get("missing") is None
    for user, text in ("info", other.identity), ("reader", r"\+client\|members"):
        client = KVClient(other.address, username=user, cluster_identity=ours.identity)
        with client, pytest.raises(NotApplied, match=text):
            client.get("k")


def test_a_cluster_without_an_identity_is_not_the_pinned_one(pair, make_cluster):
    address = "{}:{}".format(*started(make_cluster("A", {"cluster_version_max": 2})).address("A"))
    with KVClient(address, cluster_identity=pair[0].identity) as client, pytest.raises(NotApplied, match="no cluster"):
        client.set("k", "v")
    output_of("backup", address, "file", "--cluster-identity", pair[0].identity, code=2)


def test_an_invalid_pin_is_refused(pair):
    assert "32 hexadecimal" in output_of("status", "--node", pair[0].address, "--cluster-identity", "shop", code=2)


@pytest.mark.parametrize("tool", TOOLS)
@pytest.mark.parametrize(("order", "is_pinned"), [([0, 1], False), ([0, 1], True), ([1, 0], True), ([1], True)])
def test_a_tool_fails_and_names_both_identities(pair, monkeypatch, tmp_path, tool, order, is_pinned):
    monkeypatch.setenv("KVCLIENT_NODES", ",".join(pair[index].address for index in order))
    monkeypatch.setenv(PIN, pair[0].identity if is_pinned else "")
    check_names(output_of(*tool.split(), code=2 if tool.startswith(("backup", "member")) else 1), *pair)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "tool", ["--raw status", "--pretty status", "--json status", "export file", "import keys --replace"]
)
def test_kvclient_fails_and_names_both_identities(pair, tool):
    ours, other = pair
    if "import" in tool:
        kvclient("--node", ours.address, "export", "keys")
    for options in ["--node", ours.address], ["--cluster-identity", ours.identity]:
        code, output = kvclient("--node", other.address, *options, *tool.split())
        assert code == 1
        check_names(output, *pair)
    assert kvclient("--node", ours.address, "--cluster-identity", ours.identity, *tool.split())[0] == 0


@pytest.mark.parametrize("id", "CX")
def test_a_member_whose_address_another_cluster_has_taken_is_reported_and_can_be_removed(make_cluster, id):
    cluster, stranger = started(make_cluster()), make_cluster(id)
    ours = describe(cluster)
    cluster.stop("C")
    stranger.client_ports[id] = cluster.client_ports["C"]
    other = describe(started(stranger), id)
    with KVClient(ours.address, cluster_identity=ours.identity, discover=False) as client:
        client.set("k", "v")
        for tool, code in ("status", 1), ("member remove B", 2), ("member remove C", 0):
            check_names(output_of(*tool.split(), "--node", ours.address, code=code), ours, other)
        check_names(output_of("status", "--cluster", cluster.spec, code=1), ours, other)
        output_of("status", "--node", ours.address)
        assert client.get("k") == b"v"
