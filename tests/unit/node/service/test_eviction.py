"""Which keys the leader evicts, and what writes see meanwhile."""

import random
from collections import OrderedDict
from itertools import accumulate

import pytest

from kvclient.migration.pieces import temporary_name
from kvnode.node import events as ev
from kvnode.node import turn
from kvnode.node.service import eviction
from kvnode.store import database
from tests.support.node.caching import LIMIT, OOM, declare, evicted, fill, memory, pipeline, sets, with_cache
from tests.support.node.clients import check_converged, info_fields, script
from tests.support.small_cluster import led_by

both_roles = pytest.mark.parametrize("at", "AB")


@pytest.fixture
def short_turns(monkeypatch):
    monkeypatch.setattr(eviction, "VISITS_MAX", 10)
    monkeypatch.setattr(turn, "COMMANDS_PER_TURN", 20)


def test_nothing_is_evicted_by_default():
    cluster = led_by("A", maxmemory=LIMIT)
    assert pipeline(cluster.client("A"), sets("cache:", 100, options="EX 100"))[-1] == OOM
    cluster.run(2000)
    assert evicted(cluster) == []
    assert cluster["A"].applier.keyspace.uses is None


@both_roles
@pytest.mark.parametrize(
    ("declaration", "db", "kept"),
    [
        ("cache_keys c:[0-9]*,d*", 0, "SET c:lock 1 EX 100"),
        ("cache_keys c:* cache_exempt_keys *lock*", 3, "SET c:lock 1 EX 100"),
        ("cache_databases 15", 15, "SET c:lock 1 EX 100"),
        ("maxmemory_policy volatile-ttl", 0, "SET c:lock 1"),
        ("cache_databases 0 cache_policy volatile-lru", 0, "SET c:lock 1"),
        ("cache_keys c:* cache_policy volatile-ttl", 0, "SET c:lock 1"),
        ("maxmemory_policy allkeys-lfu cache_exempt_keys c:lock,jobs", 2, "SET c:lock 1"),
    ],
)
def test_a_cache_takes_ten_times_the_limit_and_other_keys_stay(at, declaration, db, kept):
    cluster = with_cache(declaration)
    client, cache = cluster.client(at), cluster.client(at)
    assert pipeline(client, [kept, "RPUSH jobs 1"]) == [b"OK", 1]
    cache.ask(f"SELECT {db}")
    fill(cache, count=800, options="EX 1000")
    assert pipeline(client, ["GET c:lock", "RPUSH jobs 2"]) == [b"1", 2]
    check_converged(cluster)
    assert 0.95 * LIMIT < memory(cluster) <= 0.99 * LIMIT
    fields = info_fields(cluster.client("A"))
    assert int(fields["evicted_keys"]) == len(evicted(cluster)) == 800 - len(cache.ask("KEYS c:0*"))
    assert fields["why_no_writes"] == ""


def test_receipts_and_temporary_keys_stay():
    cluster = with_cache("maxmemory_policy allkeys-lru")
    client, kept = cluster.client("A"), [b"kvnode:receipts", temporary_name(b"k"), temporary_name(b"k") + b":step"]
    pipeline(client, [[b"HSET", key, b"field", b"value"] for key in kept])
    declare(cluster, "maxmemory 1")
    assert client.ask([b"EXISTS", *kept]) == 3


@both_roles
@pytest.mark.parametrize("declaration", ["cache_keys c:*", "cache_databases 0 cache_exempt_keys kept*"])
def test_a_write_gets_oom_only_once_no_cache_key_remains(at, declaration, short_turns):
    cluster = with_cache(declaration)
    client = cluster.client(at)
    fill(client, count=100)
    replies = pipeline(client, [each for write in sets("kept", 90) for each in (write, "KEYS c:*")])
    assert replies[replies.index(OOM) + 1] == []
    assert "exceeds maxmemory" in info_fields(cluster.client("A"))["why_no_writes"]
    # The hand is resting now, and the freed space holds one cache key at a time.
    assert set(pipeline(client, ["DEL kept000000", *sets("c:", 20)])) == {1, b"OK"}


def test_cache_keys_are_found_although_the_index_lags(monkeypatch):
    cluster = led_by("A")
    monkeypatch.setattr(database.Database.merge_some, "__defaults__", (5,))
    client = cluster.client("A")
    fill(client, count=10, size=5000)
    fill(client, "kept", 300, 100)
    assert client.ask(f"CONFIG CLUSTERSET cache_keys c:* maxmemory {LIMIT}") == b"OK"
    assert client.ask("SET k v") == b"OK"
    assert evicted(cluster)


def test_a_lap_through_an_index_that_is_emptied_proves_nothing(monkeypatch):
    monkeypatch.setattr(database, "REMOVED_SPARE_BYTES", 0)
    cluster = with_cache("cache_keys a:*,c:*")
    client = cluster.client("A")
    pipeline(client, [*sets("c:", 5), *sets("kept", 60, 1, options="PX 2000")])
    cluster.run(1500)
    node = cluster["A"]
    hand, keyspace = node.services.leader.eviction, node.applier.keyspace
    hand._advance(keyspace.uses)  # The lap has begun with the first prefix.
    monkeypatch.setattr(database.Database, "merge_some", lambda *_: False)  # The node is never idle.
    cluster.run(1000)
    assert keyspace.db.relistings == 1
    while hand._advance(keyspace.uses):
        assert not hand._keys
    assert not hand._is_exhausted()


