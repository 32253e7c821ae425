"""Set commands, except those that combine sets (algebra.py). https://redis.io/docs/latest/commands/?group=set"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from kvnode.reply import Members, Reply
from kvnode.store import events
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import NOT_POSITIVE, parse_at_least, syntax_error
from kvnode.store.execution.elements import PICKS_MAX, collect, parse_random_count, random_slices
from kvnode.store.execution.scanning import page_of_names, scan_elements
from kvnode.store.execution.slicing import SNAPSHOT, LongCommand, finish, run_read
from kvnode.store.execution.spec import command
from kvnode.store.table import SPREAD_MIN, Map, Table, sorted_names
from kvnode.store.types.sets import SET, is_intset
from kvnode.store.view import View

COPIED_SHARE: Final = 4
"""To pop more than a quarter of a set, shuffling a copy is faster than picking each member."""


def members_of(view: View, key: bytes) -> Map:
    return SET.read(view.lookup(key))


def dicts_of(view: View, key: bytes) -> Iterator[dict[bytes, Any]]:
    """Yield the dicts of a set without copying it. `view` must not change, and each dict must be read in one step.

    If the set changes, a snapshot switches to a copy, which has the same members in each dict."""
    number, count = 0, 1
    while number < count:
        dicts = members_of(view, key).unpacked().dicts
        count = len(dicts)
        yield dicts[number]
        number += 1


def _distinct_members(args: list[bytes]) -> list[bytes]:
    return args[2:] if len(args) == 3 else list(dict.fromkeys(args[2:]))


@command(
    "SADD key member [member ...]",
    "write grows splits fast (RW insert)",
    "Add members to a set and return how many are new",
)
def sadd(store: Evaluation, args: list[bytes]) -> Reply:
    key, limits = args[1], store.limits
    members = members_of(store, key).for_lookups(len(args) - 2)
    added = [member for member in _distinct_members(args) if members.get(member) is None]
    for member in added:
        if len(key) > limits.key_bytes_max or len(member) > limits.value_bytes_max:
            limits.check(key, member)  # raises
    store.apply_split("SADD", key, added)
    if added:
        store.notify(events.SET, b"sadd", key)
    return len(added)


@command(
    "SREM key member [member ...]",
    "write frees splits fast (RW delete)",
    "Remove members from a set and return how many existed; an empty set is deleted",
)
def srem(store: Evaluation, args: list[bytes]) -> Reply:
    members = members_of(store, args[1]).for_lookups(len(args) - 2)
    found = [member for member in _distinct_members(args) if members.get(member) is not None]
    store.apply_split("SREM", args[1], found)
    if found:
        store.notify(events.SET, b"srem", args[1])
    return len(found)


@command(
    "SMOVE source:key destination:key member",
    "write fast (RW access delete, RW insert)",
    "Move a member to another set; return 0 if it is missing",
)
def smove(store: Evaluation, args: list[bytes]) -> Reply:
    _, source, target, member = args
    members = members_of(store, source)
    if not members.count:
        return 0
    is_new = members_of(store, target).get(member) is None
    if members.get(member) is None:
        return 0
    if source != target:
        store.limits.check(target, b"")
        store.apply(("SREM", source, member))
        store.notify(events.SET, b"srem", source)
        if is_new:
            store.apply(("SADD", target, member))
            store.notify(events.SET, b"sadd", target)
    return 1


@command("SCARD key", "read fast (RO)", "Count the members of a set")
def scard(view: View, args: list[bytes]) -> Reply:
    return members_of(view, args[1]).count


@command("SISMEMBER key member", "read fast (RO)", "Return 1 if a set has the member, 0 otherwise")
def sismember(view: View, args: list[bytes]) -> Reply:
    return 0 if members_of(view, args[1]).get(args[2]) is None else 1


@command(
    "SMISMEMBER key member [member ...]",
    "read splits fast",
    "Return 1 or 0 for each member, depending on whether a set has it",
)
def smismember(view: View, args: list[bytes]) -> Reply:
    members = members_of(view, args[1]).for_lookups(len(args) - 2)
    return [0 if members.get(member) is None else 1 for member in args[2:]]


@command("SMEMBERS key", "read", "List the members of a set in sorted order", complexity="O(N) for N members")
def smembers(view: View, args: list[bytes]) -> Reply | LongCommand:
    members = members_of(view, args[1])
    if members.count <= SPREAD_MIN:
        return _list_at_once(view, members)
    return run_read(view, args[1], _list_in_slices, SNAPSHOT, args[1:2], is_short=False)


def _list_in_slices(view: View, key: bytes) -> LongCommand:
    return list_members(view, members_of(view, key), dicts_of(view, key))


def _list_at_once(view: View, members: Map) -> Members:
    found: list[Any] = members.names()
    view.limits.check_reply_bytes(sum(map(len, found)))
    found.sort(key=int if is_intset(found) else None)
    return Members(found)


def list_members(view: View, members: Map, dicts: Iterable[dict[bytes, Any]]) -> LongCommand:
    """Return the members in an order that depends on them alone: by bytes, or by number where Redis does that too.

    This yields only for a large set, which it reads through `dicts`."""
    if members.count <= SPREAD_MIN:
        return _list_at_once(view, members)
    found = yield from collect(view, sorted_names(dicts), slice(None))
    return Members(found)


@command(
    "SSCAN key cursor:int [MATCH pattern] [COUNT count:int]",
    "read",
    "Return a batch of a set's members and the next cursor; a scan starts and ends at 0",
    complexity="O(N) for N members scanned (COUNT, default 10)",
)
def sscan(view: View, args: list[bytes]) -> Reply | LongCommand:
    return scan_elements(view, args, SET.read, page_of_names)


@command(
    "SRANDMEMBER key [count:int]",
    "read",
    "Return random members of a set; a negative count allows repeats",
    complexity="O(N) for N returned members",
)
def srandmember(view: View, args: list[bytes]) -> Reply | LongCommand:
    if len(args) > 3:
        raise syntax_error()
    if len(args) == 2:
        members = members_of(view, args[1])
        return members.pick(view.keyspace.random) if members.count else None
    count = parse_random_count(args)
    is_short = abs(count) <= PICKS_MAX or max(-count, members_of(view, args[1]).count) <= SPREAD_MIN
    return run_read(view, args, _random_members, SNAPSHOT, args[1:2], is_short=is_short)


def _random_members(view: View, args: list[bytes]) -> LongCommand:
    key, count = args[1], int(args[2])
    members = members_of(view, key)
    if PICKS_MAX < abs(count) < members.count // 2:
        return (yield from collect(view, _picked_slices(view, key, count), slice(None)))
    return (yield from collect(view, random_slices(members, view.keyspace.random, count), slice(0, None, 2)))


def _picked_slices(view: View, key: bytes, count: int) -> Iterator[list[bytes]]:
    """Pick a small part of a large set without copying the set. `view` must not change."""
    seen = Table(view.keyspace.garbage)
    left = abs(count)
    while left:
        members = members_of(view, key)
        picked = [members.pick(view.keyspace.random) for _ in range(min(left, PICKS_MAX))]
        if count > 0:
            picked = [member for member in picked if seen.put(member, b"") is None]
        left -= len(picked)
        yield picked


@command(
    "SPOP key [count:int]",
    "write frees fast (RW access delete)",
    "Remove and return random members of a set",
    complexity="O(N) for N popped members",
)
def spop(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    if len(args) > 3:
        raise syntax_error()
    count = parse_at_least(args[2], 0, NOT_POSITIVE) if len(args) == 3 else 1
    members = members_of(store, args[1])
    if len(args) == 3:
        popping = _pop(store, args[1], count)
        return finish(popping) if min(count, members.count) <= PICKS_MAX else popping
    if not members.count:
        return None
    member = members.pick(store.keyspace.random)
    store.apply(("SREM", args[1], member))
    store.notify(events.SET, b"spop", args[1])
    return member


def _pop(store: Evaluation, key: bytes, count: int) -> LongCommand:
    members = members_of(store, key)
    if count < members.count:
        found = yield from collect(store, _pop_slices(store, key, count), slice(None))
        if found:
            store.notify(events.SET, b"spop", key)
        return Members(found)
    reply = yield from list_members(store, members, dicts_of(store, key))
    if members.count:
        store.apply_deletion(("EMPTY", key, members.count))
        store.notify(events.SET, b"spop", key)
    return reply


def _pop_slices(store: Evaluation, key: bytes, count: int) -> Iterator[list[bytes]]:
    """Each slice is removed after the caller has accepted it, so a short command fails without an effect."""
    step = count if count > members_of(store, key).count // COPIED_SHARE else PICKS_MAX
    for left in range(count, 0, -step):
        for items in random_slices(members_of(store, key), store.keyspace.random, min(left, step)):
            picked = items[::2]
            yield picked
            store.apply_split("SREM", key, picked)
