"""Tests SCRIPT KILL and FUNCTION KILL, and the refusal of repeated calls. A hook takes the place of the poller."""

from __future__ import annotations

from itertools import count

import pytest

from kvnode.access.rules import parse_permissions
from kvnode.net.requests import Requests
from kvnode.node import events as ev
from kvnode.node.commands.during_script import answer_all, can_answer
from kvnode.node.peers import wire
from kvnode.node.protocol.script_kill import KillScript, ScriptRunning
from kvnode.node.script_kills import NOT_BUSY
from kvnode.node.sessions.session import ClientSession
from kvnode.scripting.stopped_calls import REFUSAL
from kvnode.store.script_sources import sha_of
from tests.support.node.clients import info_fields
from tests.support.small_cluster import led_by

LOOP = b"redis.call('SET', 'k', 'v') while true do end"
ENDLESS = [b"EVAL", LOOP, b"0"]
SLOW = [b"EVAL", b"for i = 1, 150000 do end return 7", b"0"]
LIBRARY = b"#!lua name=lib\nredis.register_function('f', function() %b end)"
KILLED = "-ERR Script killed by user"
TIMED_OUT = "-ERR script aborted: it ran for more than"


def start(**settings):
    cluster = led_by("A", script_time_max_ms=200, **settings)
    cluster.run(300)
    cluster["A"].services.host.script_kills.send_now = cluster.hosts["A"].resend
    return cluster


@pytest.fixture
def cluster():
    return start()


def run(cluster, *requests, meanwhile=lambda: None, at_poll=2, client=None):
    """Return the reply to the last request. The leader calls `meanwhile` in one poll of its script."""
    polls = count(1)
    cluster["A"].services.host.script_kills.poll = lambda: next(polls) == at_poll and meanwhile()
    client = client or cluster.client("A")
    for request in requests[:-1]:
        client.ask(request)
    cluster.hosts["A"].work_ms = 0.5
    return client.wait_for(requests[-1])


def connect(cluster, rules=b"~* &* +@all"):
    client = cluster.client("A")
    client.ask("PING")
    session = cluster["A"].sessions.clients[client.id]
    session.login.permissions = parse_permissions(rules)
    return client, session


def run_and_kill(cluster, *requests, kill=b"SCRIPT KILL", rules=b"+@all", at_poll=2):
    """Return the replies to the last request and to a kill at the leader."""
    session, replies = connect(cluster, rules)[1], []

    def meanwhile():
        replies.append(answer_all(cluster["A"].services.host, session, kill + b"\r\n"))

    return run(cluster, *requests, meanwhile=meanwhile, at_poll=at_poll), *replies


def kill_at_follower(cluster, client, requests=("SCRIPT KILL",)):
    """Let B take a turn in the middle of the leader's, and return the kills that it sends."""
    follower, link = cluster.hosts["B"], cluster.links["A", "B", wire.CONTROL]
    while link.in_flight[follower]:
        follower.post(ev.LINK_BYTES, link.ids[follower], link.in_flight[follower].popleft())
    client.send(*requests)
    follower.turn()
    return cluster.messages("B>A", KillScript)


@pytest.mark.parametrize("requests", [[ENDLESS], ["MULTI", "SET before 1", ENDLESS, "SET after 1", "EXEC"]])
def test_a_killed_script_is_rolled_back_and_not_repeated(cluster, requests):
    script, kill = run_and_kill(cluster, *requests)
    assert script.startswith(KILLED)
    assert kill == b"+OK\r\n"
    assert run(cluster, *requests, client=cluster.client("B")) == f"-{REFUSAL}"
    assert cluster.client("C").wait_for("DBSIZE") == 0
    assert len(cluster.hosts["A"].logged("script killed")) == 1


@pytest.mark.parametrize("body", [b"pcall(function() while true do end end)", b"redis.pcall('INCR', 'n')"])
def test_a_script_cannot_catch_its_kill(cluster, body):
    assert run_and_kill(cluster, [b"EVAL", b"while true do %b end" % body, b"0"])[0].startswith(KILLED)


def test_a_kill_needs_the_permission(cluster):
    script, kill = run_and_kill(cluster, SLOW, rules=b"+@all -script|kill")
    assert (script, kill[:7]) == (7, b"-NOPERM")


def test_each_command_kills_only_its_own_kind(cluster):
    script, kill = run_and_kill(cluster, SLOW, kill=b"FUNCTION KILL")
    assert (script, kill[:5]) == (7, b"-BUSY")


def test_a_killed_function_runs_again_once_it_is_corrected(cluster):
    load = [b"FUNCTION", b"LOAD", b"REPLACE"]
    assert run_and_kill(cluster, [*load, LIBRARY % LOOP], "FCALL f 0", kill=b"FUNCTION KILL")[0].startswith(KILLED)
    assert run(cluster, "FCALL f 0") == f"-{REFUSAL}"
    assert run(cluster, [*load, LIBRARY % b"return 1"], "FCALL f 0") == 1


def test_a_kill_that_was_already_waiting_spares_the_script(cluster):
    assert run_and_kill(cluster, SLOW, at_poll=1) == (7, f"-{NOT_BUSY}\r\n".encode())


