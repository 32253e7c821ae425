"""Tests that a forwarded command is applied once and gets its true reply when the leader's answer is lost.

In every test, A is the first leader and the client is connected to B.
"""

import pytest

from kvnode.log.record import encode
from kvnode.node import events as ev
from kvnode.node.forwarding import outcomes
from kvnode.node.protocol.forwarding import Fence, Forward, ForwardReplies
from kvnode.node.sessions.session import UNLOGGED_BYTES_MAX
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE
from kvnode.store.script_sources import sha_of
from tests.support.node.failovers import any_fault, break_replies, break_requests, crash
from tests.support.small_cluster import led_by

LARGE_MSET = [b"MSET", *(word for number in range(6 * ARGUMENTS_PER_SLICE) for word in (b"key:%d" % number, b"v"))]
LARGE_MGET = [b"MGET", b"large", *[b"none"] * 2 * ARGUMENTS_PER_SLICE]
LARGE_INCR = ["MULTI", "INCR n", LARGE_MSET, "EXEC"]
"""A transaction that the leader evaluates over several turns if its commands are slow."""


def send(cluster, *commands, lost="reply", client=None):
    """Send commands at B, and keep either the request or everything that A sends to B from arriving."""
    cluster.hold("A>B" if lost == "reply" else "B>A")
    client = (client or cluster.client("B")).send(*commands)
    cluster.settle()
    return client


def after(fault, cluster, client):
    fault(cluster)
    cluster.run(200)
    return client.take()


def rows(cluster, member="A"):
    return [
        row for record in cluster.hosts[member].records if record.outcomes for row in outcomes.decode(record.outcomes)
    ]


def step_until(cluster, condition):
    while not condition():
        assert cluster._step()


@any_fault
@pytest.mark.parametrize("lost", ["request", "reply"])
def test_a_write_is_applied_once_and_gets_its_reply(fault, lost):
    cluster = led_by("A")
    client = send(cluster, "INCR n", lost=lost)
    assert client.replies == []
    assert after(fault, cluster, client) == [1]
    cluster.heal()
    cluster.run(200)
    assert client.ask("INCR n") == 2


@any_fault
def test_replies_that_the_effects_do_not_determine_are_recovered(fault):
    cluster = led_by("A")
    cluster.client("A").ask("MSET old value text x")
    script = [b"EVAL", b"return {redis.call('INCR', 'n'), 'from Lua'}", b"0"]
    client = send(cluster, "GETDEL old", "GET n", "INCR text", "SET text y NX", script, "GET n")
    not_a_number = "-ERR value is not an integer or out of range"
    assert after(fault, cluster, client) == [b"value", None, not_a_number, None, [1, b"from Lua"], b"1"]


@any_fault
def test_a_transaction_is_applied_once(fault):
    cluster = led_by("A")
    client = cluster.client("B")
    assert client.ask("WATCH n") == b"OK"
    send(cluster, "MULTI", "INCR n", "GET n", "EXEC", client=client)
    assert after(fault, cluster, client) == [b"OK", b"QUEUED", b"QUEUED", [1, b"1"]]


@pytest.mark.parametrize("fault", [crash, break_replies])
def test_a_large_write_is_applied_once(fault):
    cluster = led_by("A")
    cluster.hosts["A"].work_ms = 11
    client = send(cluster, *LARGE_INCR)
    assert after(fault, cluster, client)[-1] == [1, b"OK"]


def test_a_settled_reply_keeps_the_modes_of_its_connection():
    cluster = led_by("A")
    client = cluster.client("B")
    client.ask("HELLO 3")
    client.ask("CLIENT REPLYSEQ ON")
    send(cluster, "HINCRBY h f 1", "HGETALL h", "INCR n", client=client)
    assert after(crash, cluster, client) == [[2, 1], [2, {b"f": b"1"}], [3, 1]]


def test_wait_counts_the_replicas_of_a_settled_write():
    cluster = led_by("A")
    client = send(cluster, "INCR n")
    assert after(crash, cluster, client) == [1]
    assert cluster["B"].sessions.clients[client.id].last_write_seq == 2


def test_a_settled_script_flush_also_clears_the_scripts_of_the_connection():
    cluster = led_by("A")
    client = cluster.client("B")
    client.ask([b"EVAL", b"return 1", b"0"])
    send(cluster, "MULTI", "SCRIPT FLUSH", [b"EVAL", b"return 2", b"0"], "EXEC", client=client)
    assert after(crash, cluster, client)[-1] == [b"OK", 2]
    assert client.ask([b"EVALSHA", sha_of(b"return 1"), b"0"]).startswith("-NOSCRIPT")
    assert client.ask([b"EVALSHA", sha_of(b"return 2"), b"0"]) == 2


