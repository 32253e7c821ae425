"""Tests that large numbers of connections and slow or stalled readers do not affect other clients."""

from __future__ import annotations

import random
import resource
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import redis

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, Cluster, eventually, node_environment
from tests.support.cluster.wire import Wire

MIB = 1024 * 1024
PING = b"*1\r\n$4\r\nPING\r\n"
PONG = b"+PONG\r\n"


@pytest.fixture(autouse=True)
def _many_files() -> Iterator[None]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard < 3000:
        pytest.skip(f"this process may have {hard} files alone: ulimit -Hn")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 3000), hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def slowest_s(cluster: Cluster, node: str, count: int = 50) -> float:
    """Return the highest latency that a well-behaved client sees for a write followed by a read."""
    client, slowest = cluster.client(node), 0.0
    client.ping()
    for number in range(count):
        began = time.monotonic()
        client.set("neighbour", number)
        assert client.get("neighbour") == b"%d" % number
        slowest = max(slowest, time.monotonic() - began)
    return slowest


def test_idle_connections_do_not_slow_down_other_clients(shared: Cluster, follower: str, is_timed: bool) -> None:
    before = shared.resident_bytes(follower)
    began = time.monotonic()
    idle = [shared.connect(follower) for _ in range(1000)]
    try:
        if is_timed:
            assert time.monotonic() - began < 1, "a full accept queue delays a connection by a second"
        for connection in idle:
            connection.send(PING)
        assert all(connection.line() == PONG for connection in idle)
        assert shared.info(follower, "clients")["connected_clients"] >= 1000
        assert slowest_s(shared, follower) < (1 if is_timed else HANG_S)
        assert shared.resident_bytes(follower) - before < 64 * MIB
        assert all(connection.ask(PING) == PONG for connection in idle[::100]), "idle connections must stay open"
    finally:
        for connection in idle:
            connection.close()
    eventually(lambda: shared.info(follower, "clients")["connected_clients"] < 100, "the connections are released")


def test_connections_beyond_clients_max_are_refused(make_cluster: Callable[..., Cluster]) -> None:
    cluster = started(make_cluster("A", {"clients_max": 20}))
    crowd = [cluster.connect("A") for _ in range(30)]
    try:
        answers = [connection.ask(PING) for connection in crowd]
        refused = [answer for answer in answers if answer != PONG]
        assert 10 <= len(refused) <= 12
        assert set(refused) == {b"-ERR max number of clients reached\r\n"}
    finally:
        for connection in crowd:
            connection.close()
    client = cluster.client("A")

    def is_accepted() -> bool:
        try:
            return bool(client.ping())
        except (redis.ConnectionError, redis.ResponseError):
            return False

    eventually(is_accepted, "a new client is accepted")


def test_clients_cannot_exhaust_the_file_descriptors_of_the_log(make_cluster: Callable[..., Cluster]) -> None:
    """The log must create new segments even when more clients connect than the open file limit allows."""
    cluster = make_cluster("A", {"segment_bytes": 4096})
    cluster.prefixes["A"] = ["prlimit", "--nofile=150:150"]
    started(cluster)
    writer = cluster.client("A")
    writer.set("first", "1")
    crowd = [cluster.connect("A") for _ in range(200)]
    try:
        assert PONG in [connection.ask(PING) for connection in crowd]
        for number in range(200):
            writer.set(f"key{number}", "x" * 100)
        assert len(list(cluster.data("A").glob("*.log"))) > 3
        assert cluster.running == ["A"]
        cluster.wait_for_log("A", "clients_max=50")
    finally:
        for connection in crowd:
            connection.close()


