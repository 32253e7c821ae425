"""Commands that read and write whole strings, including counters."""

from __future__ import annotations

from typing import Final

from kvnode.reply import OK, CommandError, Reply
from kvnode.store import events
from kvnode.store.commands.keys.expiry import UNIT_MS, parse_expiry, set_expiry
from kvnode.store.commands.strings.ranges import string_at
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import INT64_MAX, INT64_MIN, OPTIONS_MAX, keyword, parse_int64, syntax_error
from kvnode.store.execution.floats import add_floats, format_float, parse_float
from kvnode.store.execution.slicing import LongCommand
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE, command
from kvnode.store.types.strings import string_of
from kvnode.store.view import View

_TIMES: Final = "EX seconds:int|PX milliseconds:int|EXAT unix-time-seconds:time|PXAT unix-time-milliseconds:time"
_GETEX_OPTIONS: Final = dict.fromkeys([b"PERSIST", *UNIT_MS], "expiry")
_SET_OPTIONS: Final = {
    **dict.fromkeys([b"NX", b"XX", b"IFEQ"], "condition"),
    **dict.fromkeys([b"KEEPTTL", *UNIT_MS], "expiry"),
    b"GET": "get",
}
_WITH_ARGUMENT: Final = frozenset({b"IFEQ", *UNIT_MS})
_NONE: Final = b"", b""


def _parse_options(args: list[bytes], categories: dict[bytes, str]) -> dict[str, tuple[bytes, bytes]]:
    """Return (option, argument) by category. A category allows one option; if that is repeated, the last one wins."""
    found: dict[str, tuple[bytes, bytes]] = {}
    if len(args) > OPTIONS_MAX:
        raise syntax_error()
    rest = iter(args)
    for arg in rest:
        name = keyword(arg)
        category = categories.get(name)
        argument = next(rest, None) if name in _WITH_ARGUMENT else b""
        if category is None or argument is None or found.get(category, (name,))[0] != name:
            raise syntax_error()
        found[category] = name, argument
    return found


def _parse_expiry(store: Evaluation, unit: bytes, number: bytes, name: str) -> int:
    """Return the expiry time, or 0 if the option gives none. Unlike EXPIRE, these commands reject numbers below 1."""
    return parse_expiry(store.now_ms, unit, number, name, 1) if unit in UNIT_MS else 0


def _set_until(store: Evaluation, key: bytes, value: bytes, expires_ms: int) -> None:
    if expires_ms > store.now_ms:
        store.require_version_1()
        store.set(key, value, expires_ms)
    elif store.lookup(key) is not None:
        store.apply(("DEL", key))
    else:
        store.touch(key)  # Redis creates the key and then expires it, which aborts watchers.
        store.notify(events.NEW, b"new", key)
    if store.keyspace.event_classes:
        store.notify(events.STRING, b"set", key)
        store.notify(events.GENERIC, b"expire", key)
        if expires_ms <= store.now_ms:
            store.notify(events.EXPIRED, b"expired", key)


@command("GET key", "read fast", "Return a key's string value, or null if the key is missing")
def get(view: View, args: list[bytes]) -> Reply:
    return view.get(args[1])


@command(
    f"SET key value [NX|XX|IFEQ comparison-value] [GET] [{_TIMES}|KEEPTTL]",
    "write grows",
    "Store a string; NX only creates, XX only replaces, IFEQ compares first, GET returns the old value",
)
def _set(store: Evaluation, args: list[bytes]) -> Reply:
    return set_(store, args)


def set_(store: Evaluation, args: list[bytes]) -> Reply:
    """Run SET. This function is undecorated so that the leader can call it natively."""
    key, value = args[1], args[2]
    limits = store.limits
    if len(value) > limits.value_bytes_max or len(key) > limits.key_bytes_max:
        limits.check(key, value)  # raises
    if len(args) > 3:
        return _set_with_options(store, args)
    store.set(key, value)
    if store.keyspace.event_classes:  # This test saves the hot path a call.
        store.notify(events.STRING, b"set", key)
    return OK


