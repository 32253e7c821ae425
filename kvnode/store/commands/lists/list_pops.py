"""Commands that pop from lists, with their blocking forms."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final

from kvnode.reply import CommandError, NullArray, Reply
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import check_key_count, keyword, syntax_error
from kvnode.store.execution.blocking import Wait, for_element, parse_timeout
from kvnode.store.execution.elements import NOT_POSITIVE, parse_at_least
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE, WRITE, LongCommand, command
from kvnode.store.sequence import Deque
from kvnode.store.types.lists import LIST_SLICE, list_of

POP_AT: Final = {b"LEFT": "LPOP", b"RIGHT": "RPOP"}
PUSH_AT: Final = {b"LEFT": "LPUSH", b"RIGHT": "RPUSH"}
FOR_COUNT: Final = "O(N) for N popped elements"
FOR_KEYS: Final = "O(N) for N keys"
FOR_KEYS_AND_COUNT: Final = "O(K+N) for K keys and N popped elements"


def _verb_at(end: bytes, verbs: dict[bytes, str]) -> str:
    verb = verbs.get(keyword(end))
    if verb is None:
        raise syntax_error()
    return verb


def _pop_one(store: Evaluation, verb: str, key: bytes) -> bytes:
    element: bytes = store.apply((verb, key, 1))[0]
    return element


def _pop_slice(store: Evaluation, verb: str, key: bytes, count: int, size: int = 0) -> list[Any]:
    """Pop `count` elements, which must exist, for a reply that already has `size` bytes."""
    list_: Deque = store.lookup(key)
    found = list_.read(0, count) if verb == "LPOP" else list_.read(list_.count - count, list_.count)[::-1]
    store.limits.check_reply_bytes(size + sum(map(len, found)))
    if count:
        store.apply((verb, key, count))
    return found


def _pop_in_slices(store: Evaluation, verb: str, key: bytes, count: int) -> LongCommand:
    found: list[Any] = []
    size = 0
    for left in range(count, 0, -LIST_SLICE):
        part = _pop_slice(store, verb, key, min(left, LIST_SLICE), size)
        size += sum(map(len, part))
        found += part
        yield
    return found


# One key


def _pop(store: Evaluation, args: list[bytes], verb: str) -> Reply | LongCommand:
    if len(args) == 2:
        return None if list_of(store.lookup(args[1])) is None else _pop_one(store, verb, args[1])
    if len(args) > 3:
        raise CommandError(f"ERR wrong number of arguments for '{verb.lower()}' command")
    count = parse_at_least(args[2], 0, NOT_POSITIVE)
    list_ = list_of(store.lookup(args[1]))
    if list_ is None:
        return NullArray()
    count = min(count, list_.count)
    if count > ARGUMENTS_PER_SLICE:
        return _pop_in_slices(store, verb, args[1], count)
    return _pop_slice(store, verb, args[1], count)


@command(
    "LPOP key [count:int]", WRITE, "Remove and return the first elements of a list", frees=True, complexity=FOR_COUNT
)
def lpop(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    return _pop(store, args, "LPOP")


@command(
    "RPOP key [count:int]", WRITE, "Remove and return the last elements of a list", frees=True, complexity=FOR_COUNT
)
def rpop(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    return _pop(store, args, "RPOP")


# The first of several keys


def _first_list(store: Evaluation, keys: list[bytes]) -> bytes | None:
    for key in keys:
        if list_of(store.lookup(key)) is not None:
            return key
    return None


def _first_list_in_slices(store: Evaluation, keys: list[bytes]) -> Generator[None, None, bytes | None]:
    for start in range(0, len(keys), ARGUMENTS_PER_SLICE):
        key = _first_list(store, keys[start : start + ARGUMENTS_PER_SLICE])
        if key is not None:
            return key
        yield
    return None


def _pop_first(store: Evaluation, args: list[bytes], verb: str) -> Reply:
    parse_timeout(args[-1])
    key = _first_list(store, args[1:-1])
    return NullArray() if key is None else [key, _pop_one(store, verb, key)]


def _pop_first_in_slices(store: Evaluation, args: list[bytes]) -> LongCommand:
    check_key_count(len(args) - 2)
    parse_timeout(args[-1])
    key = yield from _first_list_in_slices(store, args[1:-1])
    verb = "LPOP" if keyword(args[0]) == b"BLPOP" else "RPOP"
    return NullArray() if key is None else [key, _pop_one(store, verb, key)]


def _wait_to_pop(args: list[bytes]) -> Wait:
    return for_element(args, args[1:-1], Deque, args[-1])


@command(
    "BLPOP key [key ...] timeout:float",
    WRITE,
    "Pop the first element of the first list that exists, waiting up to a timeout in seconds, or forever for 0",
    frees=True,
    blocks=_wait_to_pop,
    splits=_pop_first_in_slices,
    complexity=FOR_KEYS,
)
def blpop(store: Evaluation, args: list[bytes]) -> Reply:
    return _pop_first(store, args, "LPOP")


@command(
    "BRPOP key [key ...] timeout:float",
    WRITE,
    "Pop the last element of the first list that exists, waiting up to a timeout in seconds, or forever for 0",
    frees=True,
    blocks=_wait_to_pop,
    splits=_pop_first_in_slices,
    complexity=FOR_KEYS,
)
def brpop(store: Evaluation, args: list[bytes]) -> Reply:
    return _pop_first(store, args, "RPOP")


def _parse_mpop(args: list[bytes]) -> tuple[list[bytes], str, int]:
    """Return the keys, the effect's verb and the count of an LMPOP or BLMPOP request."""
    is_blocking = keyword(args[0]) == b"BLMPOP"
    first = 3 if is_blocking else 2
    end = first + parse_at_least(args[first - 1], 1, "ERR numkeys should be greater than 0")
    if end >= len(args):
        raise syntax_error()
    check_key_count(end - first)
    verb, count, options = _verb_at(args[end], POP_AT), 1, args[end + 1 :]
    if len(options) >= 2 and keyword(options[0]) == b"COUNT":
        count = parse_at_least(options[1], 1, "ERR count should be greater than 0")
        options = options[2:]
    if options:
        raise syntax_error()
    if is_blocking:
        parse_timeout(args[1])
    return args[first:end], verb, count


