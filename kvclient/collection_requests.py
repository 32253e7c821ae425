"""The client's commands for lists, sets, sorted sets and streams. Like those in requests.py, each becomes a method."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from kvclient.request_base import (
    Argument,
    Arguments,
    Request,
    as_flags,
    as_options,
    as_tuple,
    build,
    flatten,
    nothing,
    pairs,
    same,
    spread,
)

Score = float | str | bytes
"""A score, or the bound of a range of scores such as 1.5, "(1.5" (exclusive) or "-inf"."""
Entry = tuple[bytes, dict[bytes, bytes]]
"""The id and the fields of a stream entry."""


def _popped(reply: Any) -> Any:
    return None if reply is None else tuple(reply)


# --- lists ---


def lpush(key: Argument, *values: Argument) -> Request[int]:
    """Insert values at the head of a list, one after the other. Return the new length."""
    return build(int, "LPUSH", key, *values)


def rpush(key: Argument, *values: Argument) -> Request[int]:
    """Append values to a list. Return the new length."""
    return build(int, "RPUSH", key, *values)


def lpop(key: Argument) -> Request[bytes | None]:
    """Remove and return the first element of a list, or None if the key does not exist."""
    return build(same, "LPOP", key)


def rpop(key: Argument) -> Request[bytes | None]:
    """Remove and return the last element of a list, or None if the key does not exist."""
    return build(same, "RPOP", key)


def blpop(keys: Arguments, timeout: float | None = 0) -> Request[tuple[bytes, bytes] | None]:
    """Remove the first element of the first nonempty list among `keys`, waiting for one if all are empty.

    Return (key, element), or None after `timeout` seconds. A timeout of 0 or None waits indefinitely.
    """
    return build(_popped, "BLPOP", *as_tuple(keys), 0 if timeout is None else timeout)


def brpop(keys: Arguments, timeout: float | None = 0) -> Request[tuple[bytes, bytes] | None]:
    """Like `blpop`, but remove the last element."""
    return build(_popped, "BRPOP", *as_tuple(keys), 0 if timeout is None else timeout)


def lmove(source: Argument, destination: Argument, src: str = "LEFT", dest: str = "RIGHT") -> Request[bytes | None]:
    """Move an element from the `src` end of one list to the `dest` end of another. Return it, or None."""
    return build(same, "LMOVE", source, destination, src, dest)


def blmove(
    source: Argument, destination: Argument, timeout: float = 0, src: str = "LEFT", dest: str = "RIGHT"
) -> Request[bytes | None]:
    """Like `lmove`, but wait up to `timeout` seconds for an element. A timeout of 0 waits indefinitely."""
    return build(same, "BLMOVE", source, destination, src, dest, timeout)


def llen(key: Argument) -> Request[int]:
    """Return the length of a list, or 0 if the key does not exist."""
    return build(int, "LLEN", key)


def lindex(key: Argument, index: int) -> Request[bytes | None]:
    """Return the element of a list at `index`, or None. Negative indexes count from the end."""
    return build(same, "LINDEX", key, index)


def lrange(key: Argument, start: int = 0, end: int = -1) -> Request[list[bytes]]:
    """Return the elements of a list from `start` to `end`, inclusive. Negative indexes count from the end."""
    return build(list, "LRANGE", key, start, end)


def lrem(key: Argument, count: int, value: Argument) -> Request[int]:
    """Remove elements equal to `value` from a list, and return how many were removed.

    A positive `count` removes up to that many from the head, a negative one from the tail, and 0 removes all.
    """
    return build(int, "LREM", key, count, value)


def ltrim(key: Argument, start: int, end: int) -> Request[None]:
    """Keep only the elements of a list from `start` to `end`, inclusive."""
    return build(nothing, "LTRIM", key, start, end)


# --- sets ---


def sadd(key: Argument, *members: Argument) -> Request[int]:
    """Add members to a set and return how many are new."""
    return build(int, "SADD", key, *members)


def srem(key: Argument, *members: Argument) -> Request[int]:
    """Remove members from a set and return how many were removed."""
    return build(int, "SREM", key, *members)


def spop(key: Argument) -> Request[bytes | None]:
    """Remove and return a random member of a set, or None if the key does not exist."""
    return build(same, "SPOP", key)


def scard(key: Argument) -> Request[int]:
    """Return the number of members in a set, or 0 if the key does not exist."""
    return build(int, "SCARD", key)


def sismember(key: Argument, member: Argument) -> Request[bool]:
    """Return whether a set contains `member`."""
    return build(bool, "SISMEMBER", key, member)


def smembers(key: Argument) -> Request[set[bytes]]:
    """Return all members of a set. A missing key gives an empty set."""
    return build(set, "SMEMBERS", key)


def sinter(*keys: Arguments) -> Request[set[bytes]]:
    """Return the members that are in all of the sets."""
    return build(set, "SINTER", *spread(keys))


def sunion(*keys: Arguments) -> Request[set[bytes]]:
    """Return the members that are in any of the sets."""
    return build(set, "SUNION", *spread(keys))


def sdiff(*keys: Arguments) -> Request[set[bytes]]:
    """Return the members of the first set that are in none of the others."""
    return build(set, "SDIFF", *spread(keys))


# --- sorted sets ---


def _scored(reply: Any) -> list[tuple[bytes, float]]:
    return [(member, score) for member, score in reply]


def _members(withscores: bool) -> Callable[[Any], list[Any]]:
    return _scored if withscores else list


def zadd(
    key: Argument,
    mapping: Mapping[Any, Score],
    *,
    nx: bool = False,
    xx: bool = False,
    gt: bool = False,
    lt: bool = False,
    ch: bool = False,
) -> Request[int]:
    """Set the score of each member in `mapping`. Return how many members are new or, with `ch`, new or changed.

    `nx` only adds members, and `xx` only updates them. `gt` and `lt` update a score only if it rises or falls.
    """
    scored = (argument for member, score in mapping.items() for argument in (score, member))
    return build(int, "ZADD", key, *as_flags(nx=nx, xx=xx, gt=gt, lt=lt, ch=ch), *scored)


def zincrby(key: Argument, amount: float, member: Argument) -> Request[float]:
    """Add `amount` to a member's score and return the result. A missing member counts as 0."""
    return build(float, "ZINCRBY", key, amount, member)


