"""What the sandbox needs from its node, besides running commands."""

from __future__ import annotations


class ScriptHost:
    """A host without users and without a server log. The node overrides these methods."""

    def may_call(self, command: list[bytes]) -> bool:
        """Whether the calling user may run a command. Raises CommandError for an unknown one."""
        return True

    def may_use_all_keys(self, command: list[bytes]) -> bool:
        """Whether the calling user may read and write every key with this command."""
        return True

    def log(self, level: int, script: bytes, message: bytes) -> None:
        """Handle a call of `redis.log`. `level` ranges from 0 (LOG_DEBUG) to 3 (LOG_WARNING)."""
