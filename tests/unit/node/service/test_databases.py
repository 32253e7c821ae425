"""Tests that every request acts on its connection's database, at the leader and at a follower."""

from __future__ import annotations

import pytest

from kvnode.net.frames import FrameError
from kvnode.node.peers import wire
from kvnode.node.protocol.forwarding import Forward, LoggedForward
from kvnode.node.service.active_expiry import EXPIRED_KEYS_MAX
from kvnode.store.commands import transactions
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE
from tests.support.key_space import content
from tests.support.node.clients import info_fields, script
from tests.support.small_cluster import Cluster, led_by

anywhere = pytest.mark.parametrize("at", ["A", "B"])


def client_in(cluster, at, number):
    client = cluster.client(at)
    assert client.ask(f"SELECT {number}") == b"OK"
    return client


def ask_all(client, *requests):
    client.send(*requests)
    client.host.cluster.run(50)
    return client.take()


def values(cluster):
    """Return the values by key, or by (database, key), after checking that all members agree."""
    cluster.run(100)
    first, *others = [content(cluster[member].applier.keyspace) for member in "ABC"]
    assert others == [first, first]
    return {key: value for key, (value, _) in first.items()}


@anywhere
def test_a_pipeline_changes_database_between_its_commands(at):
    cluster = led_by("A")
    requests = ["SET k 0", "SELECT 1", "GET k", "SET k 1", "INCR k", "SELECT 15", "HSET k f v", "SELECT 16", "TYPE k"]
    replies = ask_all(cluster.client(at), *requests, "RESET", "GET k")
    assert replies == [b"OK", b"OK", None, b"OK", 2, b"OK", 1, "-ERR DB index is out of range", b"hash", b"RESET", b"0"]
    assert values(cluster) == {b"k": b"0", (1, b"k"): b"2", (15, b"k"): {b"f": b"v"}}
    assert cluster.log("B")[-4:-2] == [("SET", b"k", b"0"), ("IN", 1, ("SET", b"k", b"1"))]


@anywhere
@pytest.mark.parametrize("mode", ["READWRITE", "READONLY"])
def test_reads_of_all_keys_see_one_database(at, mode):
    cluster = led_by("A")
    cluster.client("A").ask("MSET a 0 b 0")
    client = client_in(cluster, at, 2)
    ask_all(client, "SET c 2", mode)
    cluster.run(100)
    replies = ask_all(client, "DBSIZE", "KEYS *", "SCAN 0", "RANGE - +", "RANDOMKEY", "OBJECT ENCODING a", "MGET a c")
    assert replies == [1, [b"c"], [b"0", [b"c"]], [b"c", b"2"], b"c", None, [None, b"2"]]


@anywhere
def test_sliced_commands_keep_their_database_while_other_sessions_run(at):
    cluster = led_by("A")
    keys = [b"k%d" % number for number in range(3 * ARGUMENTS_PER_SLICE)]
    client, other = client_in(cluster, at, 3), cluster.client(at)
    client.send([b"MSET", *[word for key in keys for word in (key, b"3")]], [b"EXISTS", *keys], "KEYS *")
    other.send(*["INCR k0", "DBSIZE"] * 20)
    cluster.run(200)
    assert client.take() == [b"OK", len(keys), sorted(keys)]
    assert other.take() == [reply for count in range(1, 21) for reply in (count, 1)]
    assert values(cluster) == {b"k0": b"20"} | {(3, key): b"3" for key in keys}


def test_a_follower_applies_records_to_database_0_during_a_long_read_of_another():
    cluster = led_by("A")
    keys = [b"k%d" % number for number in range(30 * ARGUMENTS_PER_SLICE)]
    reader = client_in(cluster, "B", 3).send([b"EXISTS", *keys])
    while not cluster["B"].applier.keyspace.database(3).snapshots:
        assert cluster._step()
    cluster.client("A").send("SET k0 0")
    assert values(cluster) == {b"k0": b"0"}
    assert reader.take() == [0]