def _set_with_options(store: Evaluation, args: list[bytes]) -> Reply:
    key, value = args[1], args[2]
    options = _parse_options(args[3:], _SET_OPTIONS)
    condition, expected = options.get("condition", _NONE)
    unit, number = options.get("expiry", _NONE)
    expires_ms = _parse_expiry(store, unit, number, "set")
    returns_old = "get" in options
    old = store.get(key) if returns_old else None
    exists = bool(condition or unit == b"KEEPTTL") and store.lookup(key) is not None
    if condition == b"IFEQ":
        condition_holds = string_at(store, key) == expected
    else:
        condition_holds = not condition or exists == (condition == b"XX")
    if condition_holds:
        if expires_ms:
            _set_until(store, key, value, expires_ms)
        elif unit == b"KEEPTTL" and exists:
            store.update(key, value)
            store.notify(events.STRING, b"set", key)
        else:
            store.set(key, value)
            store.notify(events.STRING, b"set", key)
    if returns_old:
        return old
    return OK if condition_holds else None


@command("UPD key value", "write grows (OW update)", "Replace the value of an existing key; fail if the key is missing")
def upd(store: Evaluation, args: list[bytes]) -> Reply:
    _, key, value = args
    store.limits.check(key, value)
    if string_at(store, key) is None:
        raise CommandError("ERR no such key")
    store.upd(key, value)
    store.notify(events.STRING, b"set", key)
    return OK


@command(
    "SETNX key value",
    "write grows fast (OW insert)",
    "Store a string unless the key exists; return 1 if it was stored, 0 otherwise",
)
def setnx(store: Evaluation, args: list[bytes]) -> Reply:
    return int(set_(store, [*args, b"NX"]) is OK)


@command("SETEX key seconds:int value", "write grows (OW update)", "Store a string with a TTL in seconds")
@command("PSETEX key milliseconds:int value", "write grows (OW update)", "Store a string with a TTL in milliseconds")
def setex(store: Evaluation, args: list[bytes]) -> Reply:
    unit, name = (b"EX", "setex") if len(args[0]) == len(b"SETEX") else (b"PX", "psetex")
    _, key, number, value = args
    store.limits.check(key, value)
    _set_until(store, key, value, _parse_expiry(store, unit, number, name))
    return OK


@command("GETSET key value", "write grows fast", "Store a string and return the previous value")
def getset(store: Evaluation, args: list[bytes]) -> Reply:
    return set_(store, [*args, b"GET"])


@command(
    f"GETEX key [{_TIMES}|PERSIST]", "write fast", "Return a key's value, and set its TTL or remove it with PERSIST"
)
def getex(store: Evaluation, args: list[bytes]) -> Reply:
    key = args[1]
    unit, number = _parse_options(args[2:], _GETEX_OPTIONS).get("expiry", _NONE)
    value = store.get(key)
    if value is None:
        return None
    if expires_ms := _parse_expiry(store, unit, number, "getex"):
        set_expiry(store, key, expires_ms)
    elif unit == b"PERSIST" and store.expires_ms(key):
        store.require_version_1()
        store.apply(("PERSIST", key))
        store.notify(events.GENERIC, b"persist", key)
    return value


@command("GETDEL key", "write fast (RW access delete)", "Delete a key and return its value")
def getdel(store: Evaluation, args: list[bytes]) -> Reply:
    old = store.get(args[1])
    if old is not None:
        store.delete(args[1])
    return old


@command(
    "DELIFEQ key value",
    "write fast (RW access delete)",
    "Delete a key if it has the given value; return 1 if it was deleted, 0 otherwise",
)
def delifeq(store: Evaluation, args: list[bytes]) -> Reply:
    """This command comes from Valkey 9."""
    _, key, expected = args
    return _delete_if(store, key, string_at(store, key) == expected)


@command(
    "DELEX key [IFEQ ifeq-value|IFNE ifne-value]",
    "write fast (RW access delete)",
    "Delete a key, optionally only if its value matches (IFEQ) or differs (IFNE); return 1 or 0",
)
def delex(store: Evaluation, args: list[bytes]) -> Reply:
    """This command comes from Redis 8.4."""
    key = args[1]
    if len(args) == 2:
        return _delete_if(store, key, True)
    if len(args) != 4:
        raise CommandError("ERR wrong number of arguments for 'delex' command")
    condition = args[2].upper()
    if condition not in (b"IFEQ", b"IFNE"):
        raise CommandError("ERR Invalid condition. Use IFEQ or IFNE")
    return _delete_if(store, key, (string_at(store, key) == args[3]) == (condition == b"IFEQ"))


def _delete_if(store: Evaluation, key: bytes, condition_holds: bool) -> int:
    if not condition_holds or store.lookup(key) is None:
        return 0
    store.delete(key)
    return 1


