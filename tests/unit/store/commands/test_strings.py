"""Tests errors and edge cases of the string commands. Error texts match Redis 7.0.15 for the commands that it has."""

from __future__ import annotations

import tracemalloc
from functools import cache
from itertools import product
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.reply import RAISE_IT, CommandError, Reply, Status
from kvnode.store.command_table import resolve
from kvnode.store.evaluation import Evaluation
from kvnode.store.keyspace import KeySpace
from kvnode.store.limits import Limits
from kvnode.store.types.strings import IN_PLACE_BYTES
from tests.support.comparison import compare_short_commands
from tests.support.key_space import content
from tests.support.leader import answer
from tests.support.store.hosts import new_evaluation


def run(evaluation: Evaluation, request: str) -> Reply:
    args = request.encode().split()
    command = resolve(args)
    assert command.evaluate is not None
    return command.evaluate(evaluation, args)


@pytest.mark.parametrize(
    ("request_", "text"),
    [
        ("SET k v NX XX", "ERR syntax error"),
        ("SET k v WHAT", "ERR syntax error"),
        ("SET k v IFEQ", "ERR syntax error"),
        ("SET k v IFEQ x NX", "ERR syntax error"),
        ("SETEX 1234 1 v", f"ERR key is too long (4 bytes, the limit is 3: key_bytes_max){RAISE_IT}"),
        ("SETRANGE k 7 v", f"ERR value is too long (8 bytes, the limit is 7: value_bytes_max){RAISE_IT}"),
        ("SETRANGE 1234 0 v", f"ERR key is too long (4 bytes, the limit is 3: key_bytes_max){RAISE_IT}"),
        ("SETBIT old 56 0", f"ERR value is too long (8 bytes, the limit is 7: value_bytes_max){RAISE_IT}"),
        (
            "BITFIELD k SET u8 0 1 SET u8 49 1",
            f"ERR value is too long (8 bytes, the limit is 7: value_bytes_max){RAISE_IT}",
        ),
        ("BITOP NOT 1234 old", f"ERR key is too long (4 bytes, the limit is 3: key_bytes_max){RAISE_IT}"),
        ("INCRBYFLOAT k 1.234567", f"ERR value is too long (8 bytes, the limit is 7: value_bytes_max){RAISE_IT}"),
        ("DELEX old IFEQ", "ERR wrong number of arguments for 'delex' command"),
        ("DELEX old IFDEQ 1", "ERR Invalid condition. Use IFEQ or IFNE"),
        ("UPD k v", "ERR no such key"),
        ("MSET a 1 b", "ERR wrong number of arguments for 'mset' command"),
        ("INCRBY k 1.5", "ERR value is not an integer or out of range"),
        ("INCRBY k 99999999999999999999", "ERR value is not an integer or out of range"),
        ("DECRBY k -9223372036854775808", "ERR decrement would overflow"),
        ("FLUSHALL NOW", "ERR syntax error"),
        ("FLUSHDB ASYNC SYNC", "ERR syntax error"),
        ("SET k 12345678", f"ERR value is too long (8 bytes, the limit is 7: value_bytes_max){RAISE_IT}"),
        ("SET 1234 v", f"ERR key is too long (4 bytes, the limit is 3: key_bytes_max){RAISE_IT}"),
        ("MSET a 1 1234 2", f"ERR key is too long (4 bytes, the limit is 3: key_bytes_max){RAISE_IT}"),
        ("INCR 1234", f"ERR key is too long (4 bytes, the limit is 3: key_bytes_max){RAISE_IT}"),
        ("APPEND k 12345678", f"ERR value is too long (8 bytes, the limit is 7: value_bytes_max){RAISE_IT}"),
        ("APPEND old 678", f"ERR value is too long (8 bytes, the limit is 7: value_bytes_max){RAISE_IT}"),
        ("INCR old", "ERR value is not an integer or out of range"),
    ],
)
def test_a_refusal_changes_nothing(request_: str, text: str) -> None:
    evaluation = new_evaluation(KeySpace(Limits(key_bytes_max=3, value_bytes_max=7)))
    evaluation.set(b"old", b"x2345")
    evaluation.mark_logged(1)
    with pytest.raises(CommandError) as error:
        run(evaluation, request_)
    assert error.value.text == text
    assert not evaluation.effects


def test_an_option_of_set_may_be_a_value() -> None:
    evaluation = new_evaluation(KeySpace())
    run(evaluation, "SET EX NX")
    assert run(evaluation, "GET EX") == b"NX"


def test_mget_has_a_reply_limit() -> None:
    evaluation = new_evaluation(KeySpace(Limits(reply_bytes_max=7)))
    run(evaluation, "SET a 1234")
    assert run(evaluation, "MGET a b") == [b"1234", None]
    with pytest.raises(CommandError, match=r"reply is too long \(8 bytes, the limit is 7\); raise output_bytes_max"):
        run(evaluation, "MGET a a")