def test_a_write_that_runs_again_keeps_the_database_that_it_was_sent_for():
    cluster = led_by("A")
    client = client_in(cluster, "A", 1)
    cluster.partition("A")
    client.send("SET k 1", "SELECT 2", "SET k 2")
    cluster.settle()
    cluster.elect("B")
    cluster.heal()
    cluster.run(500)
    assert client.take() == [b"OK"] * 3
    assert values(cluster) == {(1, b"k"): b"1", (2, b"k"): b"2"}


@anywhere
def test_flushdb_empties_one_database_and_flushall_empties_all(at):
    cluster = led_by("A")
    client = cluster.client(at)
    ask_all(client, "SET k 0", "SELECT 1", "SET k 1", "SELECT 2", "SET k 2", "FLUSHDB")
    assert values(cluster) == {b"k": b"0", (1, b"k"): b"1"}
    ask_all(client, "SELECT 0", "FLUSHDB")
    assert values(cluster) == {(1, b"k"): b"1"}
    ask_all(client, "SET k 0", "SELECT 5", "FLUSHALL")
    assert values(cluster) == {}
    assert [entry for entry in cluster.log("C") if "FLUSH" in str(entry)] == [
        ("IN", 2, ("FLUSHDB",)),
        ("FLUSHDB",),
        ("FLUSHALL",),
    ]


@anywhere
def test_a_blocked_client_gets_only_an_element_of_its_database(at):
    cluster = led_by("A")
    waiter, other = client_in(cluster, at, 1).send("BLPOP jobs 0", "SELECT 0", "LLEN jobs"), cluster.client("C")
    ask_all(other, "RPUSH jobs first", "SELECT 2", "RPUSH jobs moved")
    assert waiter.take() == []
    ask_all(other, "MOVE jobs 1")
    cluster.run(100)
    assert waiter.take() == [[b"jobs", b"moved"], b"OK", 1]


def test_a_message_belongs_to_no_database():
    cluster = led_by("A")
    subscriber = client_in(cluster, "C", 2)
    ask_all(subscriber, "SUBSCRIBE news")
    ask_all(client_in(cluster, "B", 1), "MULTI", "SET k v", "PUBLISH news hello", "EXEC")
    cluster.run(100)
    assert cluster.log("A")[-1] == ("TX", (("IN", 1, ("SET", b"k", b"v")), ("PUBLISH", b"news", b"hello")))
    assert subscriber.take() == [[b"message", b"news", b"hello"]]


def test_a_member_that_restarts_or_is_far_behind_loads_all_databases_from_a_checkpoint():
    cluster = led_by("A", checkpoint_min_bytes=1000, retain_bytes=0)
    client_in(cluster, "A", 5).ask("SET stale v")
    cluster.run(100)
    cluster.crash("C")
    client = client_in(cluster, "A", 5)
    client.ask("FLUSHDB")
    for count in range(60):
        ask_all(client, f"SELECT {count % 3}", f"RPUSH k {count:050}")
    expected = content(cluster["A"].applier.keyspace)
    assert cluster["A"].raft.index.base_seq > 10
    cluster.crash("B")
    cluster.start("B", "C")
    cluster.run(2_000)
    assert values(cluster) == {key: value for key, (value, _) in expected.items()}
    assert len(expected) == 3


# Transactions and scripts


@anywhere
def test_a_transaction_may_select_only_its_own_database(at):
    cluster = led_by("A")
    client = client_in(cluster, at, 1)
    replies = ask_all(client, "MULTI", "SELECT 1", "SET a 1", "SELECT 16", "SET b 1", "EXEC")
    assert replies[-1] == [b"OK", b"OK", "-ERR DB index is out of range", b"OK"]
    assert cluster.log("A")[-1] == ("TX", (("IN", 1, ("SET", b"a", b"1")), ("IN", 1, ("SET", b"b", b"1"))))
    replies = ask_all(client, "MULTI", "SELECT 2", "SET c 2", "EXEC", "GET a")
    assert replies[1] == "-ERR SELECT cannot change the database inside a transaction"
    assert replies[3].startswith("-EXECABORT")
    assert replies[4] == b"1"
    assert values(cluster) == {(1, b"a"): b"1", (1, b"b"): b"1"}


