"""Tests `kvnode recover` in virtual time."""

import re
import shlex
import shutil
from itertools import cycle
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvclient.migration.servers.server import Interrupted, Server
from kvnode.admin.recover import folder
from kvnode.admin.recover.writing import writer
from tests.support.cli.recovering import (
    ASK,
    COMPACTING,
    LARGE,
    UNDO,
    at_transaction,
    commands_in,
    compact,
    interrupt,
    recover,
    saved,
    seq_of,
    write_keys,
)
from tests.support.cli.running import output_of
from tests.support.cli.virtual_recovery import start_from, wait_until_ready
from tests.support.cluster.migration import fill, snapshot
from tests.support.small_cluster import Cluster


@pytest.mark.parametrize("bytes_max", [writer.PIECE_BYTES, 0], ids=["whole", "in pieces"])
def test_every_type_returns_although_replies_are_lost(tools, client, monkeypatch, bytes_max):
    def client_of(db=0):
        raw = tools.client(db=db, protocol=2)
        raw.response_callbacks.clear()
        return raw

    def lose_some_replies(id, data):
        if data.endswith(b"$4\r\nEXEC\r\n") and next(turns):
            lost.append(data)
            tools.lose_replies()

    monkeypatch.setattr(writer, "PIECE_BYTES", bytes_max)
    fill(SimpleNamespace(client=client_of))
    for db in range(16):
        client_of(db).set("number of the database", db)
    before, digest = snapshot(client_of), tools.digest()
    client.flushall()
    lost, turns, tools.on_send = [], cycle([True, *[False] * 6]), lose_some_replies
    recover(*UNDO, "--node", tools.tunnel("proxy:1", "A"))
    assert lost
    assert snapshot(client_of) == before
    assert not bytes_max or tools.digest() == digest
    assert not saved("*.plan")
    assert {path.stat().st_mode & 0o077 for path in Path("state").rglob("*")} == {0}


def test_each_listed_command_undoes_only_its_deletion(tools, client):
    other = tools.client(db=5)
    client.mset({f"{kind}:{number}": "v" for kind in ("order", "lock", "user") for number in range(120)})
    client.set("expiring", "v", px=1)
    tools.cluster.run_until(lambda: not client.exists("expiring"))
    pipeline = client.pipeline(transaction=False)
    for number in range(120):
        pipeline.delete(f"order:{number}")
        if number == 60:
            pipeline.delete("lock:1").set("order:119", "paid")
    pipeline.execute()
    client.eval("redis.call('DEL', 'user:1', 'user:2')", 0)
    other.set(b"\xff", "v")
    other.flushdb()
    orders, lock, users, flush = commands_in(recover())
    for command, count in ((users, 239), (orders, 359), (flush, 359), (lock, 360)):
        recover(*command, "--yes")
        assert client.dbsize() == count
    assert (client.get("order:119"), other.keys()) == (b"paid", [b"\xff"])
    assert len(saved("*.backup")) == 1


@pytest.mark.parametrize(("name", "word"), [("string", b"string"), ("list", b"list"), ("large", b"PERSIST")])
def test_a_key_that_a_client_creates_at_the_last_moment_stays(client, name, word):
    write_keys(client, name, "string beside it")
    client.flushall()
    with at_transaction(word, lambda send: client.set(name, "new") and send()):
        assert f'1 key created by clients meanwhile and left alone: "{name}"' in recover(*UNDO)
    assert (client.get(name), client.dbsize()) == (b"new", 2)


def test_only_replace_overwrites_and_nothing_is_deleted(tools, client):
    write_keys(client, "string", "list", "large")
    point, digest = ("--until-seq", seq_of(client), "--yes"), tools.digest()
    client.mset(dict.fromkeys(["string", "list", "large", "later"], "new"))
    assert '3 keys in the cluster and left alone (--replace overwrites): "large"' in recover(*point)
    assert client.mget("string", "list", "large") == [b"new"] * 3
    assert "3 keys in the cluster and to be OVERWRITTEN" in recover(*point, "--replace")
    assert client.delete("later") == 1
    assert tools.digest() == digest