def zrem(key: Argument, *members: Argument) -> Request[int]:
    """Remove members from a sorted set and return how many were removed."""
    return build(int, "ZREM", key, *members)


def zremrangebyscore(key: Argument, min: Score, max: Score) -> Request[int]:
    """Remove the members with scores from `min` to `max`, as in `zrangebyscore`. Return how many were removed."""
    return build(int, "ZREMRANGEBYSCORE", key, min, max)


def zcard(key: Argument) -> Request[int]:
    """Return the number of members in a sorted set, or 0 if the key does not exist."""
    return build(int, "ZCARD", key)


def zcount(key: Argument, min: Score, max: Score) -> Request[int]:
    """Return the number of members with scores from `min` to `max`, as in `zrangebyscore`."""
    return build(int, "ZCOUNT", key, min, max)


def zscore(key: Argument, member: Argument) -> Request[float | None]:
    """Return a member's score, or None if the member or key does not exist."""
    return build(same, "ZSCORE", key, member)


def zrank(key: Argument, member: Argument) -> Request[int | None]:
    """Return a member's rank, which is 0 for the lowest score, or None if the member or key does not exist."""
    return build(same, "ZRANK", key, member)


def zrange(
    key: Argument, start: int = 0, end: int = -1, *, desc: bool = False, withscores: bool = False
) -> Request[list[Any]]:
    """Return the members with ranks from `start` to `end`, inclusive. Negative ranks count from the end.

    With `desc`, rank 0 is the highest score. With `withscores`, return (member, score) pairs.
    """
    return build(_members(withscores), "ZRANGE", key, start, end, *as_flags(rev=desc, withscores=withscores))


def zrangebyscore(
    key: Argument, min: Score, max: Score, *, start: int = 0, num: int = -1, withscores: bool = False
) -> Request[list[Any]]:
    """Return the members with scores from `min` to `max`, inclusive. A bound such as "(5" is exclusive.

    Skip `start` members and return at most `num`, unless it is negative. With `withscores`, return (member, score)
    pairs.
    """
    options: list[Argument] = ["LIMIT", start, num, *as_flags(withscores=withscores)]
    return build(_members(withscores), "ZRANGEBYSCORE", key, min, max, *options)


def zpopmin(key: Argument, count: int = 1) -> Request[list[tuple[bytes, float]]]:
    """Remove up to `count` members with the lowest scores, and return them as (member, score) pairs."""
    return build(_scored, "ZPOPMIN", key, count)


def zpopmax(key: Argument, count: int = 1) -> Request[list[tuple[bytes, float]]]:
    """Remove up to `count` members with the highest scores, and return them as (member, score) pairs."""
    return build(_scored, "ZPOPMAX", key, count)


def bzpopmin(keys: Arguments, timeout: float | None = 0) -> Request[tuple[bytes, bytes, float] | None]:
    """Remove the lowest-scored member of the first nonempty sorted set among `keys`, waiting if all are empty.

    Return (key, member, score), or None after `timeout` seconds. A timeout of 0 or None waits indefinitely.
    """
    return build(_popped, "BZPOPMIN", *as_tuple(keys), 0 if timeout is None else timeout)