@anywhere
@pytest.mark.parametrize("ending", ["return 1", "error('failed')"])
def test_select_in_a_script_lasts_until_the_script_ends(at, ending):
    cluster = led_by("A")
    selects = script(f"redis.call('SET', 'a', 1) redis.call('SELECT', 2) redis.call('SET', 'b', 2) {ending}")
    ask_all(client_in(cluster, at, 1), selects, "SET c 1", "MULTI", selects, "SET d 1", "EXEC")
    assert values(cluster) == {(1, b"a"): b"1", (2, b"b"): b"2", (1, b"c"): b"1", (1, b"d"): b"1"}


@anywhere
@pytest.mark.parametrize(
    ("number", "change", "aborts"),
    [
        (0, "SET k new", False),
        (2, "SET k new", False),
        (2, "FLUSHDB", False),
        (1, "SET k new", True),
        (1, "SETRANGE k 0 1", True),
        (1, "FLUSHDB", True),
        (2, "FLUSHALL", True),
        (2, "COPY k k DB 1 REPLACE", True),
    ],
)
def test_a_watch_belongs_to_the_database_in_which_it_began(at, number, change, aborts):
    cluster = led_by("A")
    client = cluster.client(at)
    ask_all(client, "SELECT 1", "SET k 1", "WATCH k", "SELECT 2", "SET k 2")
    client_in(cluster, "C", number).ask(change)
    assert ask_all(client, "MULTI", "SET done 1", "EXEC")[-1] == (None if aborts else [b"OK"])


@pytest.mark.parametrize("is_restarted", [False, True])
def test_commands_in_transactions_and_scripts_are_counted_once(monkeypatch, is_restarted):
    if is_restarted:
        due = iter([False, False, False, True])
        monkeypatch.setattr(transactions.Pace, "is_due", lambda pace: next(due, False))
    cluster = led_by("A")
    client = cluster.client("A")
    calls = script("redis.call('SET', 'b', 'x') redis.call('KEYS', '*') return redis.pcall('INCR', 'b')")
    ask_all(client, "MULTI", "SET a 1", "GET a", "GET none", calls, "MGET a none", "PING", "EXEC", calls)
    fields = info_fields(client, "all")
    counted = {name[8:]: int(text.split(",")[0][6:]) for name, text in fields.items() if name.startswith("cmdstat_")}
    assert counted == {"multi": 1, "exec": 1, "set": 3, "get": 2, "mget": 1, "ping": 1, "eval": 2, "keys": 2, "incr": 2}
    assert fields["cmdstat_incr"].endswith("failed_calls=2")
    assert (fields["keyspace_hits"], fields["keyspace_misses"]) == ("2", "2")


# Expiry and memory


def test_keys_expire_in_every_database_without_being_accessed():
    cluster = led_by("A")
    for number in (0, 4, 9):
        ask_all(client_in(cluster, "A", number), *[f"SET {key} v PX 900" for key in range(EXPIRED_KEYS_MAX + 1)])
    client_in(cluster, "A", 5).ask("SET 1 stays")
    cluster.run(1_000)
    assert values(cluster) == {(5, b"1"): b"stays"}


def test_a_follower_forwards_the_read_of_a_key_that_is_about_to_expire():
    cluster = led_by("A")
    reader = client_in(cluster, "B", 1)
    reader.ask("SET k v PX 400")
    cluster.run(100)
    cluster.hold("B>A")
    reader.send("GET k")
    cluster.settle()
    (forward,) = cluster.messages("B>A", LoggedForward)
    assert forward.requests[0][5:] == [[[b"GET", b"k"]], [], 1]


def test_maxmemory_counts_all_databases():
    cluster = led_by("A", maxmemory=1024 * 1024)
    client = client_in(cluster, "A", 1)
    for key in (b"a", b"b"):
        assert client.ask([b"SET", key, b"x" * 600_000]) == b"OK"
    assert cluster.client("A").ask("SET k v").startswith("-OOM")
    client.ask("FLUSHDB")
    assert cluster.client("A").ask("SET k v") == b"OK"


# Monitoring


