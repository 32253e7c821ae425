"""Runs the files in deploy/sharding in front of two secured clusters, set up as docs/reference/PROXIES.md says."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import threading
from contextlib import ExitStack, chdir, closing, suppress

import pytest
import redis
from click.testing import CliRunner
from redis.backoff import NoBackoff
from redis.retry import Retry

from kvnode.cli import main
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HOST, ROOT, Cluster, eventually, free_ports, program

PATH = f"{os.environ.get('PATH', '')}:/usr/sbin"
HAPROXY, NUTCRACKER = shutil.which("haproxy", path=PATH), shutil.which("nutcracker", path=PATH)
pytestmark = pytest.mark.skipif(not (HAPROXY and NUTCRACKER), reason="haproxy or nutcracker is not installed")

FILES = ROOT / "deploy/sharding"
MANUAL = (ROOT / "docs/reference/PROXIES.md").read_text()
PASSWORD, HEALTH_PASSWORD = "app-0123456789abcdef", "health-0123456789abcdef"


def kvnode(*words):
    result = CliRunner().invoke(main, words, catch_exceptions=False)
    assert result.exit_code == 0, result.output


class Shard(Cluster):
    """A cluster from `kvnode init`, with the users that the manual adds."""

    def __init__(self, parent, name):
        super().__init__(parent / f"{name}-data")
        self.folder = parent / name
        with chdir(parent):
            kvnode(
                "init", "--sentinel-port-offset=0", "--cluster", self.spec, "--out", name, "--data", str(self.directory)
            )
            for line in re.findall(r"^ *kvnode (user add .*)", MANUAL, re.MULTILINE):
                kvnode(*shlex.split(line.replace("shard1", name)))
        for id in self.ids:
            shutil.copy(self.folder / "operator/users.acl", self.folder / f"node-{id}")
        self.ca_file = self.folder / "operator/ca.crt"
        password = (self.folder / "node-A/admin.password").read_text().strip()
        self.credentials = {"username": "admin", "password": password, "ssl": True, "ssl_ca_certs": str(self.ca_file)}

    def command(self, id, **options):
        return [*program("kvnode"), "start", "--config", str(self.folder / f"node-{id}/kvnode.toml")]

    def keys(self):
        return {key.decode() for key in self.client(self.running[0], **self.credentials).scan_iter(count=10_000)}

    def proxy_node(self):
        """Return the node that holds nutcracker's connection."""
        admins = {id: self.client(id, **self.credentials) for id in self.running}

        def only_node():
            """A health check is also listed as the default user, until it authenticates."""
            ids = [id for id in admins if any(each["user"] == "default" for each in admins[id].client_list())]
            return ids[0] if len(ids) == 1 else None

        return eventually(only_node, "exactly one node has a client of the default user")


def start_proxies(stack, directory, shards):
    """Start both proxies with the shipped files, in which only addresses, paths and the password are replaced."""
    port, stats_port, *shard_ports = free_ports(4)
    replacements = {":6379": f":{port}", "REPLACE_WITH_THE_PASSWORD": PASSWORD}
    for number, shard in enumerate(shards, 1):
        replacements[f":640{number}"] = f":{shard_ports[number - 1]}"
        replacements[f"/etc/haproxy/shard{number}-ca.crt"] = str(shard.ca_file)
        for place, id in enumerate(shard.ids, 1):
            replacements[f"10.0.{number}.{place}:3000"] = f"{HOST}:{shard.client_ports[id]}"
    for name in ("haproxy.cfg", "nutcracker.yml"):
        text = re.sub(
            "|".join(map(re.escape, replacements)), lambda old: replacements[old[0]], (FILES / name).read_text()
        )
        assert set(re.findall(r"([\d.]+):\d{4}", text)) == {HOST}
        (directory / name).write_text(text)
    statistics = "--stats-addr", HOST, "--stats-port", str(stats_port)
    for command in (
        [HAPROXY, "-db", "-f", "haproxy.cfg"],
        [NUTCRACKER, "--conf-file", "nutcracker.yml", "--output", "nutcracker.log", *statistics],
    ):
        process = subprocess.Popen(command, cwd=directory, env=os.environ | {"HEALTH_PASSWORD": HEALTH_PASSWORD})
        stack.callback(process.wait)
        stack.callback(process.kill)
    return port


class Sharded:
    def __init__(self, shards, port):
        self.shards, self.port = shards, port

    def client(self):
        """Return the manual's client, without retries."""
        (line,) = re.findall(r"^client = (.*)", MANUAL, re.MULTILINE)
        client = eval(line.replace("6379", str(self.port)), {"redis": redis, "PASSWORD": PASSWORD})
        client.set_retry(Retry(NoBackoff(), 0))
        return closing(client)

    def serves(self):
        with self.client() as client, suppress(redis.ResponseError, redis.ConnectionError):
            return client.mset({f"probe:{number}": number for number in range(50)})
        return False


@pytest.fixture(scope="module")
def _sharded(tmp_path_factory):
    directory = tmp_path_factory.mktemp("sharding")
    (directory / "app.password").write_text(PASSWORD)
    (directory / "health.password").write_text(HEALTH_PASSWORD)
    with ExitStack() as stack:
        shards = [stack.enter_context(closing(Shard(directory, name))) for name in ("shard1", "shard2")]
        for shard in shards:
            shard.launch(*shard.ids)
        for shard in shards:
            started(shard)
        yield Sharded(shards, start_proxies(stack, directory, shards))


@pytest.fixture
def sharded(_sharded):
    for shard in _sharded.shards:
        started(shard)
    eventually(_sharded.serves, "both shards serve through the proxies")
    return _sharded


@pytest.fixture
def client(sharded):
    with sharded.client() as client:
        yield client


