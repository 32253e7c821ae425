"""Tests the HTTP port of real nodes: the protocol, bad and greedy clients, the probes, and starting."""

from __future__ import annotations

import json
import re
import select
import shutil
import signal
import socket
import subprocess
from contextlib import ExitStack, closing

import pytest

from kvnode.runtime.http.connection import HEAD_BYTES_MAX, RESP_REFUSAL
from kvnode.runtime.serve import HTTP_CONNECTIONS_MAX
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import (
    HOST,
    Cluster,
    consecutive_ports,
    eventually,
    free_ports,
    node_environment,
    program,
)
from tests.support.cluster.probes import reason, wait_for_reason
from tests.support.cluster.web import ask, connect, fetch, url
from tests.support.cluster.wire import Wire

PROBE = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n"
CONTENT_TYPES = {
    "/": "text/html",
    "/page.js": "text/javascript",
    "/page.css": "text/css",
    "/metrics": "text/plain",
    "/status": "application/json",
    "/healthz": "application/json",
    "/readyz": "application/json",
}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with closing(Cluster(tmp_path_factory.mktemp("http"), "A").with_http()) as cluster:
        yield started(cluster)
        assert cluster.running == ["A"]
        assert "level=error" not in cluster.log_text("A")


def raw(cluster):
    return Wire((HOST, cluster.http_ports["A"]), 20)


def statuses(data):
    return [int(code) for code in re.findall(rb"^HTTP/1.1 (\d+) ", data, re.MULTILINE)]


def fill(wire, request):
    """Send requests without reading, until the node has stopped reading too."""
    wire.socket.setblocking(False)
    rest, sent = b"", 0
    while select.select([], [wire.socket], [], 0.3)[1]:
        rest = rest or request * 1000
        size = wire.socket.send(rest)
        rest, sent = rest[size:], sent + size
        assert sent < 64 * 1024 * 1024, "the node reads without limit"


# The protocol


def test_every_path_answers_get_and_head_on_one_connection(node):
    with closing(connect(node, "A")) as connection:
        ask(connection, "/healthz")
        first_socket = connection.sock
        for path, content_type in CONTENT_TYPES.items():
            head = ask(connection, path, method="HEAD")
            got = ask(connection, path + "?any=query", {"Origin": "https://example.com"})
            assert (head.status, got.status, head.body, bool(got.body)) == (200, 200, b"", True), path
            for headers in (head.headers, got.headers):
                assert headers.get_content_type() == content_type
                assert (headers["Cache-Control"], headers["X-Content-Type-Options"]) == ("no-store", "nosniff")
                assert headers["Content-Security-Policy"].startswith("default-src 'self';")
                assert int(headers["Content-Length"]) > 0
                assert "Access-Control-Allow-Origin" not in headers
        assert connection.sock is first_socket


def test_a_reused_body_has_the_requested_format_and_is_renewed(node):
    for accept in ("text/plain", "application/openmetrics-text") * 2:
        assert fetch(node, "A", "/metrics", {"Accept": accept}).headers.get_content_type() == accept
    before = fetch(node, "A", "/status").json()["time_ms"]
    eventually(lambda: fetch(node, "A", "/status").json()["time_ms"] > before, "the status is rendered again")


@pytest.mark.parametrize("path", ["/nothing", "/../routes.py", "/static/page.js", "//healthz", "/%00", "*"])
def test_other_paths_are_not_found(node, path):
    answer = fetch(node, "A", path)
    assert (answer.status, "/metrics" in answer.json()["error"]) == (404, True)


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"GET /healthz HTTP/1.0\r\n\r\n", 200),
        (b"GET /healthz HTTP/1.0\n\n", 200),
        (b"GET http://localhost/healthz HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\nConnection: close\r\n\r\n", 200),
        (b"POST /healthz HTTP/1.1\r\nHost: x\r\nContent-Length: 42\r\n\r\n" + PROBE, 405),
        (b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\nExpect: 100-continue\r\n\r\n", 405),
        (b"OPTIONS /status HTTP/1.1\r\nHost: x\r\nOrigin: https://example.com\r\n\r\n", 405),
        (b"CONNECT localhost:1 HTTP/1.1\r\nHost: x\r\n\r\n", 405),
        (b"GET /healthz HTTP/1.1\r\nHost: x\r\nContent-Length: 42\r\n\r\n" + PROBE, 400),
        (b"GET /healthz HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400),
        (b"GET /healthz HTTP/1.1\r\nHost: x\r\nContent-Length: " + b"9" * 5000 + b"\r\n\r\n", 400),
        (b"GET /healthz HTTP/1.1\r\n\r\n", 400),
        (b"GET /\xff HTTP/1.1\r\nHost: x\r\n\r\n", 400),
        (b"GET /healthz HTTP/1.1\r\nHost: x\r\nCookie: " + b"x" * 2 * HEAD_BYTES_MAX + b"\r\n\r\n", 431),
        (b"GET /" + b"x" * 2 * HEAD_BYTES_MAX, 431),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 400),
        (b"PING\r\n", 400),
        (b"GET key\r\n", 400),
        (b"\x00\x01\x02", 400),
        (b"\xfe" * 100, 400),
    ],
    ids=lambda value: repr(value)[:50],
)
def test_an_unusual_request_gets_one_json_response_and_is_closed(node, data, status):
    with raw(node) as wire:
        wire.send(data)
        answer = wire.rest()
    assert statuses(answer) == [status]
    assert list(json.loads(answer.partition(b"\r\n\r\n")[2])) == ["alive" if status == 200 else "error"]
    assert (b"Allow: GET, HEAD" in answer) == (status == 405)


