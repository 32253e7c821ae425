"""The safety rules of `kvclient export --follow`, round by round with a real cluster and a real Redis."""

import time
from contextlib import ExitStack
from types import SimpleNamespace

import msgpack
import pytest

from kvclient.migration.pieces import STANDBY_MARKER, MigrationError
from kvclient.migration.standby import exporter
from tests.support.cluster.checkpoints import SMALL, make_checkpoint
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually
from tests.support.cluster.migration import FAR_MS, fill, kvclient, library, losing_replies, raw, redis_server
from tests.support.cluster.standby import Export, cluster_contents, contents, standby_contents
from tests.support.kvclient.feed import back_up, compact, restore_in_place
from tests.support.redis_server import require_redis


@pytest.fixture
def stack(monkeypatch):
    monkeypatch.setattr(exporter, "TAKEOVER_S", 0)
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def server(tmp_path, stack):
    return stack.enter_context(redis_server(tmp_path))


@pytest.fixture
def export(single, server, stack):
    export = Export(single, server, stack)
    export.ours("RPUSH", "jobs", "first")
    return export.catch_up()


def stops(export, text):
    with pytest.raises(MigrationError, match=text):
        export.catch_up()


@pytest.mark.parametrize("source", ["log", "snapshot"])
@pytest.mark.parametrize("release", ["7.0", "8.8"])
def test_large_values_and_streams_in_every_state_are_carried(single, tmp_path, stack, monkeypatch, source, release):
    server = stack.enter_context(redis_server(tmp_path, name=require_redis(release)))
    export = Export(single, server, stack)
    fill(SimpleNamespace(client=lambda db=0: raw(*single.address("A"), db=db)))
    export.ours("XADD", "wide", "0-1", *range(9000))
    export.ours("SADD", "many", *range(20_000))
    for key in ("deleted", "trimmed", "emptied", "long", "wide"):
        export.ours("COPY", key, f"copy of {key}", "DB", 2)
    export.ours("RENAME", "large zset", "renamed")
    export.ours("LINSERT", "large list", "BEFORE", b"2000\xff\r\n", "inserted")
    export.ours("SET", "for ever", "v", "PXAT", 2**62)
    export.ours("FUNCTION", "LOAD", library("one", 1))
    if source == "snapshot":
        make_checkpoint(single)
        monkeypatch.setattr(exporter, "PAGE_CHANGES", 1)
        monkeypatch.setattr(exporter, "BEAT_S", 0)
        for _ in range(40):  # Each new run continues the snapshot, also within a stream.
            with ExitStack() as brief:
                next(Export(single, server, brief).exporter.round())
    export.assert_in_step()
    assert export.finish() == (0, [])
    assert contents(server.client) == cluster_contents(single)


def test_a_key_that_was_extended_keeps_its_whole_value_in_a_standby_that_lags(single, tmp_path, stack):
    export = Export(single, stack.enter_context(redis_server(tmp_path, name=require_redis("7.4"))), stack).catch_up()
    pipeline = raw(*single.address("A")).pipeline(transaction=False)
    for command in (
        *("HSET session user ann token t", "PEXPIRE session 1000", "HPEXPIRE session 1000 FIELDS 1 token"),
        *("PERSIST session", "HPERSIST session FIELDS 1 token", "HSET session cart 1", "SET lock v PX 600000"),
    ):
        pipeline.execute_command(*command.split())
    pipeline.execute()
    time.sleep(1.1)
    export.assert_in_step()
    assert export.theirs("HLEN", "session") == 3
    export.finish()
    assert 0 < export.theirs("PTTL", "lock") < 600_000


def test_the_reported_lag_covers_the_time_for_which_a_write_was_missing(export):
    export.ours("SET", "k", "v")
    time.sleep(0.3)
    assert next(export.exporter.round()).lag_seconds >= 0.3


