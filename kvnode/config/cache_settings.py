"""The settings that declare keys as cache.

Safety: Only the cluster's log holds them, so that no outdated file or flag can make a leader delete data.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable
from functools import partial
from typing import Final

from kvnode import versions
from kvnode.config.parsing import key_patterns, parse_choice, parse_key_patterns, parse_number

POLICIES: Final = (
    *("noeviction", "allkeys-lru", "allkeys-lfu", "allkeys-random"),
    *("volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"),
)
NO_EVICTION_YET: Final = (
    f"a cache needs cluster version {versions.EVICTION}; upgrade all members and run `kvnode upgrade finish`"
)
NO_CACHE_POLICY_YET: Final = (
    f"it needs cluster version {versions.CACHE_POLICIES}; upgrade all members and run `kvnode upgrade finish`"
)
DATABASE_MAX: Final = 15
_WELL_FORMED: Final = re.compile(rb"(?:\\.|\[(?:\\.|[^]\\])+]|[^[\\])*", re.DOTALL)


def _parse_databases(value: object) -> str:
    words = map(str, value) if isinstance(value, list) else str(value).replace(",", " ").split()
    numbers = set()
    for word in words:
        if not word.isdecimal():  # `parse_number` would read "off" as database 0.
            raise ValueError(f"{word!r} is not the number of a database; give a list such as '14 15', or '' for none")
        numbers.add(parse_number(word, 0, DATABASE_MAX))
    return " ".join(map(str, sorted(numbers)))


def _parse_patterns(value: object) -> str:
    text = parse_key_patterns(value)
    for pattern in key_patterns(text):
        if not _WELL_FORMED.fullmatch(pattern):
            raise ValueError(
                f"{pattern.decode(errors='replace')!r} has an unclosed or empty [, or ends with a backslash"
            )
    return text


def _parse_prefixed_patterns(value: object) -> str:
    """Without a prefix, each eviction could have to search all keys."""
    text = _parse_patterns(value)
    for pattern in text.split():
        if pattern[0] in "*?[\\":
            raise ValueError(
                f"{pattern!r} does not start with plain text, as 'cache:*' does; for all keys, use cache_databases"
            )
    return text


PARSERS: Final[dict[str, Callable[[object], str]]] = {
    "cache_databases": _parse_databases,
    "cache_exempt_keys": _parse_patterns,
    "cache_keys": _parse_prefixed_patterns,
    "cache_policy": partial(parse_choice, POLICIES[1:]),
    "maxmemory_policy": partial(parse_choice, POLICIES),
}
CACHE_SETTINGS: Final = tuple(PARSERS)


def why_not_local(name: str, value: str) -> str:
    command = f"kvnode config set {name} {shlex.quote(value)}"
    return f"only the cluster's log can declare a cache; remove this, and run `{command}` once the cluster is up"
