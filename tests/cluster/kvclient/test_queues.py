"""kvclient's collections, blocking commands, subscriptions and databases against a real cluster."""

import asyncio
import json
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from click.testing import CliRunner

from kvclient import AsyncKVClient, KVClient, Message, SubscriptionLost, Unknown
from kvclient.cli.commands import main
from tests.support.cluster.harness import HANG_S, eventually, node_environment, program

FIRST, SECOND = (b"1-1", {b"f": b"1"}), (b"2-1", {b"f": b"2", b"g": b"3"})
STEPS = [
    (lambda c: c.rpush("l", "b", "c", "d", "c", "e", "f", "g", "h"), 8),
    (lambda c: c.lpush("l", "a"), 9),
    (lambda c: c.lrem("l", -1, "c"), 1),
    (lambda c: c.ltrim("l", 0, 6), None),
    (lambda c: c.lindex("l", -1), b"g"),
    (lambda c: c.lpop("l"), b"a"),
    (lambda c: c.rpop("l"), b"g"),
    (lambda c: c.blpop(["missing", "l"], 1), (b"l", b"b")),
    (lambda c: c.brpop("l"), (b"l", b"f")),
    (lambda c: c.brpop("missing", 0.01), None),
    (lambda c: c.lmove("l", "m"), b"c"),
    (lambda c: c.blmove("l", "m", 1, "RIGHT", "LEFT"), b"e"),
    (lambda c: c.lrange("m"), [b"e", b"c"]),
    (lambda c: c.llen("l"), 1),
    (lambda c: c.sadd("s", "a", "b", "c"), 3),
    (lambda c: c.sadd("t", "b"), 1),
    (lambda c: c.srem("s", "c", "x"), 1),
    (lambda c: c.smembers("s"), {b"a", b"b"}),
    (lambda c: c.sismember("s", "a"), True),
    (lambda c: c.sinter("s", "t"), {b"b"}),
    (lambda c: c.sunion("s", "t"), {b"a", b"b"}),
    (lambda c: c.sdiff("s", "t"), {b"a"}),
    (lambda c: c.spop("t"), b"b"),
    (lambda c: c.scard("s"), 2),
    (lambda c: c.zadd("z", {"a": 0.1, "b": 2, "c": 3, "d": 4, "e": 5, "f": 6, "g": float("inf")}), 7),
    (lambda c: c.zadd("z", {"a": 0, "b": 2.5}, gt=True, ch=True), 1),
    (lambda c: c.zincrby("z", 0.5, "c"), 3.5),
    (lambda c: c.zscore("z", "a"), 0.1),
    (lambda c: c.zrank("z", "b"), 1),
    (lambda c: c.zcount("z", "(0.1", 4), 3),
    (lambda c: c.zrange("z", 0, 1), [b"a", b"b"]),
    (lambda c: c.zrange("z", 0, 0, desc=True, withscores=True), [(b"g", float("inf"))]),
    (lambda c: c.zrangebyscore("z", "-inf", 2.5), [b"a", b"b"]),
    (lambda c: c.zrangebyscore("z", 0, 9, start=1, num=1, withscores=True), [(b"b", 2.5)]),
    (lambda c: c.zpopmin("z"), [(b"a", 0.1)]),
    (lambda c: c.zpopmax("z"), [(b"g", float("inf"))]),
    (lambda c: c.bzpopmin("z"), (b"z", b"b", 2.5)),
    (lambda c: c.bzpopmax("z", 1), (b"z", b"f", 6.0)),
    (lambda c: c.zrem("z", "c"), 1),
    (lambda c: c.zremrangebyscore("z", 4, 4), 1),
    (lambda c: c.zcard("z"), 1),
    (lambda c: c.xgroup_create("x", "g", mkstream=True), None),
    (lambda c: c.xadd("x", {"f": 1}, "1-1"), b"1-1"),
    (lambda c: c.xadd("x", {"f": 2, "g": 3}, "2-1", maxlen=5), b"2-1"),
    (lambda c: c.xrange("x"), [FIRST, SECOND]),
    (lambda c: c.xrevrange("x", count=1), [SECOND]),
    (lambda c: c.xread({"x": "1-1", "missing": 0}), {b"x": [SECOND]}),
    (lambda c: c.xread({"x": "$"}, block=1), {}),
    (lambda c: c.xreadgroup("g", "one", {"x": ">"}, 5, 0), {b"x": [FIRST, SECOND]}),
    (lambda c: c.xdel("x", "1-1"), 1),
    (lambda c: c.xreadgroup("g", "one", {"x": 0}), {b"x": [(b"1-1", {}), SECOND]}),
    (lambda c: c.xautoclaim("x", "g", "two", 0), (b"0-0", [SECOND], [b"1-1"])),
    (lambda c: c.xack("x", "g", "2-1"), 1),
    (lambda c: c.xtrim("x", 0), 1),
    (lambda c: c.xlen("x"), 0),
    (lambda c: c.publish("nobody", "m"), 0),
    (lambda c: c.spublish("nobody", "m"), 0),
    (lambda c: c.flushdb(), None),
    (lambda c: c.dbsize(), 0),
]
DB = 9


