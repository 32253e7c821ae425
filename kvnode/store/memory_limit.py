"""Enforces `maxmemory` on the leader, by refusing commands that add data.

Safety: only commands declared with `grows` are refused. Reads, deletes and expiry always work, so a full cluster can be
emptied. Replay does not come here, so a member with a lower limit still applies everything that is committed.

The workers of job queues are the exception. node/queues/margin.py lets their writes use a margin, and holds their pops.

While there are cache keys, a command waits instead, until node/service/eviction.py has made room.
"""

from __future__ import annotations

from typing import Any, Final

from kvnode.reply import CommandAborted, CommandError
from kvnode.store.contents import Contents
from kvnode.store.events import RECEIPTS
from kvnode.store.expiries import Expiring
from kvnode.store.host import EvaluationHost
from kvnode.store.types.hashes import HASH

OOM: Final = "OOM command not allowed when used memory > 'maxmemory'."
PUSHES: Final = ("LPUSH", "RPUSH", "LPUSHX", "RPUSHX")
OVERSHOOT_DIVISOR: Final = 8
OVERSHOOT_VALUE_BYTES: Final = 16 * 1024 * 1024
"""A command may exceed the limit by this fraction of it, or by one value of up to this size if that is more."""


class NeedsRoom(Expiring):
    """The command has not started, and runs again once cache keys have been evicted."""


def _waits_for_room(spec: Any) -> bool:
    """Safety: A pop waits too. The cache may turn out to be empty, and the job would then have no room to write."""
    return bool(spec.may_grow or spec.blocks is not None or "POP" in spec.name)


class MemoryLimit:
    """Decides whether a command may add data under `maxmemory`.

    `bytes_max` is the limit, or 0 for none. Callers on the hot path test it before they call any method.

    `was_exceeded`: the limit was exceeded when the client's current command began, and it may not use the margin.
    `refuses_script`: that also applies to the running script, which has neither written nor declared `allow-oom`."""

    def __init__(self, contents: Contents) -> None:
        self.bytes_max = 0
        self.was_exceeded = False
        self.refuses_script = False
        self.hides_jobs = False
        """Whether the pops in the current script find nothing, because its worker must not fetch a job."""
        self.refuses_pushes = False
        """Whether the current script may use the margin, but not for a new job."""
        self.growth_max = -1
        """What the current command may add at most, or -1 if only the margin limits it."""
        self.has_had_room = False
        """Whether a write was admitted without the margin, and may have added a cache key. Eviction resets this."""
        self.padding = 0
        """The zeros that the current command has added to strings. The journal holds them even if it deletes those."""
        self._contents = contents
        self._bytes_before = 0
        self._uses_margin = False
        self._margin_start = 0  # the size of the data when it came to exceed the limit, or 0

    def set(self, bytes_max: int) -> None:
        if bytes_max != self.bytes_max:
            self.bytes_max, self._margin_start = bytes_max, 0

    @property
    def margin(self) -> int:
        value_bytes = min(self._contents.limits.value_bytes_max, OVERSHOOT_VALUE_BYTES)
        return max(self.bytes_max // OVERSHOOT_DIVISOR, value_bytes)

    def used_margin(self) -> int:
        """Return how much the data has grown above the limit. A queue that is far above a lowered limit can drain."""
        size = self._contents.memory
        self._margin_start = (self._margin_start or size) if self.is_exceeded_by(size) else 0
        return max(0, size - self._margin_start) if self._margin_start else 0

    def is_exceeded_by(self, size: int) -> bool:
        return 0 < self.bytes_max < size

    def needs_room(self, host: EvaluationHost, spec: Any) -> bool:
        """Return whether `admit` would raise NeedsRoom."""
        size = self._contents.memory
        return self.is_exceeded_by(size) and 0 < host.eviction_ceiling() < size and _waits_for_room(spec)

    def on_evicted(self) -> None:
        """The workers' margin must not grow by what eviction frees below its start."""
        self._margin_start = min(self._margin_start, max(self.bytes_max, self._contents.memory))

    def admit(self, host: EvaluationHost, spec: Any, command: list[bytes]) -> None:
        """Begin a client's command, which may be a transaction or script. Raises CommandError if it is refused."""
        self._bytes_before, self.padding = self._contents.memory, 0
        self._contents.created_bytes = 0
        self.was_exceeded = self._uses_margin = self.hides_jobs = self.refuses_pushes = False
        self.growth_max = -1
        if not 0 < self.bytes_max < self._bytes_before:
            self._margin_start, self.has_had_room = 0, True
            return
        if ceiling := host.eviction_ceiling():
            if self._bytes_before <= ceiling:
                self.has_had_room = True
            elif _waits_for_room(spec):
                raise NeedsRoom(OOM)
            return
        self._uses_margin = host.admits_above_maxmemory(spec, command)
        self.was_exceeded = not self._uses_margin
        if spec.grows and self.was_exceeded:
            raise self.refusal(CommandError(OOM))

    def admit_script_write(self, name: str, grows: bool) -> None:
        """As in Redis, only a script's first write is refused, so that the script does not stop halfway.

        A script that Redis would have refused, and that turns out to push a new job, is rolled back."""
        if grows and self.refuses_script:
            raise self.refusal(CommandError(OOM))
        if self.refuses_pushes and name in PUSHES:
            raise self.refusal(CommandAborted(OOM))
        self.refuses_script, self.refuses_pushes = False, self.refuses_pushes and grows

    def receipt_bytes(self) -> int:
        receipts = self._contents.lookup(RECEIPTS)
        return HASH.extent(receipts)[1] if type(receipts) in HASH.classes else 0

    def check_overshoot(self, host: EvaluationHost) -> None:
        """Raise CommandAborted if the current command has added data and is now far above the limit.

        Receipts do not count, because they would keep a worker from recording a large job."""
        allowed = max((self._bytes_before if self._uses_margin else self.bytes_max) + self.margin, self._bytes_before)
        if self.growth_max >= 0:
            allowed = min(allowed, self._bytes_before + self.growth_max)
        used = max(self._contents.memory, self._bytes_before + self.padding + self._contents.created_bytes)
        if used > allowed and (ceiling := host.eviction_ceiling()):
            # A cache keeps the memory full, so a retry would fail too. The cache pays for the excess afterwards.
            allowed = ceiling + max(self.margin, min(self.bytes_max, self._contents.limits.transaction_bytes_max))
        if used > allowed and used > allowed + self.receipt_bytes():
            raise self.refusal(CommandAborted(OOM))

    def refusal(self, error: CommandError) -> CommandError:
        """Return what to raise for an OOM error. The command waits instead while expired data takes memory."""
        return Expiring(error.text) if self._contents.is_expiry_behind else error
