"""The committed SETTING entries. A leader's keyspace also has those that may still be rolled back."""

from __future__ import annotations

from kvnode.log.record import Record
from kvnode.store.contents import SETTINGS
from kvnode.store.keyspace import KeySpace
from kvnode.store.setting_names import is_deletion


class CommittedSettings:
    def __init__(self, keyspace: KeySpace) -> None:
        self.values = dict(keyspace.settings)
        self._keyspace = keyspace
        self._equal = keyspace.settings  # The keyspace replaces this object with each change.

    @property
    def may_change(self) -> bool:
        """If not, the hot path need not pass an applied record to `apply`."""
        return self._keyspace.settings is not self._equal

    def apply(self, record: Record) -> list[bytes]:
        """Take the settings from a committed record, and return their names."""
        names: list[bytes] = []
        for entry in record.entries:
            for effect in entry[1] if entry[0] == "TX" else (entry,):
                if effect[0] == "SETTING":
                    _, name, value = effect
                    names.append(name)
                    self.values[name] = value
                    if is_deletion(name, value):
                        del self.values[name]
        if self._keyspace.journal.seq_of(SETTINGS) <= record.last_seq:
            self._equal = self._keyspace.settings
        return names
