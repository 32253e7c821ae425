"""The keys and entries that the operator selects."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from kvclient.migration.pieces import TEMPORARY_PATTERN, is_temporary
from kvclient.migration.servers.receipts import RECEIPTS
from kvnode.admin.history.narrow import Name as Name
from kvnode.store.glob import literals_of, matcher

EXAMPLES = 5
SEPARATOR = re.compile(rb"[:/._#|-]")
"""What stands between the parts of a key's name."""
DELETIONS_ONLY, EVICTED = "--deletions-only", "--evicted"
_TEMPORARY = TEMPORARY_PATTERN.strip(b"*")


def stem_of(key: bytes) -> bytes:
    """Return a key's name without its last part, which often is an id. After a colon, that is all the rest."""
    last = key.rfind(b":") + 1 or max((found.end() for found in SEPARATOR.finditer(key)), default=len(key))
    return key[:last]


@dataclass(slots=True)
class Tally:
    """A number of keys, with the first few as examples."""

    count: int = 0
    examples: list[Name] = field(default_factory=list)

    @classmethod
    def of(cls, names: list[Name]) -> Tally:
        return cls(len(names), names[:EXAMPLES])

    def add(self, db: int, keys: list[bytes]) -> None:
        self.count += len(keys)
        if keys:
            self.examples = sorted(self.examples + [(db, key) for key in keys[:EXAMPLES]])[:EXAMPLES]


class Scope:
    """The keys that --match and --db allow. They all start with `prefix`. `includes_cache` is --include-cache."""

    def __init__(self, pattern: bytes | None, db: int | None, *, includes_cache: bool = False) -> None:
        self.pattern, self.db, self.includes_cache = pattern, db, includes_cache
        self.prefix = literals_of(pattern or b"")[0]
        self.names_one_key = pattern is not None and not re.search(rb"[*?[]", re.sub(rb"(?s)\\.", b"", pattern))
        self._matches = None if pattern is None else matcher(pattern)

    def has(self, db: int, key: bytes) -> bool:
        # Safety: Old receipts would make the leader redeliver jobs, or displace those of the running ones.
        if self.db not in (None, db) or key == RECEIPTS or (_TEMPORARY in key and is_temporary(key)):
            return False
        return self._matches is None or bool(self._matches(key))


@dataclass(frozen=True, slots=True)
class Undone:
    """The entries to undo, as sorted ranges of seqs.

    With `deletions_only`, the application's routine is excepted. So is an entry that deletes no key, apart from the
    ids of deleted keys that it removes from a queue. With `evicted`, evictions are undone, and nothing else."""

    spans: tuple[range, ...]
    deletions_only: bool = False
    evicted: bool = False

    @classmethod
    def parse(cls, text: str, *, deletions_only: bool = False, evicted: bool = False) -> Undone | None:
        """Read text such as `42` or `42-50,61`."""
        spans = []
        for part in text.split(","):
            found = re.fullmatch(r"([1-9][0-9]{0,17})(?:-([0-9]{1,18}))?", part.strip())
            if not found or not (span := range(int(found[1]), int(found[2] or found[1]) + 1)):
                return None
            spans.append(span)
        return cls(tuple(sorted(spans, key=lambda span: span.start)), deletions_only, evicted)

    @property
    def first_seq(self) -> int:
        return self.spans[0].start

    @property
    def last_seq(self) -> int:
        return max(span[-1] for span in self.spans)

    @property
    def option(self) -> str:
        spans = ",".join(f"{span.start}-{span[-1]}" if len(span) > 1 else str(span.start) for span in self.spans)
        return " ".join(["--undo", spans, *[DELETIONS_ONLY] * self.deletions_only, *[EVICTED] * self.evicted])

    def including(self, seqs: Iterable[int]) -> Undone:
        spans: list[range] = []
        for span in sorted([*self.spans, *(range(seq, seq + 1) for seq in seqs)], key=lambda span: span.start):
            last = spans.pop() if spans and span.start <= spans[-1].stop else span
            spans.append(range(last.start, max(last.stop, span.stop)))
        return replace(self, spans=tuple(spans))

    def without(self, seqs: Iterable[int]) -> Undone:
        """Return the other entries. There may be none."""
        spans = [*self.spans]
        for seq in sorted(set(seqs)):
            halves = ((range(span.start, seq), range(seq + 1, span.stop)) if seq in span else (span,) for span in spans)
            spans = [half for each in halves for half in each if half]
        return replace(self, spans=tuple(spans))

    def has_flush(self, seq: int) -> bool:
        """Return whether the flush in this entry is undone."""
        return not self.evicted and seq in self

    def __contains__(self, seq: int) -> bool:
        return any(seq in span for span in self.spans)
