"""Tests that libraries are replicated data, and that functions keep to their limits and their caller's permissions."""

import re
from itertools import count
from pathlib import Path

import pytest

from kvnode.cli.inspect_log.entries import named_operands
from kvnode.node import events as ev
from kvnode.node.commands.script_host import LINES_PER_SECOND
from kvnode.node.protocol.forwarding import Forward
from kvnode.reply import CommandAborted
from kvnode.scripting.scripts import Scripts
from kvnode.store.commands import functions
from kvnode.store.commands.keys.dumps import encode_payload
from tests.support.node.secured import log_in, pipeline, secured
from tests.support.small_cluster import led_by

NOT_FOUND = "-ERR Function not found"
EXHAUST = "local s = 'x' while true do s = s .. s end"
both_roles = pytest.mark.parametrize("at", ["A", "B"])


def library(name="lib", top="", flags="", **bodies):
    form = "redis.register_function{function_name='%s', flags={%s}, callback=function(keys, args) %s end}"
    return "\n".join([f"#!lua name={name}", top, *(form % (f, flags, body) for f, body in bodies.items())]).encode()


def load(*args, **bodies):
    return [b"FUNCTION", b"LOAD", b"REPLACE", library(*args, **bodies)]


def restore(policy, *sources):
    return [b"FUNCTION", b"RESTORE", encode_payload("functions", sources), policy]


def names(client):
    return [fields[1].decode() for fields in client.wait_for("FUNCTION LIST")]


def checkpoint(cluster):
    cluster.client(cluster.leader).ask("BGSAVE")
    cluster.run(500)


COUNTER = load(top="local n = 0", f="n = n + 1 redis.call('SET', 'n', n) return n", peek="return n", fail=EXHAUST)
CALLER = load(call="return redis.pcall(unpack(args))", may="return redis.acl_check_cmd(unpack(args))")


def test_the_example_in_the_manual_works():
    source = re.search(
        r"```lua\n(.*?)```", (Path(__file__).parents[4] / "docs/reference/FEATURES.md").read_text(), re.S
    )[1]
    requests = [b"FUNCTION", b"LOAD", source.encode()], "SET apples 5", *["FCALL take 1 apples 3"] * 2
    assert pipeline(led_by("A").client("B"), *requests) == [b"stock", b"OK", 2, "-SOLDOUT too few left"]


# Replication


def test_libraries_survive_flushes_checkpoints_and_restarts():
    cluster = led_by("A")
    client = cluster.client("B")
    pipeline(client, load("kept", a="return 1"), load("changed", b="return 1"), load("gone", c=""), "SET k v")
    checkpoint(cluster)
    pipeline(client, load("changed", b="return 2"), "FUNCTION DELETE gone", "FLUSHALL", "SCRIPT FLUSH")
    checkpoint(cluster)
    assert cluster["C"].checkpoints.newest.entries == 3  # with the cluster identity
    pipeline(client, "SELECT 2", load("logged", d="return 3"))
    cluster.crash(*"ABC")
    cluster.start(*"BC")
    client = cluster.client("C")
    assert names(client) == ["changed", "kept", "logged"]
    assert [client.wait_for(f"FCALL {name} 0") for name in "abcd"] == [1, 2, NOT_FOUND, 3]


def test_loading_a_checkpoint_drops_the_earlier_libraries():
    cluster = led_by("A")
    cluster.client("A").ask(COUNTER)
    applier = cluster["A"].applier
    applier.begin_state(9)
    assert applier.keyspace.libraries == applier.keyspace.functions == {}


def test_loading_the_same_source_again_logs_nothing():
    cluster = led_by("A")
    request = load(flags="'no-writes'", f="")
    assert pipeline(cluster.client("B"), request, request) == [b"lib"] * 2
    [(verb, *operands)] = cluster.log("C")[1:]
    expected = {"library": b"lib", "source": request[-1], "functions": [[b"f", b"no-writes", b""]]}
    assert named_operands(verb, operands) == expected


