"""Tests what `kvnode client-config` learns from a cluster. tests/programs runs its output with each library."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from contextlib import closing
from unittest.mock import patch

import pytest
from click.testing import CliRunner
from redis.sentinel import Sentinel

from kvnode.cli import main
from kvnode.cli.cluster.client_config import LIBRARIES
from kvnode.cli.common import warn
from tests.programs.generated import lead_with
from tests.programs.secured import SecuredCluster
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, Cluster, free_ports

SEARCH_IN_THREADS = """
from concurrent.futures import ThreadPoolExecutor

sentinel = Sentinel(NODES, sentinel_kwargs=SENTINEL_OPTIONS)
list(ThreadPoolExecutor(2).map(sentinel.discover_master, ["mymaster"] * 2))
"""
SEARCH_IN_TASKS = """
import asyncio

async def search():
    await asyncio.gather(*(sentinel.discover_master("mymaster") for _ in range(2)))

asyncio.run(search())
"""
PRINT_PORTS = 'print(*(each.connection_pool.connection_kwargs["port"] for each in sentinel.sentinels))'


@pytest.fixture(autouse=True)
def restored_discovery(monkeypatch):
    """Loading a generated file replaces this method."""
    monkeypatch.setattr(Sentinel, "discover_master", Sentinel.discover_master)


def run(cluster, *arguments, library="redis-py", **variables):
    warn.cache_clear()
    variables["KVCLIENT_NODES"] = "redis://{}:{}".format(*cluster.address("A"))
    return CliRunner().invoke(main, ["client-config", library, *map(str, arguments)], env=variables)


def load(result, **variables):
    assert result.exit_code == 0, result.output
    with patch.dict(os.environ, variables):
        exec(result.stdout, names := {})
    return names


def test_it_has_the_cluster_s_settings_and_members_even_without_a_quorum(tmp_path):
    options = {"sentinel_service_name": "Shop", "request_timeout_ms": 7500}
    with closing(Cluster(tmp_path, options=options)) as cluster:
        names = load(result := run(started(cluster), "--db", 3))
        assert (names["NODES"], names["TIMEOUT_S"], result.stderr) == ([*map(cluster.address, "ABC")], 9, "")
        names["client"].set("key", "value")
        assert cluster.client("B", db=3).get("key") == b"value"
        assert [load(run(cluster, library=each))["MASTER_OPTIONS"]["db"] for each in ("redis-py", "django")] == [0, 15]
        for id in "BC":
            cluster.kill(id)
            assert run(cluster, "--db", 3).output == result.stdout


def test_concurrent_searches_for_the_leader_keep_all_nodes(tmp_path):
    with closing(Cluster(tmp_path)) as cluster:
        lead_with(started(cluster), "B")
        files = {each: run(cluster, library=each).stdout for each in ("redis-py", "django", "celery", "rq")}
        programs = [file + SEARCH_IN_THREADS for file in files.values()]
        programs += [
            re.sub(r"from redis(?=\.(retry|sentinel))", "from redis.asyncio", files["redis-py"]) + SEARCH_IN_TASKS
        ]
        cluster.send_signal("A", signal.SIGSTOP)  # Both searches wait for the first node, so they overlap.
        for text in programs:
            ports = subprocess.check_output([sys.executable, "-c", text + PRINT_PORTS], timeout=HANG_S).split()
            assert sorted(map(int, ports)) == sorted(cluster.address(id)[1] for id in "ABC")


def test_a_single_node_with_a_wildcard_address_and_only_a_password(tmp_path):
    (password := tmp_path / "password").write_text("a long enough secret")
    with closing(Cluster(tmp_path, "A", {"password_file": password, "listen": "127.0.0.1"})) as cluster:
        cluster.credentials = {"password": password.read_text()}
        cluster.start(cluster=cluster.member_spec("A").replace(cluster.host, "0.0.0.0"))
        cluster.wait_for_leader()
        assert ((denied := run(cluster)).exit_code, denied.stdout) == (2, "")
        names = load(run(cluster, "--password-file", password), REDIS_PASSWORD=password.read_text())
        assert (names["NODES"], names["client"].acl_whoami()) == ([cluster.address("A")], "default")


def test_the_application_gets_none_of_the_admin_s_credentials(tmp_path):
    with closing(SecuredCluster(tmp_path, "127.0.0.1", "required", "A")) as cluster:
        cluster.options["sentinel_service_name"] = "Shop"
        cert, key = str(cluster.client_files.cert), str(cluster.client_files.key)
        tls = ["--tls-ca-file", started(cluster).ca_file, "--tls-cert-file", cert, "--tls-key-file", key]

        def run_as(user, *more, **options):
            return run(cluster, *tls, "--user", user, *more, KVCLIENT_PASSWORD=cluster.passwords[user], **options)

        for library in LIBRARIES:
            result = run_as("admin", library=library)
            assert (result.exit_code, result.stderr) == (0, "")
            assert not any(each in result.stdout for each in ('"admin"', cluster.passwords["admin"], key))
        for user, expected in ("admin", "app"), ("shop", "shop"):
            secrets = {"REDIS_PASSWORD": cluster.passwords[expected], "REDIS_CERT_FILE": cert, "REDIS_KEY_FILE": key}
            assert load(run_as(user), **secrets)["client"].acl_whoami() == expected
        for name, value in ("REDIS_PASSWORD", ""), ("REDIS_CA_FILE", str(tmp_path / "missing")):
            with pytest.raises(RuntimeError, match=name):  # Celery would swallow a KeyError.
                load(run_as("admin"), **secrets | {name: value})
        assert "may not write every key" in run_as("admin", "--app-user", "shop").stderr
        assert "default timeouts are assumed" in run_as("shop").stderr
        assert "run `kvnode user add new`" in run_as("admin", "--app-user", "new").stderr
        assert ((denied := run_as("health")).exit_code, denied.stdout) == (2, "")


@pytest.mark.parametrize(
    ("arguments", "code", "text"), [("rq", 1, "no member is available"), ("huey", 2, "huey"), ("rq --db 16", 2, "16")]
)
def test_a_failure_prints_no_configuration(arguments, code, text):
    result = CliRunner().invoke(main, f"client-config {arguments} --node 127.0.0.1:{free_ports(1)[0]}")
    assert (result.exit_code, result.stdout) == (code, "")
    assert text in result.stderr


def test_the_help_command_shows_its_help():
    expected = CliRunner().invoke(main, "client-config --help").output
    assert CliRunner().invoke(main, "help client-config").output == expected
