"""A pipeline's transactions, PINGs and ECHOs share a commit, and get the replies that they would get one by one."""

from random import Random

import hiredis
import pytest

from kvnode.node.sessions.placeholders import REPLY
from kvnode.store import script_sources
from kvnode.store.script_sources import sha_of
from tests.support.forms import size
from tests.support.node.secured import log_in, secured
from tests.support.small_cluster import led_by

at_each_role = pytest.mark.parametrize("at", "AB")
INCREMENT = ["MULTI", "INCR n", "EXEC"]
SCRIPT = "return(redis.call('INCR',KEYS[1]))"
BY_SHA = f"EVALSHA {sha_of(SCRIPT.encode()).decode()} 1 n"


def increments(first, last):
    return [reply for n in range(first, last + 1) for reply in (b"OK", b"QUEUED", [n])]


def codes(replies):
    return [reply.split()[0] if isinstance(reply, str) else reply for reply in replies]


def encoded(requests):
    return b"".join(hiredis.pack_command(tuple(request.split())) for request in requests)


def run(client, *requests):
    client.send(*requests).host.cluster.settle()
    return client.take()


def records_for(client, requests, chunk_bytes=1 << 30):
    """Return the number of records for requests whose chunks arrive in separate turns, all during one commit."""
    cluster, data = client.host.cluster, encoded(requests)
    before = len(cluster.hosts["A"].records)
    cluster.stop_disk(*"ABC")
    for start in range(0, len(data), chunk_bytes):
        client.send_bytes(data[start : start + chunk_bytes])
        cluster.settle()
    cluster.start_disk(*"ABC")
    cluster.run_until(lambda: len(client.replies) == len(requests))
    return len(cluster.hosts["A"].records) - before


def restricted(at):
    cluster = secured()
    assert log_in(cluster, "A", "admin").wait_for("ACL SETUSER web on >web-pw ~n +@all -@dangerous") == b"OK"
    cluster.run(200)
    return cluster, log_in(cluster, at, "web")


@at_each_role
@pytest.mark.parametrize("chunk_bytes", [1 << 30, len(encoded(INCREMENT)), 17])
def test_transactions_share_a_commit_however_the_input_is_split(at, chunk_bytes):
    client = led_by("A").client(at)
    assert records_for(client, INCREMENT * 25, chunk_bytes) == (1 if chunk_bytes > 1000 else 2)
    assert client.take() == increments(1, 25)


@at_each_role
def test_a_transaction_that_begins_behind_a_write_joins_the_next_commit(at):
    client = led_by("A").client(at)
    assert records_for(client, INCREMENT * 25, len(encoded([*INCREMENT, "MULTI"]))) == 2
    assert client.take() == increments(1, 25)


@at_each_role
def test_pings_and_echoes_share_a_commit(at):
    client = led_by("A").client(at)
    assert records_for(client, ["PING", "SET k v", "PING a", "GET k", "ECHO b"] * 10) == 1
    assert client.take() == [b"PONG", b"OK", b"a", b"v", b"b"] * 10


@at_each_role
def test_transactions_with_pings_and_echoes_share_a_commit(at):
    client = led_by("A").client(at)
    assert records_for(client, ["MULTI", "PING", "INCR n", "ECHO a", "EXEC"] * 3) == 1
    assert client.take()[4::5] == [[b"PONG", n, b"a"] for n in (1, 2, 3)]


@at_each_role
def test_a_restricted_users_scripts_share_a_commit_and_are_checked(at):
    _, client = restricted(at)
    assert run(client, "SELECT 3", "HELLO 3", f"EVAL {SCRIPT} 1 n")[2] == 1
    assert records_for(client, ["MULTI", BY_SHA, "EXEC"] * 10 + ["MULTI", "EVAL redis.call('INCR','x') 0", "EXEC"]) == 1
    replies = client.take()
    assert replies[:-3] == increments(2, 11)
    assert replies[-1][0].startswith("-")
    denied = run(client, "INCR n", "MULTI", "INCR n", "INCR x", "EXEC", "GET n")
    assert codes(denied) == [12, b"OK", b"QUEUED", "-NOPERM", "-EXECABORT", b"12"]


def test_a_follower_forwards_a_long_pipeline_in_few_requests():
    assert records_for(led_by("A").client("B"), [f"SET k {'v' * 1000}"] * size(500, 2000), 64 * 1024) <= 4