def test_pending_peer_handshakes_cannot_exhaust_the_file_descriptors_of_the_log(
    make_cluster: Callable[..., Cluster],
) -> None:
    """The idle connections outnumber the open file limit."""
    cluster = make_cluster("ABC", {"segment_bytes": 4096})
    cluster.prefixes = {id: ["prlimit", "--nofile=150:150"] for id in cluster.ids}
    started(cluster)
    leader = cluster.wait_for_leader()
    writer = cluster.client(leader)
    crowd = [cluster.connect_to_peer_port(leader) for _ in range(300)]
    try:
        for number in range(200):
            assert writer.set(f"key{number}", "x" * 100)
        assert len(list(cluster.data(leader).glob("*.log"))) > 3
        log = cluster.wait_for_log(leader, "do not say who they are")
        warnings = [line for line in log.splitlines() if "do not say who they are" in line]
        assert len(warnings) == 1
        assert "handshakes_max" in warnings[0]
        cluster.restart(cluster.followers()[0])  # A member can still connect.
        cluster.wait_until_equal()
    finally:
        for connection in crowd:
            connection.close()


@pytest.mark.skipif(not Path("/proc/net/tcp").exists(), reason="needs Linux")
@pytest.mark.parametrize("seconds", [300, 70])
def test_client_connections_use_tcp_keepalive(shared: Cluster, node: str, seconds: int) -> None:
    """The kernel must show a keepalive timer of the default five minutes, or of the time from CONFIG SET."""
    if seconds != 300:
        shared.client(node).config_set("tcp-keepalive", seconds)
    with shared.connect(node) as connection:
        assert connection.ask(PING) == PONG
        shared.client(node).config_set("tcp-keepalive", 300)

        def timer() -> list[str]:
            own, other = (f":{port:04X}" for port in (shared.client_ports[node], connection.socket.getsockname()[1]))
            rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
            found = [row[5] for row in rows if row[1].endswith(own) and row[2].endswith(other)]
            return [each for each in found if each.startswith("02:") and 0 <= seconds * 100 - int(each[3:], 16) < 1000]

        eventually(timer, f"the connection has a keepalive timer of {seconds} s")


def test_existing_value_stays_readable_after_its_size_limit_is_lowered(make_cluster: Callable[..., Cluster]) -> None:
    cluster = started(make_cluster("A"))
    value = random.Random(9).randbytes(8 * MIB)
    cluster.client("A").set("large", value)
    cluster.restart("A", output_bytes_max=MIB, value_bytes_max=MIB)
    cluster.wait_for_leader()
    for _ in range(5):
        assert cluster.client("A").get("large") == value
    assert "cut off" not in cluster.log_text("A")


def test_unread_output_of_all_clients_is_bounded(make_cluster: Callable[..., Cluster]) -> None:
    """Each client stays below its own limit, but together they would use 400 MiB. A client that reads is served."""
    limits = dict.fromkeys(("output_bytes_max", "script_memory_bytes_max"), 32 * MIB)
    cluster = started(make_cluster("A", {"client_memory_bytes_max": 64 * MIB, **limits}))
    value = random.Random(10).randbytes(10 * MIB)
    reader = cluster.client("A")
    reader.set("large", value)
    before = cluster.resident_bytes("A")
    crowd = [slow_wire(cluster, "A") for _ in range(40)]
    try:
        for connection in crowd:
            connection.send(b"GET large\r\n")
            assert reader.ping()
        assert reader.get("large") == value
        assert cluster.resident_bytes("A") - before < 100 * MIB
        cluster.wait_for_log("A", "limit=client_memory_bytes_max")
    finally:
        for connection in crowd:
            connection.close()


def slow_wire(cluster: Cluster, node: str) -> Wire:
    """Open a connection with a small receive buffer, so that unread replies soon back up in the node."""
    connection = Wire.__new__(Wire)
    connection.socket = socket.socket()
    connection.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * 1024)
    connection.socket.settimeout(HANG_S)
    connection.socket.connect(cluster.address(node))
    connection._stream = connection.socket.makefile("rb")
    return connection


