"""Reference models of lists, sets, sorted sets, streams and PUBLISH, written independently of kvnode's implementation.

A key in a history is `database/name`, so equal names in two databases are different keys. An operation's argument is
the tuple of its other arguments. Its result is the reply after `normalize`. Values are immutable, and None if missing:

    list          a tuple of elements
    set           a frozenset of members
    sorted set    a sorted tuple of (score, member), with integer scores
    stream        a Stream, whose entries have one field and which has at most one consumer group

A blocking command is modeled as its non-blocking form. A null reply therefore needs one moment between the request and
the reply at which all of its keys were empty.

The server chooses the member that SPOP removes and the id that XADD generates. `evaluate` takes that choice from the
operation's result and checks that it is allowed. If the outcome is unknown, the checkers try each possible choice.

A published message has a key of its own, `message/text`, so that the log check finds each message exactly once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from tests.checker import linearizable
from tests.checker.history import OK, Error, Operation
from tests.checker.models import DONE
from tests.checker.verdict import LINEARIZABLE, Verdict

Read = Callable[[bytes], Any]
Changes = dict[bytes, Any]
Evaluated = tuple[Any, Changes]

GROUP = b"group"
FIELD = b"field"
MESSAGE = b"message/"
PUBLISHES = ("PUBLISH", "SPUBLISH")
READS = ("LRANGE", "LLEN", "SMEMBERS", "ZRANGE", "XRANGE", "XLEN")
NO_GROUP, GROUP_EXISTS = Error("NOGROUP"), Error("BUSYGROUP")


class Stream(NamedTuple):
    """`entries` are (id, value). The id is None if no client has seen it. `delivered` is the number of entries that
    the group has received, or None before the group is created."""

    entries: tuple[tuple[bytes | None, bytes], ...] = ()
    delivered: int | None = None


def key_in(database: int, name: bytes) -> bytes:
    return b"%d/%b" % (database, name)


def name_of(key: bytes) -> bytes:
    return key.partition(b"/")[2]


def id_order(id_: bytes) -> tuple[int, ...]:
    return tuple(map(int, id_.split(b"-")))


def words(kind: str, key: Any, argument: tuple[bytes, ...]) -> list[bytes]:
    """Return the request for a connection that has selected the keys' database."""
    names = [*map(name_of, key if isinstance(key, tuple) else (key,))]
    if kind == "XGROUP":
        return [b"XGROUP", b"CREATE", *names, GROUP, b"0", b"MKSTREAM"]
    if kind == "XREADGROUP":
        return [b"XREADGROUP", b"GROUP", GROUP, b"consumer", *argument, b"STREAMS", *names, b">"]
    return [kind.encode(), *([] if kind in (*PUBLISHES, "FLUSHDB") else names), *argument]


def normalize(kind: str, reply: Any) -> Any:
    """Return a form of the reply that is the same in RESP2 and RESP3: flat, with scores as text and sets sorted."""
    if kind in PUBLISHES and isinstance(reply, int):
        return DONE  # The number of subscribers is approximate.
    flat = tuple(_flatten(reply))
    if not isinstance(reply, list | set | dict):
        return flat[0]
    return tuple(sorted(flat)) if kind == "SMEMBERS" else flat


def _flatten(reply: Any) -> Iterator[Any]:
    if isinstance(reply, list | tuple | set | dict):
        for part in reply.items() if isinstance(reply, dict) else reply:
            yield from _flatten(part)
    else:
        yield b"%.17g" % reply if isinstance(reply, float) else reply


def evaluate(read: Read, operation: Operation) -> Evaluated:
    """Return the operation's result and the new values of the keys that it changes."""
    return KINDS[operation.kind](read, operation)


def may_write(operation: Operation) -> bool:
    """Return whether it changed a key or, if its outcome is unknown, whether it can."""
    if operation.kind in READS or isinstance(operation.result, Error):
        return False
    return operation.status is not OK or bool(operation.result) or operation.kind == "ZADD"  # Scores are unique.


# Lists


def pushed(old: tuple[bytes, ...] | None, elements: Iterable[bytes], is_left: bool) -> tuple[bytes, ...]:
    new = tuple(elements)
    return new[::-1] + (old or ()) if is_left else (old or ()) + new


