"""Deadlines as clients give them and ask for them: in seconds or milliseconds, from now on or since 1970."""

from __future__ import annotations

from typing import Final

from kvnode.reply import CommandError, Reply
from kvnode.store.commands.arguments import INT64_MAX, INT64_MIN, parse_int64, printable, syntax_error
from kvnode.store.commands.spec import READ, WRITE, View, command
from kvnode.store.evaluation import Evaluation

SECONDS: Final = {b"EX": 1000, b"PX": 1, b"EXAT": 1000, b"PXAT": 1}
"""The options of SET and GETEX, and the milliseconds of their unit."""
CONDITIONS: Final = frozenset((b"NX", b"XX", b"GT", b"LT"))
CONDITION_WORDS_MAX: Final = 16  # every one twice, and more


def deadline_ms(now_ms: int, unit: bytes, number: bytes, command: str, least: int = INT64_MIN) -> int:
    """In log time; `unit` is one of those above. Raises CommandError, in the words of Redis, for what is no time, less
    than `least` or too far away."""
    given = parse_int64(number)
    amount = given * SECONDS[unit]
    deadline = amount if unit.endswith(b"AT") else now_ms + amount
    if given < least or amount < INT64_MIN or deadline > INT64_MAX:
        raise CommandError(f"ERR invalid expire time in '{command}' command")
    return deadline


# When a key is to go


@command(
    "EXPIRE key seconds:int [NX|XX|GT|LT]",
    WRITE,
    "Set a TTL in seconds; return 0 if the key is missing or the condition fails, 1 otherwise",
)
def expire(store: Evaluation, args: list[bytes]) -> Reply:
    return _expire(store, args, b"EX", "expire")


@command("PEXPIRE key milliseconds:int [NX|XX|GT|LT]", WRITE, "Set a TTL in milliseconds, like EXPIRE")
def pexpire(store: Evaluation, args: list[bytes]) -> Reply:
    return _expire(store, args, b"PX", "pexpire")


@command("EXPIREAT key unix-time-seconds:time [NX|XX|GT|LT]", WRITE, "Make a key expire at a Unix time in seconds")
def expireat(store: Evaluation, args: list[bytes]) -> Reply:
    return _expire(store, args, b"EXAT", "expireat")


@command(
    "PEXPIREAT key unix-time-milliseconds:time [NX|XX|GT|LT]", WRITE, "Make a key expire at a Unix time in milliseconds"
)
def pexpireat(store: Evaluation, args: list[bytes]) -> Reply:
    return _expire(store, args, b"PXAT", "pexpireat")


def _expire(store: Evaluation, args: list[bytes], unit: bytes, command: str) -> int:
    """1: it goes then, or has gone where that is past. 0: there is no such key, or a condition does not hold."""
    conditions = _conditions(args[3:])
    deadline = deadline_ms(store.now_ms, unit, args[2], command)
    key = args[1]
    if store.lookup(key) is None:
        return 0
    before = store.deadline(key)
    if conditions and not _holds(conditions, before, deadline):
        return 0
    if deadline <= store.now_ms:
        store.do("DEL", key)
    elif deadline != before:
        store.allow_new()
        store.do("EXPIREAT", key, deadline)
    else:
        store.watches.changed(key)  # As in Redis, setting the same expiry time again aborts watchers.
    return 1


def _conditions(words: list[bytes]) -> set[bytes]:
    if len(words) > CONDITION_WORDS_MAX:
        raise syntax_error()
    found = set()
    for word in words:
        condition = word[:3].upper()  # of a long one no more is copied than tells it apart
        if condition not in CONDITIONS:
            raise CommandError(f"ERR Unsupported option {printable(word)}")
        found.add(condition)
    if b"NX" in found and len(found) > 1:
        raise CommandError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if b"GT" in found and b"LT" in found:
        raise CommandError("ERR GT and LT options at the same time are not compatible")
    return found


def _holds(conditions: set[bytes], before: int, deadline: int) -> bool:
    """A key without deadline counts as one that goes after all others."""
    if b"NX" in conditions:
        return not before
    if b"XX" in conditions and not before:
        return False
    if b"GT" in conditions:
        return 0 < before < deadline
    return b"LT" not in conditions or not before or deadline < before


@command("PERSIST key", WRITE, "Remove a key's TTL; return 1 if it had one, 0 otherwise")
def persist(store: Evaluation, args: list[bytes]) -> Reply:
    key = args[1]
    if store.lookup(key) is None or not store.deadline(key):
        return 0
    store.allow_new()
    store.do("PERSIST", key)
    return 1


# When it goes. -2: there is no such key; -1: it stays


@command("TTL key", READ, "Return a key's TTL in seconds, -1 if it has none, or -2 if the key is missing")
def ttl(view: View, args: list[bytes]) -> Reply:
    return _in_seconds(_left(view, args[1]))


@command("PTTL key", READ, "Return a key's TTL in milliseconds, -1 if it has none, or -2 if the key is missing")
def pttl(view: View, args: list[bytes]) -> Reply:
    return _left(view, args[1])


@command(
    "EXPIRETIME key", READ, "Return a key's expiry time in Unix seconds, -1 if it has none, or -2 if the key is missing"
)
def expiretime(view: View, args: list[bytes]) -> Reply:
    return _in_seconds(_time(view, args[1]))


@command("PEXPIRETIME key", READ, "Return a key's expiry time in Unix milliseconds, like EXPIRETIME")
def pexpiretime(view: View, args: list[bytes]) -> Reply:
    return _time(view, args[1])


def _left(view: View, key: bytes) -> int:
    time = _time(view, key)
    return time if time < 0 else max(0, time - view.now_ms)  # it is there until the log says that it has gone


def _time(view: View, key: bytes) -> int:
    return -2 if view.lookup(key) is None else view.deadline(key) or -1


def _in_seconds(ms: int) -> int:
    """To the nearest one, as Redis."""
    return ms if ms < 0 else (ms + 500) // 1000
