"""Lowers the limits of the packed form, so that short collections have both forms."""

from kvnode.store.types.packed import SMALL, STAYS_PACKED


def packed_limits(count):
    """Return the object, attribute and value of each limit, to pack up to `count` elements. 0 packs nothing."""
    return (SMALL, "count", count), (STAYS_PACKED, "count", count + (count + 3) // 4)


def pack_up_to(monkeypatch, count):
    for limit in packed_limits(count):
        monkeypatch.setattr(*limit)
