"""The client's commands: the arguments that each one sends, whether it is a read, and how its reply is decoded.

Each function that returns a Request becomes a method of both clients (client.py) and of Pipeline, so its docstring is
the API reference for that method. Keys and values are passed as bytes, str (UTF-8) or int, and returned as bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from kvclient.errors import CommandError

T = TypeVar("T")
Argument = bytes | bytearray | memoryview | str | int
Fields = dict[str, str | int]

# Commands without side effects, which are safe to retry on another node. Every other command is treated as a write.
READS = frozenset(
    b"GET MGET EXISTS STRLEN TYPE KEYS SCAN RANGE DBSIZE PING ECHO TIME ROLE INFO COMMAND HELLO DEBUG CONFIG "
    b"MEMORY GETRANGE SUBSTR LCS GETBIT BITCOUNT BITPOS BITFIELD_RO TTL PTTL EXPIRETIME PEXPIRETIME OBJECT DUMP "
    b"RANDOMKEY TOUCH HGET HMGET HGETALL HKEYS HVALS HLEN HEXISTS HSTRLEN HRANDFIELD HSCAN EVAL_RO EVALSHA_RO".split()
)
PINS_CONNECTION = frozenset((b"MULTI", b"WATCH"))
"""Commands after which the client must keep using the same connection."""
ENDS_TRANSACTION = frozenset((b"EXEC", b"DISCARD", b"RESET"))
SCRIPTS = frozenset((b"EVAL", b"EVALSHA", b"EVAL_RO", b"EVALSHA_RO", b"FCALL", b"FCALL_RO"))
"""Commands whose error replies can be chosen by user code."""


@dataclass(frozen=True, slots=True)
class Request(Generic[T]):
    """One command, ready to be sent.

    `decode` converts the reply to the caller's result. If the request is the EXEC of a transaction, `queued` holds the
    commands of the transaction.
    """

    args: tuple[bytes, ...]
    decode: Callable[[Any], T]
    queued: tuple[tuple[bytes, ...], ...] | None = None

    @property
    def is_script(self) -> bool:
        """Whether the command can run a script. Without a script and a key count it cannot."""
        return len(self.args) >= 3 and self.args[0].upper() in SCRIPTS

    @property
    def reads(self) -> bool:
        name = self.args[0].upper()
        return name in READS and (name != b"CONFIG" or [word.upper() for word in self.args[1:2]] == [b"GET"])


def encode(argument: Argument) -> bytes:
    """Convert an argument to bytes. Raises TypeError for a type without one obvious encoding, such as float or bool."""
    if isinstance(argument, bytes):
        return argument
    if isinstance(argument, str):
        return argument.encode()
    if isinstance(argument, int) and not isinstance(argument, bool):
        return b"%d" % argument
    if isinstance(argument, bytearray | memoryview):
        return bytes(argument)
    raise TypeError(f"expected bytes, str or int, not {argument.__class__.__name__}")


def _request(decode: Callable[[Any], T], *arguments: Argument) -> Request[T]:
    return Request(tuple(map(encode, arguments)), decode)


def _same(reply: Any) -> Any:
    return reply


def _nothing(reply: Any) -> None:
    return None


def command(*arguments: Argument) -> Request[Any]:
    """Send any command and return its reply as bytes, int, float, bool, None, list or dict.

    MULTI and WATCH raise CommandError. Use `pipeline` for transactions.
    """
    if not arguments:
        raise TypeError("a command name is required")
    request = _request(_same, *arguments)
    if request.args[0].upper() in PINS_CONNECTION:
        raise CommandError("ERR MULTI and WATCH need a dedicated connection; use `pipeline` or the shell")
    return request


def ping() -> Request[bool]:
    """Return True if a node replies with PONG."""
    return _request(lambda reply: reply == b"PONG", "PING")


# --- one key ---


def get(key: Argument) -> Request[bytes | None]:
    """Return the value of a key, or None if the key does not exist."""
    return _request(_same, "GET", key)


def set(
    key: Argument,
    value: Argument,
    *,
    nx: bool = False,
    xx: bool = False,
    ex: int | None = None,
    px: int | None = None,
    exat: int | None = None,
    pxat: int | None = None,
    keepttl: bool = False,
) -> Request[bool]:
    """Set the value of a key. Return True, or False if `nx` or `xx` prevented the write.

    With `nx`, the key is set only if it does not exist. With `xx`, it is set only if it exists.

    `ex` and `px` set a TTL in seconds or milliseconds. `exat` and `pxat` set the expiry time as a Unix time in seconds
    or milliseconds. `keepttl` keeps the existing TTL. Without one of these options, any existing TTL is removed.
    """
    options = _options(nx=nx, xx=xx, ex=ex, px=px, exat=exat, pxat=pxat, keepttl=keepttl)
    return _request(lambda reply: reply is not None, "SET", key, value, *options)


def set_get(key: Argument, value: Argument, *, nx: bool = False, xx: bool = False) -> Request[bytes | None]:
    """Set a key like `set`, and return its previous value, or None if it did not exist."""
    return _request(_same, "SET", key, value, *_options(nx=nx, xx=xx, get=True))


def _options(**options: int | None) -> list[Argument]:
    """Convert keyword arguments to command options. True adds only the name; None and False add nothing."""
    found: list[Argument] = []
    for name, value in options.items():
        if value is not None and value is not False:
            found += [name.upper()] if value is True else [name.upper(), value]
    return found


def upd(key: Argument, value: Argument) -> Request[None]:
    """Replace the value of an existing key. Raises NoSuchKey if the key does not exist."""
    return _request(_nothing, "UPD", key, value)


def getdel(key: Argument) -> Request[bytes | None]:
    """Delete a key and return its value, or None if the key does not exist."""
    return _request(_same, "GETDEL", key)


def append(key: Argument, value: Argument) -> Request[int]:
    """Append to a string, creating the key if needed. Return the new length in bytes."""
    return _request(int, "APPEND", key, value)


def strlen(key: Argument) -> Request[int]:
    """Return the length of a string in bytes, or 0 if the key does not exist."""
    return _request(int, "STRLEN", key)


def type(key: Argument) -> Request[str]:
    """Return the type of a key: "string", "hash", or "none" if the key does not exist."""
    return _request(bytes.decode, "TYPE", key)


def incr(key: Argument, by: int = 1) -> Request[int]:
    """Add `by` to an integer value and return the result. A missing key counts as 0."""
    return _request(int, "INCRBY", key, by)


def decr(key: Argument, by: int = 1) -> Request[int]:
    """Subtract `by` from an integer value and return the result. A missing key counts as 0."""
    return _request(int, "DECRBY", key, by)


# --- expiry ---


def expire(
    key: Argument, time: int, *, nx: bool = False, xx: bool = False, gt: bool = False, lt: bool = False
) -> Request[bool]:
    """Set a key's TTL to `time` seconds. Return False if the key does not exist or a condition is not met.

    With `nx`, the TTL is set only if the key has none, and with `xx` only if it has one. With `gt` or `lt`, it is set
    only if the new expiry time is later or earlier than the current one. A TTL of 0 or less deletes the key.
    """
    return _request(bool, "EXPIRE", key, time, *_options(nx=nx, xx=xx, gt=gt, lt=lt))


def pexpire(key: Argument, time: int) -> Request[bool]:
    """Set a key's TTL to `time` milliseconds. Return False if the key does not exist."""
    return _request(bool, "PEXPIRE", key, time)


