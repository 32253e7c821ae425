"""Tests that EVALSHA finds a script on any connection that used it, and on any member after SCRIPT LOAD."""

import pytest

from kvnode.node.peers import wire
from kvnode.node.protocol.forwarding import Forward, ForwardReplies
from kvnode.scripting.scripts import SOURCES_DIVISOR
from kvnode.store import script_sources
from kvnode.store.commands import scripts
from kvnode.store.script_sources import sha_of
from tests.support.forms import size
from tests.support.small_cluster import Cluster, led_by

CREDIT = b"return redis.call('INCR', 'credit')"
LONG = CREDIT + b" --" + b"x" * 20_000
NOSCRIPT = "-NOSCRIPT No matching script. Please use EVAL."

both_versions = pytest.mark.parametrize("version", [1, 2])
both_roles = pytest.mark.parametrize("at", ["A", "B"])


def eval_(source):
    return [b"EVAL", source, b"0"]


def evalsha(source):
    return [b"EVALSHA", sha_of(source), b"0"]


def load(source):
    return [b"SCRIPT", b"LOAD", source]


def exists(source):
    return [b"SCRIPT", b"EXISTS", sha_of(source)]


def pipeline(client, *commands):
    client.send(*commands).host.cluster.run(10)
    return client.take()


def transaction(client, *commands):
    return pipeline(client, "MULTI", *commands, "EXEC")[-1]


def evict_caches(cluster):
    """Shrink each node's cache of sources to 2 MB, and fill it with other scripts."""
    for member in "ABC":
        assert cluster.client(member).ask(f"CONFIG SET script_memory_bytes_max {2_000_000 * SOURCES_DIVISOR}") == b"OK"
        for n in range(11):
            pipeline(cluster.client(member), eval_(b"return %d --%b" % (n, b"x" * 200_000)))


def forwarded_bytes(cluster, client, *commands):
    cluster.hold("B>A")
    client.send(*commands)
    cluster.settle()
    size = sum(len(wire.encode(forward)) for forward in cluster.messages("B>A", wire.Forward))
    cluster.heal()
    cluster.run(10)
    return size


@both_versions
@both_roles
@pytest.mark.parametrize("next_leader", size(["C"], ["B", "C"]))
@pytest.mark.parametrize(
    "first_use",
    [
        [eval_(CREDIT)],
        [load(CREDIT)],
        ["MULTI", eval_(CREDIT), "EXEC"],
        ["WATCH w", "SET w 1", "MULTI", eval_(CREDIT), "EXEC"],
        ["MULTI", eval_(CREDIT), "NOSUCHCOMMAND", "EXEC"],
    ],
    ids=["eval", "load", "multi", "watch", "execabort"],
)
def test_a_connection_keeps_its_scripts_across_a_leader_change(version, at, next_leader, first_use):
    cluster = led_by("A", cluster_version_max=version)
    client = cluster.client(at)
    pipeline(client, *first_use, "DEL credit")
    cluster.elect(next_leader)
    evict_caches(cluster)
    assert transaction(client, "DECR debit", evalsha(CREDIT)) == [-1, 1]
    assert pipeline(client, exists(CREDIT), evalsha(CREDIT)) == [[1], 2]


def test_a_connection_keeps_the_script_of_a_refused_eval():
    cluster = led_by("A")
    cluster.partition("B")
    client = cluster.client("B").send(eval_(CREDIT))
    cluster.run(5_000)
    assert client.take()[0].startswith("-CLUSTERDOWN")
    cluster.heal()
    cluster.run(200)
    assert transaction(client, evalsha(CREDIT)) == [1]


def test_a_connection_keeps_a_script_that_only_the_leader_had():
    cluster = led_by("A")
    cluster.client("A").ask(eval_(CREDIT))
    client = cluster.client("B")
    assert client.ask(evalsha(CREDIT)) == 2
    cluster.elect("C")
    assert client.ask(evalsha(CREDIT)) == 3


@both_roles
def test_a_transaction_with_an_evicted_script_is_discarded_whole(at, monkeypatch):
    monkeypatch.setattr(script_sources, "RECENT_BYTES_MAX", 20_300)
    cluster = led_by("A", script_memory_bytes_max=64 << 20)
    client = cluster.client(at)
    pipeline(client, eval_(CREDIT), eval_(LONG))
    evict_caches(cluster)
    assert transaction(client, "DECR debit", evalsha(CREDIT)).startswith("-EXECABORT")
    assert transaction(client, "DECR debit", evalsha(LONG)) == [-1, 3]


