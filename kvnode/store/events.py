"""The classes and channels of keyspace notifications. Handlers report their events with `Evaluation.notify`.

Events cannot be derived from effects, because INCR is logged as SET and an expiry as DEL. The leader therefore logs
them as PUBLISH effects, which commit, roll back and reach subscribers like any other message.
"""

from __future__ import annotations

from typing import Final

SETTING: Final = b"notify-keyspace-events"

LETTERS: Final = b"g$lshzxetdnKE"
"""The letter of each bit, in Redis's order. `d` (modules) never has events."""
GENERIC: Final = 1 << 0
STRING: Final = 1 << 1
LIST: Final = 1 << 2
SET: Final = 1 << 3
HASH: Final = 1 << 4
SORTED_SET: Final = 1 << 5
EXPIRED: Final = 1 << 6
EVICTED: Final = 1 << 7
STREAM: Final = 1 << 8
NEW: Final = 1 << 10
BY_KEY: Final = 1 << 11
BY_EVENT: Final = 1 << 12
ALL: Final = NEW - 1
"""The classes that `A` stands for."""
DELETED_WHEN_EMPTY: Final = LIST | SET | HASH | SORTED_SET

CHANNEL_PREFIXES: Final = (b"__keyspace@", b"__keyevent@")
CHANNEL_KEY_BYTES_MAX: Final = 4 * 1024
"""A longer key has no channel of its own, because matching that against patterns could stall a node."""
BATCH_BYTES_MAX: Final = 32 * 1024 * 1024
"""The limit on the events in one record. By default, Redis disconnects a subscriber that is this far behind."""
DROPPED: Final = b"kvnode:events-dropped"
"""A message on this channel stands for events that did not fit. Each node then disconnects their subscribers."""
RECEIPTS: Final = b"kvnode:receipts"
"""This key is the nodes' own bookkeeping (commands/receipts.py), so it has no events."""


def parse_classes(text: bytes) -> int:
    """Return the bits of a value of SETTING. Unknown letters are ignored."""
    classes = ALL if b"A" in text else 0
    for bit, letter in enumerate(LETTERS):
        if letter in text:
            classes |= 1 << bit
    return classes


def format_classes(classes: int) -> bytes:
    if classes & ALL == ALL:
        return b"A" + format_classes(classes & ~ALL)
    return bytes([letter for bit, letter in enumerate(LETTERS) if classes >> bit & 1])
