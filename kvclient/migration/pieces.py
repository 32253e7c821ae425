"""The data that flows from a source to a target, and how both report problems.

A source yields small keys in batches, and each large value as a sequence of pieces. A piece has the same form as a
whole value of its type, and holds the next part of it:

    string   bytes
    list     [element, …]
    set      [member, …]
    hash     [field, value, …]      It may also carry expiry times; see `with_field_expiry`.
    zset     [member, score, …]     A score is text that `float` accepts, such as b"0.1" or b"-inf".
    stream   Group, Entries or StreamEnd

The pieces of a stream are one Group for each consumer group, then any number of Entries, then one StreamEnd. Its whole
value is the list of those pieces. Stream IDs are text, such as b"1700000000000-0".

As with SCAN, a source may yield a key twice, and a member of a large set, hash or sorted set twice.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from hashlib import sha256
from threading import Lock
from typing import Any, NamedTuple, Protocol

from kvclient.errors import KVError

STRING, LIST, SET, HASH, ZSET, STREAM = TYPES = (b"string", b"list", b"set", b"hash", b"zset", b"stream")
NO_EXPIRY = -1
PIECE_BYTES, PIECE_ELEMENTS = 1024 * 1024, 1000
"""A value beyond either size should be a Large. A piece should stay within both, unless it has a single element."""
STREAM_WEIGHT_MAX = 5000
"""A stream of a greater `weight` should be a Large."""
BATCH_BYTES, BATCH_KEYS = 4 * 1024 * 1024, 5000
"""The size at which a source should end a batch."""

Small = tuple[bytes, bytes, int, Any]
"""A key, its type, its expiry time in Unix milliseconds or NO_EXPIRY, and its whole value."""

Libraries = dict[str, bytes]
"""The code of each function library, by its name."""


class Batch(NamedTuple):
    """Small keys of one database. They may have different types."""

    db: int
    keys: list[Small]


class Large(NamedTuple):
    """A key whose value comes in pieces.

    The consumer may stop reading `pieces` early, and must not read them after it has asked the source for its next
    item. Reading them raises Uncopyable if the rest of the value is unavailable.

    `length` is what STRLEN, LLEN, SCARD, HLEN, ZCARD or XLEN returns, or None if the source does not know it.
    A hash can have fewer fields than that, or none, because HLEN counts fields that expire before they are read.
    """

    db: int
    key: bytes
    type: bytes
    expires_ms: int
    pieces: Iterator[Any]
    length: int | None = None


class _ExpiringFields(list[bytes]):
    """A piece of a hash in which some fields expire. A slice or copy of it is a plain list, without the times."""

    times: dict[bytes, int]

    def __eq__(self, other: object) -> bool:
        return self.times == field_expiry(other) and super().__eq__(other)

    def __ne__(self, other: object) -> bool:
        return not self == other


def with_field_expiry(flat: list[bytes], times: Mapping[bytes, int]) -> list[bytes]:
    """Return a piece of a hash that carries the expiry times, in Unix milliseconds, of its fields in `times`."""
    if not times or not (own := {field: times[field] for field in flat[::2] if field in times}):
        return flat
    piece = _ExpiringFields(flat)
    piece.times = own
    return piece


def field_expiry(piece: object) -> dict[bytes, int]:
    """Return the expiry times that a piece of any type carries."""
    return piece.times if isinstance(piece, _ExpiringFields) else {}


def all_fields_expire_by(piece: object, time_ms: int) -> bool:
    is_whole = isinstance(piece, _ExpiringFields) and 2 * len(piece.times) == len(piece)
    return is_whole and max(field_expiry(piece).values()) <= time_ms


class Group(NamedTuple):
    """A consumer group with the names of all its consumers. `entries_read` is None if the server does not know it."""

    name: bytes
    last_delivered_id: bytes
    entries_read: int | None
    consumers: list[bytes]


class Pending(NamedTuple):
    """An entry that was delivered to a consumer and is not acknowledged. The stream may no longer hold the entry."""

    id: bytes
    group: bytes
    consumer: bytes
    delivered_ms: int
    deliveries: int


class Entries(NamedTuple):
    """All that a stream holds in one range of IDs. Every ID in it is greater than every ID in the previous Entries.

    `entries` are pairs of an ID and [field, value, …], in ID order. `pending` is in ID order within each group. The two
    travel together because a server can only mark an entry as pending while that entry exists.
    """

    entries: list[tuple[bytes, list[bytes]]]
    pending: list[Pending]


class StreamEnd(NamedTuple):
    """A stream's counters, as XINFO STREAM names them."""

    last_generated_id: bytes
    entries_added: int
    max_deleted_entry_id: bytes


def size_of(elements: list[bytes]) -> int:
    return sum(map(len, elements))


def weight(type: bytes, value: Any) -> int:
    """Estimate the work of writing a whole collection, as a number of short command arguments."""
    if type != STREAM:
        return 8 + len(value) + size_of(value) // 200 + 8 * len(field_expiry(value))
    total = 20
    for piece in value:
        if isinstance(piece, Group):
            total += 12 + 5 * len(piece.consumers)
        elif isinstance(piece, Entries):
            total += 12 * len(piece.pending) + sum(weight(LIST, flat) for _, flat in piece.entries)
    return total


