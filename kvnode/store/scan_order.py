"""The order in which scans visit keys and elements. It is the same on every node and in every release.

A cursor may come back days later or at another node, so it must say by itself what has been returned. Each name
therefore has a *place*, the 48-bit BLAKE2b hash of its bytes, and a cursor holds the next place. Names that share a
place must be returned together. A cryptographic hash keeps clients from creating many of those.

The order is built by the first scan, and later scans update it for the names that were added or removed since.

With millions of keys, that would delay the first page by a minute. A scan of a large database therefore uses the
*grouped order*, whose places have a range of their own. It divides the keys into groups by their CRC-32, which is quick
to compute, and orders a group only when a scan reaches it. A scan stays in the order in which it began.
"""

from __future__ import annotations

from array import array
from binascii import crc32
from bisect import bisect_left, bisect_right
from collections.abc import Callable
from hashlib import blake2b
from itertools import islice
from typing import Any, Final

from kvnode.store.key_batches import CATCH_UP_MAX, count_within, take_last

PLACES: Final = 1 << 48
LEAF_NAMES_MAX: Final = 256
UPDATE_SLICE: Final = 2_000  # names, at 3 to 4 microseconds each
UPDATE_SLICE_BYTES: Final = 2 * 1024 * 1024
PENDING_BYTES: Final = 90
"""The memory that a removed name takes in addition to its bytes, until the order is updated."""

GROUPS: Final = 256
GROUP_SHIFT: Final = 6
GROUP_PLACES: Final = PLACES >> GROUP_SHIFT
"""Within its group, a name has the upper 42 bits of its place."""
GROUPED_START: Final = 1 << 50
GROUPED_END: Final = GROUPED_START + GROUPS * GROUP_PLACES
GROUPING_SLICE: Final = 20_000  # names, at 0.2 to 0.7 microseconds each

_crc32: Final[Any] = crc32
_new_hash: Final = blake2b(digest_size=6).copy  # Copying is twice as fast as constructing.


def place_of(name: bytes) -> int:
    hash_ = _new_hash()
    hash_.update(name)
    return int.from_bytes(hash_.digest(), "big")


def group_of(name: bytes) -> int:
    checksum: int = _crc32(name)
    return checksum & (GROUPS - 1)


