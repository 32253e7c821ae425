"""Crowds of careless clients neither crash a member whose process is capped, nor cause an election.

The members have `maxmemory` 256 MiB and a cap of 1.5 GiB. `pytest -s` prints the figures. The timing suite runs every
crowd with the default timeouts. The mixed crowd also runs with long ones, which a busy machine can meet. The crowds
alternate between the leader and a follower. In the long form, each crowd meets both.
"""

import asyncio
import re
import resource
import socket
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import cycle, product

import pytest
import redis
import uvloop

from kvnode.config.config import MIB
from tests.support.cluster.harness import PATIENT_TIMEOUTS, PRODUCT_TIMEOUTS, eventually
from tests.support.every_command import as_array
from tests.support.forms import size

pytestmark = pytest.mark.slow

LAST_REQUEST, LAST_REPLY = b"PING end\r\n", b"end\r\n"
ERROR = re.compile(rb"-(?:CLUSTERDOWN|UNKNOWN|ERR|OOM|EXECABORT) [a-z ]*")
IDLE_S = 8


def request(*words):
    words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return as_array(words)


@dataclass
class Group:
    """Clients that write all of `data` before they read. With `is_served`, each must get every reply, and no error.

    Clients that do not read stay connected for IDLE_S."""

    count: int
    data: bytes
    is_served: bool = True
    reads: bool = True
    delay_s: float = 0


def non_reading(count, data):
    return Group(count, data, is_served=False, reads=False)


def upload(size):
    return request("SET", "upload", b"x" * size)


def names(count):
    return [f"name:{number}" for number in range(count)]


def transaction(data):
    return request("MULTI") + data + request("EXEC")


def scripts():
    return b"".join(request("EVAL", f"return {number} --" + "x" * 1_000_000, 0) for number in range(8))


CROWDS = {
    "stream_readers": lambda: [
        Group(2000, request("XREAD", "BLOCK", 0, "STREAMS", "stream", "0")),
        Group(1, request("XADD", "stream", "*", "field", b"x" * MIB), delay_s=2),
    ],
    # 300 of these replies already exceed the cap.
    "long_reads": lambda: [Group(size(300, 300, long=600), request("HGETALL", "hash"))],
    "snapshots": lambda: [
        Group(100, request("SMEMBERS", "set") * 100),
        Group(1, (request("HINCRBY", "larger", "count", 1) + request("BLPOP", "none", 0.02)) * 200),
    ],
    "open_transactions": lambda: [non_reading(40, request("MULTI") + upload(1_000_000) * 50)],
    "large_transactions": lambda: [Group(40, transaction(upload(1_000_000) * 50))],
    "uploads": lambda: [Group(1000, upload(2 * MIB))],
    "unfinished_uploads": lambda: [non_reading(5000, upload(MIB)[:-10])],
    "downloads": lambda: [Group(1000, request("GET", "large"))],
    "unread_downloads": lambda: [non_reading(1000, request("GET", "large") * 10)],
    "unread_transactions": lambda: [non_reading(1000, transaction(request("GET", "large")))],
    "pipelines": lambda: [Group(1000, (request("GET", "small") + request("INCR", "count")) * 1000)],
    "wide_requests": lambda: [Group(100, request("MGET", *names(200_000)))],
    "random_fields": lambda: [Group(300, request("HRANDFIELD", "larger", 2000))],
    "deaf_subscribers": lambda: [
        non_reading(2000, request("SUBSCRIBE", "news")),
        Group(
            1, request("PUBLISH", "news", b"x" * 1000) * 4000 + request("PUBLISH", "news", b"x" * MIB) * 50, delay_s=2
        ),
    ],
    "many_subscriptions": lambda: [non_reading(100, request("SUBSCRIBE", *names(100_000)))],
    "many_blocked_keys": lambda: [non_reading(500, request("BLPOP", *names(10_000), 0))],
    "scripts": lambda: [non_reading(200, scripts())],
    "introspection": lambda: [Group(2000, request("INFO") + request("CLIENT", "LIST") + request("COMMAND", "DOCS"))],
    "mixed": lambda: [
        Group(1, b"".join(request("SETRANGE", name, 15 * MIB, "x") for name in names(10)), is_served=False),
        non_reading(300, request("GET", "large") * 10),
        non_reading(50, request("HGETALL", "hash")),
        non_reading(20, request("MULTI") + upload(1_000_000) * 50),
        non_reading(500, request("SUBSCRIBE", "news")),
        non_reading(500, request("GET", "small") * 50_000),
        non_reading(300, upload(4 * MIB)),
        non_reading(50, request("SUBSCRIBE", *names(100_000))),
        non_reading(30, request("PUBLISH", "news", b"x" * 10_000) * 1000),
    ],
}


async def converse(connection, group):
    """Return the first error, or "served"."""
    loop = asyncio.get_running_loop()
    await loop.sock_sendall(connection, group.data)
    if not group.reads:
        await asyncio.Future()
    await loop.sock_sendall(connection, LAST_REQUEST)
    tail = b""
    while not tail.endswith(b"\n" + LAST_REPLY):
        data = await loop.sock_recv(connection, 256 * 1024)
        if not data:
            return "disconnected"
        if b"-" in data and (error := ERROR.search(data)):
            return error[0].decode()
        tail = (tail + data[-10:])[-10:]
    return "served"


