"""Tests what clients see when the leader is killed, paused or shut down, or when quorum is lost.

unit/node/test_failover.py checks the deadlines in virtual time. Outside the `timing` tests, the timeouts here only
detect hangs.
"""

from __future__ import annotations

import signal
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import pairwise

import pytest
import redis

from kvclient import KVClient
from tests.support.cluster.fixtures import MakeCluster, started
from tests.support.cluster.harness import HANG_S, PRODUCT_TIMEOUTS, Cluster, eventually
from tests.support.cluster.load import NOT_APPLIED_CODES, code_of, load

FAILOVER_S = 3.0
SIGTERM_S = 5.0
CLOSED_LOOPS = 8


# The leader fails


def test_clients_of_followers_see_no_error_when_the_leader_is_killed(cluster: Cluster) -> None:
    """Clients of the followers see only a slow reply."""
    leader = cluster.wait_for_leader()
    followers = cluster.followers()

    def write(number: int) -> None:
        client = cluster.client(followers[number % 2], socket_timeout=HANG_S)
        for count in range(1, 101):
            if (number, count) == (0, 50):
                cluster.kill(leader)
            assert client.incr(f"counter{number}") == count

    with ThreadPoolExecutor(CLOSED_LOOPS) as pool:
        list(pool.map(write, range(CLOSED_LOOPS)))
    assert cluster.wait_for_leader() in followers
    counters = [f"counter{number}" for number in range(CLOSED_LOOPS)]
    assert cluster.client(followers[0]).mget(counters) == [b"100"] * CLOSED_LOOPS


@pytest.mark.timing
def test_writes_resume_within_3_s_after_the_leader_is_killed(make_cluster: MakeCluster) -> None:
    cluster = started(make_cluster(options=PRODUCT_TIMEOUTS))
    leader = cluster.wait_for_leader()
    followers = cluster.followers()
    with load(cluster, "key", *followers, clients=4) as writers:
        writers.wait_for(500)
        cluster.kill(leader)
        writers.wait_for(500)
        outcomes = writers.stop()
    outcomes.check(cluster.client(followers[0]))
    gap_s = max(after - before for before, after in pairwise(outcomes.times))
    assert gap_s < FAILOVER_S, f"no write for {gap_s:.2f} s"
    assert outcomes.longest_s < FAILOVER_S + 0.5
    assert not outcomes.unknown
    assert not outcomes.refused


@dataclass(slots=True)
class Contest:
    """The outcomes seen by clients that increment one counter and race for keys with SET NX."""

    counts: list[int] = field(default_factory=list)
    unknown_counts: int = 0
    winners: dict[str, str] = field(default_factory=dict)
    unknown_sets: dict[str, set[str]] = field(default_factory=dict)
    refused_sets: dict[str, set[str]] = field(default_factory=dict)
    faults: list[str] = field(default_factory=list)
    lock: threading.Lock = field(default_factory=threading.Lock)

    def increment(self, client: redis.Redis) -> None:
        try:
            number = int(client.incr("counter"))
        except redis.ResponseError as error:
            self._note(error)
            with self.lock:
                self.unknown_counts += code_of(error) == "UNKNOWN"
        except (redis.ConnectionError, redis.TimeoutError):
            with self.lock:
                self.unknown_counts += 1
        else:
            with self.lock:
                self.counts.append(number)

    def create(self, client: redis.Redis, key: str, name: str) -> None:
        try:
            won = client.set(key, name, nx=True)
        except redis.ResponseError as error:
            self._note(error)
            target = self.unknown_sets if code_of(error) == "UNKNOWN" else self.refused_sets
            with self.lock:
                target.setdefault(key, set()).add(name)
        except (redis.ConnectionError, redis.TimeoutError):
            with self.lock:
                self.unknown_sets.setdefault(key, set()).add(name)
        else:
            if won:
                with self.lock:
                    if key in self.winners:
                        self.faults.append(f"{name} and {self.winners[key]} have both created {key}")
                    self.winners[key] = name

    def _note(self, error: redis.ResponseError) -> None:
        if code_of(error) not in ("UNKNOWN", *NOT_APPLIED_CODES):
            self.faults.append(str(error))

    def check(self, client: redis.Redis, keys: list[str]) -> None:
        assert not self.faults, self.faults
        doubled = [number for number, count in Counter(self.counts).items() if count > 1]
        assert not doubled, f"two increments have made the same number: {doubled[:5]}"
        total = int(client.get("counter") or 0)
        assert len(self.counts) <= total <= len(self.counts) + self.unknown_counts
        assert max(self.counts) <= total
        for key, value in zip(keys, client.mget(keys), strict=True):
            owner = value.decode() if value else None
            if key in self.winners:
                assert owner == self.winners[key], key
            elif owner is not None:
                assert owner in self.unknown_sets.get(key, ()), f"{key} is owned by {owner}, whose SET was refused"


