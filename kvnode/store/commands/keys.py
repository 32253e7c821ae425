"""Commands on keys of any type."""

from __future__ import annotations

from typing import Any, Final

from kvnode import versions
from kvnode.reply import OK, CommandError, Reply, Status
from kvnode.store.commands.arguments import each_option, parse_int64, syntax_error
from kvnode.store.commands.dumps import check_size, replace
from kvnode.store.commands.spec import READ, WRITE, command
from kvnode.store.evaluation import Evaluation
from kvnode.store.table import memory_of
from kvnode.store.types.registry import effects_of, type_name
from kvnode.store.view import View

INT32: Final = 2**31
RENAME_COPIES_BYTES_MAX = 112 * 1024
"""RENAME logs a copy of a value that takes less memory, which is at most 1,000 elements. Checkpoints fold copies more
cheaply than RENAME entries."""


@command("DEL key [key ...]", WRITE, "Delete keys and return how many existed", frees=True, splits=True)
@command("UNLINK key [key ...]", WRITE, "Delete keys; the same as DEL", frees=True, splits=True)
def delete(store: Evaluation, args: list[bytes]) -> int:
    count = 0
    for key in args[1:]:
        if store.lookup(key) is not None:
            store.do("DEL", key)
            count += 1
    return count


@command("EXISTS key [key ...]", READ, "Count how many of the keys exist; a repeated key counts each time", splits=True)
@command("TOUCH key [key ...]", READ, "Count how many of the keys exist; the same as EXISTS", splits=True)
def exists(view: View, args: list[bytes]) -> Reply:
    return sum([view.lookup(key) is not None for key in args[1:]])


@command("TYPE key", READ, "Return a key's type: string, hash, or none if the key is missing")
def type_(view: View, args: list[bytes]) -> Reply:
    return Status(type_name(view.lookup(args[1])))


@command("FLUSHALL [ASYNC|SYNC]", WRITE, "Delete every key in the cluster", frees=True, group="server")
@command(
    "FLUSHDB [ASYNC|SYNC]", WRITE, "Delete every key in the cluster; the same as FLUSHALL", frees=True, group="server"
)
def flush(store: Evaluation, args: list[bytes]) -> Reply:
    """ASYNC and SYNC make no difference, because memory is always freed incrementally."""
    if len(args) > 2 or (len(args) == 2 and args[1].upper() not in (b"ASYNC", b"SYNC")):
        raise syntax_error()
    store.do("FLUSHALL")
    return OK


@command("RENAME key newkey:key", WRITE, "Rename a key, overwriting newkey if it exists")
def rename(store: Evaluation, args: list[bytes]) -> Reply:
    _rename(store, args[1], args[2], replaces=True)
    return OK


@command("RENAMENX key newkey:key", WRITE, "Rename a key unless newkey exists; return 1 if it was renamed, 0 otherwise")
def renamenx(store: Evaluation, args: list[bytes]) -> Reply:
    return int(_rename(store, args[1], args[2], replaces=False))


def _rename(store: Evaluation, source: bytes, target: bytes, *, replaces: bool) -> bool:
    """Return False if the target exists and is kept."""
    value = store.lookup(source)
    if value is None:
        raise CommandError("ERR no such key")
    if source == target or not (replaces or store.lookup(target) is None):
        return False
    store.limits.check(target, b"")
    if store.keyspace.level >= versions.RENAME_EFFECT and memory_of(value) > RENAME_COPIES_BYTES_MAX:
        store.do("RENAME", source, target)
    else:
        _copy(store, source, target, value)
        store.do("DEL", source)
    return True


@command(
    "COPY source:key destination:key [DB destination-db:int] [REPLACE]",
    WRITE,
    "Copy a value and its TTL; return 0 if source is missing or, without REPLACE, destination exists",
    grows=True,
    complexity="O(N) for N bytes in the value",
)
def copy(store: Evaluation, args: list[bytes]) -> Reply:
    _, source, target, *options = args
    replaces = False
    for option, number in each_option(options, [b"REPLACE"], [b"DB"]):
        if option == b"DB":
            _check_database(number)
        else:
            replaces = True
    if source == target:
        raise _same_object()
    value = store.lookup(source)
    if value is None or not (replaces or store.lookup(target) is None):
        return 0
    store.limits.check(target, b"")
    _copy(store, source, target, value)
    return 1


def _copy(store: Evaluation, source: bytes, target: bytes, value: Any) -> None:
    check_size(store.limits, value)
    replace(store, target, list(effects_of(target, value)), store.expires_ms(source))


@command("MOVE key db:int", WRITE, "Always fails, because kvnode has only database 0")
def move(store: Evaluation, args: list[bytes]) -> Reply:
    _check_database(args[2])
    raise _same_object()


def _check_database(number: bytes) -> None:
    index = parse_int64(number)
    if not -INT32 <= index < INT32:
        raise CommandError(f"ERR value is out of range, value must between {-INT32} and {INT32 - 1}")
    if index != 0:
        raise CommandError("ERR DB index is out of range")


def _same_object() -> CommandError:
    return CommandError("ERR source and destination objects are the same")