def test_no_change_is_applied_twice_if_replies_are_lost(single, server, stack, monkeypatch):
    export = Export(single, server, stack).catch_up()
    exchange, turns = exporter.Server.exchange, iter(range(1000))

    def losing(self, db, commands, *rest):
        replies = exchange(self, db, commands, *rest)
        if (b"RPUSH" in commands[0] and b"EVAL" in commands[0] and b"job-" in commands[0]) and next(turns) % 2:
            raise exporter.Interrupted("the reply was lost")
        return replies

    monkeypatch.setattr(exporter.Server, "exchange", losing)
    for number in range(6):
        export.ours("RPUSH", "jobs", f"job-{number}")
        export.assert_in_step()
    assert next(turns) == 6


def test_libraries_follow_their_changes_even_if_replies_are_lost(single, server, stack):
    port, lost = stack.enter_context(losing_replies(server.port, [True, False]))
    export = Export(single, server, stack, port)
    for command in (("LOAD", library("one", 1)), ("LOAD", library("two", 2)), ("LOAD", "REPLACE", library("one", 3))):
        export.ours("FUNCTION", *command)
        export.assert_in_step()
    export.ours("FUNCTION", "DELETE", "two")
    export.assert_in_step()
    assert lost


@pytest.mark.parametrize("is_running", [True, False], ids=["running", "stopped"])
@pytest.mark.parametrize(
    "commands",
    [
        "LSET jobs 0 theirs",
        "LSET jobs 0 theirs; SAVE",
        "SET new v",
        "XGROUP SETID s g 0",
        "SWAPDB 1 2",
        "FUNCTION FLUSH",
    ],
)
def test_another_clients_write_stops_the_export_for_good(export, stack, commands, is_running):
    export.ours("XGROUP", "CREATE", "s", "g", "5-5", "MKSTREAM")
    export.catch_up()
    for command in commands.split(";"):
        export.theirs(*command.split())
    before = standby_contents(export.server)
    export.ours("DEL", "jobs")
    stops(export if is_running else Export(export.cluster, export.server, stack), "changed by another client")
    export.theirs("CONFIG", "RESETSTAT")
    stops(Export(export.cluster, export.server, stack), "changed by another client")
    assert standby_contents(export.server) == before


def test_readers_saves_and_writes_that_change_nothing_do_not_stop_it(export):
    export.ours("PFADD", "visitors", *range(5000))
    for command in ("LRANGE jobs 0 -1", "SAVE", "DEL missing", "CONFIG RESETSTAT", "PFCOUNT visitors"):
        export.catch_up().theirs(*command.split())
        export.ours("INCR", "n")
    export.ours("PFADD", "visitors", *range(5000, 5100))
    assert export.catch_up().theirs("PFCOUNT", "visitors") == export.ours("PFCOUNT", "visitors")
    assert not export.said


@pytest.mark.parametrize("command", [("SELECT", 5), ("FUNCTION", "LOAD", library("theirs", 1))], ids=["key", "library"])
def test_a_target_with_other_data_is_left_alone(single, server, stack, command):
    server.client(5).execute_command(*(("SET", "k", "v") if command[0] == "SELECT" else command))
    stops(Export(single, server, stack), "Nothing was written")
    assert server.client().execute_command("DBSIZE") == 0
    assert server.client(5).execute_command("DBSIZE") or contents(server.client)[1]


@pytest.mark.parametrize(("policy", "text"), [("noeviction", "out of memory"), ("allkeys-lru", "would evict keys")])
def test_a_full_target_keeps_its_state_and_resumes(export, stack, policy, text):
    export.ours("SET", "ballast", bytes(2_000_000))
    export.catch_up()
    used = int(export.theirs("INFO", "memory").split(b"used_memory:")[1].split()[0])
    export.theirs(
        "CONFIG",
        "SET",
        "maxmemory-policy",
        policy,
        "maxmemory",
        used // 2 if policy == "noeviction" else used + 500_000,
    )
    before = standby_contents(export.server) if policy == "noeviction" else None
    export.ours("EVAL", "redis.call('DEL', 'jobs') redis.call('SET', 'more', string.rep('x', 100000))", 0)
    stops(export, text)
    assert export.theirs("EXISTS", "jobs", "ballast") == 2
    export.theirs("CONFIG", "SET", "maxmemory", 0)
    assert before in (None, standby_contents(export.server))
    Export(export.cluster, export.server, stack).assert_in_step()


