"""Records that another member sends, gone through as they stand, before they are unpacked.

Safety: None may come in that verifies and holds what this version cannot apply: once committed it would end every node,
at each start anew. This also bounds the memory that unpacking takes.
"""

from __future__ import annotations

from typing import Final

from msgpack import packb

from kvnode.log.record import HEADER_BYTES, BadRecord, unframe
from kvnode.net.frames import WHOLE_SIZES, FrameError, read_array_head, skip_binary
from kvnode.store.keyspace import EFFECTS, MARKERS

RUN_BYTES_MAX: Final = 4 * 1024 * 1024
"""Of several records in one message; one alone may be longer."""
ENTRIES_MAX: Final = 4 * 1024 * 1024
"""In one message, effects of a TX included: a batch and a request, each as large as can be configured, have fewer."""
_TX: Final = b"\xa2TX"
_ALONE: Final = frozenset(map(packb, MARKERS))
_FORMS: Final[dict[bytes, str]] = {packb(verb): effect.form for verb, effect in EFFECTS.items() if verb != "TX"}
"""By the verb as msgpack writes it. A TX has effects instead."""
_REPEATED: Final[dict[bytes, int]] = {packb(verb): each.repeated for verb, each in EFFECTS.items() if each.repeated}
_NUMBERS: Final = frozenset([*range(0x80), 0xCC, 0xCD, 0xCE, 0xCF])
"""How msgpack begins one that is not negative."""


def find_damage(run: bytes) -> str | None:
    """What is wrong with records that do not verify, if it shows here. Raises FrameError for one that does verify, and
    holds what this version cannot apply."""
    walk = _Walk(run)
    try:
        walk.pass_records()
    except (FrameError, IndexError) as error:
        try:
            unframe(run, walk.record_at)
        except BadRecord as damage:
            return str(damage)
        text = f"a record that this version can not apply ({error}): does the sender run a newer one?"
        raise FrameError(text) from None
    return None


class _Walk:
    """Goes through a run of records. Raises FrameError for what does not belong there, IndexError where it ends too
    early; `record_at` then says where that record begins."""

    def __init__(self, run: bytes) -> None:
        self._run = run
        self._at = self.record_at = 0
        self._entries = 0

    def pass_records(self) -> None:
        run = self._run
        size = len(run)
        while self.record_at < size:
            self._at = self.record_at + HEADER_BYTES  # its length is verified with the record
            self._pass_fields()
            if size > RUN_BYTES_MAX and self._at != size:
                raise FrameError("more records than members send at once")
            self.record_at = self._at

    def _pass_fields(self) -> None:
        run = self._run
        fields, at = read_array_head(run, self._at)
        for _number in range(5):
            at += WHOLE_SIZES[run[at]]
        entries, self._at = read_array_head(run, at)
        self._pass_entries(entries, is_within=False)
        for _ in range(fields - 6):  # origins, of which no version writes any yet, and what a later one may add
            whole_size = WHOLE_SIZES[run[self._at]]
            self._at = self._at + whole_size if whole_size else skip_binary(run, self._at)

    def _pass_entries(self, count: int, *, is_within: bool) -> None:
        """`is_within`: these are the effects of a TX."""
        self._entries += count
        if self._entries > ENTRIES_MAX:
            raise FrameError("more entries than members send at once")
        run, at = self._run, self._at
        for _number in range(count):  # of a mere `_` compiled code makes an object each time
            # Nearly all are a SET, a UPD or a DEL of a short key, and a short value.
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
        self._at = verb_at + WHOLE_SIZES[run[verb_at]]
        verb = run[verb_at : self._at]
        if verb == _TX and fields == 2 and not is_within:
            effects, self._at = read_array_head(run, self._at)
            self._pass_entries(effects, is_within=True)
            return
        form = _FORMS.get(verb)
        more = fields - 1 - len(form or "")  # they come in groups, or there are none
        if form is None or (is_within and verb in _ALONE) or more < 0 or more % _REPEATED.get(verb, fields):
            raise FrameError(f"an entry {verb[1:]!r:.20} of {fields} fields")
        for number in range(fields - 1):
            if number < len(form) and form[number] == "n":
                if run[self._at] not in _NUMBERS:
                    raise FrameError(f"an entry {verb[1:]!r:.20} without its number")
                self._at += WHOLE_SIZES[run[self._at]]
            else:
                self._at = skip_binary(run, self._at)