def test_a_pipeline_that_survives_in_part_continues_after_its_last_logged_write():
    cluster = led_by("A", batch_bytes_max=1024)
    cluster.hold("A>B A>C")
    commands = [command for number in range(6) for command in ("INCR n", "GET n", f"SET k{number} {'x' * 600}")]
    client = cluster.client("B").send(*commands)
    cluster.settle()
    appends = cluster.links["A", "C", "data"].in_flight[cluster.hosts["C"]]
    written = cluster.hosts["A"].records
    assert len(written) > 5
    appends.clear()
    cluster.crash("A", "C")
    cluster.hosts["C"].records = written[:4]
    cluster.start("C")
    cluster.elect("C")
    cluster.run(200)
    expected = [reply for number in range(6) for reply in (number + 1, b"%d" % (number + 1), b"OK")]
    assert client.take() == expected
    assert 3 < rows(cluster, "C")[2][2] < len(commands)


def test_a_request_waits_until_a_record_of_the_next_term_is_applied():
    """A new term alone proves nothing, because its leader may still commit the old leader's records."""
    cluster = led_by("A")
    client = send(cluster, "INCR n")
    cluster.crash("A")
    cluster.hold_link(cluster.links["C", "B", "data"])
    cluster.elect("C")
    cluster.run(100)
    assert (cluster["B"].raft.leader, client.replies) == ("C", [])
    cluster.heal()
    cluster.run(100)
    assert client.take() == [1]


def test_a_request_of_the_current_term_is_not_settled_with_those_of_the_previous_one():
    cluster = led_by("A")
    cluster.hold("A")
    cluster.stop_disk("B")
    cluster.campaign("C")
    cluster.hosts["B"].turn()
    step_until(cluster, lambda: cluster.hosts["B"].ops)
    cluster.hosts["B"].run_disk_ops()
    cluster.settle()
    assert cluster["B"].raft.leader == "C"
    client = cluster.client("B").send("INCR n")
    cluster.settle()
    cluster.start_disk("B")
    cluster.run(200)
    assert client.take() == [1]
    assert client.ask("GET n") == b"1"


def test_the_outcome_is_kept_while_later_requests_come_and_go():
    cluster = led_by("A")
    cluster.hold("A>B")
    client = cluster.client("B").send("INCR n")
    cluster.settle()
    link = cluster.links["A", "B", "data"].in_flight[cluster.hosts["B"]]
    (replies,) = cluster.messages("A>B", ForwardReplies)
    assert replies.outcomes[0][2] == b":1\r\n"
    link.pop()
    cluster.release("A>B")
    other = cluster.client("B")
    for number in range(5):
        assert other.ask("INCR other") == number + 1
        cluster.run(100)
    assert after(crash, cluster, client) == [1]
    cluster.run(100)
    assert not cluster["B"].services.sender._applied


def test_a_deposed_leader_answers_its_own_clients_once_it_rejoins():
    cluster = led_by("A")
    cluster.hold("A>B")
    committed = cluster.client("A").send("INCR n")
    cluster.hold("C>A")
    cluster.settle()
    cluster.hold("A")
    lost = cluster.client("A").send("INCR n", f"SET k {'x' * 40_000}")
    cluster.settle()
    assert cluster["A"].raft.index.last_seq == 4
    cluster.elect("C")
    cluster.lose("A")
    cluster.run(1500)
    cluster.heal()
    cluster.run(200)
    assert (committed.take(), lost.take()) == ([1], [2, b"OK"])


def test_a_leader_that_restarts_to_resync_leaves_the_answer_to_the_log():
    cluster = led_by("A")
    cluster.hold("B>A C>A")
    client = cluster.client("B").send("INCR n")
    cluster.stop_disk("B", "C")
    cluster.release("B>A")
    cluster.settle()
    cluster["A"].restart.on_received(0)
    outputs = cluster["A"].current_turn.outputs
    assert not outputs.link_writes
    cluster.start_disk("B", "C")
    cluster.settle()
    assert after(crash, cluster, client) == [1]


def test_wait_after_a_write_is_retried_when_its_leader_is_deposed():
    cluster = led_by("A")
    cluster.hold("A")
    client = cluster.client("A").send("INCR n", "WAIT 1 10")
    cluster.run(50)
    cluster.elect("C")
    cluster.lose("A")
    cluster.heal()
    cluster.run(300)
    assert client.take() in ([1, 1], [1, 2])


