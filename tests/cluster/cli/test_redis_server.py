"""Runs `kvnode redis-server` on the files that a real Redis has left."""

import os
import re
import shutil
import socket
import subprocess
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
import redis

from kvnode.local.processes import spawn
from tests.support.cluster.harness import HOST, Cluster, eventually, free_ports, program
from tests.support.cluster.redis_data import left_by_redis, state_of
from tests.support.redis_server import require_redis


class StandIn(Cluster):
    """One node, whose options are Redis's flags."""

    def __init__(self, directory):
        super().__init__(directory, ["single"])
        self.volume = directory / "volume"
        self.volume.mkdir()
        self.port = f"{self.client_ports['single']}/{self.peer_ports['single']}"

    def command(self, id, /, **options):
        own = {"port": self.port, "bind": HOST, "dir": self.volume}
        flags = [word for name, value in (own | options).items() for word in ("--" + name.replace("_", "-"), value)]
        return [*program("kvnode"), "redis-server", *map(str, flags)]

    def serve(self, **flags):
        log = self._start_again(flags)
        assert self.running, log
        return log

    def refusal(self, **flags):
        log = self._start_again(flags)
        assert not self.running, log
        assert self.wait_for_exit("single") == 2, log
        return log

    def _start_again(self, flags):
        """Return the log, once the node serves or has exited."""
        self.kill(*self.running)
        self.output("single").unlink(missing_ok=True)
        self.launch("single", **flags)
        eventually(lambda: not self.running or "Ready to accept" in self.log_text("single"), "the node has started")
        return self.log_text("single")


@pytest.fixture
def node(tmp_path):
    with closing(StandIn(tmp_path)) as made:
        yield made


def tool(node, *arguments):
    environment = node.environment("single") | {"KVCLIENT_NODES": f"{HOST}:{node.client_ports['single']}"}
    done = subprocess.run([*program("kvnode"), *arguments], cwd=node.volume, env=environment, capture_output=True)
    assert done.returncode == 0, done.stderr
    return done.stdout.decode()


@pytest.mark.parametrize("release", ["7.0", "7.4"])
@pytest.mark.parametrize("appendonly", ["yes", "no"])
def test_redis_files_are_imported_once_and_stay_unchanged(node, appendonly, release):
    node.environments["single"] = {"PATH": f"{Path(require_redis(release)).parent}:{os.environ['PATH']}"}
    left_by_redis(node.volume, appendonly=True, release=release)
    before = state_of(node.volume)
    node.serve(appendonly=appendonly)
    client = node.client("single")
    assert client.get("after-snapshot") == (b"yes" if appendonly == "yes" else None)
    assert 0 < client.ttl("session") <= 3600
    assert client.fcall("answer", 0) == 42
    assert node.client("single", db=3).lpop("jobs") == b"1"
    assert "importing" not in node.serve(appendonly=appendonly)
    assert node.client("single", db=3).lrange("jobs", 0, -1) == [b"2"]
    assert state_of(node.volume) == before


def test_the_single_append_only_file_of_redis_6_is_imported_without_its_torn_end(node):
    left_by_redis(node.volume)
    tail = b"*3\r\n$3\r\nSET\r\n$4\r\ntail\r\n$1\r\n1\r\n*3\r\n$3\r\nSET\r\n$4\r\nto"
    (node.volume / "appendonly.aof").write_bytes((node.volume / "dump.rdb").read_bytes() + tail)
    (node.volume / "dump.rdb").unlink()
    before = state_of(node.volume)
    assert "ends with an incomplete command" in node.serve()
    assert node.client("single").mget("runs", "tail") == [b"1", b"1"]
    assert state_of(node.volume) == before


