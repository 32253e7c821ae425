"""Tests the generic key commands against a redis-server, and their effects on expiry times, hashes and the log."""

from __future__ import annotations

from itertools import product
from typing import Any

import google_crc32c
import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.node.commands import command_docs
from kvnode.reply import RAISE_IT
from kvnode.store.commands.keys.dumps import ELEMENTS_MAX
from kvnode.store.commands.keys.scans import randomkey
from kvnode.store.effects import ENTRY_BYTES
from kvnode.store.keyspace import KeySpace
from kvnode.store.limits import DEFAULT_LIMITS, Limits
from kvnode.store.table import SPREAD_MIN
from kvnode.store.types.hashes import HASH
from kvnode.store.types.registry import effects_of
from kvnode.store.types.strings import IN_PLACE_BYTES
from kvnode.store.view import View
from tests.support.comparison import NOW_MS
from tests.support.key_space import content
from tests.support.leader import Leader, drain
from tests.support.recorded_redis import label_of
from tests.support.redis_server import Connection

NOT_OURS = "-ERR DUMP payload version or checksum are wrong"
REPLACING = ("RENAME", "COPY REPLACE", "RESTORE")

# Comparison with Redis

SOON_MS = 1_000_000
AT = ["10000", "0", "-1", "x", "", "1.5", " 1", "+1", "01", "-0", "9223372036854775807", "-9223372036854775808",
      "9223372036854775", "-9223372036854775", "-9223372036854776", "99999999999999999999"]  # fmt: skip
CONDITIONS = ["", "NX", "XX", "GT", "LT", "nx", "NX NX", "NX XX", "NX GT", "NX LT", "XX GT", "XX LT", "GT LT", "FOO",
              "XX LT GT", "NX FOO", "XXL", "GT\r\nLT"]  # fmt: skip
