"""`kvclient import --follow` as an operator or a script uses it."""

from __future__ import annotations

import os
import pty
import random
import re
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event

import pytest

from tests.support.cluster.following import await_event, following
from tests.support.cluster.harness import HOST, ROOT, eventually, program
from tests.support.cluster.migration import FAR_MS, fill, kvclient, library, nodes, raw, redis_server, snapshot


@pytest.fixture
def old(tmp_path):
    with redis_server(tmp_path) as server:
        server.client().execute_command("SET", "k", "v")
        yield server


def await_text(process, text):
    assert any(text in line.decode() for line in process.stderr), text


@contextmanager
def writing(server):
    is_stopped, chance = Event(), random.Random(1)

    def write():
        clients = [raw(HOST, server.port, db=db) for db in (0, 1)]
        clients[0].execute_command("CLIENT", "SETNAME", "cron")
        while not is_stopped.wait(0.002):
            do, number = chance.choice(clients).execute_command, chance.randrange(100)
            commands = [
                ("INCR", f"counter:{number}"),
                ("DEL", f"counter:{number}", f"hash:{number}"),
                ("HINCRBY", f"hash:{number}", chance.randrange(5), 1),
                ("PEXPIREAT", f"hash:{number}", FAR_MS + number),
                ("SET", f"brief:{number}", "v", "PX", 1 + 5 * number),
                ("LPUSH", "large list", number),
                ("RPOP", "large list"),
                ("XADD", "deleted", "*", "f", number),
            ]
            do(*chance.choice(commands))

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            is_stopped.set()
        writer.result()


@pytest.mark.parametrize("name", ["redis-server", "valkey-server"])
def test_a_script_moves_a_busy_server_despite_a_failover_and_a_forgotten_writer(cluster, tmp_path, name):
    with redis_server(tmp_path, name=name) as old:
        fill(old)
        with following(old.url, "--verify", "--json", *nodes(cluster)) as process:
            with writing(old):
                await_event(process, "round")
                cluster.kill(cluster.wait_for_leader())
                await_event(process, "round")
                process.send_signal(signal.SIGUSR1)
                refusal = await_event(process, "still_written")
                assert refusal["keys"]
                assert any(client.startswith("cron ") for client in refusal["clients"])
            process.send_signal(signal.SIGUSR1)
            await_event(process, "verifying")
            summary = await_event(process, None)
            assert (process.wait(), summary["ok"]) == (0, True), process.stderr.read()
        expected, address = snapshot(old.client), cluster.address(cluster.wait_for_leader())
    assert snapshot(lambda db: raw(*address, db=db)) == expected
    assert summary["verify"]["equal"] == len(expected)


def test_a_frozen_node_is_left_and_changes_nothing_when_it_resumes(cluster, old):
    frozen = cluster.followers()[0]
    with following(old.url, "--json", "--timeout", "2", *nodes(cluster, frozen)) as process:
        with writing(old):
            await_event(process, "round")
            cluster.send_signal(frozen, signal.SIGSTOP)
            await_event(process, "round")
        process.send_signal(signal.SIGUSR1)
        assert await_event(process, None)["ok"]
    cluster.send_signal(frozen, signal.SIGCONT)
    assert snapshot(lambda db: raw(*cluster.address(frozen), db=db)) == snapshot(old.client)


def test_tracking_outlasts_an_idle_timeout_and_a_long_script(shared, old):
    do = old.client().execute_command
    do("CONFIG", "SET", "timeout", 1, "busy-reply-threshold", 10)
    script = "local t = redis.call('TIME')[1] while redis.call('TIME')[1] - t < 2 do end redis.call('SET', 'k', 'late')"
    with following(old.url, "--json", *nodes(shared)) as process:
        for _ in range(4):
            await_event(process, "round")
        do("CONFIG", "SET", "timeout", 0)
        do("EVAL", script, 0)
        process.send_signal(signal.SIGUSR1)
        assert await_event(process, None)["ok"]
    assert raw(*shared.address("A")).execute_command("GET", "k") == b"late"


def test_the_script_in_the_manual(shared, old):
    [code] = re.findall(r"```python\n(.*?)```", (ROOT / "docs/reference/IMPORT_EXPORT.md").read_text(), re.DOTALL)
    code = code.replace("redis://old-host:6379", old.url).replace('"kvclient"', "*kvclient")
    names = {"kvclient": [*program("kvclient"), *nodes(shared)], "stop_writers": lambda: None}
    exec(code, names | {"start_writers": (places := []).append})
    assert (places, shared.client("A").dbsize()) == (["kvnode"], 1)


def test_at_a_terminal_only_the_word_confirms_and_idle_workers_get_a_warning(shared, old):
    keyboard, terminal = pty.openpty()
    worker = old.client().connection_pool.make_connection()
    worker.send_command("BRPOP", "celery", 0)
    with following(old.url, *nodes(shared), stdin=terminal) as process:
        await_text(process, 'type "done"')
        await_text(process, "The last round would take about")
        os.write(keyboard, b"\x04\n")
        await_text(process, "Still following")
        old.client().execute_command("CONFIG", "SET", "min-replicas-to-write", 99)
        os.write(keyboard, b' "Done" \n')
        await_text(process, "clients that wait for jobs (1)")
        assert process.wait() == 0
        assert process.stdout.read().startswith(b"Copy: 1 copied.\nThe last round took")
    worker.disconnect()
    os.close(keyboard)
    os.close(terminal)


