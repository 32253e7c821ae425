"""Runs the fixtures in an application's pytest session, and the manual's examples of a local cluster."""

import re
import tomllib

import pytest

from tests.support.cluster.applications import application, processes_of, run_application
from tests.support.cluster.harness import ROOT, eventually
from tests.support.cluster.manual import blocks

PLUGIN = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"]["pytest11"]["kvnode"]
PYTEST = "-m", "pytest", "--strict-markers", "--disable-plugin-autoload", "-p", "xdist", "-p", PLUGIN
"""The plugin is named because kvnode may not be installed. tests/install checks that pytest finds it in a wheel."""
TESTS, FAILOVER, PROGRAM = blocks("docs/guide/LOCAL_CLUSTER.md", "python")

FIXTURE_TESTS = """
import pytest, redis

pytestmark = pytest.mark.kvnode_cluster(nodes=5, maxmemory=12345678)
urls = set()

@pytest.mark.parametrize("run", [1, 2])
def test_url(kvnode_url, run):
    urls.add(kvnode_url)
    assert (redis.from_url(kvnode_url + "/3").incr("n"), len(urls)) == (1, 1)

@pytest.mark.kvnode_cluster(nodes=1)
def test_markers(kvnode_cluster):
    assert list(kvnode_cluster.urls) == ["A"]
    assert redis.from_url(kvnode_cluster.url).info()["maxmemory"] == 12345678
    kvnode_cluster.close()

@pytest.mark.kvnode_cluster(nodes=1)
def test_failure(kvnode_cluster):
    assert False

@pytest.mark.kvnode_cluster(1)
def test_positional(kvnode_cluster):
    pass
"""

RESET_TESTS = """
import os, time, pytest, redis

connections, first = [], {}

def send(client, line):
    connections.append(client.connection_pool.make_connection())
    connections[-1].send_command(*line.split())

@pytest.mark.parametrize("last", ["CLIENT PAUSE 999999 ALL", "CLIENT PAUSE 999999 WRITE", "kill", "PING"])
def test_state(kvnode_url, last):
    client = redis.from_url(kvnode_url, socket_timeout=60)
    assert (client.acl_log(), client.slowlog_len() < 5) == ([], True)
    assert "cmdstat_rpush" not in client.info("commandstats")
    assert (client.keys(), client.function_list(), client.publish("news", "v")) == ([], [], 0)
    assert (client.rpush("jobs", "job"), client.llen("jobs"), client.delete("jobs")) == (1, 1, 1)
    assert client.config_get() == first.setdefault(kvnode_url, client.config_get())
    assert len(first) == 1 + (last == "PING")
    assert client.script_exists("e0e1f9fabfc9d4800c877a703b823ac0578ff8db") == [False]
    assert client.script_load("return 1") == "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"
    client.function_load("#!lua name=mine\\nredis.register_function('one', function() return 1 end)")
    assert client.acl_users() == ["default"]
    client.acl_setuser("mine")
    client.execute_command("CONFIG", "CLUSTERSET", "key_bytes_max", 100)
    client.config_set("notify-keyspace-events", "KEA")
    client.config_set("slowlog-log-slower-than", 0, "loglevel", "debug", "redeliver_keys", "x*", "timeout", 500)
    for line in ("AUTH nobody wrong", "SUBSCRIBE news", "BRPOP jobs 0"):
        send(client, line)
    while not client.info()["blocked_clients"]:
        time.sleep(0.01)
    if last == "kill":
        os.kill(client.info()["process_id"], 9)
        return
    client.config_set("maxmemory", 1)
    client.execute_command(*last.split())
    send(client, "SET held v")

@pytest.mark.parametrize("call", [("EVAL", "while true do end"), ("FCALL", "spin"), ("ECHO",)])
def test_script(kvnode_url, call):
    client = redis.from_url(kvnode_url, socket_timeout=60)
    assert (kvnode_url in first, client.keys()) == (True, [])
    client.config_set("script_time_max_ms", 600_000)
    client.function_load("#!lua name=mine\\nredis.register_function('spin', function() while true do end end)")
    connections.append(each := client.connection_pool.make_connection())
    each.send_packed_command(each.pack_commands([(*call, 0), (*call, 0, "again"), ("SET", "late", "v")]))
"""


def test_nothing_that_a_test_has_done_reaches_the_next_one(tmp_path):
    (tmp_path / "test_reset.py").write_text(RESET_TESTS)
    assert " 7 passed" in run_application(tmp_path, *PYTEST)


def test_the_examples_pass_in_parallel(tmp_path):
    (tmp_path / "test_page.py").write_text(TESTS)
    assert " 3 passed" in run_application(tmp_path, *PYTEST, "-n", "2")


def test_the_example_program_keeps_its_data(tmp_path):
    assert [run_application(tmp_path, "-c", PROGRAM) for _ in range(2)] == ["This is run 1\n", "This is run 2\n"]


def test_the_failover_example_runs_without_warnings(tmp_path):
    assert run_application(tmp_path, "-X", "dev", "-c", FAILOVER) == ""


def test_keys_are_flushed_markers_combine_and_a_failure_shows_the_server_log(tmp_path):
    (tmp_path / "test_fixtures.py").write_text(FIXTURE_TESTS)
    output = run_application(tmp_path, *PYTEST, code=1)
    assert "1 failed, 3 passed, 1 error" in output
    assert re.search(r"Captured kvnode A log teardown.*event=serving", output, re.DOTALL)
    assert "ValueError: the marker kvnode_cluster takes only keyword arguments" in output


def test_no_process_survives_sigkill_of_a_parallel_run(tmp_path):
    """The worker exits by itself once it has lost its controller."""
    (tmp_path / "test_hang.py").write_text("import os, time\ndef test(kvnode_url): os.mkdir('up'); time.sleep(1000)")
    with application(tmp_path, *PYTEST, "-n", "1") as process:
        eventually((tmp_path / "up").exists, "the test begins")
        process.kill()
        eventually(lambda: not processes_of(tmp_path), "no process remains")


@pytest.mark.parametrize(
    ("before", "module", "loaded"),
    [("sys", "kvnode", ["kvnode"]), ("pytest", PLUGIN, ["kvnode", "kvnode.local", PLUGIN])],
)
def test_an_import_loads_nothing_else(tmp_path, before, module, loaded):
    source = f"import sys, {before}; old = set(sys.modules); import {module}; print(*sorted(set(sys.modules) - old))"
    assert run_application(tmp_path, "-c", source).split() == loaded
