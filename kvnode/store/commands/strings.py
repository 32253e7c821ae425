"""Evaluation of the commands on string values. https://redis.io/docs/latest/commands/?group=string"""

from __future__ import annotations

from typing import Final

from kvnode.reply import OK, CommandError, Reply
from kvnode.store.commands.arguments import INT64_MAX, INT64_MIN, parse_int64, syntax_error
from kvnode.store.commands.expiry import SECONDS, deadline_ms
from kvnode.store.commands.floats import add_floats, format_float, parse_float
from kvnode.store.commands.spec import READ, WORDS_AT_ONCE, WRITE, Reading, View, command
from kvnode.store.evaluation import Evaluation
from kvnode.store.values import LongString

SET_WORDS_MAX: Final = 16  # every option twice, and more

_EXPIRY_SYNTAX: Final = (
    "EX seconds:int|PX milliseconds:int|EXAT unix-time-seconds:time|PXAT unix-time-milliseconds:time"
)
_EXPIRATION: Final = dict.fromkeys(SECONDS, "expiration")
_SET_OPTIONS: Final = {
    b"NX": "condition",
    b"XX": "condition",
    b"IFEQ": "condition",
    b"GET": "old value",
    b"KEEPTTL": "expiration",
    **_EXPIRATION,
}
_GETEX_OPTIONS: Final = {b"PERSIST": "expiration", **_EXPIRATION}
_WITH_ARGUMENT: Final = frozenset({b"IFEQ", *SECONDS})

Options = dict[str, tuple[bytes, bytes]]
"""What an option is about -> its name and its argument."""
_NONE: Final = b"", b""


def _options_of(words: list[bytes], known: dict[bytes, str]) -> Options:
    """Of those about the same thing there may be one; it may be there twice, and the last counts."""
    found: Options = {}
    if len(words) > SET_WORDS_MAX:
        raise syntax_error()
    left = iter(words)
    for word in left:
        name = word.upper()
        about = known.get(name)
        argument = next(left, None) if name in _WITH_ARGUMENT else b""
        if about is None or argument is None or found.get(about, (name,))[0] != name:
            raise syntax_error()
        found[about] = name, argument
    return found


def _deadline(store: Evaluation, unit: bytes, number: bytes, command: str) -> int:
    """0: there is none, or the one that there is stays. Other than with EXPIRE, no number below 1 is a time."""
    return deadline_ms(store.now_ms, unit, number, command, 1) if unit in SECONDS else 0


def _set_until(store: Evaluation, key: bytes, value: bytes, deadline: int) -> None:
    if deadline > store.now_ms:
        store.allow_new()
        store.set(key, value, deadline)
    elif store.lookup(key) is not None:
        store.do("DEL", key)
    else:
        store.watches.changed(key)  # Redis creates the key and then expires it, which aborts watchers.


# One value


@command("GET key", READ, "Return a key's string value, or null if the key is missing", since="0.1.0")
def get(view: View, args: list[bytes]) -> Reply:
    return view.get(args[1])


@command(
    f"SET key value [NX|XX|IFEQ comparison-value] [GET] [{_EXPIRY_SYNTAX}|KEEPTTL]",
    WRITE,
    "Store a string; NX only creates, XX only replaces, IFEQ compares first, GET returns the old value",
    grows=True,
    since="0.1.0",
)
def _set(store: Evaluation, args: list[bytes]) -> Reply:
    return set_(store, args)


def set_(store: Evaluation, args: list[bytes]) -> Reply:
    """Run SET. This function is undecorated so that the leader can call it natively."""
    key = args[1]
    value = args[2]
    limits = store.limits
    if len(value) > limits.value_bytes_max or len(key) > limits.key_bytes_max:
        limits.check(key, value)  # raises
    if len(args) > 3:
        return _set_with_options(store, args)
    store.set(key, value)
    return OK


def _set_with_options(store: Evaluation, args: list[bytes]) -> Reply:
    key, value = args[1], args[2]
    options = _options_of(args[3:], _SET_OPTIONS)
    condition, expected = options.get("condition", _NONE)
    unit, number = options.get("expiration", _NONE)
    deadline = _deadline(store, unit, number, "set")
    answers_old = "old value" in options
    old = store.get(key) if answers_old or condition == b"IFEQ" else None
    is_there = bool(condition or unit == b"KEEPTTL") and store.lookup(key) is not None
    if condition == b"IFEQ":
        is_wanted = is_there and old == expected
    else:
        is_wanted = not condition or is_there == (condition == b"XX")
    if is_wanted:
        if deadline:
            _set_until(store, key, value, deadline)
        elif unit == b"KEEPTTL" and is_there:
            store.update(key, value)
        else:
            store.set(key, value)
    if answers_old:
        return old
    return OK if is_wanted else None


