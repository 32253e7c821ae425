"""The figures that INFO reports about the keyspace."""

from __future__ import annotations

from typing import Final

from kvnode.store.commands.scripts import source_bytes
from kvnode.store.events import RECEIPTS
from kvnode.store.keyspace import KeySpace
from kvnode.store.types.hashes import HASH

TTL_SAMPLE_MS: Final = 10_000
"""Sampling takes milliseconds among millions of keys, so an earlier summary's average TTLs are reused for this long."""


class DataSummary:
    """A copy, which later writes do not change. `databases` counts the keys and expiries of each one in use."""

    def __init__(self, keyspace: KeySpace, now_ms: int, earlier: DataSummary | None) -> None:
        self.keys, self.memory = len(keyspace), keyspace.memory
        self.scripts, self.script_bytes = keyspace.scripts.count, source_bytes(keyspace.scripts)
        self.libraries, self.functions = len(keyspace.libraries), len(keyspace.functions)
        self.receipts = 0
        self.databases: dict[int, tuple[int, int]] = {}
        self.average_ttls_ms: dict[int, int] = {}
        self._period: int = now_ms // TTL_SAMPLE_MS
        sampled = earlier.average_ttls_ms if earlier is not None and earlier._period == self._period else {}
        for number, db in keyspace.databases.items():
            if db.count:
                self.databases[number] = db.count, db.expiries.count
                if type(receipts := db.get(RECEIPTS)) in HASH.classes:
                    self.receipts += HASH.read(receipts).count
            if db.expiries.count:
                ttl_ms = sampled.get(number)
                self.average_ttls_ms[number] = db.expiries.average_ttl_ms(now_ms) if ttl_ms is None else ttl_ms
