"""Tests blocking commands on an in-process cluster. A is the first leader."""

import pytest

from kvnode.node import events as ev
from kvnode.node.protocol.forwarding import Forward
from kvnode.node.queues import waiters
from tests.support.node.failovers import any_fault
from tests.support.small_cluster import _encode, led_by

any_node = pytest.mark.parametrize("node", "AB")
TIMEOUT_MS = 4_000  # the default of request_timeout_ms


def blocked(cluster, node, *commands):
    client = cluster.client(node).send(*commands)
    cluster.settle()
    assert client.replies == []
    return client


def write(cluster, command, node="A"):
    reply = cluster.client(node).ask(command)
    cluster.run(60)  # Let the followers learn of the commit.
    return reply


def blocked_clients(cluster, node):
    return int(cluster.client(node).ask("INFO clients").split(b"blocked_clients:")[1].split()[0])


def end_input(client):
    client.host.post(ev.CLIENT_EOF, client.id)


def is_empty(cluster, node):
    """Whether the node holds nothing for its former waiters."""
    state = cluster[node].services.waiters
    return not (state.count or state._queues or cluster[node].sessions._attempts or blocked_clients(cluster, node))


@any_node
@pytest.mark.parametrize(
    ("command", "push", "reply"),
    [
        ("BLPOP other k 0", "RPUSH k a b", [b"k", b"a"]),
        ("BRPOP k 0", "RPUSH k a b", [b"k", b"b"]),
        ("BLMOVE k done LEFT RIGHT 0", "RPUSH k a b", b"a"),
        ("BRPOPLPUSH k done 0", "RPUSH k a b", b"b"),
        ("BLMPOP 0 2 other k LEFT COUNT 5", "RPUSH k a b", [b"k", [b"a", b"b"]]),
        ("BZPOPMIN k 0", "ZADD k 1 a 2 b", [b"k", b"a", b"1"]),
        ("BZPOPMAX k 0", "ZADD k 1 a 2 b", [b"k", b"b", b"2"]),
        ("BZMPOP 0 1 k MIN", "ZADD k 1 a 2 b", [b"k", [[b"a", b"1"]]]),
        ("XREAD BLOCK 0 STREAMS k $", "XADD k 1-1 f v", [[b"k", [[b"1-1", [b"f", b"v"]]]]]),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s 1-1 f v", [[b"s", [[b"1-1", [b"f", b"v"]]]]]),
    ],
)
def test_a_write_at_another_node_wakes_the_waiter(node, command, push, reply):
    cluster = led_by("A")
    write(cluster, "XGROUP CREATE s g 0 MKSTREAM")
    client = blocked(cluster, node, command)
    assert blocked_clients(cluster, node) == 1
    assert b" flags=b " in cluster.client(node).ask(f"CLIENT LIST ID {client.id}")
    write(cluster, push, "C")
    assert client.take() == [reply]
    assert is_empty(cluster, node)


@any_node
def test_the_oldest_waiters_are_woken_one_per_element(node):
    cluster = led_by("A")
    clients = [blocked(cluster, node, "BLPOP k 0") for _ in range(5)]
    write(cluster, "RPUSH k a b")
    assert [client.take() for client in clients] == [[[b"k", b"a"]], [[b"k", b"b"]], [], [], []]
    assert blocked_clients(cluster, node) == 3


def test_a_push_starts_few_attempts_however_many_clients_wait():
    cluster = led_by("A")
    for _ in range(50):
        blocked(cluster, "B", "BLPOP k 0")
    cluster.hold_link(cluster.links["B", "A", "data"])
    write(cluster, "RPUSH k a")
    assert sum(len(message.requests) for message in cluster.messages("B>A", Forward)) == 1


@any_node
def test_a_waiter_times_out_on_time(node):
    cluster = led_by("A")
    client = blocked(cluster, node, "BLPOP k 0.02", "PING")
    cluster.run(19)
    assert client.take() == []
    cluster.run(2)
    assert client.take() == [None, b"PONG"]
    assert is_empty(cluster, node)


def test_timers_of_served_waiters_do_not_pile_up(monkeypatch):
    monkeypatch.setattr(waiters, "STALE_TIMERS_MAX", 3)
    cluster = led_by("A")
    patient, worker = blocked(cluster, "A", "BLPOP other 1"), cluster.client("A")
    for _ in range(20):
        worker.ask("RPUSH k a")
        worker.ask("BLPOP k 1000")
    assert len(cluster["A"].services.waiters._timers) < 10
    cluster.run(1_001)
    assert patient.take() == [None]