def test_a_worker_that_waits_on_the_standby_gets_no_job(export, stack):
    worker = export.server.client().connection_pool.get_connection()
    worker.send_command("BRPOP", "mail", 0)
    eventually(lambda: b"blocked_clients:1" in export.theirs("INFO", "clients"), "the worker waits")
    export.ours("LPUSH", "mail", "job")
    stops(export, "clients that wait for jobs")
    worker.disconnect()
    eventually(lambda: b"blocked_clients:0" in export.theirs("INFO", "clients"), "the worker has left")
    Export(export.cluster, export.server, stack).assert_in_step()


def test_a_paused_exporter_that_was_replaced_applies_nothing_twice(export, stack):
    export.ours("RPUSH", "jobs", "second")
    second = Export(export.cluster, export.server, stack).catch_up()
    assert [each.phase for each in export.exporter.round()] == ["waiting"]
    second.assert_in_step()


def test_a_change_that_fails_halfway_makes_the_copy_unusable_until_it_is_repeated(export, stack):
    export.theirs("ACL", "SETUSER", "default", "-sadd")
    export.ours("EVAL", "redis.call('RPUSH', 'jobs', 'second') redis.call('SADD', 'set', 'm')", 0)
    stops(export, 'could not apply a change .SADD of "set" in database 0')
    with pytest.raises(MigrationError, match="only a part"):
        export.finish()
    export.theirs("ACL", "SETUSER", "default", "+sadd")
    (again := Export(export.cluster, export.server, stack)).assert_in_step()
    assert "copied again" in again.said[0]
    assert again.finish() == (0, [])


def test_a_missing_database_stops_the_export_before_that_page(single, tmp_path, stack):
    export = Export(single, stack.enter_context(redis_server(tmp_path, "--databases", "2")), stack)
    export.ours("SET", "k", "v")
    export.catch_up().ours("MOVE", "k", 2)
    stops(export, "select database 2")
    assert export.theirs("GET", "k") == b"v"


def test_a_cursor_that_is_too_old_starts_a_new_copy(make_cluster, server, stack):
    export = Export(started(make_cluster("A", SMALL)), server, stack)
    export.ours("MSET", "kept", 1, "deleted", 2)
    export.catch_up().ours("DEL", "deleted")
    compact(export.cluster)
    export.assert_in_step()
    assert "everything is copied again" in export.said[0]


def test_a_standby_that_crashes_after_a_flush_restarts_with_its_marker(single, tmp_path, stack):
    with redis_server(tmp_path, "--save", "3600 1") as server:
        export = Export(single, server, stack)
        export.ours("FUNCTION", "LOAD", library("one", 1))
        export.ours("SET", "k", "v")
        export.ours("COPY", "k", "k", "DB", 2)
        export.catch_up().theirs("SAVE")
        export.ours("FLUSHALL")
        export.assert_in_step()
    export.ours("FUNCTION", "LOAD", "REPLACE", library("one", 2))
    with redis_server(tmp_path, port=server.port):
        export.assert_in_step()
    assert not [text for text in export.said if "copied again" in text]


@pytest.mark.parametrize("is_behind", [False, True])
def test_a_restored_cluster_does_not_overwrite_the_standby(export, stack, is_behind):
    if is_behind:  # The restored cluster has no log that far back, which would otherwise start a new copy.
        export.ours("SET", "later", "v")
    back_up(export.cluster)
    if not is_behind:
        export.ours("SET", "lost in the cluster", "v")
        export.catch_up()
    before = standby_contents(export.server)
    restore_in_place(export.cluster)
    stops(export, "restored since")
    stops(Export(export.cluster, export.server, stack), "restored since")
    assert standby_contents(export.server) == before


