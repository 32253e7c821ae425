"""Recognizes locks and logins by their names. The node imports this module too, so it imports no other.

A name is only a hint: a key that has none of these words may be a lock or a login all the same.
"""

from __future__ import annotations

import re

_WORD = re.compile(rb"(?<![a-z])((?:red)?lock|mutex|sess(?:ion)?|SESSION)s?(?![a-z]|\.cached_db)")
"""Django's `cached_db` logins may be evicted, because its database has them too."""


def exemption_for(key: bytes) -> bytes:
    """Return a pattern for the keys that have the same telling word, or b"". It does not match `block` or `clock`.

    It has no other part of the key, because the name of a login is a secret."""
    if (word := _WORD.search(key)) is None:
        return b""
    before = key[: word.start()][-1:]
    start = b"" if not before else b"*" + (before if before in b":/._-" else b"[^a-z]")
    return start + word[1] + b"*"
