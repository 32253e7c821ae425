"""Commands that set, remove and report expiry times."""

from __future__ import annotations

from typing import Final

from kvnode.reply import CommandError, Reply
from kvnode.store import events
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import (
    INT64_MAX,
    INT64_MIN,
    OPTIONS_MAX,
    keyword,
    parse_int64,
    printable,
    syntax_error,
)
from kvnode.store.execution.spec import command
from kvnode.store.view import View

UNIT_MS: Final = {b"EX": 1000, b"PX": 1, b"EXAT": 1000, b"PXAT": 1}
"""The expiry options of SET and GETEX, with the length of their unit in milliseconds."""
UNIT_OF_COMMAND: Final = {"expire": b"EX", "pexpire": b"PX", "expireat": b"EXAT", "pexpireat": b"PXAT"}
CONDITIONS: Final = frozenset((b"NX", b"XX", b"GT", b"LT"))


def parse_expiry(now_ms: int, unit: bytes, number: bytes, name: str, least: int = INT64_MIN) -> int:
    """Parse an expiry time into cluster time. Raises CommandError if `number` is below `least` or out of range."""
    given = parse_int64(number)
    amount = given * UNIT_MS[unit]
    expires_ms = amount if unit.endswith(b"AT") else now_ms + amount
    if given < least or amount < INT64_MIN or expires_ms > INT64_MAX:
        raise CommandError(f"ERR invalid expire time in '{name}' command")
    return expires_ms


def set_expiry(store: Evaluation, key: bytes, expires_ms: int) -> None:
    """Set the expiry time of an existing key, or delete the key if that time has passed."""
    if expires_ms <= store.now_ms:
        store.delete(key)
        return
    if expires_ms != store.expires_ms(key):
        store.require_version_1()
        store.apply(("EXPIREAT", key, expires_ms))
    else:
        store.touch(key)  # As in Redis, setting the same expiry time again aborts watchers.
    store.notify(events.GENERIC, b"expire", key)


@command(
    "EXPIRE key seconds:int [NX|XX|GT|LT]",
    "write fast (RW update)",
    "Set a TTL in seconds; return 0 if the key is missing or the condition fails, 1 otherwise",
)
@command(
    "PEXPIRE key milliseconds:int [NX|XX|GT|LT]", "write fast (RW update)", "Set a TTL in milliseconds, like EXPIRE"
)
@command(
    "EXPIREAT key unix-time-seconds:time [NX|XX|GT|LT]",
    "write fast (RW update)",
    "Make a key expire at a Unix time in seconds",
)
@command(
    "PEXPIREAT key unix-time-milliseconds:time [NX|XX|GT|LT]",
    "write fast (RW update)",
    "Make a key expire at a Unix time in milliseconds",
)
def expire(store: Evaluation, args: list[bytes]) -> int:
    name = args[0].decode().lower()
    key, conditions = args[1], _parse_conditions(args[3:])
    expires_ms = parse_expiry(store.now_ms, UNIT_OF_COMMAND[name], args[2], name)
    if store.lookup(key) is None or (conditions and not holds(conditions, store.expires_ms(key), expires_ms)):
        return 0
    set_expiry(store, key, expires_ms)
    return 1


def _parse_conditions(args: list[bytes]) -> set[bytes]:
    if len(args) > OPTIONS_MAX:
        raise syntax_error()
    found = set()
    for arg in args:
        condition = keyword(arg)
        if condition not in CONDITIONS:
            raise CommandError(f"ERR Unsupported option {printable(arg)}")
        found.add(condition)
    if b"NX" in found and len(found) > 1:
        raise CommandError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if b"GT" in found and b"LT" in found:
        raise CommandError("ERR GT and LT options at the same time are not compatible")
    return found


def holds(conditions: set[bytes], old_ms: int, new_ms: int) -> bool:
    """`old_ms` is 0 for a key without a TTL, which GT and LT treat as expiring after any time."""
    if b"NX" in conditions:
        return not old_ms
    if b"XX" in conditions and not old_ms:
        return False
    if b"GT" in conditions:
        return 0 < old_ms < new_ms
    return b"LT" not in conditions or not old_ms or new_ms < old_ms


@command("PERSIST key", "write fast (RW update)", "Remove a key's TTL; return 1 if it had one, 0 otherwise")
def persist(store: Evaluation, args: list[bytes]) -> Reply:
    key = args[1]
    if store.lookup(key) is None or not store.expires_ms(key):
        return 0
    store.require_version_1()
    store.apply(("PERSIST", key))
    store.notify(events.GENERIC, b"persist", key)
    return 1


@command("TTL key", "read fast", "Return a key's TTL in seconds, -1 if it has none, or -2 if the key is missing")
def ttl(view: View, args: list[bytes]) -> Reply:
    return _in_seconds(_ttl_ms(view, args[1]))


@command("PTTL key", "read fast", "Return a key's TTL in milliseconds, -1 if it has none, or -2 if the key is missing")
def pttl(view: View, args: list[bytes]) -> Reply:
    return _ttl_ms(view, args[1])


@command(
    "EXPIRETIME key",
    "read fast",
    "Return a key's expiry time in Unix seconds, -1 if it has none, or -2 if the key is missing",
)
def expiretime(view: View, args: list[bytes]) -> Reply:
    return _in_seconds(_expires_ms(view, args[1]))


@command("PEXPIRETIME key", "read fast", "Return a key's expiry time in Unix milliseconds, like EXPIRETIME")
def pexpiretime(view: View, args: list[bytes]) -> Reply:
    return _expires_ms(view, args[1])


def _ttl_ms(view: View, key: bytes) -> int:
    expires_ms = _expires_ms(view, key)
    return expires_ms if expires_ms < 0 else max(0, expires_ms - view.now_ms)  # An expired key may await its deletion.


def _expires_ms(view: View, key: bytes) -> int:
    return -2 if view.lookup(key) is None else view.expires_ms(key) or -1


def _in_seconds(ms: int) -> int:
    """Round to the nearest second, as Redis does."""
    return ms if ms < 0 else (ms + 500) // 1000