def test_finishing_returns_popped_jobs_as_the_cluster_would(make_cluster, server, stack):
    cluster = started(make_cluster("A", {"redeliver_keys": "*"}))
    export = Export(cluster, server, stack)
    large = bytes(2_000_000)
    export.ours("RPUSH", "jobs", "a", "b", "c", "d", "e", "f", "g")
    export.ours("RPUSH", "large", large)
    export.ours("ZADD", "ranked", 1.5, "x", 2, "y")
    before = cluster_contents(cluster)
    pops = ("BLPOP jobs 1", "BLMPOP 1 1 jobs LEFT COUNT 2", "BRPOP jobs 1", "BLMOVE jobs active RIGHT LEFT 1")
    pipeline = raw(*cluster.address("A")).pipeline(transaction=False)
    for pop in (*pops, "BLMOVE large active LEFT LEFT 1", "BZPOPMIN ranked 1", "CLIENT PAUSE 600000 WRITE"):
        pipeline.execute_command(*pop.split())
    pipeline.execute()  # The pause keeps the node from confirming or returning the pops.
    export.catch_up()
    cluster.kill("A")
    assert export.finish() == (7, [])
    assert contents(server.client) == before


def test_a_receipt_that_cannot_return_is_named_and_kept(export):
    receipts = {
        "1": msgpack.packb(["LPUSH", b"text", None, [b"job"]]),
        "2": b"\xc1",
        "3": msgpack.packb(["DEL", b"jobs", None, [b"x"]]),
    }
    export.ours("SET", "text", "v")
    export.catch_up().theirs("HSET", "kvnode:receipts", *(word for pair in receipts.items() for word in pair))
    returned, problems = export.finish()
    assert (returned, len(problems), export.theirs("HLEN", "kvnode:receipts")) == (0, 3, 3)


def test_finishing_stops_the_exporter_and_can_be_repeated_beside_an_application(export, stack, monkeypatch):
    export.ours("SET", "a", "v", "PXAT", FAR_MS)
    export.catch_up().theirs("SET", "own", "v", "PXAT", FAR_MS + 1)
    export.theirs("CONFIG", "SET", "maxmemory", 1)
    export.theirs("ACL", "SETUSER", "default", "-del")
    with pytest.raises(Exception, match="NOPERM"):
        export.finish()
    export.theirs("ACL", "SETUSER", "default", "+del")
    stops(Export(export.cluster, export.server, stack), "--finish has begun")
    export.finish()
    assert [export.theirs("PEXPIRETIME", key) for key in ("a", "own", STANDBY_MARKER)] == [FAR_MS, FAR_MS + 1, -2]
    export.theirs("CONFIG", "SET", "maxmemory", 0)
    export.theirs("FLUSHALL")
    export.ours("SET", "late", "v")
    stops(export, "--finish has made it ready")


def test_a_first_copy_that_has_not_ended_cannot_be_finished(single, server, stack, monkeypatch):
    export = Export(single, server, stack)
    export.ours("MSET", *range(10))
    make_checkpoint(single)
    monkeypatch.setattr(exporter, "PAGE_CHANGES", 2)
    assert next(export.exporter.round())[::4] == ("copying", None)
    with pytest.raises(MigrationError, match="first copy has not ended"):
        export.finish()


def test_a_snapshot_without_the_later_log_does_not_count_as_ready(single, server, stack):
    export = Export(single, server, stack)
    export.ours("SET", "old", "v")
    make_checkpoint(single)
    export.ours("SET", "new", "v")
    progress = next(export.exporter.round())
    assert (progress.phase, progress.lag_seconds, progress.keys) == ("copying", None, 1)
    code, output, errors = kvclient("export", server.url, "--finish")
    assert (code, "had not caught up" in errors, "ready" in output) == (1, True, False)
