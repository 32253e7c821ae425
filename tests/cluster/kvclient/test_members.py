"""kvclient against real nodes whose members change."""

import asyncio
import json
import select
import socket
from contextlib import ExitStack, contextmanager, suppress

import pytest
from click.testing import CliRunner

from kvclient import TLS, AsyncKVClient, CommandError, KVClient, NotApplied, SubscriptionLost, Unknown, requests
from kvclient.cli.commands import main
from kvclient.cli.conversation import Conversation
from kvclient.migration.servers.connection import Endpoint
from kvclient.migration.servers.server import Server
from kvclient.nodes import parse_nodes
from kvclient.wire import in_background
from kvnode.admin.security.user_rules import APPLICATION_RULES
from tests.support.certificates import Authority
from tests.support.cluster.harness import HANG_S, eventually
from tests.support.releases import COMMITS, release_environment


def started(cluster):
    """A node reports no members until it has applied the first entry, which holds the cluster's identity."""
    cluster.start(*cluster.ids)
    cluster.wait_for_leader()
    cluster.wait_until_all_vote()
    eventually(lambda: all(cluster.info(id)["cluster_identity"] for id in cluster.ids), "all nodes have the identity")
    return cluster


def growing(cluster):
    started(cluster).let_grow()
    cluster.wait_for_leader()
    return cluster


def at(cluster, ids):
    return ",".join(f"{cluster.host}:{cluster.client_ports[id]}" for id in ids)


def replace(cluster, old, new):
    cluster.add_member(new)
    cluster.remove_member(old)


@contextmanager
def tunnel(target):
    """Yield an address that forwards one connection."""

    def forward():
        with listener, listener.accept()[0] as near, socket.create_connection(target) as far, suppress(OSError):
            listener.close()
            while data := (source := select.select([near, far], [], [])[0][0]).recv(65_536):
                (far if source is near else near).sendall(data)

    listener = socket.create_server(("127.0.0.1", 0))
    done = in_background(forward)
    yield f"127.0.0.1:{listener.getsockname()[1]}"
    done.result(HANG_S)


def test_every_kind_of_client_outlives_its_only_address(make_cluster):
    cluster = growing(make_cluster("A"))
    first = at(cluster, "A")
    with ExitStack() as stack:
        idle, blocked, listener, shell, was_reset = (stack.enter_context(KVClient(first)) for _ in range(5))
        named = stack.enter_context(KVClient(f"localhost:{cluster.client_ports['A']}"))
        fixed = stack.enter_context(KVClient(first, discover=False))
        copy = stack.enter_context(Server(Endpoint("the cluster", parse_nodes(first), is_remote=False)))
        asynchronous, conversation = AsyncKVClient(first), Conversation(shell)
        was_reset.command("RESET")
        for client in idle, named, fixed, was_reset:
            client.set("k", "v")
        asyncio.run(asynchronous.ping())
        messages = listener.subscribe("news")
        read = in_background(lambda: blocked.command("XREAD", "BLOCK", 0, "STREAMS", "events", 0))
        conversation.command([b"MULTI"])
        cluster.add_member("B")
        conversation.command([b"GET", b"k"])
        assert conversation.command([b"EXEC"]) == [b"v"]
        cluster.remove_member("A")

        assert [client.incr("n") for client in (idle, named, was_reset)] == [1, 2, 3]
        assert asyncio.run(asynchronous.incr("n")) == 4
        assert conversation.command([b"GET", b"n"]) == copy.ask(0, b"GET", b"n") == b"4"
        idle.xadd("events", {"a": 1})
        assert b"events" in read.result(HANG_S)
        with pytest.raises(SubscriptionLost):
            messages.get(HANG_S)
        with listener.subscribe("news") as messages:
            assert messages.node == at(cluster, "B")
        assert [status.node for status in idle.status()] == [at(cluster, "B")]
        for call in fixed.ping, lambda: idle.execute(requests.ping(), only=first):
            with pytest.raises(NotApplied):
                call()
        asyncio.run(asynchronous.close())


