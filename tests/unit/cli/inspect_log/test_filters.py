"""Tests the entry filters of `kvnode inspect-log`."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.cli.inspect_log.filters import Choice
from kvnode.log.record import encode

TX = ["TX", [["SET", b"a", b"1"], ["DEL", b"b"], ["SET", b"b", b"2"]]]
ENTRIES = [
    ["SET", b"a", b"b"],
    ["UPD", b"a", b""],
    ["APPEND", b"b", b"a"],
    ["DEL", b"b"],
    ["FLUSHALL"],
    ["NOOP"],
    TX,
    ["LATER", b"a", 5],
]


def matches(choice: Choice, entries: list[Any] | None = None) -> list[Any]:
    return [choice.pick(entry) for entry in entries or ENTRIES]


def test_every_entry_matches_without_a_filter() -> None:
    assert matches(Choice()) == [(entry,) for entry in ENTRIES[:6]] + [TX[1], (ENTRIES[7],)]


def test_a_key_filter_matches_the_effects_on_that_key() -> None:
    assert matches(Choice(key=b"a")) == [
        [ENTRIES[0]],
        [ENTRIES[1]],
        None,
        None,
        [["FLUSHALL"]],
        None,
        [["SET", b"a", b"1"]],
        [ENTRIES[7]],
    ]


def test_verb_and_key_must_hold_for_the_same_effect() -> None:
    assert Choice(verbs=frozenset({"DEL"})).pick(TX) == [["DEL", b"b"]]
    assert Choice(verbs=frozenset({"DEL"}), key=b"a").pick(TX) is None
    assert Choice(verbs=frozenset({"TX"})).pick(TX) == TX[1]
    assert Choice(verbs=frozenset({"TX"}), key=b"b").pick(TX) == [["DEL", b"b"], ["SET", b"b", b"2"]]
    assert Choice(verbs=frozenset({"TX"}), key=b"c").pick(TX) is None
    assert Choice(verbs=frozenset({"TX"})).pick(["SET", b"a", b"b"]) is None
    assert Choice(verbs=frozenset({"SET"}), key=b"a").pick(["FLUSHALL"]) is None


@pytest.mark.parametrize("entry", [[], 5, None, [[]], [{}], ["TX"], ["TX", 5], ["TX", [5, [], [[]]]], "SET"])
def test_a_malformed_entry_matches_only_without_a_filter(entry: Any) -> None:
    assert Choice().pick(entry) is not None
    assert Choice(key=b"a").pick(entry) is None
    assert Choice(verbs=frozenset({"SET"})).pick(entry) is None


def test_ranges_of_seqs_and_terms() -> None:
    record = encode(0, 11, 3, 0, 0, ENTRIES)
    assert list(Choice().positions(record)) == list(range(8))
    assert list(Choice(from_seq=13, to_seq=14).positions(record)) == [2, 3]
    assert list(Choice(from_seq=19).positions(record)) == []
    assert list(Choice(to_seq=10).positions(record)) == []
    found = [len(list(Choice(terms=terms).matches(record))) for terms in [(3, 3), (1, 3), (4, 9), (1, 2)]]
    assert found == [8, 8, 0, 0]
    assert [found[0] for found in Choice(from_seq=12, to_seq=13, key=b"a").matches(record)] == [1]
    assert not list(Choice(from_seq=13, to_seq=14, key=b"a").matches(record))


@given(st.lists(st.sampled_from(ENTRIES), min_size=1, max_size=4), st.sampled_from([b"a", b"b", b"c", b""]))
def test_the_record_prefilter_misses_no_match(entries: list[Any], key: bytes) -> None:
    record = encode(0, 1, 1, 0, 0, entries)
    choice = Choice(key=key)
    assert len(list(choice.matches(record))) == sum(choice.pick(entry) is not None for entry in entries)


def test_del_also_finds_emptied_and_renamed_keys() -> None:
    effects = [["DEL", b"a"], ["EMPTY", b"b", 2], ["IN", 1, ["RENAMED", b"b"]], ["EVICT", b"b"]]
    assert Choice(verbs=frozenset({"DEL"})).pick(["TX", effects]) == effects[:3]
    assert Choice(verbs=frozenset({"DEL"}), key=b"b").pick(["TX", effects]) == effects[1:3]
    assert Choice(verbs=frozenset({"EMPTY"})).pick(["TX", effects]) == effects[1:2]
