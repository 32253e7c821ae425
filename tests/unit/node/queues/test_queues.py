"""Tests which pops leave a receipt, and how the keys of the others are reported."""

import pytest

from kvclient import redelivery
from kvclient.diagnosis import queue_warnings
from kvclient.job_libraries import pattern_of
from kvclient.requests import parse_info
from kvnode import log_events
from kvnode.node.protocol.peers import UnprotectedQueues
from kvnode.node.queues.queues import LISTED_MAX, LISTED_MS, REPORT_MS
from tests.support.cli.views import view_of
from tests.support.node.secured import log_in, secured
from tests.support.small_cluster import led_by

RELEASED = {"redeliver_keys": r"*\x06\x16* queue:* rq:queue:* huey.redis.*"}
RQ = "SADD shop:workers w; SADD shop:workers:q w"
SIDEKIQ = "SADD shop:processes p; SADD shop:queues q"
PROTECTED, LISTED, IGNORED = (True, False), (False, True), (False, False)


def info(client):
    return parse_info(client.ask("INFO raft"))


def warnings(*clients):
    return queue_warnings(view_of(map(info, clients)).nodes)


def listed(client):
    return info(client)["unprotected_queues"].split()


@pytest.mark.parametrize(
    ("settings", "pop", "expected"),
    [
        ({}, "BRPOP mail mail:3 mail:6 mail:9", PROTECTED),
        ({}, "BRPOP {a}q {a}q2 {a}q__3 {a}q2__3 {a}q__6 {a}q2__6 {a}q__10 {a}q2__10", PROTECTED),
        ({}, "BRPOP shop:mail shop:mail\x06\x165", PROTECTED),
        ({}, "BLPOP shop:rq:queue:default", PROTECTED),
        ({}, "BRPOP {shop}huey.redis.app", PROTECTED),
        ({}, "BRPOP {shop}queue:default", PROTECTED),
        ({}, "BLPOP {rq}:queue:default", PROTECTED),
        ({}, "BLPOP {shop}:rq:queue:default", PROTECTED),
        ({}, "BRPOP {queue}:default", PROTECTED),
        ({}, "BRPOP {queue:default}", PROTECTED),
        ({}, "BRPOP queue:{default}", PROTECTED),
        ({}, "BRPOP {mail} {mail}\x06\x163", PROTECTED),
        ({}, f"{RQ}; BLPOP shop:queue:q", PROTECTED),
        ({}, "SADD a:queue:workers w; SADD a:queue:queues a:queue:queue:q; BLPOP a:queue:queue:q", PROTECTED),
        ({}, f"{SIDEKIQ}; BRPOP shop:queue:new shop:queue:q", PROTECTED),
        ({}, f"{RQ}; {SIDEKIQ}; BLPOP shop:queue:tokens", LISTED),
        ({}, f"{RQ}; {SIDEKIQ}; BLPOP other:queue:q", LISTED),
        ({}, f"SELECT 1; {RQ}; SELECT 0; BLPOP shop:queue:q", LISTED),
        ({}, "SADD pool:queues gpu pool:queue:gpu; BLPOP pool:queue:gpu", LISTED),
        ({}, "SADD pool:processes p; HSET pool:queues gpu 1; BLPOP pool:queue:gpu", LISTED),
        ({"redeliver_keys": "@sidekiq"}, f"{RQ}; BLPOP shop:queue:q", LISTED),
        ({"redeliver_exempt_keys": "shop:*"}, f"{RQ}; BLPOP shop:queue:q", IGNORED),
        ({}, "BLPOP huey.wake.app", IGNORED),
        ({}, "BLPOP {shop}:lock", LISTED),
        ({}, "BZPOPMIN bull:{mail}:marker", IGNORED),
        ({}, "BRPOP myapp:queue:default", LISTED),
        ({}, "BRPOP slot slot:1 slot:2", LISTED),
        ({}, "BRPOP slot:0 slot:1 slot:2 slot:3", LISTED),
        ({}, "BRPOP slot slot1 slot2 slot3", LISTED),
        ({}, "BRPOP slot slot:3 slot:2 slot:1", LISTED),
        ({}, "BRPOP slot slot:1 slot-2 slot:3", LISTED),
        ({}, "BLPOP slot slot:1 slot:2 slot:3", LISTED),
        ({}, "BLPOP lock-signal:a", IGNORED),
        (RELEASED, "BRPOP mail mail:3 mail:6 mail:9", LISTED),
        (RELEASED, "BLPOP shop:rq:queue:default", LISTED),
        ({"redeliver_keys": "+jobs -queue:* !a"}, "BLPOP -queue:q", PROTECTED),
        ({"redeliver_keys": "jobs"}, "BLPOP queue:q", LISTED),
        ({"redeliver_keys": ""}, "BRPOP mail mail:3 mail:6 mail:9", IGNORED),
        ({"redeliver_extra_keys": "jobs"}, "BLPOP queue:q", PROTECTED),
        ({"redeliver_extra_keys": r"j?[c-a][^x]\x2a\*"}, "BLPOP jobs**", PROTECTED),
        ({"redeliver_extra_keys": r"j?[c-a][^s] a.c"}, "BLPOP jobs abc", LISTED),
        ({"redeliver_exempt_keys": "queue:lock*"}, "BLPOP queue:q", PROTECTED),
        ({"redeliver_exempt_keys": "queue:lock*"}, "BLPOP queue:lock queue:q", IGNORED),
        ({"redeliver_exempt_keys": "mail"}, "BRPOP mail mail:3 mail:6 mail:9", IGNORED),
    ],
)
def test_a_pop_is_protected_or_listed_as_kvclient_predicts(settings, pop, expected):
    client = led_by("A", "A", **settings).client("A")
    *setup, pop = pop.split("; ")
    for command in setup:
        client.ask(command)

    def has(key, member):
        reply = client.ask([b"SCARD", key] if member is None else [b"SISMEMBER", key, member])
        return isinstance(reply, int) and reply > 0

    name, *keys = pop.encode().split()
    client.ask([b"RPUSH", keys[0], b"job"]), client.ask(f"{pop} 0")
    assert (client.ask("HLEN kvnode:receipts") == 1, bool(listed(client))) == expected
    predicted = redelivery.Rules(info(client) if settings else {}).unprotected(name, keys, has)
    assert list(map(pattern_of, sorted(predicted))) == listed(client)


