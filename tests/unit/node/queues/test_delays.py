"""Tests that a pop is not confirmed while the request with which its worker records the job is held back."""

from contextlib import contextmanager

import pytest

from kvnode.node import events as ev
from kvnode.node.protocol.peers import ClientsDelayed
from kvnode.node.queues.receipts import HOLD_MS, SCAN_MS
from tests.support.forms import size
from tests.support.small_cluster import led_by

RETURN_MS = 2 * SCAN_MS + 500
RECORD = ["MULTI", "HSET unacked 1 a", "EXEC"]


def ask(cluster, command):
    return cluster.client("A").wait_for(command)


def popped(node, **settings):
    """Return a cluster, and a worker that has just popped its only job."""
    cluster = led_by("A", **settings)
    ask(cluster, "RPUSH queue:q a")
    worker = cluster.client(node)
    assert worker.ask("BLPOP queue:q 0") == [b"queue:q", b"a"]
    return cluster, worker


def has_receipt(cluster):
    return cluster["A"].applier.keyspace.lookup(b"kvnode:receipts") is not None


def returns(cluster):
    cluster.run_until(lambda: not has_receipt(cluster), RETURN_MS)
    return ask(cluster, "LLEN queue:q") == 1


# Each of these holds back a request at a node, and yields that request.


@contextmanager
def pause(cluster, node):
    ask(cluster, "CLIENT PAUSE 60000 WRITE")
    yield RECORD
    ask(cluster, "CLIENT UNPAUSE")


@contextmanager
def transfer(cluster, node):
    cluster.hold("A>C")
    assert ask(cluster, "FAILOVER TO host 3002") == b"OK"
    yield RECORD
    cluster.heal()


@contextmanager
def stalled_disk(cluster, node):
    """RQ reads its job before it records it. Only the leader's reads wait for uncommitted writes."""
    cluster.stop_disk(*"ABC")
    cluster.client("A").send("HSET job:a state queued")
    cluster.settle()
    yield ["HGETALL job:a"] if node == "A" else RECORD
    cluster.start_disk(*"ABC")


