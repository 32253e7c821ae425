"""Counts the error replies that this node sends to its clients, for INFO errorstats.

Replies are counted in their encoded form as they leave the session. A retried command therefore counts once, and a
reply that the leader has encoded for a follower counts at the follower.
"""

from __future__ import annotations

import re
from typing import Final

CODES_MAX: Final = 128
"""The limit on distinct codes, because a script can invent any number. Further ones are counted as OTHER."""
CODE_BYTES_MAX: Final = 32
_OWN_CODES: Final = """
    BUSYGROUP BUSYKEY CLUSTERDOWN ERR EXECABORT LOADING MISCONF NOAUTH NOGROUP NOPERM NOPROTO NOQUORUM NOSCRIPT OOM
    UNBLOCKED UNKNOWN WRONGPASS WRONGTYPE
"""
OWN_CODES: Final = frozenset(_OWN_CODES.split())
"""These are counted under their own names even beyond CODES_MAX, because alerts depend on them."""
ELEMENTS_MAX: Final = 100_000
"""Errors behind this many elements of one reply are not counted, because finding them would stall the node."""

MAY_HOLD_ERRORS: Final = bytes([byte in b"-*%~" for byte in range(256)])
"""Indexed by the first byte of a reply: 1 for an error, an array, a map or a set."""

_UNSAFE: Final = re.compile(rb"[^A-Za-z0-9_-]")
_ERROR: Final = 0x2D  # -
_BULK: Final = 0x24  # $
_VERBATIM: Final = 0x3D  # =


class ErrorStats:
    """`counts` maps the first word of an error, its code, to the number of such replies."""

    def __init__(self) -> None:
        self.counts: dict[str, int] = {}

    @property
    def total(self) -> int:
        return sum(self.counts.values())

    def count(self, commands: list[list[bytes]], replies: list[bytes], scans_all: bool) -> None:
        """Count the errors in the replies to `commands`, without searching an array that can only hold data.

        `scans_all`: the replies are joined or wrapped, so their first bytes say nothing."""
        for command, data in zip(commands, replies):  # noqa: B905 (mypyc inlines zip only without `strict`)
            if scans_all or data.startswith(b"-") or _may_nest_errors(command[0]):
                self.scan(data)

    def scan(self, data: bytes) -> None:
        """Count the errors, at any depth, in a sequence of encoded replies. A string that looks like one is skipped."""
        last = data.rfind(b"\n-") + 1
        if not data or (not last and data[0] != _ERROR):
            return
        at = 0
        for _ in range(ELEMENTS_MAX):
            end = data.find(b"\r\n", at) if at <= last else -1
            if end < 0:
                return
            kind = data[at]
            if kind == _ERROR:
                self._add(_code_of(data[at + 1 : min(end, at + 1 + CODE_BYTES_MAX)]), 1)
            elif kind in (_BULK, _VERBATIM) and end - at < 12:
                size = data[at + 1 : end]
                if size.isdigit():
                    end += int(size) + 2
            at = end + 2

    def _add(self, code: str, count: int) -> None:
        if code not in self.counts and len(self.counts) >= CODES_MAX and code not in OWN_CODES:
            code = "OTHER"
        self.counts[code] = self.counts.get(code, 0) + count

    def take(self, other: ErrorStats) -> None:
        """Move the counts of `other` here."""
        for code, count in other.counts.items():
            self._add(code, count)
        other.counts.clear()

    def fields(self) -> list[tuple[str, object]]:
        """Return the INFO fields in Redis's format."""
        return [(f"errorstat_{code}", f"count={count}") for code, count in sorted(self.counts.items())]


def _may_nest_errors(name: bytes) -> bool:
    """Whether a command may be EVAL, one of its variants, or the internal form of EXEC."""
    return len(name) > 0 and (name[0] == 0 or name[0] | 0x20 == 0x65)


def _code_of(start: bytes) -> str:
    """As in Redis, an error that does not begin with a short word and a space counts as ERR."""
    code, space, _ = start.partition(b" ")
    return _UNSAFE.sub(b"_", code).decode() if code and space else "ERR"