def test_data_that_redis_has_written_since_the_import_is_not_hidden(node):
    left_by_redis(node.volume)
    node.serve()
    node.client("single").set("runs", 10)
    tool(node, "backup", "first.backup")
    node.kill("single")
    tool(node, "restore", "first.backup", "--port", node.port)
    node.serve()
    assert node.client("single").get("runs") == b"10"
    left_by_redis(node.volume)
    assert "dump.rdb has not been imported in its present state" in node.refusal()
    (node.volume / "kvnode-data/single").rename(node.directory / "aside")
    node.serve()
    assert node.client("single").get("runs") == b"2"

    left_by_redis(node.volume)
    (node.volume / "dump.rdb").rename(node.volume / "old.rdb")
    node.serve()
    assert node.client("single").get("runs") == b"2"


def test_the_advice_of_a_restore_reaches_the_single_node(node):
    def run(*arguments):
        command = [*program("kvnode"), *arguments]
        return subprocess.run(command, cwd=node.volume, env=node.environment("single"), capture_output=True, text=True)

    node.serve()
    node.client("single").set("old", 1)
    seq = node.client("single").info("all")["applied_seq"]
    tool(node, "backup", "first.backup", "--with-log")
    node.client("single").rename("old", "new")
    node.kill("single")
    advice = run("restore", "first.backup", "--until-seq", str(seq), "--port", node.port).stderr
    tool(node, "restore", "--undo", "--port", node.port)
    node.serve()
    done = run(*re.search(r"^  kvnode (recover .*)", advice, re.MULTILINE)[1].split(), "--yes")
    assert done.returncode == 0, done.stderr
    assert node.client("single").mget("old", "new") == [b"1", b"1"]


def test_a_dump_beside_a_node_that_started_empty_stops_it(node):
    node.serve()
    left_by_redis(node.volume)
    assert "has not been imported" in node.refusal()


def cut(path):
    path.write_bytes(path.read_bytes()[:-20])


@pytest.mark.parametrize(
    ("change", "flags", "reason"),
    [
        (lambda volume: cut(volume / "dump.rdb"), {"appendonly": "no"}, "truncated or corrupt"),
        (lambda volume: (volume / "dump.rdb").write_bytes(b""), {"appendonly": "no"}, "is not an RDB file"),
        (lambda volume: next(volume.glob("*/*.incr.aof")).unlink(), {"appendonly": "yes"}, "A part is missing"),
        (lambda volume: next(volume.glob("*/*.manifest")).unlink(), {"appendonly": "yes"}, "and the manifest"),
        (lambda volume: os.utime(volume / "dump.rdb", (0, 0)), {}, "pass `--appendonly yes`"),
        (lambda volume: None, {"dbfilename": "a.rdb", "appenddirname": "b"}, "looks like Redis's data"),
        (lambda volume: None, {"appendonly": "yes", "key_bytes_max": 8}, "the import is incomplete"),
    ],
    ids=["truncated", "empty", "lost part", "lost manifest", "two versions", "other names", "key too long"],
)
def test_files_that_cannot_be_imported_whole_are_never_served(node, change, flags, reason):
    left_by_redis(node.volume, appendonly=True)
    change(node.volume)
    before = state_of(node.volume)
    assert reason in node.refusal(**flags)
    assert state_of(node.volume) == before
    assert not list(node.volume.glob("kvnode-data/*"))


def test_the_import_waits_for_redis_to_stop_and_needs_a_real_one(node):
    left_by_redis(node.volume)
    with socket.create_server(node.address("single")):
        assert "Stop Redis first" in node.refusal()
    (alias := node.directory / "redis-server").write_text(
        f'#!/bin/sh\nexec {" ".join(program("kvnode"))} redis-server "$@"'
    )
    alias.chmod(0o755)
    node.environments["single"] = {"PATH": str(node.directory)}
    error = node.refusal()
    assert "redis-server: it is kvnode" in error
    assert "kvclient import redis://" in error


def test_an_append_only_file_of_a_later_redis_is_not_called_corrupt(node):
    left_by_redis(node.volume, appendonly=True, release="7.4")
    node.environments["single"] = {"PATH": str(Path(require_redis("7.0")).parent)}
    assert "Install Redis 7.4 or later" in node.refusal(appendonly="yes")


