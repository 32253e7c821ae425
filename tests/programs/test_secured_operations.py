"""Tests HAProxy and prometheus-redis-exporter with TLS, each with a user that has only the commands that it needs."""

from __future__ import annotations

import re
from contextlib import closing, suppress
from pathlib import Path

import pytest
import redis

from tests.programs.launching import SERVER
from tests.programs.secured import SecuredCluster
from tests.support.cluster.exporter import EXPORTER, METRICS_MIN, Exporter
from tests.support.cluster.haproxy import CONFIGURATION, Proxy, needs_haproxy, node_of
from tests.support.cluster.harness import ROOT, eventually
from tests.support.cluster.manual import blocks

pytestmark = pytest.mark.skipif(bool(SERVER), reason="these tests need a kvnode cluster")

(CHANGES,) = blocks(ROOT / "docs/reference/PROXIES.md", "haproxy")[1:]
DEFAULT_SERVER, HEALTH_LOGIN = map(str.strip, CHANGES.split("…"))


def secured_proxy(cluster: SecuredCluster, mode: str, password: str) -> Proxy:
    """With `ssl`, HAProxy encrypts for its clients. With `check-ssl`, it passes their own TLS through."""
    server = DEFAULT_SERVER.replace(" ssl ", f" {mode} ").replace("ca.crt", str(cluster.ca_file))
    if cluster.client_files:
        both = cluster.directory / "haproxy.pem"
        both.write_bytes(b"".join(path.read_bytes() for path in cluster.client_files))
        server += f" crt {both}"
    configuration = re.sub("default-server .*", server, CONFIGURATION).replace("option tcp-check", HEALTH_LOGIN)
    return Proxy(cluster, configuration, HEALTH_PASSWORD=password)


@needs_haproxy
@pytest.mark.parametrize("mode", ["ssl", "check-ssl"])
def test_haproxy_checks_the_nodes_and_survives_a_leader_kill(secured: SecuredCluster, mode: str) -> None:
    # The certificates of this cluster are not valid for the proxy's address, unlike those of `kvnode init`.
    login = secured.login("app") | {"ssl": mode == "check-ssl", "ssl_check_hostname": False}
    leader = secured.wait_for_leader()
    with closing(secured_proxy(secured, mode, secured.passwords["health"])) as proxy:

        def reaches_all_running_nodes() -> bool:
            with suppress(redis.ConnectionError):
                return {node_of(proxy.client(**login)) for _ in range(6)} == set(secured.running)
            return False

        eventually(reaches_all_running_nodes, "HAProxy uses all nodes")
        assert proxy.client(**login).set("key", "value")
        secured.kill(leader)
        eventually(lambda: not proxy.is_up(leader), "the killed leader leaves the pool")
        secured.wait_for_leader()
        eventually(reaches_all_running_nodes, "HAProxy uses the other nodes")
        assert proxy.client(**login).get("key") == b"value"
        secured.start(leader)
        eventually(lambda: proxy.is_up(leader), "the restarted node passes the check")
        assert secured.denials() == []
        lines = [line for id in secured.ids for line in secured.log_text(id).splitlines()]
        assert [line for line in lines if "TLS" in line and "member" not in line] == [], "checks are not logged"


@needs_haproxy
def test_haproxy_uses_no_node_if_its_password_is_wrong(secured: SecuredCluster) -> None:
    with closing(secured_proxy(secured, "ssl", "wrong")) as proxy:
        eventually(lambda: not any(map(proxy.is_up, secured.ids)), "all nodes leave the pool")
    assert ("health", "AUTH") in secured.denials()


@pytest.mark.skipif(EXPORTER is None, reason="prometheus-redis-exporter is not installed")
def test_the_exporter_is_denied_nothing(secured: SecuredCluster, tmp_path: Path) -> None:
    variables = {
        "REDIS_USER": "exporter",
        "REDIS_PASSWORD": secured.passwords["exporter"],
        "REDIS_EXPORTER_TLS_CA_CERT_FILE": str(secured.ca_file),
    }
    if secured.client_files:
        variables["REDIS_EXPORTER_TLS_CLIENT_CERT_FILE"] = str(secured.client_files.cert)
        variables["REDIS_EXPORTER_TLS_CLIENT_KEY_FILE"] = str(secured.client_files.key)
    with closing(Exporter(secured.address("A"), tmp_path / "exporter.out", "rediss", **variables)) as exporter:
        series = eventually(exporter.maybe_series, "the exporter answers")
    assert secured.denials() == []
    assert (series["up"], series['exporter_last_scrape_error{err=""}']) == (1, 0)
    assert "level=error" not in exporter.output.read_text()
    assert len({name.partition("{")[0] for name in series}) >= METRICS_MIN
