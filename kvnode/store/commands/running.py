"""What a leader evaluates in parts: the commands of a transaction or a script, the slices of a long write."""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import closing
from functools import partial
from typing import Any, Final

from kvnode.reply import OK, CommandAborted, CommandError, Reply, Status
from kvnode.store.commands.spec import WORDS_AT_ONCE, CommandSpec, Kind, Reading
from kvnode.store.commands.table import find, resolve
from kvnode.store.committed import Committed
from kvnode.store.evaluation import Evaluation
from kvnode.store.keyspace import KeySpace

CHANGED_BYTES_MAX: Final = 64 * 1024 * 1024
"""By a transaction or a script: it is one entry, and so is in one record. (Few words can ask for copies of much.)"""

SIMPLE: Final[dict[str, Callable[[Evaluation, list[bytes]], Reply]]] = {
    "PING": lambda store, args: args[1] if len(args) == 2 else Status("PONG"),
    "ECHO": lambda store, args: args[1],
    "SELECT": lambda store, args: OK if args[1] == b"0" else CommandError("ERR DB index is out of range"),
    "TIME": lambda store, args: [b"%d" % (store.now_ms // 1000), b"%d" % (store.now_ms % 1000 * 1000)],
}
"""What scripts may ask for that has nothing to do with keys."""


def evaluation_of(keyspace: KeySpace) -> Evaluation:
    """One that can run commands within commands."""
    evaluation = Evaluation(keyspace)
    evaluation.run = partial(run, evaluation)
    return evaluation


def run(store: Evaluation, command: list[bytes], *, is_script: bool = False, may_write: bool = True) -> Reply | Reading:
    """The reply, errors included, but for Undone; a Reading that ends with it, where that takes long."""
    try:
        spec = _resolve_for_script(command, may_write) if is_script else resolve(command)
        evaluate = SIMPLE.get(spec.name, spec.evaluate)
        if evaluate is None:
            raise CommandError(f"ERR {spec.name.lower()} is not allowed in a transaction or script")
        if spec.is_wide(command):
            return _as_part(store, _expire_and_evaluate(store, command))
        if store.keyspace.deadlines.count:
            store.expire(spec.keys_of(command))
        view: Any = store
        if spec.whole:  # nothing changes while it is read, and what came before counts: the key space as it is
            store.see_all()
            view = Committed(store.keyspace)
        reply = evaluate(view, command)
        if reply is not OK and isinstance(reply, Generator):
            return _as_part(store, _expire_all_and_read(store, reply) if spec.lists_keys else reply)
        _check_changes(store)
    except CommandAborted:
        raise
    except CommandError as error:
        return error
    return reply


def _expire_all_and_read(store: Evaluation, reading: Reading) -> Reading:
    """A transaction or script cannot wait for the leader to delete expired keys, so it deletes them itself."""
    deadlines = store.keyspace.deadlines
    while deadlines.may_have_past(store.now_ms):
        store.expire(deadlines.past(store.now_ms, WORDS_AT_ONCE))
        yield
    store.see_all()
    return (yield from reading)


def _as_part(store: Evaluation, slices: Reading) -> Reading:
    """A command that fails in a later slice has done nothing."""
    part = store.begin_part()
    try:
        reply = yield from slices
    except CommandAborted:
        raise
    except CommandError as error:
        store.take_part_back(part)
        return error
    store.end_part(part)
    _check_changes(store)
    return reply


def _check_changes(store: Evaluation) -> None:
    if store.bytes > CHANGED_BYTES_MAX:
        raise CommandAborted(f"ERR transaction or script writes too much data (the limit is {CHANGED_BYTES_MAX} bytes)")


def run_in_slices(store: Evaluation, command: list[bytes]) -> Reading:
    """A command that takes several turns. Safety: All of it sees the time of the first one, and its keys that are past
    by then go before it: else it would write into a value that counts as gone."""
    keyspace = store.keyspace
    began_ms = keyspace.now_ms
    with closing(_expire_and_evaluate(store, command)) as slices:
        while True:
            now_ms, keyspace.now_ms = keyspace.now_ms, began_ms
            try:
                next(slices)
            except StopIteration as stop:
                reply: Reply = stop.value
                return reply
            finally:
                keyspace.now_ms = now_ms
            yield


def _expire_and_evaluate(store: Evaluation, command: list[bytes]) -> Reading:
    spec = resolve(command)
    keys = spec.keys_of(command) if store.keyspace.deadlines.count else []
    for start in range(0, len(keys), WORDS_AT_ONCE):
        store.expire(keys[start : start + WORDS_AT_ONCE])
        yield
    return (yield from spec.in_slices(store, command))


def _resolve_for_script(command: list[bytes], may_write: bool) -> CommandSpec:
    """In the words of Redis."""
    try:
        spec = resolve(command)
    except CommandError:
        known = "Wrong number of args calling Redis command from script"
        raise CommandError(f"ERR {known if find(command[0]) else 'Unknown Redis command called from script'}") from None
    if spec.name not in SIMPLE and (spec.evaluate is None or spec.group in ("", "scripting")):
        raise CommandError("ERR This Redis command is not allowed from script")
    if spec.kind is Kind.WRITE and not may_write:
        raise CommandError("ERR Write commands are not allowed from read-only scripts.")
    return spec
