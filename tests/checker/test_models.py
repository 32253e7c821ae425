"""Tests that the models agree with kvnode on replies, on which commands are logged and on the log entries."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvnode.reply import CommandError, Status
from kvnode.store.command_table import resolve
from kvnode.store.execution.spec import Kind as CommandKind
from kvnode.store.keyspace import KeySpace
from tests.checker import linearizable, witness
from tests.checker.history import OK, Error, Operation
from tests.checker.models import KINDS, evaluate, may_write, words
from tests.support.store.hosts import new_evaluation

KEYS = st.sampled_from([b"a", b"b", b"c"])
VALUES = st.sampled_from([b"", b"x", b"7", b"-3", b"9223372036854775807", b"01", b"99999999999999999999999"])
SEVERAL = st.lists(KEYS, min_size=1, max_size=3).map(tuple)
OPTIONS = [(), (b"NX",), (b"XX",), (b"GET",), (b"NX", b"GET"), (b"XX", b"GET"), (b"IFEQ", b"7"), (b"PX", b"1000")]
AMOUNTS = st.integers(-5, 5) | st.sampled_from([2**63 - 1, -(2**63) + 1])


@st.composite
def requests(draw: st.DrawFn) -> tuple[str, Any, Any]:
    kind = draw(st.sampled_from(sorted(KINDS.keys() - {"EXEC"})))
    if kind in ("MGET", "EXISTS", "DEL"):
        return kind, draw(SEVERAL), None
    if kind == "MSET":
        keys = draw(SEVERAL)
        return kind, keys, tuple(draw(VALUES) for _ in keys)
    if kind in ("INCRBY", "DECRBY"):
        return kind, draw(KEYS), draw(AMOUNTS)
    if kind == "SET" and draw(st.booleans()):
        return kind, draw(KEYS), (draw(VALUES), *draw(st.sampled_from(OPTIONS)))
    if kind == "DELEX":
        return kind, draw(KEYS), (b"IFEQ", draw(VALUES))
    takes_value = kind in ("SET", "SETNX", "GETSET", "UPD", "APPEND")
    value = VALUES.filter(bool) if kind == "APPEND" else VALUES  # An empty APPEND may not be logged.
    return kind, draw(KEYS), draw(value) if takes_value else None


def result_of(reply: Any) -> Any:
    if isinstance(reply, Status):
        return reply.text.encode()
    if isinstance(reply, CommandError):
        return Error(reply.text.removeprefix("ERR "))
    return tuple(reply) if isinstance(reply, list) else reply


@settings(max_examples=400)
@given(st.lists(requests(), max_size=12))
def test_models_agree_with_the_store(commands: list[tuple[str, Any, Any]]) -> None:
    keyspace = KeySpace()
    state: dict[bytes, bytes] = {}
    for kind, key, argument in commands:
        evaluation = new_evaluation(keyspace)
        request = words(kind, key, argument)
        row = resolve(request)
        try:
            reply = row.evaluate(evaluation, request)  # type: ignore[misc]
        except CommandError as error:
            reply = error
        is_logged = evaluation.finish(0)
        operation = Operation(0, kind, key, argument, 0, 1, OK, result_of(reply))
        result, changes = evaluate(state.get, operation)
        assert result == operation.result
        assert may_write(operation) == is_logged == bool(changes)
        assert is_logged <= (row.kind is CommandKind.WRITE)
        if is_logged:
            assert witness.changes_of(evaluation.effects[0], state.get) == changes
            evaluation.mark_logged(0)
            keyspace.journal.commit(0)
        state = {key: value for key, value in (state | changes).items() if value is not None}
        assert {key: keyspace.lookup(key) for key in state} == state
        assert len(keyspace) == len(state)


SWAP = (("GET", b"a", None), ("SET", b"a", b"2"), ("GET", b"a", None), ("DEL", (b"b",), None))


@pytest.mark.parametrize(
    ("watched", "result", "changes"),
    [((), (b"1", b"OK", b"2", 0), {b"a": b"2"}), (((b"a", b"1"),), (b"1", b"OK", b"2", 0), {b"a": b"2"}),
     (((b"a", b"0"),), None, {})],
)  # fmt: skip
def test_transaction_reads_its_own_writes_and_aborts_if_a_watched_key_changed(
    watched: Any, result: Any, changes: Any
) -> None:
    operation = Operation(0, "EXEC", (b"a", b"b"), (watched, SWAP), 0, 1, OK, result)
    assert evaluate({b"a": b"1"}.get, operation) == (result, changes)
    assert may_write(operation) == bool(changes)


def test_conflicting_transactions_are_not_linearizable() -> None:
    """Both transactions saw the key missing and set it, so one of them was not isolated."""
    swap = ((b"a", None),), (("SET", b"a", b"1"),)
    one = Operation(0, "EXEC", (b"a",), swap, 0, 5, OK, (b"OK",))
    assert linearizable.check([one]).is_linearizable
    assert not linearizable.check([one, one._replace(process=1)]).is_linearizable