def contest(cluster: Cluster, ids: list[str], disturb: Callable[[], None]) -> Contest:
    """Run the clients before, during and after `disturb`. Check and return their outcomes."""
    result, ends = Contest(), threading.Event()
    keys: list[str] = []

    def run(id: str, name: str) -> None:
        client = cluster.client(id, socket_timeout=HANG_S)
        number = 0
        while not ends.is_set():
            result.increment(client)
            number += 1
            key = f"race{number}"
            if name.endswith("0"):
                keys.append(key)
            result.create(client, key, name)

    threads = [threading.Thread(target=run, args=(id, f"{id}{count}")) for id in ids for count in range(4)]
    for thread in threads:
        thread.start()
    try:
        eventually(lambda: len(result.counts) > 200, "increments run")
        disturb()
        more = len(result.counts) + 200
        eventually(lambda: len(result.counts) > more, "increments continue")
    finally:
        ends.set()
        for thread in threads:
            thread.join(HANG_S)
    assert not any(thread.is_alive() for thread in threads), "a command hangs"
    result.check(cluster.client(ids[0]), sorted(set(keys)))
    return result


@pytest.mark.slow
def test_incr_and_set_nx_are_neither_lost_nor_repeated_in_failovers(cluster: Cluster) -> None:

    def kill_leaders() -> None:
        for _ in range(3):
            leader = cluster.wait_for_leader()
            cluster.kill(leader)
            cluster.wait_for_leader()
            cluster.start(leader)
            cluster.wait_until_all_vote()

    contest(cluster, list(cluster.ids), kill_leaders)
    cluster.wait_until_equal()


def test_deposed_leader_serves_no_stale_read_after_a_pause(cluster: Cluster) -> None:
    """The writes that were pending during the pause must not be applied twice either."""
    frozen = cluster.wait_for_leader()
    others = [id for id in cluster.ids if id != frozen]
    seen: list[tuple[int, int]] = []

    def freeze() -> None:
        cluster.send_signal(frozen, signal.SIGSTOP)
        try:
            reader = cluster.client(frozen, socket_timeout=HANG_S, protocol=2)
            answers: list[int] = []
            with cluster.connect(frozen) as late:
                late.send(b"GET counter\r\n" * 3)  # The node receives these when it resumes.
                eventually(lambda: cluster.info(others[0])["leader"] in others, "a new leader is elected")
                before = int(cluster.client(others[0], socket_timeout=HANG_S).get("counter") or 0)
                cluster.send_signal(frozen, signal.SIGCONT)
                for _ in range(3):
                    head = late.line()
                    assert head[:1] == b"$" or head.startswith(b"-CLUSTERDOWN"), head
                    if head[:1] == b"$":
                        answers.append(int(late.line()))
                answers.append(int(reader.get("counter") or 0))
            seen.extend((before, answer) for answer in answers[-1:])
        finally:
            cluster.send_signal(frozen, signal.SIGCONT)

    contest(cluster, others, freeze)
    assert seen
    assert all(answer >= before for before, answer in seen), f"stale: {seen}"
    cluster.wait_until_equal()


# Quorum is lost


def test_leader_steps_down_and_refuses_requests_when_both_followers_are_killed(cluster: Cluster) -> None:
    leader = cluster.wait_for_leader()
    followers = cluster.followers()
    client = cluster.client(leader, socket_timeout=HANG_S)
    client.set("key", "value")
    cluster.kill(*followers)
    with cluster.connect(leader) as connection:
        connection.send(b"SET early 1\r\n")  # The node logs this only if it has not stepped down yet.
        eventually(lambda: cluster.info(leader)["role"] != "leader", "the leader steps down")
        refusals = client.pipeline(transaction=False).set("refused", "1").get("key").execute(raise_on_error=False)
        assert connection.line().startswith((b"-UNKNOWN", b"-CLUSTERDOWN"))
    assert [code_of(error) for error in refusals] == ["CLUSTERDOWN"] * 2
    local = cluster.client(leader)
    local.readonly()
    assert local.get("key") == b"value"
    cluster.start(*followers)
    cluster.wait_for_leader()
    assert client.mget("key", "refused") == [b"value", None]
    cluster.wait_until_equal()


# A node shuts down


@pytest.mark.parametrize("who", ["leader", "follower"])
def test_sigterm_under_load_loses_no_write(cluster: Cluster, who: str) -> None:
    stopped = cluster.wait_for_leader() if who == "leader" else cluster.followers()[0]
    others = [id for id in cluster.ids if id != stopped]
    with load(cluster, "key", *others, clients=4) as writers, load(cluster, "gone", stopped, clients=4) as disconnected:
        writers.wait_for(300)
        disconnected.wait_for(100)
        assert cluster.stop(stopped) == 0
        writers.wait_for(300)
        outcomes, stopped_outcomes = writers.stop(), disconnected.stop()
    assert not outcomes.unknown, "a leader transfer must leave no outcome unknown"
    assert not outcomes.refused
    assert ("handing over leadership" in cluster.log_text(stopped)) == (who == "leader")
    outcomes.check(cluster.client(others[0]))
    stopped_outcomes.check(cluster.client(others[1]))
    cluster.start(stopped)
    cluster.wait_until_equal()


