"""Tests the formatting of log entries as text and as JSON."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import click
import pytest
from hypothesis import given
from hypothesis import strategies as st
from rich.cells import cell_len

from kvnode.cli.inspect_log import entries
from kvnode.cli.inspect_log.entries import HEADING, cut, escape, quoted, time_text, unescape
from kvnode.log.record import Record

TIME = 1_700_000_000_123
SHOWN = "2023-11-14T22:13:20.123Z"


def record(entry: Any) -> Record:
    return Record(b"", 0, 0, 42, 3, TIME, 0, [entry], None)


def line(entry: Any, width: int | None = None, effects: list[Any] | None = None) -> str:
    return entries.line(record(entry), 0, width, effects)


@pytest.mark.parametrize(
    ("entry", "rest"),
    [
        (["SET", b"testKey", b"testValue"], "SET      testKey testValue"),
        (["DEL", b"k"], "DEL      k"),
        (["EMPTY", b"k", 3], "DEL      k"),
        (["IN", 1, ["RENAMED", b"k"]], "IN 1     DEL k"),
        (["EMPTY", b"k"], "EMPTY    k"),
        (["NOOP"], "NOOP"),
        (["FLUSHALL"], "FLUSHALL"),
        (["SET", b"k", b""], 'SET      k ""'),
        (["SET", b"a b", b"c"], 'SET      "a b" c'),
        (["SET", b"a", b"b c"], 'SET      a "b c"'),
        (["SET", b'"a', b"b;"], 'SET      "\\"a" "b;"'),
        (["APPEND", b"k", b"a\nb\x00\xff\x1b[2J"], "APPEND   k a\\nb\\x00\\xff\\x1b[2J"),
        (["SET", "grün".encode(), b"a\\b"], "SET      grün a\\\\b"),
        (["TX", [["SET", b"a", b"1"], ["DEL", b"b"]]], "TX       SET a 1; DEL b"),
        (["HSET", b"k", b"f", b"a b", b"g", b""], 'HSET     k f "a b" g ""'),
        (["HDEL", b"k", b"f", b"g"], "HDEL     k f g"),
        (["SETRANGE", b"k", 5, b"v"], "SETRANGE k 5 v"),
        (["EXPIREAT", b"k", TIME], f"EXPIREAT k {SHOWN}"),
        (["EXPIREAT", b"k", 2**62], f"EXPIREAT k {2**62}"),
        (["EXPIREAT", b"k", b"5"], "EXPIREAT k 5"),
        (["PERSIST", b"k"], "PERSIST  k"),
        (["LEVEL", 1], "LEVEL    1"),
        (["LATER", b"k", 5, None], "LATER    k 5 None"),
        ([7, [b"x"]], "7        [b'x']"),
        (["TX", 5], "TX       5"),
        ([], "?        []"),
        (5, "?        5"),
    ],
)
def test_an_entry_is_formatted_as_one_line(entry: list[Any], rest: str) -> None:
    assert line(entry) == f"      42    3  {SHOWN}  {rest}"


def test_the_heading_is_aligned_with_its_columns() -> None:
    text = line(["SET", b"k", b"v"])
    assert HEADING.index("verb") == text.index("SET")
    assert HEADING.index("key") == text.index("k v")
    assert HEADING.index("time") == text.index(SHOWN)
    assert HEADING.index("seq") + 3 == text.index("42") + 2


@pytest.mark.parametrize(
    ("entry", "shown"),
    [
        (["SET", b"k", b"v"], {"verb": "SET", "key": "k", "value": "v"}),
        (["SET", b"k", b"\xff"], {"verb": "SET", "key": "k", "value": {"base64": "/w=="}}),
        (["DEL", b"k"], {"verb": "DEL", "key": "k"}),
        (["EMPTY", b"k", 3], {"verb": "DEL", "key": "k", "count": 3, "logged_as": "EMPTY"}),
        (["RENAMED", b"k"], {"verb": "DEL", "key": "k", "logged_as": "RENAMED"}),
        (["NOOP"], {"verb": "NOOP"}),
        (
            ["TX", [["UPD", b"a", b"1"], ["FLUSHALL"]]],
            {"verb": "TX", "effects": [{"verb": "UPD", "key": "a", "value": "1"}, {"verb": "FLUSHALL"}]},
        ),
        (["HSET", b"k", b"f", b"\xff"], {"verb": "HSET", "key": "k", "fields": [["f", {"base64": "/w=="}]]}),
        (["HDEL", b"k", b"f", b"g"], {"verb": "HDEL", "key": "k", "fields": ["f", "g"]}),
        (["SETRANGE", b"k", 5, b"v"], {"verb": "SETRANGE", "key": "k", "offset": 5, "value": "v"}),
        (["EXPIREAT", b"k", TIME], {"verb": "EXPIREAT", "key": "k", "deadline_ms": TIME}),
        (["PERSIST", b"k"], {"verb": "PERSIST", "key": "k"}),
        (["LEVEL", 1], {"verb": "LEVEL", "level": 1}),
        (["HSET"], {"verb": "HSET", "args": []}),
        (["SET", b"k"], {"verb": "SET", "args": ["k"]}),
        (["TX", 5], {"verb": "TX", "args": [5]}),
        ([{}], {"verb": [], "args": []}),
        (5, {"verb": "?", "args": [5]}),
        (["LATER", {b"a": 1}, [True, None]], {"verb": "LATER", "args": [[["a", 1]], [True, None]]}),
    ],
)
def test_json(entry: list[Any], shown: dict[str, Any]) -> None:
    assert entries.as_object(record(entry), 0) == {"seq": 42, "term": 3, "time_ms": TIME, **shown}


@given(st.binary(max_size=40))
def test_json_keeps_every_byte(value: bytes) -> None:
    shown = entries.as_object(record(["SET", b"k", value]), 0)["value"]
    assert (base64.b64decode(shown["base64"]) if isinstance(shown, dict) else shown.encode()) == value


@given(st.binary(max_size=60), st.integers(1, 100))
def test_a_line_is_printable_and_no_wider_than_the_terminal(value: bytes, width: int) -> None:
    text = line(["SET", value, value], width)
    assert text.isprintable()
    assert cell_len(text) <= width
    assert line(["SET", value, value]).isprintable()


@given(st.binary(max_size=30), st.binary(max_size=30))
def test_different_values_look_different(one: bytes, other: bytes) -> None:
    assert (escape(one) == escape(other)) == (one == other)


@given(st.binary(max_size=40))
def test_escaping_round_trips(value: bytes) -> None:
    assert unescape(quoted(value)) == value


@given(st.text(alphabet="\\xuU0afn\udcff\ud800 ", max_size=12))
def test_a_typed_escape_is_understood_or_refused(text: str) -> None:
    with suppress(click.BadParameter):
        assert isinstance(unescape(text), bytes)


def test_a_filtered_transaction_shows_the_matching_effects_and_their_count() -> None:
    effects = [["SET", b"a", b"1"], ["DEL", b"b"]]
    assert line(["TX", effects], effects=effects[1:]).endswith("TX 1/2   DEL b")
    assert line(["TX", effects], effects=effects).endswith("TX       SET a 1; DEL b")


def test_truncated_text_ends_with_an_ellipsis() -> None:
    assert cut("abcdef", 6) == "abcdef"
    assert cut("abcdef", 5) == "abcd…"
    assert cut("漢字漢字", 7) == "漢字漢…"
    assert line(["SET", b"k", b"v" * 1000], 80).endswith("v…")
    assert line(["SET", b"k", "é".encode() * 1000], 200).endswith("é…")


def test_formatting_a_large_entry_stops_at_the_line_width() -> None:
    class Effects(list[Any]):
        def __iter__(self) -> Iterator[Any]:
            for number in range(1000):
                assert number < 100
                yield ["HSET", b"k", *[b"f%d" % each for each in range(1000)]]

    assert line(["TX", Effects([1, 2])], 80).endswith("…")


def test_a_time_out_of_range_is_shown_as_a_number() -> None:
    assert time_text(TIME) == SHOWN
    assert time_text(0) == "1970-01-01T00:00:00.000Z"
    assert time_text(2**60) == f"{2**60:<24}"


def test_the_fields_of_a_wide_entry_are_not_formatted_one_by_one(monkeypatch):
    moments = []
    monkeypatch.setattr(entries, "moment", lambda time_ms: moments.append(time_ms) or "then")
    monkeypatch.setattr(entries, "quoted", None)
    assert entries.effect_text(("HEXPIREAT", b"k", *[b"f", b"5"] * 100), None) == "HEXPIREAT k" + " f then" * 100
    assert moments == [5]


def test_a_wide_entry_quotes_and_escapes_like_any_other():
    for operand in [b"", 7, None, *(bytes([code]) for code in range(256))]:
        assert entries.effect_text(("SADD", *[b"a"] * 9, operand), None) == f"SADD {'a ' * 9}{entries.quoted(operand)}"
