"""Tests unmodified redis-cli and redis-py with TLS and a user, directly and through Sentinel."""

from __future__ import annotations

import shutil
import subprocess
from contextlib import closing, suppress

import pytest
import redis
from redis.backoff import NoBackoff
from redis.exceptions import ClusterDownError, NoPermissionError
from redis.retry import Retry
from redis.sentinel import MasterNotFoundError, Sentinel

from tests.programs.launching import ENVIRONMENT, SERVER
from tests.programs.secured import SecuredCluster
from tests.support.cluster.harness import eventually

pytestmark = pytest.mark.skipif(bool(SERVER), reason="these tests need a kvnode cluster")
needs_redis_cli = pytest.mark.skipif(shutil.which("redis-cli") is None, reason="redis-cli is not installed")

ERRORS = (redis.ConnectionError, redis.TimeoutError, ClusterDownError)


def redis_cli(cluster: SecuredCluster, address: tuple, *arguments: str, password: str = "", stdin: str = "") -> str:
    """Return all that redis-cli prints for the user `shop`."""
    command = ["redis-cli", "-h", address[0], "-p", str(address[1]), "--user", "shop"]
    command += ["--tls", "--cacert", str(cluster.ca_file)]
    if cluster.client_files:
        command += ["--cert", str(cluster.client_files.cert), "--key", str(cluster.client_files.key)]
    environment = ENVIRONMENT | {"REDISCLI_AUTH": password or cluster.passwords["shop"]}
    done = subprocess.run(
        [*command, *arguments], input=stdin, env=environment, capture_output=True, text=True, timeout=60, check=False
    )
    return (done.stdout + done.stderr).strip()


def sentinel_for(nodes: list[tuple[str, int]], login: dict) -> Sentinel:
    """The settings of docs/guide/PROMISES.md, with `login` for both kinds of connection."""
    return Sentinel(
        nodes,
        sentinel_kwargs={"socket_timeout": 2, "retry": Retry(NoBackoff(), 0), **login},
        socket_timeout=5,
        retry=Retry(NoBackoff(), 0, ERRORS),
        **login,
    )


@needs_redis_cli
def test_redis_cli(secured: SecuredCluster) -> None:
    node = secured.address(secured.followers()[0])
    assert redis_cli(secured, node, "-n", "1", "SET", "shop:a", "1") == "OK"
    assert redis_cli(secured, node, "-3", "-n", "1", "GET", "shop:a") == "1"
    assert "errors: 0, replies: 1000" in redis_cli(secured, node, "--pipe", stdin="INCR shop:n\r\n" * 1000)
    assert secured.denials() == []
    assert redis_cli(secured, node, "GET", "other").startswith("NOPERM")
    assert redis_cli(secured, node, "FLUSHALL").startswith("NOPERM")
    refused = redis_cli(secured, node, "GET", "shop:n", password="wrong")
    assert "WRONGPASS" in refused
    assert "NOAUTH" in refused


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py(secured: SecuredCluster, protocol: int) -> None:
    host, port = secured.address(secured.followers()[0])
    files = "&".join(f"{name}={path}" for name, path in secured.login("app").items() if name.startswith("ssl_"))
    with redis.from_url(
        f"rediss://app:{secured.passwords['app']}@{host}:{port}/1?{files}", protocol=protocol
    ) as client:
        assert client.pipeline().set("n", 1).incr("n").execute() == [True, 2]
        with client.lock("lock", timeout=60):
            assert client.exists("lock")
        with client.pubsub() as subscriber:
            subscriber.psubscribe("news.*")
            assert subscriber.get_message(timeout=10)["type"] == "psubscribe"
            client.publish("news.today", "hello")
            assert subscriber.get_message(timeout=10)["data"] == b"hello"
        assert secured.denials() == []
        with pytest.raises(NoPermissionError):
            client.flushall()


def test_redis_py_reports_a_wrong_password_and_a_wrong_hostname(secured: SecuredCluster) -> None:
    wrong = secured.login("shop") | {"password": "wrong"}
    with pytest.raises(redis.AuthenticationError, match="invalid username-password pair"):
        secured.client("A", **wrong).ping()
    with pytest.raises(MasterNotFoundError, match="AuthenticationError"):
        sentinel_for([secured.address("A")], wrong).discover_master("mymaster")
    with pytest.raises(redis.ConnectionError, match="mismatch"):
        redis.Redis(
            secured.other_host, secured.client_ports["A"], retry=Retry(NoBackoff(), 0), **secured.login("shop")
        ).ping()
    misnamed = sentinel_for([(secured.other_host, secured.client_ports["A"])], secured.login("shop"))
    with pytest.raises(MasterNotFoundError, match="ConnectionError"):
        misnamed.discover_master("mymaster")


def test_redis_py_needs_a_certificate_only_if_the_nodes_require_one(secured: SecuredCluster) -> None:
    client = secured.client("A", ssl_certfile=None, ssl_keyfile=None)
    if secured.client_files:
        with pytest.raises(redis.ConnectionError):
            client.ping()
    else:
        assert client.ping()


@needs_redis_cli
def test_redis_py_and_redis_cli_find_the_new_leader_through_sentinel(secured: SecuredCluster) -> None:
    leader = secured.wait_for_leader()
    sentinel = sentinel_for([secured.address(id) for id in (leader, *secured.followers())], secured.login("shop"))
    with closing(sentinel.master_for("mymaster")) as master, closing(sentinel.slave_for("mymaster")) as replica:
        assert master.set("shop:a", "before")
        assert replica.get("shop:a") == b"before"
        assert secured.denials() == []
        secured.kill(leader)

        def write() -> bool:
            with suppress(*ERRORS):
                return bool(master.set("shop:b", "after"))
            return False

        eventually(write, "redis-py writes at the new leader")
        assert master.info("raft")["node"] == secured.wait_for_leader()
    asked = secured.address(secured.followers()[0])
    host, port = redis_cli(secured, asked, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster").split()
    assert (host, int(port)) == secured.address(secured.wait_for_leader())
    assert redis_cli(secured, (host, port), "MGET", "shop:a", "shop:b").split() == ["before", "after"]
    assert redis_cli(secured, asked, "SENTINEL", "FAILOVER", "mymaster").startswith("NOPERM")