async def run_client(connection, group):
    await asyncio.sleep(group.delay_s)
    with connection:
        try:
            return await asyncio.wait_for(converse(connection, group), 600 if group.reads else IDLE_S)
        except TimeoutError:
            return "left"
        except OSError:
            return "disconnected"


def connect(address):
    """Small buffers keep the kernel from absorbing what the node would have to hold."""
    connection = socket.socket()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 * 1024)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 128 * 1024)
    connection.connect(address)
    connection.setblocking(False)
    return connection


async def run_crowd(address, groups):
    clients = [[run_client(connect(address), group) for _ in range(group.count)] for group in groups]
    return [Counter(each) for each in await asyncio.gather(*[asyncio.gather(*each) for each in clients])]


def start_capped(make_cluster, timeouts):
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    cluster = make_cluster("ABC", {"maxmemory": 256 * MIB, **timeouts})
    cluster.prefixes = {id: ["prlimit", f"--data={1536 * MIB}"] for id in cluster.ids}
    cluster.start()
    client = cluster.client(cluster.wait_for_leader())
    client.mset({"small": "x" * 100, "large": "x" * 8 * MIB})
    client.sadd("set", *names(2000))
    return cluster


def fill_hashes(client, groups):
    """Write the large hashes that the crowd uses."""
    for key, count in {b"hash": 200_000, b"larger": 400_000}.items():
        if any(key in group.data for group in groups):
            for start in range(0, count, 10_000):
                client.hset(key, mapping={f"field:{number}": "value" for number in range(start, start + 10_000)})


def member(cluster, role):
    return cluster.wait_for_leader() if role == "leader" else cluster.followers()[0]


ROLES = ["leader", "follower"]


def with_roles(cases):
    alternating = list(zip(cases, cycle(ROLES)))
    return size(alternating, alternating, long=list(product(cases, ROLES)))


@pytest.mark.parametrize(
    ("name", "is_timed", "role"),
    [
        *(("mixed", False, role) for role in ROLES),
        *(pytest.param(name, True, role, marks=pytest.mark.timing) for name, role in with_roles(CROWDS)),
    ],
)
def test_a_crowd_causes_no_crash_and_no_election(make_cluster, name, is_timed, role):
    capped = start_capped(make_cluster, PRODUCT_TIMEOUTS if is_timed else PATIENT_TIMEOUTS)
    node, groups = member(capped, role), CROWDS[name]()
    fill_hashes(capped.client(capped.wait_for_leader()), groups)
    term, bystander = capped.info(node)["term"], capped.client(node)
    began_s, slowest_s, errors = time.monotonic(), 0, []
    with ThreadPoolExecutor() as pool:
        crowd = pool.submit(uvloop.run, run_crowd(capped.address(node), groups))
        while not crowd.done():
            asked_s = time.monotonic()
            try:
                assert bystander.incr("bystander") == int(bystander.get("bystander"))
            except redis.RedisError as error:
                errors.append(str(error))
            slowest_s = max(slowest_s, time.monotonic() - asked_s)
            time.sleep(0.1)
    print(
        f"\n{name} at the {role}: {time.monotonic() - began_s:.0f} s, bystander {slowest_s:.1f} s,",
        f"peak MiB {[capped.peak_bytes(id) // MIB for id in capped.running]},",
        f"evicted {capped.info(node, 'stats')['evicted_clients']}, {[dict(each) for each in crowd.result()]}",
    )
    eventually(lambda: capped.info(node, "clients")["client_memory_bytes"] < MIB, "the memory is free again")
    assert [capped.info(id)["term"] for id in capped.ids] == [term] * 3
    assert not any("MemoryError" in capped.log_text(id) for id in capped.ids)
    assert not errors
    for group, outcomes in zip(groups, crowd.result(), strict=True):
        assert not group.is_served or outcomes == {"served": group.count}


@pytest.mark.parametrize(("writes", "role"), with_roles([False, True]))
def test_a_pipeline_of_a_million_commands_completes(make_cluster, role, writes):
    """It takes longer than the default request timeout, but keeps making progress."""
    capped = start_capped(
        make_cluster, PATIENT_TIMEOUTS | {"request_timeout_ms": PRODUCT_TIMEOUTS["request_timeout_ms"]}
    )
    pipeline = capped.client(member(capped, role)).pipeline(transaction=False)
    expected = []
    for number in range(1_000_000):
        if writes and number % 2:
            pipeline.incr("count")
            expected.append(number // 2 + 1)
        else:
            pipeline.get("small")
            expected.append(b"x" * 100)
    is_right = pipeline.execute() == expected
    assert is_right


@pytest.mark.parametrize("role", ROLES)
@pytest.mark.timing
def test_a_write_with_a_huge_reply_gets_it_without_an_election(make_cluster, role):
    cluster = make_cluster("ABC", {"output_bytes_max": "1GiB", "script_memory_bytes_max": "2GiB", **PRODUCT_TIMEOUTS})
    cluster.start()
    node = member(cluster, role)
    term = cluster.info(node)["term"]
    script = """
        local jobs, job = {}, string.rep('x', 1100)
        for i = 1, 500000 do jobs[i] = job end
        redis.call('INCR', 'runs')
        return jobs
    """
    assert len(cluster.client(node).eval(script, 0)) == 500_000
    assert [cluster.info(id)["term"] for id in cluster.ids] == [term] * 3
