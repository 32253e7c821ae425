"""Tests recoveries into keys that the application has gone on writing."""

import json
import re
import shlex

import pytest

from kvclient.migration.servers.server import Interrupted
from kvnode.admin.history.backup_file import read_backup
from kvnode.admin.recover import values
from kvnode.admin.recover.recovery import Recovery
from kvnode.admin.recover.writing import merging, streams
from kvnode.log.files import REAL
from tests.support.cli.recovering import (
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
)
from tests.support.cli.running import output_of

MERGE = *UNDO, "--merge"
OLD = [b"%03d" % number for number in range(100)]


def add_to_all(client, names):
    pipeline = client.pipeline()
    for name in names:
        pipeline.hset("hash", name, name).sadd("set", name).zadd("zset", {name: 1}).xadd("stream", {"name": name})
        pipeline.lpush("left", name).rpush("right", name)
    pipeline.execute()


def contents(client):
    return [
        sorted(client.hvals("hash")),
        sorted(client.smembers("set")),
        client.zrange("zset", 0, -1),
        [entry[b"name"] for _, entry in client.xrange("stream")],
        client.lrange("left", 0, -1)[::-1],
        client.lrange("right", 0, -1),
    ]


def drain(client):
    return client.lpop("queue", 10_000) or []


def test_the_printed_command_merges_every_type(tools, client):
    add_to_all(client, OLD)
    client.flushall()
    tools.sleep(0.002)  # The stream's next id must be a later one.
    add_to_all(client, [b"new"])
    (command,) = commands_in(recover(*UNDO))
    assert contents(client) == [[b"new"]] * 6
    output = recover(*command)
    assert ("Recovered 6 keys." in output, commands_in(output)) == (True, [])
    assert (contents(client), client.dbsize()) == ([[*OLD, b"new"]] * 6, 6)


def test_each_large_removal_of_elements_is_listed_and_undone(client):
    add_to_all(client, OLD)
    client.hdel("hash", *OLD)
    client.srem("set", *OLD)
    client.zremrangebyrank("zset", 10, 60)
    client.xdel("stream", *[id for id, _ in client.xrange("stream")[20:70]])
    client.ltrim("left", 20, 70)
    client.rpop("right", 30)
    output = recover()
    assert '100 elements removed from "hash"' in output
    for_hash, *others = commands_in(output)
    assert "Undo that removal if it is listed" in recover(
        *for_hash, "--yes", code=1
    )  # Its fields are ids in the lists.
    for command in others:
        recover(*command, "--yes")
    assert contents(client) == [OLD] * 6


def test_live_values_scores_and_ttls_win(client):
    client.hset("hash", mapping={"both": "old", "timed": "old", "plain": "old"})
    client.hexpire("hash", 5000, "both", "timed")
    client.zadd("zset", {"both": 1, "old": 1})
    for name in ("missing", "raced", "retyped"):
        client.sadd(name, "old")
    client.mset({"text": "old", "counter": 100})
    for name in ("hash", "missing", "raced"):
        client.expire(name, 9000)
    client.flushall()
    client.hset("hash", "both", "new")
    client.mset({"text": "new", "counter": 2, "retyped": "new"})
    with at_transaction(
        b"raced", lambda send: client.sadd("raced", "new") and client.zadd("zset", {"both": 2}) and send()
    ):
        output = recover(*MERGE)
    assert client.hmget("hash", "both", "timed", "plain") == [b"new", b"old", b"old"]
    assert [ttl > 0 for ttl in client.httl("hash", "both", "timed", "plain")] == [False, True, False]
    assert [client.ttl(name) > 0 for name in ("hash", "missing", "raced")] == [False, True, False]
    assert (client.zmscore("zset", ["both", "old"]), client.scard("raced")) == ([2, 1], 2)
    assert client.mget("text", "counter", "retyped") == [b"new", b"2", b"new"]
    for text in ('was "old", and is now "new"', "types differ (set and string)", '"counter" from 100 to 2'):
        assert text in output


def test_replace_shows_and_writes_only_what_differs(client):
    client.mset({f"key:{number}": number for number in range(1993)})
    add_to_all(client, OLD)
    client.rpush("large", *LARGE)
    seq = seq_of(client)
    client.set("key:7", "garbage")
    client.hset("hash", "001", "garbage")
    output = recover("--until-seq", seq, "--replace", "--yes")
    for text in ('OVERWRITTEN: "hash", "key:7"\n', '"001" was "001", and is now "garbage"', "1,998 keys unchanged"):
        assert text in output
    assert ("Recovered 2 keys." in output, client.get("key:7"), contents(client)) == (True, b"7", [OLD] * 6)


