"""CLIENT PAUSE and CLIENT UNPAUSE, which apply to the whole cluster."""

from random import Random

import pytest

from kvnode.node import events as ev
from tests.support.forms import size
from tests.support.info_fields import parse_info
from tests.support.small_cluster import led_by

at_leader_and_follower = pytest.mark.parametrize("node", "AB")


def ask(cluster, request, node="A"):
    return cluster.client(node).wait_for(request)


def paused(arguments="60000 WRITE"):
    cluster = led_by("A")
    assert ask(cluster, f"CLIENT PAUSE {arguments}") == b"OK"
    return cluster


@at_leader_and_follower
def test_writes_of_all_nodes_wait_beyond_the_request_timeout_without_an_election(node):
    cluster = led_by("A")
    term = cluster["A"].raft.term
    admin = cluster.client(node).send("INCR own", "CLIENT PAUSE 9000 WRITE", "INCR own")
    cluster.run_until(lambda: len(admin.replies) >= 2)
    clients = [cluster.client(id).send(f"GET {id}", f"INCR {id}", f"GET {id}", f"INCR {id}") for id in "ABC"]
    cluster.run(8900)
    assert [client.take() for client in (admin, *clients)] == [[1, b"OK"], [None], [None], [None]]
    cluster.run(300)
    assert [client.take() for client in (admin, *clients)] == [[2]] + [[1, b"1", 2]] * 3
    assert {cluster[id].raft.term for id in "ABC"} == {term}


@at_leader_and_follower
@pytest.mark.parametrize("mode", ["WRITE", "ALL"])
def test_the_mode_decides_which_commands_wait(node, mode):
    cluster = paused(f"60000 {mode}")
    writes = ["DEL a", "PUBLISH c m", "EVAL return 0", "MULTI,GET a,SET a 1,EXEC", "BLPOP jobs 0.01", "FLUSHALL"]
    reads = ["GET a", "KEYS *", "EVAL_RO return 0", "WATCH w,MULTI,GET a,EXEC"]
    others = ["PING", "INFO", "DBSIZE", "SENTINEL MASTERS", "SUBSCRIBE news", "SAVE", "NONSENSE"]
    clients = {each: cluster.client(node).send(*each.split(",")) for each in writes + reads + others}

    def waiting():
        cluster.run(400)
        return [each for each, client in clients.items() if len(client.replies) <= each.count(",")]

    assert waiting() == (writes if mode == "WRITE" else writes + reads)
    assert ask(cluster, "CLIENT UNPAUSE", "C") == b"OK"
    assert waiting() == []


def test_a_follower_that_has_not_heard_of_the_pause_can_neither_write_nor_read():
    cluster = led_by("A")
    cluster.hold("A>B")
    ask(cluster, "CLIENT PAUSE 5000")
    writer, reader = cluster.client("B").send("INCR a"), cluster.client("B").send("GET b")
    cluster.run(200)
    cluster.release("A>B")
    cluster.run(4600)
    assert (cluster.local("A", "a"), writer.replies, reader.replies) == (None, [], [])
    cluster.run(400)
    assert (writer.replies, reader.replies) == ([1], [None])


def test_a_large_write_that_is_queued_behind_the_pause_waits():
    cluster = led_by("A")
    cluster.client("A").send("CLIENT PAUSE 500 WRITE")
    writer = cluster.client("A").send("MSET" + " a 1" * 1500)
    cluster.run(400)
    assert cluster.local("A", "a") is None
    cluster.run(200)
    assert writer.replies == [b"OK"]


def test_a_pause_survives_a_failover_and_restarts():
    cluster = paused()
    ask(cluster, "SAVE")
    cluster.run(200)
    client = cluster.client("B").send("INCR a")
    cluster.crash("A", "C")
    cluster.start("A", "C")
    late = cluster.client("A").send("INCR b")
    cluster.run(6000)
    assert client.replies == late.replies == []
    ask(cluster, "CLIENT UNPAUSE")
    cluster.run(300)
    assert client.replies == late.replies == [1]


@at_leader_and_follower
def test_the_write_of_a_client_that_gives_up_is_dropped(node):
    cluster = paused("1000 WRITE")
    client = cluster.client(node).send("INCR a")
    cluster.run(cluster["A"].sessions.client_pause.left_ms() - 2)
    client.host.post_from_client(ev.CLIENT_EOF, client.id)
    cluster.run(300)
    assert client.is_closed
    assert ask(cluster, "GET a") is None


