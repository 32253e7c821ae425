"""The commands of the client: what each sends, whether it only reads, and what its reply becomes.

Pure. Each is a method of both clients (client.py), with these arguments and this result. Keys and values go in
as bytes, str (UTF-8) or int, and come out as bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from kvclient.errors import CommandError

T = TypeVar("T")
Argument = bytes | bytearray | memoryview | str | int
Fields = dict[str, str | int]

# Commands without effect: another node may be asked when one fails to answer. Anything else counts as a write.
READS = frozenset(
    b"GET MGET EXISTS STRLEN TYPE KEYS SCAN RANGE DBSIZE PING ECHO TIME ROLE INFO COMMAND HELLO DEBUG CONFIG "
    b"MEMORY GETRANGE SUBSTR LCS GETBIT BITCOUNT BITPOS BITFIELD_RO TTL PTTL EXPIRETIME PEXPIRETIME OBJECT DUMP "
    b"RANDOMKEY TOUCH HGET HMGET HGETALL HKEYS HVALS HLEN HEXISTS HSTRLEN HRANDFIELD HSCAN EVAL_RO EVALSHA_RO".split()
)
HOLDS = frozenset((b"MULTI", b"WATCH"))
"""What follows them has to come over the same connection."""
ENDS_TRANSACTION = frozenset((b"EXEC", b"DISCARD", b"RESET"))
SCRIPTS = frozenset((b"EVAL", b"EVALSHA", b"EVAL_RO", b"EVALSHA_RO", b"FCALL", b"FCALL_RO"))
"""Commands whose error replies can be chosen by user code."""


@dataclass(frozen=True, slots=True)
class Request(Generic[T]):
    """One command. `decode` turns its reply (bytes, int, None, list, dict) into what the caller gets. `queued`: where
    this is the EXEC of a transaction, its commands."""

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
    """An argument as it goes over the wire. Raises TypeError for what has no single obvious form."""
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
    """Any command, its reply as it comes: bytes, int, float, bool, None, list, dict."""
    if not arguments:
        raise TypeError("a command has at least its name")
    request = _request(_same, *arguments)
    if request.args[0].upper() in HOLDS:
        raise CommandError("ERR MULTI and WATCH take a connection of their own: use `pipeline`, or the shell")
    return request


def ping() -> Request[bool]:
    """Whether a node answers."""
    return _request(lambda reply: reply == b"PONG", "PING")


# --- one key ---


def get(key: Argument) -> Request[bytes | None]:
    """The value, or None."""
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
    """Create or replace. `nx`: create only; `xx`: replace only. False when that kept it from being set.

    The key goes after `ex` seconds or `px` milliseconds, or at `exat` or `pxat`, since 1970; `keepttl`: when it would
    have gone before."""
    options = _options(nx=nx, xx=xx, ex=ex, px=px, exat=exat, pxat=pxat, keepttl=keepttl)
    return _request(lambda reply: reply is not None, "SET", key, value, *options)


def set_get(key: Argument, value: Argument, *, nx: bool = False, xx: bool = False) -> Request[bytes | None]:
    """As `set`, but returns the value before."""
    return _request(_same, "SET", key, value, *_options(nx=nx, xx=xx, get=True))


def _options(**options: int | None) -> list[Argument]:
    """Those that are given, by their names: True stands for the name alone."""
    found: list[Argument] = []
    for name, value in options.items():
        if value is not None and value is not False:
            found += [name.upper()] if value is True else [name.upper(), value]
    return found


def upd(key: Argument, value: Argument) -> Request[None]:
    """Replace. Raises NoSuchKey when there is none."""
    return _request(_nothing, "UPD", key, value)


def getdel(key: Argument) -> Request[bytes | None]:
    """Delete the key and return its value, or None."""
    return _request(_same, "GETDEL", key)


def append(key: Argument, value: Argument) -> Request[int]:
    """Add to the end of the value; its length now, in bytes."""
    return _request(int, "APPEND", key, value)


def strlen(key: Argument) -> Request[int]:
    """Length of the value in bytes, 0 for a missing key."""
    return _request(int, "STRLEN", key)


def type(key: Argument) -> Request[str]:
    """ "string" or "hash", or "none" for a missing key."""
    return _request(bytes.decode, "TYPE", key)


def incr(key: Argument, by: int = 1) -> Request[int]:
    """Add to the number that the value holds, 0 when missing; the sum."""
    return _request(int, "INCRBY", key, by)


def decr(key: Argument, by: int = 1) -> Request[int]:
    """Subtract from the number that the value holds, 0 when missing; the difference."""
    return _request(int, "DECRBY", key, by)


# --- when a key goes ---


def expire(
    key: Argument, time: int, *, nx: bool = False, xx: bool = False, gt: bool = False, lt: bool = False
) -> Request[bool]:
    """Let it go after so many seconds. `nx`, `xx`: only if it was to stay, or to go; `gt`, `lt`: only if that is later,
    or earlier, than before. False when there is no such key, or one of these kept it."""
    return _request(bool, "EXPIRE", key, time, *_options(nx=nx, xx=xx, gt=gt, lt=lt))


def pexpire(key: Argument, time: int) -> Request[bool]:
    """The same in milliseconds."""
    return _request(bool, "PEXPIRE", key, time)


def expireat(key: Argument, when: int) -> Request[bool]:
    """Let it go at a time, in seconds since 1970."""
    return _request(bool, "EXPIREAT", key, when)


def pexpireat(key: Argument, when: int) -> Request[bool]:
    """The same in milliseconds."""
    return _request(bool, "PEXPIREAT", key, when)


def persist(key: Argument) -> Request[bool]:
    """Let it stay. False when it was not to go."""
    return _request(bool, "PERSIST", key)


def ttl(key: Argument) -> Request[int]:
    """The seconds until it goes; -1: it stays; -2: there is no such key."""
    return _request(int, "TTL", key)


def pttl(key: Argument) -> Request[int]:
    """The same in milliseconds."""
    return _request(int, "PTTL", key)


# --- hashes ---


def hset(
    key: Argument,
    field: Argument | None = None,
    value: Argument | None = None,
    *,
    mapping: Mapping[Any, Argument] | None = None,
) -> Request[int]:
    """Set a field of a hash, or all of `mapping`. How many are new."""
    pairs = [*([] if field is None or value is None else [(field, value)]), *(mapping or {}).items()]
    return _request(int, "HSET", key, *(argument for pair in pairs for argument in pair))


def hget(key: Argument, field: Argument) -> Request[bytes | None]:
    """The value of a field, or None."""
    return _request(_same, "HGET", key, field)


def hmget(key: Argument, *fields: Argument) -> Request[list[bytes | None]]:
    """The values of some fields, None for a missing one."""
    return _request(list, "HMGET", key, *fields)


def hgetall(key: Argument) -> Request[dict[bytes, bytes]]:
    """All fields and their values; none for a missing key."""
    return _request(dict, "HGETALL", key)


def hdel(key: Argument, *fields: Argument) -> Request[int]:
    """How many of the fields there were."""
    return _request(int, "HDEL", key, *fields)


def hlen(key: Argument) -> Request[int]:
    """The number of fields."""
    return _request(int, "HLEN", key)


def hincrby(key: Argument, field: Argument, amount: int = 1) -> Request[int]:
    """Add to the number that a field holds, 0 when missing; the sum."""
    return _request(int, "HINCRBY", key, field, amount)


# --- several keys ---


def delete(*keys: Argument) -> Request[int]:
    """How many of the keys there were."""
    return _request(int, "DEL", *keys)


def exists(*keys: Argument) -> Request[int]:
    """How many of the keys there are."""
    return _request(int, "EXISTS", *keys)


def mget(*keys: Argument) -> Request[list[bytes | None]]:
    """The values, None for a missing key."""
    return _request(list, "MGET", *keys)


def mset(values: Mapping[Any, Argument]) -> Request[None]:
    """Set all of them, as one entry of the log."""
    return _request(_nothing, "MSET", *(argument for pair in values.items() for argument in pair))


def rename(key: Argument, new_key: Argument) -> Request[None]:
    """Another name, with the value and when it goes. Raises NoSuchKey when there is none."""
    return _request(_nothing, "RENAME", key, new_key)


def eval(script: Argument, numkeys: int, *keys_and_args: Argument) -> Request[Any]:
    """Run a Lua script and return its result. Its writes are committed as one log entry.

    An error from the script raises CommandError. Writes that the script made before the error stay applied."""
    return _request(_same, "EVAL", script, numkeys, *keys_and_args)


# --- the key space ---


def keys(pattern: Argument = b"*") -> Request[list[bytes]]:
    """All keys that match a glob pattern, in one reply. For many keys: `scan`."""
    return _request(list, "KEYS", pattern)


def scan(
    cursor: Argument = 0, match: Argument | None = None, count: int | None = None
) -> Request[tuple[bytes, list[bytes]]]:
    """One step: the cursor for the next, b"0" at the end, and some keys. A cursor holds at the node that gave it."""
    options: list[Argument] = [] if match is None else ["MATCH", match]
    options += _options(count=count)
    return _request(lambda reply: (bytes(reply[0]), list(reply[1])), "SCAN", cursor, *options)


def range(
    start: Argument | None = None, end: Argument | None = None, limit: int | None = None
) -> Request[list[tuple[bytes, bytes]]]:
    """Keys in [start, end) and their values, in the order of the keys' bytes. None: from the first, past the last."""
    options: list[Argument] = [] if limit is None else ["LIMIT", limit]
    return _request(_pairs, "RANGE", "-" if start is None else start, "+" if end is None else end, *options)


def _pairs(reply: Any) -> list[tuple[bytes, bytes]]:
    items = iter(reply)
    return list(zip(items, items, strict=True))


def dbsize() -> Request[int]:
    """The number of keys."""
    return _request(int, "DBSIZE")


def flushall() -> Request[None]:
    """Delete every key."""
    return _request(_nothing, "FLUSHALL")


# --- the node ---


def info(*sections: Argument) -> Request[Fields]:
    """The fields of INFO at the node asked."""
    return _request(lambda reply: parse_info(bytes(reply)), "INFO", *sections)


def parse_info(data: bytes) -> Fields:
    """The fields of an INFO reply, whole numbers as int. Headings and what is no field are left out."""
    fields: Fields = {}
    for line in data.decode("utf-8", "replace").splitlines():
        name, colon, value = line.partition(":")
        if colon and not line.startswith("#"):
            is_number = value.removeprefix("-").isdecimal() and value.isascii() and name != "log_checksum"
            fields[name] = int(value) if is_number else value
    return fields