def test_a_reply_waits_for_the_handshake_of_the_leaders_new_link():
    cluster = led_by("A")
    cluster.links["A", "B", "data"].close()
    cluster.settle()
    cluster._dial()
    link = cluster.links["A", "B", "data"]
    step_until(cluster, lambda: any(event[0] is ev.LINK_BYTES for event in cluster.hosts["B"].events))
    cluster.hold_link(link)  # B has received the hello, and its welcome is delayed.
    cluster.settle()
    assert cluster["B"].peers.can_forward_to("A")
    client = cluster.client("B").send("INCR n")
    cluster.run(5)
    assert (cluster.local("A", "n"), client.replies) == (b"1", [])
    cluster.heal()
    assert client.take() == [1]


# Fences


def test_a_fence_is_logged_once_however_often_it_is_requested():
    cluster = led_by("A")
    client = send(cluster, "INCR n", lost="request")
    cluster.stop_disk("B", "C")
    break_requests(cluster)
    cluster.run(300)
    assert client.replies == []
    cluster.start_disk("B", "C")
    cluster.run(100)
    assert client.take() == [1]
    assert cluster.log("A")[1:] == [("NOOP",), ("SET", b"n", b"1")]
    assert [row[2:] for row in rows(cluster)] == [[0, None], [1, b":1\r\n"]]


def test_a_fence_discards_the_commands_that_the_leader_has_not_run():
    cluster = led_by("A", uncommitted_bytes_max=1)
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET full 1")
    cluster.settle()
    client = cluster.client("B").send("INCR n")
    cluster.settle()
    assert len(cluster["A"].sessions.waiting) == 1
    cluster.lose("A>B")
    cluster.run(100)
    cluster.start_disk("B", "C")
    cluster.run(300)
    assert client.take() == [1]
    assert client.ask("GET n") == b"1"


def test_a_fence_discards_a_large_write_that_has_not_started():
    cluster = led_by("A", uncommitted_bytes_max=1)
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET full 1")
    cluster.settle()
    client = cluster.client("B").send(LARGE_MSET)
    cluster.settle()
    assert cluster["A"].services.leader.long_writes.queue
    cluster.lose("A>B")
    cluster.run(100)
    cluster.start_disk("B", "C")
    cluster.run(300)
    assert client.take() == [b"OK"]
    assert [entry[0] for entry in cluster.log("A")[2:]] == ["NOOP", "TX"]


def test_a_fence_waits_for_a_large_write_in_progress():
    cluster = led_by("A")
    cluster.hosts["A"].work_ms = 11
    client = cluster.client("B").send(*LARGE_INCR)
    step_until(cluster, lambda: cluster["A"].services.leader.long_writes.running)
    (request_id,) = cluster["B"].services.sender._requests
    cluster["A"].on_peer_message("B", Fence(1, request_id))
    cluster.settle()
    assert [row[2] for row in rows(cluster)] == [1, 0]
    assert [entry[0] for entry in cluster.log("A")[1:]] == ["TX", "NOOP"]
    assert after(crash, cluster, client)[-1] == [1, b"OK"]


def test_a_fence_does_not_settle_a_later_request():
    cluster = led_by("A")
    first = send(cluster, "INCR a", lost="request")
    cluster.stop_disk("B", "C")
    break_requests(cluster)
    cluster.run(100)
    cluster.hold_link(cluster.links["B", "A", "data"])
    second = cluster.client("B").send("INCR b")
    cluster.start_disk("B", "C")
    cluster.run(200)
    cluster.heal()
    cluster.run(100)
    assert (first.take(), second.take()) == ([1], [1])
    assert first.ask("MGET a b") == [b"1", b"1"]


def test_an_earlier_fence_settles_its_requests_although_the_link_broke_again():
    cluster = led_by("A")
    first = send(cluster, "INCR a", lost="request")
    cluster.stop_disk("A", "C")
    cluster.lose("B>A")
    cluster.heal()
    cluster.run(60)
    second = cluster.client("B").send("INCR b")
    cluster.settle()
    cluster.hold("A>B")
    cluster.start_disk("A", "C")
    cluster.run(60)  # The fence and the second write commit, but B does not know yet.
    cluster.partition("B>A")
    cluster.settle()
    cluster.release("A>B")
    cluster.run(60)
    assert (second.take(), cluster["B"].services.sender._requests) == ([1], {})
    cluster.lose("A>B")
    cluster.heal()
    cluster.run(100)
    assert first.take() == [1]