def bzpopmax(keys: Arguments, timeout: float | None = 0) -> Request[tuple[bytes, bytes, float] | None]:
    """Like `bzpopmin`, but remove the highest-scored member."""
    return build(_popped, "BZPOPMAX", *as_tuple(keys), 0 if timeout is None else timeout)


# --- streams ---


def _entries(reply: Any) -> list[Entry]:
    return [(id, dict(pairs(fields or ()))) for id, fields in reply or ()]


def _entries_by_key(reply: Any) -> dict[bytes, list[Entry]]:
    return {key: _entries(entries) for key, entries in (reply or {}).items()}


def xadd(
    key: Argument, fields: Mapping[Any, Argument], id: Argument = "*", *, maxlen: int | None = None
) -> Request[bytes]:
    """Append an entry to a stream and return its id. With `maxlen`, keep only that many of the newest entries."""
    return build(same, "XADD", key, *as_options(maxlen=maxlen), id, *flatten(fields))


def xlen(key: Argument) -> Request[int]:
    """Return the number of entries in a stream, or 0 if the key does not exist."""
    return build(int, "XLEN", key)


def xrange(key: Argument, min: Argument = "-", max: Argument = "+", count: int | None = None) -> Request[list[Entry]]:
    """Return up to `count` entries with ids from `min` to `max`, inclusive, as (id, fields) pairs."""
    return build(_entries, "XRANGE", key, min, max, *as_options(count=count))


def xrevrange(
    key: Argument, max: Argument = "+", min: Argument = "-", count: int | None = None
) -> Request[list[Entry]]:
    """Like `xrange`, but start with the newest entry."""
    return build(_entries, "XREVRANGE", key, max, min, *as_options(count=count))


def xdel(key: Argument, *ids: Argument) -> Request[int]:
    """Delete entries from a stream and return how many were deleted."""
    return build(int, "XDEL", key, *ids)


def xtrim(key: Argument, maxlen: int) -> Request[int]:
    """Keep only the newest `maxlen` entries of a stream. Return how many were deleted."""
    return build(int, "XTRIM", key, "MAXLEN", maxlen)


def xread(
    streams: Mapping[Any, Argument], count: int | None = None, block: int | None = None
) -> Request[dict[bytes, list[Entry]]]:
    """Return up to `count` entries per stream, by key. `streams` maps each key to the id after which to read.

    If there are no entries, wait up to `block` milliseconds, or indefinitely if it is 0, and then return an empty dict.
    The id "$" means the newest entry. A wait after "$" raises NotApplied if its connection is lost, because a retry
    would skip the entries added in between.
    """
    options = as_options(count=count, block=block)
    return build(_entries_by_key, "XREAD", *options, "STREAMS", *streams, *streams.values())


def xgroup_create(key: Argument, group: Argument, id: Argument = "$", *, mkstream: bool = False) -> Request[None]:
    """Create a consumer group that reads the entries after `id`. With `mkstream`, create the stream if needed."""
    return build(nothing, "XGROUP", "CREATE", key, group, id, *as_flags(mkstream=mkstream))


def xreadgroup(
    group: Argument,
    consumer: Argument,
    streams: Mapping[Any, Argument],
    count: int | None = None,
    block: int | None = None,
    *,
    noack: bool = False,
) -> Request[dict[bytes, list[Entry]]]:
    """Like `xread`, but read as a consumer of a group. Entries stay pending until `xack`, unless `noack` is set.

    The id ">" reads entries that the group has not delivered yet. Any other id reads this consumer's pending entries,
    for example after Unknown. A pending entry that was deleted has no fields.
    """
    options: list[Argument] = ["GROUP", group, consumer, *as_options(count=count, block=block, noack=bool(noack))]
    return build(_entries_by_key, "XREADGROUP", *options, "STREAMS", *streams, *streams.values())


def xack(key: Argument, group: Argument, *ids: Argument) -> Request[int]:
    """Acknowledge pending entries and return how many were pending."""
    return build(int, "XACK", key, group, *ids)


def xautoclaim(
    key: Argument,
    group: Argument,
    consumer: Argument,
    min_idle_time: int,
    start_id: Argument = "0-0",
    count: int | None = None,
) -> Request[tuple[bytes, list[Entry], list[bytes]]]:
    """Give `consumer` up to `count` pending entries that have been idle for `min_idle_time` milliseconds.

    Return the next `start_id`, which is b"0-0" at the end, the claimed entries, and the ids of deleted entries.
    """
    arguments: list[Argument] = [key, group, consumer, min_idle_time, start_id, *as_options(count=count)]
    return build(lambda reply: (reply[0], _entries(reply[1]), reply[2]), "XAUTOCLAIM", *arguments)