def test_a_loaded_script_survives_other_scripts_flushall_checkpoints_and_restarts():
    cluster = led_by("A")
    client = cluster.client("B")
    assert client.ask(load(CREDIT)) == sha_of(CREDIT)
    client.send(*[load(b"return %d" % n) for n in range(1_001)])
    for _ in range(2):
        pipeline(client, "FLUSHALL", "BGSAVE")
        cluster.run(500)
    cluster.crash(*"ABC")
    cluster.start(*"ABC")
    cluster.elect("C")
    assert cluster["C"].checkpoints.seq > 1_004
    for count, member in enumerate("ABC", 1):
        assert pipeline(cluster.client(member), exists(CREDIT), evalsha(CREDIT)) == [[1], count]


def test_script_load_waits_until_a_new_cluster_has_its_version():
    cluster = Cluster()
    client = cluster.client("B").send(load(CREDIT))
    cluster.run(2_000)
    assert client.take() == [sha_of(CREDIT)]
    assert ("SCRIPTLOAD", CREDIT) in cluster.log("C")


def test_script_load_is_refused_past_the_limit(monkeypatch):
    monkeypatch.setattr(scripts, "LOADED_SCRIPTS_MAX", 1)
    client = led_by("A").client("B")
    assert pipeline(client, load(CREDIT), load(CREDIT)) == [sha_of(CREDIT)] * 2
    assert b"loaded_scripts:1\r\nloaded_scripts_bytes:%d" % len(CREDIT) in client.ask("INFO memory")
    assert client.ask(load(LONG)).startswith("-ERR too many loaded scripts")
    assert pipeline(client, evalsha(CREDIT), "SCRIPT FLUSH", load(LONG)) == [1, b"OK", sha_of(LONG)]


def test_script_flush_removes_loaded_scripts_at_every_member_and_from_checkpoints():
    cluster = led_by("A")
    clients = [cluster.client(member) for member in "ABC"]
    for client in clients:
        pipeline(client, load(CREDIT), exists(CREDIT), evalsha(CREDIT), "BGSAVE")
    cluster.run(500)
    pipeline(clients[1], "SCRIPT FLUSH", "BGSAVE")
    for client in clients:
        assert pipeline(client, exists(CREDIT), evalsha(CREDIT)) == [[0], NOSCRIPT]
    cluster.run(500)
    assert cluster["C"].checkpoints.newest.entries == 2  # the cluster identity and the key "credit"


@both_versions
@both_roles
def test_script_commands_keep_their_order_in_a_transaction(version, at):
    client = led_by("A", cluster_version_max=version).client(at)
    replies = transaction(client, load(CREDIT), exists(CREDIT), evalsha(CREDIT), "SCRIPT FLUSH", exists(CREDIT))
    assert replies == [sha_of(CREDIT), [1], 1, b"OK", [0]]


@both_roles
def test_a_refused_script_flush_removes_nothing(at):
    cluster = led_by("A")
    flushing, other = cluster.client(at), cluster.client(at)
    for client in (flushing, other):
        client.ask(eval_(CREDIT))
    cluster.partition(at)
    cluster.run(3_000)
    flushing.send("SCRIPT FLUSH")
    cluster.run(5_000)
    assert flushing.take()[0].startswith("-CLUSTERDOWN")
    cluster.heal()
    cluster.run(3_000)
    evict_caches(cluster)
    assert [transaction(client, evalsha(CREDIT)) for client in (flushing, other)] == [[3], [4]]


@both_roles
@pytest.mark.parametrize("flushed_at", "ABC")
def test_a_connection_keeps_its_scripts_when_another_one_flushes(at, flushed_at):
    cluster = led_by("A")
    client = cluster.client(at)
    client.ask(eval_(CREDIT))
    assert pipeline(cluster.client(flushed_at), "SCRIPT FLUSH") == [b"OK"]
    assert transaction(client, "DECR debit", evalsha(CREDIT)) == [-1, 2]


@both_versions
@both_roles
@pytest.mark.parametrize("is_transaction", [False, True])
def test_script_flush_removes_only_the_earlier_scripts_of_its_connection(version, at, is_transaction):
    cluster = led_by("A", cluster_version_max=version)
    client = cluster.client(at)
    commands = [eval_(CREDIT), "SCRIPT FLUSH", eval_(LONG)]
    assert (transaction if is_transaction else pipeline)(client, *commands) == [1, b"OK", 2]
    if version == 2 or not is_transaction:  # At version 1, the client's node flushes before the transaction runs.
        assert pipeline(client, exists(CREDIT), exists(LONG)) == [[0], [1]]
    if version == 2:  # At version 1, the leader's cache is not flushed from a follower.
        assert pipeline(client, evalsha(CREDIT)) == [NOSCRIPT]
    cluster.elect("C")
    assert pipeline(client, evalsha(LONG)) == [3]


@both_roles
def test_an_aborted_transaction_flushes_nothing(at):
    client = led_by("A").client(at)
    pipeline(client, eval_(CREDIT), "WATCH w", "SET w 1")
    assert transaction(client, "SCRIPT FLUSH") is None
    assert pipeline(client, evalsha(CREDIT)) == [2]


