"""GEOSEARCH, GEOSEARCHSTORE and the older GEORADIUS commands, which find the members in a circle or a box."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge
from itertools import chain, islice
from operator import itemgetter
from struct import Struct
from typing import Final

from kvnode import versions
from kvnode.reply import CommandError, Reply, Rows
from kvnode.store.commands.sorted_sets.geo import POSITION_BYTES, parse_position, parse_unit, position_reply
from kvnode.store.commands.sorted_sets.geohash import Area, Matches, position_of
from kvnode.store.commands.sorted_sets.scores import QUICK_MEMBERS_MAX, parse_score, sorted_set
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import keyword, parse_int64, printable, syntax_error
from kvnode.store.execution.elements import QUICK_BYTES_MAX, store_result
from kvnode.store.execution.slicing import COPIES, LongCommand, LongList, run_read, run_write
from kvnode.store.execution.spec import command
from kvnode.store.types.sorted_sets import AnySortedSet, fields_of
from kvnode.store.view import View

ARGUMENTS_MAX: Final = 64
SEARCH_SLICE: Final = 1_000  # members
ANY_SLICE_MIN: Final = 50
DETAIL_BYTES: Final = {b"WITHDIST": 20, b"WITHHASH": 20, b"WITHCOORD": POSITION_BYTES}
"""What each option adds to a member in the reply."""

_COMMON: Final = {b"COUNT": 1} | dict.fromkeys((b"ANY", b"ASC", b"DESC", *DETAIL_BYTES), 0)
_STORES: Final = {b"STORE": 1, b"STOREDIST": 1}
_AREAS: Final = {b"FROMMEMBER": 1, b"FROMLONLAT": 2, b"BYRADIUS": 2, b"BYBOX": 3}
_OPTIONS: Final = {
    b"GEORADIUS": (6, _COMMON | _STORES),
    b"GEORADIUS_RO": (6, _COMMON),
    b"GEORADIUSBYMEMBER": (5, _COMMON | _STORES),
    b"GEORADIUSBYMEMBER_RO": (5, _COMMON),
    b"GEOSEARCH": (2, _COMMON | _AREAS),
    b"GEOSEARCHSTORE": (3, _COMMON | _AREAS | {b"STOREDIST": 0}),
}
"""Where each command's options start, and how many values each of them has."""
_EXCLUDES: Final = {
    b"FROMMEMBER": b"FROMLONLAT",
    b"FROMLONLAT": b"FROMMEMBER",
    b"BYRADIUS": b"BYBOX",
    b"BYBOX": b"BYRADIUS",
}

_DISTANCE_AND_SCORE: Final = Struct("dd")
_distance_of: Final = itemgetter(0)


def _each_option(args: list[bytes]) -> Iterator[tuple[bytes, list[bytes]]]:
    """Yield each option with its values. An invalid option has an empty name, and is the last."""
    at, counts = _OPTIONS[keyword(args[0])]
    while at < len(args):
        name = keyword(args[at])
        end = at + 1 + counts.get(name, 0)
        if name not in counts or end > min(len(args), ARGUMENTS_MAX):
            yield b"", []
            return
        yield name, args[at + 1 : end]
        at = end


def _target_keys(args: list[bytes]) -> list[bytes]:
    """Safety: Permissions are checked for this key, so it must be the one that `Search` stores to: the last."""
    return [values[0] for name, values in _each_option(args) if name in _STORES][-1:]