def test_flush_modes() -> None:
    evaluation = new_evaluation(KeySpace())
    for request in ("FLUSHALL", "flushdb async", "FLUSHALL SYNC"):
        run(evaluation, "SET a 1")
        run(evaluation, request)
        assert run(evaluation, "EXISTS a") == 0


@pytest.mark.parametrize(
    ("request_", "reply", "value", "expiry"),
    [
        ("SET old v EX 10", "OK", b"v", 11_000),
        ("SET old v px 10 GET", b"x", b"v", 1_010),
        ("SET old v EXAT 10 XX", "OK", b"v", 10_000),
        ("SET old v PXAT 1001", "OK", b"v", 1_001),
        ("SET old v KEEPTTL", "OK", b"v", 5_000),
        ("SET old v", "OK", b"v", 0),
        ("SET old v EX 10 NX", None, b"x", 5_000),
        ("SET old v PXAT 1000", "OK", None, 0),
        ("SET new v PXAT 1000", "OK", b"x", 5_000),
        ("SET old v IFEQ x", "OK", b"v", 0),
        ("SET old v ifeq x KEEPTTL GET", b"x", b"v", 5_000),
        ("SET old v IFEQ y", None, b"x", 5_000),
        ("SET old v IFEQ y GET", b"x", b"x", 5_000),
        ("SET new v IFEQ y", None, b"x", 5_000),
        ("SETEX old 10 v", "OK", b"v", 11_000),
        ("PSETEX old 10 v", "OK", b"v", 1_010),
        ("GETEX old", b"x", b"x", 5_000),
        ("GETEX old PERSIST", b"x", b"x", 0),
        ("GETEX old PX 10", b"x", b"x", 1_010),
        ("GETEX old PXAT 1000", b"x", None, 0),
        ("GETEX new PXAT 5000", None, b"x", 5_000),
        ("APPEND old v", 2, b"xv", 5_000),
        ("SETRANGE old 2 v", 3, b"x\0v", 5_000),
        ("SETBIT old 0 1", 0, b"\xf8", 5_000),
        ("MSETNX new 1 old 2", 0, b"x", 5_000),
        ("DELIFEQ old x", 1, None, 0),
        ("DELIFEQ old y", 0, b"x", 5_000),
        ("DELIFEQ new y", 0, b"x", 5_000),
        ("DELEX old", 1, None, 0),
        ("DELEX new", 0, b"x", 5_000),
        ("DELEX old ifeq x", 1, None, 0),
        ("DELEX old IFEQ y", 0, b"x", 5_000),
        ("DELEX old IFNE x", 0, b"x", 5_000),
        ("DELEX old IFNE y", 1, None, 0),
        ("DELEX new IFNE y", 0, b"x", 5_000),
    ],
)
def test_string_commands_set_values_and_expiry_times(
    request_: str, reply: Reply, value: bytes | None, expiry: int
) -> None:
    """The key `old` has the value x and expires at 5000. The current time is 1000."""
    evaluation = new_evaluation(KeySpace())
    evaluation.keyspace.now_ms = 1_000
    evaluation.set(b"old", b"x")
    evaluation.apply(("EXPIREAT", b"old", 5_000))
    evaluation.mark_logged(2)
    answered = run(evaluation, request_)
    assert (answered.text if isinstance(answered, Status) else answered) == reply
    assert (evaluation.get(b"old"), evaluation.expires_ms(b"old")) == (value, expiry)
    if (value, expiry) == (b"x", 5_000):
        assert not evaluation.effects


def test_a_command_without_changes_is_not_logged() -> None:
    evaluation = new_evaluation(KeySpace())
    run(evaluation, "SET k 10")
    run(evaluation, "SET short-lived x PXAT 10")
    evaluation.mark_logged(1)
    for request in (
        "SETRANGE k 1 0",
        "SETBIT k 7 1",
        "INCRBYFLOAT k 0",
        "GETEX k PERSIST",
        "GETEX short-lived PXAT 10",
        "BITFIELD k SET u8 0 49 GET u8 0",
        "BITOP OR new missing",
    ):
        run(evaluation, request)
    assert evaluation.effects == []


def test_new_effects_are_refused_until_all_members_support_them() -> None:
    evaluation = new_evaluation(KeySpace())
    run(evaluation, "SET k v")
    evaluation.mark_logged(1)
    evaluation.host.why_not_version = lambda version: "C has not reported its version"
    for request in (
        "SET k w EX 1",
        "SETEX k 1 w",
        "GETEX k EX 1",
        "SETRANGE k 1 w",
        "SETBIT k 1 0",
        "BITFIELD k SET u8 0 1",
    ):
        with pytest.raises(CommandError, match="CLUSTERDOWN C has not reported its version"):
            run(evaluation, request)
    assert evaluation.effects == []


