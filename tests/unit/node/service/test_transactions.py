"""Tests for WATCH, MULTI and EXEC in a cluster: EXEC is atomic and aborts if a watched key may have changed."""

from __future__ import annotations

from unittest.mock import ANY

import pytest

from kvnode.node import applying
from kvnode.node import events as ev
from kvnode.store import evaluation
from kvnode.store.commands.transactions import ANSWERED, pack
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE
from tests.support.leader import Leader
from tests.support.small_cluster import Client, led_by


def execute(client: Client, *commands: str) -> object:
    client.send("MULTI", *commands, "EXEC")
    client.host.cluster.run(50)
    return client.take()[-1]


@pytest.mark.parametrize("at", ["A", "B"])
def test_transaction_is_logged_as_one_entry(at: str) -> None:
    cluster = led_by("A")
    assert execute(cluster.client(at), "SET a 1", "SET b 2", "GET a") == [b"OK", b"OK", b"1"]
    entries = cluster.hosts["A"].records[-1].entries
    assert entries == (("TX", (("SET", b"a", b"1"), ("SET", b"b", b"2"))),)


@pytest.mark.parametrize("at", ["A", "B"])
def test_exec_aborts_if_a_watched_key_has_changed(at: str) -> None:
    cluster = led_by("A")
    client = cluster.client(at)
    assert client.ask("WATCH a") == b"OK"
    assert execute(client, "SET b 1") == [b"OK"]
    assert client.ask("WATCH a") == b"OK"
    cluster.client("C").ask("SET a other")
    assert execute(client, "SET a mine") is None
    assert cluster.client("A").ask("GET a") == b"other"


@pytest.mark.parametrize("write", ["SET a undone", "FLUSHALL"])
@pytest.mark.parametrize(("before", "after"), ["xx", "ax", "bx", "xa"])
def test_only_a_change_that_is_not_rolled_back_aborts_exec(write: str, before: str, after: str) -> None:
    cluster = led_by("A", transaction_bytes_max=1 << 20)
    client, other = cluster.client("B"), cluster.client("A")
    for each in client, other:
        each.ask("SELECT 1")
    client.ask("SET a old")
    client.ask("WATCH a b")
    other.ask(f"SET {before} new")
    assert "too much data" in execute(other, write, "SETRANGE large 30000000 x")
    other.ask(f"SET {after} new")
    assert execute(client, "GET a") == ([b"old"] if before == after else None)


SAME_BYTES = "SETRANGE a 0 old"


@pytest.mark.parametrize("kind", ["script", "transaction", "long transaction"])
@pytest.mark.parametrize("when", ["never", "before", "after"])
def test_a_rewrite_of_the_same_bytes_aborts_exec_unless_it_is_rolled_back(kind: str, when: str) -> None:
    cluster = led_by("A", transaction_bytes_max=1 << 20)
    client, other = cluster.client("B"), cluster.client("A")
    client.ask("SET a old")
    client.ask("WATCH a")
    other.ask(SAME_BYTES if when == "before" else "PING")
    if kind == "script":
        script = b"redis.call('SETRANGE', 'a', 0, 'old') redis.call('SETRANGE', 'b', 30000000, 'x')"
        reply = other.ask([b"EVAL", script, b"0"])
    else:
        filler = ["GET b"] * ARGUMENTS_PER_SLICE * (kind != "transaction")
        reply = execute(other, SAME_BYTES, *filler, "SETRANGE b 30000000 x")
    assert "too much data" in reply
    other.ask(SAME_BYTES if when == "after" else "PING")
    assert execute(client, "GET a") == ([b"old"] if when == "never" else None)


@pytest.mark.parametrize("has_effect", [False, True])
def test_the_rollback_of_a_batch_undoes_only_the_rewrites_of_its_entries(has_effect: bool) -> None:
    """A command without an effect may have been answered, so its rewrite stays."""
    leader = Leader()
    leader.execute("SET", "a", "old")
    leader.commit()
    leader.evaluation.watches.add(b"name", [(0, b"a")], is_first=True)
    leader.execute("SET", "other", "undone")
    leader.execute(*pack(b"", [SAME_BYTES.encode().split(), [b"INCR" if has_effect else b"GET", b"b"]]))
    leader.evaluation.roll_back()
    assert leader.evaluation.watches.take(b"name") == has_effect


def test_a_rollback_does_not_bring_back_a_watch_that_has_ended() -> None:
    leader = Leader()
    watches = leader.evaluation.watches
    watches.add(b"name", [(0, b"a")], is_first=True)
    leader.evaluation.apply(("SET", b"a", b"undone"))
    watches.take(b"name")
    leader.evaluation.roll_back()
    assert not watches.of


