"""C1 for collections: replays the log's effects on the values of collection_models.py. See witness.py."""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from tests.checker import witness
from tests.checker.collection_models import (
    MESSAGE,
    PUBLISHES,
    Changes,
    Read,
    Stream,
    evaluate,
    id_order,
    key_in,
    may_write,
    pushed,
    with_choices,
    with_scores,
)
from tests.checker.collection_workloads import PREFIX
from tests.checker.history import Operation
from tests.checker.verdict import Verdict

Entry = Sequence[Any]


def check(history: Iterable[Operation], log: witness.Log) -> Verdict:
    return witness.check(history, log, witness.Rules(may_write, evaluate, changes_of, _makes))


def _effects(entry: Entry, database: int = 0) -> Iterator[tuple[int, Entry]]:
    """Yield the effects that concern the collection workloads, each with its database."""
    match entry:
        case ["TX", effects]:
            for effect in effects:
                yield from _effects(effect, database)
        case ["IN", number, effect]:
            yield from _effects(effect, number)
        case ["FLUSHDB"]:
            yield database, entry
        case [_, bytes(name), *_] if name.startswith(PREFIX):
            yield database, entry


def changes_of(entry: Entry, state: Mapping[bytes, Any]) -> Changes:
    changes: Changes = {}
    for database, effect in _effects(entry):
        values = ChainMap(changes, state)  # type: ignore[arg-type]
        if effect[0] == "FLUSHDB":
            changes.update({key: None for key in values if key.startswith(key_in(database, b""))})
        elif effect[0] in PUBLISHES:
            changes[MESSAGE + effect[2]] = effect[0], effect[1]
        elif effect[0] not in ("XCONSUMER", "XCLAIM"):  # Consumers and pending entries are not modeled.
            key = key_in(database, effect[1])
            changes[key] = _applied(values.get(key), effect) or None
    return changes


def _applied(old: Any, effect: Entry) -> Any:
    match effect:
        case [("LPUSH" | "RPUSH") as verb, _, *elements]:
            return pushed(old, elements, verb == "LPUSH")
        case ["LPOP", _, count]:
            return (old or ())[count:]
        case ["RPOP", _, count]:
            return (old or ())[:-count]
        case ["SADD", _, *members]:
            return frozenset(old or ()).union(members)
        case ["SREM", _, *members]:
            return frozenset(old or ()).difference(members)
        case ["ZADD", _, *pairs]:
            return with_scores(old, dict(zip(pairs[1::2], map(int, pairs[::2]), strict=True)))
        case ["ZREM", _, *members]:
            return with_scores(old, dict.fromkeys(members))
        case ["XADD", _, id_, _, value]:
            stream = old or Stream()
            return stream._replace(entries=(*stream.entries, (id_, value)))
        case ["XGROUP", _, _, last_id, _]:
            stream = old or Stream()
            return stream._replace(delivered=sum(id_order(id_) <= id_order(last_id) for id_, _ in stream.entries))
        case ["DEL", _] | ["EMPTY", _, _]:
            return None
    raise ValueError(f"no collection workload causes this effect: {effect!r:.200}")


def _makes(read: Read, operation: Operation, changes: Changes) -> bool:
    ids = {value: id_ for new in changes.values() if isinstance(new, Stream) for id_, value in new.entries[-1:]}
    return any(evaluate(read, choice)[1] == changes for choice in with_choices(read, operation, ids))


def state_after(log: witness.Log) -> dict[bytes, Any]:
    state: dict[bytes, Any] = {}
    for _, entry in log:
        for key, value in changes_of(entry, state).items():
            if value is None:
                state.pop(key, None)
            else:
                state[key] = value
    return state


def messages_in(log: witness.Log) -> list[tuple[bytes, bytes]]:
    """Return (channel, message) in log order."""
    return [(effect[1], effect[2]) for _, entry in log for _, effect in _effects(entry) if effect[0] in PUBLISHES]