@at_leader_and_follower
def test_a_delivered_job_does_not_return_and_a_blocked_worker_keeps_waiting(node):
    cluster = led_by("A")
    ask(cluster, "RPUSH queue:a first")
    assert ask(cluster, "BRPOP queue:a 0", node) == [b"queue:a", b"first"]
    worker = cluster.client(node).send("BRPOP queue:a 0")
    cluster.run(10)
    ask(cluster, "CLIENT PAUSE 11000")
    assert ask(cluster, "RPUSH queue:a second") == 1
    cluster.run(300)
    assert worker.replies == [[b"queue:a", b"second"]]


def test_a_node_without_a_leader_refuses_delayed_writes():
    cluster = paused()
    cluster.run(200)
    cluster.crash("A", "C")
    assert ask(cluster, "INCR a", "B").endswith("the command was not applied")


@at_leader_and_follower
def test_a_pause_does_not_delay_a_shutdown(node):
    cluster = paused()
    client = cluster.client(node).send("INCR a", "INCR a")
    cluster.run(200)
    cluster.hosts[node].post(ev.SHUTDOWN)
    cluster.run_until(lambda: cluster[node].is_drained, 1000)
    assert client.replies == ["-CLUSTERDOWN this node is shutting down; the command was not applied"] * 2


def test_the_later_end_and_the_stricter_mode_apply():
    cluster = paused("1000 ALL")

    def state():
        fields = parse_info(ask(cluster, "INFO clients"))
        return fields["paused_actions"], round(int(fields["paused_timeout_milliseconds"]), -2)

    ask(cluster, "CLIENT PAUSE 10 WRITE")
    assert state() == ("all", 1000)
    cluster.run(1000)
    assert state() == ("none", 0)
    ask(cluster, "CLIENT PAUSE 500 write")
    assert state() == ("write", 500)
    assert cluster["A"].status.why_no_writes().startswith("CLIENT PAUSE delays writes for another 0.5 s")


def test_invalid_arguments_get_the_errors_of_redis(redis):
    cluster = led_by("A")
    for arguments in ("", "soon", "1.5", "-1", "1 READ", "1 ALL more"):
        request = f"client pause {arguments}".strip()
        assert ask(cluster, request, "B") == redis.run(*request.split()).decode().strip()


def test_a_pause_needs_cluster_version_3():
    assert "needs cluster version 3" in ask(led_by("A", cluster_version_max=2), "CLIENT PAUSE 100", "B")


@pytest.mark.parametrize("seed", range(size(2, 5, long=40)))
def test_each_write_runs_once_and_none_during_a_pause_while_leaders_change(seed):
    random, cluster = Random(seed), led_by("A")
    cluster.slow_disk(2, *"ABC")
    clients = [cluster.client(id) for id in "ABCABC"]
    writes = ["INCR n"], ["GET n", "INCR n"], ["MULTI", "INCR n", "EXEC"], ["EVAL redis.call('incr','n') 0"]
    sent = requests = 0

    def work():
        nonlocal sent, requests
        for _ in range(10):
            cluster.run(random.choice((0, 1, 3, 60)))
            write = random.choice(writes)
            random.choice(clients).send(*write)
            sent, requests = sent + 1, requests + len(write)
        if random.random() < 0.5 and not cluster[candidate := random.choice("ABC")].raft.leading:
            cluster.campaign(candidate)

    for _ in range(4):
        work()
        assert ask(cluster, "CLIENT PAUSE 60000 WRITE", random.choice("ABC")) == b"OK"
        before = ask(cluster, "GET n")
        work()
        cluster.run(random.choice((100, 4500)))
        assert ask(cluster, "GET n") == before
        assert ask(cluster, "CLIENT UNPAUSE", random.choice("ABC")) == b"OK"
    cluster.run_until(lambda: sum(len(client.replies) for client in clients) == requests)
    assert [reply for client in clients for reply in client.replies if isinstance(reply, str)] == []
    assert ask(cluster, "GET n") == b"%d" % sent


@pytest.mark.parametrize("id", "AB")
@pytest.mark.parametrize(("mode", "count"), [("WRITE", 4), ("ALL", 5)])
def test_paused_clients_count_as_blocked(id, mode, count):
    cluster = led_by("A")
    operator = cluster.client(id)
    cluster.client(id).send("BLPOP before 0", "SET behind v")
    cluster.run(10)
    assert operator.ask(f"CLIENT PAUSE 60000 {mode}") == b"OK"
    for requests in ["SET a 1", "SET b 2"], ["GET a"], ["MULTI", "INCR n", "EXEC"], ["BLPOP after 0"], ["PING"]:
        cluster.client(id).send(*requests)
    for expected in count, 2:
        cluster.run(300)
        assert b"blocked_clients:%d\r" % expected in operator.ask("INFO clients")
        assert operator.ask("CLIENT LIST").count(b" flags=b") == expected
        operator.ask("CLIENT UNPAUSE")
