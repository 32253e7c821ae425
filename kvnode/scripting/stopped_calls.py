"""Remembers the calls that were killed or ran out of time, so that a client's retries do not block the node again."""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import sha256
from math import inf
from typing import Final

from kvnode.reply import CommandAborted, over_limit

REFUSAL_S: Final = 60
CALLS_MAX: Final = 1_000
REFUSAL: Final = over_limit(
    f"ERR script aborted: it was not started, because an identical call was killed or timed out in the last "
    f"{REFUSAL_S} s (SCRIPT FLUSH ends this early)",
    "script_time_max_ms",
)


class ScriptStopped(CommandAborted):
    """A script was killed or ran out of time."""


@dataclass(slots=True)
class _Refusal:
    """A stopped call, whose retries are refused until `until_ms`."""

    name: bytes
    limit_ms: float
    until_ms: float = inf  # The next sweep sets it, because the node's time stands still during a script.


class StoppedCalls:
    """The calls of scripts that were recently killed or ran out of time.

    `names` holds their SHA1s and function names. Calls of other scripts need no check."""

    def __init__(self) -> None:
        self.names: set[bytes] = set()
        self._refusals: dict[bytes, _Refusal] = {}

    def add(self, name: bytes, call: list[bytes], limit_ms: float) -> None:
        self.names.add(name)
        self._refusals[_digest(call)] = _Refusal(name, limit_ms)
        if len(self._refusals) > CALLS_MAX:
            del self._refusals[next(iter(self._refusals))]

    def check(self, call: list[bytes], limit_ms: float) -> None:
        """Raise CommandAborted if the call was stopped recently, unless the time limit is now higher."""
        refusal = self._refusals.get(_digest(call))
        if refusal is not None and limit_ms <= refusal.limit_ms:
            raise CommandAborted(REFUSAL)

    def sweep(self, now_ms: float) -> None:
        if self._refusals:
            for refusal in self._refusals.values():
                refusal.until_ms = min(refusal.until_ms, now_ms + REFUSAL_S * 1000)
            self._refusals = {call: each for call, each in self._refusals.items() if now_ms < each.until_ms}
            self.names = {each.name for each in self._refusals.values()}


def _digest(call: list[bytes]) -> bytes:
    digest = sha256()
    for part in call:
        digest.update(b"%d:" % len(part))
        digest.update(part)
    return digest.digest()
