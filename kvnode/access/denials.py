"""What a user was denied, and the record of recent denials that ACL LOG returns."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from itertools import count
from typing import Final

AUTH: Final = "auth"
COMMAND: Final = "command"
KEY: Final = "key"
CHANNEL: Final = "channel"

ENTRIES_MAX: Final = 128
NAME_BYTES_MAX: Final = 256
GROUPING_MS: Final = 60_000.0
"""Equal denials within this time share one entry."""


@dataclass(frozen=True, slots=True)
class Denial:
    """What a user was denied, and why.

    `reason` is one of the four constants. `name` is the command in lower case, the key or the channel.

    A command that needs access to all keys is denied for the key `*`."""

    reason: str
    name: bytes
    is_too_costly: bool = False

    def error(self) -> str:
        """Return Redis's error for a command that a client sent."""
        if self.is_too_costly:
            return "NOPERM this request has too many keys to check against this user's key patterns; split it"
        if self.reason == COMMAND:
            return f"NOPERM this user has no permissions to run the '{self.name.decode()}' command"
        return f"NOPERM this user has no permissions to access one of the {self.reason}s used as arguments"

    def script_error(self) -> str:
        """Return Redis's error for a command that a script called."""
        what = {
            COMMAND: "run this command or subcommand",
            KEY: "access at least one of the keys mentioned in the command arguments",
            CHANNEL: "publish to the channel mentioned in the command",
        }
        return f"ERR The user executing the script can't {what[self.reason]}"


@dataclass(slots=True)
class Entry:
    """One entry of ACL LOG, which counts the repetitions of a denial.

    `context` is toplevel, multi or lua. `client` is the CLIENT INFO line of the first connection that was denied."""

    denial: Denial
    context: str
    username: bytes
    client: str
    id: int
    first_ms: float
    last_ms: float
    count: int = 0


class DenialLog:
    """The recent denials, as ACL LOG returns them.

    `entries` holds the most recent entry last. `totals` counts the denials by reason since the process started."""

    def __init__(self) -> None:
        self.entries: dict[tuple[Denial, str, bytes], Entry] = {}
        self.totals = dict.fromkeys((AUTH, COMMAND, KEY, CHANNEL), 0)
        self._ids = count()

    def add(self, denial: Denial, context: str, username: bytes, now_ms: float, describe: Callable[[], str]) -> None:
        self.totals[denial.reason] += 1
        name = Denial(denial.reason, denial.name[:NAME_BYTES_MAX]), context, username[:NAME_BYTES_MAX]
        entry = self.entries.pop(name, None)
        if entry is None or now_ms - entry.last_ms > GROUPING_MS:
            entry = Entry(*name, describe(), next(self._ids), now_ms, now_ms)
        entry.count += 1
        entry.last_ms = now_ms
        self.entries[name] = entry
        if len(self.entries) > ENTRIES_MAX:
            del self.entries[next(iter(self.entries))]