@both_roles
def test_script_exists_sees_the_earlier_commands_of_its_transaction(at):
    client = led_by("A").client(at)
    client.ask(eval_(CREDIT))
    replies = transaction(client, exists(CREDIT), "SCRIPT FLUSH", exists(CREDIT), eval_(LONG), exists(LONG))
    assert replies == [[1], b"OK", [0], 2, [1]]


@both_roles
@pytest.mark.parametrize(
    ("command", "error"),
    [
        (eval_(CREDIT + b" --" + b"x" * 1_200_000), "script is too long"),
        (eval_(b"local function f(%b...) end" % (b"a," * 100_000)), "user_script: too long"),
        (load(CREDIT), "too many loaded scripts"),
    ],
    ids=["length", "parameters", "loaded"],
)
def test_a_script_limit_that_redis_lacks_rolls_back_the_whole_transaction(at, command, error, monkeypatch):
    monkeypatch.setattr(scripts, "LOADED_SCRIPTS_MAX", 0)
    client = led_by("A", script_memory_bytes_max=64 << 20).client(at)
    reply = transaction(client, "DECR debit", command)
    assert isinstance(reply, str)
    assert error in reply
    assert client.ask("GET debit") is None


def test_an_uncommitted_script_load_is_not_acknowledged_and_is_rolled_back():
    cluster = led_by("A")
    cluster.stop_disk("B", "C")
    clients = [cluster.client("A"), cluster.client("A")]
    assert [pipeline(client, load(CREDIT)) for client in clients] == [[], []]
    cluster.partition("A")
    cluster.run(3_000)
    assert not cluster["A"].applier.keyspace.scripts.count


def test_script_load_is_repeated_when_the_leader_dies():
    cluster = led_by("A")
    cluster.hold("B>A")
    client = cluster.client("B")
    assert pipeline(client, load(CREDIT)) == []
    cluster.crash("A")
    cluster.run(3_000)
    assert client.take() == [sha_of(CREDIT)]


def test_scripts_are_not_logged_below_version_2():
    cluster = led_by("A", cluster_version_max=1)
    replies = pipeline(cluster.client("B"), load(CREDIT), "SCRIPT FLUSH")
    assert replies == [sha_of(CREDIT), b"OK"]
    # A follower that runs 0.2.0 lets its clients send internal commands.
    cluster.hold("A>B")
    cluster.inject("B", "A", Forward(cluster["A"].raft.term, [[1, 2, False, 0, 1_000, [[b"\0SCRIPTLOAD", CREDIT]]]]))
    cluster.settle()
    [[_, _, reply, _]] = cluster.messages("A>B", ForwardReplies)[-1].outcomes
    assert reply == b"-ERR replicated scripts need cluster version 2\r\n"
    assert cluster.log("A") == [("LEVEL", 1)]


@both_versions
def test_a_transaction_carries_each_source_once(version):
    cluster = led_by("A", cluster_version_max=version)
    client = cluster.client("B")
    client.ask(eval_(LONG))
    assert forwarded_bytes(cluster, client, "MULTI", *[evalsha(LONG)] * 7_000, "EXEC") < 500_000
    assert client.take()[-1] == list(range(2, 7_002))


def test_a_pipeline_is_forwarded_in_bounded_parts_below_version_2():
    cluster = led_by("A", cluster_version_max=1)
    client = cluster.client("B")
    assert forwarded_bytes(cluster, client, eval_(LONG), *[evalsha(LONG)] * 200) < 1_200_000
    assert client.take() == list(range(1, 202))


def test_a_leader_gets_each_source_once():
    cluster = led_by("A")
    client = cluster.client("B")
    pipeline(client, eval_(LONG), evalsha(LONG))
    evict_caches(cluster)
    assert forwarded_bytes(cluster, client, evalsha(LONG)) < 200
    assert client.take() == [3]


def test_a_leader_that_lacks_a_sent_source_runs_nothing_until_it_has_it():
    cluster = led_by("A")
    client = cluster.client("B")
    client.ask(eval_(CREDIT))
    evict_caches(cluster)
    cluster.hold("B>A")
    pipeline(client, evalsha(CREDIT))
    cluster.lose("B>A")
    cluster.heal()
    cluster.run(100)
    assert client.take() == [2]
    assert transaction(client, "DECR debit", evalsha(CREDIT)) == [-1, 3]


def test_a_noscript_error_from_a_script_causes_no_resend():
    source = b"redis.call('INCR', 'n') return redis.error_reply('%b')" % NOSCRIPT[1:].encode()
    client = led_by("A").client("B")
    assert pipeline(client, eval_(source), evalsha(source), "GET n") == [NOSCRIPT, NOSCRIPT, b"2"]