def _push(read: Read, operation: Operation) -> Evaluated:
    new = pushed(read(operation.key), operation.argument, operation.kind == "LPUSH")
    return len(new), {operation.key: new}


def _take(read: Read, key: bytes, is_left: bool) -> Evaluated:
    old = read(key)
    if old is None:
        return None, {}
    return (old[0], {key: old[1:] or None}) if is_left else (old[-1], {key: old[:-1] or None})


def _blocking_pop(read: Read, operation: Operation) -> Evaluated:
    for key in operation.keys:
        element, changes = _take(read, key, operation.kind == "BLPOP")
        if changes:
            return (name_of(key), element), changes
    return None, {}


def _move(read: Read, operation: Operation) -> Evaluated:
    """The source and the target are different keys."""
    source, target = operation.key
    element, changes = _take(read, source, operation.argument[0] == b"LEFT")
    if changes:
        changes[target] = pushed(read(target), [element], operation.argument[1] == b"LEFT")
    return element, changes


# Sets


def _change_members(read: Read, operation: Operation) -> Evaluated:
    old = read(operation.key) or frozenset()
    new = old.union(operation.argument) if operation.kind == "SADD" else old.difference(operation.argument)
    return len(old ^ new), {} if new == old else {operation.key: new or None}


def _spop(read: Read, operation: Operation) -> Evaluated:
    old = read(operation.key)
    if old is None:
        return None, {}
    member = operation.result if operation.result in old else min(old)
    return member, {operation.key: old - {member} or None}


# Sorted sets


def with_scores(old: Any, scores: dict[bytes, int | None]) -> Any:
    """Return a sorted set with these members set or, if their score is None, removed."""
    merged = {member: score for score, member in old or ()} | scores
    return tuple(sorted((score, member) for member, score in merged.items() if score is not None)) or None


def _zadd(read: Read, operation: Operation) -> Evaluated:
    old, (score, member) = read(operation.key) or (), operation.argument
    new = with_scores(old, {member: int(score)})
    return len(new) - len(old), {operation.key: new}


def _zincrby(read: Read, operation: Operation) -> Evaluated:
    old, (increment, member) = read(operation.key) or (), operation.argument
    total = int(increment) + sum(score for score, each in old if each == member)
    return b"%d" % total, {operation.key: with_scores(old, {member: total})}


def _zpopmin(read: Read, operation: Operation) -> Evaluated:
    lowest, changes = _take(read, operation.key, is_left=True)
    if operation.kind == "ZPOPMIN":
        return _scored([lowest] if changes else []), changes
    return (name_of(operation.key), *_scored([lowest])) if changes else None, changes


def _scored(pairs: Iterable[tuple[int, bytes]]) -> tuple[bytes, ...]:
    return tuple(word for score, member in pairs for word in (member, b"%d" % score))


# Streams


def _xadd(read: Read, operation: Operation) -> Evaluated:
    stream, id_ = read(operation.key) or Stream(), operation.result
    last_id = next((each for each, _ in reversed(stream.entries) if each is not None), b"0-0")
    is_new = isinstance(id_, bytes) and id_order(id_) > id_order(last_id)
    if not is_new and (id_ is not None or operation.status is OK):
        return f"an id above {last_id.decode()}", {}
    return id_, {operation.key: stream._replace(entries=(*stream.entries, (id_, operation.argument[-1])))}


def _xgroup(read: Read, operation: Operation) -> Evaluated:
    stream = read(operation.key) or Stream()
    return (DONE, {operation.key: stream._replace(delivered=0)}) if stream.delivered is None else (GROUP_EXISTS, {})


def _xreadgroup(read: Read, operation: Operation) -> Evaluated:
    """The arguments start with COUNT."""
    stream = read(operation.key) or Stream()
    if stream.delivered is None:
        return NO_GROUP, {}
    new = stream.entries[stream.delivered :][: int(operation.argument[1])]
    if not new:
        return None, {}
    after = stream._replace(delivered=stream.delivered + len(new))
    return (name_of(operation.key), *_listed(new)), {operation.key: after}


