"""Runs examples/sqlite against real nodes."""

import random
import runpy
import sqlite3
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
import redis

from kvclient import KVClient
from tests.support.cluster.checkpoints import SMALL, oldest
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, PRODUCT_TIMEOUTS, ROOT, eventually
from tests.support.forms import size
from tests.support.kvclient.feed import addresses, back_up, compact, restore_in_place, running

PROGRAM = ROOT / "examples/sqlite/mirror.py"
LARGE = 120_000
"""A value of this size is renamed without being copied."""
SCRIPT = "redis.call('APPEND', KEYS[1], redis.call('INCR', KEYS[2]) % 10)"


@pytest.fixture
def example():
    return runpy.run_path(str(PROGRAM))


@pytest.fixture
def sql(tmp_path, example):
    with closing(sqlite3.connect(tmp_path / "copy.db", timeout=HANG_S)) as connection:
        connection.executescript(example["SCHEMA"])
        yield connection


def differences(sql, client, prefix="u:"):
    """Return the keys with the prefix whose rows differ from what ordinary reads return."""
    keys, expected = client.keys(prefix + "*"), set()
    for at in range(0, len(keys), 1000):
        some, reads = keys[at : at + 1000], client.pipeline()
        for key in some:
            reads.command("PEXPIRETIME", key)
        *times, values = reads.mget(*some).execute()
        rows = zip(some, values, times, strict=True)
        expected |= {row for row in rows if row[1] is not None}
    rows = sql.execute("SELECT key, value, coalesce(expires_ms, -1) FROM strings")
    return sorted({row[0] for row in expected ^ set(rows) if row[0].startswith(prefix.encode())})


def some_writes(rng, large_share):
    """Return commands on a few keys, inside and outside the prefix. Some fail because of a key's type."""
    a, b, c = (f"{rng.choice('uuo')}:hot:{rng.randrange(5)}" for _ in range(3))
    text = rng.randbytes(rng.randrange(6))
    if rng.random() < large_share:
        create = rng.choice([("SETRANGE", a, LARGE, "x")] * 3 + [("HSET", a, "f", bytes(LARGE))])
        return [("DEL", a), create, ("EXPIRE", a, 9999), ("RENAME", a, b), ("APPEND", b, text), ("RENAME", b, c)]
    return rng.choice(
        [
            [("SET", a, text)],
            [("SET", a, text, "KEEPTTL")],
            [("SET", a, text, "EX", 9999)],
            [("UPD", a, text)],
            [("APPEND", a, text)],
            [("SETRANGE", a, rng.randrange(20), text)],
            [("SETBIT", a, rng.randrange(200), 1)],
            [("PFADD", a, text), ("PFADD", a, *range(rng.choice([3, 2_000]))), ("PFADD", a, b), ("PFMERGE", b, a)],
            [("GEOADD", a, 1, 1, text), ("GEORADIUS", a, 1, 1, 1, "km", "STORE", b)],
            [("EXPIRE", a, 9999)],
            [("PERSIST", a)],
            [("DEL", a)],
            [("RENAME", a, b)],
            [("COPY", a, b, "REPLACE")],
            [("MOVE", a, 1)],
            [("HSET", a, "f", text)],
            [("XADD", a, "*", "f", text)],
            [("RPUSH", a, text), ("RPOP", a)],
            [("SADD", "set", 1), ("SUNIONSTORE", a, "set")],
            [("MULTI",), ("APPEND", a, text), ("RENAME", a, b), ("MSET", a, text, c, text), ("EXEC",)],
            [("SELECT", 1), rng.choice([("SET", a, text), ("MOVE", a, 0), ("FLUSHDB",)]), ("SELECT", 0)],
        ]
    )


def send(client, commands):
    """Pipeline the commands, and return how many writes succeeded. A transaction counts as one."""
    client.response_callbacks.clear()
    pipeline = client.pipeline(transaction=False)
    for command in commands:
        pipeline.execute_command(*command)
    replies = zip(commands, pipeline.execute(raise_on_error=False), strict=True)
    writes = [reply for command, reply in replies if command[0] not in ("SELECT", "MULTI")]
    return sum(not isinstance(reply, Exception) and reply not in (b"QUEUED", 0) for reply in writes)


