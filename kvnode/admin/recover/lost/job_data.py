"""Recognizes the queues whose jobs' data a recovery does not write.

Safety: A worker drops a job that has no data, so such a queue has to wait for a later run. Libraries keep the data in a
key that ends with the job's id, or in one hash with a field for each id.
"""

from __future__ import annotations

from kvclient.migration.pieces import HASH, LIST, STRING, ZSET
from kvnode.admin.recover.lost.named_keys import elements_in, endings_of
from kvnode.admin.recover.values import StoredKey


class MissingData:
    """The possible job ids in the keys that were left out, by their hashes."""

    def __init__(self) -> None:
        self._endings: set[int] = set()
        self._fields: set[int] = set()

    def add(self, row: StoredKey, *, is_refused: bool) -> None:
        """Add a key that was left out. Unless it was refused, it exists again, and may lack only some fields."""
        if is_refused and row.type in (STRING, HASH):
            self._endings.update(map(hash, endings_of(row.name)))
        if row.type == HASH and (is_refused or not row.merges):
            self._fields.update(hash(field) for field in elements_in(row))

    def is_needed_by(self, row: StoredKey) -> bool:
        if not (self._endings or self._fields) or row.type not in (LIST, ZSET):
            return False
        ids = {*map(hash, elements_in(row))}
        # A few elements of any list may happen to be the names of fields.
        return bool(ids & self._endings) or 2 * len(ids & self._fields) > len(ids)