def test_a_redis_client_is_told_which_port_this_is(node):
    with raw(node) as wire:
        wire.send(b"*1\r\n$4\r\nPING\r\n")
        assert wire.rest() == RESP_REFUSAL


def test_pipelined_requests_are_answered_in_order_after_a_half_close(node):
    upgrade = PROBE.replace(b"\r\n\r\n", b"\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n")
    with raw(node) as wire:
        wire.send((PROBE + PROBE.replace(b"healthz", b"nothing") + upgrade) * 30 + b"GET /unfini")
        wire.send_end()
        assert statuses(wire.rest()) == [200, 404, 200] * 30 + [400]


def test_a_request_may_arrive_byte_by_byte(node):
    with raw(node) as wire:
        wire.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for byte in PROBE:
            wire.send(bytes([byte]))
            fetch(node, "A", "/healthz")  # The node has now read that byte.
        assert wire.line() == b"HTTP/1.1 200 OK\r\n"


@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
def test_curl(node):
    urls = [url(node, "A", path) for path in ("/healthz", "/readyz")]
    command = ["curl", "-sSf", "--noproxy", "*", "--write-out", "%{num_connects}\n", *urls]
    assert subprocess.check_output(command, text=True) == '{"alive": true}\n1\n{"ready": true}\n0\n'


# Slow and greedy clients


def test_idle_and_half_sent_connections_do_not_lock_out_a_probe(node):
    before = node.descriptors("A")
    with ExitStack() as stack:
        wires = []
        for number in range(3 * HTTP_CONNECTIONS_MAX):
            wires.append(stack.enter_context(raw(node)))
            wires[-1].send(PROBE[: number % 2 * 20])
        assert reason(node, "A") == ""
        assert node.descriptors("A") <= before + HTTP_CONNECTIONS_MAX
        assert wires[0].rest() == b""
        assert wires[-1].ask(PROBE[20:]) == b"HTTP/1.1 200 OK\r\n"


def test_busy_viewers_do_not_evict_a_probe_that_waits_for_its_first_response(node):
    with ExitStack() as stack:
        probe = stack.enter_context(raw(node))
        for _ in range(HTTP_CONNECTIONS_MAX + 10):
            assert stack.enter_context(raw(node)).ask(PROBE) == b"HTTP/1.1 200 OK\r\n"
        assert probe.ask(PROBE) == b"HTTP/1.1 200 OK\r\n"


def test_clients_that_never_read_take_bounded_memory_and_block_nobody(node):
    before = node.resident_bytes("A")
    with ExitStack() as stack:
        for path in (b"page.js", b"metrics"):
            fill(stack.enter_context(raw(node)), PROBE.replace(b"healthz", path))
        assert node.client("A").set("key", "value")
        assert reason(node, "A") == ""
        assert node.resident_bytes("A") < before + 16 * 1024 * 1024


