"""Hash commands. https://redis.io/docs/latest/commands/?group=hash"""

from __future__ import annotations

from kvnode.reply import OK, CommandError, Pairs, Reply
from kvnode.store import events
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import INT64_MAX, INT64_MIN, parse_int64
from kvnode.store.execution.elements import PICKS_MAX, collect, parse_random_count, random_slices
from kvnode.store.execution.floats import add_floats, format_float, parse_float
from kvnode.store.execution.scanning import Page, page_of_items, scan_elements
from kvnode.store.execution.slicing import LIVE, LongCommand, run_read
from kvnode.store.execution.spec import command
from kvnode.store.field_expiry import all_fields, hidden_count, value_of, visible_fields
from kvnode.store.table import SPREAD_MIN, Map
from kvnode.store.types.hashes import HASH, expires_ms_of
from kvnode.store.view import View


def _fields(view: View, args: list[bytes]) -> Map:
    return HASH.read(view.lookup(args[1]))


@command("HGET key field", "read fast", "Return a hash field's value, or null if it is missing")
def hget(view: View, args: list[bytes]) -> Reply:
    return _get(view, args)


def _get(view: View, args: list[bytes]) -> bytes | None:
    return value_of(view, _fields(view, args), args[2])


@command(
    "HMGET key field [field ...]",
    "read splits fast",
    "Read several hash fields atomically, with null for each missing one",
)
def hmget(view: View, args: list[bytes]) -> Reply:
    fields = _fields(view, args).for_lookups(len(args) - 2)
    values: list[Reply] = [value_of(view, fields, field) for field in args[2:]]
    view.limits.check_reply_bytes(sum(len(value) for value in values if isinstance(value, bytes)))
    return values


@command("HEXISTS key field", "read fast (RO)", "Return 1 if a hash has the field, 0 otherwise")
def hexists(view: View, args: list[bytes]) -> Reply:
    return int(_get(view, args) is not None)


@command(
    "HSTRLEN key field", "read fast (RO)", "Return the length of a hash field's value in bytes, or 0 if it is missing"
)
def hstrlen(view: View, args: list[bytes]) -> Reply:
    return len(_get(view, args) or b"")


@command("HLEN key", "read fast (RO)", "Count the fields of a hash")
def hlen(view: View, args: list[bytes]) -> Reply:
    """As in Redis, this counts expired fields while very many await their deletion."""
    fields = all_fields(view, args[1], waits=False)
    return fields.count - hidden_count(view, fields)


@command(
    "HSET key field value [field value ...]",
    "write grows splits fast (RW update)",
    "Set hash fields and return how many were added",
)
def hset(store: Evaluation, args: list[bytes]) -> Reply:
    if len(args) % 2:
        raise CommandError("ERR wrong number of arguments for 'hset' command")
    return put_fields(store, args, b"hset")


@command(
    "HMSET key field value [field value ...]",
    "write grows splits fast (RW update)",
    "Set hash fields like HSET, but return OK",
)
def hmset(store: Evaluation, args: list[bytes]) -> Reply:
    if len(args) % 2:
        raise CommandError("ERR wrong number of arguments for 'hmset' command")
    put_fields(store, args, b"hset")
    return OK


@command(
    "HSETNX key field value",
    "write grows fast (RW insert)",
    "Set a hash field unless it exists; return 1 if it was set, 0 otherwise",
)
def hsetnx(store: Evaluation, args: list[bytes]) -> Reply:
    return 0 if _get(store, args) is not None else put_fields(store, args, b"hset")


def put_fields(store: Evaluation, args: list[bytes], event: bytes) -> int:
    """Set the fields of an HSET request, and return how many are new."""
    limits = store.limits
    value_bytes_max = limits.value_bytes_max
    if len(args[1]) > limits.key_bytes_max:
        limits.check(args[1], b"")  # raises
    for i in range(2, len(args)):
        if len(args[i]) > value_bytes_max:
            limits.check_value_bytes(len(args[i]))  # raises
    HASH.check(store.lookup(args[1]))
    store.require_version_1()
    added: int = store.apply(("HSET", *args[1:]))
    store.notify(events.HASH, event, args[1])
    return added


def put_keeping_ttls(store: Evaluation, args: list[bytes], event: bytes) -> None:
    """The effect HSET removes the TTLs of its fields, so this sets them again."""
    times: list[bytes] = []
    if store.keyspace.db.field_expiries.count:
        value = store.lookup(args[1])
        for field in args[2::2]:
            if expires_ms := expires_ms_of(value, field):
                times += field, b"%d" % expires_ms
    put_fields(store, args, event)
    if times:
        store.apply_split("HEXPIREAT", args[1], times, 2)


@command(
    "HDEL key field [field ...]",
    "write frees splits fast (RW delete)",
    "Delete hash fields and return how many existed; an empty hash is deleted",
)
def hdel(store: Evaluation, args: list[bytes]) -> Reply:
    return delete_fields(store, args[1], args[2:])


