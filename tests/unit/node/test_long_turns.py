"""Tests the heartbeats that a node resends during a long script, the cooldown, and the requests that wait for it."""

from __future__ import annotations

import pytest

from kvnode.node import applying
from kvnode.node import events as ev
from kvnode.node.peers import wire
from kvnode.node.peers.compatibility import PeerInfo
from kvnode.raft import messages as m
from tests.support.small_cluster import Client, Cluster, led_by

ENDLESS = [b"EVAL", b"while true do end", b"0"]
SLOW_WRITE = [b"EVAL", b"for i = 1, 200000 do end return redis.call('INCR', 'n')", b"0"]
ABORTED = "-ERR script aborted: it ran for more than 800 ms; raise script_time_max_ms with `kvnode config set`"


@pytest.fixture
def cluster() -> Cluster:
    cluster = led_by("A", script_time_max_ms=800)
    cluster.run(300)
    cluster.hosts["A"].work_ms = 1
    return cluster


def long_turn(cluster: Cluster, ms: float) -> None:
    """Let the leader take a turn that lasts `ms`. Meanwhile the followers hear from it and reply."""
    leader = cluster.hosts["A"]
    leader.turn()
    cluster.now_ms += ms
    for id in "BC":
        link = cluster.links["A", id, wire.CONTROL]
        follower = cluster.hosts[id]
        follower.post(ev.LINK_BYTES, link.ids[follower], link.in_flight[follower].popleft())
        follower.turn()
        back = cluster.links[id, "A", wire.CONTROL]
        while back.in_flight[leader]:
            leader.post(ev.LINK_BYTES, back.ids[leader], back.in_flight[leader].popleft())


