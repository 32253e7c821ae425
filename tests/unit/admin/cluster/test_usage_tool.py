"""`kvnode usage`, also in a cluster that is in trouble."""

import json
from itertools import count

import pytest

from kvnode.cli.cluster.usage import SEARCHED
from kvnode.node.usage import usage
from tests.support.node.secured import load_users
from tests.support.node.usage import HOSTILE_NAMES

ROW = "0 3 0 0 0 {} rq rq:queue:mail"


@pytest.fixture
def client(tools):
    client = tools.cluster.client("A")
    client.ask("RPUSH rq:queue:mail a b c"), client.ask(f"SET cache:1 {'x' * 100_000} EX 1000")
    tools.cluster.run(200)
    return client


def lines(output):
    return [" ".join(line.split()) for line in output.splitlines()]


def test_a_follower_reports_the_memory_and_a_queue_without_workers(tools, client):
    output = lines(tools.refused("usage", code=0))
    assert output[0].startswith("Memory at B: 99 KiB in 2 keys")
    assert {"0 98 KiB 100% 0% 0% 1 cache:*", "0 98 KiB string yes cache:1", ROW.format("no workers")} <= set(output)
    assert output[-1] == "3 jobs have no worker."


def test_the_report_says_why_workers_get_no_jobs(tools, client):
    client.ask("CONFIG CLUSTERSET value_bytes_max 10000 maxmemory 1")
    client.ask("BLPOP rq:queue:mail 0"), client.ask(f"SET result {'x' * 9000}")
    assert "Workers get no jobs until you delete keys" in " ".join(tools.run("usage").split())


def test_an_empty_cluster_has_a_short_report(tools):
    assert lines(tools.run("usage"))[1:] == ["", "No key is known to be a job queue.", "", SEARCHED]


def test_a_long_list_is_shown_without_an_alarm(tools, client):
    client.ask("DEL rq:queue:mail"), client.ask(f"RPUSH bull:mail:wait {' id' * 1500}")
    tools.cluster.run(100)
    assert lines(tools.run("usage"))[-1] == "0 1,500 0 list like bullmq bull:mail:wait"


def test_one_tunnel_shows_the_growth_and_the_workers_of_all_members(tools, client):
    tools.cluster.client("B").send("BLPOP rq:queue:mail 0")
    tools.hidden = set("ABC")
    tools.after_first_pause(lambda: client.ask("RPUSH rq:queue:mail d e f g"))
    report = json.loads(tools.run(f"usage --json --interval 2 --node {tools.tunnel('localhost:7000', 'A')}"))
    (row,) = report["queues"]
    assert (report["node"], report["warnings"], row["busy_workers"], row["growth_per_s"]) == ("A", [], 1, 2)


def test_a_long_census_takes_several_commands_and_says_that_it_sampled(tools, monkeypatch):
    monkeypatch.setattr("kvnode.node.usage.census.SAMPLE_KEYS", 1000)
    monkeypatch.setattr(usage, "HURRY_MS_MAX", -1)  # Only the sweeps do the work.
    tools.cluster["B"].applier.keyspace.apply([("SET", b"k:%d" % n, b"v") for n in range(3000)])
    tools.cluster["B"].usage.watch()
    sent = count()
    tools.on_send = lambda id, data: b"USAGE" in data and (next(sent), tools.cluster.run(60))
    assert "estimated from a sample of 1,000 keys" in tools.run("usage")
    assert next(sent) > 2


@pytest.mark.parametrize("down", ["AB", "BC"])
def test_without_a_quorum_it_answers_and_says_so(tools, client, down):
    tools.cluster.crash(*down)
    client.send("SET uncommitted 1")
    tools.cluster.run(15_000)
    output = tools.run("usage")
    assert ROW.format("unknown") in lines(output)
    assert "may have lost its quorum" in output
    assert f"connected to {', '.join(down)} could not be counted." in output


@pytest.mark.parametrize("hidden", ["", "BC"])
@pytest.mark.parametrize("lack", ["memory", "disk"])
def test_it_answers_while_writes_are_refused(tools, client, lack, hidden):
    if lack == "disk":
        tools.cluster.fill_disk(*"ABC")
    else:
        client.ask("CONFIG SET maxmemory 50000")
    assert client.wait_for("SET more 1").startswith("-")
    tools.hidden = set(hidden)
    output = tools.run("usage")
    assert ROW.format("no workers") in lines(output)
    assert "Writes are refused: " in output


def test_it_fails_if_no_member_answers(tools):
    tools.cluster.crash(*"ABC")
    assert "no member can report its usage" in tools.run("usage", code=1)


def test_a_restricted_user_learns_what_it_lacks(tools, client, monkeypatch):
    load_users(tools.cluster, b"user default off\nuser app on >pw ~cache:* +@all\nuser metrics on >pw +info\n")
    monkeypatch.setenv("KVCLIENT_PASSWORD", "pw")
    output = tools.run("usage --user app")
    assert ("cache:*" in output, "mail" in output, "may not read" in output) == (True, False, True)
    assert "add +usage" in tools.refused("usage --user metrics")


def test_hostile_names_are_printed_as_text(tools):
    for name in HOSTILE_NAMES:
        tools.cluster.client("A").ask([b"XGROUP", b"CREATE", name, name, b"0", b"MKSTREAM"])
    tools.cluster.run(200)
    output = tools.run("usage")
    assert all(line.isprintable() and len(line) < 400 for line in output.split("\n"))
    assert all(f"  {text}" in output and f"(group {text}" in output for text in HOSTILE_NAMES.values())
    assert len({row["name"] for row in json.loads(tools.run("usage --json"))["queues"]}) == len(HOSTILE_NAMES)


def test_a_queue_that_is_declared_as_cache_is_marked(tools, client):
    assert client.wait_for("CONFIG CLUSTERSET cache_databases 0") == b"OK"
    assert ROW.format("no workers, evictable") in lines(tools.run("usage"))
    assert client.wait_for("CONFIG CLUSTERSET cache_exempt_keys rq:*") == b"OK"
    assert "evictable" not in (output := tools.run("usage"))
    assert "0 98 KiB 100% 0% 100% 1 cache:*" in lines(output)
