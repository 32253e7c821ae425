"""Tests that real clients can kill a script at any node, and that other connections lose nothing meanwhile."""

from __future__ import annotations

import os
import re
import shutil
import socket
import ssl
import struct
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from itertools import count, cycle, product

import pytest
import redis

from tests.support.certificates import Authority
from tests.support.cluster.harness import HANG_S, Cluster, eventually, program

LOOP = "redis.call('SET', 'k', 'v') while true do end"
USERS = "user default on >secret ~* &* +@all\nuser app on >secret ~* +@all -script|kill\n"
NUMBERS = count()


@pytest.fixture(scope="module", params=["ABC plain", "ABC tls", "A plain"])
def nodes(request, tmp_path_factory):
    ids, transport = request.param.split()
    directory = tmp_path_factory.mktemp("kill")
    (directory / "users.acl").write_text(USERS)
    with closing(Cluster(directory / "cluster", ids, {"acl_file": directory / "users.acl"})) as cluster:
        cluster.credentials = {"password": "secret"}
        if transport == "tls":
            cluster.with_tls(Authority(directory))
        cluster.start()
        cluster.wait_for_leader()
        cluster.wait_until_all_vote()
        yield cluster


def client(nodes, id, **options):
    return nodes.client(id, **nodes.credentials | options)


def connect(nodes, id):
    raw = socket.create_connection(nodes.address(id), HANG_S)
    if ca_file := nodes.credentials.get("ssl_ca_certs"):
        return ssl.create_default_context(cafile=ca_file).wrap_socket(raw, server_hostname=nodes.host)
    return raw


def each_role(nodes):
    return [nodes.wait_for_leader(), *nodes.followers()[:1]]


@contextmanager
def endless(nodes, at, call=lambda caller: caller.eval(LOOP, 0, next(NUMBERS)), other_kind="FUNCTION"):
    """Enter once the node `at` knows of the script. The block must kill it."""

    def is_busy():
        with pytest.raises((redis.ResponseError, redis.TimeoutError)) as caught:
            probe.execute_command(other_kind, "KILL")
        return str(caught.value).startswith("BUSY")

    caller, probe = client(nodes, at), client(nodes, at, socket_timeout=0.5)
    with ThreadPoolExecutor() as pool:
        script = pool.submit(call, caller)
        eventually(is_busy, "the script runs")
        yield
        with pytest.raises(redis.ResponseError, match="Script killed by user"):
            script.result()
    assert caller.get("k") is None


def test_new_and_open_connections_kill_only_with_the_permission(nodes):
    for id in each_role(nodes):
        killer, app = client(nodes, id, db=3, client_name="killer"), client(nodes, id, username="app")
        for _ in ("new", "open"):
            with endless(nodes, id):
                with pytest.raises(redis.exceptions.NoPermissionError):
                    app.script_kill()
                with pytest.raises(redis.AuthenticationError):
                    client(nodes, id, password="wrong").script_kill()
                with connect(nodes, id) as stranger:
                    stranger.sendall(b"SCRIPT KILL\r\n")
                    assert stranger.recv(100).startswith(b"-NOAUTH")
                assert killer.script_kill()
            assert killer.client_info().items() >= {"db": 3, "name": "killer"}.items()
            assert app.acl_whoami() == "app"


def test_a_kill_may_follow_a_health_check_or_a_ready_check(nodes):
    leader = nodes.wait_for_leader()
    with endless(nodes, leader):
        assert client(nodes, leader, health_check_interval=5).script_kill()
    with endless(nodes, leader):
        killer = client(nodes, leader)
        assert killer.info().items() >= {"loading": 0, "keys": 0, "leader_running": "script"}.items()
        assert killer.script_kill()


@pytest.mark.parametrize("nodes", ["ABC plain"], indirect=True)
def test_status_names_the_command_that_frees_the_leader(nodes):
    def run(name, *arguments):
        variables = os.environ | {"KVCLIENT_NODES": f"redis://:secret@{nodes.host}:{nodes.address(follower)[1]}"}
        return subprocess.run([*program(name), *arguments], env=variables, capture_output=True, text=True, check=False)

    leader, follower = each_role(nodes)
    with endless(nodes, follower):
        text = run("kvnode", "status").stdout
        assert f"The leader {leader} is running a long script" in text
        assert "no leader" not in text
        assert run(*re.search("`(kvclient .*?)`", text)[1].split()).stdout == "OK\n"
    assert nodes.info(follower)["leader_running"] == ""


def test_functions_transactions_and_read_only_scripts_are_killed(nodes):
    def transaction(caller):
        caller.pipeline().set("k", 1).eval(LOOP, 0, next(NUMBERS)).execute()

    def read_only(caller):
        caller.readonly()
        caller.eval_ro("while true do end", 0, next(NUMBERS))

    for id in each_role(nodes):
        killer = client(nodes, id)
        killer.function_load(f"#!lua name=lib\nredis.register_function('f', function() {LOOP} end)", replace=True)
        with endless(nodes, id, lambda caller: caller.fcall("f", 0, next(NUMBERS)), "SCRIPT"):
            assert killer.function_kill()
        for call in (transaction, read_only):
            with endless(nodes, id, call):
                assert killer.script_kill()


