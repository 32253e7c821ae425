"""The figures that INFO reports about the keyspace."""

from __future__ import annotations

from kvnode.store.commands.scripts import source_bytes
from kvnode.store.events import RECEIPTS
from kvnode.store.keyspace import KeySpace
from kvnode.store.types.hashes import HASH


class DataSummary:
    """A copy of the keyspace's counts and sizes, which later writes do not change.

    `databases` counts the keys, the keys with a TTL and the hashes with field TTLs of each one in use."""

    def __init__(self, keyspace: KeySpace) -> None:
        self.keys, self.memory = len(keyspace), keyspace.memory
        self.scripts, self.script_bytes = keyspace.scripts.count, source_bytes(keyspace.scripts)
        self.libraries, self.functions = len(keyspace.libraries), len(keyspace.functions)
        self.receipts = 0
        self.databases: dict[int, tuple[int, int, int]] = {}
        for number, db in keyspace.databases.items():
            if db.count:
                self.databases[number] = db.count, db.expiries.count, db.field_expiries.count
                if type(receipts := db.get(RECEIPTS)) in HASH.classes:
                    self.receipts += HASH.read(receipts).count