EXPIRES = ["EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT"]
ON_KEYS = """
TYPE none|TYPE string|TYPE hash|TYPE|TYPE a b|EXISTS|EXISTS string string none hash|TOUCH|TOUCH string string none hash
DEL|DEL hash hash none goes|UNLINK|UNLINK string string none|TTL string|TTL none|TTL goes|TTL hash|TTL|PTTL string
PTTL none|PTTL goes|EXPIRETIME string|EXPIRETIME none|EXPIRETIME goes|PEXPIRETIME string|PEXPIRETIME none
PEXPIRETIME goes|PERSIST none|PERSIST string|PERSIST goes|PERSIST hash|PERSIST goes goes
RENAME none x|RENAME none none|RENAME string string|RENAME string x|RENAME goes x|RENAME goes string|RENAME string goes
RENAME hash goes|RENAME goes hash|RENAME hash x|RENAME x|RENAME a b c|RENAME string hash|RENAME number none
RENAMENX none x|RENAMENX string string|RENAMENX string x|RENAMENX goes string|RENAMENX hash x|RENAMENX hash goes
RENAMENX none string|RENAMENX x
COPY string|COPY string x|COPY none x|COPY string string|COPY none none|COPY string goes|COPY string goes REPLACE
COPY goes hash replace|COPY hash goes REPLACE|COPY hash x|COPY goes x|COPY string x DB|COPY string x DB 0
COPY string x DB 1|COPY string x DB x|COPY string x DB -1|COPY string x DB 99999999999|COPY string x db 0 replace
COPY string x FOO|COPY string x DB 0 DB 0|COPY string string DB 1|COPY none x DB 1|COPY string x REPLACE DB
COPY string goes REPLACE REPLACE|COPY string x REPLACE FOO|COPY string x DB REPLACE|COPY string x DB 1 FOO
MOVE string 0|MOVE string 1|MOVE none 1|MOVE none 0|MOVE string x|MOVE string -1|MOVE string 99999999999|MOVE string
OBJECT|OBJECT FOO|OBJECT FOO string|OBJECT ENCODING|OBJECT ENCODING none|OBJECT ENCODING string|OBJECT encoding number
OBJECT ENCODING hash|OBJECT ENCODING long|OBJECT ENCODING string string|OBJECT REFCOUNT none|OBJECT REFCOUNT string
OBJECT REFCOUNT|OBJECT IDLETIME none|OBJECT IDLETIME string|OBJECT FREQ none|OBJECT FREQ string|OBJECT FREQ
RANDOMKEY string|DUMP|DUMP none|DUMP string x
RESTORE x 0|RESTORE x 0 foo|RESTORE string 0 foo|RESTORE string x foo|RESTORE x x foo|RESTORE x -1 foo|RESTORE x 0 $string
RESTORE x 0 $hash|RESTORE x 100000 $string|RESTORE string 0 $hash|RESTORE string 0 $hash REPLACE|RESTORE goes 0 $string replace
RESTORE goes 1 $string REPLACE ABSTTL|RESTORE x 1 $string ABSTTL|RESTORE x 9999999999999 $string ABSTTL|RESTORE hash 0 $goes REPLACE
RESTORE x 0 $string ABSTTL ABSTTL|RESTORE x 0 $string IDLETIME|RESTORE x 0 $string IDLETIME 5|RESTORE x 0 $string IDLETIME -1
RESTORE x 0 $string IDLETIME x|RESTORE x 0 $string FREQ|RESTORE x 0 $string FREQ 255|RESTORE x 0 $string FREQ 256
RESTORE x 0 $string FREQ -1|RESTORE x 0 $string FREQ x|RESTORE x 0 $string IDLETIME 1 FREQ 1|RESTORE x 0 $string FOO
RESTORE x 0 $string FREQ 1 IDLETIME 1|RESTORE x 0 $string FREQ 1 REPLACE|RESTORE x -1 foo FOO|RESTORE string -1 foo REPLACE
SCAN 0 TYPE hash|MEMORY USAGE none|MEMORY USAGE string FOO|MEMORY USAGE string SAMPLES|MEMORY USAGE string SAMPLES x
MEMORY USAGE string SAMPLES -1|DBSIZE|FLUSHALL NOW|FLUSHALL ASYNC|FLUSHDB SYNC SYNC
"""  # noqa: E501
REQUESTS = [
    *(f"{name} goes {at}".split(" ", 2) for name, at in product(EXPIRES, AT)),
    *(["EXPIRE", key, at, *conditions.split(" ")] if conditions else ["EXPIRE", key, at]
      for key, at, conditions in product(["string", "goes", "none"], ["500", "5000"], CONDITIONS)),
    # A TTL of one millisecond would expire before the test reads it.
    *(f"{name} goes {1000 if name == 'PEXPIRE' else 1} {condition}".split()
      for name, condition in product(EXPIRES, ["NX", "GT", "LT"])),
    *(line.split() for line in ON_KEYS.strip().replace("\n", "|").split("|")),
]  # fmt: skip
NEAR = {"TTL": 60, "EXPIRETIME": 60, "PTTL": 60_000, "PEXPIRETIME": 60_000}
IDLE_TIME = ["OBJECT", "IDLETIME", "string"]
VALUES = {"string": b"text", "number": b"12", "long": b"x" * 45, "goes": b"soon"}


def reply_from(server: Connection | Leader, request: list[str], now_ms: int) -> Any:
    """Create the keys, and send the request. `$key` stands for the server's own dump of that key."""
    for key, value in VALUES.items():
        assert server.ask("SET", key, value) == b"OK"
    assert server.ask("HSET", "hash", "b", "2", "a", "1") == 2
    assert server.ask("PEXPIREAT", "goes", now_ms + SOON_MS) == 1
    return server.ask(*(server.ask("DUMP", word[1:]) if word[0:1] == "$" else word for word in request))


def reset(redis: Connection) -> int:
    """Delete all keys, and return the server's time in milliseconds."""
    redis.prepare("FLUSHALL")
    seconds, microseconds = map(int, redis.ask("TIME"))
    return seconds * 1000 + microseconds // 1000