def test_a_lack_of_disk_space_is_reported_before_the_import(node):
    with (node.volume / "dump.rdb").open("wb") as sparse:
        sparse.truncate(shutil.disk_usage(node.volume).total)
    assert "MiB are free" in node.refusal()


def test_the_node_grows_to_three_and_is_restored_from_the_last_survivor(node):
    left_by_redis(node.volume)
    node.serve()
    ports = {"single": node.port} | {id: "{}/{}".format(*free_ports(2)) for id in "BC"}
    cluster_id = re.search(r"Cluster id: (\w+)", tool(node, "member", "list"))[1]
    grown = {"cluster": ",".join(f"{id}={HOST}:{port}" for id, port in ports.items()), "join": cluster_id}
    with ExitStack() as stack:
        for id in "BC":
            (node.directory / id).mkdir()
            command = node.command("single", id=id, dir=node.directory / id, **grown)
            stack.callback(stack.enter_context(spawn(command, env=node.environment("single"))).kill)
        node.serve(**grown)
        for id in "BC":
            tool(node, "member", "add", f"{id}={HOST}:{ports[id]}")
        node.kill("single")
        with redis.Redis(HOST, int(ports["B"].partition("/")[0])) as follower:
            assert follower.incr("runs") == 2
    tool(node, "restore", str(node.directory / "B/kvnode-data/B"), "--port", node.port)
    node.serve()
    assert node.client("single").get("runs") == b"2"


def test_an_import_that_is_killed_begins_again(node):
    left_by_redis(node.volume, keys=30_000)
    node.launch("single")
    node.wait_for_log("single", "importing")
    eventually(lambda: any(node.volume.glob("kvnode-data/*.unfinished/kvclient-rdb-*")), "the import has begun")
    node.kill("single")
    assert not (node.volume / "kvnode-data/single").exists()
    assert "Raise --maxmemory" in node.refusal(maxmemory="1mb", maxmemory_policy="allkeys-lru")
    node.serve(maxmemory="100mb")
    assert node.client("single").dbsize() == 30_002


def fill(client):
    for number in range(300):
        client.set(f"key:{number}", bytes(10_000))


def test_only_the_first_start_can_declare_a_cache(node):
    node.serve(maxmemory="1mb")
    log = node.serve(maxmemory="1mb", maxmemory_policy="allkeys-lru")
    assert "flag=allkeys-lru in_effect=noeviction" in log
    with pytest.raises(redis.OutOfMemoryError):
        fill(node.client("single"))

    node.kill("single")
    shutil.rmtree(node.volume / "kvnode-data")
    flags = {"maxmemory": "1mb", "maxmemory_policy": "allkeys-lru", "notify_keyspace_events": "Ex"}
    assert "differs" not in node.serve(**flags)
    fill(client := node.client("single"))
    assert client.dbsize() < 300
    assert client.config_get("notify-keyspace-events") == {"notify-keyspace-events": "xE"}
    assert "flag=noeviction in_effect=allkeys-lru" in node.serve(maxmemory="1mb")


def test_users_and_denied_commands_apply_and_no_password_stays_on_the_command_line(node):
    node.credentials = {"password": " p w"}
    (file := node.directory / "users.conf").write_text('user app on >app-pw ~app:* +@all\nrename-command FLUSHALL ""\n')
    node.serve(requirepass=" p w", include=file)
    with open(f"/proc/{node.pid('single')}/cmdline") as line:  # noqa: PTH123
        assert "p w" not in line.read()
    app = node.client("single", username="app", password="app-pw")
    assert app.set("app:1", 1)
    for refused in (lambda: app.get("other"), app.flushall, node.client("single", **node.credentials).flushall):
        with pytest.raises(redis.exceptions.NoPermissionError):
            refused()
    with pytest.raises(redis.AuthenticationError):
        node.client("single").get("app:1")
