"""Filter log entries by seq, time, term, verb, database and key.

A transaction matches a verb, database or key filter if one of its effects does. The same effect must match all three.
FLUSHALL matches every key, FLUSHDB every key of its database, and RENAME both of its keys. Messages and scripts belong
to no database. The verb DEL also matches EMPTY and RENAMED.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from kvnode.cli.inspect_log.entries import IN_DATABASE, SHOWN_AS_DEL, TRANSACTION, database_of, effects_of
from kvnode.log.record import Record
from kvnode.store.keyspace import DATABASE_EFFECTS, EFFECTS

FLUSH = b"FLUSH"


@dataclass(frozen=True, slots=True)
class Choice:
    """A filter for log entries. None or an empty set of verbs matches everything. Ranges are inclusive."""

    from_seq: int | None = None
    to_seq: int | None = None
    terms: tuple[int, int] | None = None
    verbs: frozenset[str] = frozenset()
    key: bytes | None = None
    from_ms: int | None = None
    to_ms: int | None = None
    db: int | None = None

    def positions(self, record: Record) -> range:
        """Return the positions of the record's entries that are within the seq range."""
        first = max(record.first_seq, self.from_seq or 0)
        last = record.last_seq if self.to_seq is None else min(record.last_seq, self.to_seq)
        return range(first - record.first_seq, last + 1 - record.first_seq)

    def matches(self, record: Record) -> Iterator[tuple[int, Sequence[Any]]]:
        """Yield (position, matching effects) for each entry that matches."""
        if self.terms is not None and not self.terms[0] <= record.term <= self.terms[1]:
            return
        # Timestamps may decrease, so a time range is checked for each record and never ends the search.
        if record.time_ms < (self.from_ms or 0) or (self.to_ms is not None and record.time_ms > self.to_ms):
            return
        # Keys are stored verbatim, so a search of the raw bytes can rule out the whole record.
        if self.key is not None and self.key not in record.raw and FLUSH not in record.raw:
            return
        for position in self.positions(record):
            effects = self.pick(record.entries[position])
            if effects is not None:
                yield position, effects

    def pick(self, entry: Any) -> Sequence[Any] | None:
        """Return the matching effects of an entry, or None. An entry other than TX is its own single effect."""
        inner = effects_of(entry)
        effects = (entry,) if inner is None else inner
        is_any_verb = not self.verbs or (inner is not None and TRANSACTION in self.verbs)
        if is_any_verb and self.key is None and self.db is None:
            return effects
        return [effect for effect in effects if self._holds(effect, is_any_verb)] or None

    def _holds(self, entry: Any, is_any_verb: bool) -> bool:
        number, effect = database_of(entry)
        # A valid checksum does not imply a well-formed entry.
        if not isinstance(effect, list | tuple) or not effect or not isinstance(effect[0], str):
            return False
        verb = effect[0]
        is_wanted = is_any_verb or verb in self.verbs or (verb in SHOWN_AS_DEL and "DEL" in self.verbs)
        if not (is_wanted or (number and IN_DATABASE in self.verbs)):
            return False
        if verb == "FLUSHALL" or (self.key is None and self.db is None):
            return True
        if self.db not in (None, number) or (verb in EFFECTS and verb not in DATABASE_EFFECTS):
            return False
        return self.key is None or verb == "FLUSHDB" or self.key in (effect[1:3] if verb == "RENAME" else effect[1:2])