@pytest.mark.parametrize("db", [0, 1])
def test_every_kind_of_write_is_mirrored_wherever_the_pages_end(single, sql, example, db):
    rng, writer, verbs = random.Random(db), single.client("A"), set()
    with KVClient(addresses(single), db=db) as client:
        cursor = "0"
        for _ in range(300):
            commands = [("SELECT", db), *(each for _ in range(4) for each in some_writes(rng, 0.15))]
            if rng.random() < 0.1:
                commands.insert(rng.randrange(len(commands)), (rng.choice(["FLUSHDB", "FLUSHALL"]),))
            send(writer, commands)
            for page in client.changes("u:", cursor=cursor, follow=False, count=rng.choice([1, 2, 100])):
                example["apply_page"](sql, client, page)
                cursor = page.cursor
                verbs |= {change.verb for change in page.changes if change.db == db}
            assert differences(sql, client) == []
    assert verbs >= {"RELOAD", "RENAME", "APPEND", "SETRANGE", "UPD", "PERSIST", "FLUSHDB"}


def test_it_starts_again_after_compaction_a_restore_or_a_new_prefix(make_cluster, sql, tmp_path):
    cluster = started(make_cluster("A", SMALL))

    def run_once(prefix="u:"):
        with running(cluster, sys.executable, PROGRAM, tmp_path / "copy.db", prefix, "--once") as process:
            _, errors = process.communicate(timeout=HANG_S)
        assert process.returncode == 0, errors
        return errors, dict(sql.execute("SELECT key, value FROM strings"))

    with KVClient(addresses(cluster)) as client:
        client.mset({"u:1": "a", "o:1": "b"})
        assert run_once() == ("", {b"u:1": b"a"})
        client.rename("u:1", "u:2")
        compact(cluster)
        back_up(cluster)
        client.set("u:3", "lost")
        errors, rows = run_once()
        assert ("COMPACTED" in errors, rows) == (True, {b"u:2": b"a", b"u:3": b"lost"})
        restore_in_place(cluster)
        errors, rows = run_once()
        assert ("DIVERGED" in errors, rows) == (True, {b"u:2": b"a"})
        assert run_once("o:") == ("", {b"o:1": b"b"})


def test_it_exits_when_a_permission_is_missing(make_cluster, tmp_path):
    (tmp_path / "users.acl").write_text("user default on nopass ~* &* +@all -changes\n")
    cluster = started(make_cluster("A", {"acl_file": tmp_path / "users.acl"}))
    with running(cluster, sys.executable, PROGRAM, tmp_path / "copy.db", "u:") as process:
        _, errors = process.communicate(timeout=HANG_S)
    assert (process.returncode, "NOPERM" in errors, "Traceback" in errors) == (1, True, False)


def test_a_restore_to_the_cursor_undoes_a_later_read(single, sql, example):
    with KVClient(addresses(single)) as client:
        feed = client.changes("u:")
        client.pipeline().set("o:1", bytes(LARGE)).rename("o:1", "u:1").execute()
        back_up(single)
        page = next(feed)
        client.append("u:1", "lost")
        example["apply_page"](sql, client, page)
        sql.execute("INSERT INTO position VALUES (1, ?, 0, ?)", [b"u:", page.cursor])
        restore_in_place(single)
        example["mirror"](sql, client, b"u:", follow=False)
        assert differences(sql, client) == []


