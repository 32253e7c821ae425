"""Sorted set commands, except ranges, pops and algebra. https://redis.io/docs/latest/commands/?group=sorted-set"""

from __future__ import annotations

from typing import Final

from kvnode.reply import CommandError, NullArray, Reply
from kvnode.store import events
from kvnode.store.commands.sorted_sets.scores import (
    QUICK_MEMBERS_MAX,
    format_score,
    list_in_slices,
    parse_score,
    score_reply,
    sorted_set,
)
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import OPTIONS_MAX, keyword, syntax_error
from kvnode.store.execution.elements import parse_random_count
from kvnode.store.execution.scanning import Page, is_one_page, scan_elements
from kvnode.store.execution.slicing import LIVE, LongCommand, run_read
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE, command
from kvnode.store.scan_order import PLACES
from kvnode.store.types.sorted_sets import (
    LISTPACK_MEMBERS_MAX,
    SORTED_SET,
    AnySortedSet,
    fields_of,
    logged_score,
    random_slices,
)
from kvnode.store.view import View

NX: Final = 1
XX: Final = 2
GT: Final = 4
LT: Final = 8
CH: Final = 16
INCR: Final = 32
FLAGS: Final = {b"NX": NX, b"XX": XX, b"GT": GT, b"LT": LT, b"CH": CH, b"INCR": INCR}


def _parse_flags(args: list[bytes], flags: int) -> tuple[int, int]:
    """Add the flags of a ZADD request to `flags`. Also return the position of the first score."""
    start = 2
    while start < len(args) and args[start].isalpha() and keyword(args[start]) in FLAGS:
        flags |= FLAGS[keyword(args[start])]
        start += 1
        if start > 2 + OPTIONS_MAX:
            raise syntax_error()
    if start == len(args) or (len(args) - start) % 2:
        raise syntax_error()
    if flags & NX and flags & XX:
        raise CommandError("ERR XX and NX options at the same time are not compatible")
    if (flags & NX and flags & (GT | LT)) or (flags & GT and flags & LT):
        raise CommandError("ERR GT, LT, and/or NX options at the same time are not compatible")
    if flags & INCR and len(args) - start > 2:
        raise CommandError("ERR INCR option supports a single increment-element pair")
    return flags, start


def _parse_scores(store: Evaluation, args: list[bytes], start: int, stop: int) -> list[float]:
    """Return the scores of the pairs in args[start:stop], and check the sizes of their members."""
    scores: list[float] = []
    for i in range(start, stop, 2):
        scores.append(parse_score(args[i]))
        store.limits.check(args[1], args[i + 1])
    return scores


def _may_replace(flags: int, old: float, new: float) -> bool:
    return not (flags & NX or (flags & GT and new <= old) or (flags & LT and new >= old))


def _add(store: Evaluation, args: list[bytes], flags: int) -> Reply:
    flags, start = _parse_flags(args, flags)
    if len(args) - start > 2:
        return _add_many(store, args, flags, start, _parse_scores(store, args, start, len(args)))
    key, member = args[1], args[start + 1]
    score = parse_score(args[start])
    store.limits.check(key, member)
    old = sorted_set(store, key).get(member)
    if old is None:
        is_allowed = is_changed = not flags & XX
    else:
        current: float = old
        if flags & INCR and not flags & NX:
            score += current
            if score != score:
                raise CommandError("ERR resulting score is not a number (NaN)")
        is_allowed = _may_replace(flags, current, score)
        is_changed = is_allowed and score != current
    if is_changed:
        is_plain = not flags & INCR and args[start].isdigit()  # Digits are logged as they are, which is faster.
        store.apply(("ZADD", key, args[start] if is_plain else logged_score(score), member))
        store.notify(events.SORTED_SET, b"zincr" if flags & INCR else b"zadd", key)
    if flags & INCR:
        return score_reply(score) if is_allowed else None
    return 1 if is_changed and (old is None or flags & CH) else 0


def _add_many(store: Evaluation, args: list[bytes], flags: int, start: int, scores: list[float]) -> int:
    """Add the members from position `start` on, one for each score. Return ZADD's reply."""
    zset = sorted_set(store, args[1]).for_lookups(len(scores))
    changed: dict[bytes, float] = {}
    count = 0
    for i, score in enumerate(scores):
        member = args[start + 2 * i + 1]
        old = changed[member] if member in changed else zset.get(member)
        if not flags & XX if old is None else score != old and _may_replace(flags, old, score):
            changed[member] = score
            count += 1 if old is None or flags & CH else 0
    store.apply_split("ZADD", args[1], fields_of([(score, member) for member, score in changed.items()]), 2)
    if changed:
        store.notify(events.SORTED_SET, b"zadd", args[1])
    return count


def add_in_slices(store: Evaluation, args: list[bytes]) -> LongCommand:
    flags, start = _parse_flags(args, 0)
    parts: list[tuple[int, list[float]]] = []
    for at in range(start, len(args), ARGUMENTS_PER_SLICE):  # All scores are checked before the first change.
        parts.append((at, _parse_scores(store, args, at, min(at + ARGUMENTS_PER_SLICE, len(args)))))
        yield
    count = 0
    for at, scores in parts:
        count += _add_many(store, args, flags, at, scores)
        yield
    return count


@command(
    "ZADD key [NX|XX] [GT|LT] [CH] [INCR] score:float member [score:float member ...]",
    "write grows fast (RW update)",
    "Add members to a sorted set or update their scores, and return how many were added",
    splits=add_in_slices,
    complexity="O(log(M)) for each member, with M members in the set",
)
def zadd(store: Evaluation, args: list[bytes]) -> Reply:
    return _add(store, args, 0)