def test_unread_large_replies_use_bounded_memory(shared: Cluster, follower: str, is_timed: bool) -> None:
    """A client requests a 1 MiB value 1,000 times without reading. The follower may buffer only a few replies."""
    value = random.Random(6).randbytes(MIB)
    shared.client(follower).set("large", value)
    before = shared.resident_bytes(follower)
    with slow_wire(shared, follower) as connection:
        connection.send(b"GET large\r\n" * 1000)
        worst = 0
        for _ in range(20):
            assert slowest_s(shared, follower, 10) < (1 if is_timed else HANG_S)
            worst = max(worst, shared.resident_bytes(follower) - before)
        assert worst < 64 * MIB, f"{worst / MIB:.0f} MiB for one client that does not read"
        # The replies must be correct up to the timeout or the disconnect.
        answered = 0
        while line := connection.line():
            if line.startswith(b"-CLUSTERDOWN"):
                break
            assert line == b"$%d\r\n" % MIB
            assert connection.take(MIB + 2) == value + b"\r\n"
            answered += 1
            if answered == 200:
                break
        assert answered >= 1
    shared.client(follower).delete("large")


def test_client_kill_does_not_wait_for_unread_output(shared: Cluster, node: str, is_timed: bool) -> None:
    other = shared.client(node)
    other.set("large", "x" * 10 * MIB)
    with slow_wire(shared, node) as connection:
        client_id = int(connection.ask(b"CLIENT ID\r\n")[1:])
        connection.send(b"GET large\r\n")
        assert connection.line() == b"$%d\r\n" % (10 * MIB)
        assert other.client_kill_filter(_id=str(client_id)) == 1
        timeout_s = 5 if is_timed else HANG_S
        eventually(
            lambda: f"id={client_id} " not in str(other.execute_command("CLIENT LIST")), "it is closed", timeout_s
        )
        assert len(connection.rest()) < 10 * MIB
    other.delete("large")


def test_pipeline_of_large_replies_is_delivered_completely(shared: Cluster, node: str) -> None:
    """The replies total far more than the node may buffer, but the client keeps reading them."""
    value = random.Random(8).randbytes(MIB)
    shared.client(node).set("large", value)
    count = 200
    with shared.connect(node) as connection:
        connection.send(b"GET large\r\n" * count + b"QUIT\r\n")
        for number in range(count):
            assert connection.line() == b"$%d\r\n" % MIB, number
            assert connection.take(MIB + 2) == value + b"\r\n", number
        assert connection.rest() == b"+OK\r\n"
    assert "cut off" not in shared.log_text(node)
    shared.client(node).delete("large")


def test_unconfirmed_reads_use_bounded_memory(make_cluster: Callable[..., Cluster]) -> None:
    """A client requests 3 GiB from a leader without a quorum, which must not build those replies."""
    cluster = started(make_cluster())
    leader, others = cluster.wait_for_leader(), cluster.followers()
    cluster.client(leader).set("large", "x" * MIB)
    cluster.wait_until_equal()
    before = cluster.peak_bytes(leader)
    for id in others:
        cluster.send_signal(id, signal.SIGSTOP)
    try:
        with cluster.connect(leader) as connection:
            connection.send(b"GET large\r\n" * 3000)
            eventually(lambda: cluster.info(leader)["role"] != "leader", "the leader steps down")
            more = cluster.peak_bytes(leader) - before
            assert more < 64 * MIB, f"{more / MIB:.0f} MiB"
    finally:
        for id in others:
            cluster.send_signal(id, signal.SIGCONT)
    cluster.wait_for_leader()
    cluster.wait_until_equal()


