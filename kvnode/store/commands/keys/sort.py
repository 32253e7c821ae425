"""SORT and SORT_RO.

Safety: the keys that BY and GET name are not known in advance, so nothing has deleted the expired ones among them. A
command that meets such a key starts over as a long one. SORT then deletes the key itself, and SORT_RO waits until the
leader has deleted all expired keys (`lists_keys`). Hiding the key would let it return when time goes back.
"""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge
from itertools import islice
from typing import Any, Final

from kvnode.reply import CommandError, Reply
from kvnode.store.commands.sets.sets import dicts_of
from kvnode.store.commands.sorted_sets.scores import parse_score
from kvnode.store.evaluation import Evaluation
from kvnode.store.events import RECEIPTS
from kvnode.store.execution.arguments import keyword, parse_int64, syntax_error
from kvnode.store.execution.elements import is_quick_result, store_result
from kvnode.store.execution.slicing import SNAPSHOT, WORK_SLICE, LongCommand, Work, paced, run_read, run_write
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE, command
from kvnode.store.field_expiry import expire_named, value_of
from kvnode.store.types.hashes import HASH
from kvnode.store.types.lists import LIST
from kvnode.store.types.sets import SET
from kvnode.store.types.sorted_sets import SORTED_SET
from kvnode.store.view import View

NOT_A_NUMBER: Final = "ERR One or more scores can't be converted into double"
REPLY_ITEM_BYTES: Final = 8
"""What each item of the result counts for in addition to its bytes. This bounds a result that has only nulls."""
ELEMENT_WORK: Final = 3
LOOKUP_WORK: Final = 6
WORK_BYTES_SHIFT: Final = 9
"""Copying, hashing or comparing 512 bytes is one unit of work."""


class KeyPattern:
    """The argument of BY or GET: `#`, or `prefix*suffix` with an optional `->field`."""

    def __init__(self, text: bytes) -> None:
        self.is_element = text == b"#"
        self.prefix, star, rest = text.partition(b"*")
        self.names_keys = bool(star)
        suffix, _, self.field = rest.partition(b"->")
        self.suffix = suffix if self.field else rest
        self.work = LOOKUP_WORK + (len(text) >> WORK_BYTES_SHIFT)


class Options:
    """The parsed arguments of SORT or SORT_RO. `count` is negative if there is no limit."""

    def __init__(self, args: list[bytes]) -> None:
        if len(args) > ARGUMENTS_PER_SLICE:
            raise CommandError(f"ERR too many arguments for SORT ({len(args)}, the limit is {ARGUMENTS_PER_SLICE})")
        self.key = args[1]
        self.may_write = keyword(args[0]) == b"SORT"
        self.is_descending = self.is_alpha = self.keeps_order = False
        self.offset, self.count = 0, -1
        self.by: KeyPattern | None = None
        self.gets: list[KeyPattern] = []
        self.target: bytes | None = None
        for name, values in _each_option(args):
            if name in (b"ASC", b"DESC"):
                self.is_descending = name == b"DESC"
            elif name == b"ALPHA":
                self.is_alpha = True
            elif name == b"LIMIT" and len(values) == 2:
                self.offset, self.count = parse_int64(values[0]), parse_int64(values[1])
            elif name == b"BY" and values:
                self.by = KeyPattern(values[0])
                self.keeps_order |= not self.by.names_keys
            elif name == b"GET" and values:
                self.gets.append(KeyPattern(values[0]))
            elif name == b"STORE" and values and self.may_write:
                self.target = values[0]
            else:
                raise syntax_error()

    def window(self, length: int) -> tuple[int, int]:
        """Return the positions [start, stop) that LIMIT selects from this many elements."""
        start = min(max(0, self.offset), length)
        return start, length if self.count < 0 else min(start + self.count, length)