def test_a_change_during_an_empty_attempt_causes_another():
    cluster = led_by("A")
    replies = cluster.links["A", "B", "data"]
    cluster.hold_link(replies)
    client = cluster.client("B").send("BLPOP k 0")
    cluster.settle()
    empty_reply = replies.in_flight[cluster.hosts["B"]].pop()
    cluster.release_link(replies)
    write(cluster, "RPUSH k a")
    assert client.take() == []
    replies.in_flight[cluster.hosts["B"]].append(empty_reply)
    cluster.run(60)
    assert client.take() == [[b"k", b"a"]]


def test_a_waiter_does_not_time_out_during_an_attempt():
    cluster = led_by("A")
    client = blocked(cluster, "B", "BLPOP k 0.1")
    requests = cluster.links["B", "A", "data"]
    cluster.hold_link(requests)
    write(cluster, "RPUSH k a")
    cluster.run(100)
    assert client.take() == []
    cluster.release_link(requests)
    cluster.run(10)
    assert client.take() == [[b"k", b"a"]]


@any_node
def test_a_waiter_that_takes_another_key_passes_its_wake_up_on(node):
    cluster = led_by("A")
    both, second = blocked(cluster, node, "BLPOP a b 0"), blocked(cluster, node, "BLPOP b 0")
    write(cluster, [b"EVAL", b"redis.call('RPUSH', 'a', 1) redis.call('RPUSH', 'b', 2)", b"0"])
    assert (both.take(), second.take()) == ([[b"a", b"1"]], [[b"b", b"2"]])


@any_node
@pytest.mark.parametrize("disconnect", [end_input, lambda client: client.close()])
def test_a_disconnected_client_takes_nothing(node, disconnect):
    cluster = led_by("A")
    gone, next_ = blocked(cluster, node, "BLPOP k 0", "SET later 1"), blocked(cluster, node, "BLPOP k 0")
    disconnect(gone)
    write(cluster, "RPUSH k a b")
    assert gone.is_closed
    assert (gone.take(), next_.take()) == ([], [[b"k", b"a"]])
    assert (write(cluster, "LRANGE k 0 -1"), write(cluster, "GET later")) == ([b"b"], None)
    assert is_empty(cluster, node)


def test_a_protocol_error_behind_a_waiter_drops_all_queued_commands():
    cluster = led_by("A")
    client = blocked(cluster, "A", "BLPOP k 0", "SET a 1")
    client.send_bytes(b"PING\r\nINCR b\r\n*x\r\n")
    cluster.settle()
    assert (client.take(), client.is_closed) == ([], True)
    assert write(cluster, "DBSIZE") == 0


def test_no_pop_starts_after_the_end_of_input():
    cluster = led_by("A")
    write(cluster, "RPUSH k a")
    client = cluster.client("B").send("SET x 1", "BLPOP k 0")
    end_input(client)
    cluster.settle()
    assert (client.take(), client.is_closed) == ([b"OK"], True)
    assert write(cluster, "LLEN k") == 1


def test_an_attempt_that_waits_for_a_leader_is_dropped_with_its_client():
    cluster = led_by("A")
    write(cluster, "RPUSH k a")
    cluster.crash("A")
    client = blocked(cluster, "B", "BLPOP k 0")
    client.close()
    cluster.elect("C")
    cluster.run(100)
    assert write(cluster, "LLEN k", "C") == 1
    assert is_empty(cluster, "B")


@any_fault
def test_a_pop_whose_reply_is_lost_with_the_leader_is_delivered_once(fault):
    cluster = led_by("A")
    write(cluster, "RPUSH k a b")
    cluster.hold("A>B")
    client = blocked(cluster, "B", "BLPOP k 0")
    fault(cluster)
    cluster.run(500)
    assert client.take() == [[b"k", b"a"]]
    assert client.ask("LRANGE k 0 -1") == [b"b"]


@any_node
def test_a_waiter_and_the_commands_behind_it_survive_a_leader_change_and_a_long_wait(node):
    cluster = led_by("A")
    client = blocked(cluster, node, "BLPOP k 0", "INCR n")
    cluster.elect("C")
    cluster.run(2 * TIMEOUT_MS)
    write(cluster, "RPUSH k a", "C")
    assert client.take() == [[b"k", b"a"], 1]