def test_watch_from_an_earlier_term_aborts_exec() -> None:
    """Another leader may have changed the key."""
    cluster = led_by("A")
    client = cluster.client("A")
    assert client.ask("WATCH a") == b"OK"
    cluster.elect("B")
    cluster.client("B").ask("SET a other")
    cluster.elect("A")
    cluster.run(50)
    assert execute(client, "SET a mine") is None


def test_uncommitted_flush_is_rolled_back_after_a_leader_change() -> None:
    cluster = led_by("A")
    cluster.client("A").ask("SET a 1")
    cluster.run(50)
    cluster.hold("A>B A>C")
    client = cluster.client("A").send("FLUSHALL")
    cluster.settle()
    client.close()
    cluster.partition("A")
    cluster.elect("B")
    cluster.heal()
    cluster.run(200)
    assert cluster.local("A", "a") == b"1"


def test_local_reads_wait_for_the_rollback_on_a_deposed_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    """The rollback undoes one key per turn, which simulates a large one."""
    monkeypatch.setattr(applying, "ENTRIES_PER_TURN", 1)
    monkeypatch.setattr(evaluation, "UNDO_SLICE", 1)
    cluster = led_by("A")
    reader = cluster.client("A")
    assert reader.ask("READONLY") == b"OK"
    cluster.hold("A")
    keys = [f"k{number}" for number in range(20)]
    client = cluster.client("A").send(f"MSET {' 1 '.join(keys)} 1")
    cluster.settle()
    client.close()
    cluster.elect("B")
    cluster.release("A")
    while cluster["A"].raft.leading:
        assert cluster._step()
    assert cluster.local("A", "k0") == b"1"
    assert reader.ask(f"MGET {' '.join(keys)}") == [None] * 20


def test_watch_waits_for_uncommitted_writes_to_its_key() -> None:
    """Earlier changes are committed when WATCH returns, so a later read on any follower sees them."""
    cluster = led_by("A")
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET k 1")
    cluster.settle()
    client = cluster.client("A").send("WATCH k")
    other = cluster.client("A").send("WATCH other")
    cluster.settle()
    assert (client.take(), other.take()) == ([], [b"OK"])
    cluster.start_disk("B", "C")
    cluster.settle()
    assert client.take() == [b"OK"]


@pytest.mark.parametrize("at", ["A", "B"])
@pytest.mark.parametrize("read", ["DBSIZE", "KEYS *", "SCAN 0", "RANDOMKEY", "OBJECT ENCODING k", "GET k"])
def test_reads_in_transactions_and_scripts_wait_for_the_commit(read: str, at: str) -> None:
    cluster = led_by("A")
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET k 1")
    cluster.settle()
    transaction = cluster.client(at).send("MULTI", read, "EXEC")
    script = cluster.client(at).send([b"EVAL", b"return redis.call(unpack(ARGV))", b"0", *read.encode().split()])
    cluster.settle()
    assert (transaction.take(), script.take()) == ([], [])
    cluster.start_disk("B", "C")
    cluster.settle()
    assert transaction.take()[-1] == script.take() != [None]


@pytest.mark.parametrize("at", ["A", "B"])
def test_script_that_exceeds_its_time_limit_is_rolled_back(at: str) -> None:
    cluster = led_by("A")
    client = cluster.client(at)
    script = b"redis.call('SET', KEYS[1], 'half') while true do end"
    assert client.ask([b"EVAL", script, b"1", b"k"]).startswith("-ERR script aborted: it ran for more than")
    assert client.ask("GET k") is None
    assert cluster.log("A") == [("IDENTITY", ANY, ANY)]


# MULTI to EXEC in one write, as pipelines of client libraries send it

TRANSACTION = "MULTI", "SET a 1", "INCR a", "GET a", "EXEC"
REPLIES = [b"OK", b"QUEUED", b"QUEUED", b"QUEUED", [b"OK", 2, b"2"]]


@pytest.mark.parametrize("at", ["A", "B"])
def test_replies_of_a_pipelined_transaction_are_sent_together(at: str) -> None:
    cluster = led_by("A")
    client = cluster.client(at)
    cluster.hold("A>B A>C B>A C>A")
    client.send("SET before 1", *TRANSACTION, "GET a")
    cluster.settle()
    assert client.take() == []
    cluster.release("A>B A>C B>A C>A")
    cluster.settle()
    assert client.take() == [b"OK", *REPLIES, b"2"]


def test_unpipelined_transaction_gets_each_reply_immediately() -> None:
    client = led_by("A").client("A")
    assert [client.ask(request) for request in TRANSACTION] == REPLIES


