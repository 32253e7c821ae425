"""Suggests which keys to declare as cache, for a source that evicts.

Safety: The advice covers no key that the source's own policy keeps. Names and types only narrow it, so that it leaves
out the jobs and locks that the source may evict too.
"""

from __future__ import annotations

import re
import shlex
from collections import Counter

from kvclient.job_libraries import library_of
from kvclient.lock_names import exemption_for
from kvclient.migration.pieces import LIST, NO_EXPIRY, STREAM, STRING, ZSET

_CACHE_PREFIX = re.compile(rb"[\w.-]{0,40}cache[\w.-]{0,20}?[:/_]|:\d{1,4}:|views/", re.IGNORECASE | re.ASCII)
"""A prefix that says so, Django's default prefix, or that of Rails' fragments."""
_PREFIX = re.compile(rb"[!-~]{1,40}?[:/]")
PREFIXES_MAX = 1000
SUGGESTED_MAX = 5
LISTED_MAX = 10


class CacheAdvice:
    def __init__(self, policy: str) -> None:
        """`policy` is the source's."""
        self.policy = policy
        self._prefixes: Counter[tuple[int, bytes]] = Counter()  # of the keys that the source may evict, by database
        self._cache_prefixes: Counter[bytes] = Counter()
        self._job_prefixes: set[bytes] = set()  # those that have queues
        self._unclear_databases: set[int] = set()
        self._exemptions: set[bytes] = set()

    def may_evict(self, expires_ms: int) -> bool:
        """Return whether the source's policy covers a key."""
        return expires_ms != NO_EXPIRY or self.policy.startswith("allkeys")

    def examine_key(self, db: int, key: bytes, type: bytes, expires_ms: int) -> None:
        named = _CACHE_PREFIX.match(key)
        if named and len(self._cache_prefixes) >= PREFIXES_MAX and named[0] not in self._cache_prefixes:
            named = None
        # A queue that stays may hold only the ids of jobs, whose own keys look like cached values.
        if type in (LIST, STREAM) or (type == ZSET and expires_ms == NO_EXPIRY) or library_of(key):
            self._unclear_databases.add(db)
            if len(self._job_prefixes) < PREFIXES_MAX or named:
                self._job_prefixes.update(found[0] for found in (named, _PREFIX.match(key)) if found)
        if named:
            self._cache_prefixes[named[0]] += self.may_evict(expires_ms)
        if not self.may_evict(expires_ms):
            return
        if exemption := exemption_for(key):
            self._exemptions.add(exemption)
        if not named and (type != STRING or expires_ms == NO_EXPIRY or exemption):
            self._unclear_databases.add(db)
        place = db, (named or _PREFIX.match(key) or [b""])[0]
        self._prefixes[place if len(self._prefixes) < PREFIXES_MAX or place in self._prefixes else (db, b"")] += 1

    def command(self) -> str:
        """Return the command that declares the cache, or "" if the keys do not show what it is."""
        prefixes = [
            each for each, keys in self._cache_prefixes.most_common() if keys and each not in self._job_prefixes
        ]
        if prefixes:
            words = ["cache_keys", " ".join(f"{prefix.decode()}*" for prefix in sorted(prefixes[:SUGGESTED_MAX]))]
        elif databases := sorted({db for db, _ in self._prefixes} - self._unclear_databases):
            words = ["cache_databases", " ".join(map(str, databases))]
        else:
            return ""
        if self.policy not in ("allkeys-lru", "allkeys-random"):
            words += ["cache_policy", self.policy]
        if self._exemptions and prefixes:
            words += ["cache_exempt_keys", b" ".join(sorted(self._exemptions)).decode()]
        return shlex.join(["kvnode", "config", "set", *words])

    def text(self) -> str:
        if command := self.command():
            return f"If the application can lose these keys, run `{command}`"
        places = [
            f"{prefix.decode()}* ({keys:,}{f' in database {db}' if db else ''}"
            f"{', beside queues or jobs' if prefix in self._job_prefixes else ''})"
            for (db, prefix), keys in self._prefixes.most_common(LISTED_MAX)
        ]
        listing = ", ".join(places) + " and others" * (len(self._prefixes) > LISTED_MAX)
        policy = f", with cache_policy {self.policy}" if self.policy.startswith("volatile") else ""
        return (
            f"The keys do not show which of them are cache. The source may evict {listing or 'none of them now'}. "
            f"Declare those that the application can lose in cache_keys or cache_databases{policy}"
        )