@contextmanager
def tight_memory(cluster, node):
    """The node reads no large request while earlier ones fill its budget."""
    memory = cluster[node].sessions.memory
    memory.shared.append(lambda: memory.limit // 2 + 1)
    memory.measure()
    cluster[node].clients.intake._is_backlogged = lambda: True
    yield [[b"HSET", b"unacked", b"1", b"a" * 200_000]]
    memory.shared.pop()


DELAYS = [pause, transfer, stalled_disk, tight_memory]
any_delay = pytest.mark.parametrize("delay", DELAYS)
any_nodes = pytest.mark.parametrize(("pops_at", "records_at"), size(["BB", "BA"], ["AA", "BB", "AB", "BA"]))


@any_delay
@any_nodes
@pytest.mark.parametrize("gives_up", [True, False])
def test_a_job_returns_only_if_its_worker_gives_up_on_a_delayed_request(delay, pops_at, records_at, gives_up):
    cluster, _ = popped(pops_at, election_timeout_ms=3_000, election_timeout_max_ms=4_000, heartbeat_ms=500)
    with delay(cluster, records_at) as request:
        recorder = cluster.client(records_at).send(*request)
        cluster.run(2_000)
        assert len(recorder.replies) < len(request)
        assert has_receipt(cluster)
        if gives_up:
            recorder.close()
        cluster.run(10)
    assert returns(cluster) == gives_up


@pytest.mark.parametrize("gives_up", [True, False])
def test_a_long_pause_neither_confirms_nor_returns_a_job(gives_up):
    cluster, _ = popped("B")
    with pause(cluster, "B"):
        recorder = cluster.client("B").send(*RECORD)
        cluster.run(RETURN_MS)
        assert has_receipt(cluster)
        if gives_up:
            cluster.hosts["B"].post(ev.CLIENT_EOF, recorder.id)
    assert returns(cluster) == gives_up


@pytest.mark.parametrize("pops_first", [False, True])
def test_the_next_pop_does_not_confirm_a_job_that_its_worker_has_dropped(pops_first):
    cluster, worker = popped("B")
    if pops_first:
        worker.send("BLPOP queue:other 0")
        cluster.settle()
    with pause(cluster, "B"):
        cluster.run(10)
        recorder = cluster.client("B").send(*RECORD)
        cluster.run(500)
        recorder.close()
    if not pops_first:
        worker.send("BLPOP queue:other 0")
    assert returns(cluster)


def test_a_pause_does_not_hold_a_confirmation_that_is_under_way():
    cluster, worker = popped("B")
    worker.send("BLPOP queue:q 0")
    cluster.settle()
    cluster.hold("A>B")
    with pause(cluster, "B"):
        cluster.run(100)
        assert not has_receipt(cluster)


def test_a_job_returns_if_its_workers_request_times_out_at_another_node():
    cluster, _ = popped("B")
    cluster.hold("C>A")
    recorder = cluster.client("C").send("HGETALL job:a")
    cluster.run_until(lambda: recorder.replies)
    cluster.heal()
    assert returns(cluster)


def test_a_job_returns_if_a_node_crashes_with_the_delayed_request():
    cluster, _ = popped("B")
    with pause(cluster, "C"):
        cluster.client("C").send(*RECORD)
        cluster.run(500)
        cluster.crash("C")
    assert returns(cluster)


@pytest.mark.parametrize("gives_up", [True, False])
def test_a_job_returns_if_its_worker_gives_up_while_the_node_reads_nothing(gives_up):
    """A long script or a frozen process leaves the request and the disconnect in the kernel."""
    cluster, _ = popped("A", ids="A")
    cluster.now_ms += 2_000
    cluster.hosts["A"].turn()
    cluster.settle()
    recorder = cluster.client("A")
    recorder.ask("SELECT 0")
    if gives_up:
        recorder.close()
    assert returns(cluster) == gives_up


@pytest.mark.parametrize("goes_on", [False, True])
def test_a_job_returns_if_its_late_reply_crosses_the_workers_disconnect(goes_on):
    cluster = led_by("A")
    ask(cluster, "RPUSH queue:q a")
    cluster.hold("A>B")
    worker = cluster.client("B").send("BLPOP queue:q 0")
    cluster.run(300)
    cluster.heal()
    cluster.run(5)
    assert worker.take()
    if goes_on:
        worker.ask("PING")
    worker.close()
    assert returns(cluster) != goes_on


def test_a_job_returns_if_a_slow_turn_follows_the_end_of_its_workers_input(monkeypatch):
    cluster = led_by("A")
    ask(cluster, "RPUSH queue:q a")
    cluster.hold("A>B")
    worker = cluster.client("B").send("BLPOP queue:q 0")
    cluster.run(300)
    cluster.heal()
    cluster.run(5)
    assert worker.take()
    worker.host.post(ev.CLIENT_EOF, worker.id)
    with monkeypatch.context() as runtime:  # The runtime reports the close in a later turn.
        runtime.setattr(worker.host, "disconnect", lambda client: None)
        worker.host.turn()
    cluster.now_ms += 250
    worker.close()
    assert returns(cluster)


def test_a_job_returns_if_its_node_freezes_before_the_reply_leaves():
    cluster, worker = popped("A", ids="A")
    cluster.now_ms += 2_000
    worker.close()
    assert returns(cluster)


def test_a_job_returns_if_its_worker_has_left_behind_input_that_waits_for_memory():
    """The node sees the end of a connection only after it has read the rest."""
    cluster, _ = popped("B")
    recorder = cluster.client("B")
    with tight_memory(cluster, "B"):
        recorder.send_bytes(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$900000\r\n" + b"a" * 200_000)
        cluster.run(2_000)
    cluster.run(300)
    recorder.close()
    assert returns(cluster)


def test_a_job_returns_if_its_worker_is_evicted_while_it_records_the_job():
    cluster, _ = popped("B", client_memory_bytes_max=2**24)
    recorder = cluster.client("B").send("MULTI", [b"HSET", b"unacked", b"1", b"a" * 2**24])
    cluster.run_until(lambda: recorder.is_closed, 500)
    assert returns(cluster)


@pytest.mark.parametrize("command", ["BLPOP other 0", "WAIT 9 0", "CHANGES $ PREFIX other BLOCK 0", "SUBSCRIBE news"])
def test_a_client_that_has_asked_to_wait_is_not_delayed(command):
    cluster, _ = popped("B")
    cluster.client("B").send(command, "PING")
    cluster.run(HOLD_MS + 100)
    assert not has_receipt(cluster)


def test_a_request_from_before_the_pop_does_not_concern_it():
    cluster = led_by("A")
    cluster.hold("C>A")
    producer = cluster.client("C").send("GET k")
    cluster.run(300)
    ask(cluster, "RPUSH queue:q a"), cluster.client("B").ask("BLPOP queue:q 0")
    cluster.run(300)
    producer.close()
    assert not returns(cluster)


def test_a_cluster_that_delays_every_request_still_confirms():
    cluster, _ = popped("B")
    cluster.slow_disk(400, *"ABC")
    while has_receipt(cluster):
        cluster.client("B").wait_for("INCR n")
    assert not returns(cluster)


def test_delays_are_not_reported_below_cluster_version_4():
    cluster, _ = popped("B", cluster_version_max=3)
    cluster["A"]._message_handlers[ClientsDelayed] = lambda *_: pytest.fail("an older release cannot decode this")
    with pause(cluster, "B"):
        recorder = cluster.client("B").send(*RECORD)
        cluster.run(500)
        recorder.close()
    assert returns(cluster)


def test_a_delayed_transaction_behind_a_read_keeps_the_receipt():
    cluster, _ = popped("A", election_timeout_ms=3_000, election_timeout_max_ms=4_000, heartbeat_ms=500)
    with stalled_disk(cluster, "A"):
        recorder = cluster.client("A").send("GET other", *RECORD)
        cluster.run(2_000)
        recorder.close()
        cluster.run(10)
    assert returns(cluster)
