"""Tests the processes of `kvnode branch`: its node, its command, their variables and their ends."""

import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlparse

import pytest
import redis

from kvnode.local.processes import has_exited
from tests.support.cli.terminal import Terminal
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, ROOT, eventually, free_ports, node_environment, program

BACKUP = ROOT / "tests/formats/release-0.5.0/state.backup"
WORKER = """
import os, signal, redis
signal.pthread_sigmask(signal.SIG_BLOCK, numbers := {signal.SIGINT, signal.SIGTERM, signal.SIGHUP})
print(os.getpid(), flush=True)
while True:
    print(number := int(signal.sigwait(numbers)), redis.from_url(os.environ["REDIS_URL"]).ping(), flush=True)
    if number == signal.SIGTERM:
        exit(7)
"""


@pytest.fixture
def spawn(tmp_path, monkeypatch):
    """Return a function that starts `kvnode` after some shell commands. Temporary files go to `tmp`."""

    def start(*words, setup=":"):
        environment = node_environment() | {"TMPDIR": str(tmp_path / "tmp")}
        shell = ["env", "--default-signal", "sh", "-ec", f'{setup}; exec "$@"', "sh"]
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        command = [*shell, *program("kvnode"), *map(str, words)]
        process = stack.enter_context(subprocess.Popen(command, env=environment, start_new_session=True, **streams))
        stack.callback(process.kill)
        return process

    monkeypatch.chdir(tmp_path)
    Path("tmp").mkdir()
    with ExitStack() as stack:
        yield start


def line_of(process):
    line = process.stdout.readline()
    assert line, process.stderr.read()
    return line.strip()


def finish(process, code=0):
    output, errors = process.communicate(timeout=HANG_S)
    assert process.returncode == code, errors
    assert not list(Path("tmp").iterdir())
    return output, errors


def node_pid():
    (lock,) = Path("tmp").glob("*/data/lock")
    return int(lock.read_text())


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_a_branch_serves_with_its_password_until_a_signal(spawn, number):
    tool = spawn("branch", BACKUP)
    url, pid = line_of(tool), node_pid()
    with redis.from_url(url) as client, redis.Redis("127.0.0.1", urlparse(url).port, retry=None) as stranger:
        assert client.set("color", "red")
        with pytest.raises(redis.AuthenticationError):
            stranger.get("color")
    assert not [path for path in Path("tmp").rglob("*") if path.stat().st_mode & 0o077]
    tool.send_signal(number)
    assert finish(tool)[0] == ""
    assert has_exited(pid)


def test_a_kept_branch_starts_again_after_a_move(spawn):
    finish(spawn("branch", BACKUP, "--data", "first", "--", *program("kvclient"), "set", "color", "red"))
    Path("first").rename("moved")
    advice = finish(spawn("branch", BACKUP, "--data", "moved"), 2)[1].split("`")[1]
    node = spawn(*advice.replace("PORT", "{}/{}".format(*free_ports(2))).split()[1:])
    with redis.from_url(line_of(node), password=Path("moved/password").read_text().strip()) as client:
        assert client.get("color") == b"red"


def test_git_takes_no_file_of_a_new_branch_or_of_an_old_one_that_is_opened(spawn):
    Path("prepared").mkdir()
    Path("prepared/.gitignore").write_text("*.log")
    for folder in ("new", "prepared"):
        finish(spawn("branch", BACKUP, "--data", folder, "--", "true"))
    for folder in ("refused", "started"):
        shutil.copytree(Path(__file__).parents[2] / "formats/release-0.6.0/branch", folder)
    finish(spawn("branch", BACKUP, "--data", "refused"), 2)
    ports = "{}/{}".format(*free_ports(2))
    assert line_of(spawn("start", "--config", "started/kvnode.toml", "--data", "started/data", "--port", ports))
    assert subprocess.check_output("git init -q && git add -A && git ls-files", shell=True) == b""


def test_a_worker_finds_its_jobs_in_another_database(spawn):
    kvclient, kvnode = shlex.join(program("kvclient")), shlex.join(program("kvnode"))
    finish(spawn("branch", BACKUP, "--", "sh", "-ec", f"{kvclient} --db 2 rpush jobs first; {kvnode} backup jobs"))
    worker = "import os, redis; print(redis.from_url(os.environ['REDIS_URL']).lpop('jobs'))"
    setup = "export REDIS_URL=redis://host/2"
    assert finish(spawn("branch", "jobs", "--", sys.executable, "-c", worker, setup=setup))[0] == "b'first'\n"
    with redis.from_url(line_of(spawn("branch", "jobs", setup=setup))) as client:
        assert client.lpop("jobs") == b"first"


