"""What the sandbox needs from its node, besides running data commands."""

from __future__ import annotations

from kvnode.reply import CommandError


class ScriptHost:
    """The sandbox's interface to its node, which overrides these methods.

    Safety: This base permits nothing."""

    def may_call(self, command: list[bytes]) -> bool:
        """Whether the calling user may run a command. Raises CommandError for an unknown one."""
        return False

    def may_use_all_keys(self, command: list[bytes]) -> bool:
        """Whether the calling user may read and write every key with this command."""
        return False

    def answer(self, command: list[bytes]) -> object:
        """Run a command that reports on the node, such as INFO. The caller's permission has been checked."""
        raise CommandError("ERR This Redis command is not allowed from script")

    def describe_caller(self) -> bytes:
        """Return what else distinguishes equal calls, such as a database."""
        return b""

    def on_long(self, name: bytes, is_function: bool) -> None:
        """A long script calls this at intervals. Raising ScriptStopped kills it."""

    def on_long_end(self) -> None:
        """Handle the end of a script that has called `on_long`."""

    def log(self, level: int, script: bytes, message: bytes) -> None:
        """Handle a call of `redis.log`. `level` ranges from 0 (LOG_DEBUG) to 3 (LOG_WARNING)."""