@command("MGET key [key ...]", "read splits fast", "Read several keys atomically, with null for each missing one")
def mget(view: View, args: list[bytes]) -> Reply:
    """A key of another type also gives null."""
    values: list[Reply] = []
    size = 0
    for key in args[1:]:
        value = view.lookup(key)
        if value is not None and type(value) is not bytes:
            view.limits.check_reply_bytes(size)  # Check before copying another value.
            value = string_of(value) if type(value) is bytearray else None
        if value is not None:
            size += len(value)
        values.append(value)
    view.limits.check_reply_bytes(size)
    return values


@command("MSET key value [key value ...]", "write grows splits (OW update)", "Store several strings atomically")
def mset(store: Evaluation, args: list[bytes]) -> Reply:
    _set_pairs(store, args, "mset")
    return OK


def _set_pairs(store: Evaluation, args: list[bytes], name: str) -> None:
    keys, values = args[1::2], args[2::2]
    if len(keys) != len(values):
        raise CommandError(f"ERR wrong number of arguments for '{name}' command")
    for key, value in zip(keys, values, strict=True):
        store.limits.check(key, value)
    for key, value in zip(keys, values, strict=True):
        store.set(key, value)
        store.notify(events.STRING, b"set", key)


def msetnx_in_slices(store: Evaluation, args: list[bytes]) -> LongCommand:
    """Check all keys before setting the first one."""
    starts = range(1, len(args), ARGUMENTS_PER_SLICE)
    for start in starts if len(args) % 2 else ():
        if any(store.lookup(key) is not None for key in args[start : start + ARGUMENTS_PER_SLICE : 2]):
            return 0
        yield
    for start in starts:
        _set_pairs(store, [args[0], *args[start : start + ARGUMENTS_PER_SLICE]], "msetnx")
        yield
    return 1


@command(
    "MSETNX key value [key value ...]",
    "write grows (OW insert)",
    "Store several strings atomically unless any of the keys exists; return 1 if stored, 0 otherwise",
    splits=msetnx_in_slices,
)
def msetnx(store: Evaluation, args: list[bytes]) -> Reply:
    if len(args) % 2 and any(store.lookup(key) is not None for key in args[1::2]):
        return 0
    _set_pairs(store, args, "msetnx")
    return 1


@command("INCR key", "write grows fast", "Add 1 to an integer value; a missing key counts as 0")
def incr(store: Evaluation, args: list[bytes]) -> Reply:
    return _add(store, args[1], 1)


@command("DECR key", "write grows fast", "Subtract 1 from an integer value; a missing key counts as 0")
def decr(store: Evaluation, args: list[bytes]) -> Reply:
    return _add(store, args[1], -1)


@command("INCRBY key increment:int", "write grows fast", "Add an integer to a value; a missing key counts as 0")
def incrby(store: Evaluation, args: list[bytes]) -> Reply:
    return _add(store, args[1], parse_int64(args[2]))


@command("DECRBY key decrement:int", "write grows fast", "Subtract an integer from a value; a missing key counts as 0")
def decrby(store: Evaluation, args: list[bytes]) -> Reply:
    amount = parse_int64(args[2])
    if amount == INT64_MIN:  # Its negation does not fit in 64 bits.
        raise CommandError("ERR decrement would overflow")
    return _add(store, args[1], -amount)


def _add(store: Evaluation, key: bytes, amount: int) -> int:
    value = store.get(key)
    if value is None:
        store.limits.check(key, b"%d" % amount)
        store.set(key, b"%d" % amount)
        store.notify(events.STRING, b"incrby", key)
        return amount
    total = parse_int64(value) + amount
    if not INT64_MIN <= total <= INT64_MAX:
        raise CommandError("ERR increment or decrement would overflow")
    store.update(key, b"%d" % total)
    store.notify(events.STRING, b"incrby", key)
    return total


@command("INCRBYFLOAT key increment:float", "write grows fast", "Add a float to a value; a missing key counts as 0")
def incrbyfloat(store: Evaluation, args: list[bytes]) -> Reply:
    _, key, amount = args
    value = store.get(key)
    total = format_float(add_floats(parse_float(b"0" if value is None else value), parse_float(amount)))
    store.limits.check(key, total)
    if value is None:
        store.set(key, total)
    elif total != value:
        store.update(key, total)
    else:
        store.touch(key)  # As in Redis, adding zero aborts watchers.
    store.notify(events.STRING, b"incrbyfloat", key)
    return total
