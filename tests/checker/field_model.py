"""An independent model of hashes with field TTLs: what commands return and change, and what log entries change."""

from __future__ import annotations

from typing import Any

import msgpack

PREFIX = b"fields:"
Hash = dict[bytes | None, tuple[bytes, int]]
"""Maps a field to its value and its expiry time, which is 0 without a TTL. The field None holds the key's own time."""
State = dict[tuple[int, bytes], Hash]
"""The hashes, by database and key."""
ANY_PAYLOAD = object()
TIME_OPTIONS = {b"HEXPIRE": b"EX", b"HPEXPIRE": b"PX", b"HEXPIREAT": b"EXAT", b"HPEXPIREAT": b"PXAT"}


def live(state: State, now_ms: float = 0) -> State:
    """Return a copy without what has expired, and without empty hashes."""
    found = {}
    for key, fields in state.items():
        kept = {name: pair for name, pair in fields.items() if not 0 < pair[1] <= now_ms}
        if kept.keys() - {None} and (None in kept) == (None in fields):
            found[key] = kept
    return found


def expired_in(payload: bytes, now_ms: int) -> Hash:
    """Return the fields of a DUMP payload whose time has passed. It ends with pairs of field and time, and their count.

    A field expires only when its deletion is logged, so DUMP copies it until then, as COPY does."""
    _, *items = msgpack.unpackb(payload[4:-4])
    count = int(items.pop()) if len(items) % 2 else 0
    pairs = list(zip(items[::2], items[1::2], strict=True))
    values, times = dict(pairs[: len(pairs) - count]), pairs[len(pairs) - count :]
    return {name: (values[name], int(time)) for name, time in times if int(time) <= now_ms}


def after_effect(state: State, database: int, effect: Any) -> State:
    verb, key, *operands = effect
    state = live(state)
    fields = state.setdefault((database, key), {})
    pairs = zip(operands[::2], operands[1::2], strict=False)
    if verb == "HSET":
        fields |= {name: (value, 0) for name, value in pairs}
    elif verb == "HEXPIREAT":
        fields |= {name: (fields[name][0], int(time)) for name, time in pairs}
    elif verb == "HPERSIST":
        fields |= {name: (fields[name][0], 0) for name in operands}
    elif verb == "EXPIREAT":
        fields[None] = b"", operands[0]
    elif verb == "RENAME":
        state[database, operands[0]] = state.pop((database, key))
    else:
        for name in {"HDEL": operands, "DEL": [*fields], "RENAMED": [*fields]}[verb]:
            del fields[name]
    return live(state)


class Reference:
    """Runs commands at one time on a state from which the expired fields are gone. `dumped` gets each dumped hash."""

    def __init__(self, state: State, database: int, now_ms: int, payloads: dict[bytes, Hash]) -> None:
        self.state = live(state)
        self.dumped: list[Hash] = []
        self._database, self._now_ms, self._payloads = database, now_ms, payloads

    def run(self, command: list[bytes]) -> Any:
        name, key, *rest = command
        fields = self.state.setdefault((self._database, key), {})
        if b"FIELDS" in rest:
            at = rest.index(b"FIELDS")
            reply = self._with_fields(name, fields, rest[:at], rest[at + 2 :])
        else:
            reply = (self._on_hash if name.startswith(b"H") else self._on_key)(name, fields, key, rest)
        self.state = live(self.state)
        return reply

    def _time_ms(self, option: bytes, number: bytes) -> int:
        return int(number) * (1 if option.startswith(b"P") else 1000) + (0 if option.endswith(b"AT") else self._now_ms)

    def _set_time(self, fields: Hash, field: bytes, time_ms: int) -> int:
        if time_ms <= self._now_ms:
            del fields[field]
            return 2
        fields[field] = fields[field][0], time_ms
        return 1

    def _with_fields(self, name: bytes, fields: Hash, options: list[bytes], words: list[bytes]) -> Any:
        if name != b"HSETEX":
            missing = None if name.startswith(b"HGET") else -2
            return [self._on_field(name, fields, each, options) if each in fields else missing for each in words]
        found = [field in fields for field in words[::2]]
        if (b"FNX" in options and any(found)) or (b"FXX" in options and not all(found)):
            return 0
        for field, value in zip(words[::2], words[1::2], strict=True):
            fields[field] = value, fields[field][1] if b"KEEPTTL" in options and field in fields else 0
            if options and options[-1].isdigit():
                self._set_time(fields, field, self._time_ms(*options[-2:]))
        return 1

    def _on_field(self, name: bytes, fields: Hash, field: bytes, options: list[bytes]) -> Any:
        value, old_ms = fields[field]
        if name in TIME_OPTIONS:
            new_ms = self._time_ms(TIME_OPTIONS[name], options[0])
            holds = {b"NX": not old_ms, b"XX": old_ms, b"GT": 0 < old_ms < new_ms, b"LT": not 0 < old_ms <= new_ms}
            return self._set_time(fields, field, new_ms) if holds.get(options[-1], True) else 0
        if name.endswith((b"TTL", b"TIME")):
            time_ms = old_ms - (self._now_ms if name.endswith(b"TTL") else 0)
            return -1 if not old_ms else time_ms if name.startswith(b"HP") else -(-time_ms // 1000)
        if name == b"HGETDEL":
            del fields[field]
        elif name == b"HPERSIST" or options == [b"PERSIST"]:
            fields[field] = value, 0
        elif options:
            self._set_time(fields, field, self._time_ms(*options))
        return value if name != b"HPERSIST" else 1 if old_ms else -1

    def _on_hash(self, name: bytes, fields: Hash, _: bytes, rest: list[bytes]) -> Any:
        if name in (b"HGETALL", b"HKEYS"):
            names = sorted(filter(None, fields))
            return names if name == b"HKEYS" else [word for each in names for word in (each, fields[each][0])]
        value, time_ms = fields.get(rest[0], (None, 0))
        if name == b"HGET":
            return value
        if name == b"HDEL":
            return int(fields.pop(rest[0], None) is not None)
        if name == b"HINCRBY":
            fields[rest[0]] = b"%d" % (total := int(value or 0) + int(rest[1])), time_ms
            return total
        if name == b"HSET" or value is None:  # The other command is HSETNX.
            fields[rest[0]] = rest[1], 0
        return int(value is None)

    def _on_key(self, name: bytes, fields: Hash, key: bytes, rest: list[bytes]) -> Any:
        if name == b"RESTORE":
            fields.clear()
            self.state |= live({(self._database, key): self._payloads[rest[1]]}, self._now_ms)
            return b"OK"
        if not fields:
            return {b"DUMP": None, b"RENAME": "ERR no such key"}.get(name, 0)
        if name == b"DUMP":
            self.dumped.append({field: pair for field, pair in fields.items() if field})
            return ANY_PAYLOAD
        if name == b"PEXPIRE":
            fields[None] = b"", self._now_ms + int(rest[0])
        elif name in (b"RENAME", b"COPY", b"MOVE"):
            target = (int(rest[0]), key) if name == b"MOVE" else (self._database, rest[0])
            if target in self.state and name != b"RENAME" and b"REPLACE" not in rest:
                return 0
            self.state[target] = dict(fields)
        if name in (b"RENAME", b"MOVE", b"DEL"):
            fields.clear()
        return b"OK" if name == b"RENAME" else 1
