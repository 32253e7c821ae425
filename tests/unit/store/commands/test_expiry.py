"""Tests how a leader sets and reports expiry times. test_keys.py compares argument errors with Redis."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.leader import Leader

NOW_MS = 1_000_000
TIMES = st.integers(-2, 3)
STEPS = st.one_of(
    st.tuples(st.sampled_from(["EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT"]), TIMES,
              st.sampled_from(["", "NX", "XX", "GT", "LT", "XX GT", "LT XX"])),
    st.tuples(st.sampled_from(["SET", "PERSIST", "log", "commit", "take back"])),
    st.tuples(st.just("wait"), st.sampled_from([1, 499, 500, 1_000])),
)  # fmt: skip
HOLDS = {
    "NX": lambda before, _: not before,
    "XX": lambda before, _: before,
    "GT": lambda before, expiry: before and expiry > before,
    "LT": lambda before, expiry: not before or expiry < before,
}


@given(st.lists(STEPS, max_size=30))
def test_expiry_commands_match_the_model(steps: list[tuple[Any, ...]]) -> None:
    """The model is the expiry time: None if the key is missing, and 0 if it has no TTL."""
    leader = Leader()
    leader.keyspace.now_ms = NOW_MS
    expiry: int | None = None
    committed: int | None = None
    for verb, *args in steps:
        now_ms = leader.keyspace.now_ms
        if verb == "SET":
            leader.ask("SET", "k", "")
            expiry = 0
        elif verb == "PERSIST":
            assert leader.ask("PERSIST", "k") == bool(expiry)
            expiry = expiry and 0
        elif verb == "log":
            leader.log()
        elif verb == "commit":
            leader.commit()
            committed = expiry
        elif verb == "take back":
            leader.roll_back()
            expiry = committed
        elif verb == "wait":
            leader.keyspace.now_ms += args[0]
        else:
            number, conditions = args
            unit_ms = 1 if verb[0] == "P" else 1_000
            if verb.endswith("AT"):
                number += now_ms // unit_ms
            new = number * unit_ms + (0 if verb.endswith("AT") else now_ms)
            is_set = expiry is not None and all(HOLDS[word](expiry, new) for word in conditions.split())
            assert leader.ask(verb, "k", b"%d" % number, *conditions.split()) == is_set
            if is_set:
                expiry = new if new > now_ms else None
        now_ms = leader.keyspace.now_ms
        if expiry and expiry <= now_ms:
            expiry = None
        at_ms = -2 if expiry is None else expiry or -1
        left_ms = at_ms - now_ms if at_ms > 0 else at_ms
        assert [leader.ask(name, "k") for name in ("PEXPIRETIME", "PTTL")] == [at_ms, left_ms]
        assert [leader.ask(name, "k") for name in ("EXPIRETIME", "TTL")] == [
            ms if ms < 0 else (ms + 500) // 1_000 for ms in (at_ms, left_ms)
        ]


@pytest.mark.parametrize(
    ("request_", "entries"),
    [
        ("PEXPIRE k 500", [("EXPIREAT", b"k", NOW_MS + 500)]),
        ("PEXPIRE goes 500", []),
        ("PEXPIREAT goes 1000500", []),
        ("PEXPIRE goes 400 GT", []),
        ("EXPIRE k 0", [("DEL", b"k")]),
        ("EXPIREAT goes 1", [("DEL", b"goes")]),
        ("EXPIREAT k 1 XX", []),
        ("PERSIST goes", [("PERSIST", b"goes")]),
        ("PERSIST k", []),
        ("EXPIRE none 1", []),
    ],
)
def test_only_changes_of_expiry_are_logged(request_: str, entries: list[Any]) -> None:
    leader = Leader()
    leader.keyspace.now_ms = NOW_MS
    leader.ask("MSET", "k", "", "goes", "")
    leader.ask("PEXPIRE", "goes", "500")
    leader.commit()
    leader.ask(*request_.split())
    assert leader.commit() == entries
