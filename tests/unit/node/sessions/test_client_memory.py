"""The memory budget for clients: what it counts, which work waits for it, and who is disconnected."""

import gc
from itertools import product

import pytest

from kvnode import log_events
from kvnode.config.config import KIB, MIB
from kvnode.node import events as ev
from kvnode.node import turn
from kvnode.node.forwarding import sender
from kvnode.node.service.read_queues import PATIENCE_MS
from kvnode.node.sessions.memory import LINK_BYTES_MAX, MEASURE_MS, Unsent
from tests.support.forms import size
from tests.support.small_cluster import Client, _encode, led_by

LIMIT = 8 * MIB
MEASURED_MS = MEASURE_MS + 150
VALUE = b"x" * 200_000
COMMENT = b"x" * 100_000
anywhere = pytest.mark.parametrize("at", "AB")


class NonReadingClient(Client):
    """Its replies stay in the node's output until it calls `read`."""

    unread = b""

    def receive(self, data):
        if not self.unread:
            self.host.post(ev.CLIENT_BACKED_UP, self.id, True)
        self.unread += data

    def read(self):
        if self.unread:
            super().receive(self.unread)
            self.unread = b""
            self.host.post(ev.CLIENT_BACKED_UP, self.id, False)


def unsent_at(host):
    unsent = Unsent()
    unsent.clients = {id: len(each.unread) for id, each in host.clients.items() if getattr(each, "unread", b"")}
    unsent.stalled = {id for id in unsent.clients if getattr(host.clients[id], "is_stalled", False)}
    return unsent


@pytest.fixture(autouse=True)
def _earlier_clusters_are_freed():
    """A cluster here holds up to 300 MB in few objects, so the collector's thresholds would let gigabytes pile up."""
    gc.collect()