def test_a_shared_connection_at_a_far_follower_builds_no_backlog():
    """Each round trip answers all that has arrived during the one before."""
    cluster = led_by("A")
    client = cluster.client("B").send("SET k v")
    for trip in range(4):
        cluster.hold("A>B")
        for _ in range(5):
            cluster.run(30)
            client.send("GET k").send("SET k v")
        cluster.settle()
        cluster.hold("B>A")
        cluster.release("A>B")
        cluster.settle()
        assert client.take() == ([b"v", b"OK"] * 5 if trip else [b"OK"])
        cluster.release("B>A")


PIECES = [
    *[INCREMENT, ["INCR n"], ["PING"], ["GET n"]] * 4,
    *[[each] for each in ("MULTI", "EXEC", "DISCARD", "WATCH n", "UNWATCH", "SELECT 0", "SELECT 1", "RESET", "DBSIZE")],
    *[[each] for each in ("PING a b", "ECHO a", "ECHO", "NONE", "CLIENT REPLY SKIP", f"EVAL {SCRIPT} 1 n", BY_SHA)],
    *[["MULTI", each, "INCR n", "EXEC"] for each in ("PING", "GET", "BLPOP l 0", "LPUSH n x", "KEYS *", BY_SHA)],
    ["CLIENT REPLY OFF", "INCR n", *INCREMENT, "PING", "CLIENT REPLY ON"],
    ["MULTI", "EXEC"],
]


@at_each_role
@pytest.mark.parametrize("seed", range(size(1, 5, long=30)))
def test_a_pipeline_gets_the_replies_of_its_single_commands(at, seed):
    random = Random(seed)
    requests = [f"EVAL {SCRIPT} 1 n", *[request for piece in random.choices(PIECES, k=80) for request in piece]]
    single, pipelined, data = led_by("A").client(at), led_by("A").client(at), encoded(requests)
    expected = [reply for request in requests for reply in run(single, request)]
    while data:
        cut = random.randint(1, 400)
        pipelined.send_bytes(data[:cut])
        pipelined.host.turn()
        data = data[cut:]
        if random.random() < 0.2:
            pipelined.host.cluster.settle()
    pipelined.host.cluster.run(200)
    assert pipelined.take() == expected
    assert pipelined.host.up.sessions.clients[pipelined.id].input.queued_bytes == 0


@at_each_role
def test_a_watch_in_a_pipeline_aborts_its_transaction(at):
    replies = run(led_by("A").client(at), "INCR n", "PING", "WATCH n", "INCR n", *INCREMENT * 2)
    assert replies == [1, b"PONG", b"OK", 2, b"OK", b"QUEUED", None, *increments(3, 3)]


@at_each_role
def test_only_exec_reports_a_timeout(at):
    cluster = led_by("A", request_timeout_ms=200)
    cluster.stop_disk(*"ABC")
    client = cluster.client(at).send("INCR n", *INCREMENT, "PING")
    cluster.run(400)
    assert codes(client.take()) == ["-UNKNOWN", b"OK", b"QUEUED", "-UNKNOWN", b"PONG"]


@at_each_role
@pytest.mark.parametrize("held", ["A>B A>C", "A>B C>A"], ids=["lost", "kept"])
def test_each_transaction_is_applied_once_after_a_failover(at, held):
    cluster = led_by("A")
    cluster.hold(held)
    client = cluster.client(at)
    assert run(client, *INCREMENT * 5, "PING") == []
    cluster.partition("A")
    cluster.elect("C")
    cluster.heal()
    cluster.run(300)
    assert client.take() == [*increments(1, 5), b"PONG"]
    assert client.ask("GET n") == b"5"


@at_each_role
def test_nothing_is_rewritten_while_an_older_node_could_lead(at):
    cluster = led_by("A", cluster_version_max=3)
    client = cluster.client(at)
    assert records_for(client, INCREMENT * 3) == 3
    assert client.take() == increments(1, 3)


@pytest.mark.parametrize(("rule", "error"), [("-incr", "-NOPERM"), ("-exec", "-EXECABORT")])
def test_a_revoked_right_stops_rewritten_transactions(rule, error):
    cluster, client = restricted("B")
    admin = log_in(cluster, "A", "admin")
    cluster.hold("A>B")
    assert admin.wait_for(f"ACL SETUSER web {rule}") == b"OK"
    assert run(client, *INCREMENT * 3) == []
    cluster.release("A>B")
    cluster.run(400)
    assert codes(client.take()) == [b"OK", b"QUEUED", error] * 3
    assert admin.ask("GET n") is None


