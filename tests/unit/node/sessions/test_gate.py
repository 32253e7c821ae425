"""Sends every command in the table along every path, unauthenticated, without permission and with a forbidden key.

tests/cluster/runtime/test_access.py does the same at real nodes that are loading or repairing their log."""

import pytest

from kvnode.node.protocol.forwarding import Forward
from kvnode.store.commands.transactions import EXEC, WATCH, pack
from kvnode.store.execution.spec import SESSION
from kvnode.store.running import SIMPLE
from kvnode.store.script_sources import sha_of
from tests.support.every_command import ALL_KEYS, GUARDED, USING_KEYS, as_array, as_inline, denials, request_for
from tests.support.node.secured import log_in, pipeline, secured

at_any_node = pytest.mark.parametrize("id", ["A", "B"], ids=["leader", "follower"])
CALL = b"return redis.pcall(unpack(ARGV))"
ABORTED = "-EXECABORT Transaction discarded because of previous errors."
KEY_DENIED = "-NOPERM this user has no permissions to access one of the keys used as arguments"
SCRIPT_KEY_DENIED = "-ERR The user executing the script can't access at least one of the keys"


@pytest.fixture
def cluster():
    """It has the key `secret`. No test may add to its log."""
    cluster = secured(
        b"user transactions on >transactions-pw ~* &* +multi +exec\nuser scripts on >scripts-pw ~* &* +eval\n"
    )
    assert log_in(cluster, "A", "admin").ask("SET secret value") == b"OK"
    before = cluster.log("A")
    yield cluster
    assert cluster.log("A") == before


def test_every_data_command_but_publish_is_tried_with_a_forbidden_key():
    names = {spec.name for spec in USING_KEYS}
    assert names > ALL_KEYS
    names |= {spec.name for spec in GUARDED if spec.name.startswith("FUNCTION|")}  # test_functions.py tries these.
    assert {spec.name for spec in GUARDED if spec.kind is not SESSION} - names == {"PUBLISH", "SPUBLISH"}


@at_any_node
@pytest.mark.parametrize("encode", [as_array, as_inline])
@pytest.mark.parametrize("user", [None, "nothing", "confined"])
def test_every_command_is_denied(cluster, id, user, encode):
    for request, error in denials(user):
        client = log_in(cluster, id, user)
        client.send_bytes(encode(request) + encode([request[0].lower(), *request[1:]]))
        cluster.settle()
        assert [str(reply)[: len(error)] for reply in client.take()] == [error] * 2, request
        client.close()


def test_local_reads_are_denied(cluster):
    client = log_in(cluster, "B", "confined")
    assert client.ask("READONLY") == b"OK"
    for request, _ in denials("confined"):
        assert client.ask(request) == KEY_DENIED, request


@at_any_node
@pytest.mark.parametrize(("user", "like"), [("transactions", "nothing"), ("confined", "confined")])
def test_every_denied_command_aborts_its_transaction(cluster, id, user, like):
    client = log_in(cluster, id, user)
    for request, error in denials(like):
        if request[0] not in (b"MULTI", b"EXEC"):
            replies = pipeline(client, "MULTI", request, "EXEC")
            assert [replies[0], replies[1][: len(error)], replies[2]] == [b"OK", error, ABORTED], request


@at_any_node
@pytest.mark.parametrize("in_transaction", [False, True])
def test_every_command_with_a_forbidden_key_is_denied_in_a_script(cluster, id, in_transaction):
    client = log_in(cluster, id, "confined")
    for spec in USING_KEYS:
        script = [b"EVAL", CALL, b"0", *request_for(spec)]
        reply = pipeline(client, "MULTI", script, "EXEC")[2][0] if in_transaction else client.ask(script)
        is_callable = spec.evaluate is not None and spec.group != "scripting"
        assert reply.startswith(SCRIPT_KEY_DENIED if is_callable else "-ERR This Redis command is not allowed"), spec


@at_any_node
def test_every_forbidden_command_is_denied_in_a_script(cluster, id):
    client = log_in(cluster, id, "scripts")
    for spec in GUARDED:
        is_callable = spec.name in SIMPLE or (spec.evaluate is not None and spec.group != "scripting")
        error = "The user executing the script can't run" if is_callable else "This Redis command is not allowed"
        assert client.ask([b"EVAL", CALL, b"0", *request_for(spec)]).startswith(f"-ERR {error}"), spec.name


@at_any_node
def test_channels_outside_the_pattern_are_denied(cluster, id):
    client = log_in(cluster, id, "confined")
    for request in ("PUBLISH news x", "SPUBLISH news x", "SUBSCRIBE app:1 news", "SSUBSCRIBE news", "PSUBSCRIBE *"):
        assert client.ask(request).endswith("access one of the channels used as arguments"), request
    assert "can't publish" in client.ask([b"EVAL", CALL, b"0", b"PUBLISH", b"news", b"x"])


