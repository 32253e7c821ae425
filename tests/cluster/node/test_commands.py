"""Tests each kind of redis-py client on real nodes, and the commands whose effect depends on a socket or a process.

unit/node/commands/test_commands.py runs the same conversations in every combination of protocol and role.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Iterator
from itertools import cycle
from typing import Any

import pytest
import redis
import redis.asyncio
from redis.backoff import NoBackoff

from tests.support.cluster.conversations import CONVERSATIONS, converse
from tests.support.cluster.fixtures import ReusedCluster
from tests.support.cluster.harness import Cluster
from tests.support.cluster.steps import step

STEPS = [each for steps in CONVERSATIONS.values() for each in (step(True, "flushall"), *steps)]


@pytest.fixture(scope="module")
def _reused_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ReusedCluster]:
    """Give `shared` its own cluster in this module, because BGSAVE leaves checkpoints that other tests would find."""
    reused = ReusedCluster(lambda: Cluster(tmp_path_factory.mktemp("commands") / "cluster"))
    yield reused
    reused.close()


@pytest.mark.parametrize(("protocol", "role"), [(2, "leader"), (3, "follower")])
def test_sync_client_gets_the_expected_replies(
    shared: Cluster, request: pytest.FixtureRequest, protocol: int, role: str
) -> None:
    converse(shared.client(request.getfixturevalue(role), protocol=protocol, single_connection_client=True), STEPS)


@pytest.mark.parametrize(("protocol", "role"), [(2, "follower"), (3, "leader")])
def test_asyncio_client_gets_the_expected_replies(
    shared: Cluster, request: pytest.FixtureRequest, protocol: int, role: str
) -> None:
    host, port = shared.address(request.getfixturevalue(role))

    async def run() -> None:
        retry: Any = redis.asyncio.retry.Retry(NoBackoff(), 0)
        async with redis.asyncio.Redis(
            host=host, port=port, protocol=protocol, retry=retry, single_connection_client=True
        ) as client:
            for each in STEPS:
                got: object
                try:
                    got = getattr(client, each.method)(*each.arguments, **each.options)
                    if inspect.isawaitable(got):
                        got = await got
                except (redis.ResponseError, redis.AuthenticationError) as error:
                    got = error
                each.check(got)

    asyncio.run(run())


def test_pipelines_and_transactions(shared: Cluster, follower: str) -> None:
    client = shared.client(follower)
    assert client.pipeline(transaction=False).set("n", "1").incr("n").get("n").execute() == [True, 2, b"2"]
    assert client.pipeline().set("tx", "1").incr("tx").execute() == [True, 2]
    with client.pipeline() as pipe:
        pipe.watch("tx")
        client.set("tx", "another's")
        pipe.multi()
        pipe.set("tx", "mine")
        with pytest.raises(redis.WatchError):
            pipe.execute()
    assert client.get("tx") == b"another's"


def test_quit_closes_the_socket_after_the_pending_replies(shared: Cluster, follower: str) -> None:
    with shared.connect(follower) as connection:
        connection.send(b"SET quit 1\r\nQUIT\r\nSET quit 2\r\n")
        assert connection.rest() == b"+OK\r\n+OK\r\n"
    assert shared.client(follower).get("quit") == b"1"


def test_client_kill_closes_the_socket(shared: Cluster, follower: str) -> None:
    with shared.connect(follower) as victim, shared.connect(follower) as killer:
        victim_id, killer_id = (int(each.ask(b"CLIENT ID\r\n")[1:]) for each in (victim, killer))
        assert killer.ask(b"CLIENT KILL ID %d\r\n" % victim_id) == b":1\r\n"
        assert victim.rest() == b""
        killer.send(b"CLIENT KILL SKIPME NO ID %d\r\n" % killer_id)
        assert killer.rest() == b":1\r\n"


def test_a_scan_cursor_is_valid_in_another_process(shared: Cluster, leader: str) -> None:
    """Each process has its own hash seed, whereas the nodes of the in-process cluster share one."""
    names = {f"key:{number}": "v" for number in range(2_000)}
    shared.client(leader).mset(names)
    clients = cycle([shared.client(id) for id in shared.ids])
    cursor, found = next(clients).scan(0, count=100)
    while cursor:
        cursor, keys = next(clients).scan(cursor, count=100)
        found += keys
    assert sorted(found) == sorted(name.encode() for name in names)