def test_replies_without_a_time_equal_those_of_redis(redis) -> None:
    for request in REQUESTS:
        if request != IDLE_TIME and not (request[0] in NEAR and "goes" in request):
            leader = Leader()
            leader.keyspace.now_ms = NOW_MS
            theirs = redis.observe(label_of(*request), lambda server, it=request: reply_from(server, it, reset(server)))
            assert reply_from(leader, request, NOW_MS) == theirs, request


@pytest.mark.system
def test_replies_and_resulting_keys_match_redis(live_redis: Connection) -> None:
    """Compare the replies and the resulting keys."""
    assert len(REQUESTS) > 250
    for request in REQUESTS:
        leader = Leader()
        now_ms = leader.keyspace.now_ms = reset(live_redis)
        theirs, ours = (reply_from(server, request, now_ms) for server in (live_redis, leader))
        if request[0] in NEAR:
            assert is_near(theirs, ours, NEAR[request[0]]), request
        elif request == IDLE_TIME:  # Redis counts whole seconds, and one may just have ended.
            assert (ours, type(theirs)) == (0, int)
        else:
            assert theirs == ours, request
        leader.commit()
        assert contents_differ(live_redis, leader) == [], request


def is_near(theirs: Any, ours: Any, tolerance: int) -> bool:
    if isinstance(theirs, int) and theirs > 0:
        return abs(theirs - ours) <= tolerance
    return bool(theirs == ours)


def contents_differ(redis: Connection, leader: Leader) -> list[Any]:
    found = []
    for number in (1, 0):
        redis.ask("SELECT", number)
        places = {place if type(place) is tuple else (0, place): each for place, each in leader.content().items()}
        found += database_differs(redis, {key: each for (its, key), each in places.items() if its == number})
    return found


def database_differs(redis: Connection, ours: dict[bytes, Any]) -> list[Any]:
    found = [] if sorted(redis.ask("KEYS", "*")) == sorted(ours) else [(redis.ask("KEYS", "*"), ours)]
    for key, (value, expiry) in ours.items():
        if isinstance(value, dict):
            fields = redis.ask("HGETALL", key)
            theirs = dict(zip(fields[::2], fields[1::2], strict=True))
        else:
            theirs = redis.ask("GET", key)
        if theirs != value or not is_near(redis.ask("PEXPIRETIME", key), expiry or -1, 60_000):
            found.append((key, value, expiry, theirs))
    return found


@pytest.mark.parametrize("count", [1, 512, 513])
@pytest.mark.parametrize("field_bytes", [64, 65])
def test_hash_encodings_match_redis(redis, count: int, field_bytes: int) -> None:
    fields = [field for n in range(count) for field in (b"%d" % n, b"v" * field_bytes)]
    leader = Leader()
    leader.evaluation.apply(("HSET", b"h", *fields))
    redis.prepare("HSET", "h", *fields)
    assert leader.ask("OBJECT", "ENCODING", "h") == redis.ask("OBJECT", "ENCODING", "h")


def test_redis_and_kvnode_refuse_each_others_dumps(redis) -> None:
    leader = Leader()
    for asked, other in ((redis, leader), (leader, redis)):
        asked.ask("SET", "dumped", "text")
        assert other.ask("RESTORE", "x", "0", asked.ask("DUMP", "dumped")) == NOT_OURS


# Copying, renaming and restoring

KEY = st.sampled_from([b"a", b"b", b"c"])
STEPS = st.one_of(
    st.tuples(st.just("SET"), KEY, st.binary(max_size=2)),
    st.tuples(st.just("HSET"), KEY, st.binary(max_size=1), st.binary(max_size=2)),
    st.tuples(st.just("PEXPIRE"), KEY, st.integers(-1, 20)),
    st.tuples(st.sampled_from(["RENAME", "RENAMENX", "COPY", "COPY REPLACE", "RESTORE"]), KEY, KEY),
    st.tuples(st.just("DEL"), KEY),
    st.tuples(st.sampled_from(["log", "commit", "take back"])),
    st.tuples(st.just("wait"), st.integers(1, 20)),
)


