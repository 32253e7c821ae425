"""Follows the manual to secure a running cluster and rotate its credentials while clients write."""

import os
import re
import shlex
import subprocess
import threading
import tomllib
from contextlib import contextmanager

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import ROOT, Cluster, eventually, node_environment, program
from tests.support.cluster.manual import sections

PAGE = (ROOT / "docs/guide/SECURITY.md").read_text(encoding="utf-8")
HEADINGS = "Secure a running cluster", "Renew certificates", "Replace the CA"
PROCEDURES = "".join(next(sections(each)) for each in HEADINGS)


class Operator(Cluster):
    """A cluster whose nodes have the folders of the manual. `follow` performs the manual's next blocks."""

    def __init__(self, directory):
        super().__init__(directory)
        self.blocks = re.findall(r"```(sh|toml)\n(.*?)```", PROCEDURES, re.DOTALL)
        self.settings = {}
        self._write_settings()

    def command(self, id, **options):
        return super().command(id, config=self.directory / f"node-{id}/kvnode.toml", **options)

    def _write_settings(self):
        for id in self.ids:
            (self.directory / f"node-{id}").mkdir(exist_ok=True)
            (self.directory / f"node-{id}/kvnode.toml").write_text("".join(self.settings.values()))

    def follow(self, *languages):
        for expected in languages:
            language, text = self.blocks.pop(0)
            assert language == expected
            if language == "sh":
                self.run(text.replace("10.0.0.1:3000", "{}:{}".format(*self.address("A"))))
            else:
                self.settings |= {next(iter(tomllib.loads(line))): line for line in text.splitlines(keepends=True)}
                self._write_settings()

    def run(self, script, **variables):
        define = f'kvnode() {{ {shlex.join(program("kvnode"))} "$@"; }}\n'
        environment = node_environment() | {"PATH": os.environ["PATH"], "KVNODE_CLUSTER": self.spec} | variables
        command = ["sh", "-eu", "-c", define + script]
        done = subprocess.run(command, cwd=self.directory, env=environment, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def wait_until(self, **fields):
        def holds():
            return all(fields.items() <= self.info(id, "security").items() for id in self.ids)

        eventually(holds, f"every node reports {fields}")

    @contextmanager
    def reloading(self, event):
        before = {id: self.log_text(id).count(event) for id in self.ids}
        yield
        eventually(lambda: all(self.log_text(id).count(event) > before[id] for id in self.ids), event)

    def as_user(self, name, password_file):
        """Return the redis-py options of a client that starts now."""
        password, ca = ((self.directory / path).read_text() for path in (password_file, "operator/ca.crt"))
        return {"username": name, "password": password.strip(), "ssl": True, "ssl_ca_data": ca}

    def become_admin(self):
        self.credentials = self.as_user("admin", "operator/admin.password")
        for id in self.ids:
            self._close_probe(id)


class Load:
    """At each node, one client keeps its connection and another reconnects for each request. Neither retries."""

    def __init__(self, cluster):
        self.acknowledged = []
        self.errors = []
        self._cluster = cluster
        self._threads = []
        self._stop = threading.Event()

    def deploy(self, **options):
        """Replace the clients, as a deployment of the application does."""
        self.stop()
        self._stop.clear()
        for id in self._cluster.ids:
            for reconnects in (False, True):
                self._threads.append(threading.Thread(target=self._write, args=(id, reconnects, options)))
                self._threads[-1].start()

    def _write(self, id, reconnects, options):
        with redis.Redis(*self._cluster.address(id), retry=Retry(NoBackoff(), 0), **options) as client:
            while not self._stop.wait(0.2 if reconnects else 0.005):
                try:
                    self.acknowledged.append(client.incr("counter"))
                except redis.RedisError as error:
                    self.errors.append(f"{id}, {len(self._cluster.blocks)} blocks left: {error}")
                if reconnects:
                    client.connection_pool.disconnect()

    def stop(self):
        self._stop.set()
        while self._threads:
            self._threads.pop().join()


@pytest.fixture
def operator(tmp_path, clusters):
    clusters.append(Operator(tmp_path / "cluster"))
    return started(clusters[0])


@pytest.fixture
def load(operator):
    load = Load(operator)
    load.deploy()
    yield load
    load.stop()


def secure(cluster, load):
    cluster.follow("sh", "toml")
    cluster.wait_until(tls=1, tls_peers="accept")
    assert "tls_peers allows plain links" in cluster.run("kvnode status")
    cluster.follow("toml")
    cluster.wait_until(tls_peers="dial", plain_peer_links=0)
    cluster.follow("toml")
    cluster.wait_until(tls_peers="required")
    cluster.follow("sh", "toml")
    cluster.wait_until(acl_users=3, acl_cluster_users=1, default_user="open")
    load.deploy(**cluster.as_user("app", "app.password"))
    cluster.become_admin()
    cluster.wait_until(plain_clients=0, anonymous_clients=0)
    cluster.follow("sh", "toml")
    cluster.wait_until(default_user="off", tls_clients="required", protected=1, reload_failed="")


def rotate(cluster, load):
    begin, finish = re.findall(r"^kvnode user rotate .*", PAGE, re.MULTILINE)
    as_admin = {
        "KVNODE_CLUSTER": "",
        "KVCLIENT_NODES": "{}:{}".format(*cluster.address("B")),
        "KVCLIENT_USER": "admin",
        "KVCLIENT_PASSWORD_FILE": "operator/admin.password",
        "KVCLIENT_TLS_CA_FILE": "operator/ca.crt",
    }
    cluster.run(begin, **as_admin)
    load.deploy(**cluster.as_user("app", "app.password"))
    cluster.run(finish, **as_admin)
    for trusts_new_ca in (False, True, False, True):  # Renew, trust both CAs, renew with the new one, trust only that.
        with cluster.reloading("TLS reloaded"):
            cluster.follow("sh")
        if trusts_new_ca:
            load.deploy(**cluster.as_user("app", "app.password"))
            cluster.become_admin()


@pytest.mark.slow
def test_a_running_cluster_is_secured_and_its_credentials_are_rotated_without_a_failed_request(operator, load):
    pids = [operator.pid(id) for id in operator.ids]
    secure(operator, load)
    first_credentials = operator.as_user("app", "app.password")
    rotate(operator, load)
    written = len(load.acknowledged)
    eventually(lambda: len(load.acknowledged) > written + 50, "the clients still write")
    load.stop()

    assert (operator.blocks, load.errors) == ([], [])
    assert sorted(load.acknowledged) == list(range(1, len(load.acknowledged) + 1))
    assert [operator.pid(id) for id in operator.running] == pids
    operator.wait_until(reload_failed="", plain_peer_links=0)
    operator.wait_until_equal()

    current = operator.as_user("app", "app.password")
    for change, error in (
        ({"ssl": False}, "requires TLS"),
        ({"username": None, "password": None}, "authenticated"),
        ({"password": first_credentials["password"]}, "invalid username-password"),
        ({"ssl_ca_data": first_credentials["ssl_ca_data"]}, "certificate verify failed"),
    ):
        with pytest.raises(redis.RedisError, match=error):
            operator.client("A", **current | change).get("counter")
    with pytest.raises(redis.exceptions.NoPermissionError):
        operator.client("A", **current).flushall()
    status = operator.run(
        "kvnode status --config node-A/kvnode.toml --user admin --password-file operator/admin.password"
    )
    assert (status.count(" ok\n"), "plain" in status) == (3, False), status
