"""Redis's encoding thresholds. Tools set them, so CONFIG GET and CONFIG SET accept them, but they have no effect."""

from __future__ import annotations

import re
from typing import Final

from kvnode.config.config import Config
from kvnode.reply import CommandError
from kvnode.store.execution.arguments import INT64_MAX

DEFAULTS: Final = {
    "hash-max-listpack-entries": 512,
    "hash-max-listpack-value": 64,
    "list-compress-depth": 0,
    "list-max-listpack-size": -2,
    "set-max-intset-entries": 512,
    "set-max-listpack-entries": 128,
    "set-max-listpack-value": 64,
    "stream-node-max-bytes": 4096,
    "stream-node-max-entries": 100,
    "zset-max-listpack-entries": 128,
    "zset-max-listpack-value": 64,
}
NAMES: Final = {name: name for name in DEFAULTS} | {
    name.replace("listpack", "ziplist"): name for name in DEFAULTS if not name.startswith("set-")
}
"""Maps each accepted spelling to its name in DEFAULTS."""
_UNITS: Final = {b"": 1, b"b": 1, b"k": 10**3, b"kb": 2**10, b"m": 10**6, b"mb": 2**20, b"g": 10**9, b"gb": 2**30}


def values(config: Config) -> dict[bytes, bytes]:
    current = DEFAULTS | config.encoding_thresholds
    return {spelling.encode(): b"%d" % current[name] for spelling, name in NAMES.items()}


def parse(spelling: str, value: bytes) -> int:
    """Parse a new value. As in Redis, a size may have a unit, and only the size of a list node may be negative."""
    failure = f"ERR CONFIG SET failed (possibly related to argument '{spelling}') - argument"
    found = re.fullmatch(rb"(-?[0-9]{1,19})([a-z]{0,2})", value[:32].lower())
    if found is None or found[2] not in (_UNITS if spelling.endswith(("-value", "-bytes")) else (b"",)):
        raise CommandError(f"{failure} couldn't be parsed into an integer")
    number = int(found[1]) * _UNITS[found[2]]
    minimum = -(2**31) if spelling.endswith("-size") else 0
    if not minimum <= number <= INT64_MAX:
        raise CommandError(f"{failure} must be between {minimum} and {INT64_MAX} inclusive")
    return number