def test_a_wide_msetnx_creates_all_keys_or_none() -> None:
    words = [word for number in range(3_000) for word in (b"%d" % number, b"v")]
    command = resolve([b"MSETNX", *words])
    evaluation = new_evaluation(KeySpace())

    def in_slices() -> Reply:
        assert command.is_wide([b"MSETNX", *words])
        slices = command.in_slices(evaluation, [b"MSETNX", *words])
        while True:
            try:
                next(slices)
            except StopIteration as stop:
                return stop.value  # type: ignore[no-any-return]

    assert in_slices() == 1
    assert len(evaluation.keyspace) == 3_000
    run(evaluation, "DEL 0 1 2")
    assert in_slices() == 0
    assert len(evaluation.keyspace) == 2_997
    words.append(b"odd")
    with pytest.raises(CommandError, match="wrong number of arguments for 'msetnx'"):
        in_slices()


# Long values

LONG_BYTES = 64 * 1024
EDGES = [0, 1, IN_PLACE_BYTES // 2, IN_PLACE_BYTES - 1, IN_PLACE_BYTES, IN_PLACE_BYTES + 1, LONG_BYTES]
SIZE = st.sampled_from(EDGES)
LONG = st.builds(lambda size, seed: Random(seed).randbytes(size), SIZE, st.integers(0, 9))
PARTS = st.lists(
    st.one_of(st.tuples(st.just(b"APPEND"), LONG), st.tuples(st.just(b"SETRANGE"), SIZE, LONG)), min_size=1, max_size=4
)


@given(LONG, PARTS, SIZE, SIZE)
def test_append_and_setrange_match_the_model_at_every_size(
    start: bytes, parts: list[tuple], first: int, last: int
) -> None:
    evaluation, follower = new_evaluation(KeySpace()), KeySpace()
    evaluation.set(b"k", start)
    follower.apply(evaluation.mark_logged(1))
    evaluation.journal.commit(1)
    text = start
    for name, *operands in parts:
        data = operands[-1]
        offset = operands[0] if name == b"SETRANGE" else len(text)
        if data:
            text = text[:offset].ljust(offset, b"\0") + data + text[offset + len(data) :]
        args = [b"%d" % operand if isinstance(operand, int) else operand for operand in operands]
        assert answer(evaluation, name, b"k", *args) == answer(evaluation, b"STRLEN", b"k") == len(text)
        assert answer(evaluation, b"GETRANGE", b"k", b"%d" % first, b"%d" % last) == text[first : last + 1]
        assert (
            answer(evaluation, b"GETRANGE", b"k", b"%d" % -last, b"-1")
            == text[max(len(text) - last, 0) if last else 0 :]
        )
    follower.apply(evaluation.mark_logged(2))
    assert content(evaluation.keyspace) == content(follower) == {b"k": (text, 0)}
    evaluation.roll_back(logged=True)
    assert content(evaluation.keyspace) == {b"k": (start, 0)}


def test_accessing_part_of_a_string_does_not_copy_it() -> None:
    evaluation = new_evaluation(KeySpace())
    evaluation.set(b"k", bytes(LONG_BYTES))
    run(evaluation, "APPEND k x")
    evaluation.mark_logged(1)
    requests = (
        "APPEND k y",
        "STRLEN k",
        "GETRANGE k -2 -1",
        "SETRANGE k 9 z",
        "SETBIT k 0 1",
        "GETBIT k 0",
        "EXISTS none",
    )
    tracemalloc.start()
    try:
        replies = [run(evaluation, request) for request in requests]
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert replies == [65_538, 65_538, b"xy", 65_538, 0, 1, 0]
    assert peak_bytes < LONG_BYTES // 2, "a command copied the value"
    assert evaluation.effects == [
        ("APPEND", b"k", b"y"),
        ("SETRANGE", b"k", 9, b"z"),
        ("SETRANGE", b"k", 0, b"\x80"),
    ]


# LCS


@given(st.text("abc", max_size=9), st.text("abc", max_size=9))
def test_lcs_returns_a_longest_common_subsequence(one: str, other: str) -> None:
    evaluation = new_evaluation(KeySpace())
    answer(evaluation, b"MSET", b"a", one.encode(), b"b", other.encode())

    @cache
    def longest(i: int, j: int) -> int:
        if not i or not j:
            return 0
        same = one[i - 1] == other[j - 1]
        return max(longest(i - 1, j - 1) + same, longest(i - 1, j), longest(i, j - 1))

    found = answer(evaluation, b"LCS", b"a", b"b").decode()
    assert len(found) == longest(len(one), len(other)) == answer(evaluation, b"LCS", b"a", b"b", b"LEN")
    for text in (one, other):
        left = iter(text)
        assert all(letter in left for letter in found)


def test_lcs_accepts_any_number_of_repeated_options() -> None:
    evaluation = new_evaluation(KeySpace())
    run(evaluation, "MSET a abc b xbc")
    assert run(evaluation, "LCS a b" + " LEN" * 100) == 2


def test_lcs_has_a_limit() -> None:
    evaluation = new_evaluation(KeySpace())
    answer(evaluation, b"MSET", b"a", b"ab" * 2_048, b"b", b"ba" * 2_048)
    assert run(evaluation, "LCS a b LEN") == 4_095
    run(evaluation, "APPEND b x")
    answer(evaluation, b"SET", b"c", bytes(65_537))
    limit = "the limit is 65536 for each length and 16777216 for their product"
    for key, size in ((b"b", 4_097), (b"c", 65_537)):
        text = f"-ERR values are too long for LCS (4096 and {size} bytes, {limit})"
        assert answer(evaluation, b"LCS", b"a", key) == text
    assert answer(evaluation, b"LCS", b"none", b"c") == f"-ERR values are too long for LCS (0 and 65537 bytes, {limit})"


# Comparison with Redis

START = ["HSET h f v", "SET s 'hello world'", "SET t 'low word'", "SET e ''", "SET n 41", "SET f 3.0e3"]
NUMBERS = ["0", "-1", "5", "-100", "9223372036854775808", "1.5", "+1", "01", "''"]
OPTIONS = [
    "nx",
    "XX",
    "GET",
    "EX",
    "PX 100000",
    "EXAT 1",
    "PXAT 4000000000000",
    "EX 0",
    "PX -1",
    "KEEPTTL",
    "PERSIST",
    "x",
]
PAIRS = [*OPTIONS, *map(" ".join, product(OPTIONS, OPTIONS))]
LCS_OPTIONS = ["", "LEN", "idx", "MINMATCHLEN", "MINMATCHLEN 2", "MINMATCHLEN x", "WITHMATCHLEN", "x"]
FLOATS = ["1.5", "-1e2", "0", "5.0e3", "inf", "nan", "x", "''", "' 1'"]


@pytest.mark.parametrize(
    "requests",
    [
        [f"SET {key} v {options}" for options in PAIRS for key in "sn"],
        [f"GETEX {key} {options}" for options in PAIRS for key in ("s", "none", "h")],
        [
            f"{name} s {number} v"
            for name in ("SETEX", "PSETEX", "SETRANGE")
            for number in ("''", "-1", "0", "1.5", "99999")
        ],
        [f"{name} {key} {start} {end}" for name, key, start, end in product(["GETRANGE"], "seh", NUMBERS, NUMBERS)],
        [
            f"LCS {keys} {one} {other}"
            for keys, one, other in product(["s t", "s none", "s h"], LCS_OPTIONS, LCS_OPTIONS)
        ],
        [f"INCRBYFLOAT {key} {number}" for number in FLOATS for key in ("s", "n", "f", "h", "none")],
        [
            "SETRANGE none 5 ''",
            "SETRANGE h 0 ''",
            "SETRANGE none 3 x",
            "GET none",
            "APPEND h x",
            "STRLEN h",
            "APPEND new ''",
        ],
        [
            "SETNX h v",
            "SETNX new v",
            "GETSET h v",
            "GETDEL h",
            "MSETNX a 1 b",
            "MSETNX a 1 h 2",
            "MSETNX a 1 a 2",
            "GET a",
        ],
        [
            "SETEX s 1",
            "GETEX",
            "LCS s",
            "SUBSTR s 0",
            "SUBSTR s 0 3",
            "SET h v GET",
            "SET h v XX",
            "GET h",
            "EXISTS s t e",
        ],
    ],
    ids=lambda requests: requests[0],
)
def test_listed_requests_match_redis(redis, requests: list[str]) -> None:
    compare_short_commands(redis, START + requests)


@pytest.mark.system
def test_lcs_chooses_the_same_subsequence_as_redis(live_redis) -> None:
    random = Random(1)
    requests = []
    for _ in range(200):
        one, other = ("".join(random.choices("abcd", k=random.randrange(1, 30))) for _ in range(2))
        requests += [f"MSET a {one} b {other}", "LCS a b", "LCS a b IDX WITHMATCHLEN", "LCS a b IDX MINMATCHLEN 3"]
    compare_short_commands(live_redis, requests)


def test_a_string_that_is_padded_with_megabytes_is_read_whole() -> None:
    size = 8 * 1024 * 1024
    evaluation = new_evaluation(KeySpace())
    evaluation.apply(("SETRANGE", b"k", size, b"end"))
    assert evaluation.get(b"k") == bytes(size) + b"end"