def pulse(cluster: Cluster, id: str, ms: int) -> None:
    """Call a node's pulse for `ms`, as a command that cannot yield does."""
    cluster.hosts[id].work_ms = 10
    for _ in range(ms // 10):
        cluster[id].applier.evaluation.pulse()


def events(cluster: Cluster, level: str) -> list[str]:
    return [event for host in cluster.hosts.values() for each, event, _ in host.log_events if each == level]


def test_a_script_resends_the_last_heartbeat_once_per_interval(cluster: Cluster) -> None:
    cluster.hold("A>B")
    cluster.run(100)
    last = cluster.messages("A>B", m.Heartbeat)[-1]
    before = len(cluster.messages("A>B"))
    cluster.hosts["A"].work_ms = 10  # The script reaches the cap of 2 s before it has used its CPU time.
    cluster.client("A").send(ENDLESS)
    cluster.hosts["A"].turn()
    *resent, own = [message for message in cluster.messages("A>B")[before:] if not isinstance(message, wire.Busy)]
    assert 18 <= len(resent) <= 20
    assert resent == [last] * len(resent)
    assert own.round > last.round


def test_a_cooldown_does_not_wait_for_an_unfinished_transaction(cluster: Cluster) -> None:
    """A commit for two clients starts a group commit delay, which the transaction's effects must not inherit."""
    client = cluster.client("A").send("MULTI", SLOW_WRITE, "INCR n")
    cluster.settle()
    for _ in range(2):
        cluster.client("A").send("SET k v")
    cluster.settle()
    client.take()
    client.send("EXEC")
    cluster.settle()
    assert not cluster["A"].long_turns.is_cooling_down
    cluster.run(10)
    assert client.take() == [[1, 2]]


def test_a_read_behind_an_unfinished_transaction_does_not_spin_during_a_cooldown(cluster: Cluster) -> None:
    reader, writer = cluster.client("A"), cluster.client("A").send("MULTI", SLOW_WRITE, "INCR n")
    cluster.settle()
    writer.take()
    cluster.stop_disk("A")  # The cooldown waits for this write.
    cluster.client("A").send("SET k v")
    cluster.settle()
    cluster.hold("B>A C>A")
    reader.send("KEYS n")
    cluster.settle()
    writer.send("EXEC")
    cluster.settle()
    cluster.heal()
    node = cluster["A"]
    assert (node.long_turns.is_cooling_down, node.services.reads.waits_for_applying) == (True, True)
    assert not cluster.hosts["A"].outputs.wants_turn
    cluster.start_disk("A")
    cluster.run(100)
    assert (writer.take(), reader.take()) == ([[1, 2]], [[b"n"]])


def test_a_short_script_resends_nothing(cluster: Cluster) -> None:
    cluster.hold("A>B")
    cluster.client("A").send([b"EVAL", b"return redis.call('SET', 'k', 'v')", b"0"])
    cluster.hosts["A"].turn()
    assert cluster.messages("A>B", m.Heartbeat) == []
    assert not cluster["A"].long_turns.is_cooling_down


def test_a_heartbeat_is_not_resent_before_it_was_sent(cluster: Cluster) -> None:
    cluster.hold("A>B")
    unsent = m.Heartbeat(cluster["A"].raft.term, 0, 1, False, 0)
    cluster["A"].peers.send("B", unsent)
    pulse(cluster, "A", 100)
    (resent,) = cluster.messages("A>B", m.Heartbeat)
    assert resent != unsent


def test_a_follower_resends_its_last_reply(cluster: Cluster) -> None:
    cluster.hold("B>A")
    cluster.run(100)
    last = cluster.messages("B>A", m.HeartbeatReply)[-1]
    cluster.hosts["B"].turn()
    before = len(cluster.messages("B>A", m.HeartbeatReply))
    pulse(cluster, "B", 300)
    assert cluster.messages("B>A", m.HeartbeatReply)[before:] == [last] * 3


@pytest.mark.parametrize(("pair", "kind"), [("A>B", m.Heartbeat), ("B>A", m.HeartbeatReply)])
@pytest.mark.parametrize(("turn_ms", "count"), [(10, 0), (60, 1), (2_900, 1), (3_100, 0)])
def test_the_thread_briefly_covers_a_turn_that_calls_no_pulse(
    cluster: Cluster, pair: str, kind: type, turn_ms: int, count: int
) -> None:
    cluster.hold(pair)
    node = cluster[pair[0]]
    node.long_turns.pulse_from_thread(node.current_turn.now_ms + turn_ms)
    assert len(cluster.messages(pair, kind)) == count


def test_the_thread_does_not_resend_a_heartbeat_of_the_turn_that_is_ending(cluster: Cluster) -> None:
    cluster.hold("A>B")
    cluster.client("A").send("GET k")
    cluster.now_ms += 100
    cluster.hosts["A"].turn()
    cluster["A"].long_turns.pulse_from_thread(cluster["A"].current_turn.now_ms + 100)
    *_, own, resent = cluster.messages("A>B", m.Heartbeat)
    assert resent.round < own.round


def test_a_leader_that_has_stepped_down_resends_no_heartbeat(cluster: Cluster) -> None:
    cluster["A"].raft.step_down()
    cluster.hosts["A"].turn()
    cluster.hold("A>B")
    pulse(cluster, "A", 300)
    assert cluster.messages("A>B", m.Heartbeat) == []


def test_the_pulse_stops_in_a_turn_that_outlasts_any_script(cluster: Cluster) -> None:
    cluster.hold("A>B")
    pulse(cluster, "A", 8_100)
    sent = len(cluster.messages("A>B"))
    assert sent > 70
    pulse(cluster, "A", 5_000)
    assert len(cluster.messages("A>B")) == sent


@pytest.mark.parametrize(("command", "reply"), [(ENDLESS, ABORTED), (SLOW_WRITE, 1)], ids=["aborted", "applied"])
def test_a_script_that_outlasts_the_request_timeout_gets_its_own_reply(
    cluster: Cluster, command: list[bytes], reply: object
) -> None:
    client = cluster.client("A").send(command)
    long_turn(cluster, 10_000)
    cluster.hosts["A"].turn()
    cluster.settle()
    assert client.take() == [reply]
    assert cluster.leaders == ["A"]


def test_a_write_is_answered_before_the_next_script_starts(cluster: Cluster) -> None:
    writer = cluster.client("A").send("SET k v")
    looper = cluster.client("A").send(ENDLESS, [*ENDLESS, b"another call"])
    cluster.stop_disk("B", "C")
    cluster.run(100)
    assert cluster["A"].context.stats.of("EVAL").calls == 1
    cluster.start_disk("B", "C")
    cluster.settle()
    assert writer.take() == [b"OK"]
    assert looper.take() == [ABORTED] * 2


def test_a_long_turn_does_not_count_as_a_stalled_disk(cluster: Cluster) -> None:
    writer = cluster.client("A").send(SLOW_WRITE)
    cluster.stop_disk("A")
    long_turn(cluster, 900)
    cluster.run(200)
    assert writer.take() == [1]
    cluster.start_disk("A")
    cluster.run(1_000)
    assert cluster.leaders == ["A"]
    assert events(cluster, "warning") == []


def test_a_disk_that_stalls_after_a_long_turn_is_still_detected(cluster: Cluster) -> None:
    cluster.client("A").send(SLOW_WRITE)
    cluster.stop_disk("A")
    long_turn(cluster, 900)
    cluster.run(700)
    assert "handing over leadership" in events(cluster, "warning")


def test_a_partitioned_leader_that_runs_scripts_steps_down(cluster: Cluster) -> None:
    cluster.hold("A")
    clients = [cluster.client("A").send([*ENDLESS, b"%d" % number]) for number in range(5)]
    cluster.run(5_000)
    assert cluster.leaders in (["B"], ["C"])
    assert all(client.take()[0].startswith("-CLUSTERDOWN") for client in clients)


# Requests that wait

LONG_WRITE = [b"EVAL", b"for i = 1, 150 do os.clock() end return redis.call('INCR', 'n')", b"0"]
"""This takes 15 s if each look at the stopwatch takes 50 ms."""


def run_script_in_step(cluster: Cluster, meanwhile: list[tuple[Client, str]]) -> None:
    """Let the leader take a long turn, while the followers get its pulses and their clients send requests."""
    leader, followers = cluster.hosts["A"], [cluster.hosts[id] for id in "BC"]
    began_ms, leader.work_ms = cluster.now_ms, 50
    cluster.hold("A>B A>C")
    leader.turn()
    leader.work_ms = 0
    links = [cluster.links["A", follower.id, wire.CONTROL] for follower in followers]
    for client, request in meanwhile:
        client.send(request)
    durations_ms = iter([busy.duration_ms for busy in cluster.messages("A>B", wire.Busy)])
    while len(links[0].in_flight[followers[0]]) > 1:
        cluster.now_ms += next(durations_ms, 0)
        for link, follower in zip(links, followers, strict=True):
            follower.post(ev.LINK_BYTES, link.ids[follower], link.in_flight[follower].popleft())
            follower.turn()
    assert cluster.now_ms - began_ms > leader.up.config.request_timeout_ms
    for follower in followers:  # The runtime reads the links before the next turn.
        back = cluster.links[follower.id, "A", wire.CONTROL]
        while back.in_flight[leader]:
            leader.post(ev.LINK_BYTES, back.ids[leader], back.in_flight[leader].popleft())
    cluster.release("A>B A>C")
    cluster.run(1_000)


@pytest.mark.parametrize("node", "AB", ids=["leader", "follower"])
def test_requests_wait_for_a_script_that_outlasts_their_timeout(node: str) -> None:
    cluster = led_by("A")
    cluster.run(300)
    term = cluster["A"].raft.term
    others = [(cluster.client(id), request) for id in "ABC" for request in ("GET other", "SET k v", "BLPOP l 20")]
    own = cluster.client(node).send(LONG_WRITE, "INCR n", "GET n", "RPUSH l x x x")
    while not any(kind in (ev.CLIENT_BYTES, ev.LINK_BYTES) for kind, _ in cluster.hosts["A"].events):
        cluster._step()
    run_script_in_step(cluster, others)
    assert own.take() == [1, 2, b"2", 3]
    assert [client.take() for client, _ in others] == [[None], [b"OK"], [[b"l", b"x"]]] * 3
    assert (cluster.leaders, cluster["A"].raft.term) == (["A"], term)


@pytest.mark.parametrize("node", "AB")
def test_a_long_script_repeats_no_popped_job(node: str) -> None:
    cluster = led_by("A")
    worker = cluster.client(node)
    worker.ask("RPUSH queue:q a")
    worker.ask("BLPOP queue:q 0")
    cluster.run(300)
    cluster.client("A").send(LONG_WRITE)
    run_script_in_step(cluster, [])
    cluster.run(11_000)
    assert worker.ask("EXISTS queue:q kvnode:receipts") == 0


def step_slowly(cluster: Cluster, ms: float) -> None:
    cluster.now_ms += ms
    for host in cluster.hosts.values():
        host.turn()
    for link in cluster.links.values():  # A step delivers only one message per link, which is less than a turn sends.
        for receiver, queue in link.in_flight.items():
            while len(queue) > 1 and link.channel == wire.CONTROL and cluster.can_deliver(link, receiver):
                receiver.post(ev.LINK_BYTES, link.ids[receiver], queue.popleft())
    cluster._step()


def test_requests_wait_for_a_transaction_that_outlasts_their_timeout() -> None:
    cluster = led_by("A")
    cluster.hosts["A"].work_ms = 10
    own = cluster.client("A").send("MULTI", *["INCR n"] * 500, "EXEC", "GET n")
    while cluster["A"].services.leader.long_writes.running is None:
        cluster._step()
    began_ms = cluster.now_ms
    others = [cluster.client(id).send(request) for id in "AB" for request in ("EXISTS other", "SET k v")]
    while cluster["A"].services.leader.long_writes.running is not None:
        step_slowly(cluster, 50)
    assert cluster.now_ms - began_ms > 5_000
    cluster.run(100)
    assert (own.take()[-1], [client.take() for client in others]) == (b"500", [[0], [b"OK"]] * 2)


def test_a_read_waits_while_its_follower_applies_a_large_record(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(applying, "ENTRIES_PER_TURN", 2)
    cluster = led_by("A")
    cluster.client("A").send([b"EVAL", b"for i = 1, 500 do redis.call('SET', 'key' .. i, i) end", b"0"])
    while not cluster["B"].applier.is_halfway:
        step_slowly(cluster, 1)
    began_ms, reader = cluster.now_ms, cluster.client("B").send("GET key500")
    while not reader.replies:
        step_slowly(cluster, 100)
    assert cluster.now_ms - began_ms > 5_000
    assert reader.take() == [b"500"]


@pytest.mark.parametrize(
    "script",
    [b"redis.call('SET', 'k', string.rep('x', 2e6))", b"for i = 1, 3000 do redis.call('SET', 'k', i) end"],
    ids=["checking", "applying"],
)
def test_the_pulse_thread_covers_a_follower_that_gets_a_large_record(script: bytes) -> None:
    cluster = led_by("A")
    cluster.client("A").send([b"EVAL", script, b"0"])
    assert cluster["B"].long_turns._timed_turn < 0
    cluster.run(100)
    assert cluster["B"].long_turns._timed_turn > 0


@pytest.mark.parametrize(
    "command", ["BLMPOP 0 1 queue:q LEFT COUNT 2", "LPOP queue:q 2", "XREADGROUP GROUP g c STREAMS s >"]
)
def test_the_pulse_thread_covers_a_leader_that_sends_a_large_record_or_reply(command: str) -> None:
    cluster, value = led_by("A"), b"x" * 600_000
    cluster.client("A").send("XGROUP CREATE s g 0 MKSTREAM")
    for _ in range(2):
        cluster.client("A").send([b"RPUSH", b"queue:q", value], [b"XADD", b"s", b"*", b"f", value])
        cluster.run(100)
    before = cluster["A"].current_turn.number
    cluster.client("B").ask(command)
    assert cluster["A"].long_turns._timed_turn > before


def test_a_request_gets_only_the_time_that_the_leader_was_busy() -> None:
    cluster = led_by("A")
    cluster.hold_link(cluster.links["A", "B", wire.DATA])
    client = cluster.client("B").send("SET k v")
    cluster.run(3_000)
    cluster.inject("A", "B", wire.Busy(1_000))
    cluster.inject("C", "B", wire.Busy(1_000))
    cluster.run(1_900)
    assert client.take() == []
    cluster.run(200)
    assert client.take()[0].startswith("-UNKNOWN")


def test_a_write_at_the_leader_waits_for_a_follower_that_is_busy_with_a_large_record() -> None:
    cluster = led_by("A")
    cluster.run(300)
    cluster.stop_disk("B", "C")
    client = cluster.client("A").send("SET k v")
    for _ in range(6):
        cluster.run(1_000)
        pulse(cluster, "B", 1_000)
    cluster.start_disk("B")
    cluster.settle()
    assert client.take() == [b"OK"]


def test_a_follower_of_an_earlier_release_gets_no_busy_message(cluster: Cluster) -> None:
    cluster["A"].peers.links.dialed["B", wire.CONTROL].info = PeerInfo(supported=2)
    cluster.hold("A>B A>C")
    cluster.hosts["A"].work_ms = 10
    cluster.client("A").send(ENDLESS)
    long_turn(cluster, 5_000)
    cluster.hosts["A"].turn()
    assert cluster.messages("A>B", wire.Busy) == []
    assert sum(busy.duration_ms for busy in cluster.messages("A>C", wire.Busy)) > 4_000