@given(st.lists(STEPS, max_size=30))
def test_commands_on_whole_values_match_the_model(steps: list[tuple[Any, ...]]) -> None:
    leader = Leader()
    now: dict[bytes, tuple[Any, int]] = {}
    committed = dict(now)
    for verb, *args in steps:
        now_ms = leader.keyspace.now_ms
        now = {key: it for key, it in now.items() if not 0 < it[1] <= now_ms}
        key = args[0] if args else None
        value, expiry = now.get(key, (None, 0))  # type: ignore[arg-type]
        match verb:
            case "SET":
                leader.ask("SET", *args)
                now[key] = args[1], 0
            case "HSET":
                if not isinstance(value, bytes):
                    leader.evaluation.expire([key])
                    leader.evaluation.apply(("HSET", *args))
                    leader.evaluation.finish(len(leader.evaluation.effects) - 1)
                    now[key] = {**(value or {}), args[1]: args[2]}, expiry
            case "PEXPIRE":
                assert leader.ask(verb, key, b"%d" % args[1]) == (value is not None)
                if value is not None:
                    now[key] = value, now_ms + args[1]
                    if args[1] <= 0:
                        del now[key]
            case "DEL":
                assert leader.ask(verb, key) == (value is not None)
                now.pop(key, None)
            case "log" | "commit" | "take back":
                {"log": leader.log, "commit": leader.commit, "take back": leader.roll_back}[verb]()
                if verb == "commit":
                    committed = dict(now)
                elif verb == "take back":
                    now = dict(committed)
            case "wait":
                leader.keyspace.now_ms += args[0]
            case _:
                target = args[1]
                is_done = value is not None and key != target and (verb in REPLACING or target not in now)
                if verb == "RESTORE":
                    options = [b"%d" % expiry, leader.ask("DUMP", key) or b"", "REPLACE", "ABSTTL"]
                    assert leader.ask("RESTORE", target, *options) == (b"OK" if value is not None else NOT_OURS)
                else:
                    name, *options = verb.split()
                    reply = leader.ask(name, key, target, *options)
                    if verb == "RENAME":
                        assert reply == (b"OK" if value is not None else "-ERR no such key")
                    elif not isinstance(reply, str):
                        assert reply == is_done
                if is_done:
                    now[target] = value, expiry
                    if verb.startswith("RENAME"):
                        del now[key]
        leader.evaluation.expire([b"a", b"b", b"c"])
        alive = {key: it for key, it in now.items() if not 0 < it[1] <= leader.keyspace.now_ms}
        assert leader.content() == alive


# Log entries


def with_hash(count: int, field_bytes: int = 8, limits: Limits = DEFAULT_LIMITS) -> Leader:
    leader = Leader(limits)
    for start in range(0, count, 5_000):
        numbers = range(start, min(start + 5_000, count))
        pairs = [(b"%0*d" % (field_bytes, n * 7919 % count), b"%d" % n) for n in numbers]
        leader.evaluation.apply(("HSET", b"h", *(word for pair in pairs for word in pair)))
    leader.commit()
    return leader


def test_a_renamed_hash_is_logged_sorted_and_in_bounded_effects() -> None:
    leader = with_hash(SPREAD_MIN * 2, field_bytes=200)
    leader.ask("PEXPIREAT", "h", "5000")
    leader.commit()
    leader.evaluation.apply(("SET", b"other", b"replaced"))
    leader.commit()
    before = leader.content()[b"h"]
    assert leader.ask("RENAME", "h", "other") == b"OK"
    ((_, (first, *parts, expiry, last)),) = leader.commit()
    assert (first, expiry, last) == (("DEL", b"other"), ("EXPIREAT", b"other", 5000), ("DEL", b"h"))
    fields = [field for part in parts for field in part[2::2]]
    assert fields == sorted(before[0])
    assert max(len(msgpack.packb(part)) for part in parts) < ENTRY_BYTES + 64
    assert len(parts) < 2_000 * 220 // ENTRY_BYTES + 2
    assert leader.content() == {b"other": before}


