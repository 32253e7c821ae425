"""Runs `kvnode start --port` and `kvnode cluster --shell`, and the commands that they print."""

import json
import os
import re
import shlex
import signal
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path
from urllib.request import urlopen

import pytest
import redis

from kvnode.config.members import PEER_PORT_OFFSET
from kvnode.local.ports import reserve_port
from tests.support.cluster.harness import HANG_S, consecutive_ports, eventually, free_ports, node_environment, program


@pytest.fixture
def cleanup(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def port(cleanup):
    return reserve_port(cleanup, PEER_PORT_OFFSET)


def run(line, code=0, **variables):
    name, *words = shlex.split(line)
    options = {"env": node_environment() | variables, "capture_output": True, "text": True, "timeout": HANG_S}
    result = subprocess.run([*program(Path(name).name), *words], input="PING\n", **options)
    assert result.returncode == code, result.stderr
    return result.stdout + result.stderr


def launch(cleanup, words, command=None, **streams):
    command = [*(command or program("kvnode")), *shlex.split(words)]
    process = subprocess.Popen(command, env=node_environment(), stdout=subprocess.PIPE, text=True, **streams)
    cleanup.enter_context(process)
    cleanup.callback(kill, process)
    return process


def kill(process):
    process.kill()
    process.wait()


def start(cleanup, words):
    node = launch(cleanup, f"start {words}")
    return node, cleanup.enter_context(redis.from_url(node.stdout.readline().strip()))


def test_a_single_node_keeps_its_data_through_a_kill_a_new_port_and_a_restore(cleanup, port):
    node, client = start(cleanup, f"--port {port}")
    client.set("color", "green")
    other = reserve_port(cleanup, PEER_PORT_OFFSET)
    assert "is in use" in run(f"kvnode start --port {other}", 2)
    run(f"kvnode backup a.backup --node :{port}")
    assert "is in use" in run(f"kvnode restore a.backup --port {port}", 2)
    kill(node)
    node, client = start(cleanup, f"--port {other}")
    assert client.getdel("color") == b"green"
    kill(node)
    assert "pass --port" in run("kvnode restore a.backup", 2)
    assert "--cluster-name is missing" in run(f"kvnode restore a.backup --port {port} --data data/single", 2)
    assert not Path("data").exists()
    for words in (f"--port {port}", f"--port {other} --data new --cluster-name new"):
        run(f"kvnode restore a.backup {words}")
        start(cleanup, words)
        assert "green" in run(f"kvclient --node :{words.split()[1]} get color")


def test_a_single_node_grows_to_three_and_opens_no_other_directory(cleanup, port):
    node, client = start(cleanup, f"--port {port}")
    client.set("color", "green")
    ports = {id: reserve_port(cleanup, PEER_PORT_OFFSET) for id in "BC"}
    adds = [f"kvnode member add {id}=127.0.0.1:{each} --node :{port}" for id, each in ports.items()]
    join = re.search(r"--join \w+", run(adds[0], 2))[0]
    kill(node)
    node, _ = start(cleanup, f"--port {port} {join}")
    for add in adds:
        launch(cleanup, re.search("kvnode (start .*)", run(f"{add} --prepare"))[1])
        settings = re.search(r"^  (--cluster .*)", run(add), re.MULTILINE)[1]
    for count, words in enumerate((settings, ""), 1):
        kill(node)
        run(f"kvclient --node :{ports['B']} incr count")
        assert "belongs to node B" in run(f"kvnode start --port {port} --data kvnode-data/B", 2)
        node, client = start(cleanup, f"--port {port} {words}")
        assert client.mget("color", "count") == [b"green", b"%d" % count]

    kill(node)
    Path("kvnode-data/single").rename("lost")
    node = launch(cleanup, f"start --port {port}", stderr=subprocess.PIPE)
    assert any("lists no running member" in line for line in node.stderr)
    assert "CLUSTERDOWN" in run(f"kvclient --node :{port} set color red", 1)
    assert "founds no cluster" in run(f"kvnode status --node :{port}", 1)
    kill(node)
    assert start(cleanup, f"--port {port} {settings}")[1].get("color") == b"green"


def test_kvclient_names_the_flag_for_the_single_node_of_its_directory(cleanup, port):
    start(cleanup, f"--port {port}")
    (unused,) = free_ports(1)
    code = f"from kvclient import nodes; nodes.DEFAULT_NODES = nodes.parse_nodes(':{unused}'); import kvclient.__main__"
    command = [*program("kvclient")[:-2], "-c", code]
    client = launch(cleanup, "--timeout 0.2 get k", command, stderr=subprocess.STDOUT)
    assert "--node :PORT" in client.communicate(timeout=HANG_S)[0]


def test_listen_does_not_open_the_peer_port_of_a_single_node(cleanup, port):
    _, client = start(cleanup, f"--port {port} --listen 127.0.0.2")
    assert client.ping()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.2", port + PEER_PORT_OFFSET))


@pytest.mark.parametrize(("offset", "advice"), [(0, "choose another --port"), (PEER_PORT_OFFSET, "/PEERPORT")])
def test_a_taken_port_gets_advice_and_creates_nothing(port, offset, advice):
    with socket.create_server(("127.0.0.1", port + offset)):
        assert advice in run(f"kvnode start --port {port}", 2)
    assert not list(Path().iterdir())


def test_the_commands_that_a_translated_redis_conf_gives_work(cleanup, port):
    Path("redis.conf").write_text(f"tls-port {port}\ntls-auth-clients no\nmaxmemory 8mb\nslowlog-log-slower-than -1\n")
    text = launch(cleanup, "start --config redis.conf").communicate(timeout=HANG_S)[0]
    Path("kvnode.toml").write_text(text)
    for line in re.findall("#   (kvnode cert .*)", text):
        run(line)
    url = launch(cleanup, re.search("kvnode (start .*)", text)[1]).stdout.readline().strip()
    run(re.search("kvclient [^#]*", text)[0])
    client = cleanup.enter_context(redis.from_url(url, ssl_ca_certs="tls/ca.crt"))
    assert client.config_get("maxmemory", "slowlog-log*") == {"maxmemory": "8388608", "slowlog-log-slower-than": "-1"}


def test_a_cluster_with_a_shell_leaves_taken_ports_and_prints_commands_for_the_new_ones(cleanup):
    ports = [reserve_port(cleanup, 100) for _ in range(6)]
    http = consecutive_ports(4)[0]
    members = ",".join(f"{id}=127.0.0.1:{ports[n]}/{ports[n + 3]}" for n, id in enumerate("ABC"))
    code = f"import kvnode.cli; kvnode.config.config.DEFAULT_CLUSTER = {members!r}; kvnode.cli.main()"
    for taken in (ports[0], http):
        cleanup.enter_context(socket.create_server(("127.0.0.1", taken)))
    with Path("messages").open("w") as file:
        command = [*program("kvnode")[:-2], "-c", code]
        cluster = launch(cleanup, f"cluster --shell --http :{http}", command, stdin=subprocess.PIPE, stderr=file)
    eventually(lambda: "server logs" in Path("messages").read_text() or cluster.poll(), "the cluster is ready")
    text = Path("messages").read_text()
    assert f"port {ports[0]} is taken, so the nodes use {ports[0] + 100}, " in text
    assert "PONG" in run(re.search("from another terminal: (.*)", text)[1])
    with urlopen(re.search(r"live page: (\S+)", text)[1] + "status", timeout=HANG_S) as page:
        assert json.load(page)["hides_key_names"] is False
    second = launch(cleanup, "cluster --shell", command, stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT)
    assert second.communicate(timeout=HANG_S)[0].startswith("kvnode: a node is already running on data/A")

    os.kill(int(Path("data/B/lock").read_text()), signal.SIGKILL)
    run("kvclient set color green", KVNODE_CLUSTER=re.search("export KVNODE_CLUSTER=(.*)", text)[1])
    launch(cleanup, re.search("kvnode (start .*)", text)[1])
    eventually(lambda: "green" in run("kvnode inspect-log data/B"), "B catches up")
    assert cluster.communicate("GET color\n", HANG_S)[0] == "green\n"
