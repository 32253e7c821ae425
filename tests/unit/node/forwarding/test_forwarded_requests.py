"""Safety tests: a forwarded request is valid for only one leader and term.

A refused forward has no effect, and a forward with an unknown outcome is never resent. Some tests hold the cluster at
version 1, where only the leader's reply resolves a request. test_exactly_once.py covers them at version 2.
"""

from __future__ import annotations

import pytest

from kvnode.node.peers.wire import Forward, ForwardReplies
from kvnode.raft import messages as m
from tests.support.small_cluster import Cluster, led_by


def requests(cluster: Cluster, pair: str) -> list[list[bytes]]:
    """Return the forwarded commands that are in flight."""
    return [command for f in cluster.messages(pair, Forward) for request in f.requests for command in request[5]]


def test_follower_forwards_writes_and_returns_their_replies() -> None:
    cluster = led_by("A")
    client = cluster.client("B")
    assert client.ask("SET k 1") == b"OK"
    assert client.ask("INCR k") == 2
    assert client.ask("APPEND k 5") == 2
    assert client.ask("UPD missing 1") == "-ERR no such key"
    assert client.ask("INCR k") == 26


def test_forwarded_request_goes_to_the_current_leader_with_its_term() -> None:
    cluster = led_by("A")
    cluster.elect("B")
    cluster.hold("C>B")
    cluster.client("C").send("SET k 1")
    cluster.settle()
    (forward,) = cluster.messages("C>B", Forward)
    assert forward.term == 2
    assert cluster.messages("C>A", Forward) == []


@pytest.mark.parametrize(("receiver", "term"), [("B", 1), ("B", 0), ("B", 9), ("A", 0), ("A", 2)])
def test_forwarded_request_is_refused_by_a_non_leader_or_in_another_term(receiver: str, term: int) -> None:
    cluster = led_by("A")
    cluster.hold(f"{receiver}>C")
    cluster.inject("C", receiver, Forward(term, [[77, 2, False, 0, 4000, [[b"INCR", b"n"]]]]))
    cluster.settle()
    assert cluster.messages(f"{receiver}>C", ForwardReplies) == [ForwardReplies([[77, 0, b"", 0]])]
    assert cluster["A"].raft.index.last_seq == 1


def test_leader_executes_a_forwarded_request_of_its_term() -> None:
    cluster = led_by("A")
    cluster.hold("A>C")
    cluster.inject("C", "A", Forward(1, [[77, 2, False, 0, 4000, [[b"INCR", b"n"], [b"GET", b"n"]]]]))
    cluster.settle()
    assert cluster.messages("A>C", ForwardReplies) == [ForwardReplies([[77, 2, b":1\r\n$1\r\n1\r\n", 2]])]


def test_refused_request_is_retried_once_on_the_new_leader() -> None:
    cluster = led_by("A", cluster_version_max=1)
    cluster.hold("B>A")
    client = cluster.client("B").send("INCR n")
    cluster.settle()
    cluster.elect("C")
    cluster.hold("B>C")
    cluster.run(100)
    assert requests(cluster, "B>C") == []  # A has not refused the request yet, so it may have been applied.
    cluster.release("B>A")
    cluster.run(100)
    assert requests(cluster, "B>C") == [[b"INCR", b"n"]]
    cluster.release("B>C")
    cluster.run(100)
    assert client.take() == [1]
    assert cluster.log("C") == [("LEVEL", 1), ("NOOP",), ("SET", b"n", b"1")]


def test_accepted_request_is_not_repeated_when_its_leader_is_deposed() -> None:
    cluster = led_by("A", cluster_version_max=1)
    cluster.hold("A>B")
    client = cluster.client("B").send("INCR n")
    cluster.settle()
    assert cluster.local("A", "n") == b"1"
    cluster.elect("C")
    cluster.run(100)
    assert client.replies == []
    cluster.heal()
    cluster.run(100)
    assert client.take() == [1]
    assert cluster.log("C").count(("SET", b"n", b"1")) == 1


def test_unexecuted_forwarded_commands_are_retried_or_refused_after_a_failover() -> None:
    """The old leader is responsible only for the commands that it has executed and logged."""
    cluster = led_by("A", uncommitted_bytes_max=1)
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET full 1")
    cluster.settle()
    client = cluster.client("B").send("INCR n", "INCR n", "GET n")
    cluster.settle()
    assert client.replies == []
    cluster.hold("A")
    cluster.start_disk("B", "C")
    cluster.elect("C")
    cluster.lose("A")
    cluster.heal()
    cluster.run(200)
    replies = client.take()
    assert replies == [1, 2, b"2"] or all(str(reply).startswith("-") for reply in replies)
    assert len(replies) == 3


@pytest.mark.parametrize("received", [True, False])
@pytest.mark.parametrize("broken", ["A>B", "B>A"])
def test_broken_link_gives_an_unknown_outcome_and_no_retry(broken: str, received: bool) -> None:
    cluster = led_by("A", cluster_version_max=1)
    cluster.hold("A>B" if received else "B>A")
    client = cluster.client("B").send("INCR n")
    cluster.settle()
    cluster.partition(broken)
    cluster.settle()
    (reply,) = client.take()
    assert reply.startswith("-UNKNOWN the command may or may not have been applied")
    cluster.heal()
    cluster.run(500)
    assert client.replies == []
    assert client.ask("INCR n") == (2 if received else 1) or not received


def test_broken_link_gives_forwarded_reads_clusterdown_instead_of_unknown() -> None:
    cluster = led_by("A", cluster_version_max=1)
    cluster.hold("B>A")
    client = cluster.client("B").send("INCR n", "GET n")
    cluster.settle()
    cluster.partition("B>A")
    cluster.settle()
    write, read = client.take()
    assert write.startswith("-UNKNOWN")
    assert read.startswith("-CLUSTERDOWN")


