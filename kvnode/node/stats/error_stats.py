"""Counts the error replies that this node sends to its clients, for INFO errorstats and the metrics.

Replies are counted in their encoded form as they leave the session. A retried command therefore counts once, and a
reply that the leader has encoded for a follower counts at the follower.
"""

from __future__ import annotations

import re
from typing import Final

from kvnode.config.settings import WORK_LIMITS

CODES_MAX: Final = 128
"""The limit on distinct codes, because a script can invent any number. Further ones are counted as OTHER."""
CODE_BYTES_MAX: Final = 32
_OWN_CODES: Final = """
    BUSYGROUP BUSYKEY CLUSTERDOWN COMPACTED DIVERGED ERR EXECABORT LOADING MISCONF NOAUTH NOGROUP NOPERM NOPROTO
    NOQUORUM NOSCRIPT OOM UNBLOCKED UNKNOWN WRONGPASS WRONGTYPE
"""
OWN_CODES: Final = frozenset(_OWN_CODES.split())
"""These are counted under their own names even beyond CODES_MAX, because alerts depend on them."""
TEMPORARY_CODES: Final = ("CLUSTERDOWN", "LOADING", "UNKNOWN")
NO_SPACE: Final = (b"-MISCONF ", b"-OOM ", b"-EXECABORT Transaction discarded because of: OOM ")
"""The errors for a full disk and for `maxmemory`."""
ELEMENTS_MAX: Final = 100_000
"""Errors behind this many elements of one reply are not counted, because finding them would stall the node."""
SEARCHED_BYTES_MAX: Final = 64 * 1024 * 1024
"""Going through the elements of longer replies is faster than searching them for the last error."""

TEXT_BYTES_MAX: Final = 500
"""Only this much of an error is searched for the name of a limit, because a script's error can be huge."""

MAY_HOLD_ERRORS: Final = bytes([byte in b"-*%~" for byte in range(256)])
"""Indexed by the first byte of a reply: 1 for an error, an array, a map or a set."""

_UNSAFE: Final = re.compile(rb"[^A-Za-z0-9_-]")
_ADVICE: Final = re.compile(
    rb"; raise (%b) with (?:`kvnode config set`|CONFIG SET on every node)" % "|".join(WORK_LIMITS).encode()
)
"""Finds what `reply.over_limit` adds to an error, also on a leader that runs release 0.4.0."""
_ERROR: Final = 0x2D  # -
_BULK: Final = 0x24  # $
_VERBATIM: Final = 0x3D  # =


class ErrorStats:
    """The counts of this node's error replies.

    `counts` maps the first word of an error, its code, to the number of such replies.

    `limits` maps each setting in WORK_LIMITS to the number of errors that it has caused. `unlogged` has the latest such
    error of each setting, until the node writes it to the server log.

    `lacks_space`: the replies of the last `count` include a NO_SPACE error."""

    def __init__(self) -> None:
        self.counts: dict[str, int] = {}
        self.limits: dict[str, int] = dict.fromkeys(WORK_LIMITS, 0)
        self.unlogged: dict[str, str] = {}
        self.lacks_space = self._has_temporary = False

    @property
    def total(self) -> int:
        return sum(self.counts.values())

    def count(self, commands: list[list[bytes]], replies: list[bytes], scans_all: bool) -> bool:
        """Count the errors in the replies to `commands`, without searching an array that can only hold data. Return
        whether any of them has one of TEMPORARY_CODES.

        `scans_all`: the replies are joined or wrapped, so their first bytes say nothing."""
        self.lacks_space = self._has_temporary = False
        for command, data in zip(commands, replies):  # noqa: B905 (mypyc inlines zip only without `strict`)
            if scans_all or data.startswith(b"-") or _may_nest_errors(command[0]):
                self.scan(data)
        return self._has_temporary

    def scan(self, data: bytes) -> None:
        """Count the errors, at any depth, in a sequence of encoded replies. A string that looks like one is skipped."""
        last = data.rfind(b"\n-") + 1 if len(data) <= SEARCHED_BYTES_MAX else len(data)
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
                self.lacks_space |= data.startswith(NO_SPACE, at)
                self._count_limit(data[at + 1 : min(end, at + 1 + TEXT_BYTES_MAX)])
            elif kind in (_BULK, _VERBATIM) and end - at < 12:
                size = data[at + 1 : end]
                if size.isdigit():
                    end += int(size) + 2
            at = end + 2

    def _add(self, code: str, count: int) -> None:
        self._has_temporary |= code in TEMPORARY_CODES
        if code not in self.counts and len(self.counts) >= CODES_MAX and code not in OWN_CODES:
            code = "OTHER"
        self.counts[code] = self.counts.get(code, 0) + count

    def _count_limit(self, text: bytes) -> None:
        advice = _ADVICE.search(text)
        if advice is not None:
            setting = advice[1].decode()
            self.limits[setting] += 1
            self.unlogged[setting] = text[: advice.end()].decode(errors="replace")

    def take(self, other: ErrorStats) -> None:
        """Move the counts of `other` here."""
        for code, count in other.counts.items():
            self._add(code, count)
        other.counts.clear()

    def fields(self) -> list[tuple[str, object]]:
        """Return the INFO fields in Redis's format."""
        return [(f"errorstat_{code}", f"count={count}") for code, count in sorted(self.counts.items())]


def _may_nest_errors(name: bytes) -> bool:
    """Whether a command may be EVAL, FCALL, one of their variants, or the internal form of EXEC."""
    return len(name) > 0 and (name[0] == 0 or 0x65 <= name[0] | 0x20 <= 0x66)


def _code_of(start: bytes) -> str:
    """As in Redis, an error that does not begin with a short word and a space counts as ERR."""
    code, space, _ = start.partition(b" ")
    return _UNSAFE.sub(b"_", code).decode() if code and space else "ERR"