class Writer:
    """Most of its writes are never overwritten, so that a skipped or repeated page leaves a lasting difference."""

    def __init__(self, cluster):
        self.acknowledged = self._number = 0
        self._clients = [cluster.client(id) for id in cluster.ids]
        self._rng = random.Random(1)

    def write_until(self, count):
        deadline = time.monotonic() + 4 * HANG_S
        while self.acknowledged < count:
            assert time.monotonic() < deadline
            commands = [command for _ in range(20) for command in self._commands()]
            try:
                self.acknowledged += send(self._rng.choice(self._clients), commands)
            except (redis.ConnectionError, redis.TimeoutError):
                time.sleep(0.02)

    def _commands(self):
        number = self._number = self._number + 1
        yield "SET", f"u:brief:{number}", number, "PX", self._rng.randrange(1, 300)
        yield "APPEND", f"u:trace:{number // 100}", f"{number},"
        yield "EVAL", SCRIPT, 2, f"u:script:{number // 100}", "u:counter"
        yield "SET", f"u:kept:{number}", number, "EX", 9999
        yield from some_writes(self._rng, 0.005)


@pytest.mark.slow
def test_the_table_equals_the_cluster_after_kills_of_nodes_and_of_itself(make_cluster, sql, tmp_path):
    steps, flush_step = size((9, 3), (9, 3), long=(20, 8))
    options = {"checkpoint_min_bytes": "1MiB", "segment_bytes": "256KiB", "retain_bytes": "3MiB", **PRODUCT_TIMEOUTS}
    cluster = started(make_cluster(options=options))
    rng, writer, errors = random.Random(2), Writer(cluster), tmp_path / "errors"
    # Nothing in the cluster accounts for this row, so it disappears with the first snapshot or flush.
    add_canary = "INSERT INTO strings VALUES (x'00', x'00', NULL)"

    def wait_until_equal(prefix):
        eventually(lambda: not client.keys("u:brief:*"), "the keys expire", poll_s=0.3)
        seq = next(client.changes(follow=False)).seq
        query = "SELECT 1 FROM position WHERE CAST(cursor AS INTEGER) >= ?"
        eventually(lambda: mirror.poll() is not None or sql.execute(query, [seq]).fetchall(), "it catches up")
        assert mirror.poll() is None, errors.read_text()
        assert differences(sql, client, prefix) == []
        return seq

    def write_past_compaction():
        writer.write_until(writer.acknowledged + 500)
        return oldest(cluster) > flushed_seq

    with ExitStack() as stack, KVClient(addresses(cluster)) as client, ThreadPoolExecutor() as pool:
        command = (sys.executable, PROGRAM, tmp_path / "copy.db", "u:")
        output = stack.enter_context(errors.open("a"))
        mirror = stack.enter_context(running(cluster, *command, stderr=output))
        for step in range(steps):
            if step == flush_step:
                client.flushall()
            if step in (0, flush_step):
                flushed_seq = wait_until_equal("u:")
                sql.executescript(add_canary)
            # A new process reads from A, so the victims are its node, the leader, and any node.
            victim = ("A", cluster.wait_for_leader(), rng.choice(cluster.ids))[step % 3]
            writing = pool.submit(writer.write_until, 5000 * (step + 1))
            for kills_node, after in ((True, rng.randrange(200, 2000)), (False, rng.randrange(3000, 4500))):
                eventually(lambda count=5000 * step + after: writer.acknowledged >= count, "writes succeed")
                if kills_node:
                    cluster.restart(victim)
                else:
                    mirror.kill()
                    assert mirror.wait() < 0, errors.read_text()
                    mirror = stack.enter_context(running(cluster, *command, stderr=output))
            writing.result()
            cluster.wait_for_leader()
            if step + 1 == steps:
                eventually(write_past_compaction, "every node has compacted the flush out of its log")
            wait_until_equal("u:" if step + 1 in (flush_step, steps) else "u:hot:")
            others = sql.execute("SELECT key FROM strings WHERE CAST(key AS TEXT) NOT LIKE 'u:%'").fetchall()
            assert others == [(b"\0",)], errors.read_text()
    rows = sql.execute("SELECT count(*) FROM strings").fetchone()[0]
    print(f"{writer.acknowledged} writes, {rows} rows, the oldest seq is {oldest(cluster)}")