def _each_option(args: list[bytes]) -> Iterator[tuple[bytes, list[bytes]]]:
    """Yield each option with its values. The last option may have too few."""
    at = 2
    while at < min(len(args), ARGUMENTS_PER_SLICE):
        name = keyword(args[at])
        count = 2 if name == b"LIMIT" else 1 if name in (b"BY", b"GET", b"STORE") else 0
        yield name, args[at + 1 : at + 1 + count]
        at += 1 + count


def _target_keys(args: list[bytes]) -> list[bytes]:
    return [value for name, values in _each_option(args) if name == b"STORE" for value in values][-1:]


def reads_other_keys(args: list[bytes]) -> bool:
    """Whether a BY or GET pattern makes the request read keys that it does not name."""
    return any(name in (b"BY", b"GET") and b"*" in value for name, values in _each_option(args) for value in values)


class Sorter:
    """Computes the result of one request.

    `view` must not change between the steps. `size` is the number of bytes in the result."""

    def __init__(self, view: View, options: Options) -> None:
        self.size = 0
        self._view = view
        self._options = options
        self._store = view if options.may_write and isinstance(view, Evaluation) else None
        self._checks_expiry = view.keyspace.db.has_ttls
        self._copies: dict[bytes, bytes] = {}  # Many elements may name the same large string.

    def run(self) -> Work:
        options = self._options
        value = self._view.lookup(options.key)
        if type(value) not in LIST.classes + SORTED_SET.classes:
            length = SET.read(value).count
            if options.keeps_order:  # A set has no order to keep. Redis also sorts it, in scripts and for STORE.
                options.keeps_order, options.is_alpha, options.by = False, True, None
        else:
            length = value.count
        start, stop = options.window(length)
        if options.keeps_order and options.is_descending:
            elements = (yield from self._elements(length - stop, length - start))[::-1]
        elif options.keeps_order:
            elements = yield from self._elements(start, stop)
        else:
            elements = yield from self._sorted((yield from self._elements(0, length)), start, stop)
        return (yield from self._output(elements))

    def _elements(self, start: int, stop: int) -> Work:
        """Return the elements at positions [start, stop), or all members of a set in any order."""
        yield stop - start  # This ends an attempt to run at once before it has copied a large value.
        value = self._view.lookup(self._options.key)
        if type(value) in LIST.classes:
            return value.read(start, stop)
        members: list[bytes] = []
        if type(value) in SORTED_SET.classes:
            for scored in value.slices(start, stop):
                members += [member for _, member in scored]
                yield len(scored)
        else:
            for dict_ in dicts_of(self._view, self._options.key):
                members += dict_
                yield len(dict_)
        return members

    def _sorted(self, elements: list[bytes], start: int, stop: int) -> Work:
        """Sort short runs and merge them, because one large sort would block the node. This uses up `elements`."""
        is_descending = self._options.is_descending
        is_list = type(self._view.lookup(self._options.key)) in LIST.classes
        runs: list[list[tuple[Any, ...]]] = []
        try:
            for begin in range(0, len(elements), WORK_SLICE):
                run: list[tuple[Any, ...]] = []
                runs.append(run)
                for position, element in enumerate(elements[begin : begin + WORK_SLICE], begin):
                    if self._checks_expiry and self._is_first_expired(self._options.by, element):
                        yield WORK_SLICE
                    weight, work = self._weight(element)
                    if self._options.is_alpha and self._options.by is not None and is_list:
                        run.append((*weight, -position if is_descending else position, element))  # Ties keep order.
                    else:
                        run.append((*weight, element))
                    yield work
                run.sort(reverse=is_descending)
            ordered: list[bytes] = []
            for position, item in enumerate(islice(merge(*runs, reverse=is_descending), stop)):
                if position >= start:
                    ordered.append(item[-1])
                yield ELEMENT_WORK
            return ordered
        finally:
            if len(runs) > 1:
                self._view.keyspace.garbage += (elements, *runs)

    def _weight(self, element: bytes) -> tuple[tuple[Any, ...], int]:
        """Return what decides an element's order before its own bytes do, and the work to find that."""
        by = self._options.by
        text = element if by is None else self._find(by, element)
        work = ELEMENT_WORK + (0 if by is None else by.work) + ((len(element) + len(text or b"")) >> WORK_BYTES_SHIFT)
        if not self._options.is_alpha:
            return (parse_score(text.lstrip(), NOT_A_NUMBER) if text else 0.0,), work
        return () if by is None else (text is not None, text or b""), work

    def _output(self, elements: list[bytes]) -> Work:
        found: list[bytes | None] = []
        patterns = self._options.gets or [KeyPattern(b"#")]
        for element in elements:
            for pattern in patterns:
                if self._checks_expiry and self._is_first_expired(pattern, element):
                    yield WORK_SLICE
                item = self._find(pattern, element)
                found.append(item)
                self.size += len(item or b"")
                self._view.limits.check_reply_bytes(self.size + REPLY_ITEM_BYTES * len(found))
                yield 1 if pattern.is_element else pattern.work + (len(element) >> WORK_BYTES_SHIFT)
        return found

    def _is_first_expired(self, pattern: KeyPattern | None, element: bytes) -> bool:
        """Whether the pattern names the first key that may have expired. Yielding before it makes the command long."""
        if pattern is None or not pattern.names_keys:
            return False
        key = pattern.prefix + element + pattern.suffix
        times = self._view.expires_ms(key), self._view.keyspace.db.field_expiries.time_of(key)
        expires_ms = min(filter(None, times), default=0)
        # SORT_RO may run on a follower, whose time is not authoritative. Any key with a TTL may thus have expired.
        if not expires_ms or (self._store is not None and expires_ms > self._store.now_ms):
            return False
        self._checks_expiry = False
        return True

    def _find(self, pattern: KeyPattern, element: bytes) -> bytes | None:
        """Return the string or hash field that a pattern names. A key of another type counts as missing."""
        if not pattern.names_keys:
            return element if pattern.is_element else None
        key = pattern.prefix + element + pattern.suffix
        if key == RECEIPTS:  # Safety: They need an admin, and the gate cannot know which keys a pattern names.
            return None
        if self._store is not None:
            self._store.expire([key])
            expire_named(self._store, key, [pattern.field])
        value = self._view.lookup(key)
        if pattern.field:
            return value_of(self._view, HASH.read(value), pattern.field) if type(value) in HASH.classes else None
        if type(value) is bytearray:
            return self._copies.get(key) or self._copies.setdefault(key, bytes(value))
        return value if type(value) is bytes else None