@pytest.mark.parametrize("change", [load(g="return 2"), "FUNCTION FLUSH"], ids=["load", "flush"])
def test_an_uncommitted_change_is_invisible_and_is_rolled_back(change):
    cluster = led_by("A")
    cluster.client("A").ask(load(f="return 1"))
    cluster.stop_disk("B", "C")
    for request in (change, change, "FUNCTION LIST", "FUNCTION STATS", "FUNCTION DUMP", "FCALL f 0", "FCALL g 0"):
        assert pipeline(cluster.client("A"), request) == [], request
    cluster.partition("A")
    cluster.run(3_000)
    keyspace = cluster["A"].applier.keyspace
    assert (list(keyspace.functions), keyspace.libraries[b"lib"].source) == ([b"f"], library(f="return 1"))


@both_roles
def test_nothing_is_logged_or_forwarded_below_version_3(at):
    cluster = led_by("A", cluster_version_max=2)
    cluster.hold("B>A")
    client = cluster.client(at)
    for request in (COUNTER, "FCALL f 0", "FUNCTION FLUSH"):
        assert client.wait_for(request).startswith("-CLUSTERDOWN")
    pipeline(client, "MULTI", "INCR n", "FCALL f 0")
    assert client.wait_for("EXEC").startswith("-CLUSTERDOWN")
    assert not cluster.messages("B>A", Forward)
    assert cluster.log("A") == [("VERSION", 2)]


def test_restore_loads_all_libraries_or_none():
    client = led_by("A").client("B")
    empty, _, _, dump = pipeline(client, "FUNCTION DUMP", load("a", f="return 1"), load("b", g=""), "FUNCTION DUMP")
    new = library("new", h="")
    for policy, bad in ((b"APPEND", library("a", i="")), (b"REPLACE", library("c", F="")), (b"FLUSH", new)):
        assert client.ask(restore(policy, new, bad)).endswith("already exists")
    assert "compiling" in client.ask(restore(b"FLUSH", new, library(top="x x")))
    assert "payload" in client.ask([b"FUNCTION", b"RESTORE", dump[:-1], b"FLUSH"])
    assert "payload" in client.ask([b"RESTORE", b"key", b"0", dump])
    assert client.ask("FUNCTION DUMP") == dump
    swapped = restore(b"REPLACE", library("a", g="return 3"), library("b", f="return 4"))
    assert pipeline(client, swapped, "FCALL g 0", "FCALL f 0") == [b"OK", 3, 4]
    assert pipeline(client, [b"FUNCTION", b"RESTORE", empty, b"FLUSH"], "FUNCTION LIST") == [b"OK", []]
    assert pipeline(client, [b"FUNCTION", b"RESTORE", dump], "FCALL f 0") == [b"OK", 1]


# Local variables


def test_variables_last_until_a_reload_or_a_new_sandbox():
    client = led_by("A").client("A")
    client.ask(COUNTER)
    for reset in (COUNTER, "CONFIG SET script_memory_bytes_max 8000000"):
        for number, request in enumerate(("SCRIPT FLUSH", "EVAL return 0", load(top="x x"), load("b", g=""), reset), 1):
            assert client.ask("FCALL f 0") == number
            client.ask(request)
    assert client.ask("FCALL f 0") == 1


def test_variables_do_not_remember_a_rolled_back_transaction():
    client = led_by("A", transaction_bytes_max=2048).client("B")
    replies = pipeline(client, COUNTER, "MULTI", "FCALL f 0", "SET k " + "x" * 3000, "EXEC", "GET n", "FCALL peek 0")
    assert "too much data" in replies[-3]
    assert replies[-2:] == [None, 0]


def test_variables_do_not_outlive_a_term_as_leader():
    cluster = led_by("A")
    client = cluster.client("C")
    client.ask(COUNTER)
    for leader in "BAB":
        assert client.wait_for("FCALL f 0") == 1
        cluster.elect(leader)


