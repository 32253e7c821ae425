"""Suggests which keys to declare as cache, for a source that evicts.

The source's own policy would also cover its jobs and locks, so the advice names only what looks like a cache.
"""

from __future__ import annotations

import re
import shlex
from collections import Counter

from kvclient.migration.pieces import LIST, NO_EXPIRY, STREAM, STRING

_CACHE_PREFIX = re.compile(rb"[\w.-]{0,40}cache[\w.-]{0,20}?[:/_]|:\d{1,4}:|views/", re.IGNORECASE)
"""A prefix that says so, Django's default prefix, or that of Rails' fragments."""
# kvnode/node/commands/cache_preview.py has a copy of these three patterns, and a test compares them.
JOB_COLLECTIONS = re.compile(rb"(?:^|:)(?:rq:|bull:|huey\.|_kombu\.|(?:unacked|queues|schedule|retry)$)|:marker$")
"""The hashes and sets of job libraries, which exist even while their queues are empty."""
JOB_STRINGS = re.compile(rb"(?:^|:)celery-task-meta-|:stalled-check$")
LOCKS_AND_LOGINS = re.compile(rb"(?<![a-z])(?:red)?(lock|mutex|sess(?:ion)?|SESSION)s?(?![a-z]|\.cached_db)")
"""Django's `cached_db` logins may be evicted, because its database has them too."""
PREFIXES_MAX = 1000
SUGGESTED_MAX = 5


class CacheAdvice:
    def __init__(self) -> None:
        self._prefixes: Counter[bytes] = Counter()
        self._is_all_cache: dict[int, bool] = {}  # for each database, whether all its keys look like cached values
        self._kept_words: set[str] = set()
        self._has_queues = False

    def examine_key(self, db: int, key: bytes, type: bytes, expires_ms: int) -> None:
        of_jobs = JOB_STRINGS if type == STRING else JOB_COLLECTIONS
        is_of_jobs = type in (LIST, STREAM) or of_jobs.search(key) is not None
        prefix = None if is_of_jobs else _CACHE_PREFIX.match(key)
        if prefix and (len(self._prefixes) < PREFIXES_MAX or prefix[0] in self._prefixes):
            self._prefixes[prefix[0]] += 1
        if kept := LOCKS_AND_LOGINS.search(key):
            self._kept_words.add(kept[1].decode())
        is_cached = prefix is not None or (type == STRING and expires_ms != NO_EXPIRY and not is_of_jobs and not kept)
        self._is_all_cache[db] = self._is_all_cache.get(db, True) and is_cached
        self._has_queues |= is_of_jobs

    def command(self, policy: str) -> str:
        """Return the command that declares the cache, with a placeholder if the keys do not show what it is."""
        if self._prefixes:
            prefixes = sorted(prefix for prefix, _ in self._prefixes.most_common(SUGGESTED_MAX))
            words = ["cache_keys", " ".join(f"{prefix.decode()}*" for prefix in prefixes)]
        elif databases := sorted(db for db, is_cache in self._is_all_cache.items() if is_cache):
            words = ["cache_databases", " ".join(map(str, databases))]
        elif self._has_queues:
            words = ["cache_keys", "PREFIX*"]
        else:
            words = ["maxmemory_policy", "volatile-lru" if policy.startswith("volatile") else "allkeys-lru"]
        if self._kept_words:
            words += ["cache_exempt_keys", " ".join(f"*{word}*" for word in sorted(self._kept_words))]
        return shlex.join(["kvnode", "config", "set", *words])
