"""Takes batches from lists of keys, bounded by count and by bytes, so that handling one takes a few milliseconds."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate
from typing import Final

CATCH_UP_MAX: Final = 10_000
"""A read that updates an order of keys adds up to this many to a slice, for those that changed during its pause."""


def count_within(keys: Sequence[bytes], bytes_max: int) -> int:
    """Return how many of the leading keys fit in `bytes_max` bytes."""
    if sum(map(len, keys)) <= bytes_max:  # the common case
        return len(keys)
    return bisect_right(list(accumulate(map(len, keys))), bytes_max)


def take_last(keys: list[bytes], count: int, bytes_max: int) -> list[bytes]:
    """Pop and return the last keys: at most `count` keys and `bytes_max` bytes, but at least one key."""
    taken = keys[-count:]
    taken = taken[-(count_within(taken[::-1], bytes_max) or 1) :]
    del keys[len(keys) - len(taken) :]
    return taken
