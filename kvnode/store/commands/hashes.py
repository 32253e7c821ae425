"""Evaluation of the commands on hashes. https://redis.io/docs/latest/commands/?group=hash

A read of all fields of a large hash returns a Reading (large_hashes.py).
"""

from __future__ import annotations

from kvnode.reply import OK, CommandError, Reply
from kvnode.store.commands.arguments import INT64_MAX, INT64_MIN, parse_int64
from kvnode.store.commands.floats import add_floats, format_float, parse_float
from kvnode.store.commands.large_hashes import read_fields, read_map, read_values
from kvnode.store.commands.spec import READ, WRITE, Reading, View, command
from kvnode.store.evaluation import Evaluation
from kvnode.store.types.hashes import hash_of

# One field, or those that are named


@command("HGET key field", READ, "Return a hash field's value, or null if it is missing")
def hget(view: View, args: list[bytes]) -> Reply:
    return _get(view, args)


def _get(view: View, args: list[bytes]) -> Reply:
    fields = hash_of(view.lookup(args[1]))
    return None if fields is None else fields.get(args[2])


@command(
    "HMGET key field [field ...]",
    READ,
    "Read several hash fields atomically, with null for each missing one",
    splits=True,
    complexity="O(N) for N fields",
)
def hmget(view: View, args: list[bytes]) -> Reply:
    fields = hash_of(view.lookup(args[1]))
    if fields is None:
        return [None] * (len(args) - 2)
    values: list[Reply] = []
    size = 0
    for field in args[2:]:
        value = fields.get(field)
        if value is not None:
            size += len(value)
        values.append(value)
    view.limits.check_reply_bytes(size)
    return values


@command("HEXISTS key field", READ, "Return 1 if a hash has the field, 0 otherwise")
def hexists(view: View, args: list[bytes]) -> Reply:
    return int(_get(view, args) is not None)


@command("HSTRLEN key field", READ, "Return the length of a hash field's value in bytes, or 0 if it is missing")
def hstrlen(view: View, args: list[bytes]) -> Reply:
    fields = hash_of(view.lookup(args[1]))
    return 0 if fields is None else len(fields.get(args[2]) or b"")


@command("HLEN key", READ, "Count the fields of a hash")
def hlen(view: View, args: list[bytes]) -> Reply:
    fields = hash_of(view.lookup(args[1]))
    return 0 if fields is None else len(fields)


@command(
    "HSET key field value [field value ...]",
    WRITE,
    "Set hash fields and return how many were added",
    grows=True,
    splits=True,
    complexity="O(N) for N fields",
)
def hset(store: Evaluation, args: list[bytes]) -> Reply:
    if len(args) % 2:
        raise CommandError("ERR wrong number of arguments for 'hset' command")
    return _put(store, args)


@command(
    "HMSET key field value [field value ...]",
    WRITE,
    "Set hash fields like HSET, but return OK",
    grows=True,
    splits=True,
    complexity="O(N) for N fields",
)
def hmset(store: Evaluation, args: list[bytes]) -> Reply:
    if len(args) % 2:
        raise CommandError("ERR wrong number of arguments for 'hmset' command")
    _put(store, args)
    return OK


@command(
    "HSETNX key field value",
    WRITE,
    "Set a hash field unless it exists; return 1 if it was set, 0 otherwise",
    grows=True,
)
def hsetnx(store: Evaluation, args: list[bytes]) -> Reply:
    return 0 if _get(store, args) is not None else _put(store, args)


def _put(store: Evaluation, args: list[bytes]) -> int:
    """Returns how many of the fields are new."""
    limits = store.limits
    key_bytes_max, value_bytes_max = limits.key_bytes_max, limits.value_bytes_max
    if len(args[1]) > key_bytes_max:
        limits.check(args[1], b"")  # raises
    for i in range(2, len(args), 2):
        if len(args[i]) > key_bytes_max or len(args[i + 1]) > value_bytes_max:
            limits.check(args[i], args[i + 1])  # raises
    fields = hash_of(store.lookup(args[1]))
    if len(args) == 4:
        count = int(fields is None or args[2] not in fields)
    else:
        count = len({field for field in args[2::2] if fields is None or field not in fields})
    store.allow_new()
    store.take(("HSET", *args[1:]))
    return count


@command(
    "HDEL key field [field ...]",
    WRITE,
    "Delete hash fields and return how many existed; an empty hash is deleted",
    frees=True,
    splits=True,
    complexity="O(N) for N fields",
)
def hdel(store: Evaluation, args: list[bytes]) -> Reply:
    fields = hash_of(store.lookup(args[1]))
    if fields is None:
        return 0
    gone = [field for field in dict.fromkeys(args[2:]) if field in fields]
    if gone:
        store.allow_new()
        store.take(("HDEL", args[1], *gone))
    return len(gone)


@command(
    "HINCRBY key field increment:int", WRITE, "Add an integer to a hash field; a missing field counts as 0", grows=True
)
def hincrby(store: Evaluation, args: list[bytes]) -> Reply:
    amount = parse_int64(args[3])
    value = _get(store, args)
    total = amount
    if isinstance(value, bytes):
        total += parse_int64(value, "ERR hash value is not an integer")
    if not INT64_MIN <= total <= INT64_MAX:
        raise CommandError("ERR increment or decrement would overflow")
    _put(store, [*args[:3], b"%d" % total])
    return total


@command(
    "HINCRBYFLOAT key field increment:float",
    WRITE,
    "Add a float to a hash field; a missing field counts as 0",
    grows=True,
)
def hincrbyfloat(store: Evaluation, args: list[bytes]) -> Reply:
    total = parse_float(args[3])
    if not total.is_finite():
        raise CommandError("ERR value is NaN or Infinity")
    value = _get(store, args)
    if isinstance(value, bytes):
        total = add_floats(parse_float(value, "ERR hash value is not a float"), total)
    text = format_float(total)
    _put(store, [*args[:3], text])
    return text


# All fields


@command(
    "HGETALL key", READ, "Read every field and value of a hash atomically", complexity="O(N) for N fields in the hash"
)
def hgetall(view: View, args: list[bytes]) -> Reply | Reading:
    fields = hash_of(view.lookup(args[1]))
    if fields is None:
        return {}
    if fields.is_large:
        return read_map(view, args[1])
    found = fields.all()
    view.limits.check_reply_bytes(sum(map(len, found)) + sum(map(len, found.values())))
    return found  # type: ignore[return-value]  # a dict of bytes is one of replies that nobody changes


@command("HKEYS key", READ, "List the field names of a hash", complexity="O(N) for N fields in the hash")
def hkeys(view: View, args: list[bytes]) -> Reply | Reading:
    fields = hash_of(view.lookup(args[1]))
    if fields is None:
        return []
    if fields.is_large:
        return read_fields(view, args[1])
    return _checked(view, list(fields.all()))


@command("HVALS key", READ, "List the values of a hash", complexity="O(N) for N fields in the hash")
def hvals(view: View, args: list[bytes]) -> Reply | Reading:
    fields = hash_of(view.lookup(args[1]))
    if fields is None:
        return []
    if fields.is_large:
        return read_values(view, args[1])
    return _checked(view, list(fields.all().values()))


def _checked(view: View, found: list[bytes]) -> Reply:
    view.limits.check_reply_bytes(sum(map(len, found)))
    return list[Reply](found)
