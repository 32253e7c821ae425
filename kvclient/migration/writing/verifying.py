"""--verify: compares every key of a source with a server, and finds the keys that only the server has."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress

from kvclient.migration.name_set import NameSet, name_set
from kvclient.migration.pieces import (
    HASH,
    Batch,
    Large,
    Outcome,
    Report,
    Uncopyable,
    all_fields_expire_by,
    is_temporary,
)
from kvclient.migration.reading.hash_digest import MARGIN_MS
from kvclient.migration.reading.server_source import ServerSource, for_each
from kvclient.migration.servers.checks import count_expired
from kvclient.migration.servers.receipts import without_denied_receipts
from kvclient.migration.writing.comparing import MISSING, Difference, compare_large, compare_small


class Verification:
    """One comparison of a source with a server.

    `is_reversed` says that the server is the source of the copy, as in an export to a file."""

    def __init__(self, other: ServerSource, report: Report, *, is_reversed: bool = False) -> None:
        self._other, self._report, self._is_reversed = other, report, is_reversed
        absent = [(Outcome.MISSING, "it is missing in the target"), (Outcome.EXTRA, "it is only in the target")]
        self._only_ours, self._only_theirs = reversed(absent) if is_reversed else absent

    def run(self, items: Iterable[Batch | Large], databases: Collection[int] | None) -> None:
        with name_set() as seen:
            for item in items:
                seen.add(self.compare(item), item.db)
            for db in self._other.sizes(self._report) if databases is None else databases:
                self._find_others(seen, db)

    def compare(self, item: Batch | Large) -> dict[bytes, int]:
        """Report each key's outcome, and return the keys with their expiry times."""
        item = without_denied_receipts(item, self._other.server, self._report)
        expiries = {row[0]: row[2] for row in item.keys} if isinstance(item, Batch) else {item.key: item.expires_ms}
        try:
            if isinstance(item, Batch):
                found = compare_small(self._other, item.db, item.keys)
            else:
                found = {item.key: difference} if (difference := compare_large(self._other, item)) else {}
        except Uncopyable as error:
            found = dict.fromkeys(expiries, Difference(Outcome.FAILED, str(error)))
        self._report.count(Outcome.EQUAL, len(expiries) - len(found))
        now_ms = self._other.server.now_ms()
        emptied = _emptied_hashes(item, found, now_ms + MARGIN_MS) if found else set()
        for key, (outcome, reason) in found.items():
            if key in emptied or (outcome is not Outcome.DIFFERENT and 0 <= expiries[key] <= now_ms):
                count_expired(self._other.server, self._report)
            elif outcome is Outcome.MISSING:
                self._report.problem(self._only_ours[1], item.db, key, self._only_ours[0])
            else:
                self._report.problem(reason, item.db, key, outcome)
        return expiries

    def _find_others(self, seen: NameSet, db: int) -> None:
        try:
            for keys in self._other.scan(db):
                for key in self._unexpired(db, [*seen.absent(self._other.exclusion.keep(keys), db)]):
                    if not (self._is_reversed and is_temporary(key)):  # A copy skips these in its source.
                        self._report.problem(self._only_theirs[1], db, key, self._only_theirs[0])
        except Uncopyable as error:
            self._report.problem(f"its keys cannot be listed, because {error}", db)

    def _unexpired(self, db: int, keys: list[bytes]) -> list[bytes]:
        """Redis lists a hash for a moment after its last field has expired."""
        server = self._other.server
        types = server.each(db, for_each(keys, b"TYPE"))
        hashes = [key for key, type in zip(keys, types, strict=True) if type in (HASH, b"none")]
        samples = dict(zip(hashes, server.each(db, for_each(hashes, b"HSCAN", b"0")), strict=True))
        return [key for key in keys if samples.get(key) != [b"0", []]]


def _emptied_hashes(item: Batch | Large, found: dict[bytes, Difference], time_ms: int) -> set[bytes]:
    """Return the hashes that are missing because all their fields have expired."""
    if isinstance(item, Batch):
        return {row[0] for row in item.keys if found.get(row[0]) is MISSING and all_fields_expire_by(row[3], time_ms)}
    with suppress(Uncopyable):
        is_missing = item.type == HASH and found[item.key] is MISSING
        if is_missing and all(all_fields_expire_by(piece, time_ms) for piece in item.pieces):
            return {item.key}
    return set()