def expireat(key: Argument, when: int) -> Request[bool]:
    """Make a key expire at `when`, a Unix time in seconds. Return False if the key does not exist."""
    return _request(bool, "EXPIREAT", key, when)


def pexpireat(key: Argument, when: int) -> Request[bool]:
    """Make a key expire at `when`, a Unix time in milliseconds. Return False if the key does not exist."""
    return _request(bool, "PEXPIREAT", key, when)


def persist(key: Argument) -> Request[bool]:
    """Remove a key's TTL. Return False if the key has no TTL or does not exist."""
    return _request(bool, "PERSIST", key)


def ttl(key: Argument) -> Request[int]:
    """Return a key's remaining TTL in seconds, -1 if it has no TTL, or -2 if it does not exist."""
    return _request(int, "TTL", key)


def pttl(key: Argument) -> Request[int]:
    """Return a key's remaining TTL in milliseconds, -1 if it has no TTL, or -2 if it does not exist."""
    return _request(int, "PTTL", key)


# --- hashes ---


def hset(
    key: Argument,
    field: Argument | None = None,
    value: Argument | None = None,
    *,
    mapping: Mapping[Any, Argument] | None = None,
) -> Request[int]:
    """Set `field` to `value` in a hash, and set every field in `mapping`. Return the number of new fields."""
    pairs = [*([] if field is None or value is None else [(field, value)]), *(mapping or {}).items()]
    return _request(int, "HSET", key, *(argument for pair in pairs for argument in pair))


def hget(key: Argument, field: Argument) -> Request[bytes | None]:
    """Return the value of a hash field, or None if the field or key does not exist."""
    return _request(_same, "HGET", key, field)


