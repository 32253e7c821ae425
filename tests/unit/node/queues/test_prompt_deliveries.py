"""Tests that a delivery waits for no needless record or timer. A is the first leader, and `ask` takes no time."""

import pytest

from kvnode.node.peers.commit_notices import COMMITS_WANTED_MS
from kvnode.node.protocol.peers import CommitsWanted
from tests.support.small_cluster import led_by


def waiting(cluster, node, *commands):
    client = cluster.client(node).send(*commands)
    cluster.settle()
    client.take()
    return client


def records(cluster):
    return len(cluster.hosts["A"].records)


@pytest.mark.parametrize("redeliver_keys", ["", "*"])
@pytest.mark.parametrize(("node", "count"), [("A", 1), ("B", 2)])
def test_the_records_of_a_push_and_its_pop(node, count, redeliver_keys):
    cluster = led_by("A", redeliver_keys=redeliver_keys)
    pusher = waiting(cluster, "C", "SELECT 1", "XGROUP CREATE s g 0 MKSTREAM")
    for command, push in [
        ("BLPOP k 0", "RPUSH k a"),
        ("BLMOVE k done LEFT RIGHT 0", "RPUSH k a"),
        ("BLMPOP 0 1 k LEFT COUNT 2", "RPUSH k a b"),
        ("BZPOPMIN k 0", "ZADD k 1 a"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s * f v"),
    ]:
        client = waiting(cluster, node, "SELECT 1", command)
        before = records(cluster)
        pusher.ask(push)
        assert ([type(reply) in (list, bytes) for reply in client.take()], records(cluster) - before) == ([True], count)
    assert pusher.ask("HLEN kvnode:receipts") == (4 if redeliver_keys else 0)


def test_the_pushes_of_one_batch_serve_the_waiters_in_order_and_through_a_move():
    cluster = led_by("A")
    commands = "BLPOP k 0", "BLMOVE k next LEFT LEFT 0", "BLPOP next 0", "BLPOP k 0"
    clients = [waiting(cluster, "A", command) for command in commands]
    cluster.hold("A")
    for command in ("SET in flight", "RPUSH k a", "RPUSH k b"):
        waiting(cluster, "A", command)
    before = records(cluster)
    cluster.heal()
    assert [client.take() for client in clients] == [[[b"k", b"a"]], [b"b"], [[b"next", b"b"]], []]
    assert records(cluster) == before + 1


def test_a_waiter_whose_empty_attempt_is_unconfirmed_is_not_overtaken():
    cluster = led_by("A")
    first, second = waiting(cluster, "A", "BLPOP k 0"), waiting(cluster, "A", "BLPOP k 0")
    cluster.hold("A")
    waiters = cluster["A"].services.waiters
    waiters._wake(waiters._waiters[first.id])
    cluster.hosts["A"].turn()
    waiting(cluster, "A", "RPUSH k a")
    cluster.heal()
    assert (first.take(), second.take()) == ([[b"k", b"a"]], [])


@pytest.mark.parametrize("is_logged", [False, True])
def test_a_push_that_is_rolled_back_reaches_no_waiter(is_logged):
    cluster = led_by("A")
    clients = [waiting(cluster, "A", command) for command in ("BLPOP k 0", "BLPOP k 0", "XREAD BLOCK 0 STREAMS s 0")]
    cluster.partition("A")
    if not is_logged:
        waiting(cluster, "A", "SET in flight")
    waiting(cluster, "A", "RPUSH k lost lost", "XADD s 1-1 f lost").close()
    cluster.elect("C")
    cluster.heal()
    cluster.run(200)
    assert [client.take() for client in clients] == [[], [], []]
    waiting(cluster, "C", "RPUSH k a", "XADD s 1-1 f v")
    assert [client.take() for client in clients] == [[[b"k", b"a"]], [], [[[b"s", [[b"1-1", [b"f", b"v"]]]]]]]


def test_a_pause_right_after_the_push_holds_the_pop_of_a_follower():
    cluster = led_by("A")
    client = waiting(cluster, "B", "BLPOP k 0")
    cluster.client("A").send("RPUSH k a")
    admin = waiting(cluster, "A", "CLIENT PAUSE 100 WRITE")
    assert (client.take(), admin.ask("LLEN k")) == ([], 1)
    cluster.run(200)
    assert client.take() == [[b"k", b"a"]]


@pytest.mark.parametrize(
    ("command", "writes"),
    [
        ("SUBSCRIBE c", ["MULTI", "SET k v", "PUBLISH c m", "EXEC"]),
        ("PSUBSCRIBE c*", ["PUBLISH c m"]),
        ("SSUBSCRIBE c", ["SPUBLISH c m"]),
        ("XREAD BLOCK 0 STREAMS s $", ["XADD s * f v"]),
    ],
)
def test_a_follower_asks_only_for_commits_that_its_clients_wait_for(command, writes):
    cluster = led_by("A")
    client = waiting(cluster, "B", command)
    for _ in range(2):
        waiting(cluster, "A", "SET other v", "SPUBLISH other m")
        assert cluster["B"].raft.commit_seq < cluster["A"].raft.commit_seq
        waiting(cluster, "A", *writes)
        assert len(client.take()) == 1
        client = waiting(cluster, "B", command)
        cluster.run(COMMITS_WANTED_MS + 5)


def test_an_older_cluster_delivers_after_the_timer():
    cluster = led_by("A", cluster_version_max=2)
    cluster["A"]._message_handlers[CommitsWanted] = lambda *_: pytest.fail("an older release cannot decode this")
    clients = [waiting(cluster, "B", command) for command in ("BLPOP k 0", "SUBSCRIBE c")]
    waiting(cluster, "A", "RPUSH k a", "PUBLISH c m")
    cluster.run(10)
    assert [client.take() for client in clients] == [[[b"k", b"a"]], [[b"message", b"c", b"m"]]]