@pytest.mark.parametrize(
    ("declaration", "kept", "needs_index"),
    [("cache_databases 0", 0, False), ("cache_keys c:*", 20, False), ("cache_keys c:*", 2000, True)],
)
def test_a_busy_cache_keeps_an_index_only_if_its_keys_are_few(declaration, kept, needs_index, monkeypatch):
    monkeypatch.setattr(database, "REMOVED_SPARE_BYTES", 0)
    cluster = with_cache(declaration, limit=LIMIT + 152 * kept)
    client = cluster.client("A")
    pipeline(client, [*sets("kept", kept, 1), *sets("c:", 300, 100)])
    cluster.run(1100)
    for number in range(10):
        fill(client, f"c:{number}:", 300, 100)
    for id in "AB":
        assert (len(cluster[id].applier.keyspace.db.index) > kept / 2) == needs_index
    assert len(client.wait_for("KEYS kept*")) == kept
    assert int(info_fields(client)["cache_bytes"]) > 0.8 * LIMIT


@both_roles
def test_no_key_vanishes_inside_a_script_or_transaction(at, monkeypatch):
    monkeypatch.setattr(turn, "COMMANDS_PER_TURN", turn.SLICE_COST)
    cluster = with_cache()
    client = cluster.client(at)
    fill(client)
    source = "for i = 1, 200 do redis.call('SET', 'c:s' .. i, string.rep('v', 500)) end "
    assert client.wait_for(script(source + "return #redis.call('KEYS', 'c:s*')")) == 200
    wide = "MSET " + " ".join(f"c:t{number} v" for number in range(1500))
    monkeypatch.setattr("kvnode.store.commands.transactions.SLICE_S", -1)  # The transaction takes several turns.
    before, _, after = pipeline(client, ["MULTI", "KEYS c:*", wide, "KEYS c:*", "EXEC"])[-1]
    assert len(after) == len(before) + 1500
    check_converged(cluster)
    assert memory(cluster) <= LIMIT


def test_a_transaction_may_exceed_the_margin_of_a_full_cache():
    cluster = with_cache(value_bytes_max=2000)
    client = cluster.client("A")
    fill(client)
    assert pipeline(client, ["MULTI", *sets("c:t", 50), "EXEC"])[-1] == [b"OK"] * 50
    assert pipeline(client, ["MULTI", *sets("c:t", 500), "EXEC"])[-1] == OOM


@pytest.mark.parametrize("write", ["SET k v", script("return redis.call('SET', 'k', 'v')")])
def test_writes_go_on_while_the_data_shrinks_to_a_lowered_limit(write, short_turns):
    cluster = with_cache(limit=10 * LIMIT, value_bytes_max=2000)
    client = cluster.client("A")
    fill(client, count=800)
    assert set(pipeline(client, [f"CONFIG SET maxmemory {LIMIT}", write, *sets("c:new", 1600)])) == {b"OK"}
    verbs = [entry[0] for entry in cluster.log("A")]
    verbs = verbs[verbs.index("EVICT") :]
    assert verbs.index("SET") < 20
    assert max(accumulate(1 if verb == "SET" else -0.5 for verb in verbs[:1000])) <= 2
    assert memory(cluster) <= LIMIT


def test_a_pipeline_starves_neither_a_short_write_nor_a_long_one(monkeypatch):
    monkeypatch.setattr(turn, "COMMANDS_PER_TURN", 200)
    cluster = with_cache()
    flood, short, long = (cluster.client("A") for _ in range(3))
    fill(flood)
    flood.send(*sets("c:flood", 3000, 200))
    short.send("SET short 1")
    long.send("MSET" + " long 1" * 1500)
    cluster.run(300)
    assert {*flood.take(), *short.take(), *long.take()} == {b"OK"}
    entries = [str(entry) for entry in cluster.log("A")]
    places = {word: next(at for at, text in enumerate(entries) if word in text) for word in ("short", "long", "002000")}
    assert max(places, key=places.get) == "002000"


def test_an_exemption_holds_from_its_own_entry_on():
    cluster = with_cache()
    client = cluster.client("A")
    fill(client)
    before = len(evicted(cluster))
    cluster.hold("A")
    cluster.client("A").send("CONFIG CLUSTERSET cache_exempt_keys c:0*")
    cluster.settle()
    client.send(*sets("kept", 10))
    cluster.run(60)
    cluster.heal()
    cluster.run(200)
    assert client.take()[-1] == OOM
    assert len(evicted(cluster)) == before