@command(
    "UPD key value",
    WRITE,
    "Replace the value of an existing key; fail if the key is missing",
    grows=True,
    since="0.1.0",
)
def upd(store: Evaluation, args: list[bytes]) -> Reply:
    _, key, value = args
    store.limits.check(key, value)
    if store.get(key) is None:
        raise CommandError("ERR no such key")
    store.upd(key, value)
    return OK


@command(
    "SETNX key value",
    WRITE,
    "Store a string unless the key exists; return 1 if it was stored, 0 otherwise",
    grows=True,
    since="0.1.0",
)
def setnx(store: Evaluation, args: list[bytes]) -> Reply:
    return int(set_(store, [*args, b"NX"]) is OK)


@command("SETEX key seconds:int value", WRITE, "Store a string with a TTL in seconds", grows=True)
def setex(store: Evaluation, args: list[bytes]) -> Reply:
    return _setex(store, args, b"EX", "setex")


@command("PSETEX key milliseconds:int value", WRITE, "Store a string with a TTL in milliseconds", grows=True)
def psetex(store: Evaluation, args: list[bytes]) -> Reply:
    return _setex(store, args, b"PX", "psetex")


def _setex(store: Evaluation, args: list[bytes], unit: bytes, command: str) -> Reply:
    _, key, number, value = args
    store.limits.check(key, value)
    _set_until(store, key, value, _deadline(store, unit, number, command))
    return OK


@command("GETSET key value", WRITE, "Store a string and return the previous value", grows=True, since="0.1.0")
def getset(store: Evaluation, args: list[bytes]) -> Reply:
    return set_(store, [*args, b"GET"])


@command(
    f"GETEX key [{_EXPIRY_SYNTAX}|PERSIST]", WRITE, "Return a key's value, and set its TTL or remove it with PERSIST"
)
def getex(store: Evaluation, args: list[bytes]) -> Reply:
    key = args[1]
    unit, number = _options_of(args[2:], _GETEX_OPTIONS).get("expiration", _NONE)
    value = store.get(key)
    if value is None:
        return None
    before, deadline = store.deadline(key), _deadline(store, unit, number, "getex")
    if deadline and deadline <= store.now_ms:
        store.do("DEL", key)
    elif deadline != before and unit:
        store.allow_new()
        store.do(*(("EXPIREAT", key, deadline) if deadline else ("PERSIST", key)))
    elif deadline:
        store.watches.changed(key)  # As in Redis, setting the same expiry time again aborts watchers.
    return value


@command("GETDEL key", WRITE, "Delete a key and return its value", since="0.1.0")
def getdel(store: Evaluation, args: list[bytes]) -> Reply:
    old = store.get(args[1])
    if old is not None:
        store.do("DEL", args[1])
    return old


@command("DELIFEQ key value", WRITE, "Delete a key if it has the given value; return 1 if it was deleted, 0 otherwise")
def delifeq(store: Evaluation, args: list[bytes]) -> Reply:
    """DELIFEQ key value, of Valkey 9."""
    _, key, expected = args
    return _delete_if(store, key, store.get(key) == expected)


@command(
    "DELEX key [IFEQ ifeq-value|IFNE ifne-value]",
    WRITE,
    "Delete a key, optionally only if its value matches (IFEQ) or differs (IFNE); return 1 or 0",
)
def delex(store: Evaluation, args: list[bytes]) -> Reply:
    """DELEX key [IFEQ value | IFNE value], of Redis 8.4."""
    key = args[1]
    if len(args) == 2:
        return _delete_if(store, key, True)
    if len(args) != 4:
        raise CommandError("ERR wrong number of arguments for 'delex' command")
    condition = args[2].upper()
    if condition not in (b"IFEQ", b"IFNE"):
        raise CommandError("ERR Invalid condition. Use IFEQ or IFNE")
    return _delete_if(store, key, (store.get(key) == args[3]) == (condition == b"IFEQ"))


def _delete_if(store: Evaluation, key: bytes, is_wanted: bool) -> int:
    if not is_wanted or store.lookup(key) is None:
        return 0
    store.do("DEL", key)
    return 1


