"""Tests glob matching, both in one step and incrementally, and compares it with a redis-server."""

from __future__ import annotations

import fnmatch
from collections.abc import Sequence
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.store.glob import RUNS_AT_ONCE, STEPS_MAX, Pattern, Subject, literals_of, matcher

LETTERS = b"ab*?[]^-\\"


def select(pattern: bytes, keys: Sequence[bytes]) -> tuple[list[bytes], int]:
    """Return the matching keys and the number of yields."""
    return drain(Pattern(pattern), keys)


def drain(pattern: Pattern, keys: Sequence[bytes]) -> tuple[list[bytes], int]:
    selecting = pattern.select(keys)
    pauses = 0
    while True:
        try:
            next(selecting)
            pauses += 1
        except StopIteration as stop:
            return list(stop.value), pauses


def matching(pattern: bytes, keys: list[bytes]) -> list[bytes]:
    """Return the matching keys, after checking that all three ways of matching agree."""
    found, pauses = select(pattern, keys)
    assert found == list(filter(matcher(pattern), keys)), pattern
    assert found == [key for key in keys if Subject(key).matches(pattern)], pattern
    literals = literals_of(pattern)
    assert all(key.startswith(literals[0]) and literal in key for key in found for literal in literals), pattern
    assert pauses == 0
    return found


@pytest.mark.parametrize(
    ("pattern", "expected", "others"),
    [
        (b"", [b""], [b"a"]),
        (b"*", [b"", b"a", b"a\nb", b"\xff"], []),
        (b"**", [b"a", b"ab"], [b""]),
        (b"a*", [b"a", b"ab"], [b"", b"ba"]),
        (b"a**", [b"a", b"ab"], [b""]),
        (b"a*a", [b"aa", b"aba"], [b"a", b"ab"]),
        (b"*b*?", [b"bb", b"abc"], [b"b", b"ab"]),
        (b"a**b", [b"ab", b"a*b"], [b"a"]),
        (b"h?llo", [b"hello", b"h\nllo"], [b"hllo", b"heello"]),
        (b"[ab]", [b"a", b"b"], [b"c", b"ab", b""]),
        (b"[^ab]", [b"c", b"^"], [b"a", b"b", b""]),
        (b"[a-c]x", [b"ax", b"cx"], [b"dx", b"-x"]),
        (b"[c-a]x", [b"ax", b"bx"], [b"dx"]),
        (b"[a-]", [b"a", b"]", b"^"], [b"-", b"b"]),
        (b"[a-", [b"a", b"-"], [b"b"]),
        (b"[ab", [b"a", b"b"], [b"["]),
        (b"[]a", [], [b"a", b"]a", b""]),
        (b"[^]a", [b"xa"], [b"a"]),
        (b"[\\]]", [b"]"], [b"\\"]),
        (b"[a\\-z]", [b"a", b"-", b"z"], [b"b", b"\\"]),
        (b"[^\x01-\xfe]*", [b"\x00", b"\xff\x01"], [b"a", b""]),
        (b"\\*", [b"*"], [b"a", b"\\*"]),
        (b"a\\", [b"a\\"], [b"a"]),
        (b"a.c", [b"a.c"], [b"abc"]),
        (b"a]c", [b"a]c"], []),
        (b"(a|b)+$", [b"(a|b)+$"], [b"a"]),
    ],
)
def test_listed_patterns_match_as_in_redis(pattern: bytes, expected: list[bytes], others: list[bytes]) -> None:
    assert matching(pattern, expected + others) == expected


@pytest.mark.system
def test_random_patterns_match_as_in_redis(live_redis) -> None:
    random = Random(1)
    keys = [b"", *{bytes(random.choices(LETTERS, k=random.randrange(1, 7))) for _ in range(200)}]
    patterns = [bytes(random.choices(LETTERS, k=random.randrange(12))) for _ in range(2_000)]
    for key in keys:
        live_redis.prepare("SET", key, "")
    for pattern in patterns:
        assert set(matching(pattern, keys)) == set(live_redis.ask("KEYS", pattern)), pattern


@given(st.text("ab*?", max_size=8), st.text("ab", min_size=1, max_size=8))
def test_stars_and_question_marks_as_fnmatch(pattern: str, key: str) -> None:
    assert bool(matching(pattern.encode(), [key.encode()])) == fnmatch.fnmatchcase(key, pattern)


@given(st.binary(max_size=20), st.lists(st.binary(max_size=20)))
def test_any_bytes_are_a_pattern(pattern: bytes, keys: list[bytes]) -> None:
    matching(pattern, keys)


@given(st.binary(min_size=1, max_size=20))
def test_a_fully_escaped_pattern_matches_only_its_literal(key: bytes) -> None:
    pattern = b"".join(b"\\" + key[i : i + 1] for i in range(len(key)))
    assert matching(pattern, [key, key + b"x", key[1:]]) == [key]


@pytest.mark.parametrize(
    "pattern", [b"*" + b"a" * 1000 + b"b*", b"*" + b"a?" * 500 + b"b*", b"*" + b"[ab]" * 250 + b"c*"]
)
def test_a_key_that_is_too_long_for_one_slice_is_searched_in_several(pattern: bytes) -> None:
    """No combination of pattern and key may block the node."""
    slice_bytes = Pattern(pattern).slice_bytes
    assert slice_bytes * len(pattern) <= STEPS_MAX
    key = b"a" * slice_bytes * 20
    assert select(pattern, [key])[0] == []
    assert select(pattern, [key + b"bc"])[0] == [key + b"bc"]
    assert 18 <= select(pattern, [key])[1] <= 20


def test_many_short_searches_in_one_key_still_yield() -> None:
    pattern = b"*" + b"a[bc]*" * 50
    key = (b"x" * (Pattern(pattern).slice_bytes - 100) + b"ab") * 50
    found, pauses = select(pattern, [key])
    assert found == [key]
    assert pauses >= 45


def test_very_many_runs_are_searched_for_in_several_slices() -> None:
    runs = [b"%03d" % number for number in range(250)]
    found, pauses = select(b"*%b*" % b"*".join(runs), [key := b"".join(runs) * 10])
    assert found == [key]
    assert pauses >= 250 // RUNS_AT_ONCE


@given(st.text("ab*?", max_size=8), st.text("ab", min_size=1, max_size=30))
def test_matching_in_slices_gives_the_same_result(pattern: str, key: str) -> None:
    in_slices = Pattern(pattern.encode())
    in_slices.slice_bytes = 3
    assert drain(in_slices, [key.encode()])[0] == select(pattern.encode(), [key.encode()])[0]


@pytest.mark.parametrize("pattern", [b"user:*", b"a" * 1000, b"[ab]" * 250, b"a*" * 500])
def test_a_slice_of_keys_is_smaller_for_a_longer_pattern(pattern: bytes) -> None:
    slice_bytes = Pattern(pattern).slice_bytes
    assert 0 < slice_bytes * len(pattern) <= STEPS_MAX
    assert select(pattern, [b"x" * (slice_bytes // 10)] * 30) == ([], 2)
