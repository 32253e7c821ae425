"""The geo commands that add and look up members. A geo key is a sorted set whose scores are geohashes."""

from __future__ import annotations

from typing import Final

from kvnode import versions
from kvnode.reply import CommandError, NullArray, Reply, Resp3Value, Rows
from kvnode.store.commands.sorted_sets.geohash import (
    LATITUDE_MAX,
    LONGITUDE_MAX,
    distance_between,
    position_of,
    score_of,
    text_of,
)
from kvnode.store.commands.sorted_sets.scores import parse_score, sorted_set
from kvnode.store.commands.sorted_sets.sorted_sets import add_in_slices, zadd
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import OPTIONS_MAX, keyword, syntax_error
from kvnode.store.execution.slicing import LongCommand, LongList, finish
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE, command
from kvnode.store.types.sorted_sets import logged_score
from kvnode.store.view import View

METERS: Final = {b"M": 1.0, b"KM": 1000.0, b"FT": 0.3048, b"MI": 1609.34}
POSITION_BYTES: Final = 60  # in a reply
ADD_SLICE: Final = 3 * 500  # arguments


def parse_position(longitude_text: bytes, latitude_text: bytes) -> tuple[float, float]:
    longitude, latitude = parse_score(longitude_text), parse_score(latitude_text)
    if abs(longitude) > LONGITUDE_MAX or abs(latitude) > LATITUDE_MAX:
        raise CommandError(f"ERR invalid longitude,latitude pair {longitude:f},{latitude:f}")
    return longitude, latitude


def parse_unit(text: bytes) -> float:
    meters = METERS.get(keyword(text))
    if meters is None:
        raise CommandError("ERR unsupported unit provided. please use M, KM, FT, MI")
    return meters


def position_reply(score: float) -> Reply:
    texts = [(b"%.17f" % angle).rstrip(b"0").rstrip(b".") for angle in position_of(score)]
    return [Resp3Value(b",%b\r\n" % text, text) for text in texts]


def _first_position(args: list[bytes]) -> int:
    """Check the options of a GEOADD request, and return where they end."""
    flags: list[bytes] = []
    for arg in args[2 : 3 + OPTIONS_MAX]:
        if keyword(arg) not in (b"NX", b"XX", b"CH"):
            break
        flags.append(keyword(arg))
    if (len(args) - 2 - len(flags)) % 3 or (b"NX" in flags and b"XX" in flags) or len(flags) > OPTIONS_MAX:
        raise syntax_error()
    return 2 + len(flags)


def _scored(triples: list[bytes]) -> list[bytes]:
    """Convert longitudes, latitudes and members to the scores and members of ZADD."""
    pairs: list[bytes] = []
    for at in range(0, len(triples), 3):
        pairs += b"%d" % score_of(*parse_position(triples[at], triples[at + 1])), triples[at + 2]
    return pairs


def _add_in_slices(store: Evaluation, args: list[bytes]) -> LongCommand:
    store.require_version(versions.GEO_AND_HYPERLOGLOG)
    start = _first_position(args)
    request = args[:start]
    for at in range(start, len(args), ADD_SLICE):
        request += _scored(args[at : at + ADD_SLICE])
        yield
    return (yield from add_in_slices(store, request))


@command(
    "GEOADD key [NX|XX] [CH] longitude:float latitude:float member [longitude:float latitude:float member ...]",
    "write grows (RW update)",
    "Add members with their positions to a sorted set or move them, and return how many were added",
    splits=_add_in_slices,
    complexity="O(log(M)) for each member, with M members in the set",
)
def geoadd(store: Evaluation, args: list[bytes]) -> Reply:
    store.require_version(versions.GEO_AND_HYPERLOGLOG)
    start = _first_position(args)
    return zadd(store, args[:start] + _scored(args[start:]))


@command(
    "GEODIST key member1 member2 [M|KM|FT|MI]",
    "read",
    "Return the distance between two members, in meters by default, or null if one is missing",
)
def geodist(view: View, args: list[bytes]) -> Reply:
    if len(args) > 5:
        raise syntax_error()
    unit = parse_unit(args[4]) if len(args) == 5 else 1.0
    zset = sorted_set(view, args[1])
    first, second = zset.get(args[2]), zset.get(args[3])
    if first is None or second is None:
        return None
    return b"%.4f" % (distance_between(*position_of(first), *position_of(second)) / unit)


@command(
    "GEOHASH key [member [member ...]]",
    "read splits",
    "Return the geohash strings of members, with null for each missing one",
)
def geohash(view: View, args: list[bytes]) -> Reply:
    return [None if score is None else text_of(score) for score in map(sorted_set(view, args[1]).get, args[2:])]


def _positions(view: View, args: list[bytes]) -> LongCommand:
    sorted_set(view, args[1])  # The type is checked even without members.
    view.limits.check_reply_bytes(POSITION_BYTES * (len(args) - 2))
    flat = LongList(view.keyspace.garbage)
    for at in range(2, len(args), ARGUMENTS_PER_SLICE):
        zset = sorted_set(view, args[1])
        part: list[Reply] = []
        for member in args[at : at + ARGUMENTS_PER_SLICE]:
            score = zset.get(member)
            part += member, b"" if score is None else logged_score(score)
        flat.add(part)
        yield
    return Rows(flat, lambda _, score: position_reply(float(score)) if score else NullArray())


@command(
    "GEOPOS key [member [member ...]]",
    "read",
    "Return the longitudes and latitudes of members, with null for each missing one",
    splits=_positions,
)
def geopos(view: View, args: list[bytes]) -> Reply:
    return finish(_positions(view, args))