@pytest.mark.skipif(not shutil.which("redis-cli"), reason="redis-cli is not installed")
@pytest.mark.parametrize(("arguments", "typed"), [(["-3", "SCRIPT", "KILL"], ""), ([], "COMMAND DOCS\nSCRIPT KILL\n")])
def test_redis_cli_kills(nodes, arguments, typed):
    leader = nodes.wait_for_leader()
    tls = ["--tls", "--cacert", nodes.credentials["ssl_ca_certs"]] if "ssl" in nodes.credentials else []
    command = ["redis-cli", "-h", nodes.host, "-p", str(nodes.address(leader)[1]), *tls, *arguments]
    with endless(nodes, leader):
        output = subprocess.check_output(command, input=typed, text=True, env=os.environ | {"REDISCLI_AUTH": "secret"})
        assert output.endswith("OK\n")


def test_other_input_is_answered_afterward_and_in_order(nodes):
    leader, value = nodes.wait_for_leader(), b"v" * 20_000
    killer = client(nodes, leader)
    with ExitStack() as stack:

        def log_in():
            connection = stack.enter_context(connect(nodes, leader))
            connection.sendall(b"AUTH secret\r\n")
            assert connection.recv(100) == b"+OK\r\n"
            return connection

        connections = [log_in()]
        with endless(nodes, leader):
            connections.append(log_in())
            with log_in() as abandoned:
                abandoned.sendall(b"INCR abandoned\r\n")
            for garbage in (b"", b"\x16 not TLS", b"*x\r\n"):
                with nodes.connect(leader) as broken:
                    broken.send(garbage)
            for data in (b"GET k\r\n", b"SELECT 1\r\n", b"ECHO %b\r\nQUIT\r\n" % value):
                for connection in connections:
                    connection.sendall(data)
                log_in()  # The leader has polled when this returns.
            assert killer.script_kill()
        for connection in connections:
            assert (
                stack.enter_context(connection.makefile("rb")).read()
                == b"$-1\r\n+OK\r\n$20000\r\n%b\r\n+OK\r\n" % value
            )
    assert killer.get("abandoned") is None


def test_connections_that_are_reset_around_scripts_leave_nothing_behind(nodes):
    leader = nodes.wait_for_leader()
    caller = client(nodes, leader)
    caller.ping()
    descriptors = nodes.descriptors(leader)
    source = "local began = os.clock() while os.clock() - began < 0.08 do end return 1"
    requests = (b"", b"AUTH secret\r\n", b"AUTH secret\r\nGET k\r\n", b"COMMAND DOCS\r\n", b"\x16\x03", b"QUIT\r\n")

    def churn(open_socket):
        for data, resets in cycle(product(requests, (0, 1))):
            if scripts.done():
                return
            with open_socket() as connection:
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
                connection.sendall(data)
                time.sleep(0.004)

    with ThreadPoolExecutor() as pool:
        scripts = pool.submit(lambda: all(caller.eval(source, 0) for _ in range(15)))
        list(pool.map(churn, [lambda: connect(nodes, leader), lambda: socket.create_connection(nodes.address(leader))]))
    assert scripts.result()
    eventually(lambda: nodes.descriptors(leader) <= descriptors, "the connections are closed")


def test_redis_pys_default_retries_run_an_endless_script_once(nodes):
    leader = nodes.wait_for_leader()
    admin = client(nodes, leader)
    admin.config_set("script_time_max_ms", 600)
    try:
        for id in each_role(nodes):
            source = f"redis.log(redis.LOG_WARNING, 'sent-to-{id}') {LOOP}"
            with redis.Redis(*nodes.address(id), socket_timeout=0.4, **nodes.credentials) as caller:
                with pytest.raises(redis.ResponseError, match="an identical call"):
                    caller.eval(source, 0)
                assert caller.get("k") is None
            nodes.wait_for_log(leader, f"sent-to-{id}")
            assert nodes.log_text(leader).count(f"sent-to-{id}") == 1
    finally:
        admin.config_set("script_time_max_ms", 20_000)


@pytest.mark.timing
@pytest.mark.parametrize("source", [LOOP, "local s = ('\\0'):rep(4e6) while s <= s do end"], ids=["plain", "NUL"])
def test_a_kill_frees_the_cluster_within_two_seconds(nodes, source):
    for id in each_role(nodes):
        with endless(nodes, id, lambda caller: caller.eval(source, 0, next(NUMBERS))):
            began = time.monotonic()
            client(nodes, id).script_kill()
        assert time.monotonic() - began < 2