def test_client_that_never_reads_is_disconnected_at_the_memory_budget(
    shared: Cluster, follower: str, is_timed: bool
) -> None:
    """The client keeps sending PING, and the node buffers the requests until the budget is reached."""
    before, chunk = shared.resident_bytes(follower), PING * (MIB // len(PING))
    with slow_wire(shared, follower) as connection:
        for _ in range(64):
            connection.send(chunk)
        assert slowest_s(shared, follower) < (1 if is_timed else HANG_S)
        assert shared.resident_bytes(follower) - before < 96 * MIB
        with pytest.raises(ConnectionError):
            connection.socket.sendall(chunk * 600)
    shared.wait_for_log(follower, "limit=client_memory_bytes_max")


def test_a_client_that_reads_slowly_gets_everything(shared: Cluster, node: str) -> None:
    """The client receives 20 MiB through a small window while it keeps sending."""
    value = random.Random(7).randbytes(100 * 1024)
    shared.client(node).set("medium", value)
    count = 200
    reply = b"$%d\r\n%b\r\n" % (len(value), value)
    with slow_wire(shared, node) as connection:

        def send() -> None:
            for _ in range(count):
                connection.send(b"*2\r\n$3\r\nGET\r\n$6\r\nmedium\r\n" + PING)

        thread = threading.Thread(target=send)
        thread.start()
        for _ in range(count):
            assert connection.take(len(reply)) == reply
            assert connection.line() == PONG
        thread.join(HANG_S)
        assert not thread.is_alive()


def test_blocked_standard_error_does_not_stall_the_node(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster("A")
    process = subprocess.Popen(
        cluster.command("A"), stderr=subprocess.PIPE, cwd=cluster.directory, env=node_environment()
    )
    try:
        eventually(lambda: (cluster.maybe_info("A") or {}).get("role") == "leader", "A is the leader")
        for _ in range(1000):  # Each connection logs a line, which fills the pipe.
            with cluster.connect("A") as connection:
                connection.send(b"*x\r\n")
                assert connection.rest().startswith(b"-ERR Protocol error")
        assert cluster.client("A").set("key", "value")
        process.terminate()
        assert process.wait(HANG_S) == 0
    finally:
        process.kill()
        process.wait()
        if process.stderr:
            process.stderr.close()


def test_abandoned_write_pipeline_does_not_slow_down_other_clients(
    shared: Cluster, follower: str, is_timed: bool
) -> None:
    """A client sends 20 MiB of writes and disconnects without reading."""
    value = b"x" * 10_000
    with shared.connect(follower) as connection:
        for number in range(2000):
            connection.send(
                b"*3\r\n$3\r\nSET\r\n$%d\r\nk%d\r\n$10000\r\n%b\r\n" % (len(str(number)) + 1, number, value)
            )
    assert slowest_s(shared, follower) < (1.5 if is_timed else HANG_S)
    shared.wait_until_equal()


@pytest.mark.timing
def test_long_reads_do_not_block_other_clients(shared: Cluster, follower: str) -> None:
    """Keyspace reads run in slices of under 50 ms. The test allows four times that for a busy machine."""
    loader = shared.client(shared.wait_for_leader())
    count = 200_000
    for start in range(0, count, 4000):
        loader.mset({f"key{number:07}": "value" for number in range(start, start + 4000)})
    shared.wait_until_equal()
    waits: dict[str, float] = {}
    doing, ends = ["nothing"], threading.Event()

    def ping() -> None:
        with shared.connect(follower) as neighbour:
            while not ends.is_set():
                name, began = doing[0], time.monotonic()
                assert neighbour.ask(PING) == PONG
                waits[name] = max(waits.get(name, 0.0), time.monotonic() - began)

    thread = threading.Thread(target=ping)
    thread.start()
    try:
        for command in (
            "DBSIZE",
            "DEBUG DIGEST",
            "KEYS *7777*",
            "KEYS *",
            "RANGE - +",
            "SCAN 0 COUNT 200000",
            "FLUSHALL",
        ):
            doing[0] = command
            with shared.connect(follower) as connection:
                connection.send(command.encode() + b"\r\nQUIT\r\n")
                received = connection.rest()
            assert received[:1] in b"*:+$"
            doing[0] = "nothing"
    finally:
        ends.set()
        thread.join(HANG_S)
    long = {name: f"{wait_s * 1000:.0f} ms" for name, wait_s in waits.items() if wait_s > 0.2}
    assert not long


def test_a_client_may_write_a_long_pipeline_before_it_reads(shared: Cluster, node: str) -> None:
    client, key, value = shared.client(node), b"k" * 100, b"v" * 100
    client.set(key, value)
    pipeline = client.pipeline(transaction=False)
    for _ in range(200_000):
        pipeline.get(key)
    assert pipeline.execute().count(value) == 200_000
    client.delete(key)
