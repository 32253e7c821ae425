"""Tests that an undo lets later writes win, stops at what the log cannot settle, and says what it leaves."""

import io
import json
import re
import shlex

import pytest
from click.testing import CliRunner

from kvnode.admin.recover import values
from kvnode.cli import main
from tests.support.cli.recovering import (
    ASK,
    COMPACTING,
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
from tests.support.cli.virtual_recovery import wait_until_ready
from tests.support.small_cluster import Cluster

ASKING = *UNDO, "--merge", *ASK
WRITING = *UNDO, "--merge", "--on-conflict", "write"
IDS = [b"%d" % number for number in range(1, 31)]


def branch_in(output):
    return shlex.split(re.search("^  kvnode branch (.*)", output, re.MULTILINE)[1])


def lines_of(listing):
    return dict(re.findall(r"^\S+Z  (.*)\n  kvnode recover (.*)", listing, re.MULTILINE))


def add_jobs(client, ids, ttl_s=None):
    pipeline = client.pipeline()
    for id in ids:
        pipeline.set(b"{shop}:job:" + id, "data", ex=ttl_s).rpush("{shop}:queue", id)
    pipeline.execute()


class Keyboard(io.BytesIO):
    """A terminal's input. An answer may be a function, which runs while the command waits, and returns the text."""

    def __init__(self, *answers):
        super().__init__()
        self._answers = [*answers]

    def isatty(self):
        return True

    def read1(self, size=-1):
        answer = self._answers.pop(0)
        return (answer() if callable(answer) else answer).encode() + b"\n"


def on_terminal(*answers, words=("--undo", "flush", "--merge"), code=0):
    result = CliRunner().invoke(main, ["recover", *words], input=Keyboard(*answers), catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output


# Later writes and deletions


def log_in_and_out(client):
    client.set("session", "new")
    client.delete("session")
    return "y"


@pytest.mark.parametrize("moment", ["before", "after the source", "at the question", "after an interruption"])
def test_a_session_that_has_ended_does_not_return(client, moment):
    client.mset({"session": "old", "other": "old", "count": 1})
    client.flushall()
    words = ASKING
    if moment == "after the source":
        output_of("backup", "saved", "--with-log")
        words = "saved", *words
    elif moment == "after an interruption":
        with at_transaction(b"count", interrupt):
            recover(*words, code=130)
    output = (
        on_terminal(lambda: log_in_and_out(client))
        if moment == "at the question"
        else log_in_and_out(client) and recover(*words)
    )
    assert 'created and deleted since, which only --again writes: "session"' in output
    assert sorted(client.keys()) == [b"count", b"other"]


def test_a_session_that_ends_while_the_command_writes_is_named(client):
    client.set("session", "old")
    client.flushall()
    with at_transaction(b"session", lambda send: log_in_and_out(client) and send()):
        assert 'Delete it again, as after a logout:\n  "session"' in recover(*UNDO, code=1)


def test_a_write_between_two_flushes_wins(client):
    client.pipeline().mset({"a": "old", "b": "old"}).hset("h", mapping={"a": "old", "b": "old"}).execute()
    client.flushall()
    client.pipeline().set("a", "new").hset("h", "a", "new").execute()
    client.flushall()
    for command in commands_in(recover()):
        recover(*command, "--merge", "--yes")
    assert client.mget("a", "b") == client.hmget("h", "a", "b") == [b"new", b"old"]


def test_a_queue_that_a_worker_has_deleted_since_is_no_success(client):
    client.rpush("a [queue]", "old")
    client.flushall()
    client.pipeline(transaction=False).rpush("a [queue]", "new").delete("a [queue]").execute()
    (command,) = commands_in(recover(*UNDO, code=1))
    assert client.keys() == []
    recover(*command)
    assert client.lrange("a [queue]", 0, -1) == [b"old"]
    recover(*UNDO)


def test_a_queue_that_was_emptied_since_gets_its_old_jobs(client):
    client.zadd("schedule", {"old": 1})
    client.flushall()
    client.pipeline(transaction=False).zadd("schedule", {"new": 1}).zremrangebyscore("schedule", 0, 1).execute()
    recover(*UNDO)
    assert client.zrange("schedule", 0, -1) == [b"old"]


# Counters

COUNTERS = {
    "string": lambda client: client.incr("highest"),
    "blocks": lambda client: client.incrby("highest", 100) - 99,
    "offset": lambda client: client.pipeline().setnx("highest", 1000).incr("highest").execute()[1],
    "field": lambda client: client.pipeline().hset("highest", "note", "text").hincrby("highest", "user").execute()[1],
    "score": lambda client: int(client.zincrby("highest", 1, "user")),
}


def sign_up(client, age, shape="string"):
    client.hset(key := f"user:{COUNTERS[shape](client)}", age, "yes")
    return key


def restart_ids(client, shape="string"):
    sign_up(client, "old", shape)
    client.set("other", "old")
    client.flushall()
    return sign_up(client, "new", shape)


@pytest.mark.parametrize("narrowed", [(), ("--match", "user:*")])
@pytest.mark.parametrize("shape", COUNTERS)
def test_restarted_ids_are_a_conflict_before_anything_is_written(client, shape, narrowed):
    restart_ids(client, shape)
    seq = seq_of(client)
    (command,) = commands_in(recover(*narrowed))
    output = recover(*command, "--merge", "--yes", code=2)
    assert ('Conflict: 1 counter has started again.\n    "highest"' in output, seq_of(client)) == (True, seq)


@pytest.mark.parametrize("choice", ["w", "a", "s", "q"])
def test_the_operator_chooses_on_a_terminal(tools, client, choice):
    key = restart_ids(client)
    answers = ("s", "highest 'user:*'", "y") if choice == "s" else choice
    output = on_terminal(*answers, code=int(choice != "w"))
    assert (client.hlen(key), client.exists("other")) == (1 + (choice == "w"), choice in "ws")
    if choice in "as":
        with tools.branch(*branch_in(output)) as branch:
            assert (branch.hkeys(key), branch.exists("other")) == ([b"old"], choice == "a")


def test_yes_alone_only_warns_and_prints_a_command_that_stops(client):
    key = restart_ids(client)
    output = recover(*UNDO)
    assert "--on-conflict ask would stop here" in output
    recover(*commands_in(output)[0], code=2)
    assert (client.hkeys(key), client.get("other")) == ([b"new"], b"old")


def test_a_counter_with_a_ttl_a_time_and_a_constant_are_no_conflicts(client):
    def use(time):
        client.pipeline().incr("limit").expire("limit", 60).set("seen", time).hset("meta", "size", 100).execute()

    use(1_800_000_009)
    client.flushall()
    use(1_800_000_001)
    assert "Conflict" not in recover(*ASKING)


def test_accepting_statistics_does_not_accept_ids_that_restart_afterward(client):
    sign_up(client, "old")
    client.mset({"views:1": 5, "views:2": 5})
    client.flushall()
    client.incr("views:1")
    write, _ = commands_in(recover(*ASKING, code=2))
    client.incr("views:2")
    key = sign_up(client, "new")
    assert '"highest" was 1' in recover(*write, code=2)
    assert client.hkeys(key) == [b"new"]
    recover(*write)


def test_accepting_missing_data_does_not_accept_a_restart_in_the_same_key(client):
    client.pipeline().zadd("scores", {"7": 5}).set("player:7", "old").execute()
    client.flushall()
    (write,) = commands_in(recover(*ASKING, "--match", "scores", code=2))
    client.zincrby("scores", 1, "7")
    assert "1 counter has started again" in recover(*write, code=2)


@pytest.mark.parametrize(("shape", "text"), [("string", "since the preview"), ("score", "may be mixed")])
def test_ids_that_restart_after_the_preview_are_no_success(client, shape, text):
    sign_up(client, "old", shape)
    client.flushall()
    with at_transaction(b"highest", lambda send: sign_up(client, "new", shape) and send()):
        assert text in recover(*ASKING, code=1)


def test_a_choice_on_the_terminal_continues_its_interrupted_run(client, monkeypatch):
    monkeypatch.setattr(values, "BATCH_WEIGHT", 1)
    client.mset({"a": "old", "b": "old", "c": "old"})
    key = restart_ids(client)
    with at_transaction(b"\r\nb\r\n", interrupt):
        recover(*UNDO, "--merge", *ASK, "--to-branch", "highest", "--to-branch", "user:*", code=130)
    assert "Continuing" in on_terminal("s", "highest user:*", "y", code=1)
    assert (client.mget("a", "b", "c", "other"), client.hkeys(key)) == ([b"old"] * 4, [b"new"])


def test_a_mistyped_pattern_writes_nothing(client):
    key = restart_ids(client)
    assert "'users:*' matches none" in recover(*WRITING, "--to-branch", "users:*", code=2)
    assert (client.hkeys(key), saved("queues-*")) == ([b"new"], [])


def test_the_jobs_of_a_started_branch_are_not_written_after_another_choice(tools, client):
    add_jobs(client, IDS)
    restart_ids(client)
    with tools.branch(*branch_in(recover(*UNDO, "--on-conflict", "branch", code=1))):
        assert "in a branch that was started" in recover(*WRITING)
    assert not client.exists("{shop}:queue")


@pytest.mark.parametrize("choice", [WRITING, (*ASKING, "--to-branch", "*")], ids=["write", "another branch"])
def test_the_branch_of_an_earlier_choice_is_withdrawn(client, choice):
    restart_ids(client)
    file, *_ = branch_in(recover(*ASKING, "--to-branch", "highest", "--to-branch", "user:*", code=1))
    assert f"{file} is deleted" in recover(*choice, code=int(choice != WRITING))
    assert len(saved("queues-*")) == (choice != WRITING)


def test_each_part_of_a_mistake_gets_a_branch_of_its_own(tools, client):
    restart_ids(client)
    for pattern in "user:1", "other":
        with tools.branch(*branch_in(recover(*UNDO, "--on-conflict=branch", "--match", pattern, code=1))) as branch:
            assert branch.keys() == [pattern.encode()]


def test_a_counter_of_another_cluster_is_a_conflict_even_if_it_is_behind(tools, client):
    sign_up(client, "old")
    output_of("backup", "saved")
    tools.cluster = Cluster("A", down="A")
    tools.cluster.hosts["A"].life += 1  # In its first life, it would draw the same identity.
    tools.cluster.start("A")
    wait_until_ready(tools.cluster)
    tools.client().set("highest", 5)
    assert '"highest" was 1, and then 5' in recover("saved", "--other-cluster", "--yes", *ASK, code=2)


# Ids and their data


def test_ids_return_together_with_their_cached_data_or_not_at_all(client):
    client.execute_command("CONFIG CLUSTERSET maxmemory_policy volatile-lru")
    add_jobs(client, IDS, ttl_s=900)
    client.flushall()
    assert 'names 30, such as the cache key "{shop}:job:' in recover(*ASKING, code=2)
    (command,) = commands_in(recover(*UNDO, code=1))
    assert client.keys() == []
    recover(*command)
    assert client.dbsize() == 31


@pytest.mark.parametrize(
    "split", [("--match", "*queue"), ("--to-branch", "*queue"), ("--to-branch", "*job*")], ids=" ".join
)
def test_a_queue_is_not_parted_from_its_data(client, split):
    add_jobs(client, IDS)
    client.flushall()
    assert '"{shop}:queue" names 30' in recover(*ASKING, *split, code=2)
    assert client.keys() == []
    assert 'name missing keys: "{shop}:queue"' in recover(*WRITING, *split, code=1)


@pytest.mark.parametrize("starts_with_data", [False, True])
def test_a_purge_in_two_entries_is_undone_as_a_whole(client, starts_with_data):
    add_jobs(client, IDS)
    client.rename("{shop}:queue", "queue")
    client.delete("queue")
    client.delete(*client.keys())
    for_queue, for_data = commands_in(recover())
    if starts_with_data:
        assert 'the ids of 30 keys have left "queue"' in recover(*for_data, "--yes", code=1)
    else:
        _, for_queue = commands_in(recover(*for_queue, code=2))
    recover(*for_queue, "--yes")
    assert client.dbsize() == 31


def test_a_queue_that_was_deleted_again_does_not_go_to_a_branch_without_its_data(client):
    add_jobs(client, IDS)
    client.delete("{shop}:queue")
    seq = seq_of(client)
    client.pipeline(transaction=False).rpush("{shop}:queue", "new").delete("{shop}:queue").execute()
    assert '"{shop}:queue" names 30' in recover("--undo", seq, "--to-branch", "*", code=2)


def test_a_few_equal_numbers_are_no_conflict(client):
    client.rpush("scores", *IDS)
    client.set("page:1", "text")
    client.flushall()
    recover(*ASKING, "--match", "scores")


@pytest.mark.parametrize("prefix", ["{shop}:", "", "t7."])
def test_jobs_that_were_cancelled_one_by_one_return_under_any_prefix(client, prefix):
    client.pipeline().rpush(prefix + "queue", *IDS).mset({f"{prefix}j{7}-{int(id)}": "data" for id in IDS}).execute()
    for id in IDS:
        client.lrem(prefix + "queue", 1, id)
        client.delete(f"{prefix}j{7}-{int(id)}")
    (command,) = commands_in(recover())
    recover(*command, "--yes")
    assert (client.lrange(prefix + "queue", 0, -1), client.dbsize()) == (IDS, 31)


@pytest.mark.parametrize("is_after_preview", [False, True])
def test_every_job_whose_id_was_dropped_is_named(client, is_after_preview):
    def drop():
        return client.lpop("{shop}:queue", 20)

    add_jobs(client, IDS)
    client.delete(*client.keys("*job*"))
    words = "--undo", seq_of(client), "--yes"
    if is_after_preview:
        with at_transaction(b"{shop}:job", lambda send: drop() and (send(), client.lpop("{shop}:queue"))[0]):
            output = recover(*words, code=1)
    else:
        output = drop() and recover(*words, code=1)
    assert sorted(re.findall('^  "{shop}:job:(.*)"$', output, re.MULTILINE), key=int) == [
        id.decode() for id in IDS[:20]
    ]


def test_an_evicted_job_whose_id_was_dropped_is_named(tools, client):
    client.pipeline().set("job:1", "data").set("job:2", "data").rpush("queue", 1, 2).execute()
    first_seq = seq_of(client) + 1
    client.execute_command("CONFIG CLUSTERSET cache_keys job:* maxmemory 1")
    tools.cluster.run_until(lambda: client.dbsize() == 1)
    client.execute_command("CONFIG CLUSTERUNSET cache_keys maxmemory")
    client.lpop("queue")
    output = recover("--undo", f"{first_seq}-{seq_of(client)}", "--evicted", "--yes", code=1)
    assert re.findall('^  "job:(.*)"$', output, re.MULTILINE) == ["1"]


@pytest.mark.parametrize("tools", [COMPACTING], indirect=True)
def test_a_gap_after_the_source_causes_a_warning(tools, client):
    client.pipeline().set("job:1", "data").zadd("later", {"1": 1}).execute()
    client.delete("job:1")
    words = "saved", "--undo", seq_of(client), "--yes"
    output_of("backup", "saved", "--with-log")
    client.zadd("later", dict.fromkeys(IDS[1:], 2))
    compact(tools, client)
    client.zremrangebyrank("later", 5, 25)
    assert "is not all there, so keys that clients have deleted since then may return" in recover(*words)
    assert client.get("job:1") == b"data"


def test_a_job_that_has_only_become_due_meanwhile_is_in_a_queue(client):
    client.pipeline().zadd("later", {"7": 1}).set("job:7", "data").execute()
    client.delete("job:7")
    seq = seq_of(client)
    client.pipeline(transaction=False).zrem("later", "7").rpush("queue", "7").execute()
    recover("--undo", seq, "--yes")


def test_a_job_that_has_finished_since_the_purge_is_no_conflict(tools, client):
    add_jobs(client, IDS)
    client.delete("{shop}:queue")
    seq = seq_of(client)
    tools.sleep(10)
    client.delete("{shop}:job:1")
    recover("--undo", seq, "--yes", *ASK)


def test_equal_ids_that_were_pushed_after_the_mistake_are_other_jobs(client):
    client.mset({b"user:" + id: "old" for id in IDS})
    client.delete(*client.keys())
    seq = seq_of(client)
    client.pipeline(transaction=False).rpush("queue", *IDS).lpop("queue", 30).execute()
    recover("--undo", seq, "--yes")


def test_a_workers_step_amid_the_mistake_can_be_left_out(tools, client):
    def work():
        client.delete(b"{shop}:job:" + client.lpop("{shop}:queue"))

    add_jobs(client, IDS)
    work()
    tools.sleep(10)
    for id in IDS[10:]:
        client.pipeline(transaction=False).lrem("{shop}:queue", 1, id).delete(b"{shop}:job:" + id).execute()
        if id == b"20":
            work()
    _, without, *_ = commands_in(recover(*commands_in(recover())[-1], "--yes", code=2))
    write, *_ = commands_in(recover(*without, code=2))  # The deletions of the jobs' data look like the worker's too.
    assert '\n  "{shop}:job:2"' in recover(*write, code=1)
    assert client.lrange("{shop}:queue", 0, -1) == IDS[2:]


def test_a_logout_just_after_a_purge_is_no_part_of_it(tools, client):
    client.pipeline().rpush("app:mail:queue", *IDS).mset({f"app:session:{name}": "user" for name in "abc"}).execute()
    client.hset("app:jobs:data", mapping=dict.fromkeys(IDS, "data"))
    client.delete("app:session:a")
    tools.sleep(10)
    client.delete("app:mail:queue")
    client.delete("app:session:b")
    tools.sleep(10)
    client.delete("app:session:c")
    client.delete("app:jobs:data")
    lines = lines_of(recover())
    assert '1 key deleted: "app:mail:queue"; 30 elements removed from "app:mail:queue"' in lines
    mixed = shlex.split(lines['2 keys deleted: "app:session:c", "app:jobs:data"'])
    _, without, _ = commands_in(recover(*mixed, "--yes", code=2))
    recover(*without)
    assert client.keys() == [b"app:jobs:data"]


def test_a_pause_that_returns_is_no_success(client):
    client.pipeline().rpush("jobs", "old").set("jobs/is-paused", "yes").execute()
    client.delete(*client.keys())
    assert 'may be paused by "jobs/is-paused"' in recover("--undo", seq_of(client), "--yes", code=1)


# Libraries. tests/programs has the same cases with the libraries themselves.


def add_to_bull(client, queue, **fields):
    id = client.incr(f"{{b}}:{queue}:id")
    client.pipeline().hset(f"{{b}}:{queue}:{id}", mapping=fields).lpush(f"{{b}}:{queue}:wait", id).execute()


def test_a_whole_flow_goes_to_the_branch(tools, client):
    add_to_bull(client, "parents", data="old")
    add_to_bull(client, "children", data="old", parentKey="{b}:parents:1")
    add_to_bull(client, "other", data="old")
    client.flushall()
    add_to_bull(client, "children", data="new")
    with tools.branch(*branch_in(recover(*ASKING, code=1))) as branch:
        assert {key.split(b":")[1] for key in branch.scan_iter()} == {b"parents", b"children"}
    assert {key.split(b":")[1] for key in client.scan_iter()} == {b"other", b"children"}


@pytest.mark.parametrize("has_new_job", [False, True])
def test_an_obliterated_queue_of_bull_is_resumed(tools, client, has_new_job):
    add_to_bull(client, "q", data="old")
    client.sadd("{b}:q:stalled", "0")
    client.pipeline().rename("{b}:q:wait", "{b}:q:paused").set("{b}:q:meta-paused", 1).execute()
    client.delete(*client.keys())
    words = "--undo", seq_of(client), "--yes", *ASK
    if has_new_job:
        add_to_bull(client, "q", data="new")
        with tools.branch(*branch_in(recover(*words, code=1))) as branch:
            keys = branch.keys()
    else:
        keys = recover(*words) and client.keys()
    assert sorted(keys) == [b"{b}:q:1", b"{b}:q:id", b"{b}:q:stalled", b"{b}:q:wait"]


def test_a_queue_of_bull_goes_to_a_branch_although_new_jobs_have_run_under_all_its_ids(tools, client):
    client.set("other", "old")
    add_to_bull(client, "q", data="old")
    client.flushall()
    add_to_bull(client, "q", data="new")
    client.rpoplpush("{b}:q:wait", "{b}:q:active")
    with tools.branch(*branch_in(recover(*UNDO, *ASK, code=1))) as branch:
        assert sorted(branch.keys()) == [b"{b}:q:1", b"{b}:q:id", b"{b}:q:wait"]
    assert client.get("other") == b"old"


@pytest.mark.parametrize(("broker", "backend"), [("{shop}", "{shop}_"), ("shop:", "shop:"), ("shop:", "")])
def test_celerys_finished_tasks_stay_out_under_a_prefix(client, broker, backend):
    client.hset(broker + "unacked", mapping={id: json.dumps([{"headers": {"id": id}}]) for id in ("done", "held")})
    client.flushall()
    client.set(backend + "celery-task-meta-done", json.dumps({"status": "SUCCESS"}))
    recover(*UNDO)
    assert client.hkeys(broker + "unacked") == [b"held"]


@pytest.mark.parametrize("tools", [{}, {"cluster_version_max": 5}], indirect=True, ids=["current", "version 5"])
def test_a_schedulers_steps_are_no_part_of_the_flush_of_its_queue(client):
    for batch in range(3):
        tasks = [f"due {batch} {number}" for number in range(15)]
        client.zadd("huey.schedule.shop", dict.fromkeys(tasks, 1))
        client.zremrangebyscore("huey.schedule.shop", "-inf", 1)
        client.lpush("huey.redis.shop", *tasks)
        client.delete("unrelated")
        client.eval("redis.call('RPOP', KEYS[1], 15) redis.call('LPUSH', 'done', 1)", 1, "huey.redis.shop")
    client.lpush("huey.redis.shop", *IDS)
    client.delete("huey.redis.shop")
    lines = lines_of(recover())
    recover(*shlex.split(next(lines[text] for text in lines if 'deleted: "huey.redis.shop"' in text)), "--yes")
    assert (client.llen("huey.redis.shop"), client.exists("huey.schedule.shop")) == (30, 0)
    assert all("the application" in text for text in lines if "schedule" in text)


@pytest.mark.parametrize("declaration", ["cache_databases 1", "cache_keys :1:*", "maxmemory_policy volatile-lru"])
def test_clearing_a_cache_changes_nothing_for_other_databases(tools, client, declaration):
    def clear():
        cache.set(":1:page", "html", ex=300)
        cache.flushdb()

    cache = tools.client(db=1)
    client.execute_command(f"CONFIG CLUSTERSET {declaration}")
    client.rpush("queue", *IDS)
    before = seq_of(client)
    client.flushdb()
    output_of("backup", "saved", "--with-log")
    for _ in range(8):
        clear()
    assert next(iter(lines_of(recover()))) == "FLUSHDB of database 0"
    assert f"Recovery --undo {before + 1} " in recover("--undo", "flush", code=2)
    for _ in range(2):
        recover("saved", "--until-seq", before, "--yes", "--match", "*" if client.exists("done") else "q*")
        client.incrby("done", len(client.lpop("queue", 99) or ()))
        clear()
    assert client.get("done") == b"30"