@given(st.dictionaries(st.binary(max_size=9), st.binary(max_size=70_000), min_size=1, max_size=4), st.integers(0, 9))
def test_the_effects_of_a_value_recreate_it(fields: dict[bytes, bytes], expiry: int) -> None:
    made = KeySpace()
    loaded = [*HASH.load(b"h", [word for pair in sorted(fields.items()) for word in pair])]
    first = KeySpace()
    first.apply([("HSET", b"h", *pair) for pair in fields.items()])
    made.apply([*effects_of(b"h", first.lookup(b"h"), expiry), *effects_of(b"s", b"text", expiry)])
    assert content(made) == {b"h": (fields, expiry), b"s": (b"text", expiry)}
    assert [*effects_of(b"h", made.lookup(b"h"))] == loaded


def test_a_copy_of_an_appended_string_is_logged_as_one_set() -> None:
    leader = Leader()
    leader.ask("SET", "s", "x" * IN_PLACE_BYTES)
    leader.ask("APPEND", "s", "y")
    value = b"x" * IN_PLACE_BYTES + b"y"
    leader.commit()
    assert leader.ask("COPY", "s", "t") == 1
    assert leader.commit() == [("SET", b"t", value)]
    leader.ask("RESTORE", "u", "0", leader.ask("DUMP", "s"))
    assert leader.commit() == [("SET", b"u", value)]
    assert leader.ask("OBJECT", "ENCODING", "s") == b"raw"


@pytest.mark.parametrize(
    "request_",
    ["RENAME s s", "RENAMENX s t", "COPY s t", "EXISTS s", "TOUCH s", "DEL none", "RESTORE x 1 $s ABSTTL", "MOVE s 0"],
)
def test_a_command_without_changes_is_not_logged(request_: str) -> None:
    leader = Leader()
    leader.keyspace.now_ms = 1_000
    leader.ask("MSET", "s", "1", "t", "2")
    leader.commit()
    leader.ask(*(leader.ask("DUMP", word[1:]) if word[0] == "$" else word for word in request_.split()))
    assert leader.commit() == []


@pytest.mark.parametrize("request_", ["RENAME h s", "COPY h x", "RENAME goes x", "COPY goes s REPLACE", "EXPIRE s 9",
                                      "RESTORE x 0 $h", "RESTORE x 9 $s", "PERSIST goes"])  # fmt: skip
def test_key_commands_are_refused_until_all_members_support_their_effects(request_: str) -> None:
    leader = with_hash(1)
    leader.ask("MSET", "s", "1", "goes", "2")
    leader.ask("PEXPIREAT", "goes", "100")
    leader.commit()
    leader.keyspace.version = 0
    leader.evaluation.host.why_not_version = lambda version: "B is of an older version"
    words = [leader.ask("DUMP", word[1:]) if word[0] == "$" else word for word in request_.split()]
    assert leader.ask(*words).startswith("-CLUSTERDOWN B is of an older version")
    assert leader.ask("RENAME", "s", "x") == b"OK"


# Limits


@pytest.mark.system
def test_a_value_with_too_many_elements_is_not_copied_or_dumped() -> None:
    leader = with_hash(ELEMENTS_MAX + 1)
    text = f"-ERR value has too many elements ({ELEMENTS_MAX + 1}, the limit for this command is {ELEMENTS_MAX})"
    assert {leader.ask(*words) for words in (("RENAME", "h", "x"), ("COPY", "h", "x"), ("DUMP", "h"))} == {text}
    leader.evaluation.apply(("HDEL", b"h", b"%08d" % 0))
    assert leader.ask("RESTORE", "x", "0", leader.ask("DUMP", "h")) == b"OK"
    assert leader.content()[b"h"] == leader.content()[b"x"]


def test_key_commands_enforce_key_and_value_size_limits() -> None:
    large = with_hash(10).ask("DUMP", "h")
    leader = with_hash(10, limits=Limits(key_bytes_max=5, value_bytes_max=89))
    leader.ask("SET", "s", "1")
    text = f"-ERR value is too long (90 bytes, the limit is 89: value_bytes_max){RAISE_IT}"
    assert leader.ask("RENAME", "h", "x") == leader.ask("DUMP", "h") == leader.ask("RESTORE", "x", "0", large) == text
    text = f"-ERR key is too long (6 bytes, the limit is 5: key_bytes_max){RAISE_IT}"
    dump = leader.ask("DUMP", "s")
    for words in (("RENAME", "s", "longer"), ("COPY", "s", "longer"), ("RESTORE", "longer", "0", dump)):
        assert leader.ask(*words) == text


