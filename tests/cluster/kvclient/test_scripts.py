"""kvclient distinguishes an error from a script from a refusal by the node, whatever the error text says."""

import asyncio
import signal
import subprocess

import pytest

from kvclient import AsyncKVClient, CommandError, KVClient, NotApplied, Unknown
from kvclient.cli.conversation import Conversation
from kvnode.node.sessions.sessions import NO_LEADER, UNKNOWN
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import Cluster, eventually, node_environment, program
from tests.support.releases import release_environment

LOADING = "LOADING this node is reading its log; the command was not applied"
NODE_ERRORS = (LOADING, NO_LEADER, UNKNOWN, "MISCONF Errors writing to the log: No space left on device")
INCREMENT = "return redis.call('INCR', 'n')"
RETURNS_ERROR = "redis.call('INCR', 'n') return redis.error_reply(ARGV[1])"
RAISES_ERROR = "redis.call('INCR', 'n') error({err = ARGV[1]})"
EXCEEDS_MEMORY = "redis.call('INCR', 'n') local s = string.rep('x', 4e6) return s" + " .. s" * 100
"""One allocation exceeds the limit. A script that fills the memory first can outlast the client's timeout."""


@pytest.fixture(scope="module")
def released_cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("scripts"), "AB")
    cluster.environments = dict.fromkeys(cluster.ids, release_environment("0.2.0"))
    try:
        yield started(cluster)
    finally:
        cluster.close()


@pytest.fixture(params=["shared", "released_cluster"], ids=["current", "0.2.0"])
def servers(request):
    return request.getfixturevalue(request.param)


@pytest.fixture
def client(servers):
    """A client that asks a follower first."""
    members = [*servers.followers(), servers.wait_for_leader()]
    with KVClient([f"{servers.host}:{servers.client_ports[member]}" for member in members]) as client:
        client.delete("n")
        yield client


@pytest.mark.parametrize("script", [RETURNS_ERROR, RAISES_ERROR], ids=["returned", "raised"])
def test_script_error_is_not_retried(client, script):
    sha = client.command("SCRIPT", "LOAD", script)
    for text in NODE_ERRORS:
        for command in (("EVAL", script), ("evalsha", sha)):
            with pytest.raises(CommandError, match=text):
                client.command(*command, 0, text)
            assert client.getdel("n") == b"1"


def test_script_error_is_not_retried_by_the_asyncio_client(servers, client):
    async def run(text):
        async with AsyncKVClient(servers.spec) as async_client:
            await async_client.eval(RETURNS_ERROR, 0, text)

    for text in NODE_ERRORS:
        with pytest.raises(CommandError, match=text):
            asyncio.run(run(text))
        assert client.getdel("n") == b"1"


def test_read_only_script_error_is_a_command_error(client):
    for text in NODE_ERRORS:
        with pytest.raises(CommandError, match=text):
            client.command("EVAL_RO", "return redis.error_reply(ARGV[1])", 0, text)


def test_script_error_in_a_pipeline_is_a_command_error(client):
    for text in NODE_ERRORS:
        error, count = client.pipeline().eval(RETURNS_ERROR, 0, text).getdel("n").execute()
        assert (type(error), error.text, count) == (CommandError, text, b"1")


@pytest.mark.parametrize("command", ["EXEC", "discard", "RESET"])
def test_pipeline_cannot_end_its_own_transaction(client, command):
    with pytest.raises(CommandError, match="not allowed in a pipeline"):
        client.pipeline().command(command).eval(RETURNS_ERROR, 0, LOADING).execute()
    assert client.get("n") is None


def test_script_after_watch_keeps_the_watch_and_is_never_reported_as_not_applied(client):
    conversation = Conversation(client)
    conversation.command([b"WATCH", b"n"])
    with pytest.raises(Unknown, match=LOADING):
        conversation.command([b"EVAL", RETURNS_ERROR.encode(), b"0", LOADING.encode()])
    conversation.command([b"MULTI"])
    assert conversation.command([b"EXEC"]) is None
    assert client.get("n") == b"1"


