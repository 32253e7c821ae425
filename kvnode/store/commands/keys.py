"""Evaluation of the commands on keys as such, whatever their value."""

from __future__ import annotations

from typing import Any, Final

from kvnode.reply import OK, CommandError, Reply, Status
from kvnode.store.commands.arguments import parse_int64, syntax_error
from kvnode.store.commands.spec import READ, WRITE, Reading, View, command
from kvnode.store.commands.whole_values import check_size, replace
from kvnode.store.committed import Committed
from kvnode.store.evaluation import Evaluation
from kvnode.store.types.table import effects_of, type_name

INT32: Final = 2**31
DRAWS_MAX: Final = 100
COPY_WORDS_MAX: Final = 16  # every option twice, and more


@command(
    "DEL key [key ...]",
    WRITE,
    "Delete keys and return how many existed",
    frees=True,
    splits=True,
    since="0.1.0",
    complexity="O(N) for N keys",
)
@command(
    "UNLINK key [key ...]", WRITE, "Delete keys; the same as DEL", frees=True, splits=True, complexity="O(N) for N keys"
)
def delete(store: Evaluation, args: list[bytes]) -> int:
    count = 0
    for key in args[1:]:
        if store.lookup(key) is not None:
            store.do("DEL", key)
            count += 1
    return count


@command(
    "EXISTS key [key ...]",
    READ,
    "Count how many of the keys exist; a repeated key counts each time",
    splits=True,
    since="0.1.0",
    complexity="O(N) for N keys",
)
@command(
    "TOUCH key [key ...]",
    READ,
    "Count how many of the keys exist; the same as EXISTS",
    splits=True,
    complexity="O(N) for N keys",
)
def exists(view: View, args: list[bytes]) -> Reply:
    return sum([view.lookup(key) is not None for key in args[1:]])


@command("TYPE key", READ, "Return a key's type: string, hash, or none if the key is missing", since="0.1.0")
def type_(view: View, args: list[bytes]) -> Reply:
    return Status(type_name(view.lookup(args[1])))


@command("FLUSHALL [ASYNC|SYNC]", WRITE, "Delete every key in the cluster", frees=True, group="server", since="0.1.0")
@command(
    "FLUSHDB [ASYNC|SYNC]",
    WRITE,
    "Delete every key in the cluster; the same as FLUSHALL",
    frees=True,
    group="server",
    since="0.1.0",
)
def flush(store: Evaluation, args: list[bytes]) -> Reply:
    """FLUSHALL and FLUSHDB, there being one database. ASYNC or SYNC: memory is freed bit by bit in either case."""
    if len(args) > 2 or (len(args) == 2 and args[1].upper() not in (b"ASYNC", b"SYNC")):
        raise syntax_error()
    store.flush()
    return OK


# One key's value for another one


@command(
    "RENAME key newkey:key",
    WRITE,
    "Rename a key, overwriting newkey if it exists",
    complexity="O(N) for N bytes in the value",
)
def rename(store: Evaluation, args: list[bytes]) -> Reply:
    _rename(store, args[1], args[2], replaces=True)
    return OK


@command(
    "RENAMENX key newkey:key",
    WRITE,
    "Rename a key unless newkey exists; return 1 if it was renamed, 0 otherwise",
    complexity="O(N) for N bytes in the value",
)
def renamenx(store: Evaluation, args: list[bytes]) -> Reply:
    return int(_rename(store, args[1], args[2], replaces=False))


def _rename(store: Evaluation, source: bytes, target: bytes, *, replaces: bool) -> bool:
    """False: there is a key of the new name already, and it stays."""
    value = store.lookup(source)
    if value is None:
        raise CommandError("ERR no such key")
    if source == target or not (replaces or store.lookup(target) is None):
        return False
    _write(store, source, target, value)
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
    """COPY source destination [DB 0] [REPLACE]. https://redis.io/docs/latest/commands/copy/"""
    _, source, target, *options = args
    if len(options) > COPY_WORDS_MAX:
        raise syntax_error()
    replaces = False
    words = iter(options)
    for word in words:
        option = word[:8].upper()  # of a long one no more is copied than tells it apart
        number = next(words, None) if option == b"DB" else b"0"
        if option not in (b"DB", b"REPLACE") or number is None:
            raise syntax_error()
        _check_database(number)
        replaces = replaces or option == b"REPLACE"
    if source == target:
        raise _same_object()
    value = store.lookup(source)
    if value is None or not (replaces or store.lookup(target) is None):
        return 0
    _write(store, source, target, value)
    return 1


def _write(store: Evaluation, source: bytes, target: bytes, value: Any) -> None:
    store.limits.check(target, b"")
    check_size(store.limits, value)
    replace(store, target, list(effects_of(target, value)), store.deadline(source))


@command("MOVE key db:int", WRITE, "Always fails, because kvnode has only database 0")
def move(store: Evaluation, args: list[bytes]) -> Reply:
    """There is nowhere to move a key to."""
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


# Any key


@command("RANDOMKEY", READ, "Return an arbitrary key, or null if there are no keys", whole=True, lists_keys=True)
def randomkey(view: Committed, args: list[bytes]) -> Reading:
    """Of those whose time is up, or which are not committed, others are drawn in their place."""
    yield from view.wait()
    index, random = view.keyspace.index, view.keyspace.random
    for _ in range(DRAWS_MAX if index else 0):
        key: bytes = index[random.randrange(len(index))]
        if view.lookup(key) is not None:
            return key
    with view.snapshot() as snapshot:
        for keys in snapshot.slices():
            for key in snapshot.living(keys):
                return key
            yield
    return None