def test_an_expired_key_does_not_replace_the_current_one(tools, client, monkeypatch):
    write_keys(client, "large", "list", "string", "string that expires first")
    for name, seconds in (("large", 2000), ("list", 2000), ("string that expires first", 500)):
        client.expire(name, seconds)
    seq, now_ms = seq_of(client), [tools.wall_ms() + 1_000_000]
    client.mset(dict.fromkeys(client.keys(), "new"))
    monkeypatch.setattr(Server, "now_ms", lambda _: sum(now_ms))
    with at_transaction(b"string", lambda send: now_ms.append(2_000_000) or send()):
        output = recover("--until-seq", seq, "--replace", "--yes")
    assert client.mget("large", "list", "string that expires first") == [b"new"] * 3
    assert "1 key expired and skipped" in output
    assert "2 keys expired meanwhile" in output


def test_fields_keep_their_ttls_and_an_expired_hash_does_not_replace_the_current_key(tools, client, monkeypatch):
    now_s = tools.wall_ms() // 1000
    for name, values in (("small", "abc"), ("large", LARGE)):
        client.hset(name, mapping=dict(enumerate(values)))
        client.hexpireat(name, now_s + 2000, 1)
        client.hsetex(f"{name} and expired", mapping=dict(enumerate(values)), ex=500)
    seq = seq_of(client)
    client.mset(dict.fromkeys(client.keys(), "new"))
    monkeypatch.setattr(Server, "now_ms", lambda _: (now_s + 1000) * 1000)
    assert "2 keys expired and skipped" in recover("--until-seq", seq, "--replace", "--yes")
    assert client.mget("small and expired", "large and expired") == [b"new"] * 2
    assert client.hexpiretime("small", 0, 1) == client.hexpiretime("large", 0, 1) == [-1, now_s + 2000]
    assert (client.hlen("small"), client.hlen("large")) == (3, len(LARGE))


@pytest.mark.parametrize("tools", [{"redeliver_keys": "jobs"}], ids=[pytest.HIDDEN_PARAM], indirect=True)
def test_receipts_are_not_copied(tools, client):
    cursor, _ = client.execute_command("CHANGES", "$")
    client.rpush("jobs", "first", "second")
    with client.client() as worker:
        worker.brpop("jobs")
    tools.cluster.run_until(lambda: not client.exists("kvnode:receipts"))
    seq = next(change[0] for change in client.execute_command("CHANGES", cursor)[1] if change[4] == b"kvnode:receipts")
    client.flushall()
    assert '1 key missing: "jobs"\n' in recover("--until-seq", seq, "--yes")


@pytest.mark.parametrize(("name", "word"), [("string", b"string"), ("list", b"list"), ("large", b"PERSIST")])
def test_a_consumed_key_is_not_written_twice(client, name, word):
    for failure, code in ((Interrupted, 0), (KeyboardInterrupt, 130)):

        def consume_and_fail(send, failure=failure):
            send()
            assert client.delete(name) == 1
            raise failure

        write_keys(client, name)
        client.flushall()
        with at_transaction(word, consume_and_fail):
            recover(*UNDO, code=code)
        recover(*UNDO)
        assert "so nothing is written" in recover(*UNDO)
        assert client.keys() == []
    assert "Recovered 1 key." in recover(*UNDO, "--again")


def test_a_delayed_attempt_has_no_effect_after_its_retry(client, monkeypatch):
    write_keys(client, "list")
    client.flushall()
    exchange, delayed = Server.exchange, []

    def delay(server, db, commands, bytes_max=None):
        if delayed or not commands[-1].endswith(b"EXEC\r\n"):
            return exchange(server, db, commands, bytes_max)
        delayed.extend([server._connection, commands])
        server._connection = None
        server.close()
        raise Interrupted

    monkeypatch.setattr(Server, "exchange", delay)
    recover(*UNDO)
    assert client.lpop("list") == b"old"
    connection, commands = delayed
    connection.exchange(b"".join(commands), len(commands))
    connection.close()
    assert client.keys() == []


