"""Commands that pop from sorted sets, with their blocking forms."""

from __future__ import annotations

from typing import Final

from kvnode.reply import NullArray, Pairs, Reply
from kvnode.store import events
from kvnode.store.commands.sorted_sets.scores import Listing, is_quick_write, remove_ranks, score_reply, sorted_set
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import (
    NOT_POSITIVE,
    check_key_count,
    parse_at_least,
    parse_multi_pop,
    syntax_error,
)
from kvnode.store.execution.blocking import Wait, for_element, parse_timeout
from kvnode.store.execution.slicing import LongCommand, LongList, finish
from kvnode.store.execution.spec import command
from kvnode.store.types.sorted_sets import SORTED_SET

ENDS: Final = (b"MIN", b"MAX")
POP: Final = "O(N*log(M)) for M members in the set and N popped"


def _pop_one(store: Evaluation, key: bytes, is_max: bool) -> list[Reply]:
    """Return the member and its score, or nothing if the key is missing."""
    zset = sorted_set(store, key)
    if not zset.count:
        return []
    pair = zset.at(zset.count - 1 if is_max else 0)
    store.apply(("ZREM", key, pair[1]))
    store.notify(events.SORTED_SET, b"zpopmax" if is_max else b"zpopmin", key)
    return [pair[1], score_reply(pair[0])]


def _pop_many(store: Evaluation, key: bytes, is_max: bool, count: int, names_key: bool) -> Reply | LongCommand:
    """Return the reply of ZMPOP if `names_key` is set, and otherwise that of ZPOPMIN with a count."""
    zset = sorted_set(store, key)
    count = min(count, zset.count)
    start = zset.count - count if is_max else 0
    popping = _pop_ranks(store, key, start, start + count, is_max, names_key)
    return finish(popping) if is_quick_write(zset, start, start + count) else popping


def _pop_ranks(store: Evaluation, key: bytes, start: int, stop: int, is_max: bool, names_key: bool) -> LongCommand:
    listing, popped = Listing(store, True), LongList(store.keyspace.garbage)
    # Safety: the reply is built first, so that one that is too large is refused before anything is removed.
    for scored in sorted_set(store, key).slices(start, stop, is_max):
        flat = listing.elements(scored)
        popped.add([flat[i : i + 2] for i in range(0, len(flat), 2)] if names_key else flat)
        yield
    yield from remove_ranks(store, b"zpopmax" if is_max else b"zpopmin", key, start, stop)
    return [key, popped] if names_key else Pairs(popped)


@command(
    "ZPOPMIN key [count:int]",
    "write frees fast (RW access delete)",
    "Remove and return the members with the lowest scores",
    complexity=POP,
)
@command(
    "ZPOPMAX key [count:int]",
    "write frees fast (RW access delete)",
    "Remove and return the members with the highest scores",
    complexity=POP,
)
def zpop(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    is_max = args[0].upper().endswith(b"MAX")
    if len(args) == 2:
        return _pop_one(store, args[1], is_max)
    if len(args) > 3:
        raise syntax_error()
    count = parse_at_least(args[2], 0, NOT_POSITIVE)
    return _pop_many(store, args[1], is_max, count, False)


def _wait_for_one(args: list[bytes]) -> Wait:
    check_key_count(len(args) - 2)
    return for_element(args, args[1:-1], SORTED_SET, args[-1])


@command(
    "BZPOPMIN key [key ...] timeout:float",
    "write frees fast (RW access delete)",
    "Pop the member with the lowest score from the first non-empty sorted set, waiting up to timeout seconds",
    blocks=_wait_for_one,
    complexity="O(log(M)) for M members in the set",
)
@command(
    "BZPOPMAX key [key ...] timeout:float",
    "write frees fast (RW access delete)",
    "Pop the member with the highest score from the first non-empty sorted set, waiting up to timeout seconds",
    blocks=_wait_for_one,
    complexity="O(log(M)) for M members in the set",
)
def bzpop(store: Evaluation, args: list[bytes]) -> Reply:
    is_max = args[0].upper().endswith(b"MAX")
    parse_timeout(args[-1])
    check_key_count(len(args) - 2)
    for key in args[1:-1]:
        if popped := _pop_one(store, key, is_max):
            return [key, *popped]
    return NullArray()


def _wait_for_many(args: list[bytes]) -> Wait:
    return for_element(args, parse_multi_pop(args, 2, ENDS)[0], SORTED_SET, args[1])


@command(
    "ZMPOP numkeys:int key [key ...] <MIN|MAX> [COUNT count:int]",
    "write frees (RW access delete)",
    "Pop the members with the lowest or highest scores from the first non-empty sorted set",
    complexity=POP,
)
@command(
    "BZMPOP timeout:float numkeys:int key [key ...] <MIN|MAX> [COUNT count:int]",
    "write frees (RW access delete)",
    "Pop members like ZMPOP, waiting up to timeout seconds",
    blocks=_wait_for_many,
    complexity=POP,
)
def zmpop(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    is_blocking = args[0].upper() == b"BZMPOP"
    keys, end, count = parse_multi_pop(args, 2 if is_blocking else 1, ENDS)
    if is_blocking:
        parse_timeout(args[1])
    for key in keys:
        if sorted_set(store, key).count:
            return _pop_many(store, key, end == b"MAX", count, True)
    return NullArray()