def test_info_client_list_and_config_show_the_databases():
    cluster = led_by("A")
    client = cluster.client("A")
    ask_all(client, "SELECT 12", "SET a 1 EX 100", "SET b 1", "SELECT 7", "GET a", "SELECT 3", "SET a 1")
    other = cluster.client("A")
    other.ask("SELECT 12")
    ttl_ms = other.ask("PTTL a")
    lines = client.ask("INFO keyspace").decode().split()
    assert lines[2:] == ["db3:keys=1,expires=0,avg_ttl=0", f"db12:keys=2,expires=1,avg_ttl={ttl_ms}"]
    assert b" db=3 " in client.ask("CLIENT INFO")
    assert client.ask("CONFIG GET databases") == [b"databases", b"16"]


def test_the_digest_covers_all_databases_and_tells_them_apart():
    cluster = led_by("A")
    client, digests = cluster.client("A"), []
    for requests in (["PING"], ["SET k v"], ["MOVE k 1"], ["SELECT 1", "MOVE k 2"], ["SELECT 2", "MOVE k 0"]):
        ask_all(client, *requests)
        cluster.run(100)
        digests.append(ask_all(client, "DEBUG DIGEST"))
        assert ask_all(client_in(cluster, "B", 9), "DEBUG DIGEST") == digests[-1]
    assert [digests.index(digest) for digest in digests] == [0, 1, 2, 3, 1]


# Cluster versions


@anywhere
def test_select_works_before_the_first_election(at):
    cluster = Cluster()
    client = client_in(cluster, at, 1).send("SET k 1")
    cluster.elect("A")
    cluster.run(300)
    assert client.take() == [b"OK"]
    assert values(cluster) == {(1, b"k"): b"1"}


def test_a_follower_that_has_applied_nothing_waits_for_the_version_until_the_request_times_out():
    cluster = Cluster()
    cluster.settle()
    cluster.hold_link(cluster.links["A", "B", wire.DATA])
    client = client_in(cluster, "B", 1).send("SET k 1")
    cluster.elect("A")
    cluster.run(3_000)
    assert (client.take(), cluster["B"].raft.leader, cluster["B"].applier.applied_seq) == ([], "A", 0)
    cluster.heal()
    cluster.run(500)
    assert client.take() == [b"OK"]


@anywhere
@pytest.mark.parametrize("write", ["SET k 1", "APPEND k 1", "HSET h f 1", "FLUSHDB", "EVAL redis.call('set','k',1) 0"])
def test_below_version_2_other_databases_refuse_writes(at, write):
    cluster = led_by("A", cluster_version_max=1)
    cluster.client("A").ask("SET k 0")
    client = client_in(cluster, at, 1).send(write)
    cluster.run(3_000)
    (reply,) = client.take()
    assert reply.startswith("-CLUSTERDOWN this needs cluster version 2")
    assert client.ask("GET k") is None
    assert values(cluster) == {b"k": b"0"}


def test_below_version_2_nothing_is_forwarded_for_another_database():
    cluster = led_by("A", cluster_version_max=1)
    client = client_in(cluster, "B", 1)
    cluster.hold("B>A")
    client.send("SET k 1")
    cluster.settle()
    assert cluster.messages("B>A", Forward) == []


def test_below_version_2_move_changes_nothing_and_flushdb_is_logged_as_flushall():
    cluster = led_by("A", cluster_version_max=1)
    client = cluster.client("A").send("SET k 0", "MOVE k 1")
    cluster.run(3_000)
    assert client.take()[1].startswith("-CLUSTERDOWN this needs cluster version 2")
    assert values(cluster) == {b"k": b"0"}
    client.ask("FLUSHDB")
    assert cluster.log("A")[-1] == ("FLUSHALL",)


@pytest.mark.parametrize("number", [0, 16, -1, True, b"1"])
def test_a_forward_with_an_invalid_database_is_rejected(number):
    def decode(number):
        message = LoggedForward(1, [[1, 2, False, 0, 100, [[b"GET", b"k"]], [], number]])
        return wire.decode(wire.encode(message)[4:]) == message

    assert decode(15)
    with pytest.raises(FrameError):
        decode(number)