class ScanOrder:
    """A table's names, sorted by place and split into leaves. `_starts` holds the first place of each leaf."""

    def __init__(self, dicts: list[dict[bytes, Any]], shift: int = 0) -> None:
        self._shift = shift  # the number of low bits that are dropped from each place
        self._unlisted = list(dicts)  # dicts whose names have yet to be added to `pending`
        self.pending: list[bytes] = []  # names that may have to be added or removed
        self.touched_bytes = 0
        self._left = -1  # the length of `pending` after the last slice, or -1 if that completed the order
        self._starts = [0]
        self._leaves: list[tuple[Any, list[bytes]]] = [(array("Q"), [])]

    def touch(self, name: bytes) -> int:
        """Note that a name was added or removed. Return the memory of such names that are pending.

        That counts as 0 while a scan is catching up, which would start over if the table dropped the order."""
        self.pending.append(name)
        self.touched_bytes += PENDING_BYTES + len(name)
        is_catching_up = self._left >= 0 and self.touched_bytes <= UPDATE_SLICE_BYTES
        return 0 if is_catching_up else self.touched_bytes

    def update_some(self, get: Callable[[bytes], Any]) -> bool:
        """Check a slice of the pending names against the table's `get`. Return whether more remain."""
        count = UPDATE_SLICE if self._left < 0 else UPDATE_SLICE + min(len(self.pending) - self._left, CATCH_UP_MAX)
        while self._unlisted and len(self.pending) < count:
            self.pending += self._unlisted.pop()
        for name in take_last(self.pending, count, UPDATE_SLICE_BYTES):
            self._update(name, get(name) is not None)
            self.touched_bytes = max(0, self.touched_bytes - PENDING_BYTES - len(name))
        self._left = len(self.pending) if self.pending or self._unlisted else -1
        return self._left >= 0

    def _update(self, name: bytes, exists: bool) -> None:
        place = place_of(name) >> self._shift
        number = bisect_right(self._starts, place) - 1
        places, names = self._leaves[number]
        index = bisect_left(places, place)
        while index < len(places) and places[index] == place and names[index] != name:
            index += 1
        if exists == (index < len(places) and places[index] == place):
            return
        if not exists:
            del places[index], names[index : index + 1]  # From Python 3.13 on, deleting one item never shrinks a list.
            if not self._merge(number):
                self._merge(number - 1)
            return
        places.insert(index, place)
        names.insert(index, name)
        if len(names) > LEAF_NAMES_MAX and (middle := bisect_left(places, places[len(names) // 2])):
            self._leaves[number : number + 1] = [(places[:middle], names[:middle]), (places[middle:], names[middle:])]
            self._starts.insert(number + 1, places[middle])

    def _merge(self, number: int) -> bool:
        """Join a leaf with the next one if either is empty or both are small. Return whether they were joined."""
        if number < 0 or number + 1 == len(self._leaves):
            return False
        left, right = self._leaves[number], self._leaves[number + 1]
        if left[1] and right[1] and len(left[1]) + len(right[1]) > LEAF_NAMES_MAX // 2:
            return False
        self._leaves[number] = left[0] + right[0], left[1] + right[1]
        del self._leaves[number + 1], self._starts[number + 1]
        return True

    def page(self, place: int, count: int, bytes_max: int) -> tuple[list[bytes], int]:
        """Return up to `count` names and `bytes_max` bytes from `place` on, and the place of the next page.

        A page exceeds those limits if that is needed to hold one name, or all names of its last place."""
        found: list[bytes] = []
        while count > 0 and place < PLACES:
            number = bisect_right(self._starts, place) - 1
            places, names = self._leaves[number]
            begin = bisect_left(places, place)
            part = names[begin : begin + count]
            fitting = count_within(part, bytes_max)
            if part and not fitting:
                if found:
                    break
                fitting = 1
            end = bisect_right(places, places[begin + fitting - 1]) if part else begin
            if end < len(names):
                place = places[end]
            else:
                place = self._starts[number + 1] if number + 1 < len(self._starts) else PLACES
            part = names[begin:end]
            found += part
            count -= len(part)
            bytes_max -= sum(map(len, part))
        return found, place

    def lists(self) -> list[list[bytes]]:
        """Return all lists of names, so that they can be freed incrementally."""
        return [self.pending, *(names for _, names in self._leaves)]


class GroupedOrder:
    """A database's keys in the grouped order. Each group is a `ScanOrder`.

    The names come from the database's `unmerged` keys and its sorted `index`. Unlike its dicts, these mostly have them
    in the order in which they lie in memory, which halves the time.

    Safety: The unmerged keys are read first, because one that leaves that list meanwhile enters the index."""

    def __init__(self, unmerged: list[bytes], index: Any) -> None:
        self._unmerged = unmerged
        self._unmerged_end = len(unmerged)  # The keys before this position have yet to be grouped.
        self._index = index
        self._index_start: bytes | None = b""  # So have the indexed keys from this one on.
        self._groups = [ScanOrder([], GROUP_SHIFT) for _ in range(GROUPS)]
        self._touched_bytes = 0  # of all groups
        self._is_catching_up = False

    @property
    def is_grouping(self) -> bool:
        """Whether it still needs the unmerged keys and the index."""
        return self._index_start is not None

    def touch(self, name: bytes) -> int:
        """See `ScanOrder.touch`."""
        self._groups[group_of(name)].touch(name)
        self._touched_bytes += PENDING_BYTES + len(name)
        return 0 if self._is_catching_up and self._touched_bytes <= UPDATE_SLICE_BYTES else self._touched_bytes

    def page(
        self, get: Callable[[bytes], Any], place: int, count: int, bytes_max: int
    ) -> tuple[list[bytes], int] | None:
        """Like `Table.page`. A page ends with its group at the latest, and PLACES follows the last group."""
        number, offset = divmod(place - GROUPED_START, GROUP_PLACES)
        self._is_catching_up = self._group_some(get) or self._update_some(self._groups[number], get)
        if self._is_catching_up:
            return None
        names, end = self._groups[number].page(offset, count, bytes_max)
        place += min(end, GROUP_PLACES) - offset
        return names, PLACES if place == GROUPED_END else place

    def _group_some(self, get: Callable[[bytes], Any]) -> bool:
        """Hand a slice of the names to their groups, and return whether more remain."""
        if self._index_start is None:
            return False
        end = self._unmerged_end = min(self._unmerged_end, len(self._unmerged))
        if end:
            names = take_last(self._unmerged[max(0, end - GROUPING_SLICE) : end], GROUPING_SLICE, UPDATE_SLICE_BYTES)
            self._unmerged_end -= len(names)
            self._group([name for name in names if get(name) is not None])
        elif names := list(islice(self._index.irange(self._index_start), GROUPING_SLICE)):
            self._index_start = self._group(names) + b"\0"
        else:
            self._index_start, self._unmerged = None, []
        return self._index_start is not None

    def _group(self, names: list[bytes]) -> bytes:
        """Group the leading names until they exceed UPDATE_SLICE_BYTES, and return the last of them."""
        groups, size, name = self._groups, 0, b""
        for name in names:
            groups[group_of(name)].pending.append(name)
            size += len(name)
            if size > UPDATE_SLICE_BYTES:
                break
        return name

    def _update_some(self, group: ScanOrder, get: Callable[[bytes], Any]) -> bool:
        before = group.touched_bytes
        has_more = group.update_some(get)
        self._touched_bytes -= before - group.touched_bytes
        return has_more

    def lists(self) -> list[list[bytes]]:
        return [names for group in self._groups for names in group.lists()]
