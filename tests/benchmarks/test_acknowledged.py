"""Runs the load generator against real clusters, kills the nodes and applies the durability check of `make bench`."""

from __future__ import annotations

import signal
import statistics
from collections.abc import Sequence
from pathlib import Path

import pytest

from benchmarks.keys import key_name, value_length
from benchmarks.load import Answer, Load, LoadError, Running
from benchmarks.load.scripts import SCRIPTS
from benchmarks.proof import Proof, prove
from tests.support.cluster.harness import Cluster, eventually

LOADS = (
    Load("set", clients=3, seconds=0.3),
    Load("set", clients=50, pipeline=16, seconds=0.5),
    Load("set", clients=5, seconds=0.3, value_bytes=16 * 1024),
    Load("set", clients=10, pipeline=16, count=1000),
    Load("ping-set", clients=2, pipeline=10, seconds=0.1),
    Load("exec", clients=1, tasks=25, seconds=0.2),
    Load("get-set", clients=1, rate=500, seconds=0.2),
)


def begin(cluster: Cluster, program: Path, load: Load, *nodes: str) -> Running:
    """Start a load against the given nodes, or the leader."""
    return Running(program, load, [cluster.client_ports[id] for id in nodes or (cluster.wait_for_leader(),)])


def kill_and_prove(cluster: Cluster, answers: Sequence[Answer]) -> Proof:
    cluster.kill(*cluster.running)
    acknowledged = {answer.run: range(answer.acknowledged) for answer in answers}
    return prove([cluster.data(id) for id in cluster.ids], acknowledged)


def test_writes_of_every_load_reach_a_quorum(cluster: Cluster, program: Path) -> None:
    answers = [begin(cluster, program, load).wait() for load in LOADS]
    answers.append(begin(cluster, program, LOADS[1], *cluster.ids).wait())
    proof = kill_and_prove(cluster, answers)
    assert proof.acknowledged == sum(answer.acknowledged for answer in answers) > 1000


def test_writes_survive_a_follower_restart(cluster: Cluster, program: Path) -> None:
    follower = cluster.followers()[0]
    load = begin(cluster, program, Load("set", clients=20, seconds=60))
    cluster.stop(follower, signal.SIGKILL)
    cluster.start(follower)
    answer = load.end()
    assert kill_and_prove(cluster, [answer]).acknowledged == answer.acknowledged > 0


def test_all_nodes_are_killed_under_load(cluster: Cluster, program: Path) -> None:
    """Earlier acknowledged writes survive, and the interrupted run fails instead of reporting its writes."""
    leader = cluster.wait_for_leader()
    before = begin(cluster, program, LOADS[0], leader).wait()
    last_seq = cluster.info(leader)["last_seq"]
    load = begin(cluster, program, Load("set", clients=20, seconds=60), leader)
    eventually(lambda: cluster.info(leader)["last_seq"] > last_seq, "the load has begun")
    assert kill_and_prove(cluster, [before]).acknowledged == before.acknowledged
    with pytest.raises(LoadError, match=r"connection|send"):
        load.wait()


def test_a_load_that_is_refused_fails(cluster: Cluster, program: Path) -> None:
    leader = cluster.wait_for_leader()
    cluster.kill(*cluster.followers())
    with pytest.raises(LoadError, match=r"refused: -(CLUSTERDOWN|UNKNOWN)"):
        begin(cluster, program, Load("set", clients=1, seconds=60), leader).wait()


def test_a_counted_load_writes_each_key_once(cluster: Cluster, program: Path) -> None:
    answer = begin(cluster, program, Load("set", clients=7, pipeline=16, count=1001, first=5)).wait()
    assert answer.acknowledged == 1001
    assert cluster.client(cluster.wait_for_leader()).dbsize() == 1001


def test_the_load_generator_uses_the_keys_and_lengths_of_the_python_benchmarks(cluster: Cluster, program: Path) -> None:
    begin(cluster, program, Load("set", clients=1, pipeline=100, count=1000)).wait()
    keys = [key_name(number) for number in range(1000)]
    lengths = [len(value) for value in cluster.client(cluster.wait_for_leader()).mget(keys)]
    assert lengths == [value_length(number) for number in range(1000)]
    assert {len(key) for key in keys} == set(range(10, 23))
    assert set(lengths) == set(range(32, 97))
    assert statistics.mean(map(len, keys)) == pytest.approx(16, rel=0.02)
    assert statistics.mean(lengths) == pytest.approx(64, rel=0.02)


def test_hset_fills_and_overwrites_hashes_of_ten_fields(cluster: Cluster, program: Path) -> None:
    begin(cluster, program, Load("hset", clients=10, pipeline=50, seconds=0.3, keys=20)).wait()
    client = cluster.client(cluster.wait_for_leader())
    assert [client.hlen(key_name(number, "map")) for number in range(3)] == [10, 10, 0]


def test_writes_to_collections_reach_a_quorum(cluster: Cluster, program: Path) -> None:
    loads = [Load(command, clients=5, seconds=0.1, keys=200) for command in ("sadd", "zadd", "xadd")]
    loads += [Load("lpush", clients=3, pipeline=16, count=200), Load("push-pop", 5, 2, seconds=0.1, keys=200)]
    answers = [begin(cluster, program, load).wait() for load in loads]
    client = cluster.client(cluster.wait_for_leader())
    lengths = {"set": client.scard, "zst": client.zcard, "stm": client.xlen}
    added = [length(key_name(0, kind)) + length(key_name(1, kind)) for kind, length in lengths.items()]
    assert added == [answer.acknowledged for answer in answers[:3]]
    assert [client.llen(key_name(number, "lst")) for number in range(3)] == [100, 100, 0]
    assert all(answer.acknowledged for answer in answers)
    assert kill_and_prove(cluster, answers).acknowledged == sum(answer.acknowledged for answer in answers)


def test_the_rate_limiter_counts_requests_and_sets_a_ttl(cluster: Cluster, program: Path) -> None:
    client = cluster.client(cluster.wait_for_leader())
    client.script_load(SCRIPTS["limit"])
    begin(cluster, program, Load("limit", clients=5, seconds=0.2, keys=1)).wait()
    assert int(client.get(key_name(0, "lim"))) >= 5
    assert 0 < client.ttl(key_name(0, "lim")) <= 3600


def test_a_template_has_new_random_numbers_for_each_key(cluster: Cluster, program: Path) -> None:
    begin(cluster, program, Load("RPUSH @ a<3>b <1>", clients=3, pipeline=16, count=100)).wait()
    client = cluster.client(cluster.wait_for_leader())
    lists = {tuple(client.lrange(key_name(number), 0, -1)) for number in range(100)}
    assert lists == {(b"a0b", b"0"), (b"a1b", b"0"), (b"a2b", b"0")}