def delete_fields(store: Evaluation, key: bytes, names: list[bytes]) -> int:
    fields = HASH.read(store.lookup(key)).for_lookups(len(names))
    found = [field for field in dict.fromkeys(names) if fields.get(field) is not None]
    if found:
        store.require_version_1()
        store.apply(("HDEL", key, *found))
        store.notify(events.HASH, b"hdel", key)
    return len(found)


@command(
    "HINCRBY key field increment:int", "write grows fast", "Add an integer to a hash field; a missing field counts as 0"
)
def hincrby(store: Evaluation, args: list[bytes]) -> Reply:
    amount = parse_int64(args[3])
    value = _get(store, args)
    total = amount
    if isinstance(value, bytes):
        total += parse_int64(value, "ERR hash value is not an integer")
    if not INT64_MIN <= total <= INT64_MAX:
        raise CommandError("ERR increment or decrement would overflow")
    put_keeping_ttls(store, [*args[:3], b"%d" % total], b"hincrby")
    return total


@command(
    "HINCRBYFLOAT key field increment:float",
    "write grows fast",
    "Add a float to a hash field; a missing field counts as 0",
)
def hincrbyfloat(store: Evaluation, args: list[bytes]) -> Reply:
    total = parse_float(args[3])
    if not total.is_finite():
        raise CommandError("ERR value is NaN or Infinity")
    value = _get(store, args)
    if isinstance(value, bytes):
        total = add_floats(parse_float(value, "ERR hash value is not a float"), total)
    text = format_float(total)
    put_keeping_ttls(store, [*args[:3], text], b"hincrbyfloat")
    return text


@command("HGETALL key", "read", "Read every field and value of a hash atomically", complexity="O(N) for N fields")
def hgetall(view: View, args: list[bytes]) -> Reply | LongCommand:
    return _read_all(view, args, slice(None))


@command("HKEYS key", "read", "List the field names of a hash", complexity="O(N) for N fields")
def hkeys(view: View, args: list[bytes]) -> Reply | LongCommand:
    return _read_all(view, args, slice(0, None, 2))


@command("HVALS key", "read", "List the values of a hash", complexity="O(N) for N fields")
def hvals(view: View, args: list[bytes]) -> Reply | LongCommand:
    return _read_all(view, args, slice(1, None, 2))


def _read_all(view: View, args: list[bytes], wanted: slice) -> Reply | LongCommand:
    """Return the `wanted` part of the alternating fields and values, sorted by field so that all members agree."""
    fields = all_fields(view, args[1])
    if fields.count > SPREAD_MIN or hidden_count(view, fields):
        return _read_all_in_slices(view, args, wanted)
    found = fields.sorted_items()[wanted]
    if fields.size > view.limits.reply_bytes_max:
        view.limits.check_reply_bytes(sum(map(len, found)))
    return found if wanted.step else Pairs(found, is_map=True)


def _read_all_in_slices(view: View, args: list[bytes], wanted: slice) -> LongCommand:
    fields = yield from visible_fields(view, args[1])
    found = yield from collect(view, fields.sorted_slices(), wanted)
    return found if wanted.step else Pairs(found, is_map=True)


@command(
    "HSCAN key cursor:int [MATCH pattern] [COUNT count:int] [NOVALUES]",
    "read",
    "Return a batch of hash fields and values, and the next cursor; a scan starts and ends at 0",
    complexity="O(N) for N fields scanned (COUNT, default 10)",
)
def hscan(view: View, args: list[bytes]) -> Reply | LongCommand:
    if view.keyspace.has_expired_fields(args[1]):
        all_fields(view, args[1])
    return scan_elements(view, args, HASH.read, _page)


def _page(view: View, fields: Map, place: int, count: int, bytes_max: int) -> Page | None:
    page = page_of_items(view, fields, place, count, bytes_max)
    if page is None or not hidden_count(view, fields):
        return page
    return page._replace(names=[name for name in page.names if value_of(view, fields, name) is not None])


@command(
    "HRANDFIELD key [count:int [WITHVALUES]]",
    "read",
    "Return random fields of a hash; a negative count allows repeats",
    complexity="O(N) for N fields in the hash; O(1) for a small count",
)
def hrandfield(view: View, args: list[bytes]) -> Reply | LongCommand:
    count = 1 if len(args) == 2 else parse_random_count(args, b"WITHVALUES")
    fields = all_fields(view, args[1])
    if hidden_count(view, fields):
        return _random_fields(view, args)
    if len(args) == 2:
        return _pick(view, fields)
    is_short = abs(count) <= PICKS_MAX or max(-count, fields.count) <= SPREAD_MIN
    return run_read(view, args, _random_fields, LIVE, is_short=is_short)


def _pick(view: View, fields: Map) -> bytes | None:
    return fields.pick(view.keyspace.random) if fields.count else None


def _random_fields(view: View, args: list[bytes]) -> LongCommand:
    fields = yield from visible_fields(view, args[1])
    if len(args) == 2:
        return _pick(view, fields)
    slices = random_slices(fields, view.keyspace.random, int(args[2]))
    if len(args) == 4:
        return Pairs((yield from collect(view, slices, slice(None))))
    return (yield from collect(view, slices, slice(0, None, 2)))