# Several values


@command(
    "MGET key [key ...]",
    READ,
    "Read several keys atomically, with null for each missing one",
    splits=True,
    since="0.1.0",
    complexity="O(N) for N keys",
)
def mget(view: View, args: list[bytes]) -> Reply:
    """Null also for a key of another type."""
    values: list[Reply] = []
    size = 0
    for key in args[1:]:
        value = view.lookup(key)
        if value is not None and type(value) is not bytes:
            view.limits.check_reply_bytes(size)  # before one more copy is made
            value = value.joined() if type(value) is LongString else None
        if value is not None:
            size += len(value)
        values.append(value)
    view.limits.check_reply_bytes(size)
    return values


@command(
    "MSET key value [key value ...]",
    WRITE,
    "Store several strings atomically",
    grows=True,
    splits=True,
    since="0.1.0",
    complexity="O(N) for N keys",
)
def mset(store: Evaluation, args: list[bytes]) -> Reply:
    _set_pairs(store, args, "mset")
    return OK


def _set_pairs(store: Evaluation, args: list[bytes], command: str) -> None:
    keys = args[1::2]
    values = args[2::2]
    if len(keys) != len(values):
        raise CommandError(f"ERR wrong number of arguments for '{command}' command")
    for key, value in zip(keys, values, strict=True):
        store.limits.check(key, value)
    for key, value in zip(keys, values, strict=True):
        store.set(key, value)


def msetnx_in_slices(store: Evaluation, args: list[bytes]) -> Reading:
    """All keys are looked at before the first one is set."""
    starts = range(1, len(args), WORDS_AT_ONCE)
    for start in starts if len(args) % 2 else ():
        if any(store.lookup(key) is not None for key in args[start : start + WORDS_AT_ONCE : 2]):
            return 0
        yield
    for start in starts:
        _set_pairs(store, [args[0], *args[start : start + WORDS_AT_ONCE]], "msetnx")
        yield
    return 1


@command(
    "MSETNX key value [key value ...]",
    WRITE,
    "Store several strings atomically unless any of the keys exists; return 1 if stored, 0 otherwise",
    grows=True,
    splits=msetnx_in_slices,
    complexity="O(N) for N keys",
)
def msetnx(store: Evaluation, args: list[bytes]) -> Reply:
    if len(args) % 2 and any(store.lookup(key) is not None for key in args[1::2]):
        return 0
    _set_pairs(store, args, "msetnx")
    return 1


# Counters: values that are written as 64-bit integers with sign


@command("INCR key", WRITE, "Add 1 to an integer value; a missing key counts as 0", grows=True, since="0.1.0")
def incr(store: Evaluation, args: list[bytes]) -> Reply:
    return _add(store, args[1], 1)


@command("DECR key", WRITE, "Subtract 1 from an integer value; a missing key counts as 0", grows=True, since="0.1.0")
def decr(store: Evaluation, args: list[bytes]) -> Reply:
    return _add(store, args[1], -1)


@command(
    "INCRBY key increment:int", WRITE, "Add an integer to a value; a missing key counts as 0", grows=True, since="0.1.0"
)
def incrby(store: Evaluation, args: list[bytes]) -> Reply:
    return _add(store, args[1], parse_int64(args[2]))


@command(
    "DECRBY key decrement:int",
    WRITE,
    "Subtract an integer from a value; a missing key counts as 0",
    grows=True,
    since="0.1.0",
)
def decrby(store: Evaluation, args: list[bytes]) -> Reply:
    amount = parse_int64(args[2])
    if amount == INT64_MIN:  # has no opposite in 64 bits
        raise CommandError("ERR decrement would overflow")
    return _add(store, args[1], -amount)


def _add(store: Evaluation, key: bytes, amount: int) -> int:
    value = store.get(key)
    if value is None:
        total = amount
        store.limits.check(key, b"%d" % total)
    else:
        total = parse_int64(value) + amount
        if not INT64_MIN <= total <= INT64_MAX:
            raise CommandError("ERR increment or decrement would overflow")
        store.update(key, b"%d" % total)
        return total
    store.set(key, b"%d" % total)
    return total


@command("INCRBYFLOAT key increment:float", WRITE, "Add a float to a value; a missing key counts as 0", grows=True)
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
        store.watches.changed(key)  # As in Redis, adding zero aborts watchers.
    return total