@pytest.fixture
def cluster():
    halves = dict.fromkeys(("output_bytes_max", "request_bytes_max", "value_bytes_max"), LIMIT // 2)
    halves["value_bytes_max"] -= 256 * KIB
    cluster = led_by("A", client_memory_bytes_max=LIMIT, script_memory_bytes_max=LIMIT, **halves)
    for host in cluster.hosts.values():
        host.up.sessions.memory.get_unsent = lambda host=host: unsent_at(host)
    cluster.run(MEASURED_MS)
    cluster.client("A").ask([b"SET", b"large", VALUE])
    return cluster


def info(cluster, at, field):
    cluster.run(MEASURED_MS)
    return int(cluster.client(at).ask("INFO").decode().partition(f"\n{field}:")[2].split()[0])


def names(count, size=10):
    return [b"%0*d" % (size, number) for number in range(count)]


def hold(cluster, at, size):
    """Return a client that has about `size` bytes queued in a transaction."""
    client = cluster.client(at).send("MULTI", [b"SET", b"held", bytes(size)])
    cluster.run(MEASURED_MS)
    return client


def step_slowly(cluster, ms, is_done):
    """Let each round of turns take `ms`, and yield after it."""
    for _ in range(10_000):
        if is_done():
            return
        cluster.now_ms += ms
        for host in cluster.hosts.values():
            host.turn()
        cluster._step()
        yield
    raise AssertionError("the work does not end")


HOLDINGS = {
    "an incomplete request": _encode([b"SET", b"k", bytes(2 * MIB)])[:MIB] + bytes(100),
    "short arguments": _encode([b"MGET", *names(25_000, 5)])[:-3],
    "a transaction": _encode("MULTI") + _encode([b"SET", b"k", VALUE]) * 6,
    "commands behind a blocking one": _encode("BLPOP none 0") + _encode("GET k") * 6000,
    "the keys of a blocking command": _encode([b"BLPOP", *names(2000), b"0"]),
    "subscriptions": _encode([b"SUBSCRIBE", *names(1000, 1000)]),
    "scripts": b"".join(_encode([b"EVAL", b"return %d --%b" % (n, COMMENT), b"0"]) for n in range(12)),
    "unread replies": _encode([b"MGET", *[b"large"] * 6]),
}


@anywhere
@pytest.mark.parametrize("what", HOLDINGS)
def test_client_memory_is_counted_until_the_client_disconnects(cluster, at, what):
    client = (NonReadingClient if what == "unread replies" else Client)(cluster.hosts[at])
    client.send_bytes(HOLDINGS[what])
    assert MIB < info(cluster, at, "client_memory_bytes") < 3 * MIB
    fields = dict(each.split(b"=") for each in cluster.client(at).ask(f"CLIENT LIST ID {client.id}").split())
    assert int(fields[b"tot-mem"]) > MIB
    assert (int(fields[b"omem"]) > MIB) == (what == "unread replies")
    client.close()
    assert info(cluster, at, "client_memory_bytes") < KIB


@anywhere
def test_a_script_that_many_connections_use_counts_once(cluster, at):
    for _ in range(50):
        assert cluster.client(at).ask([b"EVAL", b"return 1 --" + COMMENT, b"0"]) == 1
    assert len(COMMENT) < info(cluster, at, "client_memory_bytes") < 3 * len(COMMENT)


@anywhere
def test_the_largest_holder_is_disconnected_and_the_others_finish(cluster, at):
    clients = [hold(cluster, at, size) for size in (2_000_000, 3_000_000, 2_000_000, 2_000_000)]
    assert [client.is_closed for client in clients] == [False, True, False, False]
    (fields,) = [fields for _, event, fields in cluster.hosts[at].log_events if event == log_events.CLIENT_EVICTED]
    assert (fields["client"], fields["limit"]) == (clients[1].id, "client_memory_bytes_max")
    assert info(cluster, at, "evicted_clients") == 1
    assert clients[3].take() == [b"OK", b"QUEUED"]
    assert clients[3].ask("EXEC") == [b"OK"]


def test_a_client_that_has_stopped_reading_is_disconnected_before_a_larger_one(cluster):
    stalled = NonReadingClient(cluster.hosts["A"]).send([b"MGET", *[b"large"] * 10])
    stalled.is_stalled = True
    others = [hold(cluster, "A", 3_500_000) for _ in range(2)]
    assert [client.is_closed for client in (stalled, *others)] == [True, False, False]


@anywhere
def test_subscribers_that_fill_the_budget_are_disconnected_before_their_larger_publisher(cluster, at):
    subscribers = [NonReadingClient(cluster.hosts[at]).send("SUBSCRIBE news") for _ in range(50)]
    cluster.run(100)
    publisher, large = cluster.client(at), _encode([b"PUBLISH", b"other", bytes(MIB)])
    publisher.send_bytes(_encode([b"PUBLISH", b"news", VALUE]) + large[:-10])
    cluster.run(MEASURED_MS)
    assert any(each.is_closed for each in subscribers)
    assert not publisher.is_closed


def test_a_job_returns_if_its_client_is_disconnected_for_memory(cluster):
    """The node measures the unsent reply before it has heard that the client is backed up."""
    cluster.client("A").ask([b"RPUSH", b"queue:q", bytes(3_500_000)])
    cluster.run(10_000)
    for _ in range(3):
        hold(cluster, "B", 1_800_000)
    worker = NonReadingClient(cluster.hosts["B"]).send("BLPOP queue:q 0")
    cluster.run(100)
    assert worker.is_closed
    assert cluster.client("A").ask("LLEN queue:q") == 0
    cluster.run(11_000)
    assert cluster.client("A").ask("LLEN queue:q") == 1


def upload_together(cluster, at, data, count, replies=1, stall_ms=0):
    """Let `count` clients each send `data` as fast as the node reads it. Return them when they have their replies.

    As soon as one must wait for memory, they all send nothing for `stall_ms`."""
    sent = {cluster.client(at): 0 for _ in range(count)}
    for _ in range(20_000):
        if all(len(client.replies) == replies or client.is_closed for client in sent):
            return list(sent)
        if stall_ms and cluster[at].clients.intake.waiting_for_memory:
            cluster.run(stall_ms)
            stall_ms = 0
        for client, start in sent.items():
            if start < len(data) and client.id not in client.host._held and not client.is_closed:
                sent[client] += 32 * KIB
                client.send_bytes(data[start : sent[client]])
        cluster.run(1)
    raise AssertionError("the uploads do not end")


UPLOAD = _encode([b"SET", b"k", bytes(MIB // 2)])


@anywhere
@pytest.mark.parametrize("fsync_ms", [0, 300])
@pytest.mark.parametrize("is_transaction", [False, True])
def test_uploads_that_do_not_fit_together_take_turns(cluster, monkeypatch, at, fsync_ms, is_transaction):
    """With slow disks, a node that went on reading would fill its budget with complete requests."""
    monkeypatch.setattr(sender, "WINDOW_BYTES", MIB)
    if fsync_ms:
        cluster.slow_disk(fsync_ms, "A", "B", "C")
    data = _encode("MULTI") + UPLOAD * 2 + _encode("EXEC") if is_transaction else UPLOAD
    replies = [b"OK", b"QUEUED", b"QUEUED", [b"OK"] * 2] if is_transaction else [b"OK"]
    assert [client.take() for client in upload_together(cluster, at, data, 30, len(replies))] == [replies] * 30


@anywhere
def test_larger_uploads_take_turns_with_the_default_forwarding_window(cluster, at):
    clients = upload_together(cluster, at, _encode([b"SET", b"k", bytes(MIB)]), 16)
    assert [client.take() for client in clients] == [[b"OK"]] * 16


@anywhere
@pytest.mark.parametrize("stall_ms", [500, 900, 1300])
def test_uploads_still_take_turns_after_their_clients_have_stalled_together(cluster, monkeypatch, at, stall_ms):
    """The node lets ever more clients go ahead while none sends anything, as during their garbage collection."""
    monkeypatch.setattr(sender, "WINDOW_BYTES", MIB)
    assert [client.take() for client in upload_together(cluster, at, UPLOAD, 40, stall_ms=stall_ms)] == [[b"OK"]] * 40


PART = [b"SET", b"k", bytes(20_000)]
LARGE_UPLOADS = {
    "small commands": (_encode("MULTI") + _encode(PART) * 100 + _encode("EXEC"), 102),
    "large commands": (_encode("MULTI") + UPLOAD * 4 + _encode("EXEC"), 6),
    "one value": (_encode([b"SET", b"k", bytes(2_000_000)]), 1),
    "many values": (_encode([b"MSET", *PART[1:] * 100]), 1),
}


def roomy_cluster():
    """Return a cluster whose budget has room for one full read from each of sixty clients, and as much again."""
    sizes = dict.fromkeys(("output_bytes_max", "request_bytes_max", "script_memory_bytes_max"), 16 * MIB)
    return led_by("A", client_memory_bytes_max=32 * MIB, value_bytes_max=8 * MIB, **sizes)


def send_for(cluster, sent, data, ms, read_bytes=250_000):
    """Let each client send `data` as fast as the node reads it, for up to `ms`. `sent` has their positions."""
    until_ms = cluster.now_ms + ms
    while cluster.now_ms < until_ms:
        left = [client for client, start in sent.items() if start < len(data) and not client.is_closed]
        ready = [client for client in left if client.id not in client.host._held]
        for client in ready:
            client.send_bytes(piece := data[sent[client] : sent[client] + read_bytes])
            sent[client] += len(piece)
        cluster.run(1 if ready else 50)


STALLS = size(
    [("A", "small commands", 300_000), ("A", "many values", 300_000), ("B", "large commands", 1_000_000)],
    list(product("AB", LARGE_UPLOADS, [100_000, 300_000, 1_000_000])),
    long=list(product("AB", LARGE_UPLOADS, [50_000, 100_000, 300_000, 1_000_000, 1_990_000])),
)


@pytest.mark.parametrize(("at", "what", "stall_at"), STALLS)
@pytest.mark.parametrize("read_bytes", size([250_000], [250_000], long=[32 * KIB, 250_000]))
def test_uploads_take_turns_wherever_their_clients_stall_together(monkeypatch, at, what, stall_at, read_bytes):
    monkeypatch.setattr(sender, "WINDOW_BYTES", MIB)
    cluster, (data, replies) = roomy_cluster(), LARGE_UPLOADS[what]
    sent = {cluster.client(at): 0 for _ in range(60)}
    send_for(cluster, sent, data[:stall_at], 5000, read_bytes)
    send_for(cluster, sent, data, 15_000, read_bytes)
    assert [len(client.replies) for client in sent] == [replies] * 60
    assert {str(client.take()[-1]).count("OK") for client in sent} == {max(1, replies - 2)}


@pytest.mark.parametrize("stall_at", [300_000, 1_500_000])
def test_clients_that_never_resume_delay_other_uploads_only_once(stall_at):
    cluster, (data, replies) = roomy_cluster(), LARGE_UPLOADS["large commands"]
    send_for(cluster, {cluster.client("A"): 0 for _ in range(60)}, data[:stall_at], 100)
    assert cluster.client("A").ask("SET short 1") == b"OK"
    sent = {cluster.client("A"): 0 for _ in range(3)}
    send_for(cluster, sent, data, 15_000)
    assert [len(client.replies) for client in sent] == [replies] * 3
    assert info(cluster, "A", "client_memory_bytes") <= 32 * MIB


@anywhere
def test_an_upload_behind_a_blocking_command_delays_no_other(cluster, at):
    for _ in range(2):
        hold(cluster, at, 2_200_000)
    blocked = cluster.client(at)
    blocked.send_bytes(_encode("BLPOP none 0") + _encode([b"SET", b"k", bytes(MIB)]))
    cluster.run(500)
    assert [client.take() for client in upload_together(cluster, at, UPLOAD, 2)] == [[b"OK"]] * 2
    assert not blocked.replies


@anywhere
def test_uploads_that_take_turns_are_refused_without_a_quorum(cluster, at):
    for id in "AB":
        cluster.hold(id)
    clients = upload_together(cluster, at, UPLOAD, 30)
    assert {client.take()[0].split()[0] for client in clients} <= {"-CLUSTERDOWN", "-UNKNOWN"}


@anywhere
def test_large_reads_wait_for_memory_while_small_ones_go_ahead(cluster, at):
    readers = []
    for _ in range(60):
        readers.append(NonReadingClient(cluster.hosts[at]).send("GET large"))
        cluster.settle()
    assert 20 < sum(bool(reader.unread) for reader in readers) < 32
    assert cluster.client(at).ask("STRLEN large") == len(VALUE)
    for _ in range(4):  # This takes longer than the request timeout.
        cluster.run(PATIENCE_MS - 500)
        for reader in readers:
            reader.read()
    assert all(reader.take() == [VALUE] and not reader.is_closed for reader in readers)


@anywhere
def test_idle_holders_give_way_to_a_read_that_has_waited(cluster, at):
    holders = [hold(cluster, at, size) for size in (3_000_000, 3_500_000)]
    reader = cluster.client(at).send("GET large")
    cluster.run(PATIENCE_MS - 100)
    assert not reader.replies
    cluster.run(200)
    assert reader.take() == [VALUE]
    assert [holder.is_closed for holder in holders] == [False, True]


@anywhere
def test_long_reads_of_one_kind_run_one_at_a_time_and_do_not_time_out_meanwhile(cluster, at):
    members = names(2000)
    cluster.client("A").ask([b"SADD", b"set", *members])
    assert cluster.client(at).ask("CONFIG SET request_timeout_ms 500") == b"OK"
    readers = [cluster.client(at).send("SMEMBERS set", "SCARD set") for _ in range(60)]
    other, began_ms = cluster.client(at).send("KEYS s*"), cluster.now_ms
    for _ in step_slowly(cluster, 20, lambda: all(len(reader.replies) == 2 for reader in readers)):
        assert len(cluster[at].applier.keyspace.db.snapshots) <= 2
        assert other.replies == [[b"set"]] or not readers[10].replies
    assert cluster.now_ms - began_ms > 500
    assert all(reader.take() == [members, 2000] for reader in readers)


@pytest.mark.parametrize("read", ["SMEMBERS set", "SUNION set set", "SRANDMEMBER set 20000", "RANGE - +", "KEYS *"])
def test_a_long_read_does_not_copy_a_value_that_it_cannot_return(cluster, read):
    client, db = cluster.client("A"), cluster["A"].applier.keyspace.db
    client.ask([b"SADD", b"set", *names(30_000)] if "set" in read else [b"MSET", *names(60_000)])
    client.ask("HSET hash field old")
    client.send(read)
    while not db.snapshots:
        assert cluster._step()
    (saved,) = db.snapshots
    db.save(b"hash")
    assert all(value is db.get(key) for key, (value, _) in saved.keys.items())


@anywhere
def test_a_client_may_write_a_whole_pipeline_before_it_reads(cluster, at):
    client = NonReadingClient(cluster.hosts[at])
    for _ in range(30):
        client.send(*[[b"INCR", b"k" * 500]] * 100)
        cluster.run(200)
        assert client.id not in client.host._held
    client.host.post_from_client(ev.CLIENT_EOF, client.id)
    while client.unread:
        client.read()
        cluster.run(10)
    assert client.take() == list(range(1, 3001))
    assert client.is_closed


@anywhere
def test_a_pipeline_does_not_time_out_while_its_commands_succeed(cluster, at):
    cluster.slow_disk(50, "A", "B", "C")
    client = cluster.client(at).send(*["SELECT 0", "PING", "INCR n"] * 150)
    cluster.run(5000)
    assert len(client.replies) < 450
    cluster.run(10_000)
    assert client.take()[2::3] == list(range(1, 151))


@pytest.mark.parametrize("commands", [1, 10])
def test_many_busy_clients_neither_time_out_nor_block_a_later_client(cluster, monkeypatch, commands):
    assert cluster.client("A").ask("CONFIG SET request_timeout_ms 1000") == b"OK"
    monkeypatch.setattr(turn, "COMMANDS_PER_TURN", commands)
    crowd = [cluster.client("A").send(*["SET k v"] * commands) for _ in range(200)]
    steps = step_slowly(cluster, 20, lambda: all(len(client.replies) == commands for client in crowd))
    next(steps)
    later = cluster.client("A").send("PING")
    answered = [bool(later.replies) for _ in steps]
    assert answered[4]
    assert len(answered) * 20 > 1000
    assert all(client.take() == [b"OK"] * commands for client in crowd)


def test_a_crowd_at_a_follower_does_not_time_out_behind_a_busy_leader(cluster):
    for id in "AB":
        assert cluster.client(id).ask("CONFIG SET request_timeout_ms 1000") == b"OK"
    cluster.hosts["A"].work_ms = 15
    crowd = [cluster.client("B").send("INCR n") for _ in range(400)]
    assert len(list(step_slowly(cluster, 20, lambda: all(client.replies for client in crowd)))) * 20 > 1000
    assert {client.take()[0] for client in crowd} == set(range(1, 401))


def test_a_pipeline_beyond_a_quarter_of_the_budget_is_paused_only_briefly(cluster):
    client, paused_ms = NonReadingClient(cluster.hosts["A"]), 0
    for _ in range(60):
        client.send(*[[b"GET", b"k" * 1000]] * 100)
        cluster.settle()
        while client.id in client.host._held and paused_ms < 2000:
            cluster.run(100)
            paused_ms += 100
    assert 0 < paused_ms <= 1100
    assert not client.is_closed


def test_stalled_uploads_delay_another_one_only_briefly(cluster):
    for _ in range(2):
        hold(cluster, "A", 2_200_000)
    data = _encode([b"SET", b"k", bytes(90_000)])
    for _ in range(40):
        cluster.client("A").send_bytes(data[:-10])
    cluster.settle()
    assert cluster["A"].clients.intake.waiting_for_memory == 39
    client = cluster.client("A")
    client.send_bytes(data)
    cluster.run(1500)
    assert client.take() == [b"OK"]


def test_the_long_reads_of_clients_that_have_left_go_last(cluster):
    cluster.client("A").ask([b"SADD", b"set", *names(2000)])
    crowd = [cluster.client("A").send("SMEMBERS set") for _ in range(100)]
    for each in crowd:
        each.host.post_from_client(ev.CLIENT_EOF, each.id)
    client = cluster.client("A").send("SMEMBERS set")
    list(step_slowly(cluster, 20, lambda: client.replies))
    assert len(client.take()[0]) == 2000
    assert sum(each.is_closed for each in crowd) < 20


def test_the_leader_stops_building_replies_that_it_cannot_send(cluster):
    cluster.hold("A")
    clients = []
    for _ in range(60):
        clients.append(cluster.client("A").send("MULTI", "GET large", "EXEC"))
        cluster.settle()
    assert sum(each.output.pending_bytes for each in cluster["A"].sessions.all()) < LIMIT // 2
    assert cluster.client("A").ask("PING") == b"PONG"
    cluster.heal()
    cluster.run(500)
    assert all(client.take()[2] == [VALUE] for client in clients)


def test_requests_wait_for_a_member_that_does_not_take_its_replies():
    cluster, unsent = led_by("A"), Unsent()
    cluster["A"].sessions.memory.get_unsent = lambda: unsent
    unsent.members["B"] = LINK_BYTES_MAX + 1
    cluster.run(MEASURED_MS)
    client = cluster.client("B").send("INCR n")
    assert cluster.client("C").ask("INCR n") == 1
    assert not client.replies
    unsent.members.clear()
    cluster.run(200)
    assert client.take() == [2]


def test_a_follower_forwards_only_a_window_of_large_requests(cluster, monkeypatch):
    monkeypatch.setattr(sender, "WINDOW_BYTES", 2 * len(VALUE))
    cluster.hold("B>A")
    clients = [cluster.client("B").send([b"SET", b"k", VALUE]) for _ in range(6)]
    clients.append(cluster.client("B").send("SET short 1"))
    cluster.settle()
    forwards = cluster.messages("B>A", sender.Forward)
    assert sorted(request[5][0][1] for each in forwards for request in each.requests) == [b"k", b"k", b"short"]
    cluster.heal()
    assert [client.take() for client in clients] == [[b"OK"]] * 7


def test_the_budget_always_has_room_for_the_largest_reply():
    cluster = led_by("A")
    client = cluster.client("A")
    assert "at least twice output_bytes_max" in client.ask("CONFIG SET client_memory_bytes_max 100mb")
    assert client.ask("CONFIG SET output_bytes_max 1gb unread_replies_bytes_max 1mb") == b"OK"
    assert info(cluster, "A", "client_memory_bytes_max") == 2048 * MIB
    assert client.ask("CONFIG SET script_memory_bytes_max 4gb") == b"OK"
    assert info(cluster, "A", "client_memory_bytes_max") == 4096 * MIB
