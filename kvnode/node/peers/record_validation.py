"""Validates records from a peer in their encoded form, before they are decoded.

Safety: a record with a valid checksum is rejected if this release cannot apply its contents. Once committed, it would
crash every node on every start. The checks also bound the memory needed for decoding.
"""

from __future__ import annotations

from typing import Final

from msgpack import packb

from kvnode.config.members import ConfigError, why_invalid_id
from kvnode.log.record import HEADER_BYTES, BadRecord, split, unframe
from kvnode.net.frames import FIXED_SIZES, FrameError, read_array_head, skip_binary
from kvnode.node.peers.contacts import logged_members
from kvnode.store.database import DATABASES
from kvnode.store.keyspace import DATABASE_EFFECTS, EFFECTS, MARKERS

RUN_BYTES_MAX: Final = 4 * 1024 * 1024
"""Limit on the total size of the records in one message. A single record may be larger."""
ENTRIES_MAX: Final = 4 * 1024 * 1024
"""Limit on the entries in one message, including the effects of each TX. A batch plus a request, both of the maximum
configurable size, have fewer."""
_TX: Final = b"\xa2TX"
_IN: Final = b"\xa2IN"
_MEMBERS: Final = b"\xa7MEMBERS"
_IN_DATABASE: Final = frozenset(map(packb, DATABASE_EFFECTS))
_TOP_LEVEL_ONLY: Final = frozenset(map(packb, MARKERS))
_FORMS: Final[dict[bytes, str]] = {packb(verb): each.form for verb, each in EFFECTS.items() if verb not in ("TX", "IN")}
"""The field types of each entry, by its msgpack-encoded verb. TX and IN are omitted because they contain effects."""
_REPEATED: Final[dict[bytes, int]] = {packb(verb): each.repeated for verb, each in EFFECTS.items() if each.repeated}
_OPTIONAL: Final[dict[bytes, int]] = {packb(verb): each.optional for verb, each in EFFECTS.items() if each.optional}
_NUMBERS: Final = frozenset([*range(0x80), 0xCC, 0xCD, 0xCE, 0xCF])
"""The possible first bytes of a non-negative msgpack integer."""


def find_damage(run: bytes) -> str | None:
    """Return a description of the corruption if a record is malformed and fails verification, or else None.

    Checksums are verified only for malformed records. Raises FrameError if a record has a valid checksum but contents
    that this release cannot apply."""
    walk = _Walk(run)
    try:
        walk.pass_records()
    except (FrameError, IndexError) as error:
        try:
            unframe(run, walk.record_at)
        except BadRecord as damage:
            return str(damage)
        text = f"cannot apply a record ({error}): the sender may be running a newer release"
        raise FrameError(text) from None
    return None


def _check_members(raw: bytes) -> None:
    """Raise FrameError unless the record consists of one valid MEMBERS entry."""
    try:
        (record,) = split(raw)
        membership = record.membership()
        if membership is None or membership.seq != record.last_seq:
            raise ValueError("it must be alone in its record and have that record's seq")
        logged_members(membership)  # This checks the addresses.
        if any(why_invalid_id(member) for member in membership.ids + membership.removed):
            raise ValueError("an id is malformed")
    except (BadRecord, ConfigError, ValueError) as error:
        raise FrameError(f"invalid MEMBERS entry: {error!s:.200}") from None


class _Walk:
    """Scans consecutive encoded records.

    Raises FrameError for unexpected content and IndexError if the data ends early. `record_at` is then the offset of
    the offending record."""

    def __init__(self, run: bytes) -> None:
        self._run = run
        self._at = self.record_at = 0
        self._entries = 0
        self._changes_members = False

    def pass_records(self) -> None:
        run = self._run
        size = len(run)
        while self.record_at < size:
            self._at = self.record_at + HEADER_BYTES  # The length in the header is verified later, with the checksum.
            self._pass_fields()
            if size > RUN_BYTES_MAX and self._at != size:
                raise FrameError("too many records in one message")
            if self._changes_members:
                self._changes_members = False
                _check_members(run[self.record_at : self._at])
            self.record_at = self._at

    def _pass_fields(self) -> None:
        run = self._run
        fields, at = read_array_head(run, self._at)
        for _number in range(5):
            at += FIXED_SIZES[run[at]]
        entries, self._at = read_array_head(run, at)
        self._pass_entries(entries, is_within=False)
        for _ in range(fields - 6):  # Skip the reserved field, the outcomes and any future fields.
            whole_size = FIXED_SIZES[run[self._at]]
            self._at = self._at + whole_size if whole_size else skip_binary(run, self._at)

    def _pass_entries(self, count: int, *, is_within: bool) -> None:
        """Skip `count` entries. `is_within` means that they are the effects of a TX."""
        self._entries += count
        if self._entries > ENTRIES_MAX:
            raise FrameError("too many entries in one message")
        run, at = self._run, self._at
        for _number in range(count):  # With a bare `_`, compiled code would allocate an object per iteration.
            # Fast path: nearly all entries are a SET, UPD or DEL with a short key and value.
            if run[at + 1] == 0xA3 and run[at + 5] == 0xC4:
                head, verb = run[at], run[at + 2]
                is_set = verb == 0x53 and run[at + 3] == 0x45 and run[at + 4] == 0x54
                if head == 0x93 and (is_set or (verb == 0x55 and run[at + 3] == 0x50 and run[at + 4] == 0x44)):
                    value_at = at + 7 + run[at + 6]
                    if run[value_at] == 0xC4:
                        at = value_at + 2 + run[value_at + 1]
                        continue
                elif head == 0x92 and verb == 0x44 and run[at + 3] == 0x45 and run[at + 4] == 0x4C:
                    at += 7 + run[at + 6]
                    continue
            self._at = at
            self._pass_entry(is_within=is_within)
            at = self._at
        self._at = at

    def _pass_entry(self, *, is_within: bool) -> None:
        run = self._run
        fields, verb_at = read_array_head(run, self._at)
        self._at = verb_at + FIXED_SIZES[run[verb_at]]
        verb = run[verb_at : self._at]
        if verb == _TX and fields == 2 and not is_within:
            effects, self._at = read_array_head(run, self._at)
            self._pass_entries(effects, is_within=True)
            return
        if verb == _IN and fields == 3:
            if not 0 < run[self._at] < DATABASES:  # A number below 128 is encoded as itself.
                raise FrameError("unsupported database number")
            fields, verb_at = read_array_head(run, self._at + 1)
            self._at = verb_at + FIXED_SIZES[run[verb_at]]
            verb = run[verb_at : self._at]
            if verb not in _IN_DATABASE:
                raise FrameError(f"unsupported entry {verb[1:]!r:.20} in a database")
        if fields >= 5 and verb == _MEMBERS:
            self._changes_members = True
        form = _FORMS.get(verb)
        more = fields - 1 - len(form or "")  # Extra fields are valid only as complete repeated groups.
        if more < 0 and more + _OPTIONAL.get(verb, 0) >= 0:
            more = 0
        if form is None or (is_within and verb in _TOP_LEVEL_ONLY) or more < 0 or more % _REPEATED.get(verb, fields):
            raise FrameError(f"unsupported entry {verb[1:]!r:.20} with {fields} fields")
        for number in range(fields - 1):
            if number < len(form) and form[number] == "n":
                if run[self._at] not in _NUMBERS:
                    raise FrameError(f"expected an integer in entry {verb[1:]!r:.20}")
                self._at += FIXED_SIZES[run[self._at]]
            else:
                self._at = skip_binary(run, self._at)