def test_a_list_from_a_point_in_time_is_not_merged(client):
    client.rpush("queue", "finished", "waiting")
    seq = seq_of(client)
    client.lpop("queue")
    assert "1 list was not merged" in recover("--until-seq", seq, "--merge", "--yes", code=1)
    assert drain(client) == [b"waiting"]


@pytest.mark.parametrize(
    ("evidence", "tools"),
    [
        pytest.param(evidence, COMPACTING if evidence == "compacted" else {}, id=evidence)
        for evidence in ("log", "log after the source", "ledger", "compacted")
    ],
    indirect=["tools"],
)
def test_no_job_is_delivered_twice_however_the_command_is_repeated(tools, client, monkeypatch, tmp_path, evidence):
    monkeypatch.setattr(merging, "PIECE_ELEMENTS", 20)
    monkeypatch.setattr(values, "BATCH_WEIGHT", 1)
    client.rpush("queue", *OLD)
    client.flushall()
    undo = "--undo", seq_of(client), "--yes"
    if evidence in ("ledger", "log after the source"):
        output_of("backup", "saved", "--with-log")
        undo = *undo, "saved"
    with at_transaction(b"LPUSH", interrupt):
        recover(*undo, "--merge", code=130)
    delivered = drain(client)
    assert 0 < len(delivered) < len(OLD)
    if evidence == "compacted":
        compact(tools, client)
    with monkeypatch.context() as elsewhere:
        if evidence.startswith("log"):
            elsewhere.setenv("XDG_STATE_HOME", str(tmp_path / "another machine"))
        recover(*undo, "--match", "q*")
    if evidence == "compacted":
        compact(tools, client)
    for words in ((*undo, "--merge"), (*undo, "--match", "queue"), ("--until-seq", undo[1] - 1, *undo[2:])):
        delivered += drain(client)
        assert "recovered before" in recover(*words)
    assert (sorted(delivered), client.keys()) == (OLD, [])
    recover(*undo, "--again")
    assert drain(client) == OLD


def test_a_lost_reply_pushes_nothing_twice(client):
    def lose_reply(send):
        send()
        raise Interrupted

    client.rpush("queue", *LARGE)
    client.flushall()
    client.rpush("queue", "new")
    with at_transaction(b"LPUSH", lose_reply):
        recover(*MERGE)
    assert drain(client) == [*LARGE, b"new"]


def test_a_plan_is_not_written_after_a_colleagues_recovery(client, monkeypatch, tmp_path):
    def after_the_other(*args):
        monkeypatch.setattr(Recovery, "write", write)
        monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "another machine"))
        recover(*MERGE)
        return write(*args)

    client.rpush("queue", *OLD)
    client.flushall()
    write = Recovery.write
    monkeypatch.setattr(Recovery, "write", after_the_other)
    assert "another recovery has written" in recover(*MERGE, code=1)
    assert drain(client) == OLD


def test_a_jobs_data_is_written_before_its_queue(tools, client):
    client.rpush("a queue", "7")
    client.zadd("a schedule", {"7": 1})
    tools.client(db=1).hset("job:7", "data", "x" * 5000)
    client.flushall()
    output_of("config", "set", "value_bytes_max", "2000")
    assert "a worker would drop that job" in recover(*UNDO, code=1)
    assert client.keys() == []
    output_of("config", "unset", "value_bytes_max")
    assert "Recovered 3 keys." in recover(*UNDO)


@pytest.mark.parametrize("is_in_preview", [True, False])
def test_a_queue_waits_for_the_hash_with_its_jobs_data(client, is_in_preview):
    client.hset("messages", mapping=dict.fromkeys(OLD, "data"))
    client.rpush("queue", *OLD)
    client.set("other", "old")
    client.flushall()
    if is_in_preview:
        client.hset("messages", "early", "data")
    with at_transaction(b"other", lambda send: client.hset("messages", "late", "data") and send()):
        (command,) = commands_in(recover(*UNDO))
    assert drain(client) == []
    recover(*command)
    assert client.hmget("messages", drain(client)) == [b"data"] * 100