# DUMP


def with_crc(value: Any, more: bytes = b"") -> bytes:
    data = b"KVN\x01" + msgpack.packb(value) + more
    return data + google_crc32c.value(data).to_bytes(4, "big")


def test_a_corrupt_dump_is_refused() -> None:
    leader = with_hash(3)
    data = leader.ask("DUMP", "h")
    damaged = [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in range(len(data))]
    for each in [*damaged, *(data[:at] for at in range(len(data))), data + b"\0"]:
        assert leader.ask("RESTORE", "x", "0", each) == NOT_OURS


@pytest.mark.parametrize("value", [None, {}, [], ["string"], ["hash"], ["hash", b"f"], ["string", b"a", b"b"],
                                   ["bloom", b"a"], ["string", "text"], ["string", 1], ["string", [b"a"]],
                                   ["hash", b"f", {}], ["hash", b"f", None], [b"string", b"a"]])  # fmt: skip
def test_a_malformed_dump_with_a_valid_checksum_is_refused(value: Any) -> None:
    assert Leader().ask("RESTORE", "x", "0", with_crc(value)) == NOT_OURS


def test_restore_accepts_unsorted_fields_but_no_trailing_bytes() -> None:
    leader = Leader()
    assert leader.ask("RESTORE", "x", "0", with_crc(["hash", b"b", b"1", b"a", b"2", b"b", b"3"])) == b"OK"
    leader.commit()
    assert [*effects_of(b"x", leader.follower.lookup(b"x"))] == [("HSET", b"x", b"a", b"2", b"b", b"3")]
    assert leader.ask("RESTORE", "y", "0", with_crc(["string", b"a"], b"\0")) == NOT_OURS


# RANDOMKEY


def test_random_keys_exist_and_have_not_expired() -> None:
    leader = Leader()
    view = View(leader.keyspace, hides_expired=True)
    assert drain(randomkey(view, [])) is None
    leader.ask("SET", "past", "", "PXAT", "5")
    leader.keyspace.now_ms = 5
    assert drain(randomkey(view, [])) is None
    leader.ask("MSET", "a", "", "b", "", "c", "")
    leader.commit()
    leader.ask("SET", "new", "")
    leader.ask("DEL", "a")
    assert {drain(randomkey(view, [])) for _ in range(100)} == {b"b", b"c", b"new"}
    leader.ask("DEL", "b", "c")
    leader.commit()
    assert {drain(randomkey(view, [])) for _ in range(100)} == {b"new"}


# MEMORY USAGE


@pytest.mark.system
def test_memory_of_values_with_many_elements() -> None:
    small, large = (with_hash(count, 100).ask("MEMORY", "USAGE", "h") for count in (500, 50_000))
    assert 500 * 150 < small < 500 * 350
    assert 50_000 * 150 < large < 50_000 * 350
    leader = Leader()
    leader.ask("SET", "s", "x" * 1_000_000)
    whole = leader.ask("MEMORY", "USAGE", "s")
    leader.ask("APPEND", "s", "x")
    assert whole < leader.ask("MEMORY", "USAGE", "s") < whole * 1.05


# The command table


@pytest.mark.parametrize(("name", "keys"), [("RENAME", [1, 2, 1]), ("COPY", [1, 2, 1]), ("MOVE", [1, 1, 1]),
                                            ("TOUCH", [1, -1, 1]), ("OBJECT|FREQ", [2, 2, 1]), ("RESTORE", [1, 1, 1]),
                                            ("RANDOMKEY", [0, 0, 0]), ("EXPIRE", [1, 1, 1])])  # fmt: skip
def test_positions_of_keys(name: str, keys: list[int]) -> None:
    ((*_, first, last, step, _, _, _, _),) = command_docs.info(None, None, [b"COMMAND", b"INFO", name.encode()])
    assert [first, last, step] == keys