def test_aborted_transaction_does_not_affect_others_in_its_pipeline() -> None:
    cluster = led_by("A")
    client = cluster.client("A").send(*TRANSACTION, "MULTI", "SET", "EXEC", "MULTI", "MULTI", "DISCARD", *TRANSACTION)
    cluster.settle()
    replies = client.take()
    assert replies[:5] == replies[-5:] == REPLIES
    assert replies[5] == b"OK"
    assert replies[6].startswith("-ERR wrong number")
    assert replies[7].startswith("-EXECABORT")
    assert replies[8:11] == [b"OK", "-ERR MULTI calls can not be nested", b"OK"]


def test_retried_transaction_sends_each_reply_once() -> None:
    cluster = led_by("A")
    cluster.hold("A")
    client = cluster.client("A").send(*TRANSACTION)
    cluster.settle()
    cluster.elect("B")
    cluster.client("B").ask("SET a 10")
    cluster.lose("A")
    cluster.heal()
    cluster.run(200)
    assert client.take() == REPLIES


def test_retried_write_before_multi_stays_outside_the_transaction() -> None:
    cluster = led_by("A")
    cluster.hold("A")
    client = cluster.client("A").send("INCR n", "MULTI", "INCR n")
    cluster.settle()
    cluster.elect("B")
    cluster.lose("A")
    cluster.heal()
    cluster.run(200)
    assert client.take() == [1, b"OK", b"QUEUED"]
    assert client.ask("EXEC") == [2]


@pytest.mark.parametrize("at", ["A", "B"])
def test_command_delayed_past_its_timeout_is_still_queued(at: str) -> None:
    """The client's unread replies cause the delay. If the command were refused, EXEC would run without it."""
    cluster = led_by("A")
    client = cluster.client(at)
    assert client.ask("MULTI") == b"OK"
    cluster.hosts[at].post(ev.CLIENT_BACKED_UP, client.id, True)
    client.send("SET a 1")
    cluster.run(5_000)
    client.send("SET b 1", "EXEC")
    cluster.hosts[at].post(ev.CLIENT_BACKED_UP, client.id, False)
    cluster.run(50)
    assert client.take() == [b"QUEUED", b"QUEUED", [b"OK", b"OK"]]


def test_command_behind_a_write_that_times_out_is_still_queued() -> None:
    cluster = led_by("A", request_timeout_ms=50)
    cluster.hold("B>A C>A")
    client = cluster.client("A").send("SET earlier 1", "SELECT 0", "MULTI")  # SELECT keeps the two batches apart.
    cluster.run(10)
    client.send("SET a 1")
    cluster.run(150)
    cluster.heal()
    cluster.run(20)
    assert client.take()[2:] == [b"OK", b"QUEUED"]
    assert client.ask("EXEC") == [b"OK"]


@pytest.mark.parametrize("at", ["A", "B"])
def test_expiry_of_a_watched_key_aborts_exec(at: str) -> None:
    """Many keys expire at the same time, so the leader has not deleted this one yet."""
    cluster = led_by("A")
    client = cluster.client(at)
    execute(client, *(f"SET k{number} mine PX 1000" for number in range(2000)))
    assert client.ask("WATCH k999") == b"OK"
    cluster.now_ms += 1000
    client.send("MULTI", "SET other 1", "EXEC")
    cluster.settle()
    assert client.take() == [b"OK", b"QUEUED", None]
    assert client.ask("GET other") is None


@pytest.mark.parametrize("at", ["A", "B"])
def test_forged_packed_transaction_is_refused(at: str) -> None:
    nested = [b"SET", b"k", b"v"]
    for _ in range(600):
        nested = pack(b"", [nested])
    client = led_by("A").client(at)
    assert client.ask(pack(b"", [[b"SET", b"k", b"v"], [ANSWERED]])).startswith("-ERR")
    assert client.ask([*pack(b"", []), b"9" * 5000, b"PING"]).startswith("-ERR")
    assert client.ask(nested).startswith("-ERR")
    assert client.ask("GET k") is None


@pytest.mark.parametrize("at", ["A", "C"])
def test_watch_makes_reads_linearizable_despite_readonly(at: str) -> None:
    cluster = led_by("A")
    client = cluster.client(at)
    client.ask("READONLY")
    client.ask("WATCH k")
    cluster.hold("A>B A>C")
    client.send("GET k")
    cluster.settle()
    assert client.take() == []
    cluster.release("A>B A>C")
    assert execute(client, "SET k 1") == [b"OK"]
    cluster.hold("A>B A>C")
    assert client.ask("GET k") == b"1"


