"""A reference implementation of the commands that queue workers send, on the values of model.py.

It accepts only the forms that workers.py generates. Replies are those of RESP2, and an error is its first word, as str.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from tests.simulation.model import Change, Id, Message, Model, Stream, parse_id

Command = list[bytes]
ANY_COUNT = "a number of subscribers"
"""The reply to PUBLISH, which is approximate."""
READS = (b"LRANGE", b"ZRANGE", b"SMEMBERS", b"XRANGE", b"XPENDING", b"XREAD")


def format_id(id_: Id) -> bytes:
    return b"%d-%d" % id_


def streams_of(command: Command) -> list[tuple[bytes, bytes]]:
    """Return the keys and ids of XREAD or XREADGROUP."""
    words = command[command.index(b"STREAMS") + 1 :]
    return list(zip(words[: len(words) // 2], words[len(words) // 2 :], strict=True))


def with_last_ids(command: Command, model: Model, database: int, seq: int) -> Command:
    """Replace each `$` of an XREAD with its meaning at `seq`."""
    if b"$" not in command:
        return command
    streams = [model.value((database, key), seq) or Stream() for key, _ in streams_of(command)]
    return command[: -len(streams)] + [format_id(stream.last_id) for stream in streams]


class Reference:
    """Runs commands on the state after `seq`, and collects what they change.

    Where the server is free to choose (SPOP's member, XADD's id), it follows the choice in `logged`."""

    def __init__(self, model: Model, database: int, seq: int, logged: Change | None = None) -> None:
        self.change = Change()
        self._model = model
        self._database = database
        self._seq = seq
        self._logged = logged or Change()

    def run(self, command: Command) -> Any:
        name = command[0].decode().lower()
        if name in ("blpop", "brpop"):
            key = self._first_existing(command[1:-1])
            return key and [key, self._pop(key, name == "blpop", 1)[0]]
        if name == "bzpopmin":
            key = self._first_existing(command[1:-1])
            return key and [key, *self._zpopmin(key)]
        return getattr(self, f"_{name}")(*command[1:])

    def _get(self, key: bytes) -> Any:
        return self.change.values.get((self._database, key), self._model.value((self._database, key), self._seq))

    def _put(self, key: bytes, value: Any) -> None:
        name = self._database, key
        self.change.values[name] = value = value or None
        if value == self._model.value(name, self._seq):
            del self.change.values[name]

    def _first_existing(self, keys: Command) -> bytes | None:
        return next((key for key in keys if self._get(key)), None)

    # Lists

    def _rpush(self, key: bytes, *elements: bytes) -> int:
        self._put(key, (*(self._get(key) or ()), *elements))
        return len(self._get(key))

    def _lpush(self, key: bytes, *elements: bytes) -> int:
        self._put(key, (*reversed(elements), *(self._get(key) or ())))
        return len(self._get(key))

    def _pop(self, key: bytes, is_left: bool, count: int) -> list[bytes]:
        step = 1 if is_left else -1
        elements = (self._get(key) or ())[::step]
        self._put(key, elements[count:][::step])
        return list(elements[:count])

    def _lpop(self, key: bytes) -> bytes | None:
        return next(iter(self._pop(key, True, 1)), None)

    def _rpop(self, key: bytes, count: bytes) -> list[bytes] | None:
        return self._pop(key, False, int(count)) or None

    def _blmpop(self, timeout: bytes, numkeys: bytes, *rest: bytes) -> Any:
        *keys, end, _, count = rest
        key = self._first_existing(keys)
        return key and [key, self._pop(key, end == b"LEFT", int(count))]

    def _blmove(self, source: bytes, target: bytes, *_left_right_timeout: bytes) -> bytes | None:
        element = self._lpop(source)
        if element is not None:
            self._rpush(target, element)
        return element

    def _lrange(self, key: bytes, *_everything: bytes) -> list[bytes]:
        return list(self._get(key) or ())

    # Sets and sorted sets

    def _sadd(self, key: bytes, *members: bytes) -> int:
        self._put(key, (self._get(key) or frozenset()).union(members))
        return len(members)

    def _spop(self, key: bytes) -> bytes | None:
        members = self._get(key)
        if not members:
            return None
        member = min(members - (self._logged.values.get((self._database, key)) or frozenset()) or members)
        self._put(key, members - {member})
        return member

    def _smembers(self, key: bytes) -> list[bytes]:
        return sorted(self._get(key) or ())

    def _zadd(self, key: bytes, score: bytes, member: bytes) -> int:
        self._put(key, tuple(sorted([*(self._get(key) or ()), (float(score), member)])))
        return 1

    def _zpopmin(self, key: bytes) -> list[bytes]:
        pairs = self._get(key) or ()
        self._put(key, pairs[1:])
        return [pairs[0][1], b"%g" % pairs[0][0]] if pairs else []

    def _zremrangebyrank(self, key: bytes, first: bytes, last: bytes) -> int:
        pairs = self._get(key) or ()
        self._put(key, pairs[: int(first)] + pairs[int(last) + 1 :])
        return len(pairs[int(first) : int(last) + 1])

    def _zrange(self, key: bytes, *_everything: bytes) -> list[bytes]:
        return [member for _, member in self._get(key) or ()]

    # Streams

    def _xadd(self, key: bytes, _maxlen: bytes, length: bytes, _star: bytes, *fields: bytes) -> bytes:
        stream = self._get(key) or Stream()
        id_ = (self._logged.values.get((self._database, key)) or stream).last_id
        self._put(key, replace(stream, entries=(*stream.entries, (id_, fields))[-int(length) :], last_id=id_))
        return format_id(id_)

    def _xgroup(self, _create: bytes, key: bytes, group: bytes, *_from_start_mkstream: bytes) -> bytes | str:
        stream = self._get(key) or Stream()
        if group in stream.groups:
            return "BUSYGROUP"
        self._put(key, replace(stream, groups=stream.groups | {group: (0, 0)}))
        return b"OK"

    def _rows(self, key: bytes, after: Id) -> list[Any]:
        return [[format_id(id_), list(fields)] for id_, fields in (self._get(key) or Stream()).entries if id_ > after]

    def _xrange(self, key: bytes, *_everything: bytes) -> list[Any]:
        return self._rows(key, (0, 0))

    def _xread(self, *words: bytes) -> Any:
        found = [[key, self._rows(key, parse_id(after))] for key, after in streams_of(list(words))]
        return [pair for pair in found if pair[1]] or None

    def _xreadgroup(
        self, _group: bytes, group: bytes, consumer: bytes, _count: bytes, count: bytes, *rest: bytes
    ) -> Any:
        key = rest[-2]
        stream = self._get(key) or Stream()
        if group not in stream.groups:
            return "NOGROUP"
        rows = self._rows(key, stream.groups[group])[: int(count)]
        if not rows:
            return None
        ids = [parse_id(text) for text, _ in rows]
        pending = stream.pending | {(group, id_): consumer for id_ in ids}
        self._put(key, replace(stream, groups=stream.groups | {group: ids[-1]}, pending=pending))
        return [[key, rows]]

    def _xack(self, key: bytes, group: bytes, *ids: bytes) -> int:
        stream = self._get(key) or Stream()
        names = {(group, parse_id(text)) for text in ids}.intersection(stream.pending)
        if names:
            self._put(
                key, replace(stream, pending={name: stream.pending[name] for name in stream.pending.keys() - names})
            )
        return len(names)

    def _xpending(self, key: bytes, group: bytes) -> Any:
        stream = self._get(key) or Stream()
        if group not in stream.groups:
            return "NOGROUP"
        owners = {id_: consumer for (name, id_), consumer in stream.pending.items() if name == group}
        if not owners:
            return [0, None, None, None]
        consumers = list(owners.values())
        counts = [[consumer, b"%d" % consumers.count(consumer)] for consumer in sorted(set(consumers))]
        return [len(owners), format_id(min(owners)), format_id(max(owners)), counts]

    # Messages

    def _publish(self, channel: bytes, text: bytes) -> str:
        self.change.messages.append(Message("PUBLISH", channel, text))
        return ANY_COUNT

    def _spublish(self, channel: bytes, text: bytes) -> str:
        self.change.messages.append(Message("SPUBLISH", channel, text))
        return ANY_COUNT