@pytest.mark.parametrize(("member", "offset"), [("C", 0), ("B", -1), ("B", 10**6)])
def test_only_its_own_fence_settles_a_request(member, offset):
    """The other fence may be an earlier one, or come from an earlier run of this node."""
    cluster = led_by("A")
    cluster.hold_link(cluster.links["B", "A", "data"])
    client = cluster.client("B").send("INCR n")
    cluster.settle()
    cluster.lose("A>B")
    cluster.run(10)
    (request_id,) = cluster["B"].services.sender._requests
    cluster["A"].services.batches.propose_fence(member, request_id + offset)
    cluster.hosts["A"].turn()
    cluster.run(200)
    cluster.heal()
    cluster.run(200)
    assert client.take() == [1]
    assert client.ask("GET n") == b"1"


@pytest.mark.parametrize(("receiver", "term"), [("A", 2), ("C", 1)])
def test_only_the_leader_of_its_term_logs_a_fence(receiver, term):
    cluster = led_by("A")
    cluster.inject("B", receiver, Fence(term, 7))
    cluster.run(100)
    assert cluster[receiver].raft.index.last_seq == 1


# Rollbacks on the leader


def open_batch_with(cluster, *commands):
    """Leave the commands in the leader's open batch, behind a record that cannot commit yet."""
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET first 1")
    cluster.settle()
    client = cluster.client("B").send(*commands)
    cluster.settle()
    assert cluster["A"].services.leader.evaluation.effects
    return client


def test_the_outcome_of_a_write_is_logged_after_its_request_was_dropped():
    cluster = led_by("A")
    client = open_batch_with(cluster, "INCR n")
    cluster.lose("B>A")
    cluster.start_disk("B", "C")
    cluster.run(200)
    assert client.take() == [1]
    assert client.ask("GET n") == b"1"


def test_a_write_that_was_rolled_back_leaves_no_outcome():
    cluster = led_by("A")
    client = open_batch_with(cluster, "INCR n")
    cluster.hold("A>B")
    cluster["A"].services.leader.roll_back()
    cluster.start_disk("B", "C")
    cluster.client("A").send("INCRBY n 10")
    cluster.settle()
    assert rows(cluster) == []
    assert after(crash, cluster, client) == [11]


def test_a_request_that_a_rollback_ended_does_not_resume():
    """The full disks first roll back INCR, and then requeue the DEL commands, which had no effect."""
    cluster = led_by("A")
    cluster.client("A").ask("SET k 1")
    cluster.stop_disk("B", "C")
    cluster.client("A").send("DEL k")
    other = cluster.client("A")
    cluster.settle()
    cluster.hosts["A"].work_ms = 21  # one command per turn
    client = cluster.client("B").send("DEL k", *["DEL none"] * 4, "INCR n")
    step_until(cluster, lambda: any(each.pending_replies for each in cluster["A"].sessions._remote.values()))
    other.send(f"SET k {'x' * 40_000}")
    cluster.settle()
    cluster.hosts["A"].work_ms = 0
    assert cluster["A"].services.leader.evaluation.effects == [("SET", b"n", b"1")]
    cluster.hold("A>B")
    cluster.fill_disk("B", "C")
    cluster.hosts["B"].post(ev.DISK_FULL, "No space left on device")
    cluster.start_disk("B", "C")
    cluster.run(100)
    assert cluster["A"].disk.refusal
    cluster.free_disk("B", "C")
    cluster.lose("A>B")
    cluster.release("A>B")
    cluster.hold_link(cluster.links["B", "A", "data"])
    cluster.run(1000)
    assert all(row[3] for row in rows(cluster) if row[2])
    cluster.heal()
    cluster.run(200)
    assert client.take() == [1, 0, 0, 0, 0, 1]


# Limits
def test_a_pipeline_of_writes_and_reads_needs_few_commits():
    cluster = led_by("A")
    cluster.client("A").ask(f"SET page {'x' * 5000}")
    client = cluster.client("B").send(*["INCR views", "GET page"] * 1000)
    cluster.run(100)
    assert client.take()[::2] == list(range(1, 1001))
    assert len(rows(cluster)) < 20