class Search:
    """A parsed request for the members in an area.

    As in Redis, a wrong type is reported first, and other errors from left to right."""

    def __init__(self, view: View, args: list[bytes]) -> None:
        name = keyword(args[0])
        self.target = args[1] if name == b"GEOSEARCHSTORE" else None
        self.key = args[1] if self.target is None else args[2]
        self.area = Area()
        self.given: set[bytes] = set()
        self.order = b""
        self.count = 0
        self.stores_distances = False
        zset = sorted_set(view, self.key)
        if name in (b"GEORADIUS", b"GEORADIUS_RO"):
            self._parse(zset, b"FROMLONLAT", args[2:4])
            self._parse(zset, b"BYRADIUS", args[4:6])
        elif name.startswith(b"GEORADIUSBYMEMBER"):
            self._parse(zset, b"FROMMEMBER", args[2:3])
            self._parse(zset, b"BYRADIUS", args[3:5] if zset.count else [b"0", b"M"])  # Redis ignores it without a key.
        for option, values in _each_option(args):
            self._parse(zset, option, values)
        self.detail_bytes = sum(DETAIL_BYTES.get(option, 0) for option in self.given)
        self._check(args[0])
        if self.count and not self.order and b"ANY" not in self.given:
            self.order = b"ASC"

    def _parse(self, zset: AnySortedSet, option: bytes, values: list[bytes]) -> None:
        if not option or _EXCLUDES.get(option) in self.given:
            raise syntax_error()
        self.given.add(option)
        if option in _AREAS:
            self._parse_area(zset, option, values)
        elif option in (b"ASC", b"DESC"):
            self.order = option
        elif option == b"COUNT":
            self.count = parse_int64(values[0])
            if self.count <= 0:
                raise CommandError("ERR COUNT must be > 0")
        elif option in _STORES:
            self.target = values[0] if values else self.target
            self.stores_distances = option == b"STOREDIST"

    def _parse_area(self, zset: AnySortedSet, option: bytes, values: list[bytes]) -> None:
        area = self.area
        if option == b"FROMLONLAT":
            area.longitude, area.latitude = parse_position(*values)
        elif option == b"FROMMEMBER":
            score = zset.get(values[0]) if zset.count else 0.0
            if score is None:
                raise CommandError("ERR could not decode requested zset member")
            area.longitude, area.latitude = position_of(score)
        elif option == b"BYRADIUS":
            area.half_width = area.half_height = parse_score(values[0], "ERR need numeric radius")
            if area.half_width < 0:
                raise CommandError("ERR radius cannot be negative")
            area.unit = parse_unit(values[1])
        else:
            width = parse_score(values[0], "ERR need numeric width")
            height = parse_score(values[1], "ERR need numeric height")
            if width < 0 or height < 0:
                raise CommandError("ERR height or width cannot be negative")
            area.half_width, area.half_height, area.is_box = width / 2, height / 2, True
            area.unit = parse_unit(values[2])

    def _check(self, name: bytes) -> None:
        if self.target is not None and self.detail_bytes:
            what = "GEOSEARCHSTORE" if keyword(name) == b"GEOSEARCHSTORE" else "STORE option in GEORADIUS"
            raise CommandError(f"ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        if self.given.isdisjoint((b"FROMMEMBER", b"FROMLONLAT")):
            raise CommandError(f"ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {printable(name)}")
        if self.given.isdisjoint((b"BYRADIUS", b"BYBOX")):
            raise CommandError(f"ERR exactly one of BYRADIUS and BYBOX can be specified for {printable(name)}")
        if b"ANY" in self.given and not self.count:
            raise CommandError("ERR the ANY argument requires COUNT argument")

    def collect(self, zset: AnySortedSet, runs: list[Matches]) -> Iterator[None]:
        """Add the matches to `runs`, in slices. Each run is sorted alone, because one large sort would block."""
        wanted = self.count if b"ANY" in self.given else zset.count
        step, examined = min(SEARCH_SLICE, max(ANY_SLICE_MIN, wanted)), 0
        for low, high in self.area.score_ranges():
            start, stop = zset.rank_of_score(float(low), False), zset.rank_of_score(float(high), False)
            for at in range(start, stop, step):
                scored = zset.between(at, min(at + step, stop))
                examined += len(scored)
                if examined > SEARCH_SLICE:
                    examined = len(scored)
                    yield
                if run := self.area.matches(scored)[:wanted]:
                    wanted -= len(run)
                    if self.order:
                        run.sort(key=_distance_of, reverse=self.order == b"DESC")
                    runs.append(run[: self.count or None])
                if not wanted:
                    return

    def results(self, runs: list[Matches]) -> Iterator[Matches]:
        """Yield the result in slices. Members at equal distances keep the order in which they were found."""
        matches = merge(*runs, key=_distance_of, reverse=self.order == b"DESC") if self.order else chain(*runs)
        limited = islice(matches, self.count or None)
        while part := list(islice(limited, SEARCH_SLICE)):
            yield part

    def row(self, member: bytes, details: bytes) -> Reply:
        distance, score = _DISTANCE_AND_SCORE.unpack(details)
        row: list[Reply] = [member]
        if b"WITHDIST" in self.given:
            row.append(b"%.4f" % (distance / self.area.unit))
        if b"WITHHASH" in self.given:
            row.append(int(score))
        if b"WITHCOORD" in self.given:
            row.append(position_reply(score))
        return row

    def fields(self, matches: Matches) -> list[bytes]:
        """Return the scores and members to store."""
        if self.stores_distances:
            return fields_of([(distance / self.area.unit, member) for distance, _, member in matches])
        return fields_of([match[1:] for match in matches])


def _search(view: View, args: list[bytes]) -> LongCommand:
    search = Search(view, args)
    runs: list[Matches] = []
    try:
        yield from search.collect(sorted_set(view, search.key), runs)
        if search.target is None or not isinstance(view, Evaluation):
            return (yield from _list(view, search, runs))
        is_few = sum(map(len, runs)) <= QUICK_MEMBERS_MAX
        is_quick = is_few and sum(len(member) for _, _, member in chain(*runs)) <= QUICK_BYTES_MAX
        event = b"geosearchstore" if keyword(args[0]) == b"GEOSEARCHSTORE" else b"georadiusstore"
        slices = map(search.fields, search.results(runs))
        return (yield from store_result(view, event, "ZADD", search.target, slices, is_quick, group=2))
    finally:
        if sum(map(len, runs)) > SEARCH_SLICE:
            view.keyspace.garbage += runs


def _list(view: View, search: Search, runs: list[Matches]) -> LongCommand:
    flat, size = LongList(view.keyspace.garbage), 0
    for matches in search.results(runs):
        if flat:
            yield
        part: list[Reply] = []
        for distance, score, member in matches:
            part.append(member)
            size += len(member) + search.detail_bytes
            if search.detail_bytes:
                part.append(_DISTANCE_AND_SCORE.pack(distance, score))
        view.limits.check_reply_bytes(size)
        flat.add(part)
    return Rows(flat, search.row) if search.detail_bytes else flat


POSITION: Final = "longitude:float latitude:float"
RADIUS: Final = "radius:float <M|KM|FT|MI>"
AREA: Final = (
    f"<FROMMEMBER member|FROMLONLAT {POSITION}> <BYRADIUS {RADIUS}|BYBOX width:float height:float <M|KM|FT|MI>>"
)
ORDER: Final = "[ASC|DESC] [COUNT count:int [ANY]]"
LISTING: Final = f"{ORDER} [WITHCOORD] [WITHDIST] [WITHHASH]"
STORE: Final = "[STORE destination:key|STOREDIST destination:key]"
COMPLEXITY: Final = "O(log(M)+N*log(N)) for M members in the set and N in or near the area"


@command(f"GEOSEARCH key {AREA} {LISTING}", "read", "List the members in a circle or a box", complexity=COMPLEXITY)
@command(
    f"GEORADIUS_RO key {POSITION} {RADIUS} {LISTING}",
    "read",
    "List the members within a distance of a position",
    complexity=COMPLEXITY,
)
@command(
    f"GEORADIUSBYMEMBER_RO key member {RADIUS} {LISTING}",
    "read",
    "List the members within a distance of a member",
    complexity=COMPLEXITY,
)
def geosearch(view: View, args: list[bytes]) -> Reply | LongCommand:
    return run_read(view, args, _search, COPIES, args[1:2])


@command(
    f"GEOSEARCHSTORE destination:key source:key {AREA} {ORDER} [STOREDIST]",
    "write grows (OW update, RO access)",
    "Store the members in a circle or a box under another key, and return their number",
    complexity=COMPLEXITY,
)
@command(
    f"GEORADIUS key {POSITION} {RADIUS} {LISTING} {STORE}",
    "write grows (RO access, OW update)",
    "List or store the members within a distance of a position",
    more_keys=_target_keys,
    complexity=COMPLEXITY,
)
@command(
    f"GEORADIUSBYMEMBER key member {RADIUS} {LISTING} {STORE}",
    "write grows (RO access, OW update)",
    "List or store the members within a distance of a member",
    more_keys=_target_keys,
    complexity=COMPLEXITY,
)
def geosearchstore(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    store.require_version(versions.GEO_AND_HYPERLOGLOG)
    return run_write(store, args, _search)