def test_command_line_runs_a_failing_script_once(servers, client):
    def kvclient(*arguments, stdin=""):
        command = [*program("kvclient"), "--node", servers.spec, *arguments]
        return subprocess.run(command, input=stdin, capture_output=True, text=True, env=node_environment(), check=False)

    done = kvclient("raw", "EVAL", RETURNS_ERROR, "0", LOADING)
    assert (done.returncode, done.stderr.count(LOADING), client.getdel("n")) == (1, 1, b"1")
    line = f'EVAL "{RETURNS_ERROR}" 0 "{LOADING}"\n'
    done = kvclient("shell", stdin=f"{line}MULTI\n{line}EXEC\n")
    assert (done.stdout.count(LOADING), client.getdel("n")) == (2, b"2")


@pytest.mark.parametrize("protocol", [2, 3])
def test_transaction_around_a_script_does_not_change_its_result(client, protocol):
    client.command("HELLO", protocol)
    watching = Conversation(client)  # After WATCH, scripts are sent without a transaction.
    watching.command([b"WATCH", b"n"])
    client.command("HELLO", protocol)
    for value in (b"nil", b"7", b"'OK'", b"{ok='OK'}", b"{}", b"{1, {err='LOADING'}}", b"{map={a=1}}", b"{double=1.5}"):
        command = [b"EVAL", b"return " + value, b"0"]
        result, expected = client.command(*command), watching.command(command)
        assert (result, type(result)) == (expected, type(expected))


def test_script_result_includes_the_seq_if_requested(client):
    client.command("CLIENT", "REPLYSEQ", "ON")
    seq, result = client.eval(INCREMENT, 0)
    assert seq > 0
    assert result == 1
    assert "wrong number of arguments" in client.command("EVAL")[1]


def test_rejected_scripts_raise_the_error_of_the_node(client):
    for command, text in (
        (["EVAL"], "wrong number of arguments"),
        (["EVALSHA", "0" * 40, 0], "^NOSCRIPT"),
        (["EVAL", EXCEEDS_MEMORY, 0], "bytes of memory"),
    ):
        with pytest.raises(CommandError, match=text):
            client.command(*command)
    assert client.get("n") is None


def refuses_scripts(address, code):
    with KVClient(address) as client, pytest.raises(NotApplied) as refusal:
        client.eval(INCREMENT, 0)
    return code in refusal.value.text


@pytest.mark.parametrize(
    ("servers", "code"),
    [("shared", "LOADING"), ("shared", "CLUSTERDOWN"), ("released_cluster", "CLUSTERDOWN")],
    indirect=["servers"],
)
def test_script_fails_over_from_a_node_that_refuses_it(servers, client, make_cluster, tmp_path, code):
    other = make_cluster(options={"request_timeout_ms": 1000})  # Only A is started, so there is no leader.
    if code == "LOADING":
        other.modules["A"] = ["tests.support.cluster.slow_opening", str(tmp_path / "never created")]
    else:
        other.environments = servers.environments
    other.launch("A")
    address = f"{other.host}:{other.client_ports['A']}"
    eventually(lambda: refuses_scripts(address, code), f"the node replies {code}")
    with KVClient([address, client.node]) as both:
        assert both.eval(INCREMENT, 0) == 1


@pytest.mark.slow
def test_graceful_stop_leaves_no_script_with_an_unknown_outcome(cluster):
    follower = cluster.followers()[0]
    with KVClient([f"{cluster.host}:{cluster.client_ports[follower]}", cluster.spec]) as client:
        count = client.eval(INCREMENT, 0)
        cluster.send_signal(follower, signal.SIGTERM)
        while follower in cluster.running:
            count += 1
            assert client.eval(INCREMENT, 0) == count
