"""Predicts which blocking pops a cluster leaves unprotected, and says what to do about them.

The node shares the rules of job_libraries.py. tests/unit/node/queues/test_queues.py compares the results.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from kvclient.job_libraries import HARMLESS_KEYS, PROTECTED_KEYS, SetLookup, is_library_pop

DEFAULTS = {"redeliver_keys": PROTECTED_KEYS, "redeliver_extra_keys": "", "redeliver_exempt_keys": ""}
ADVICE = (
    "With `kvnode config set`, add job queues to redeliver_extra_keys, and other keys, such as locks, to "
    "redeliver_exempt_keys"
)
NAMED_MAX = 10
_TOKEN = re.compile(rb"\\x[0-9a-fA-F]{2}|\\.|\[(?:\\.|[^]])+]|.", re.DOTALL)


def named(patterns: Sequence[str]) -> str:
    more = len(patterns) - NAMED_MAX
    return ", ".join(patterns[:NAMED_MAX]) + (f" and {more:,} more" if more > 0 else "")


class Rules:
    """A cluster's rules for which blocking pops get a receipt."""

    def __init__(self, info: Mapping[str, object]) -> None:
        """`info` is a node's INFO. This release's defaults stand in for missing fields."""
        keys, extra, exempt = (str(info.get(name, default)) for name, default in DEFAULTS.items())
        protected = f"{keys} {extra}".split()
        self._words = {word.encode(errors="surrogateescape") for word in protected}
        self._decided = compile_patterns([*protected, *exempt.split()] if protected else ["*"])
        self._harmless = compile_patterns(HARMLESS_KEYS.split())

    def unprotected(self, name: bytes, keys: list[bytes], has: SetLookup) -> list[bytes]:
        """Return the keys of a pop that a node would list as unprotected."""
        if any(map(self._decided.fullmatch, keys)) or is_library_pop(name, keys, self._words, has):
            return []
        return [key for key in keys if key and not self._harmless.fullmatch(key)]


def compile_patterns(patterns: Sequence[str]) -> re.Pattern[bytes]:
    return re.compile(
        b"|".join(_TOKEN.sub(_translate, each.encode(errors="surrogateescape")) for each in patterns), re.DOTALL
    )


def _translate(found: re.Match[bytes]) -> bytes:
    token = found[0]
    if len(token) == 1 or token.startswith(b"\\"):
        return {b"*": b".*", b"?": b"."}.get(token) or re.escape(_byte(token))
    ranges = re.findall(rb"(\\x[0-9a-fA-F]{2}|\\.|.)(?:-(.))?", token[1:-1].removeprefix(b"^"), re.DOTALL)
    body = b"".join(b"-".join(map(re.escape, sorted([_byte(first), _byte(last or first)]))) for first, last in ranges)
    return b"[%b%b]" % (b"^" if token.startswith(b"[^") else b"", body) if body else b"."


def _byte(token: bytes) -> bytes:
    return bytes([int(token[2:], 16)]) if len(token) == 4 else token[-1:]
