"""Tests that blocking pops and subscriptions of real libraries get through a lost quorum and a restart.

A subscriber program gets a host and a port, subscribes to `news`, and prints `heard <message>` for each message.
"""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event

import pytest
import redis

from tests.programs.job_application import SETTLE_S, kill_leader, lose_quorum
from tests.programs.launching import ENVIRONMENT, HERE, SERVER, interpreter
from tests.support.cluster.harness import Cluster, eventually

pytestmark = pytest.mark.skipif(bool(SERVER), reason="these tests need a kvnode cluster")


def lose_quorum_for_12_s(cluster: Cluster, node: str) -> None:
    lose_quorum(cluster, node, 12)


def restart_with_a_long_log(cluster: Cluster, node: str) -> None:
    loaded = cluster.directory / f"loaded-{cluster.pid(node)}"
    cluster.stop(node)
    cluster.modules[node] = ["tests.support.cluster.slow_opening", str(loaded)]
    cluster.launch(node)
    eventually(lambda: cluster.is_listening(node), "the node is loading")
    time.sleep(6)
    loaded.touch()


@pytest.mark.parametrize("fault", [lose_quorum_for_12_s, restart_with_a_long_log])
@pytest.mark.parametrize("program", ["subscriber-ioredis.mjs", "redis_subscriber.py"])
def test_a_subscriber_gets_messages_again(program: str, fault: Callable, cluster: Cluster, tmp_path: Path) -> None:
    node, other = cluster.followers()
    output = tmp_path / "output"

    def receives(message: str) -> bool:
        assert process.poll() is None, output.read_text()
        with suppress(redis.RedisError):
            cluster.client(other).publish("news", message)
        return f"heard {message}" in output.read_text()

    command = [interpreter(program), HERE / program, *map(str, cluster.address(node))]
    with output.open("wb") as out, subprocess.Popen(command, stdout=out, stderr=out, env=ENVIRONMENT) as process:
        try:
            eventually(lambda: receives("before"), "the program has subscribed", poll_s=0.3)
            fault(cluster, node)
            eventually(lambda: receives("after"), "the program has subscribed again", poll_s=0.3)
        finally:
            process.kill()


@contextmanager
def workers(cluster: Cluster, node: str, count: int, step: Callable[[redis.Redis], None]) -> Iterator[None]:
    """Repeat a step in threads. They reconnect after a closed connection, and fail the test on any other error."""
    is_over = Event()

    def work(client: redis.Redis) -> None:
        while not is_over.is_set():
            try:
                step(client)
            except redis.ConnectionError:
                time.sleep(0.1)

    with ThreadPoolExecutor(count) as pool:
        threads = [pool.submit(work, cluster.client(node)) for _ in range(count)]
        try:
            yield
        finally:
            is_over.set()
    for thread in threads:
        thread.result()


def test_workers_at_a_surviving_leader_lose_no_pop_from_any_key(cluster: Cluster) -> None:
    leader, jobs, taken = cluster.wait_for_leader(), 10_000, []
    cluster.client(leader).lpush("jobs", *range(jobs))

    def take(client: redis.Redis) -> None:
        if popped := client.brpop("jobs", 1):
            taken.append(int(popped[1]))

    with workers(cluster, leader, 20, take):
        eventually(lambda: len(taken) > 200, "the workers are busy")
        lose_quorum(cluster, leader)
        assert len(taken) < jobs
        cluster.wait_for_leader()
        eventually(lambda: not cluster.client(leader).exists("jobs"), "the queue is empty", 300, poll_s=1)
    assert sorted(taken) == list(range(jobs))


def test_a_semaphore_gains_no_token_when_its_clients_node_dies(cluster: Cluster) -> None:
    leader, tokens, uses = cluster.wait_for_leader(), 50, []
    cluster.client(leader).lpush("semaphore", *range(tokens))

    def use(client: redis.Redis) -> None:
        if popped := client.blpop("semaphore", 1):
            uses.append(popped)
            with suppress(redis.ResponseError):
                client.rpush("semaphore", popped[1])

    with workers(cluster, leader, 10, use):
        eventually(lambda: len(uses) > 200, "the tokens circulate")
        kill_leader(cluster, leader)
        time.sleep(SETTLE_S)
    left = cluster.client(cluster.wait_for_leader()).lrange("semaphore", 0, -1)
    assert tokens - 10 <= len(left) == len(set(left))