def test_keys_are_spread_and_a_tag_keeps_them_together(sharded, client):
    spread = {f"user:{number}": str(number).encode() for number in range(1000)}
    tagged = {f"{{user:7}}:{number}": b"1" for number in range(20)}
    assert client.mset(spread | tagged)
    assert client.mget(list(spread)) == list(spread.values())
    assert client.eval("return #redis.call('MGET', unpack(KEYS))", 20, *tagged) == 20
    assert client.eval("return redis.call('EXISTS', unpack(KEYS))", 20, *tagged) == 20
    assert client.eval("return redis.call('EXISTS', unpack(KEYS))", 1000, *spread) < 1000, "the documented pitfall"
    assert client.exists(*spread) < 1000, "the documented pitfall"
    assert client.touch(*spread) == 1000
    first, second = (shard.keys() for shard in sharded.shards)
    assert not first & second
    assert 350 < len(first & set(spread)) < 650
    assert set(tagged) <= first or set(tagged) <= second
    assert client.delete(*spread) == 1000


def test_common_commands_work_in_a_pipeline(client):
    pipeline = client.pipeline(transaction=False)
    pipeline.set("s", 1).incr("s").expire("s", 100).get("s").hset("h", "f", 1).lpush("l", 1).zadd("z", {"m": 1})
    pipeline.sadd("{t}1", 1, 2).sadd("{t}2", 2).sinterstore("{t}3", ["{t}1", "{t}2"])
    assert pipeline.execute() == [True, 2, True, b"2", 1, 1, 1, 2, 1, 1]


def test_a_split_write_fails_if_one_shard_refuses_it(sharded, client):
    shard, other = sharded.shards
    keys = {f"partial:{number}": 1 for number in range(50)}
    with ExitStack() as stack:
        for id in shard.ids:
            admin = shard.client(id, **shard.credentials)
            admin.config_set("maxmemory", 1)
            stack.callback(admin.config_set, "maxmemory", 0)
        with pytest.raises(redis.ResponseError):
            client.mset(keys)
    assert other.keys() & set(keys)
    assert not shard.keys() & set(keys)


def test_the_proxy_requires_the_password(sharded):
    anonymous = redis.Redis(HOST, sharded.port, protocol=2, driver_info=None, retry=Retry(NoBackoff(), 0))
    with closing(anonymous), pytest.raises(redis.AuthenticationError):
        anonymous.get("key")


def test_the_commands_that_the_manual_rules_out_close_the_connection(client):
    arguments = {"MULTI": "", "INFO": "", "HELLO": "2", "SCAN": "0", "SELECT": "1", "XADD": "a * f v", "BLPOP": "a 1"}
    arguments |= dict.fromkeys(("WATCH", "KEYS", "SUBSCRIBE"), "a")
    (row,) = re.findall(r"^\| (.*) \| nutcracker closes the connection", MANUAL, re.MULTILINE)
    for name in re.findall(r"`(\w+)`", row):
        with pytest.raises(redis.ConnectionError):
            client.execute_command(name, *arguments.get(name, "a b").split())


class Writer(threading.Thread):
    """Writes new keys through the proxies, and remembers which were acknowledged."""

    def __init__(self, sharded, prefix):
        super().__init__(daemon=True)
        self.sharded, self.prefix = sharded, prefix
        self.acknowledged, self.errors = [], []
        self.is_stopped = False

    def run(self):
        with self.sharded.client() as client:
            while not self.is_stopped:
                key = f"{self.prefix}:{len(self.acknowledged) + len(self.errors)}"
                try:
                    client.set(key, key)
                    self.acknowledged.append(key)
                except redis.RedisError as error:
                    self.errors.append((key, error))

    def wait_for(self, more):
        total = len(self.acknowledged) + more
        eventually(lambda: len(self.acknowledged) >= total, f"{more} more writes are acknowledged")

    def stop(self):
        self.is_stopped = True
        self.join()


@pytest.mark.parametrize("is_proxy_node", [True, False])
def test_a_leader_kill_loses_no_acknowledged_write(sharded, client, is_proxy_node):
    shard, other = sharded.shards
    held = shard.proxy_node()
    leader = held if is_proxy_node else next(id for id in shard.ids if id != held)
    login = ["--user", "admin", "--password-file", str(shard.folder / "node-A/admin.password")]
    kvnode("transfer-leader", leader, "--config", str(shard.folder / "node-A/kvnode.toml"), *login)
    writers = [Writer(sharded, f"kill-{is_proxy_node}-{number}") for number in range(3)]
    with ExitStack() as stack:
        for writer in writers:
            writer.start()
            stack.callback(writer.stop)
        writers[0].wait_for(30)
        shard.kill(leader)
        shard.wait_for_leader()
        for writer in writers:
            writer.wait_for(30)
    keys = [key for writer in writers for key in writer.acknowledged]
    assert client.mget(keys) == [key.encode() for key in keys]
    errors = [error for writer in writers for error in writer.errors]
    assert all(isinstance(error, redis.ResponseError) for _, error in errors), "the clients' connections stay open"
    assert not {key for key, _ in errors} & other.keys(), "no key goes to the wrong shard"


def test_a_shard_that_is_down_keeps_its_keys(sharded, client):
    shard, other = sharded.shards
    keys = [f"down:{number}" for number in range(20)]
    assert client.mset(dict.fromkeys(keys, "old"))
    own = shard.keys() & set(keys)
    assert own
    shard.kill(*shard.ids)
    for key in keys:
        if key in own:
            with pytest.raises(redis.ResponseError):
                client.set(key, "new")
        else:
            assert client.set(key, "new")
    assert not own & other.keys()
    started(shard)
    eventually(sharded.serves, "the shard serves again")
    assert client.mget(keys) == [b"old" if key in own else b"new" for key in keys]
