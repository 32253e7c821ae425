"""Tests that HyperLogLog counters have Redis's bytes and estimates, and what their commands log."""

from random import Random

import pytest

from kvnode.reply import CommandError
from kvnode.store.commands.strings import hyperloglog as commands
from kvnode.store.limits import Limits
from kvnode.store.types import hyperloglog as counters
from kvnode.store.types.hyperloglog import CORRUPT, NOT_A_COUNTER, REGISTERS, union
from kvnode.versions import SUPPORTED
from tests.support.comparison import NOW_MS, Comparison, compare_short_commands
from tests.support.forms import size
from tests.support.leader import Leader, drain
from tests.support.small_cluster import led_by

DENSE, SPARSE = (b"HYLL%c" % encoding + bytes(10) + b"\x80" for encoding in (0, 1))

REQUESTS = """
PFCOUNT none; PFCOUNT none other; PFADD empty; PFADD empty; GET empty; PFCOUNT empty
PFADD a '' 1 1234567 12345678 123456789; PFADD a 1; GET a; TYPE a; PFADD b 1 2 3; PFCOUNT a b none a
EXPIREAT b 4102444800; PFADD b 4; PFMERGE b a none; EXPIRETIME b; GET b; PFCOUNT b; PFMERGE new; GET new
SET text hello; PFADD text; PFCOUNT text; PFCOUNT a text; PFMERGE text a; PFMERGE c text; EXISTS c
SET text ''; PFADD text a; PFMERGE text; RPUSH list 1; PFADD list a; PFCOUNT list; PFMERGE a list; PFMERGE list a
APPEND a hello; PFCOUNT a; PFCOUNT b a; PFMERGE b a; SETRANGE a 4 x; PFCOUNT a
"""


def packed(ranks):
    return int("".join(f"{rank:06b}" for rank in reversed(ranks)), 2)


def dense(ranks):
    return DENSE + packed(ranks).to_bytes(12_288, "little")


def leader_with(**counts):
    leader = Leader(version=SUPPORTED)
    leader.keyspace.now_ms = NOW_MS
    for key, count in counts.items():
        leader.execute("PFADD", key, *(f"{key}{number}" for number in range(count)))
    leader.commit()
    return leader


def compare_counter(both, key):
    both.compare("GET", key)
    both.compare("PFCOUNT", key, "none")  # With two keys, Redis does not store the estimate.


def test_replies_equal_those_of_redis(redis):
    compare_short_commands(redis, REQUESTS.replace(";", "\n"))


def test_a_counter_becomes_dense_at_the_same_element_as_in_redis(redis):
    both, lengths = Comparison(redis), set()
    for elements in (range(1_640), *([number] for number in range(1_640, 1_665)), range(20_000)):
        both.compare("PFADD", "k", *elements)
        compare_counter(both, "k")
        lengths.add(both.leader.ask("STRLEN", "k"))
    assert {3_000, 12_304} <= lengths
    both.leader.assert_state_is_reproducible()


def test_merges_have_the_bytes_of_redis(redis):
    both = Comparison(redis)
    for key, count in {"a": 30, "b": 900, "c": 950, "dense": 2_000}.items():
        both.compare("PFADD", key, *(f"{key}{number}" for number in range(count)))
    for keys in ("new a b", "a b", "b c", "c dense", "dense a"):
        both.compare("PFMERGE", *keys.split())
        compare_counter(both, keys.split()[0])
    both.leader.assert_state_is_reproducible()


def test_long_elements_are_hashed_in_slices(redis):
    both = Comparison(redis)
    both.compare("PFADD", "k", *(Random(1).randbytes(length) for length in (8_191, 8_192, 8_193, 16_384, 100_003)))
    compare_counter(both, "k")
    assert both.leader.sliced_commands == 1


def test_a_rank_that_no_sparse_counter_can_hold_makes_it_dense(redis):
    both = Comparison(redis)
    both.compare("PFADD", "k", "a", bytes.fromhex("19c2691fccd06006"))  # Its hash is 0.
    compare_counter(both, "k")
    assert both.leader.ask("GETRANGE", "k", 0, 16) == DENSE + bytes([51])


