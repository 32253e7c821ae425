"""Enforces `maxmemory` on the leader, by refusing commands that add data. Nothing is evicted.

Safety: only commands declared with `grows` are refused. Reads, deletes and expiry always work, so a full cluster can be
emptied. Replay does not come here, so a member with a lower limit still applies everything that is committed.
"""

from __future__ import annotations

from typing import Final

from kvnode.reply import CommandAborted, CommandError
from kvnode.store.contents import Contents
from kvnode.store.expiries import Expiring

OOM: Final = "OOM command not allowed when used memory > 'maxmemory'."
OVERSHOOT_DIVISOR: Final = 8
OVERSHOOT_VALUE_BYTES: Final = 16 * 1024 * 1024
"""A command may exceed the limit by this fraction of it, or by one value of up to this size if that is more."""


class MemoryLimit:
    """`bytes_max` is the limit, or 0 for none. Callers on the hot path test it before they call any method.

    `was_exceeded`: the limit was exceeded when the client's current command began. `refuses_script`: that also applies
    to the running script, because it has neither written yet nor declared `allow-oom`."""

    def __init__(self, contents: Contents) -> None:
        self.bytes_max = 0
        self.was_exceeded = False
        self.refuses_script = False
        self.padding = 0
        """The zeros that the current command has added to strings. The journal holds them even if it deletes those."""
        self._contents = contents
        self._bytes_before = 0

    def is_exceeded_by(self, size: int) -> bool:
        return 0 < self.bytes_max < size

    def admit(self, grows: bool) -> None:
        """Begin a client's command, which may be a transaction or script. Raises CommandError if it is refused."""
        self._bytes_before, self.padding = self._contents.memory, 0
        self._contents.created_bytes = 0
        self.was_exceeded = 0 < self.bytes_max < self._bytes_before
        if grows and self.was_exceeded:
            raise self.refusal(CommandError(OOM))

    def admit_script_write(self, grows: bool) -> None:
        """As in Redis, only a script's first write is refused, so that the script does not stop halfway."""
        if grows and self.refuses_script:
            raise self.refusal(CommandError(OOM))
        self.refuses_script = False

    def check_overshoot(self) -> None:
        """Raise CommandAborted if the current command has added data and is now far above the limit."""
        value_bytes = min(self._contents.limits.value_bytes_max, OVERSHOOT_VALUE_BYTES)
        margin = max(self.bytes_max // OVERSHOOT_DIVISOR, value_bytes)
        used = max(self._contents.memory, self._bytes_before + self.padding + self._contents.created_bytes)
        if used > max(self.bytes_max + margin, self._bytes_before):
            raise self.refusal(CommandAborted(OOM))

    def refusal(self, error: CommandError) -> CommandError:
        """Return what to raise for an OOM error. The command waits instead while expired data takes memory."""
        return Expiring(error.text) if self._contents.is_expiry_behind else error