def hmget(key: Argument, *fields: Argument) -> Request[list[bytes | None]]:
    """Return the values of the given hash fields, with None for each missing field."""
    return _request(list, "HMGET", key, *fields)


def hgetall(key: Argument) -> Request[dict[bytes, bytes]]:
    """Return all fields and values of a hash. A missing key gives an empty dict."""
    return _request(dict, "HGETALL", key)


def hdel(key: Argument, *fields: Argument) -> Request[int]:
    """Delete fields from a hash and return how many were deleted."""
    return _request(int, "HDEL", key, *fields)


def hlen(key: Argument) -> Request[int]:
    """Return the number of fields in a hash, or 0 if the key does not exist."""
    return _request(int, "HLEN", key)


def hincrby(key: Argument, field: Argument, amount: int = 1) -> Request[int]:
    """Add `amount` to the integer in a hash field and return the result. A missing field counts as 0."""
    return _request(int, "HINCRBY", key, field, amount)


# --- several keys ---


def delete(*keys: Argument) -> Request[int]:
    """Delete keys and return how many were deleted."""
    return _request(int, "DEL", *keys)


def exists(*keys: Argument) -> Request[int]:
    """Return how many of the keys exist. A repeated key is counted each time."""
    return _request(int, "EXISTS", *keys)


def mget(*keys: Argument) -> Request[list[bytes | None]]:
    """Return the values of the keys, with None for each key that is missing or is not a string."""
    return _request(list, "MGET", *keys)


def mset(values: Mapping[Any, Argument]) -> Request[None]:
    """Set several keys atomically."""
    return _request(_nothing, "MSET", *(argument for pair in values.items() for argument in pair))


def rename(key: Argument, new_key: Argument) -> Request[None]:
    """Rename a key, keeping its TTL and overwriting `new_key`. Raises NoSuchKey if `key` does not exist."""
    return _request(_nothing, "RENAME", key, new_key)


def eval(script: Argument, numkeys: int, *keys_and_args: Argument) -> Request[Any]:
    """Run a Lua script and return its result. Its writes are committed as one log entry.

    The first `numkeys` of `keys_and_args` become the script's KEYS, and the rest become ARGV. An error from the script
    raises CommandError. Writes that the script made before the error stay applied, unless it exceeded a limit.
    """
    return _request(_same, "EVAL", script, numkeys, *keys_and_args)


# --- the key space ---


def keys(pattern: Argument = b"*") -> Request[list[bytes]]:
    """Return all keys that match a glob pattern. They arrive in one reply, so use `scan` if there are many."""
    return _request(list, "KEYS", pattern)


def scan(
    cursor: Argument = 0, match: Argument | None = None, count: int | None = None
) -> Request[tuple[bytes, list[bytes]]]:
    """Run one step of a scan. Return the next cursor, which is b"0" after the last step, and a batch of keys."""
    options: list[Argument] = [] if match is None else ["MATCH", match]
    options += _options(count=count)
    return _request(lambda reply: (bytes(reply[0]), list(reply[1])), "SCAN", cursor, *options)


def range(
    start: Argument | None = None, end: Argument | None = None, limit: int | None = None
) -> Request[list[tuple[bytes, bytes]]]:
    """Return up to `limit` (key, value) pairs with keys in [start, end), in byte order.

    A `start` or `end` of None leaves that side of the range unbounded.
    """
    options: list[Argument] = [] if limit is None else ["LIMIT", limit]
    return _request(_pairs, "RANGE", "-" if start is None else start, "+" if end is None else end, *options)


def _pairs(reply: Any) -> list[tuple[bytes, bytes]]:
    items = iter(reply)
    return list(zip(items, items, strict=True))


def dbsize() -> Request[int]:
    """Return the number of keys."""
    return _request(int, "DBSIZE")


def flushall() -> Request[None]:
    """Delete every key in the cluster."""
    return _request(_nothing, "FLUSHALL")


# --- the node ---


def info(*sections: Argument) -> Request[Fields]:
    """Return the INFO fields of the node that replies, optionally only those of the given sections."""
    return _request(lambda reply: parse_info(bytes(reply)), "INFO", *sections)


def parse_info(data: bytes) -> Fields:
    """Parse an INFO reply into a dict, converting integers to int. Lines that are not fields are skipped."""
    fields: Fields = {}
    for line in data.decode("utf-8", "replace").splitlines():
        name, colon, value = line.partition(":")
        if colon and not line.startswith("#"):
            is_number = value.removeprefix("-").isdecimal() and value.isascii() and name != "log_checksum"
            fields[name] = int(value) if is_number else value
    return fields