def test_a_relative_time_keeps_its_point_for_a_while(tools, client, monkeypatch):
    write_keys(client, "a list", "large", "string", "string that is consumed")
    seconds, micros = client.time()
    now_ms = [seconds * 1000 + micros // 1000 + 60_050]
    monkeypatch.setattr(Server, "now_ms", lambda _: sum(now_ms))
    tools.sleep(0.1)
    client.delete("a list", "large", "string")
    words = "--until-time", "1 minute ago", "--yes"
    with at_transaction(b"a list", interrupt):
        recover(*words, code=130)
    now_ms.append(600_000)
    client.delete("string that is consumed")
    with monkeypatch.context() as later:
        later.setattr(folder, "REPEAT_S", 0)
        assert "nothing to write" in recover(*words)
    assert "Continuing" in recover(*words)
    assert sorted(client.keys()) == [b"a list", b"large", b"string"]
    assert "so nothing is written" in recover(*words)
    assert "nothing to write" in recover(*words, "--again")


@pytest.mark.parametrize("tools", [COMPACTING], ids=[pytest.HIDDEN_PARAM], indirect=True)
def test_the_saved_log_outlives_compaction(tools, client):
    write_keys(client, "string")
    client.flushall()
    (command,) = commands_in(recover())
    tools.sleep(0.1)
    unsaved = "--until-time", f"@{tools.wall_ms() / 1000:.3f}"
    tools.sleep(0.1)
    compact(tools, client)
    (earlier,) = saved("*.backup")
    assert f"kvnode recover {earlier.absolute()}" in recover()
    assert "give an archive" in recover(*unsaved, code=2)
    assert "has no flush" in recover(*UNDO, code=2)
    recover(*command, "--yes")
    assert client.get("string") == b"old"


def test_a_saved_log_stays_after_the_cluster_is_rolled_back(tools):
    host = tools.cluster.hosts["A"]
    host.crash()
    disk = host.disk
    for name in ("string", "list"):
        host.disk = disk.copy()
        host.start()
        wait_until_ready(tools.cluster)
        write_keys(tools.client(), name)
        recover()
        host.crash()
    assert len(saved("*.backup")) == 2


def test_a_queue_with_a_new_job_returns_once_it_is_empty(client):
    write_keys(client, "queue", "string")
    client.flushall()
    client.rpush("queue", "new")
    assert "--merge" in recover(*UNDO)
    assert client.lpop("queue") == b"new"
    recover(*UNDO, "--match", "queue")
    assert client.lrange("queue", 0, -1) == [b"old"]


def test_a_second_flush_stops_the_recovery_and_a_repeated_run_has_all_keys(client):
    write_keys(client, "a list", "large", "string")
    words = "--until-seq", seq_of(client), "--yes"
    client.delete("a list", "large")
    with at_transaction(b"RPUSH", lambda send: client.flushall() and send()):
        assert "another flush" in recover(*words, code=1)
    assert "Recovered 3 keys." in recover(*words)


def test_an_unfinished_large_value_is_invisible_and_expires(client):
    def look_and_interrupt(send):
        send()
        assert [client.ttl(key) > 0 and b":kvclient-partial-" in key for key in client.keys("*")] == [True] * 3
        raise KeyboardInterrupt

    write_keys(client, "large")
    client.flushall()
    with at_transaction(b"RPUSH", look_and_interrupt):
        recover(*UNDO, code=130)
    assert client.keys("large*") == []
    for path in saved("*.plan") + saved("*.job"):
        intact = path.read_bytes()
        path.write_bytes(intact[:-1])
        assert f"{path.name} is corrupt" in recover(*UNDO, code=1 if path.suffix == ".plan" else 2)
        path.write_bytes(intact)
    recover(*UNDO)
    assert (client.lrange("large", 0, -1), client.ttl("large"), client.dbsize()) == (LARGE, -1, 1)


def test_a_pause_or_a_limit_is_named_and_the_recovery_continues_afterwards(client):
    write_keys(client, "a list", "large")
    client.rpush("long", "x" * 5000)
    client.flushall()
    for mode in ("WRITE", "ALL"):
        client.execute_command("CLIENT", "PAUSE", 600_000, mode)
        assert "CLIENT UNPAUSE" in recover(*UNDO, code=1)
        client.execute_command("CLIENT", "UNPAUSE")
    output_of("config", "set", "maxmemory", "1MiB")
    assert "raise its maxmemory" in recover(*UNDO, code=1)
    assert client.set("later", "v")
    output_of("config", "unset", "maxmemory")
    output_of("config", "set", "value_bytes_max", "2000")
    assert re.search('cannot recover "long": .*value_bytes_max', recover(*UNDO, code=1))
    assert "refused 1 key" in recover(*UNDO, code=1)
    output_of("config", "unset", "value_bytes_max")
    recover(*UNDO, "--again", "--match", "long")
    assert sorted(client.keys()) == [b"a list", b"large", b"later", b"long"]


@pytest.mark.parametrize("tools", [{"data": Path("data")}], ids=[pytest.HIDDEN_PARAM], indirect=True)
def test_backups_directories_and_archives_are_sources(tools, client):
    output_of("archive", "archive", "--once")
    write_keys(client, "string", "list")
    seq = seq_of(client)
    output_of("backup", "plain")
    client.delete("string")
    client.flushall()
    output_of("backup", "with log", "--with-log")
    output_of("archive", "archive", "--once")
    shutil.copytree("data/A", "copy")
    assert "Recovered 2 keys." in recover("plain", "--yes")
    for source in ("with log", "copy", "archive"):
        client.delete("list")
        assert "Recovered 1 key." in recover(source, *UNDO, "--again")
    for source in ("with log", "copy", "archive"):
        assert commands_in(recover(source)) == [[source, "--undo", str(seq + step), *ASK] for step in (1, 2)]
        for *point, count in (("--until-seq", seq, 2), ("--undo", f"{seq + 1}-{seq + 2}", 2)):
            client.flushall()
            recover(source, *point, "--yes", "--again")
            assert client.dbsize() == count
        assert f"or pass --undo {seq + 2}" in recover(source, *UNDO, "--again", code=2)
        assert "lacks any later writes" in recover(source, "--until-time", "now")
        assert "too late" in recover(source, "--undo", f"{seq}-999", code=2)
    assert not saved("*.backup")


def test_another_clusters_source_needs_a_flag(tools, client):
    write_keys(client, "string")
    output_of("backup", "old")
    output_of("restore", "old", "--cluster-name", "new", "--id", "A", "--data", "new", "--cluster", "A=host:3000")
    tools.cluster = Cluster("A", down="A", data=Path())
    start_from(tools.cluster.hosts["A"], Path("new"), "new")
    tools.client().flushall()
    assert "pass --other-cluster" in recover("old", "--yes", code=2)
    assert "Recovered 1 key." in recover("old", "--yes", "--other-cluster")


def test_nothing_is_written_without_consent_or_after_a_slip(client):
    write_keys(client, "string")
    client.flushall()
    seq = seq_of(client)
    assert commands_in(recover("--undo", "flush", code=2)) == [["--undo", str(seq), "--yes", *ASK]]
    for words, text in {
        "": "--yes needs",
        "--undo 5-3": "'5-3' is not a seq",
        f"--undo {seq - 1}": "no key was deleted",
        "--undo 1 --until-seq 1": "mutually exclusive",
        "--until-seq 999": "too late",
        "--until-time yesterday": "'yesterday' is not a time",
        "--until-time 2999-01-01": "in the future",
        "--until-time '9 days ago'": "has nothing from",
        "--undo flush --match a --match b": "one pattern",
        "--until-time 2001-01-01": "without a zone is UTC",
        "55": "did you mean --undo 55",
        "absent --undo flush": "absent",
    }.items():
        assert text in recover(*shlex.split(words), "--yes", code=2)
    assert "no matching key" in recover(*UNDO, "--match", "typo")
    with folder.open_folder(client.info("raft")["cluster_identity"]):
        assert "is running" in recover(*UNDO, code=2)
    assert seq_of(client) == seq