def test_jobs_that_were_dequeued_and_deleted_one_by_one_return(client):
    pipeline = client.pipeline(transaction=False).rpush("rq:queue:q", *OLD)
    for id in OLD:
        pipeline.hset(b"rq:job:" + id, mapping={"status": "queued", "origin": "q"})
    for taken, deleted in zip(OLD[:50], OLD[50:], strict=True):
        pipeline.lpop("rq:queue:q").lrem("rq:queue:q", 1, deleted).delete(b"rq:job:" + deleted)
        pipeline.eval("redis.call('DEL', KEYS[1]) redis.call('INCR', 'done')", 1, b"rq:job:" + taken)
    pipeline.execute()
    (command,) = [each for each in commands_in(recover()) if "--deletions-only" in each]
    recover(*command, "--yes")
    assert (client.lrange("rq:queue:q", 0, -1), len(client.keys("rq:job:*"))) == (OLD[50:], 50)


def test_a_job_whose_id_a_worker_has_dropped_is_no_success(client):
    for id in "12":
        client.pipeline().hset(f"rq:job:{id}", mapping={"status": "queued", "origin": "q"}).rpush(
            "rq:queue:q", id
        ).execute()
    client.delete("rq:job:1", "rq:job:2")
    seq = seq_of(client)
    client.lpop("rq:queue:q")
    assert 'in no queue: "rq:job:1"\n' in recover("--undo", seq, "--yes", code=1)


def test_trimmed_elements_return_to_their_ends_after_a_later_push(client):
    client.rpush("queue", *OLD)
    client.ltrim("queue", 10, 14)
    seq = seq_of(client)
    client.rpush("queue", "new")
    assert "not at their old positions" in recover("--undo", seq, "--yes")
    assert drain(client) == [*OLD[:15], b"new", *OLD[15:]]


def test_a_celery_task_that_has_finished_since_the_flush_does_not_return(client):
    tasks = {id: json.dumps([{"headers": {"id": id}}, "", "celery"]) for id in ("SUCCESS", "RETRY", "held")}
    client.hset("unacked", mapping=tasks | {"other": b"\xff"})
    client.flushall()
    client.mset({f"celery-task-meta-{status}": json.dumps({"status": status}) for status in ("SUCCESS", "RETRY")})
    recover(*UNDO)
    assert sorted(client.hkeys("unacked")) == [b"RETRY", b"held", b"other"]


def old_stream(client):
    """Each group has finished the first entry and has the second one pending."""
    for id in ("1-0", "2-0", "3-0"):
        client.xadd("stream", {"age": "old"}, id)
    for group in ("missing", "recreated"):
        client.xgroup_create("stream", group, "1-0")
        client.xreadgroup(group, "old worker", {"stream": ">"}, 1)
    client.flushall()
    client.xgroup_create("stream", "recreated", "0", mkstream=True)


def read(client, group, consumer="worker", start=">"):
    return [int(id[:1]) for _, entries in client.xreadgroup(group, consumer, {"stream": start}) for id, _ in entries]


@pytest.mark.parametrize("short_entries", [streams.SHORT_ENTRIES, 0])
def test_a_stream_keeps_old_and_live_groups_and_the_latest_entry(client, monkeypatch, short_entries):
    monkeypatch.setattr(streams, "SHORT_ENTRIES", short_entries)
    old_stream(client)
    client.xadd("stream", {"age": "new"}, "4-0")
    client.xgroup_create("stream", "new", "0")
    client.pexpireat("stream", 2**42)
    assert read(client, "new") == [4]
    with at_transaction(b"EVAL", lambda send: client.xadd("stream", {"age": "new"}, "5-0") and send()):
        recover(*MERGE)
    assert (client.xlen("stream"), client.pexpiretime("stream"), client.dbsize()) == (5, 2**42, 1)
    assert (read(client, "new", start="0"), read(client, "new")) == ([4], [5])
    for group in ("missing", "recreated"):
        assert (read(client, group, "old worker", "0"), read(client, group)) == ([2], [3, 4, 5])


@pytest.mark.parametrize(("id", "reason"), [("1-0", "its ids have restarted"), ("4-0", "would never get the old ones")])
def test_a_stream_that_cannot_be_merged_is_left_to_a_branch(tools, client, id, reason):
    old_stream(client)
    client.xadd("stream", {"age": "new"}, id)
    read(client, "recreated")
    output = recover(*MERGE, code=1)
    command = re.search(f"{reason}.*\n  kvnode branch (.*)", output, re.DOTALL)[1]
    recover()
    with tools.branch(*shlex.split(command)) as worker:
        assert worker.xreadgroup("recreated", "worker", {"stream": ">"}) == [[b"stream", [(b"3-0", {b"age": b"old"})]]]
    assert (client.xlen("stream"), client.dbsize()) == (1, 1)


