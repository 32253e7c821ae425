"""Predicts which blocking pops a cluster leaves unprotected, and says what to do about them.

kvclient cannot import kvnode, so tests/unit/node/queues/test_queues.py compares these rules with those of a node.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

DEFAULTS = {
    "redeliver_keys": r"@celery *\x06\x16* queue:* *rq:queue:* *huey.redis.* {*}queue:* {*}:queue:* {queue[:}]*",
    "redeliver_extra_keys": "",
    "redeliver_exempt_keys": "",
}
SIGNALS = "*:marker *lock-signal:* asgi*"
CELERY_PRIORITIES_MIN = 4
ADVICE = (
    "With `kvnode config set`, add job queues to redeliver_extra_keys, and other keys, such as locks, to "
    "redeliver_exempt_keys"
)
NAMED_MAX = 10
_TOKEN = re.compile(rb"\\x[0-9a-fA-F]{2}|\\.|\[(?:\\.|[^]])+]|.", re.DOTALL)


def pattern_of(key: bytes) -> str:
    """Return a pattern for just this key."""
    return re.sub(rb"^[-0]|[^\w:./{}-]", lambda found: b"\\x%02x" % found[0][0], key).decode()


def named(patterns: Sequence[str]) -> str:
    more = len(patterns) - NAMED_MAX
    return ", ".join(patterns[:NAMED_MAX]) + (f" and {more:,} more" if more > 0 else "")


class Rules:
    """A cluster's rules for which blocking pops get a receipt."""

    def __init__(self, info: Mapping[str, object]) -> None:
        """`info` is a node's INFO. This release's defaults stand in for missing fields."""
        keys, extra, exempt = (str(info.get(name, default)) for name, default in DEFAULTS.items())
        protected = f"{keys} {extra}".split()
        self._protects_celery = "@celery" in protected
        self._decided = compile_patterns([*protected, *exempt.split()] if protected else ["*"])
        self._signals = compile_patterns(SIGNALS.split())

    def unprotected(self, name: bytes, keys: list[bytes]) -> list[bytes]:
        """Return the keys of a pop that a node would list as unprotected."""
        if any(map(self._decided.fullmatch, keys)) or (self._protects_celery and name == b"BRPOP" and _is_celery(keys)):
            return []
        return [key for key in keys if key and not self._signals.fullmatch(key)]


def _is_celery(keys: list[bytes]) -> bool:
    for count in range(1, len(keys) // CELERY_PRIORITIES_MIN + 1):
        suffixes = [key[len(keys[0]) :] for key in keys[::count]]
        if len(keys) % count == 0 and keys == [queue + suffix for suffix in suffixes for queue in keys[:count]]:
            separator = suffixes[1].rstrip(b"0123456789")
            found = [re.fullmatch(re.escape(separator) + rb"(\d{1,3})", suffix) for suffix in suffixes[1:]]
            priorities = [0, *(int(each[1]) if each else 0 for each in found)]
            if separator and priorities == sorted(set(priorities)):
                return True
    return False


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