@pytest.mark.slow
def test_a_client_that_reads_late_gets_every_response(node):
    body = fetch(node, "A", "/page.js").body
    count = 8 * 1024 * 1024 // len(body)  # This is more than the kernel buffers.
    with raw(node) as wire, closing(connect(node, "A")) as other:
        wire.send(PROBE.replace(b"healthz", b"page.js") * count)
        wire.send_end()
        for _ in range(count // 2):  # The connections take turns.
            ask(other, "/healthz")
        assert wire.rest().count(body) == count


@pytest.mark.slow
def test_slow_clients_are_closed(make_cluster):
    cluster = make_cluster("A").with_http()
    cluster.modules["A"] = ["tests.support.cluster.injected_faults", "short_http_deadlines"]
    started(cluster)
    before = cluster.descriptors("A")
    with raw(cluster) as silent, raw(cluster) as slow, raw(cluster) as idle, raw(cluster) as deaf:
        slow.send(PROBE + PROBE[:20])
        idle.send(PROBE)
        deaf.send(PROBE.replace(b"healthz", b"page.js") * 5000)
        assert [statuses(wire.rest()) for wire in (silent, slow, idle)] == [[], [200, 408], [200]]
        eventually(lambda: cluster.descriptors("A") <= before, "the client that does not read is closed")


def test_an_error_while_rendering_gives_500_and_is_logged_once(make_cluster):
    cluster = make_cluster("A").with_http()
    cluster.modules["A"] = ["tests.support.cluster.injected_faults", "failing_status"]
    started(cluster)
    assert [fetch(cluster, "A", "/status").status for _ in range(3)] == [500] * 3
    assert cluster.client("A").set("key", "value")
    assert eventually(lambda: cluster.log_text("A").count("ZeroDivisionError"), "the error is logged") == 1


# The probes


def test_a_loading_node_is_alive_and_not_ready(make_cluster):
    cluster = make_cluster("A").with_http()
    cluster.modules["A"] = ["tests.support.cluster.slow_opening", str(cluster.directory / "loaded")]
    cluster.launch("A")
    wait_for_reason(cluster, "A", "loading")
    assert [fetch(cluster, "A", path).status for path in ("/", "/status", "/metrics")] == [200] * 3
    (cluster.directory / "loaded").touch()
    wait_for_reason(cluster, "A", "")
    assert cluster.info("A", "replication")["serving"] == 1


@pytest.mark.slow
def test_a_node_without_a_vote_or_a_quorum_is_alive_and_not_ready(make_cluster):
    cluster = started(make_cluster("ABCDE").with_http())
    leader, (wiped, away, other, _) = cluster.wait_for_leader(), cluster.followers()
    for id in cluster.ids:
        wait_for_reason(cluster, id, "")
    cluster.kill(wiped, away)
    cluster.wipe(wiped)
    cluster.start(wiped)  # It cannot become a voter until every member has answered.
    eventually(lambda: cluster.info(wiped, "replication")["serving"], "the wiped node serves clients")
    wait_for_reason(cluster, wiped, "not a voter")
    cluster.kill(other)
    wait_for_reason(cluster, leader, "no leader")


@pytest.mark.slow
def test_a_node_that_repairs_or_shuts_down_is_alive_and_not_ready(make_cluster):
    cluster = started(make_cluster(options={"segment_bytes": "256KiB"}).with_http())
    for number in range(10):
        cluster.client("A").set(f"key{number}", bytes(100_000))
    cluster.wait_until_equal()
    cluster.kill(*cluster.ids)
    sorted(cluster.data("C").glob("*.log"))[1].unlink()
    cluster.launch("C")
    wait_for_reason(cluster, "C", "repairing")
    assert [fetch(cluster, "C", path).status for path in ("/", "/status", "/metrics")] == [200] * 3
    cluster.start("A", "B")
    wait_for_reason(cluster, "C", "")
    leader = cluster.wait_for_leader()
    for id in cluster.followers():  # The leader then waits for a successor.
        cluster.send_signal(id, signal.SIGSTOP)
    cluster.send_signal(leader, signal.SIGTERM)
    wait_for_reason(cluster, leader, "shutting down")
    assert cluster.wait_for_exit(leader) == 0


# Starting


def test_a_taken_port_refuses_the_start_before_the_data_is_touched(make_cluster):
    cluster = make_cluster("A").with_http()
    with socket.create_server((HOST, cluster.http_ports["A"])):
        code, errors = cluster.refused_start("A")
    assert (code, f":{cluster.http_ports['A']} for HTTP: Address already in use" in errors) == (2, True), errors
    assert not cluster.data("A").exists()


@pytest.mark.slow
def test_http_connections_are_within_the_open_file_limit(make_cluster):
    cluster = make_cluster("A").with_http()
    cluster.prefixes["A"] = ["prlimit", "--nofile=300:300"]
    cluster.start()
    assert cluster.client("A").config_get("clients_max") == {"clients_max": str(200 - HTTP_CONNECTIONS_MAX)}


def test_a_local_cluster_skips_a_taken_port_and_prints_its_pages(tmp_path):
    members = "A=127.0.0.1:{}/{},B=127.0.0.1:{}/{}".format(*free_ports(4))
    taken, *pages = consecutive_ports(3)
    command = [*program("kvnode"), "cluster", "--data", tmp_path, "--cluster", members, "--http", f":{taken}"]
    pipes = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
    with (
        socket.create_server((HOST, taken)),
        subprocess.Popen(command, text=True, env=node_environment(), **pipes) as run,
    ):
        try:
            assert re.search(f"{taken}.* taken", run.stderr.readline())
            line = next(line for line in run.stderr if "live page" in line)
            nodes = Cluster(tmp_path, "AB")
            nodes.http_ports = {id: int(port) for port, id in re.findall(r"http://127.0.0.1:(\d+)/ \((\w)\)", line)}
            assert list(nodes.http_ports.values()) == pages
            assert [fetch(nodes, id, "/status").json()["node"] for id in "AB"] == ["A", "B"]
        finally:
            run.terminate()