def test_extreme_registers_have_the_estimates_of_redis(redis):
    both = Comparison(redis)
    for ranks in ([0], [1], [30, 31], [40, 51], [48], [50], [51], [63], [0, 63], list(range(64))):
        both.compare("SET", "k", dense(ranks * (REGISTERS // len(ranks))))
        both.compare("PFCOUNT", "k")


@pytest.mark.parametrize("write", ["PFADD k d", "PFMERGE k other"])
def test_a_counter_with_a_cached_estimate_keeps_counting(redis, write):
    redis.prepare("PFADD", "k", "a", "b", "c")
    redis.prepare("PFCOUNT", "k")
    leader = leader_with(other=1)
    leader.ask("SET", "k", redis.ask("GET", "k"))
    assert leader.ask("PFCOUNT", "k") == 3
    leader.ask(*write.split())
    assert leader.ask("PFCOUNT", "k") == 4
    redis.ask("SET", "k", leader.ask("GET", "k"))
    assert redis.ask("PFCOUNT", "k") == 4


def test_a_union_has_the_maximum_of_every_pair_of_registers():
    first, second = [index % 64 for index in range(REGISTERS)], [index // 64 % 64 for index in range(REGISTERS)]
    assert union(packed(first), packed(second)) == packed(list(map(max, first, second)))


def test_an_addition_logs_only_the_bytes_that_it_changes():
    leader = leader_with(dense=2_000, sparse=100)
    for key in ("dense", "sparse"):
        old = leader.ask("GET", key)
        assert leader.ask("PFADD", key, "new") == 1
        ((verb, _, offset, data),) = leader.commit()
        assert verb == "SETRANGE"
        assert data[0] != old[offset]
        assert len(data) <= 2 or key == "sparse"  # A new run moves those after it.
        assert leader.ask("PFADD", key, "new") == 0
        leader.ask("PFCOUNT", key)
        leader.ask("PFMERGE", key, key)
        assert leader.commit() == []


def test_a_long_key_is_not_repeated_for_each_register():
    key = "k" * 20_000
    leader = leader_with()
    leader.ask("SET", key, dense([0] * REGISTERS))
    leader.commit()
    leader.ask("PFADD", key, *range(100))
    assert [entry[0] for entry in leader.commit()] == ["SETRANGE"]


def test_a_counter_that_shrinks_keeps_its_ttl(redis):
    both = Comparison(redis)
    both.compare("SET", "k", SPARSE + b"\x80\x00\x80\x7f\xfc", "EXAT", 4_102_444_800)
    both.compare("SET", "gap", SPARSE + b"\x00\x80\x7f\xfd")
    both.compare_lines(["PFMERGE k gap", "GET k", "EXPIRETIME k"])
    assert both.leader.ask("GET", "k") == SPARSE + b"\x82\x7f\xfc"


def test_limits_apply():
    leader = Leader(Limits(key_bytes_max=5, value_bytes_max=50))
    assert "key is too long" in leader.ask("PFADD", "long key")
    assert leader.ask("PFADD", "k", "a") == 1
    assert "value is too long" in leader.ask("PFADD", "k", *range(50))
    for name in ("PFCOUNT", "PFMERGE"):
        assert "too many keys" in leader.ask(name, *range(10_001))
    assert leader.ask("PFCOUNT", "k") == 1


def test_a_month_of_counters_is_counted_at_once_and_more_as_of_one_moment():
    leader = leader_with(a=2_000, b=2_000)
    expected = leader.start("PFCOUNT", *["a"] * 30, "b")
    assert abs(expected - 4_000) < 100
    counting = leader.start("PFCOUNT", *["a"] * 200, "b")
    next(counting)
    leader.ask("PFADD", "b", *range(500))
    assert drain(counting) == expected


def test_a_follower_counts_without_the_leader():
    cluster = led_by("A")
    assert cluster.client("B").ask("PFADD k a b c") == 1
    reader = cluster.client("C")
    assert reader.ask("PFCOUNT k") == 3
    assert b"cmdstat_pfcount" in reader.ask("INFO commandstats")
    assert b"cmdstat_pfcount" not in cluster.client("A").ask("INFO commandstats")


def forged(random):
    """Return a valid counter that Redis would not have built, or a corrupt one."""
    if random.random() < 0.2:
        value = bytearray(DENSE + random.randbytes(12_288))
    else:
        value, left = bytearray(SPARSE), REGISTERS
        for code in random.choices(b"\x00\x00\x01\x3f\x80\x80\x81\x83\x84\xff", k=random.choice((0, 5, 50, 1_000))):
            value.append(code)
            left -= (code & 3 if code & 0x80 else code) + 1
        value += (0x4000 + left - 1).to_bytes(2)
    for _ in range(random.choice((0, 0, 1, 3))):
        at = random.choice((random.randrange(20), random.randrange(len(value) + 1), len(value)))
        value[at : at + random.choice((0, 1, 1, 20_000))] = random.randbytes(random.choice((0, 1, 1, 2, 40)))
    return bytes(value)


def test_a_corrupt_counter_gets_an_error_and_is_not_changed():
    random, leader, errors = Random(1), leader_with(), set()
    for value in (
        SPARSE,
        SPARSE + b"\x7f",
        SPARSE + b"\x7f" * 10**6,
        *(forged(random) for _ in range(size(30, 100, long=600))),
    ):
        leader.ask("FLUSHALL")
        leader.ask("SET", "k", value)
        for request in ("PFCOUNT k", "PFCOUNT k k", "PFADD k a b c d", "PFMERGE new k", "PFMERGE k new"):
            reply = leader.execute(*request.split())  # This checks that an error has no effects.
            if isinstance(reply, CommandError):
                errors.add(reply.text)
        leader.commit()
    assert errors == {CORRUPT, NOT_A_COUNTER}


@pytest.mark.system
def test_forged_counters_behave_as_in_redis(live_redis):
    both, random = Comparison(live_redis), Random(2)
    for _ in range(size(100, 300, long=1_500)):
        both.compare("MSET", "a", forged(random), "b", forged(random))
        for _ in range(5):
            request = "PFADD", "a", random.random()
            both.leader.commit()
            is_corrupt = both.leader.ask(*request) == f"-{CORRUPT}"
            both.leader.roll_back()
            if is_corrupt:  # Redis's PFADD accepts some truncated counters, which its PFCOUNT then refuses.
                assert live_redis.run("PFCOUNT", "a", "none") == f"-{CORRUPT}\r\n".encode()
            else:
                both.compare(*request)
        compare_counter(both, "a")
        both.compare_lines(["PFMERGE a b", "GET a", "PFCOUNT a", "PFCOUNT b"])


@pytest.mark.system
def test_random_counters_have_the_bytes_of_redis(live_redis):
    def request(random):
        key, other = random.choices("abcd", k=2)
        elements = [random.randbytes(random.randrange(30)) for _ in range(random.choice((1, 5, 50, 500)))]
        requests = [("PFADD", key, *elements), ("GET", key), ("PFCOUNT", key, other), ("PFMERGE", key, other)]
        return random.choices([*requests, ("DEL", key, other)], (8, 6, 3, 1, 1))[0]

    Comparison(live_redis).compare_random(request, size(400, 800, long=4_000))


@pytest.fixture
def estimated(monkeypatch):
    """The estimates that were computed. Each calls `_sigma` once."""
    calls, sigma = [], counters._sigma
    monkeypatch.setattr(commands, "_estimates", {})
    monkeypatch.setattr(counters, "_sigma", lambda share: calls.append(share) or sigma(share))
    return calls


@pytest.mark.parametrize("request_", ["PFCOUNT a", "PFCOUNT none a"])
def test_a_follower_estimates_again_only_after_a_change(estimated, request_):
    client = led_by("A").client("B")
    client.ask([b"SET", b"a", DENSE + bytes(12_288)])
    for count, change in enumerate(["PFADD a x", "PFADD a y", "SETBIT a 135 1"], 1):
        client.ask(change)
        assert [client.ask(request_) for _ in range(3)] == [count] * 3
        assert len(estimated) == count


def test_an_estimate_does_not_outlive_a_rollback():
    leader = leader_with(a=3)
    leader.execute("PFADD", "a", "x")
    assert leader.execute("PFCOUNT", "a") == 4
    leader.roll_back()
    assert leader.execute("PFCOUNT", "a") == 3


def test_slightly_too_many_counters_that_are_read_in_turn_are_mostly_remembered(estimated, monkeypatch):
    monkeypatch.setattr(commands, "ESTIMATES_MAX", 50)
    keys = [f"k{number}:" for number in range(55)]
    leader = leader_with(**dict.fromkeys(keys, 1))
    assert {leader.execute("PFCOUNT", key) for key in keys * 5} == {1}
    assert len(estimated) < 3 * len(keys)
    assert len(commands._estimates) <= 50


def test_a_merge_of_sparse_counters_does_not_search_from_the_start_for_each_register(monkeypatch):
    leader, strides = leader_with(a=300), []
    monkeypatch.setattr(counters, "sum", lambda lengths: strides.append(1) or sum(lengths), raising=False)
    leader.execute("PFMERGE", "b", "a")
    assert 250 < len(strides) < 700