def _listed(entries: Iterable[tuple[Any, bytes]]) -> tuple[bytes, ...]:
    return tuple(word for id_, value in entries for word in (id_, FIELD, value))


def _reading(result: Callable[[Any], Any], missing: Any = ()) -> Callable[[Read, Operation], Evaluated]:
    """Ranges always cover the whole value."""
    return lambda read, operation: (result(read(operation.key) or missing), {})


KINDS: dict[str, Callable[[Read, Operation], Evaluated]] = {
    "LPUSH": _push,
    "RPUSH": _push,
    "LPOP": lambda read, operation: _take(read, operation.key, is_left=True),
    "RPOP": lambda read, operation: _take(read, operation.key, is_left=False),
    "BLPOP": _blocking_pop,
    "BRPOP": _blocking_pop,
    "LMOVE": _move,
    "BLMOVE": _move,
    "LRANGE": _reading(tuple),
    "LLEN": _reading(len),
    "SADD": _change_members,
    "SREM": _change_members,
    "SPOP": _spop,
    "SMEMBERS": _reading(lambda members: tuple(sorted(members))),
    "ZADD": _zadd,
    "ZINCRBY": _zincrby,
    "ZPOPMIN": _zpopmin,
    "BZPOPMIN": _zpopmin,
    "ZRANGE": _reading(_scored),
    "XADD": _xadd,
    "XGROUP": _xgroup,
    "XREADGROUP": _xreadgroup,
    "XRANGE": _reading(lambda stream: _listed(stream.entries), Stream()),
    "XLEN": _reading(lambda stream: len(stream.entries), Stream()),
    "FLUSHDB": lambda read, operation: (DONE, {key: None for key in operation.keys if read(key) is not None}),
    **dict.fromkeys(PUBLISHES, lambda _, operation: (DONE, {operation.key: (operation.kind, operation.argument[0])})),
}
"""The keys of a FLUSHDB are all those that its database may hold."""


def with_choices(read: Read, operation: Operation, ids: dict[bytes, bytes]) -> list[Operation]:
    """Return an operation with an unknown outcome once for each choice of the server. `ids` are by entry value."""
    if operation.kind == "SPOP":
        return [operation._replace(result=member) for member in sorted(read(operation.key) or ())]
    if operation.kind == "XADD":
        return [operation._replace(result=ids.get(operation.argument[-1]))]
    return [operation]


class Collections:
    """The model of some keys for the black-box search. The state is the tuple of their values."""

    def __init__(self, keys: Iterable[bytes], operations: Iterable[Operation]) -> None:
        self.keys = tuple(sorted(keys))
        self.start = (None,) * len(self.keys)
        self._ids: dict[bytes, bytes] = {}
        for operation in operations:
            if operation.kind in ("XRANGE", "XREADGROUP") and type(operation.result) is tuple:
                listed = operation.result[operation.kind == "XREADGROUP" :]
                self._ids.update(zip(listed[2::3], listed[::3], strict=False))

    def may_write(self, operation: Operation) -> bool:
        return may_write(operation)

    def choices(self, state: tuple[Any, ...], operation: Operation) -> list[Operation]:
        return with_choices(dict(zip(self.keys, state, strict=True)).get, operation, self._ids)

    def step(self, state: tuple[Any, ...], operation: Operation) -> tuple[bool, tuple[Any, ...]]:
        values = dict(zip(self.keys, state, strict=True))
        result, changes = evaluate(values.get, operation)
        if (operation.status is OK or operation.result is not None) and result != operation.result:
            return False, state
        return True, tuple((values | changes).values()) if changes else state

    def show(self, state: tuple[Any, ...]) -> str:
        return ", ".join(f"{key!r}: {value!r:.400}" for key, value in zip(self.keys, state, strict=True))


def check(history: Iterable[Operation], steps_max: int = linearizable.STEPS_MAX) -> Verdict:
    """C2 for collections. Messages are left to subscribers.py."""
    for keys, operations in linearizable.parts(each for each in history if each.kind not in PUBLISHES):
        model = Collections(keys, operations)
        verdict = linearizable.check_part(operations, model, steps_max, choices=model.choices)
        if not verdict.is_linearizable:
            return verdict
    return LINEARIZABLE