def addresses_of(cluster):
    """Return the addresses with a follower first."""
    members = [*cluster.followers(), cluster.wait_for_leader()]
    return [f"redis://{cluster.host}:{cluster.client_ports[member]}/{DB}" for member in members]


@pytest.fixture
def addresses(shared):
    return addresses_of(shared)


@pytest.fixture
def client(addresses):
    with KVClient(addresses) as client:
        client.flushdb()
        yield client
        client.flushdb()


def wait_for_blocked(client, count):
    eventually(lambda: client.info("clients")["blocked_clients"] == count, f"{count} blocked clients")


def start_kvclient(addresses, *args):
    command = [*program("kvclient"), "--node", ",".join(addresses), *args]
    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # A child would inherit an ignored SIGINT.
    try:
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=node_environment())
    finally:
        signal.signal(signal.SIGINT, before)


def test_methods_return_the_same_results_in_both_clients_and_in_a_pipeline(addresses, client):
    async def with_asyncio():
        async with AsyncKVClient(addresses) as async_client:
            return [await call(async_client) for call, _ in STEPS]

    expected = [(result, type(result)) for _, result in STEPS]
    pipeline = client.pipeline()
    for call, _ in STEPS:
        call(pipeline)
    for results in ([call(client) for call, _ in STEPS], asyncio.run(with_asyncio()), pipeline.execute()):
        assert [(result, type(result)) for result in results] == expected


def test_one_shot_commands(addresses, client):
    for line, printed in [
        ("rpush l - c d", "3\n"),
        ("lpush l a", "4\n"),
        ("lrange l 1 -2", "input\nc\n"),
        ("lpop l", "a\n"),
        ("rpop l --wait 0", "d\n"),
        ("lpop missing --wait 0.01 --json", "null\n"),
        ("llen l", "2\n"),
        ("sadd s a b", "2\n"),
        ("srem s b", "1\n"),
        ("smembers s --pretty", '1~ "a"\n'),
        ("zadd z -1.5 a 2 b inf c 3 d", "4\n"),
        ("zrem z d", "1\n"),
        ("zrange z --withscores", "a\n-1.5\nb\n2\nc\ninf\n"),
        ("zrange z 1 --withscores --json", '[["b", 2.0], ["c", "inf"]]\n'),
        ("xadd x 1-1 f v", "1-1\n"),
        ("xlen x", "1\n"),
        ("xrange x --count 1 --pretty", '1) 1) "1-1"\n   2) 1) "f"\n      2) "v"\n'),
        ("--json raw XREAD STREAMS x 0", '{"x": [["1-1", ["f", "v"]]]}\n'),
        ("publish nobody -", "0\n"),
    ]:
        result = CliRunner().invoke(main, line, input="input", env={"KVCLIENT_NODES": ",".join(addresses)})
        assert (result.exit_code, result.stdout) == (0, printed), line


def test_a_canceled_pop_takes_no_element(addresses, client):
    async def cancel():
        async with AsyncKVClient(addresses) as async_client:
            call = asyncio.create_task(async_client.blpop("q"))
            await asyncio.to_thread(wait_for_blocked, client, 1)
            call.cancel()
            await asyncio.to_thread(wait_for_blocked, client, 0)
            assert await async_client.rpush("q", "job") == 1
            assert await async_client.blpop("q", 5) == (b"q", b"job")

    asyncio.run(cancel())


def test_subscribe_prints_messages_until_ctrl_c(addresses, client):
    with start_kvclient(addresses, "--json", "psubscribe", "news.*") as process:
        try:
            assert json.loads(process.stdout.readline()) == ["psubscribe", "news.*", 1]
            client.publish("news.today", "hello")
            assert json.loads(process.stdout.readline()) == ["pmessage", "news.*", "news.today", "hello"]
            process.send_signal(signal.SIGINT)
            assert (process.wait(HANG_S), process.stderr.read()) == (0, b"")
        finally:
            process.kill()


def test_a_node_that_stops_ends_waits_and_the_client_keeps_its_database(cluster):
    addresses, follower = addresses_of(cluster), cluster.followers()[0]
    with ThreadPoolExecutor() as pool, KVClient(addresses) as client, client.subscribe(shard_channels="c") as messages:
        client.set("k", "v")
        client.spublish("c", "m")
        assert messages.get(10) == Message("smessage", b"c", b"m")
        pop = pool.submit(client.blpop, "q", 20)
        wait_for_blocked(client, 1)
        cluster.stop(follower)
        with pytest.raises(Unknown, match="shuts down"):
            pop.result()
        with pytest.raises(SubscriptionLost, match="shuts down"):
            messages.get(10)
        assert client.getdel("k") == b"v"