def test_the_end_of_the_input_does_not_confirm_and_ctrl_c_says_how_to_start_again(shared, old):
    with following(old.url, "--json", *nodes(shared)) as process:
        await_event(process, "round")
        await_event(process, "round")
        process.send_signal(signal.SIGINT)
        summary = await_event(process, None)
        assert (process.wait(), summary["ok"], summary["complete"], summary["follow"]) == (130, False, False, None)
        await_text(process, f"`kvclient --node {nodes(shared)[1]} flushall`")
    code, _, errors = kvclient("import", old.url, "--follow", *nodes(shared))
    assert (code, "needs an empty target" in errors, "unfinished copy" in errors) == (1, True, False)
    assert "has 1, besides the marker follow:kvclient-partial-" in errors


def test_the_documented_permissions_suffice_and_a_pipe_confirms(shared, old):
    fill(old)
    rules = "on >secret ~* +@read +select +info +client|tracking"
    old.client().execute_command("ACL", "SETUSER", "mover", *rules.split())
    with following(old.url.replace("//", "//mover:secret@"), *nodes(shared), stdin=subprocess.PIPE) as process:
        _, errors = process.communicate(b"done")
        assert process.returncode == 0, errors
    assert snapshot(lambda db: raw(*shared.address("A"), db=db)) == snapshot(old.client)


@pytest.mark.parametrize(("command", "message"), [("CLIENT", "TRACKING"), ("HELLO", "HELLO"), ("INFO", "Allow INFO")])
def test_a_restricted_source_is_refused_before_anything_is_copied(shared, tmp_path, command, message):
    with redis_server(tmp_path, "--rename-command", command, "") as old:
        old.client().execute_command("SET", "k", "v")
        code, _, errors = kvclient("import", old.url, "--follow", *nodes(shared))
    assert (code, message in errors, shared.client("A").dbsize()) == (1, True, 0), errors


def test_a_replica_is_refused_with_the_address_of_its_primary(shared, old, tmp_path):
    old.client().execute_command("CONFIG", "SET", "repl-diskless-sync-delay", 0)
    with redis_server(tmp_path, "--replicaof", HOST, str(old.port)) as replica:
        eventually(lambda: b"link_status:up" in replica.client().execute_command("INFO"), "the replica is in sync")
        code, _, errors = kvclient("import", replica.url, "--follow", *nodes(shared))
    assert (code, f"needs its primary, {HOST}:{old.port}" in errors) == (1, True), errors


def test_invalid_combinations_are_usage_errors(shared, old):
    for arguments in (["dump.rdb"], [old.url, "--replace"], [old.url, "--verify-only"]):
        assert kvclient("import", *arguments, "--follow", *nodes(shared))[0] == 2


@pytest.mark.parametrize(("name", "options"), [("changed", []), ("deleted", ["--verify"])])
def test_a_leftover_library_is_refused_at_the_start_with_advice_that_works(single, old, name, options):
    old.client().execute_command("FUNCTION", "LOAD", library("changed", 2))
    raw(*single.address("A")).execute_command("FUNCTION", "LOAD", library(name, 1))
    with following(old.url, *options, *nodes(single), stdin=subprocess.PIPE) as process:
        errors = process.communicate(b"done")[1].decode()
    assert (process.returncode, f"({name})" in errors, single.client("A").dbsize()) == (1, True, 0), errors
    assert kvclient(*re.search("`kvclient (.*) NAME`", errors)[1].split(), name)[0] == 0
    with following(old.url, *options, *nodes(single), stdin=subprocess.PIPE) as process:
        _, errors = process.communicate(b"done")
    assert process.returncode == 0, errors


@pytest.mark.parametrize(("mode", "options"), [("WRITE", ["--follow"]), ("ALL", [])])
def test_a_paused_target_is_refused_at_the_start(single, old, mode, options):
    raw(*single.address("A")).execute_command("CLIENT", "PAUSE", 3_600_000, mode)
    code, _, errors = kvclient("import", old.url, *options, *nodes(single))
    assert (code, "CLIENT UNPAUSE" in errors, "unfinished copy" in errors) == (1, True, False), errors


def test_after_a_lost_target_the_advice_is_to_start_again(single, old):
    with following(old.url, "--json", "--timeout", "2", *nodes(single)) as process:
        await_event(process, "round")
        single.kill("A")
        old.client().execute_command("SET", "k", "w")
        errors = process.communicate()[1].decode()
    assert "delete the copy and start again" in errors
    assert ("FUNCTION FLUSH" in errors, "repeat" in errors) == (True, False)


@pytest.mark.parametrize(("typed", "then"), [(b"doen", "input has ended"), (b"doen\ndone\n", "Running the last round")])
def test_a_mistyped_word_in_a_pipe_gets_an_answer(shared, old, typed, then):
    with following(old.url, *nodes(shared), stdin=subprocess.PIPE) as process:
        process.stdin.write(typed)
        process.stdin.close()
        await_text(process, 'it is not "done"')
        await_text(process, then)


def test_a_key_that_another_client_has_overwritten_fails_the_run_before_the_comparison(shared, old):
    with following(old.url, "--verify", "--json", *nodes(shared)) as process:
        await_event(process, "round")
        raw(*shared.address("A")).execute_command("SET", "k", "foreign")
        process.send_signal(signal.SIGUSR1)
        assert (await_event(process, None)["ok"], process.wait()) == (False, 1)
        await_text(process, '"k" in database 0')