def test_an_entry_that_is_deleted_during_the_merge_stays_deleted(client, monkeypatch):
    monkeypatch.setattr(streams, "SHORT_ENTRIES", 0)
    old_stream(client)
    client.xadd("stream", {"age": "new"}, "4-0")
    with at_transaction(b"EVAL", lambda send: client.xdel("stream", "4-0") and send()):
        assert "deleted entries during the merge" in recover(*MERGE, code=1)
    recover(*MERGE)
    assert [id for id, _ in client.xrange("stream")] == [b"1-0", b"2-0", b"3-0"]


def add_job(client, data):
    """Log what BullMQ's `add` does. tests/programs has the drill with the library itself."""
    script = """
        local id = redis.call('INCR', 'bull:q:id')
        redis.call('HSET', 'bull:q:meta', 'opts.maxLenEvents', 10000)
        redis.call('HSET', 'bull:q:' .. id, 'data', ARGV[1])
        redis.call('XADD', 'bull:q:events', '*', 'event', 'added')
        return redis.call('LPUSH', 'bull:q:wait', id)
    """
    return client.eval(script, 0, data)


@pytest.mark.parametrize("moment", ["in the log", "after the source", "after the preview"])
def test_a_queue_whose_ids_have_restarted_is_left_to_a_branch(client, moment):
    add_job(client, "old")
    client.set("other", "old")
    client.flushall()
    words = MERGE
    if moment == "after the source":
        output_of("backup", "saved", "--with-log")
        words = "saved", *MERGE
    if moment == "after the preview":
        with at_transaction(b"bull:q:id", lambda send: add_job(client, "new") and send()):
            (words,) = commands_in(recover(*words, code=1))
    else:
        add_job(client, "new")
    add_job(client, "new")
    assert client.rpop("bull:q:wait") == b"1"
    file = shlex.split(re.search("^  kvnode branch (.*)", recover(*words, code=1), re.MULTILINE)[1])[0]
    if moment == "in the log":
        recover(*words, "--match", "bull:q:wait", code=1)
    assert (client.lrange("bull:q:wait", 0, -1), client.get("other")) == ([b"2"], b"old")
    entries = [
        entry for block in read_backup(REAL, saved(file.rpartition("/")[2])[0]).state.blocks() for entry in block
    ]
    assert ("HSET", b"bull:q:1", b"data", b"old") in entries
    assert ("RPUSH", b"bull:q:wait", b"1") in entries
    assert ("SET", b"other", b"old") not in entries


def test_an_obliterated_queue_is_resumed(client):
    add_job(client, "old")
    client.pipeline().hset("bull:q:meta", "paused", 1).rename("bull:q:wait", "bull:q:paused").execute()
    client.delete(*client.keys())
    recover("--undo", seq_of(client), "--yes")
    assert (client.hget("bull:q:meta", "paused"), client.lrange("bull:q:wait", 0, -1)) == (None, [b"1"])


def test_cache_keys_return_only_on_request(client):
    client.execute_command("CONFIG CLUSTERSET cache_keys page:*")
    client.mset({"page:1": "old price", "order:1": "paid"})
    client.flushall()
    assert '1 key declared as cache and skipped (--include-cache writes them): "page:1"' in recover(*MERGE)
    assert client.keys() == [b"order:1"]
    recover(*MERGE, "--include-cache")
    assert client.get("page:1") == b"old price"


def test_the_printed_commands_bring_back_evicted_jobs_and_no_page(tools, client):
    for number in range(500):
        client.hset(f"{{shop}}:job:{number}", "data", number)
    client.rpush("{shop}:waiting", *range(500))
    client.rpush("mail", *OLD)
    client.set("page:1", "old price")
    jobs = client.keys("{shop}:*")
    client.execute_command("CONFIG CLUSTERSET maxmemory_policy allkeys-lru maxmemory 1")
    tools.cluster.run_until(lambda: not client.dbsize())
    client.execute_command("CONFIG CLUSTERUNSET maxmemory_policy maxmemory")
    client.rpush("mail", "new")
    for command in commands_in(recover()) * 2:
        recover(*command, "--merge", "--yes")
    assert sorted(client.keys()) == sorted([*jobs, b"mail"])
    assert client.lrange("{shop}:waiting", 0, -1) == [b"%d" % number for number in range(500)]
    assert client.lrange("mail", 0, -1) == [*OLD, b"new"]
