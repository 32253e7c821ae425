"""What USAGE reports about queues. tests/programs/test_usage.py checks the keys of the real libraries."""

import json

import pytest

from kvnode.node.protocol.peers import WorkerCountsWanted
from kvnode.node.usage.census import LONGEST_MAX, QUEUES_MAX
from kvnode.node.usage.headcount import EMPTY_OTHERS_MAX
from kvnode.node.usage.report import queue_rows
from tests.support.node.usage import ask_usage, observe
from tests.support.small_cluster import led_by

MAIL = "rq:queue:mail"
DECLARE = "CONFIG SET redeliver_extra_keys q"


@pytest.fixture
def client():
    return led_by("A", "A").client("A")


def workers(row):
    return row["waiting_workers"], row["busy_workers"], row["state"]


def test_workers_are_counted_at_every_member_whether_they_wait_or_are_busy():
    cluster = led_by("A")
    client = cluster.client("B")
    connections = [cluster.client(id).send(f"BLPOP {MAIL} 0") for id in "ABCC"]
    cluster.client("C").send("SELECT 1", "BLPOP rq:queue:other 0")
    assert workers(observe(client)[MAIL]) == (4, 0, "empty")
    client.ask(f"RPUSH {MAIL} a b c d e")
    assert workers(observe(client)[MAIL]) == (0, 4, "growing")
    for connection in connections:
        connection.close()
    assert workers(observe(client)[MAIL]) == (0, 0, "no workers")


@pytest.mark.parametrize(
    ("setup", "changes", "growth", "state"),
    [
        (f"RPUSH {MAIL} a b", f"RPUSH {MAIL} c d", 1, "no workers"),
        (f"RPUSH {MAIL} a b", f"LPUSH {MAIL} urgent", 0.5, "no workers"),
        (f"RPUSH {MAIL} a b", f"LPOP {MAIL}; RPUSH {MAIL} c d", 0.5, "growing"),
        (f"RPUSH {MAIL} a b", f"LPOP {MAIL}", -0.5, "draining"),
        (f"RPUSH {MAIL} a b", f"SET {MAIL} text", -1, "empty"),
        (f"RPUSH {MAIL} a b", "FLUSHALL", -1, "empty"),
        ("SADD queues q; LPUSH queue:q a b", "RPOP queue:q; LPUSH queue:q c", 0, "steady"),
        ("SADD {a}:queues q; LPUSH {a}:queue:q a", "PING", 0, "no workers"),
        ("ZADD huey.redis.q 2 a", "ZADD huey.redis.q 1 urgent", 0.5, "no workers"),
        ("ZADD huey.redis.q 2 a", "ZADD huey.redis.q 3 b; ZPOPMIN huey.redis.q", 0, "steady"),
        ("HSET b:q:meta v 1; LPUSH b:q:wait 1", "ZADD b:q:prioritized 1 2", 0.5, "no workers"),
        ("HSET b:q:meta v 1; LPUSH b:q:wait 1", "LPUSH b:q:active 7", 0, "no workers"),
        ("HSET b:q:meta v 1; LPUSH b:q:wait 1", "LPUSH b:q:active 7; SET b:q:7:lock token", 0, "steady"),
        ("HSET b:q:meta paused 1; LPUSH b:q:paused 1", "PING", 0, "paused"),
        (f"{DECLARE}; RPUSH q a b", "RPUSH q c", 0.5, "no workers"),
        (f"{DECLARE}; RPUSH q a b", "LPUSH q c", 0.5, "no workers"),
        (f"{DECLARE}; RPUSH q a b", "RPUSH q c; LPOP q", 0, "steady"),
        (f"{DECLARE}; RPUSH q a b", "LPUSH q c d; RPOP q", 0.5, "growing"),
        ("LPUSH huey.redis.q a", "ZADD huey.leases.q 1e17 receipt", 0, "steady"),
        ("LPUSH huey.redis.q a", "ZADD huey.leases.q 1 receipt", 0, "no workers"),
        ("XADD s 1 f v; XGROUP CREATE s g 0", "XADD s 2 f v", 0.5, "no workers"),
        ("XADD s 1 f v; XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >; XADD s 2 f v", 0, "steady"),
        ("XADD s 1 f v; XGROUP CREATE s g 0", "XGROUP DESTROY s g", -0.5, "empty"),
    ],
)
def test_growth_and_consumption_are_told_apart(client, setup, changes, growth, state):
    for command in setup.split("; "):
        client.ask(command)
    (row,) = observe(client, *changes.split("; ")).values()
    assert (row["growth_per_s"], row["state"]) == (pytest.approx(growth, abs=0.05), state)
    assert state != "no workers" or row["unconsumed_ms"] == row["observed_ms"]