def test_productions_variables_reach_neither_the_node_nor_the_command(spawn):
    port, peer_port = free_ports(2)
    finish(spawn("init", "--cluster", f"A=127.0.0.1:{port}/{peer_port}", "--data", Path("data").absolute()))
    config = Path("kvnode-cluster/node-A/kvnode.toml").absolute()
    # The Sentinel port is not reserved, so any client's socket could take it.
    spawn("start", "--config", config, "--listen", "127.0.0.1", "--log-level", "error", "--sentinel-port-offset", 0)
    setup = f"cd {config.parent}; . ../operator/env.sh; export KVNODE_CONFIG={config} KVNODE_MAXMEMORY=1"
    eventually(lambda: spawn("status", "--writes", setup=setup).wait() == 0, "production serves")
    client, tool = shlex.join(program("kvclient")), shlex.join(program("kvnode"))

    script = f"{client} incr count; {tool} status >&2; env | grep -oE '^KV(NODE|CLIENT)_[A-Z_]+' | sort"
    output, _ = finish(spawn("branch", "--", "sh", "-ec", script, setup=f"{setup}; {client} incr count"))
    names = [f"KVCLIENT_{name}" for name in ("CLUSTER_IDENTITY", "IN_BRANCH", "NODES", "PASSWORD_FILE")]
    assert output.split() == ["1", "2", *names]
    assert line_of(spawn("--version", setup=f"{setup}; {client} get count")) == "1"


@pytest.mark.root
def test_a_disk_with_space_for_the_data_but_not_for_the_log_is_an_error(spawn):
    mount = "mount -t tmpfs -o size=256k small tmp"
    if subprocess.run(["sh", "-c", f"unshare --mount {mount}"], check=False).returncode:
        pytest.skip("small disks are not available here")
    mounted = f'{mount}; exec "$@"'
    tool = spawn("branch", BACKUP, setup=f'set -- unshare --mount sh -ec {shlex.quote(mounted)} sh "$@"')
    assert "too full for the node's log" in finish(tool, 1)[1]


def test_a_busy_port_and_those_of_a_stopped_member_are_refused(spawn, make_cluster):
    cluster = started(make_cluster())
    cluster.kill("C")
    for port in (cluster.client_ports["C"], cluster.peer_ports["C"]):
        assert "belongs to member C" in finish(spawn("branch", "--cluster", cluster.spec, "--port", port), 2)[1]
    (port,) = free_ports(1)
    with socket.create_server(("127.0.0.1", port)):
        assert f"port {port} is in use" in finish(spawn("branch", BACKUP, "--port", port), 2)[1]
    assert line_of(spawn("branch", BACKUP, "--port", port)).endswith(f"@127.0.0.1:{port}")


@pytest.mark.parametrize(("text", "code"), [("#!/bin/sh\nexit 9", 9), ("#!/bin/sh\nkill -9 $$", 137), ("#!/none", 126)])
def test_the_commands_exit_code_is_returned(spawn, text, code):
    Path("check").write_text(text)
    Path("check").chmod(0o700)
    assert "Traceback" not in finish(spawn("branch", BACKUP, "--", "./check", "--help", "--"), code)[1]


def test_the_command_gets_signals_while_the_branch_serves(spawn):
    tool = spawn("branch", BACKUP, "--", sys.executable, "-c", WORKER)
    line_of(tool)
    for number in (signal.SIGINT, signal.SIGHUP, signal.SIGTERM):
        tool.send_signal(number)
        assert line_of(tool) == f"{number} True"
    finish(tool, 7)


def test_ctrl_c_reaches_the_command_once(spawn):
    terminal = Terminal()
    setup = f"exec <> {os.ttyname(terminal.file.fileno())}"  # This makes it the controlling terminal.
    tool = spawn("branch", BACKUP, "--", sys.executable, "-c", WORKER, setup=setup)
    line_of(tool)
    tool.send_signal(signal.SIGSTOP)  # Two signals that arrive together would count as one.
    os.write(terminal.reader, b"\x03")
    assert line_of(tool) == f"{signal.SIGINT} True"
    tool.send_signal(signal.SIGCONT)
    tool.terminate()
    assert finish(tool, 7)[0] == f"{signal.SIGTERM} True\n"
    terminal.close()


@pytest.mark.parametrize("command", [(), ("--", "sh", "-c", "echo ready; exec sleep 3600")])
def test_the_tool_fails_if_its_node_dies(spawn, command):
    tool = spawn("branch", BACKUP, *command)
    line_of(tool)
    os.kill(node_pid(), signal.SIGKILL)
    assert "the branch's node was killed by SIGKILL" in finish(tool, 1)[1]


def test_a_killed_tool_leaves_no_process_and_the_next_deletes_its_files(spawn):
    tool = spawn("branch", BACKUP, "--", sys.executable, "-c", WORKER)
    pids = int(line_of(tool)), node_pid(), tool.pid
    tool.kill()
    eventually(lambda: all(map(has_exited, pids)), "the processes have exited")
    assert list(Path("tmp").iterdir())
    finish(spawn("branch", BACKUP, "--", "true"))