def test_a_pause_holds_the_transactions_of_a_follower_that_has_not_heard_of_it():
    cluster = led_by("A")
    admin, client = cluster.client("A"), cluster.client("B")
    cluster.hold("A>B")
    assert admin.ask("CLIENT PAUSE 60000 WRITE") == b"OK"
    run(client, "GET n", *INCREMENT * 2)
    cluster.release("A>B")
    cluster.run(300)
    assert (admin.ask("GET n"), admin.ask("CLIENT UNPAUSE")) == (None, b"OK")
    cluster.run(300)
    assert client.take() == [None, *increments(1, 2)]


@at_each_role
def test_maxmemory_aborts_only_the_transactions_that_grow(at):
    client = led_by("A", maxmemory=1 << 20).client(at)
    client.ask(f"SETRANGE big {1 << 20} v")
    replies = run(client, "DEL n", *INCREMENT, "MULTI", "DEL big", "EXEC")
    assert codes(replies) == [0, b"OK", b"QUEUED", "-EXECABORT", b"OK", b"QUEUED", [1]]


@at_each_role
def test_client_caching_covers_a_pipelined_transaction(at):
    cluster = led_by("A")
    client = cluster.client(at)
    client.ask("HELLO 3")
    client.wait_for("CLIENT TRACKING ON OPTIN")
    client.send("INCR n", "CLIENT CACHING YES", "MULTI", "GET k", "EXEC")
    cluster.run(100)
    cluster.client("C").send("SET k v")
    cluster.run(200)
    assert client.take()[-2:] == [[None], [b"invalidate", [b"k"]]]


def test_a_pipelined_ping_with_tracking_waits_for_a_quorum():
    cluster = led_by("A")
    client = cluster.client("A")
    client.ask("HELLO 3")
    client.wait_for("CLIENT TRACKING ON")
    cluster.hold("B>A C>A")
    run(client, "GET k")
    cluster.hold("A>B A>C")
    run(client, "PING")
    cluster.release("B>A C>A")
    cluster.run(50)
    assert client.take() == [None]
    cluster.heal()
    cluster.run(200)
    assert client.take() == [b"PONG"]


@at_each_role
def test_a_transaction_whose_script_the_pipeline_evicts_is_aborted(at, monkeypatch):
    monkeypatch.setattr(script_sources, "RECENT_BYTES_MAX", 300)
    cluster = led_by("A")
    client = cluster.client(at)
    run(client, "MULTI", f"EVAL {SCRIPT} 1 n", "NONE", "EXEC")  # Only the connection keeps this script.
    replies = run(client, "INCR n", "PING", "EVAL return(1) 0", "MULTI", "INCR n", BY_SHA, "EXEC", "GET n")
    assert codes(replies)[-2:] == ["-EXECABORT", b"1"]


@at_each_role
def test_monitoring_shows_the_commands_that_the_client_sent(at):
    cluster = led_by("A")
    client, monitor, leader, own = map(cluster.client, (at, at, "A", at))
    for admin in leader, own:
        admin.ask("CONFIG SET slowlog-log-slower-than 0")
    monitor.ask("MONITOR")
    requests = [*INCREMENT, "ECHO a", "PING"] * 3
    run(client, *requests)
    assert [line.decode().partition("] ")[2].replace('"', "") for line in monitor.take()] == requests
    assert b" cmd=ping " in own.ask(f"CLIENT LIST ID {client.id}")
    for admin, names in (own, (b"multi", b"echo", b"ping")), (leader, (b"exec", b"incr")):
        stats = admin.ask("INFO commandstats")
        assert all(b"cmdstat_%b:calls=3," % name in stats for name in names)
        assert b"reply" not in stats
    assert [entry[3] for entry in own.ask("SLOWLOG GET 100")].count([b"ECHO", b"a"]) == 3
    assert b"REPLY" not in [entry[3][0] for entry in leader.ask("SLOWLOG GET 100")]


@at_each_role
def test_a_client_cannot_send_a_placeholder(at):
    forged = [REPLY, b"PING", b"+forged\r\n"]
    script = [b"EVAL", b"return redis.call(unpack(ARGV))", b"0", *forged]
    for client in led_by("A").client(at), restricted(at)[1]:
        replies = run(client, "INCR n", forged, script, "MULTI", forged, "EXEC")
        assert codes(replies) == [1, "-ERR", "-ERR", b"OK", "-ERR", "-EXECABORT"]