def id_order(id: bytes) -> tuple[int, int]:
    """The sort key of a stream ID."""
    time_ms, _, sequence = id.partition(b"-")
    return int(time_ms), int(sequence)


TEMPORARY_PATTERN, STEP_SUFFIX = b"*:kvclient-partial-*", b":step"
_TEMPORARY = re.compile(rb"((.*):kvclient-partial-[0-9a-f]{16})(?::step)?", re.DOTALL)
_PREFIX_BYTES = 200


def temporary_name(key: bytes) -> bytes:
    """Return the name under which a Large is built. It starts like the key, so that an ACL prefix covers both."""
    return b"%b:kvclient-partial-%b" % (key[:_PREFIX_BYTES], sha256(key).hexdigest()[:16].encode())


STANDBY_MARKER = temporary_name(b"export")
"""Database 0 of a standby has this key until it is finished; see standby/standby.py."""


def is_temporary(key: bytes) -> bool:
    """Safety: such keys are skipped and deleted, so the digest must match too, unless the key was cut short."""
    found = _TEMPORARY.fullmatch(key)
    return found is not None and (len(found[2]) == _PREFIX_BYTES or temporary_name(found[2]) == found[1])


class MigrationError(KVError):
    """The run cannot continue. The command prints the text and exits with 1."""


class Uncopyable(Exception):
    """One key cannot be copied, for the reason in the message. Whoever reads the pieces reports it and continues."""


class Outcome(Enum):
    """What happened to a key. The values are the field names in the JSON summary."""

    COPIED = "copied"
    ALREADY_COPIED = "already_copied"
    EXPIRED = "expired"
    CONFLICT = "conflicts"
    FAILED = "failed"
    EQUAL = "equal"
    DIFFERENT = "different"
    MISSING = "missing"
    EXTRA = "only_in_target"


@dataclass(frozen=True, slots=True)
class Problem:
    """Something that makes the exit code 1. `db` and `key` are None if it does not concern one key."""

    outcome: Outcome
    reason: str
    db: int | None = None
    key: bytes | None = None


class Report:
    """Counts outcomes, and passes problems and warnings on at once. `show` escapes the text that it prints."""

    def __init__(self, show: Callable[[Problem | str], None]) -> None:
        self.counts: Counter[Outcome] = Counter()
        self.libraries = 0
        """The function libraries that were copied or are equal. The others are in `counts`."""
        self.has_problems = False
        self.lacks_input = False
        self.unchecked: set[str] = set()
        self._show = show
        self._warnings: set[str] = set()
        self._lock = Lock()  # The source is read in another thread.

    def count(self, outcome: Outcome, keys: int = 1) -> None:
        """Count keys that need no message. A target counts the keys that it has written as COPIED."""
        with self._lock:
            self.counts[outcome] += keys

    def problem(
        self, reason: str, db: int | None = None, key: bytes | None = None, outcome: Outcome = Outcome.FAILED
    ) -> None:
        """Name and count something that was not copied, or that differs. The run continues."""
        self.count(outcome)
        self.has_problems = True
        self._show(Problem(outcome, reason, db, key))

    def incomplete(self, reason: str) -> None:
        """Report that an unknown number of keys is missing from the input."""
        self.has_problems = self.lacks_input = True
        self._show(Problem(Outcome.FAILED, reason))

    def cannot_check(self, name: str, question: str) -> None:
        """Report once that a check could not run. The run continues, and the summary lists `name`."""
        self.has_problems = True
        if name not in self.unchecked:
            self.unchecked.add(name)
            self._show(Problem(Outcome.FAILED, f"cannot check {question}"))

    def warn(self, text: str) -> None:
        """Tell the user something once. The exit code is unaffected."""
        if text not in self._warnings:
            self._warnings.add(text)
            self._show(text)


class Source(Protocol):
    """A server or file to read. Its methods raise MigrationError if they cannot continue."""

    def count(self, databases: Collection[int] | None) -> int | None:
        """Return about how many keys `read` will yield, for the progress bar, or None if that is unknown."""

    def read(self, databases: Collection[int] | None, report: Report) -> Iterator[Batch | Large]:
        """Yield the keys of the given databases, or of all. --verify calls this a second time, except for a pipe."""

    def libraries(self, report: Report) -> Libraries | None:
        """Return the function libraries, or None after reporting why they are unknown. Call this after `read`."""


class Target(Protocol):
    """A server or file to write. Its methods raise MigrationError if they cannot continue."""

    def write(self, item: Batch | Large, report: Report) -> None:
        """Write the keys and report the outcome of each, at the latest in `finish`."""

    def write_libraries(self, libraries: Libraries, report: Report) -> None:
        """Write the function libraries and report the outcome of each."""

    def finish(self, report: Report) -> None:
        """Make all writes durable. This is not called if the run fails or is interrupted."""
