"""Tests that the harness detects lost writes in replicated Redis and no violations in etcd.

Each test is skipped if its server is not installed. KVNODE_TEST_CONTROL_ROUNDS and KVNODE_TEST_SEED vary the etcd run.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.checker import collection_models
from tests.checker.history import OK
from tests.checker.workloads import Request
from tests.support.cluster.harness import eventually
from tests.torture.clients import Clients, Shared
from tests.torture.collection_clients import DATABASES, ClientConfig, Collected, Worker
from tests.torture.control import etcd, redis_server
from tests.torture.control.etcd import EtcdClient, EtcdCluster
from tests.torture.control.redis_server import RedisCluster
from tests.torture.control.run import control_etcd, control_redis
from tests.torture.libraries import NoAnswer
from tests.torture.links import isolate

ROUNDS = int(os.environ.get("KVNODE_TEST_CONTROL_ROUNDS", "3"))
SEED = int(os.environ.get("KVNODE_TEST_SEED", "1"))

needs_redis = pytest.mark.skipif(
    not redis_server.is_installed(), reason="the control needs redis-server (Debian: apt-get install redis-server)"
)
needs_etcd = pytest.mark.skipif(
    not etcd.is_installed(), reason="the control needs etcd (Debian: apt-get install etcd-server)"
)


@needs_redis
def test_harness_detects_writes_lost_in_a_redis_failover(tmp_path: Path) -> None:
    findings = control_redis(tmp_path / "redis", rounds=1)
    print(findings)
    assert findings.injected == ["partition", "kill"]
    assert len(findings.lost) >= 20
    assert findings.not_linearizable
    assert findings.unexplained


@needs_redis
def test_redis_without_failover_has_no_violations(tmp_path: Path) -> None:
    findings = control_redis(tmp_path / "redis", rounds=0)
    assert findings.is_clean, str(findings)
    assert findings.acknowledged >= 20


@needs_redis
def test_the_collection_models_accept_redis(tmp_path: Path) -> None:
    cluster, shared, collected = RedisCluster(tmp_path / "redis", SEED, "A"), Shared([]), Collected()
    collected.use_new_keys("control")
    try:
        cluster.start(appendonly="no", hz=100)  # `hz` sets the precision of timeouts.
        config = ClientConfig(shared, collected, {"A": cluster.address("A")}, SEED, 10.0, 1.0, reports_seq=False)
        workers = [Worker(config, f"worker{number}", database) for number, database in enumerate(DATABASES * 3)]
        with Clients(shared, {}, [], answer_s_max=10.0, seed=SEED, others=workers):
            eventually(lambda: shared.faults or len(collected.recorder.history()) >= 1500, "1,500 operations", 60)
    finally:
        cluster.close()
    history = collected.recorder.history()
    assert shared.faults == []
    assert {each.kind for each in history if each.status is OK} == collection_models.KINDS.keys() - {"FLUSHDB"}
    assert str(collection_models.check(history)) == "linearizable"


@needs_etcd
def test_partitioned_etcd_leader_is_replaced_and_serves_no_reads(tmp_path: Path) -> None:
    cluster = EtcdCluster(tmp_path / "etcd", SEED)
    try:
        cluster.start()
        old = cluster.wait_for_leader()
        cluster.links.add_rule(isolate(cluster.ids, old), held=True)
        others = [id for id in cluster.ids if id != old]
        new = eventually(lambda: next((id for id in others if leads(cluster, id)), None), "another one leads")
        assert ask(cluster, new, Request("SET", b"k", b"v")) == b"OK"
        with pytest.raises(NoAnswer):
            ask(cluster, old, Request("GET", b"k"))
        cluster.links.heal()
        assert cluster.read(old, b"k") == b"v"
    finally:
        cluster.close()


def leads(cluster: EtcdCluster, id: str) -> bool:
    info = cluster.maybe_info(id)
    return info is not None and info["role"] == "leader"


def ask(cluster: EtcdCluster, id: str, request: Request) -> object:
    client = EtcdClient(id, cluster.address(id), 2.0)
    try:
        client.prepare()
        return client.ask(request)[0]
    finally:
        client.close()


@needs_etcd
def test_etcd_has_no_violations(tmp_path: Path) -> None:
    findings = control_etcd(tmp_path / "etcd", SEED, ROUNDS)
    print(findings)
    assert findings.is_clean, str(findings)
    assert len(findings.injected) >= ROUNDS
    assert findings.acknowledged >= 100