@pytest.mark.parametrize("who", ["leader", "follower"])
def test_sigterm_fails_no_request(cluster: Cluster, who: str) -> None:
    """The node closes each connection with its last reply, and the client moves to another node."""
    stopped = cluster.wait_for_leader() if who == "leader" else cluster.followers()[0]
    ids = [stopped, *(id for id in cluster.ids if id != stopped)]
    nodes = [f"127.0.0.1:{cluster.client_ports[id]}" for id in ids]
    counts = [0] * CLOSED_LOOPS
    faults: list[BaseException] = []
    is_over = threading.Event()

    def write(number: int) -> None:
        try:
            with KVClient(nodes) as client:
                while not is_over.is_set():
                    client.set(f"key{number}", counts[number])
                    counts[number] += 1
        except BaseException as error:  # Any error fails the test.
            faults.append(error)

    def wait_for_progress(more: int) -> None:
        wanted = [count + more for count in counts]
        eventually(lambda: faults or all(map(int.__ge__, counts, wanted)), "all clients make progress")

    writers = [threading.Thread(target=write, args=(number,)) for number in range(CLOSED_LOOPS)]
    for writer in writers:
        writer.start()
    try:
        wait_for_progress(50)
        assert cluster.stop(stopped) == 0
        wait_for_progress(50)
    finally:
        is_over.set()
        for writer in writers:
            writer.join()
    assert not faults
    client = cluster.client(ids[1])
    assert [int(client.get(f"key{number}") or -1) for number in range(CLOSED_LOOPS)] == [count - 1 for count in counts]


@pytest.mark.parametrize("who", ["leader", "follower"])
def test_sigterm_answers_requests_that_were_already_received(cluster: Cluster, who: str) -> None:
    stopped = cluster.wait_for_leader() if who == "leader" else cluster.followers()[0]
    count = 500
    with cluster.connect(stopped) as connection:
        connection.send(b"".join(b"SET key%d value\r\n" % number for number in range(count)))
        first = connection.line()
        cluster.send_signal(stopped, signal.SIGTERM)
        replies = [first, *connection.rest().splitlines(keepends=True)]
    assert cluster.wait_for_exit(stopped) == 0
    assert replies == [b"+OK\r\n"] * count
    other = cluster.running[0]
    assert cluster.client(other).dbsize() == count


def stop_leader_without_quorum(cluster: Cluster) -> float:
    """Check that the leader answers its pending requests with errors and exits cleanly. Return how long that took."""
    leader = cluster.wait_for_leader()
    cluster.kill(*cluster.followers())
    with cluster.connect(leader) as connection:
        # The three requests arrive together, so the first reply shows that the node has read them.
        assert connection.ask(b"PING\r\nSET key value\r\nGET key\r\n") == b"+PONG\r\n"
        began = time.monotonic()
        assert cluster.stop(leader) == 0
        took_s = time.monotonic() - began
        replies = connection.rest().splitlines()
    assert len(replies) == 2
    assert all(reply.startswith((b"-UNKNOWN", b"-CLUSTERDOWN")) for reply in replies), replies
    return took_s


def test_leader_without_a_quorum_exits_cleanly_on_sigterm(make_cluster: MakeCluster) -> None:
    stop_leader_without_quorum(started(make_cluster(options={"request_timeout_ms": 1500})))


@pytest.mark.timing
def test_a_leader_without_a_quorum_exits_within_5_s_of_sigterm(make_cluster: MakeCluster) -> None:
    cluster = started(make_cluster(options=PRODUCT_TIMEOUTS | {"request_timeout_ms": 1500}))
    assert stop_leader_without_quorum(cluster) < SIGTERM_S


def test_sigint_shuts_the_node_down_cleanly(make_cluster: MakeCluster) -> None:
    cluster = make_cluster("A")
    cluster.start()
    cluster.wait_for_leader()
    assert cluster.stop("A", signal.SIGINT) == 0


def test_rolling_restart_under_load_fails_no_write(cluster: Cluster) -> None:
    """Each node in turn is stopped and started while clients write at the other two."""
    for stopped in cluster.ids:
        cluster.wait_for_leader()
        cluster.wait_until_equal()
        others = [id for id in cluster.ids if id != stopped]
        with load(cluster, f"without{stopped}", *others) as writers:
            writers.wait_for(100)
            assert cluster.stop(stopped) == 0
            writers.wait_for(100)
            cluster.start(stopped)
            cluster.wait_until_all_vote()
            writers.wait_for(100)
            outcomes = writers.stop()
        assert not outcomes.unknown
        assert not outcomes.refused
        outcomes.check(cluster.client(stopped))
    cluster.wait_until_equal()