def test_write_clears_abandoned_watches() -> None:
    cluster = led_by("A")
    client = cluster.client("A").send(*["WATCH k", "UNWATCH"] * 10, "SET k 1")
    cluster.run(50)
    assert client.take() == [b"OK"] * 21
    assert not cluster["A"].applier.evaluation.watches.of


def test_script_aborted_after_reading_its_own_write_is_answered_immediately() -> None:
    client = led_by("A").client("A")
    client.ask("CONFIG SET script_time_max_ms 70")
    reply = client.ask([b"EVAL", b"while true do redis.call('INCR', 'n') end", b"0"])
    assert reply.startswith("-ERR script aborted: it ran for more than 70 ms")


@pytest.mark.parametrize(
    ("script", "reply"),
    [
        (b"return tostring((struct.unpack('>L', string.rep('\\255', 8))))", b"1.844674407371e+19"),
        (b"local t, s = {}, string.rep('x', 1e6) for i = 1, 200 do t[i] = s end return t", "-ERR script aborted"),
        (b"error('not enough memory for the order')", "-ERR user_script:1: not enough memory for the order"),
        (b"error('quota: not enough memory')", "-ERR user_script:1: quota: not enough memory"),
        (b"return select(2, pcall(error, 'quota: not enough memory'))", b"quota: not enough memory"),
        (b"return redis.call('DEL', " + b"'k', " * 40 + b"nil)", "-ERR Lua redis lib command arguments must be"),
    ],
)
def test_script_edge_cases_get_the_expected_reply(script: bytes, reply: bytes | str) -> None:
    assert led_by("A").client("B").ask([b"EVAL", script, b"0"]).startswith(reply)


def test_key_bytes_count_toward_the_transaction_size_limit() -> None:
    client = led_by("A", "A").client("A")
    key = "k" * 64_000
    client.ask([b"SET", b"large", bytes(client.host.up.config.transaction_bytes_max // 4 - 64_000)])
    commands = ["COPY large copy REPLACE"] * 4 + [f"SET {key} 1 EX 100"] * 3
    assert str(execute(client, *commands)).startswith("-ERR the command, transaction or script writes too much data")
    assert execute(client, "EXISTS copy") == [0]


# Transactions that span several turns. Each command takes `work_ms`.


def begin_long(client: Client, *commands: str) -> None:
    client.host.work_ms = 1
    client.send("MULTI", *commands, *["GET other"] * 200, "EXEC")
    while client.host.up.services.leader.long_writes.running is None:
        assert client.host.cluster._step()


def test_long_transaction_yields_to_other_clients_and_runs_once() -> None:
    cluster = led_by("A")
    client, other = cluster.client("A"), cluster.client("A")
    client.ask("WATCH n")
    begin_long(client, "INCR n")
    other.send("PING", "GET n", "INCR n")
    while not other.replies:
        assert cluster._step()
    assert cluster["A"].services.leader.long_writes.running is not None
    cluster.run(50)
    assert (client.take()[-1][0], other.take()) == (1, [b"PONG", b"1", 2])


def test_transaction_that_exceeds_its_time_limit_is_rolled_back() -> None:
    client = led_by("A", transaction_time_max_ms=2_000).client("A")
    client.host.work_ms = 10
    assert str(execute(client, *["INCR n"] * 300)).startswith("-ERR transaction took too long")
    assert client.ask("INCR n") == 1


def test_rollback_of_a_long_transaction_with_a_flush_keeps_earlier_commits() -> None:
    cluster = led_by("A")
    cluster.client("A").send("SET kept 1")
    client = cluster.client("A")
    begin_long(client, "SET lost 1", "FLUSHALL")
    assert cluster["A"].raft.commit_seq == 1
    while cluster["A"].raft.commit_seq == 1:
        assert cluster._step()
    assert cluster["A"].services.leader.long_writes.running is not None
    cluster.partition("A")
    cluster.settle()
    client.close()
    cluster.elect("B")
    cluster.heal()
    cluster.run(200)
    assert (cluster.local("A", "kept"), cluster.local("A", "lost")) == (b"1", None)


def test_failed_large_command_in_a_transaction_rolls_back_only_itself() -> None:
    cluster = led_by("A")
    cluster.hosts["A"].work_ms = 11
    cluster.client("A").send("SET earlier 1")
    odd = "MSET " + " ".join(map(str, range(10 * ARGUMENTS_PER_SLICE + 1)))
    replies = execute(cluster.client("A"), "SET a 1", odd, "DBSIZE")
    assert replies == [b"OK", "-ERR wrong number of arguments for 'mset' command", 2]