def test_a_pop_that_is_rolled_back_wakes_the_waiter():
    """The former leader sees an empty list when it applies the push, because it has evaluated a pop already."""
    cluster = led_by("A")
    client = blocked(cluster, "A", "BLPOP k 0")
    cluster.hold("B>A C>A")
    cluster.client("A").send("RPUSH k a")
    cluster.settle()
    cluster.hold("A>B A>C")
    popper = cluster.client("A").send("LPOP k")
    cluster.settle()
    cluster.release("B>A C>A")
    cluster.settle()
    popper.close()
    cluster.lose("A")
    cluster.elect("C")
    cluster.heal()
    cluster.run(500)
    assert client.take() == [[b"k", b"a"]]


def test_a_node_without_a_leader_closes_its_waiters():
    cluster = led_by("A")
    client = blocked(cluster, "B", "BLPOP k 0")
    cluster.partition("B")
    cluster.run(TIMEOUT_MS - 100)
    assert not client.is_closed
    cluster.run(300)
    assert (client.take(), client.is_closed) == ([], True)
    late = blocked(cluster, "B", "BLPOP k 0")
    cluster.run(TIMEOUT_MS + 200)
    assert (late.take(), late.is_closed) == ([], True)
    assert is_empty(cluster, "B")


def test_a_graceful_stop_delivers_the_pop_in_flight_and_closes_the_other_waiters():
    cluster = led_by("A")
    first, second = blocked(cluster, "B", "BLPOP k 0"), blocked(cluster, "B", "BLPOP other 0")
    requests = cluster.links["B", "A", "data"]
    cluster.hold_link(requests)
    write(cluster, "RPUSH k a")
    cluster.hosts["B"].post(ev.SHUTDOWN)
    cluster.run(300)
    assert (second.take(), second.is_closed, cluster["B"].is_drained) == ([], True, False)
    cluster.release_link(requests)
    cluster.run(10)
    assert (first.take(), first.is_closed) == ([[b"k", b"a"]], True)


@any_node
def test_client_unblock(node):
    cluster = led_by("A")
    first, second, admin = (
        blocked(cluster, node, "BLPOP k 0"),
        blocked(cluster, node, "BLPOP k 0"),
        cluster.client(node),
    )
    assert [admin.ask(f"CLIENT UNBLOCK {id}") for id in (first.id, first.id, admin.id)] == [1, 0, 0]
    assert admin.ask(f"CLIENT UNBLOCK {second.id} NOW").startswith("-ERR CLIENT UNBLOCK reason")
    assert admin.ask(f"CLIENT UNBLOCK {second.id} error") == 1
    assert (first.take(), second.take()) == ([None], ["-UNBLOCKED client unblocked via CLIENT UNBLOCK"])
    killed = blocked(cluster, node, "BLPOP k 0")
    assert admin.ask(f"CLIENT KILL ID {killed.id}") == 1
    assert killed.is_closed
    assert is_empty(cluster, node)


@any_node
def test_commands_around_a_blocking_one_keep_their_order(node):
    cluster = led_by("A")
    client = cluster.client(node).send("RPUSH k a", "BLPOP k 0", "LLEN k", "BLPOP k 0", "XREAD STREAMS s 0", "INCR n")
    cluster.settle()
    assert client.take() == [1, [b"k", b"a"], 0]
    write(cluster, "RPUSH k b")
    assert client.take() == [[b"k", b"b"], None, 1]


@any_node
def test_nothing_blocks_in_a_transaction_or_script_or_with_invalid_arguments(node):
    cluster = led_by("A")
    client = cluster.client(node).send(
        "MULTI", "BLPOP k 0", "EXEC", [b"EVAL", b"return redis.call('BLPOP','k',0)", b"0"]
    )
    client.send("BLPOP k -1", "SET k v", "BLPOP k 0")
    cluster.settle()
    *replies, wrong_type = client.take()
    assert replies == [b"OK", b"QUEUED", [None], None, "-ERR timeout is negative", b"OK"]
    assert wrong_type.startswith("-WRONGTYPE")


@any_node
def test_a_waiter_sees_only_its_database_and_its_type(node):
    cluster = led_by("A")
    client, writer = cluster.client(node), cluster.client("C")
    assert client.ask("SELECT 1") == b"OK"
    client.send("BLPOP k 0")
    writer.send("RPUSH k zero", "SELECT 1", "SET k string", "DEL k", "RPUSH source one")
    cluster.run(60)
    assert client.take() == []
    writer.send("RENAME source k")
    cluster.run(60)
    assert client.take() == [[b"k", b"one"]]