@at_any_node
@pytest.mark.parametrize("user", ["admin", "confined"])
def test_clients_cannot_send_internal_commands(cluster, id, user):
    client = log_in(cluster, id, user)
    for request in (pack(b"", [[b"FLUSHALL"]]), [EXEC.lower(), b""], [WATCH, b"id", b"1", b"secret"]):
        assert client.ask(request).startswith("-ERR unknown command"), request
        assert pipeline(client, "MULTI", request, "EXEC")[2] == ABORTED


@at_any_node
def test_a_denied_exec_discards_its_queue(id):
    cluster = secured(b"user app on >app-pw ~* +@all -exec\n")
    replies = pipeline(log_in(cluster, id, "app"), "MULTI", "SET k 1", "EXEC", "GET k", "DISCARD")
    assert replies[2].startswith("-EXECABORT Transaction discarded because of: NOPERM")
    assert replies[3:] == [None, "-ERR DISCARD without MULTI"]


@at_any_node
def test_allowed_commands_work_on_every_path(id):
    client = log_in(secured(), id, "confined")
    increment = [b"EVAL", CALL, b"0", b"INCR", b"app:n"]
    replies = pipeline(client, "SET app:n 1", "GET secret", increment, "WATCH app:n", "MULTI", increment, "EXEC")
    assert replies == [b"OK", KEY_DENIED, 2, b"OK", b"OK", b"QUEUED", [3]]
    assert pipeline(client, "SELECT 3", increment, "MGET app:n app:m") == [b"OK", 1, [b"1", None]]


@at_any_node
@pytest.mark.parametrize(
    "mode", ["CLIENT REPLY SKIP", "CLIENT REPLY OFF", "CLIENT REPLYSEQ ON", "READONLY", "SELECT 1"]
)
@pytest.mark.parametrize("wrap", ["", "sha", "multi"])
def test_no_connection_mode_frees_a_script_from_its_rules(cluster, id, mode, wrap):
    client = log_in(cluster, id, "confined")
    script = [b"EVAL", CALL, b"0", b"SET", b"secret", b"stolen"]
    if wrap == "sha":
        assert client.ask(script).startswith(SCRIPT_KEY_DENIED)
        script[:2] = b"EVALSHA", sha_of(CALL)
    pipeline(client, mode, *(["MULTI", script, "EXEC"] if wrap == "multi" else [script]))
    assert cluster.hosts["A"].access.denials.totals["key"] == 1 + (wrap == "sha")


def test_a_script_keeps_its_own_user_when_it_runs_in_slices():
    cluster = secured()
    assert log_in(cluster, "A", "admin").ask("SET secret value") == b"OK"
    confined, admin = log_in(cluster, "A", "confined"), log_in(cluster, "A", "admin")
    wide = ["INCR app:n"] * 1_000
    confined.send("MULTI", *wide, [b"EVAL", CALL, b"0", b"GET", b"secret"], "EXEC")
    admin.send("GET secret")
    cluster.run(100)
    assert admin.take() == [b"value"]
    assert confined.take()[-1][-1].startswith(SCRIPT_KEY_DENIED)


def test_the_leader_applies_the_rules_of_the_clients_node_after_a_failover():
    cluster = secured()
    client = log_in(cluster, "B", "confined")
    cluster.crash("A")
    client.send([b"EVAL", CALL, b"0", b"SET", b"secret", b"1"])
    cluster.elect("C")
    cluster.run(500)
    assert client.take()[0].startswith(SCRIPT_KEY_DENIED)


def test_a_restricted_script_is_not_forwarded_to_a_leader_that_may_be_older():
    cluster = secured(cluster_version_max=1)
    client = log_in(cluster, "B", "confined")
    script = [b"EVAL", CALL, b"0", b"SET", b"secret", b"1"]
    client.send("SET app:a 1", script, "MULTI", script, "EXEC", "MULTI", "SET app:b 1", "EXEC")
    cluster.run(3_900)
    replies = client.take()
    assert [reply[:12] for reply in (replies[1], replies[4])] == ["-CLUSTERDOWN"] * 2
    assert (replies[0], replies[-1]) == (b"OK", [b"OK"])
    assert cluster.local("A", "secret") is None
    assert log_in(cluster, "B", "admin").ask(script) == b"OK"


def test_forwarded_rules_that_the_leader_cannot_read_allow_nothing(cluster):
    script = [b"EVAL", CALL, b"0", b"SET", b"secret", b"1"]
    request = [1, 2, False, 0, 1_000, [script], [], 0, b"app", b"~* +@all from-a-newer-release"]
    cluster.inject("B", "A", Forward(cluster["A"].raft.term, [request]))
    cluster.settle()
    [entry] = cluster.hosts["A"].access.denials.entries.values()
    assert (entry.username, entry.context, entry.denial.name) == (b"app", "lua", b"set")
