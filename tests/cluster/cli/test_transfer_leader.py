"""Tests `kvnode transfer-leader` on real nodes."""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
import redis

from tests.support.cluster.fixtures import MakeCluster, started
from tests.support.cluster.harness import Cluster, eventually, node_environment, program
from tests.support.forms import size
from tests.support.releases import release_environment


def transfer(*args: str) -> tuple[int, str]:
    command = [*program("kvnode"), "transfer-leader", *args]
    done = subprocess.run(command, capture_output=True, text=True, env=node_environment(), check=False)
    assert not (done.stdout if done.returncode else done.stderr)
    return done.returncode, (done.stdout + done.stderr).rstrip()


def node(cluster: Cluster, id: str) -> str:
    return "--node={}:{}".format(*cluster.address(id))


def wait_until_unreachable(cluster: Cluster, observer: str, id: str) -> None:
    eventually(lambda: not cluster.info(observer)[f"member_{id}"]["alive"], f"{observer} cannot reach {id}")


def single(client: redis.Redis) -> list[int]:
    return [client.incr("counter")]


def pipelined(client: redis.Redis) -> list[int]:
    return client.pipeline(transaction=False).incr("counter").incr("counter").incr("counter").execute()


def transaction(client: redis.Redis) -> list[int]:
    first, second = client.pipeline().incr("counter").incr("counter").execute()
    assert second == first + 1
    return [first, second]


def test_repeated_transfers_under_load_fail_no_request(shared: Cluster) -> None:
    stop = Event()
    counts: dict[tuple[str, Callable[[redis.Redis], list[int]]], list[int]] = {
        (id, increment): [] for id in shared.ids for increment in (single, pipelined, transaction)
    }

    def write(id: str, increment: Callable[[redis.Redis], list[int]]) -> None:
        client = shared.client(id, socket_timeout=60)
        try:
            while not stop.wait(0.001):
                counts[id, increment] += increment(client)
        finally:
            stop.set()

    def wait_for_every_client() -> None:
        before = {key: len(values) for key, values in counts.items()}
        eventually(lambda: stop.is_set() or all(len(counts[key]) > before[key] for key in counts), "all clients write")

    with ThreadPoolExecutor(len(counts)) as pool:
        writers = [pool.submit(write, *key) for key in counts]
        try:
            leader = shared.wait_for_leader()
            for asked in shared.ids * size(2, 2, long=34):
                wait_for_every_client()
                target = shared.ids[shared.ids.index(leader) - 1] if asked != "C" else "B" if leader == "A" else "A"
                message = f"Transferred leadership from {leader} to {target}."
                assert transfer(target, node(shared, asked)) == (0, message)
                assert shared.client(target).role()[0] == b"master"
                leader = target
            wait_for_every_client()
        finally:
            stop.set()
        for writer in writers:
            writer.result()
    values = sorted(value for values in counts.values() for value in values)
    assert values == list(range(1, len(values) + 1))
    assert int(shared.client(leader).get("counter")) == len(values)
    shared.wait_until_equal()


def test_the_command_reports_each_outcome_with_its_exit_code(cluster: Cluster) -> None:
    where, leader = f"--cluster={cluster.spec}", cluster.wait_for_leader()
    down, other = cluster.followers()
    assert transfer(leader, where) == (0, f"{leader} is already the leader.")
    assert transfer("Z", where) == (2, "kvnode: 'Z' is not a member; the members are A, B, C")
    cluster.wait_until_equal()
    cluster.kill(down)
    wait_until_unreachable(cluster, leader, down)
    assert transfer(down, where) == (1, f"kvnode: cannot transfer leadership: {down} is down or unreachable")
    code, text = transfer(node(cluster, down))
    assert (code, text.startswith("kvnode: no member is available")) == (1, True)
    assert transfer(where) == (0, f"Transferred leadership from {leader} to {other}.")
    cluster.kill(other)
    wait_until_unreachable(cluster, leader, other)
    eventually(lambda: not cluster.info(leader)["leader"], "the last node knows no leader")
    code, text = transfer(where)
    assert (code, text.startswith(f"kvnode: there is no leader. {leader} cannot reach")) == (1, True)


@pytest.mark.slow
def test_the_leader_stays_if_the_target_freezes(make_cluster: MakeCluster) -> None:
    # The timeout is long, so the leader does not notice the freeze before the request arrives.
    options = {"election_timeout_ms": 8000, "election_timeout_max_ms": 9000, "request_timeout_ms": 30_000}
    cluster = started(make_cluster("ABC", options))
    leader, frozen = cluster.wait_for_leader(), cluster.followers()[0]
    cluster.send_signal(frozen, signal.SIGSTOP)
    outcome = transfer(frozen, node(cluster, leader), "--timeout=60")
    assert outcome == (1, f"kvnode: {frozen} did not take over, and {leader} is the leader")
    assert cluster.client(leader).incr("counter") == 1


@pytest.mark.slow
@pytest.mark.parametrize("release", ["0.1.0", "0.2.0"])
def test_an_older_release_can_take_over_but_not_transfer(make_cluster: MakeCluster, release: str) -> None:
    cluster = make_cluster()
    cluster.environments["C"] = release_environment(release)
    where = f"--cluster={started(cluster).spec}"
    assert transfer("C", where)[0] == transfer("C", where)[0] == 0
    reason = "the leader C runs release 0.2.0 or earlier, which transfers leadership only on SIGTERM"
    assert transfer("A", where) == transfer(where) == (1, f"kvnode: cannot transfer leadership: {reason}")
    with pytest.raises(redis.ResponseError, match=f"NOGOODSLAVE {reason}"):
        cluster.client("A").sentinel_failover("mymaster")
    assert cluster.client("A").incr("counter") == 1
    assert cluster.stop("A") == 0
    assert "unknown message type" not in cluster.log_text("C")
