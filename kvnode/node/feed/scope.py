"""The keys that a reader sees: those that have its prefix and that its user may read."""

from __future__ import annotations

from kvnode.access.patterns import PatternSet, literal_prefix
from kvnode.access.permissions import Permissions
from kvnode.access.targets import READS
from kvnode.reply import CommandError
from kvnode.store.command_table import resolve
from kvnode.store.commands.receipts import RECEIPTS


class Scope:
    """The keys that one reader of the change feed sees.

    `steps` estimates the work that matching patterns has taken so far."""

    def __init__(self, prefix: bytes, permissions: Permissions | None, command: list[bytes]) -> None:
        self._selectors = [] if permissions is None else permissions.selectors_for(resolve(command), command)
        if permissions is None or not self._selectors:
            raise CommandError("NOPERM this user may no longer run CHANGES")
        self.steps = 0
        self._prefix = prefix
        self.permissions = permissions
        self._patterns: list[PatternSet] = [selector.keys_for(READS) for selector in self._selectors]
        self._sees_all_keys = any(patterns.matches_all for patterns in self._patterns)
        self._sees_receipts = any(selector.allows_key(RECEIPTS, READS) for selector in self._selectors)
        self._databases: dict[int, bool] = {}

    def has(self, database: int, key: bytes) -> bool:
        if not key.startswith(self._prefix) or (database and not self._may_select(database)):
            return False
        if key == RECEIPTS:
            return self._sees_receipts
        if self._sees_all_keys:
            return True
        for patterns in self._patterns:
            self.steps += patterns.steps(key)
            if patterns.matches(key):
                return True
        return False

    def _may_select(self, database: int) -> bool:
        """Safety: Rules such as `-select +select|1` keep a user out of the other databases."""
        if database not in self._databases:
            command = [b"SELECT", b"%d" % database]
            self._databases[database] = self.permissions.check(resolve(command), command) is None
        return self._databases[database]

    def prefixes(self) -> list[bytes]:
        """Return prefixes of which every key in the scope has one."""
        patterns = [pattern for selector in self._selectors for pattern in selector.key_patterns(READS)]
        allowed = [literal_prefix(pattern) for pattern in patterns]
        if any(self._prefix.startswith(each) for each in allowed):
            return [self._prefix]
        return [each for each in allowed if each.startswith(self._prefix)]