@pytest.mark.parametrize(("keys", "count"), [("queue:q", 1), ("queue:lock2", 0), ("other", 0)])
def test_a_pop_of_both_a_queue_and_an_exempt_key_is_logged_once(keys, count):
    cluster = led_by("A", "A", redeliver_exempt_keys="queue:lock*")
    client = cluster.client("A")
    client.ask("RPUSH queue:lock token token")
    for _ in range(2):
        assert client.ask(f"BLPOP queue:lock {keys} 0") == [b"queue:lock", b"token"]
    assert len(cluster.hosts["A"].logged(log_events.POP_UNPROTECTED)) == count


def test_kvclient_knows_the_defaults():
    assert redelivery.DEFAULTS.items() <= info(led_by("A", "A").client("A")).items()


@pytest.mark.parametrize("node", "AB")
def test_the_first_job_of_a_queue_with_a_prefix_is_protected_and_ends_the_warning(node):
    cluster = led_by("A")
    client = cluster.client("C")
    client.wait_for("SADD shop:processes p")
    cluster.client(node).send("BRPOP shop:queue:q 0")
    cluster.run(100)
    assert listed(client) == ["shop:queue:q"]
    client.send("MULTI", "SADD shop:queues q", "LPUSH shop:queue:q job", "EXEC")
    cluster.run(100)
    assert cluster.client("A").ask("HLEN kvnode:receipts") == 1
    cluster.run(3 * REPORT_MS)
    assert listed(cluster.client("C")) == []


@pytest.mark.parametrize("key", [b"myapp:queue:default", b"007", b"a b,c=*[\\x\r\n\xff'"])
@pytest.mark.parametrize("setting", ["redeliver_extra_keys", "redeliver_exempt_keys"])
def test_following_the_advice_of_status_ends_it(key, setting):
    cluster = led_by("A")
    cluster.client("B").send([b"BRPOP", key, b"0"])
    cluster.run(100)
    clients = [cluster.client(id) for id in "ABC"]
    [line], [pattern] = warnings(clients[2]), listed(clients[2])
    assert f"pops from {pattern}. " in line
    assert setting in line
    for client in clients:
        assert client.ask(f"CONFIG SET {setting} {pattern}") == b"OK"
        assert any("differs" in line for line in warnings(*clients)) == (client is not clients[2])
    cluster.run(2 * REPORT_MS)
    assert warnings(*clients) == []
    clients[0].ask([b"RPUSH", key, b"job"])
    cluster.run(100)
    assert clients[0].ask("HLEN kvnode:receipts") == ("extra" in setting)


@pytest.mark.parametrize(
    ("rules", "keys"),
    [
        ("~* +@all", "mail shop:a shop:b"),
        ("~shop:* +@all", "shop:a shop:b"),
        ("~shop:* +@all -select", "shop:a"),
        ("~* +info +@sortedset", "mail"),
        ("%W~* +@all", ""),
        ("~* +info", ""),
    ],
)
def test_a_user_sees_only_the_keys_that_it_may_read(rules, keys):
    cluster = secured(f"user worker on >worker-pw ~* +@all\nuser viewer on >viewer-pw {rules}\n".encode())
    for commands in (["BZPOPMIN mail 0"], ["BLPOP shop:a 0"], ["SELECT 1", "BLPOP shop:b 0"]):
        log_in(cluster, "B", "worker").send(*commands)
    cluster.run(100)
    assert listed(log_in(cluster, "B", "viewer")) == listed(log_in(cluster, "C", "viewer")) == keys.split()


def test_the_list_is_bounded_in_size_and_time():
    cluster = led_by("A", "A")
    for command in [f"BLPOP reply:{number} 0" for number in range(100)] + [
        f"BLPOP {'k' * 9_000} 0",
        "BRPOPLPUSH a b 0",
    ]:
        cluster.client("A").send(command)
    cluster.settle()
    assert listed(cluster.client("A")) == [f"reply:{number}" for number in range(100 - LISTED_MAX, 100)]
    cluster.now_ms += LISTED_MS
    cluster.run(100)
    assert listed(cluster.client("A")) == []


def test_resetstat_clears_the_list():
    client = led_by("A", "A").client("A")
    client.wait_for("BLPOP jobs 0.01"), client.ask("CONFIG RESETSTAT")
    assert listed(client) == []


def test_keys_are_not_sent_to_members_below_cluster_version_4():
    cluster = led_by("A", cluster_version_max=3)
    cluster["A"]._message_handlers[UnprotectedQueues] = lambda *_: pytest.fail("an older release cannot decode this")
    cluster.client("B").send("BLPOP jobs 0")
    cluster.run(100)
    assert listed(cluster.client("B")) == ["jobs"]