@command(
    "ZINCRBY key increment:float member",
    "write grows fast",
    "Add a number to a member's score; a missing member counts as 0",
    complexity="O(log(M)) for M members in the set",
)
def zincrby(store: Evaluation, args: list[bytes]) -> Reply:
    return _add(store, args, INCR)


@command(
    "ZREM key member [member ...]",
    "write frees splits fast (RW delete)",
    "Remove members from a sorted set and return how many existed; an empty set is deleted",
    complexity="O(log(M)) for each member, with M members in the set",
)
def zrem(store: Evaluation, args: list[bytes]) -> Reply:
    zset = sorted_set(store, args[1]).for_lookups(len(args) - 2)
    found = [member for member in dict.fromkeys(args[2:]) if zset.get(member) is not None]
    store.apply_split("ZREM", args[1], found)
    if found:
        store.notify(events.SORTED_SET, b"zrem", args[1])
    return len(found)


@command("ZCARD key", "read fast (RO)", "Count the members of a sorted set")
def zcard(view: View, args: list[bytes]) -> Reply:
    return sorted_set(view, args[1]).count


@command("ZSCORE key member", "read fast", "Return a member's score, or null if it is missing")
def zscore(view: View, args: list[bytes]) -> Reply:
    score = sorted_set(view, args[1]).get(args[2])
    return None if score is None else score_reply(score)


@command(
    "ZMSCORE key member [member ...]",
    "read splits fast",
    "Return the scores of several members, with null for each missing one",
)
def zmscore(view: View, args: list[bytes]) -> Reply:
    zset = sorted_set(view, args[1]).for_lookups(len(args) - 2)
    scores = [zset.get(member) for member in args[2:]]
    return [None if score is None else score_reply(score) for score in scores]


@command(
    "ZRANK key member [WITHSCORE]",
    "read fast",
    "Return a member's position from the lowest score, or null if it is missing",
    complexity="O(log(M)) for M members in the set",
)
def zrank(view: View, args: list[bytes]) -> Reply:
    return _rank(view, args, False)


@command(
    "ZREVRANK key member [WITHSCORE]",
    "read fast",
    "Return a member's position from the highest score, or null if it is missing",
    complexity="O(log(M)) for M members in the set",
)
def zrevrank(view: View, args: list[bytes]) -> Reply:
    return _rank(view, args, True)


def _rank(view: View, args: list[bytes], is_reversed: bool) -> Reply:
    if len(args) > 4:
        raise CommandError(f"ERR wrong number of arguments for '{args[0].decode().lower()}' command")
    with_score = len(args) == 4
    if with_score and keyword(args[3]) != b"WITHSCORE":
        raise syntax_error()
    zset = sorted_set(view, args[1])
    rank = zset.rank_of(args[2])
    if rank < 0:
        return NullArray() if with_score else None
    if is_reversed:
        rank = zset.count - 1 - rank
    return [rank, score_reply(zset.get(args[2]))] if with_score else rank


@command(
    "ZRANDMEMBER key [count:int [WITHSCORES]]",
    "read",
    "Return random members of a sorted set; a negative count allows repeats",
    complexity="O(N*log(M)) for M members in the set and N in the reply",
)
def zrandmember(view: View, args: list[bytes]) -> Reply | LongCommand:
    if len(args) == 2:
        zset = sorted_set(view, args[1])
        return zset.at(view.keyspace.random.randrange(zset.count))[1] if zset.count else None
    count = parse_random_count(args, b"WITHSCORES")
    size = sorted_set(view, args[1]).count
    return run_read(view, args, _random_members, LIVE, is_short=max(-count, min(count, size)) <= QUICK_MEMBERS_MAX)


def _random_members(view: View, args: list[bytes]) -> LongCommand:
    slices = random_slices(sorted_set(view, args[1]), view.keyspace.random, int(args[2]))
    return (yield from list_in_slices(view, slices, len(args) == 4))


@command(
    "ZSCAN key cursor:int [MATCH pattern] [COUNT count:int]",
    "read",
    "Return a batch of members and scores, and the next cursor; a scan starts and ends at 0",
    complexity="O(N) for N members scanned (COUNT, default 10)",
)
def zscan(view: View, args: list[bytes]) -> Reply | LongCommand:
    return scan_elements(view, args, SORTED_SET.read, _read_page)


def _read_page(view: View, zset: AnySortedSet, place: int, count: int, bytes_max: int) -> Page | None:
    """As in Redis, a small set is returned in one page, ordered by score."""
    if is_one_page(zset):
        scores = {pair[1]: _scanned_score(zset, pair[0]) for pair in zset.between(0, zset.count)}
        return Page(list(scores), scores, zset.count, PLACES)
    page = zset.unpacked().page(place, count, bytes_max)
    if page is None:
        return None
    members, end = page
    scores = {member: _scanned_score(zset, zset.get(member)) for member in members}
    return Page(members, scores, len(members), end)


def _scanned_score(zset: AnySortedSet, score: float) -> bytes:
    """Redis's scan of a small set gives all digits of a large integer, such as a time in nanoseconds."""
    is_integer = zset.count <= LISTPACK_MEMBERS_MAX and 1e17 <= abs(score) <= 2.0**62
    return b"%d" % int(score) if is_integer else format_score(score)