def test_a_deposed_leader_undoes_its_evictions_and_the_next_one_goes_on():
    cluster = with_cache()
    fill(cluster.client("A"))
    keys = cluster.client("A").ask("KEYS *")
    cluster.partition("A")
    cluster.client("A").send(*sets("c:lost", 100))
    reader = cluster.client("A").send([b"EXISTS", *keys])
    cluster.settle()
    assert len(evicted(cluster)) > len(evicted(cluster, "B"))
    assert reader.replies == []
    cluster.elect("B")
    assert cluster.client("B").wait_for("KEYS *") == keys
    fill(cluster.client("C"), "c:later")
    cluster.heal()
    check_converged(cluster, 3000)


def test_a_checkpoint_and_a_new_member_have_the_evictions_and_the_declaration():
    cluster = with_cache()
    fill(cluster.client("A"))
    assert cluster.client("B").wait_for("SAVE") == b"OK"
    cluster.crash("B")
    cluster.start("B")
    cluster.add_member("D")
    for id in "BD":
        check_converged(cluster)
        cluster.elect(id)
        fill(cluster.client("A"), f"c:{id}")


@both_roles
def test_watchers_subscribers_and_the_feed_hear_of_an_eviction(at):
    cluster = with_cache()
    watcher, subscriber = cluster.client(at), cluster.client(at)
    pipeline(watcher, ["CONFIG SET notify-keyspace-events KEe", "SET c:k v", "WATCH c:k"])
    cursor = watcher.wait_for("CHANGES $")[0]
    subscriber.wait_for("PSUBSCRIBE __key*")
    declare(cluster, "maxmemory 1")
    assert [message[2:] for message in subscriber.take()] == [
        [b"__keyspace@0__:c:k", b"evicted"],
        [b"__keyevent@0__:evicted", b"c:k"],
    ]
    assert pipeline(watcher, ["MULTI", "GET c:k", "EXEC"])[-1] is None
    assert [change[3:] for change in watcher.wait_for([b"CHANGES", cursor])[1]] == [[b"DEL", b"c:k"]]


def test_a_pause_stops_evictions_and_its_end_causes_no_oom():
    cluster = with_cache()
    client = cluster.client("A")
    fill(client, count=50)
    client.wait_for("CLIENT PAUSE 60000 WRITE")
    declare(cluster, "maxmemory 10000")
    writer = cluster.client("A").send("SET k v")
    cluster.run(500)
    assert evicted(cluster) == []
    assert pipeline(client, ["CLIENT UNPAUSE", "SET k v"]) == [b"OK"] * 2
    cluster.run(100)
    assert writer.take() == [b"OK"]


def test_evictions_leave_the_reserve_of_a_full_disk_alone():
    cluster = with_cache()
    client = cluster.client("B")
    fill(client, count=50)
    cluster.fill_disk(*"ABC", reserve=100)
    for host in cluster.hosts.values():
        host.post(ev.DISK_FULL, "No space left on device")
    cluster.run(2000)
    declare(cluster, "maxmemory 10000")
    assert client.wait_for("SET k v").startswith("-MISCONF")
    assert client.wait_for("DEL c:000000") == 1
    assert evicted(cluster) == []
    cluster.free_disk(*"ABC")
    for host in cluster.hosts.values():
        host.post(ev.DISK_HAS_SPACE)
    cluster.run(3000)
    fill(client)


def test_evictions_share_the_records_of_the_writes():
    cluster = with_cache()
    client = cluster.client("A")
    fill(client)
    before = len(cluster.hosts["A"].records)
    for write in sets("c:new", 20):
        client.wait_for(write)
    assert len(cluster.hosts["A"].records) == before + 20


@pytest.mark.parametrize("declaration", ["cache_keys c:*", "cache_databases 0"])
def test_new_keys_with_rising_names_displace_the_old_ones(declaration):
    cluster = with_cache(declaration, ids="A")
    client = cluster.client("A")
    fill(client, "c:z", 400, 100)
    fill(client, "c:a", 2000, 100)
    assert client.ask("KEYS c:z*") == []
    assert len(client.ask("KEYS c:a0019*")) >= 95


@pytest.mark.parametrize("declaration", ["cache_keys c:*", "cache_databases 0"])
def test_the_hit_ratio_is_no_worse_than_that_of_exact_lru(declaration):
    cluster = with_cache(declaration, ids="A")
    client, chance = cluster.client("A"), random.Random(1)
    names = [f"c:{number:06}" for number in chance.sample(range(10**6), 4000)]
    trace = chance.choices(names, [1 / rank for rank in range(1, 4001)], k=10_000)
    misses = 0
    for start in range(0, len(trace), 20):
        keys = trace[start : start + 20]
        missed = {key: None for key, value in zip(keys, client.ask(f"MGET {' '.join(keys)}"), strict=True) if not value}
        misses += len(pipeline(client, [f"SET {key} {'v' * 100}" for key in missed])) if missed else 0
    lru, size, lru_misses = OrderedDict(), client.ask("DBSIZE"), 0
    for key in trace:
        lru_misses += lru.pop(key, 1)
        lru[key] = 0
        if len(lru) > size:
            lru.popitem(last=False)
    assert misses <= lru_misses