def test_an_application_with_tls_outlives_three_addresses(make_cluster, tmp_path):
    rules = APPLICATION_RULES.decode() + " -@dangerous"
    users, authority = tmp_path / "users.acl", Authority(tmp_path / "ca")
    users.write_text(f"user default on >root ~* &* +@all\nuser app on >secret {rules}\nuser few on >secret ~* +get\n")
    users.chmod(0o600)
    cluster = make_cluster("ABC", {"acl_file": users}).with_tls(authority)
    cluster.credentials["password"] = "root"
    started(cluster)
    options = {"password": "secret", "tls": TLS(ca_file=str(authority.ca_file))}
    with KVClient(at(cluster, "A"), username="few", **options) as restricted:
        assert restricted.get("n") is None
    assert cluster.info("A", "security")["acl_access_denied_cmd"] == 0
    busy, idle = (KVClient(at(cluster, "CAB"), username="app", **options) for _ in range(2))
    with busy, idle:
        idle.ping()
        replacing = in_background(lambda: [replace(cluster, old, new) for old, new in ("AD", "BE", "CF")])
        acknowledged = unknown = 0
        while not replacing.done():
            try:
                busy.incr("n")
                acknowledged += 1
            except Unknown:
                unknown += 1
        replacing.result()
        assert unknown <= 1, "only a write that is in flight when C exits has an unknown outcome"
        assert acknowledged <= int(idle.get("n")) == int(busy.get("n")) <= acknowledged + unknown
        cluster.kill(*"DEF")
        with pytest.raises(NotApplied) as failure:
            idle.get("n")
        assert [id for id in "ABCDEF" if at(cluster, id) in failure.value.text] == list("DEF")


def test_a_single_address_keeps_its_node_and_a_tunnel_is_not_bypassed(make_cluster):
    cluster = started(make_cluster("ABC"))
    id = cluster.followers()[0]
    with tunnel(cluster.address(id)) as address, KVClient(address) as behind, KVClient(at(cluster, id)) as direct:
        behind.set("k", "v")
        direct.set("k", "v")
        cluster.kill(id)
        with pytest.raises(NotApplied) as failure:
            direct.info()
        assert failure.value.address == at(cluster, id)
        cluster.remove_member(id)
        cluster.wait_for_voters()

        def has_moved():
            with suppress(NotApplied):
                return direct.get("k")

        eventually(has_moved, "a witness has reported the removal")
        with pytest.raises(NotApplied):
            behind.get("k")


def test_another_cluster_at_a_learned_address_gets_no_write(make_cluster):
    cluster, other = started(make_cluster("ABC")), make_cluster("C")
    with KVClient(at(cluster, "AB")) as client:
        client.set("k", "v")
        cluster.kill(*"ABC")
        other.client_ports["C"] = cluster.client_ports["C"]
        started(other)
        for _ in range(2):
            with pytest.raises(NotApplied, match="another cluster"):
                client.set("k", "v")
            assert client.execute(requests.dbsize(), only=at(other, "C")) == 0


def test_a_client_that_connects_before_the_first_election_learns_the_members_later(make_cluster):
    cluster = make_cluster("AB")
    cluster.start("A")
    with KVClient(at(cluster, "A")) as client:
        assert client.command("CLIENT", "MEMBERS") is None
        cluster.start("B")
        cluster.wait_until_all_vote()
        without_pushes = cluster.client("B", protocol=2, single_connection_client=True)
        without_pushes.execute_command("CLIENT", "MEMBERS")
        replace(cluster, "A", "C")
        assert client.incr("n") == 1
        assert without_pushes.incr("n") == 2


def test_status_follows_the_members_and_shows_a_learner(make_cluster):
    cluster = started(make_cluster("ABC"))
    replace(cluster, "A", "D")
    command = ["--node", at(cluster, "ABC"), "status"]
    result = CliRunner().invoke(main, [*command, "--json"])
    assert (result.exit_code, [row["node"] for row in json.loads(result.stdout)]) == (0, list("BCD"))
    with KVClient(at(cluster, "ABC")) as client:
        assert client.command("MEMBER", "ADD", cluster.reserve("E")) == b"OK"
        with pytest.raises(CommandError) as refusal:
            client.command("MEMBER", "ADD", cluster.reserve("F"))
        assert refusal.value.code == "TRYAGAIN"
    assert "Voters: B, C, D. E is a learner" in CliRunner().invoke(main, [*command, "--pretty"]).stdout


@pytest.mark.parametrize("version", COMMITS)
def test_an_earlier_release_is_greeted_with_and_without_a_leader(make_cluster, version):
    cluster = make_cluster("AB")
    cluster.environments = dict.fromkeys("AB", release_environment(version))
    cluster.start("A")
    with KVClient(at(cluster, "A")) as client:
        assert client.command("ECHO", "hello") == b"hello"
        cluster.start("B")
        cluster.wait_for_leader()
        client.close()
        assert client.incr("n") == 1