def test_a_followers_kill_stops_only_the_run_that_it_names(cluster):
    killer, kills, sent = cluster.client("B"), cluster["A"].services.host.script_kills, []
    assert run(cluster, SLOW, meanwhile=lambda: sent.extend(kill_at_follower(cluster, killer))) == 7
    assert run(cluster, SLOW, meanwhile=lambda: kills.on_kill("B", *sent)) == 7
    script = run(cluster, ENDLESS, meanwhile=lambda: kills.on_kill("B", *kill_at_follower(cluster, killer)))
    assert script.startswith(KILLED)
    assert run(cluster, SLOW) == 7
    assert killer.take() == [f"-{NOT_BUSY}", b"OK"]
    assert killer.ask("SCRIPT KILL") == f"-{NOT_BUSY}"


def test_a_kill_inside_multi_kills_nothing(cluster):
    cluster.inject("A", "B", ScriptRunning(1, False))
    cluster.settle()
    assert run(cluster, "MULTI", "SCRIPT KILL", "EXEC", client=cluster.client("B")) == [f"-{NOT_BUSY}"]


@pytest.mark.parametrize("crashed", ["", "A", "AC"])
def test_a_kill_gets_an_answer_if_the_leader_reports_no_end(cluster, crashed):
    cluster.inject("A", "B", ScriptRunning(1, False))
    cluster.settle()
    killer = cluster.client("B").send("SCRIPT KILL")
    cluster.settle()
    cluster.crash(*crashed)
    cluster.run(cluster["B"].config.request_timeout_ms + 100)
    assert killer.take()[0].startswith("-UNKNOWN")
    assert killer.ask("SCRIPT KILL") == f"-{NOT_BUSY}"


def test_below_version_4_only_the_leader_kills():
    cluster = start(cluster_version_max=3)
    cluster["B"]._message_handlers[ScriptRunning] = lambda *_: pytest.fail("an older release cannot decode this")
    assert run_and_kill(cluster, ENDLESS)[0].startswith(KILLED)
    assert "only the leader" in cluster.client("B").ask("SCRIPT KILL")


@pytest.mark.parametrize("earlier", [b"PING\r\n", b"MULTI\r\n", b"BLPOP q 0\r\n", b"SET a 1\r\n", b"*2\r\n"])
def test_a_connection_with_an_unsent_reply_or_unfinished_request_waits(cluster, earlier):
    (client, session), (_, idle), found = connect(cluster), connect(cluster), []
    client.send_bytes(earlier)
    host = cluster["A"].services.host
    run(cluster, SLOW, meanwhile=lambda: found.extend([can_answer(host, session), can_answer(host, idle)]))
    assert found == [False, True]


@pytest.mark.parametrize("data", [b"GET k", b"INFO", b"SELECT 1\r\nDBSIZE", b"CLIENT KILL ID 1", b"*2", b"*x"])
def test_other_commands_wait_for_the_script(cluster, data):
    assert run_and_kill(cluster, SLOW, kill=data) == (7, None)


@pytest.mark.parametrize("at_poll", [1, 2])
def test_a_new_connections_info_is_complete_and_omits_the_scripts_writes(at_poll):
    cluster = start(maxmemory=100_000)
    run(cluster, "SET before 1")
    cluster.run(100)
    before, during = info_fields(cluster.client("A")), {}
    host, session = cluster["A"].services.host, ClientSession(999, "127.0.0.1:1", Requests(), 0)
    host.gate.log_out(session, 0)

    def meanwhile():
        assert answer_all(host, session, b"INFO persistence replication\r\n") is None
        lines = answer_all(host, session, b"info\r\n").decode().splitlines()
        during.update(line.split(":", 1) for line in lines if ":" in line)

    source = b"redis.call('SET', 'k', ('v'):rep(2e5)) while true do end"
    run(cluster, [b"EVAL", source, b"0"], meanwhile=meanwhile, at_poll=at_poll)
    assert during.keys() == before.keys()
    for name in ("db0", "keys", "dataset_bytes", "used_memory_dataset", "why_no_writes", "serving"):
        assert during[name] == before[name]


def test_a_timed_out_call_is_refused_for_a_minute_or_until_the_limit_is_raised():
    cluster = start(ids="A")
    assert run(cluster, ENDLESS).startswith(TIMED_OUT)
    cluster.run(58_000)
    assert run(cluster, [b"EVALSHA", sha_of(LOOP), b"0"]) == f"-{REFUSAL}"
    cluster.run(3_000)
    assert run(cluster, ENDLESS).startswith(TIMED_OUT)
    assert run(cluster, "CONFIG SET script_time_max_ms 199", ENDLESS) == f"-{REFUSAL}"
    assert run(cluster, "CONFIG SET script_time_max_ms 201", ENDLESS).startswith(TIMED_OUT)
    assert run(cluster, ENDLESS) == f"-{REFUSAL}"
    assert "SCRIPT FLUSH" in REFUSAL
    assert run(cluster, "SCRIPT FLUSH", ENDLESS).startswith(TIMED_OUT)


def test_a_call_with_other_arguments_database_or_permissions_still_runs(cluster):
    for rest in ("0 ab", "0 a b", "1 a b"):
        assert run(cluster, [b"EVAL", LOOP, *rest.encode().split()]).startswith(TIMED_OUT)
    assert run(cluster, ENDLESS, client=connect(cluster, b"~k +@all")[0]).startswith(TIMED_OUT)
    assert run(cluster, ENDLESS).startswith(TIMED_OUT)
    assert run(cluster, "SELECT 1", ENDLESS).startswith(TIMED_OUT)


def test_polling_does_not_use_up_a_scripts_time(cluster):
    assert run(cluster, SLOW, meanwhile=lambda: [cluster["A"].context.stats.clock() for _ in range(500)]) == 7