def _sort(view: View, args: list[bytes]) -> LongCommand:
    options = Options(args)
    sorter = Sorter(view, options)
    found = yield from paced(sorter.run())
    if options.target is None or not isinstance(view, Evaluation):
        return found  # type: ignore[no-any-return]
    slices = ([item or b"" for item in found[at : at + WORK_SLICE]] for at in range(0, len(found), WORK_SLICE))
    is_quick = is_quick_result(len(found), sorter.size)
    return (yield from store_result(view, b"sortstore", "RPUSH", options.target, slices, is_quick))


OPTIONS: Final = "[BY pattern] [LIMIT offset:int count:int] [GET pattern ...] [ASC|DESC] [ALPHA]"
COMPLEXITY: Final = "O(N*log(N)) for N elements, or O(M) for M returned elements if BY prevents sorting"


@command(
    f"SORT key {OPTIONS} [STORE destination:key]",
    "write grows @set @sortedset @list @dangerous (RO access, OW update)",
    "Sort the elements of a list, set or sorted set, and return them or store them as a list",
    more_keys=_target_keys,
    complexity=COMPLEXITY,
)
def sort(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    return run_write(store, args, _sort)


@command(
    f"SORT_RO key {OPTIONS}",
    "read lists_keys @set @sortedset @list @dangerous",
    "Return the sorted elements of a list, set or sorted set",
    complexity=COMPLEXITY,
)
def sort_ro(view: View, args: list[bytes]) -> Reply | LongCommand:
    return run_read(view, args, _sort, SNAPSHOT)