def test_a_queue_is_draining_soon_after_its_workers_start(client):
    client.ask(f"RPUSH {MAIL} a")
    ask_usage(client)
    for command in [f"RPUSH {MAIL} a b c"] * 20 + [f"LPOP {MAIL}"] * 12:
        client.ask(command)
        client.host.cluster.run(1000)
    assert ask_usage(client)["queues"][0]["state"] == "draining"
    assert json.loads(client.ask("USAGE 0 60000"))["queues"][0]["state"] == "growing"


def test_a_queue_is_evictable_if_one_of_its_priorities_is(client):
    client.wait_for("CONFIG CLUSTERSET cache_databases 0 cache_exempt_keys idle")
    client.host.cluster.client("A").send("BRPOP idle idle\x06\x163 idle\x06\x166 idle\x06\x169 0")
    assert observe(client)["idle"]["is_cache"]


def test_each_group_of_a_stream_has_its_own_depth_and_workers(client):
    for command in ("XADD s 1 f v", "XADD s 2 f v", "XGROUP CREATE s late 0", "XGROUP CREATE s current $"):
        client.ask(command)
    client.host.cluster.client("A").send("XREADGROUP GROUP current c BLOCK 0 STREAMS s >")
    observe(client)
    rows = [(row["group"], row["depth"], *workers(row)) for row in ask_usage(client)["queues"]]
    assert rows == [("late", 2, 0, 0, "no workers"), ("current", 0, 1, 0, "empty")]


def test_celerys_priorities_are_one_queue_and_its_replies_are_none(client):
    for key, route in [("a", "a"), ("a\x06\x163", "a"), ("b:3", "b"), ("b", "b"), ("c:3", "c:3"), ("x.pidbox", "x")]:
        message = {"body": "x" * 200, "properties": {"routing_key": route, "priority": 3, "delivery_tag": "t"}}
        client.ask([b"LPUSH", key.encode(), json.dumps(message).encode()])
    client.host.cluster.client("A").send("BRPOP idle idle:3 idle:6 idle:9 0")
    assert {name: row["depth"] for name, row in observe(client).items()} == {"a": 2, "b": 2, "c:3": 1, "idle": 0}


def test_other_lists_are_not_queues(client):
    for key in ("recent", "print:queue:1", "please:wait", f"{MAIL}:intermediate"):
        client.ask(f"RPUSH {key} {'x' * 300}")
    client.ask("XADD events * f v")
    client.ask("CONFIG SET redeliver_exempt_keys semaphore redeliver_extra_keys *")
    for key in ("semaphore", "lock-signal:1", "huey.notify.q.1", "x.reply.celery.pidbox"):
        client.host.cluster.client("A").send(f"BLPOP {key} 0")
    assert observe(client) == {}


@pytest.mark.parametrize("separator", ["\x06\x16", ":", "__"])
@pytest.mark.parametrize(("name", "route"), [("{celery}", "{celery}"), ("{celery}", "tasks"), ("mail-", "mail-")])
def test_the_name_of_a_celery_queue_may_end_with_punctuation(client, name, route, separator):
    message = {"body": "x" * 200, "properties": {"routing_key": route, "priority": 3, "delivery_tag": "t"}}
    client.ask([b"LPUSH", f"{name}{separator}3".encode(), json.dumps(message).encode()])
    assert {each: row["depth"] for each, row in observe(client).items()} == {name: 1}