def test_variables_do_not_reveal_an_uncommitted_write():
    cluster = led_by("A")
    cluster.client("A").ask(COUNTER)
    cluster.stop_disk("B", "C")
    assert [pipeline(cluster.client("A"), f"FCALL {name} 0") for name in ("f", "peek")] == [[], []]


def test_variables_that_keep_growing_take_no_memory_from_later_calls():
    client = led_by("A", script_memory_bytes_max=4 << 20).client("A")
    client.ask(load(top="local t = {}", f="t[#t + 1] = ('x'):rep(1e5) .. #t return 1"))
    assert [client.ask("FCALL f 0") for _ in range(60)] == [1] * 60


# Limits


def test_a_function_that_exceeds_a_limit_is_rolled_back():
    client = led_by("A", script_memory_bytes_max=4 << 20).client("B")
    replies = pipeline(client, COUNTER, "MULTI", "FCALL f 0", "FCALL fail 0", "EXEC", "GET n", "FCALL f 0")
    assert replies[-3].startswith("-ERR script aborted")
    assert replies[-2:] == [None, 1]


def test_a_library_that_exceeds_a_limit_leaves_the_old_one():
    client = led_by("A", script_memory_bytes_max=4 << 20, transaction_bytes_max=4096).client("A")
    client.ask(load(f="return #args"))
    for request, error in (
        (load(top=EXHAUST, f=""), "bytes of memory"),
        (load(top="local function f() f() end f()", f=""), "Error registering"),
        (load(top="-" * 1_100_000, f=""), "too long"),
        (load(top="-" * 5_000, f=""), "transaction_bytes_max"),
        (load("x" * 257, g=""), "library name is too long"),
        (load(**{"x" * 257: ""}), "function name is too long"),
        ([b"FUNCTION", b"LOAD", b"\n" + library(f="")], "nothing may precede"),
    ):
        assert error in client.ask(request)
        assert client.ask("FCALL f 0" + " x" * 1_500) == 1_500


@pytest.mark.parametrize(("top", "error"), [("while true do end", "LOAD timeout"), ("", "script_time_max_ms")])
def test_loading_has_time_limits(top, error):
    scripts = Scripts(100, 1 << 24, count(step=0.01).__next__)
    with pytest.raises(CommandAborted, match=error):
        list(scripts.describe_libraries([library(top=top, f="")] * 20))


@pytest.mark.parametrize(("limit", "value"), [("LIBRARIES_MAX", 1), ("FUNCTIONS_MAX", 1), ("BYTES_MAX", 300)])
def test_libraries_are_refused_instead_of_evicted(monkeypatch, limit, value):
    monkeypatch.setattr(functions, limit, value)
    client = led_by("A").client("B")
    assert pipeline(client, load(f=""), load(f="return 1")) == [b"lib"] * 2
    assert client.ask(load("other", g="")).startswith("-ERR too many libraries")
    assert names(client) == ["lib"]


def test_flags_decide_what_runs_above_maxmemory_and_what_may_write():
    client = led_by("A").client("A")
    write = "return redis.call('INCR', 'n')"
    pipeline(client, load("a", a=""), load("b", flags="'allow-oom'", b=write), load("c", flags="'no-writes'", c=write))
    assert pipeline(client, "SET k v", "CONFIG SET maxmemory 1", "FCALL b 0") == [b"OK", b"OK", 1]
    assert [reply[:4] for reply in pipeline(client, "FCALL a 0", load(d=""))] == ["-OOM"] * 2
    assert "Write commands are not allowed" in client.ask("FCALL_RO c 0")
    assert "write flag" in client.ask("FCALL_RO b 0")
    assert client.ask("FUNCTION FLUSH") == b"OK"


# Permissions and the server log


