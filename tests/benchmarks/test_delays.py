"""Tests the relay and the delayed fsync. Times have only lower bounds, which hold on any machine."""

import os
import shutil
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from benchmarks.delays import RELAY_HOST, Delays
from benchmarks.load import Load
from benchmarks.systems.etcd import Etcd
from benchmarks.systems.kvnode import Kvnode
from benchmarks.systems.processes import HOST, free_ports
from benchmarks.systems.redis import Valkey


@pytest.fixture
def delays(program):
    return Delays(program.parent, round_trip_ms=10, fsync_ms=20)


def test_the_probes_see_the_delays(delays, tmp_path):
    assert delays.measure_round_trip_ms() >= 10
    assert delays.measure_fsync_ms(tmp_path) >= 20


def test_the_relay_delivers_every_byte_in_order_and_then_the_end(delays):
    data = os.urandom(20_000_000)
    with socket.create_server((HOST, 0)) as listener, ThreadPoolExecutor(1) as pool:
        port = listener.getsockname()[1]
        with delays.relay([port]), socket.create_connection((RELAY_HOST, port)) as near, listener.accept()[0] as far:
            for sender, receiver in ((near, far), (far, near)):
                with receiver.makefile("rb") as stream:
                    received = pool.submit(stream.read)
                    sender.sendall(data)
                    sender.shutdown(socket.SHUT_WR)
                    assert received.result() == data


def test_the_relay_closes_a_connection_to_a_stopped_server(delays):
    (port,) = free_ports(1)
    with delays.relay([port]), socket.create_connection((RELAY_HOST, port)) as near:
        assert near.recv(1) == b""


def test_a_delayed_fsync_still_reaches_the_kernel(delays):
    command = [*delays.launcher(), sys.executable, "-c", "import os; os.fsync(999)"]
    assert "Bad file descriptor" in subprocess.run(command, capture_output=True, text=True, check=False).stderr


def test_a_program_keeps_its_process_id_and_leaves_no_process_when_it_is_killed(delays):
    with subprocess.Popen([*delays.launcher(), "sh", "-c", "echo $$; kill -9 $$"], stdout=subprocess.PIPE) as process:
        assert int(process.communicate(timeout=30)[0]) == process.pid  # A remaining child would hold the pipe open.
    assert process.returncode == -signal.SIGKILL


@pytest.mark.parametrize(
    ("kind", "server", "transaction", "read"),
    [
        (Kvnode, sys.executable, "exec", "get"),
        (Valkey, "valkey-server", "exec-wait", ""),
        (Etcd, "etcd", "txn", "range"),
    ],
    ids=["kvnode", "valkey", "etcd"],
)
def test_no_request_is_faster_than_the_delays_allow(delays, tmp_path, kind, server, transaction, read):
    if not shutil.which(server):
        pytest.skip(f"{server} is not installed")
    with delays.running(kind(tmp_path / "servers", delays.tools)) as system:
        for load in (Load(system.write, 1, count=5), Load(transaction, 1, tasks=3), Load(system.write, 1, rate=30)):
            assert system.run(load).percentiles_ms[0] >= 30, load
        if read:
            assert system.run(Load(read, 1, rate=100, seconds=0.3)).percentiles_ms[0] >= 10