def test_later_commands_wait_for_the_pending_forwarded_request() -> None:
    cluster = led_by("A")
    cluster.hold("A>B B>A")
    client = cluster.client("B").send("INCR n", "SELECT 0", "INCR n")
    client.send("GET n", "INCR n", "KEYS *")
    cluster.settle()
    assert requests(cluster, "B>A") == [[b"INCR", b"n"]]
    assert cluster.messages("B>A", m.ReadIndexRequest) == []
    assert client.replies == []
    cluster.release("A>B B>A")
    cluster.run(50)
    assert client.take() == [1, b"OK", 2, b"2", 3, [b"n"]]


def test_pending_request_is_resolved_first_even_if_its_sender_becomes_leader() -> None:
    cluster = led_by("A", cluster_version_max=1)
    cluster.hold("B>A")
    client = cluster.client("B").send("INCR n")
    cluster.settle()
    cluster.elect("B")
    client.send("INCR n", "GET n")
    cluster.settle()
    assert cluster["B"].raft.index.last_seq == 2
    cluster.release("B>A")
    cluster.run(100)
    assert client.take() == [1, 2, b"2"]


def test_replies_to_requests_from_before_a_restart_are_not_delivered() -> None:
    cluster = led_by("A")
    cluster.stop_disk("A", "C")
    cluster.hold("B>A")
    cluster.client("B").send("INCR n")
    cluster.settle()
    (earlier,) = cluster.messages("B>A", Forward)
    cluster.release("B>A")
    cluster.settle()
    assert cluster["A"].raft.index.last_seq == 2
    cluster.crash("B")
    cluster.start("B")
    cluster.run(100)
    cluster.hold("B>A")
    client = cluster.client("B").send("SET k 1")
    cluster.settle()
    (later,) = cluster.messages("B>A", Forward)
    assert earlier.requests[0][0] != later.requests[0][0]
    cluster.hold("A>B")
    cluster.release("B>A")
    cluster.settle()
    cluster.start_disk("A", "C")
    cluster.settle()
    answered_ids = [outcome[0] for replies in cluster.messages("A>B", ForwardReplies) for outcome in replies.outcomes]
    assert answered_ids == [later.requests[0][0]]
    cluster.release("A>B")
    cluster.settle()
    assert client.take() == [b"OK"]
    assert cluster.client("A").ask("GET n") == b"1"


def test_reply_from_another_member_is_ignored() -> None:
    cluster = led_by("A")
    cluster.hold("B>A")
    client = cluster.client("B").send("INCR n")
    cluster.settle()
    request_id = cluster.messages("B>A", Forward)[0].requests[0][0]
    cluster.inject("C", "B", ForwardReplies([[request_id, 1, b":99\r\n", 0]]))
    cluster.settle()
    assert client.replies == []
    cluster.release("B>A")
    cluster.settle()
    assert client.take() == [1]


def test_unlogged_forwarded_request_is_dropped_when_its_link_closes() -> None:
    """The follower has already replied -UNKNOWN, so the leader is free to drop the write."""
    cluster = led_by("A", cluster_version_max=1, uncommitted_bytes_max=1)
    cluster.stop_disk("B", "C")
    cluster.client("A").send("SET full 1")
    cluster.settle()
    client = cluster.client("B").send("INCR n")
    cluster.settle()
    assert len(cluster["A"].sessions.waiting) == 1
    cluster.lose("B>A")
    cluster.settle()
    assert client.take()[0].startswith("-UNKNOWN")
    assert len(cluster["A"].sessions.waiting) == 0
    cluster.start_disk("B", "C")
    cluster.run(200)
    assert cluster["A"].raft.index.last_seq == 2


def test_follower_does_not_forward_while_the_reply_channel_is_down() -> None:
    """Replies use the channel that the leader dials. Waiting for it avoids an unknown outcome."""
    cluster = led_by("A")
    cluster.partition("A>B")
    cluster.settle()
    client = cluster.client("B").send("INCR n")
    cluster.settle()
    assert requests(cluster, "B>A") == []
    assert client.replies == []
    cluster.heal()
    cluster.run(100)
    assert client.take() == [1]


def test_requests_of_a_turn_in_which_the_leader_changes_go_to_the_new_one() -> None:
    cluster = led_by("A")
    client = cluster.client("B").send("INCR n")
    cluster.inject("C", "B", m.Heartbeat(2, 0, 0, False, 0))
    cluster.elect("C")
    cluster.run(200)
    assert client.take() == [1]
    assert cluster.log("C").count(("SET", b"n", b"1")) == 1


def test_forwarded_request_fails_only_when_its_own_channel_closes() -> None:
    """A killed leader's connections close one at a time.

    If the request failed at the first close, the client's next command would be sent on another dead connection.
    """
    cluster = led_by("A", cluster_version_max=1)
    cluster.hold("B>A")
    client = cluster.client("B").send("SET k 1")
    cluster.settle()
    cluster.links["A", "B", "control"].close()
    cluster.hosts["B"].turn()
    assert client.replies == []
    cluster.links["B", "A", "data"].close()
    cluster.hosts["B"].turn()
    assert client.take()[0].startswith("-UNKNOWN")


def test_commands_behind_a_forwarded_request_are_batched_into_the_next_one():
    cluster = led_by("A")
    client = cluster.client("B")
    cluster.hold("A>B")
    for _ in range(10):
        client.send("INCR n")
        cluster.settle()
    records = len(cluster.hosts["A"].records)
    cluster.release("A>B")
    cluster.settle()
    assert client.take() == list(range(1, 11))
    assert len(cluster.hosts["A"].records) == records + 1
    assert cluster["B"].sessions.clients[client.id].input.queued_bytes == 0