def test_a_key_on_which_a_client_has_blocked_is_a_queue_until_it_is_left_empty():
    cluster = led_by("A")
    client, worker = cluster.client("B"), cluster.client("C").send("BLPOP jobs 0")
    assert workers(observe(client)["jobs"]) == (1, 0, "empty")
    worker.close()
    assert observe(client) == {}
    row = observe(client, "RPUSH jobs a")["jobs"]
    assert (row["library"], row["found_by"], *workers(row)) == ("other", "pops", 0, 0, "unknown")
    assert observe(client)["jobs"]["state"] == "no workers"
    assert queue_rows(cluster["B"].usage, None) == []
    client.ask("CONFIG SET redeliver_extra_keys jobs")
    assert observe(client)["jobs"]["found_by"] == "declaration"
    assert len(queue_rows(cluster["B"].usage, None)) == 1


def test_a_popped_key_becomes_its_librarys_queue_with_the_first_job(client):
    client.host.cluster.client("A").send("BRPOP shop:queue:q 0")
    assert observe(client)["shop:queue:q"]["library"] == "other"
    row = observe(client, "SADD shop:queues q", "LPUSH shop:queue:q a b")["shop:queue:q"]
    assert (row["library"], row["depth"], row["busy_workers"]) == ("sidekiq", 1, 1)


def test_clients_that_wait_for_replies_do_not_displace_the_workers():
    cluster = led_by("A")
    for key in [*(f"reply:{number:0500}" for number in range(2 * QUEUES_MAX)), MAIL]:
        cluster.client("C").send(f"BLPOP {key} 0")
    rows = observe(client := cluster.client("B"))
    assert (len(rows), rows[MAIL]["waiting_workers"]) == (EMPTY_OTHERS_MAX + 1, 1)
    assert ask_usage(client)["uncounted_members"] == []


def test_the_longest_other_lists_and_sorted_sets_are_only_possible_queues(client):
    keyspace = client.host.up.applier.keyspace
    keyspace.apply([("RPUSH", b"list:%d" % n, *[b"id"] * n) for n in range(1, 40)])
    client.ask(f"RPUSH {MAIL} {' id' * 50}"), client.ask(f"ZADD schedule {' '.join(f'{n} {n}' for n in range(10))}")
    assert list(observe(client, "RPUSH list:39 a b")) == [MAIL]
    rows = ask_usage(client)["possible_queues"]
    assert [row["name"] for row in rows] == [*(f"list:{39 - n}" for n in range(LONGEST_MAX)), "schedule"]
    assert (rows[0]["depth"], rows[0]["growth_per_s"] > 0, rows[-1]["resembles"]) == (41, True, "sidekiq")


def test_below_cluster_version_6_the_workers_of_other_queues_are_unknown():
    cluster = led_by("A", cluster_version_max=5, redeliver_extra_keys="q idle")
    client = cluster.client("B")
    client.ask("RPUSH q a"), cluster.client("A").send("BLPOP idle 0")
    assert {name: row["state"] for name, row in observe(client).items()} == {"q": "unknown"}
    assert queue_rows(cluster["B"].usage, None) == []


def test_only_the_deepest_queues_are_followed(client):
    keyspace = client.host.up.applier.keyspace
    keyspace.apply([("RPUSH", b"rq:queue:%d" % n, b"job") for n in range(3 * QUEUES_MAX)])
    ask_usage(client)
    client.ask(f"RPUSH {MAIL} a b")
    report = ask_usage(client)
    assert (report["queues"][0]["name"], report["has_more_queues"]) == (MAIL, True)
    assert sorted(row["number"] for row in report["queues"]) == list(range(1, QUEUES_MAX + 1))


def test_below_cluster_version_5_no_peer_is_asked_and_no_queue_is_said_to_lack_workers():
    cluster = led_by("A", cluster_version_max=4)
    cluster["A"]._message_handlers[WorkerCountsWanted] = lambda *_: pytest.fail("an older release cannot decode this")
    client = cluster.client("B")
    client.ask(f"RPUSH {MAIL} a")
    assert observe(client)[MAIL]["state"] == "unknown"
    assert ask_usage(client)["uncounted_members"] == ["A", "C"]