def _mpop_in_slices(store: Evaluation, args: list[bytes]) -> LongCommand:
    keys, verb, count = _parse_mpop(args)
    key = yield from _first_list_in_slices(store, keys)
    if key is None:
        return NullArray()
    found = yield from _pop_in_slices(store, verb, key, min(count, store.lookup(key).count))
    return [key, found]


def _wait_to_mpop(args: list[bytes]) -> Wait:
    return for_element(args, _parse_mpop(args)[0], Deque, args[1])


@command(
    "LMPOP numkeys:int key [key ...] <LEFT|RIGHT> [COUNT count:int]",
    WRITE,
    "Pop elements from the first list that exists, and return its key and the elements",
    frees=True,
    splits=_mpop_in_slices,
    complexity=FOR_KEYS_AND_COUNT,
)
@command(
    "BLMPOP timeout:float numkeys:int key [key ...] <LEFT|RIGHT> [COUNT count:int]",
    WRITE,
    "Pop elements like LMPOP, waiting up to a timeout in seconds, or forever for 0",
    frees=True,
    blocks=_wait_to_mpop,
    splits=_mpop_in_slices,
    complexity=FOR_KEYS_AND_COUNT,
)
def lmpop(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    keys, verb, count = _parse_mpop(args)
    key = _first_list(store, keys)
    if key is None:
        return NullArray()
    count = min(count, store.lookup(key).count)
    return _mpop_in_slices(store, args) if count > ARGUMENTS_PER_SLICE else [key, _pop_slice(store, verb, key, count)]


# Moves


def _move(store: Evaluation, source: bytes, target: bytes, pop: str, push: str) -> bytes | None:
    list_ = list_of(store.lookup(source))
    if list_ is None:
        return None
    list_of(store.lookup(target))  # Safety: the target is checked before anything changes.
    store.limits.check(target, b"")
    # Safety: the push comes first. Popping first would delete a rotated list of one element, and its expiry time.
    store.apply((push, target, list_.item(0 if pop == "LPOP" else list_.count - 1)))
    return _pop_one(store, pop, source)


def _wait_to_move(args: list[bytes]) -> Wait:
    wait = for_element(args, args[1:2], Deque, args[-1])
    wait.destination = args[2]
    return wait


@command(
    "LMOVE source:key destination:key <LEFT|RIGHT> <LEFT|RIGHT>",
    WRITE,
    "Move an element from an end of one list to an end of another, and return it",
    grows=True,
)
@command(
    "BLMOVE source:key destination:key <LEFT|RIGHT> <LEFT|RIGHT> timeout:float",
    WRITE,
    "Move an element like LMOVE, waiting up to a timeout in seconds, or forever for 0",
    grows=True,
    blocks=_wait_to_move,
)
def lmove(store: Evaluation, args: list[bytes]) -> Reply:
    pop, push = _verb_at(args[3], POP_AT), _verb_at(args[4], PUSH_AT)
    if len(args) == 6:
        parse_timeout(args[5])
    return _move(store, args[1], args[2], pop, push)


@command(
    "RPOPLPUSH source:key destination:key",
    WRITE,
    "Move the last element of one list to the head of another, and return it",
    grows=True,
)
@command(
    "BRPOPLPUSH source:key destination:key timeout:float",
    WRITE,
    "Move an element like RPOPLPUSH, waiting up to a timeout in seconds, or forever for 0",
    grows=True,
    blocks=_wait_to_move,
)
def rpoplpush(store: Evaluation, args: list[bytes]) -> Reply:
    if len(args) == 4:
        parse_timeout(args[3])
    return _move(store, args[1], args[2], "RPOP", "LPUSH")