@both_roles
def test_a_function_has_the_permissions_of_each_caller(at):
    cluster = secured()
    admin, confined = log_in(cluster, at, "admin"), log_in(cluster, at, "confined")
    assert pipeline(admin, CALLER, "FCALL call 0 INCR secret", "FCALL may 0 GET secret") == [b"lib", 1, 1]
    asked = ("GET app:1", "GET", "GET secret", "SET secret", "MGET app:1 secret", "PUBLISH news x", "FLUSHALL")
    assert [confined.ask(f"FCALL may 0 {each}") for each in asked] == [1, 1, None, None, None, None, None]
    assert log_in(cluster, "A", "admin").ask("ACL LOG") == []
    assert "can't access" in confined.ask("FCALL call 0 GET secret")
    assert "can't access" in pipeline(confined, "MULTI", "FCALL call 0 GET secret", "EXEC")[2][0]


def test_acl_check_cmd_accepts_every_command_with_any_number_of_arguments():
    cluster = secured()
    client = log_in(cluster, "A", "confined")
    script = b"""for _, name in ipairs(ARGV) do
      local request = {name:match('([^|]+)|?(.*)')}
      for n = 1, 7 do request[n + 2] = 1 pcall(redis.acl_check_cmd, unpack(request, 1, n)) end
    end return 1"""
    assert client.ask([b"EVAL", script, b"0", *client.ask("COMMAND LIST")]) == 1


@both_roles
@pytest.mark.parametrize("user", ["confined", "writer"])
def test_a_user_without_all_keys_can_only_repeat_a_load(at, user):
    cluster = secured(b"user writer on >writer-pw %W~* +@all\n")
    admin, client = log_in(cluster, at, "admin"), log_in(cluster, at, user)
    pipeline(admin, COUNTER, "FCALL f 0")
    for request in (CALLER, load("new", g=""), "FUNCTION DELETE lib", "FUNCTION FLUSH", restore(b"FLUSH")):
        assert client.ask(request).startswith("-NOPERM changing a library")
        assert pipeline(client, "MULTI", request, "EXEC")[2][0].startswith("-NOPERM changing a library")
    assert client.ask(COUNTER) == b"lib"
    assert admin.ask("FCALL f 0") == 2


def test_a_full_disk_allows_deleting_a_library_but_not_for_every_user():
    cluster = secured()
    admin, confined = log_in(cluster, "A", "admin"), log_in(cluster, "A", "confined")
    admin.ask(COUNTER)
    cluster.fill_disk(*"ABC", reserve=5)
    for host in cluster.hosts.values():
        host.post(ev.DISK_FULL, "No space left on device")
    cluster.run(150)
    assert admin.wait_for("FUNCTION FLUSH").startswith("-MISCONF")  # Its record could exceed the reserved space.
    assert confined.wait_for("FUNCTION DELETE lib").startswith("-NOPERM")
    assert admin.wait_for("FUNCTION DELETE lib") == b"OK"


def test_log_messages_are_bounded_in_length_and_number():
    cluster = led_by("A")
    client, host = cluster.client("B"), cluster.hosts["A"]
    client.ask(load(say="for i = 1, args[2] do redis.log(args[1], args[3], {}, i) end"))
    pipeline(client, "FCALL say 0 1 200 hidden", [*b"FCALL say 0 2 1".split(), "é\n%s".encode() + b"\xff"])
    assert host.logged("script message") == [{"script": "say", "message": "é\n%s\\xff 1"}]
    client.ask("FCALL say 0 3 200 " + "x" * 2_000)
    assert [line["message"] for line in host.logged("script message")[1:]] == ["x" * 1024 + "..."] * 99
    assert len(host.logged("script messages dropped")) == 1
    cluster.run(1_000)
    assert pipeline(client, "EVAL redis.log(3,'later') 0") == [None]
    assert len(host.logged("script message")) == LINES_PER_SECOND + 1