@any_node
def test_xread_resolves_the_last_id_once_and_wakes_all_readers(node):
    cluster = led_by("A")
    write(cluster, "XADD s 1-0 f old")
    clients = [blocked(cluster, node, "XREAD BLOCK 0 STREAMS s $") for _ in range(3)]
    cluster.elect("C")
    cluster.client("C").send("XADD s 2-0 f a", "XADD s 3-0 f b")
    cluster.run(100)
    entries = [[b"2-0", [b"f", b"a"]], [b"3-0", [b"f", b"b"]]]
    assert [client.take() for client in clients] == [[[[b"s", entries]]]] * 3


@any_node
@pytest.mark.parametrize("command", ["XGROUP DESTROY s g", "DEL s", "FLUSHALL"])
def test_a_group_reader_gets_an_error_when_its_group_is_deleted(node, command):
    cluster = led_by("A")
    write(cluster, "XGROUP CREATE s g 0 MKSTREAM")
    client = blocked(cluster, node, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >")
    write(cluster, command)
    assert client.take()[0].startswith("-NOGROUP")


@any_node
def test_reply_modes_apply_to_the_waiter(node):
    cluster = led_by("A")
    client = cluster.client(node).send(
        "CLIENT REPLY SKIP", "BLPOP k 0", "CLIENT REPLYSEQ ON", "BLPOP k 0", "BLPOP k 0.1"
    )
    cluster.settle()
    write(cluster, "RPUSH k a b")
    cluster.run(100)
    (_, ok), (pop_seq, popped), (null_seq, null) = client.take()
    assert (ok, popped, null) == (b"OK", [b"k", b"b"], None)
    assert pop_seq == null_seq == cluster["A"].raft.commit_seq


def fill_disks(cluster):
    cluster.fill_disk("A", "B", "C", reserve=10)
    for node in "CBA":
        cluster.hosts[node].post(ev.DISK_FULL, "No space left on device")
    cluster.run(300)


def test_refused_waiter_does_not_block_the_next():
    cluster = led_by("A", redeliver_exempt_keys="k")
    mover, popper = blocked(cluster, "B", "BLMOVE k done LEFT LEFT 0"), blocked(cluster, "B", "BLPOP k 0")
    cluster.hold_link(cluster.links["B", "A", "data"])
    write(cluster, "RPUSH k a")
    fill_disks(cluster)
    cluster.heal()
    cluster.run(1_000)
    assert (mover.take(), popper.take()) == ([], [[b"k", b"a"]])


def test_a_follower_with_a_full_disk_closes_its_waiters_and_subscribers():
    cluster = led_by("A")
    waiter, subscriber = blocked(cluster, "B", "BLPOP k 0"), cluster.client("B").send("SUBSCRIBE c")
    cluster.fill_disk("B")
    write(cluster, "SET other 1")
    cluster.run(TIMEOUT_MS + 200)
    assert (waiter.is_closed, subscriber.is_closed) == (True, True)


def test_a_long_pop_is_refused_at_once_on_a_full_disk():
    cluster = led_by("A", redeliver_exempt_keys="k")
    write(cluster, [b"RPUSH", b"k", *[b"x"] * 5_000])
    fill_disks(cluster)
    (leader,) = cluster.leaders
    assert cluster.client(leader).ask("LPOP k 3000").startswith("-MISCONF")
    assert cluster.client(leader).ask("LPOP k 2") == [b"x", b"x"]


def test_a_queued_long_pop_is_dropped_with_its_client():
    cluster = led_by("A")
    write(cluster, [b"RPUSH", b"k", *[b"x"] * 3_000])
    cluster.hosts["A"].post(ev.CLIENT_BYTES, cluster.client("A").id, _encode([b"RPUSH", b"big", *[b"x"] * 3_000]))
    client = cluster.client("A").send("BLMPOP 0 1 k LEFT COUNT 3000")
    leader = cluster["A"].services.leader
    while not any(pending.session.id == 0 for pending in leader.long_writes.queue):
        cluster.hosts["A"].turn()
    client.close()
    cluster.run(100)
    assert write(cluster, "LLEN k") == 3_000
    assert is_empty(cluster, "A")


@pytest.mark.parametrize("words", [("BLPOP", "", "0"), ("BLMPOP", "0 10001", "LEFT"), ("BZPOPMIN", "", "0")])
def test_too_many_keys_are_refused(words):
    name, before, after = words
    reply = led_by("A").client("A").ask(f"{name} {before} {'k ' * 10_001} {after}")
    assert reply == "-ERR too many keys (10001, the limit is 10000)"