def test_a_delete_on_full_disks_does_not_log_a_large_read():
    cluster = led_by("A")
    cluster.client("A").ask(f"MSET a 1 b 2 page {'x' * 100_000}")
    cluster.fill_disk("A", "B", "C", reserve=10)
    for member in "CBA":
        cluster.hosts[member].post(ev.DISK_FULL, "No space left on device")
        cluster.run(100)
    assert cluster["A"].disk.refusal
    cluster.hosts["A"].reader_is_stopped = True  # A checkpoint would replace the records.
    client = cluster.client("B").send("DEL a", "GET page", "DEL b")
    cluster.run(200)
    assert client.take() == [1, b"x" * 100_000, 1]
    assert [row[3] for row in rows(cluster)] == [b":1\r\n", b":1\r\n"]


def test_replies_of_reads_after_the_last_write_are_not_logged():
    cluster = led_by("A")
    client = cluster.client("B").send("INCR n", "GET n", "INCR n", "GET n", "GET n")
    cluster.settle()
    assert client.take() == [1, b"1", 2, b"2", b"2"]
    assert [row[2:] for row in rows(cluster)] == [[3, b":1\r\n$1\r\n1\r\n:2\r\n"]]


@pytest.mark.parametrize("read", ["GET large", LARGE_MGET], ids=["GET", "MGET"])
def test_a_request_ends_instead_of_logging_large_reads(read):
    cluster = led_by("A")
    cluster.client("A").ask(f"SET large {'x' * UNLOGGED_BYTES_MAX}")
    client = cluster.client("B").send("INCR n", read, "INCR n", read, LARGE_MSET)
    cluster.run(100)
    replies = client.take()
    assert replies[::2] == [1, 2, b"OK"]
    assert replies[1] == replies[3] is not None
    assert [row[3] for row in rows(cluster)] == [b":1\r\n", b":2\r\n", b"+OK\r\n"]


def test_logged_replies_count_toward_the_batch_size():
    cluster = led_by("A", batch_bytes_max=1024)
    for number in range(4):
        cluster.client("A").ask(f"SET k{number} {'x' * 2000}")
    client = cluster.client("B").send(*(f"GETDEL k{number}" for number in range(4)))
    cluster.settle()
    assert client.take() == [b"x" * 2000] * 4
    assert [len(record.entries) for record in cluster.hosts["A"].records[-4:]] == [1, 1, 1, 1]


def test_a_reply_that_is_too_large_for_the_log_is_lost_only_with_the_leader():
    cluster = led_by("A")
    value = b"x" * outcomes.LOGGED_REPLY_BYTES_MAX
    cluster.client("A").ask([b"MSET", b"a", value, b"b", value])
    assert cluster.client("B").ask("GETDEL a") == value
    client = send(cluster, "INCR n", "GETDEL b", "INCR n")
    assert after(crash, cluster, client) == [1, f"-{outcomes.REPLY_LOST}", 2]
    assert client.ask("EXISTS b") == 0


def test_without_a_quorum_the_outcome_is_unknown_at_the_timeout():
    cluster = led_by("A")
    client = send(cluster, "INCR n")
    cluster.crash("A", "C")
    cluster.run(3900)
    assert client.replies == []
    cluster.run(200)
    assert client.take()[0].startswith("-UNKNOWN")


@pytest.mark.parametrize("junk", [b"\x01", b"\x91\x92\x01\x02", b"\xdd\xff\xff\xff\xff\x01", b"\x81\x01\x01"])
def test_malformed_outcomes_stop_no_node_and_cause_no_retry(junk):
    cluster = led_by("A")
    client = send(cluster, "INCR n")
    cluster.crash("A", "C")
    first, r = cluster.hosts["A"].records
    malformed = encode(r.prev_checksum, r.first_seq, r.term, r.time_ms, r.commit_seq, r.entries, junk)
    cluster.hosts["C"].records = [first, malformed]
    cluster.start("C")
    cluster.elect("C")
    cluster.run(200)
    assert client.take()[0].startswith("-UNKNOWN")
    assert client.ask("GET n") == b"1"


# Cluster version 1


def test_below_version_2_no_outcomes_are_requested_or_logged():
    cluster = led_by("A", cluster_version_max=1)
    send(cluster, "INCR n", lost="request")
    assert [type(message) for message in cluster.messages("B>A", Forward)] == [Forward]
    cluster.heal()
    assert (cluster.local("A", "n"), rows(cluster)) == (b"1", [])


@any_fault
def test_below_version_2_a_write_whose_reply_is_lost_is_never_resent(fault):
    cluster = led_by("A", cluster_version_max=1)
    client = send(cluster, "INCR n")
    fault(cluster)
    cluster.run(4100)
    assert client.take()[0].startswith("-UNKNOWN")
    assert client.ask("GET n") == b"1"
