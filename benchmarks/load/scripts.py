"""The Lua scripts that the load generator calls with EVALSHA. A benchmark must load them into the server first."""

from __future__ import annotations

import hashlib

from redis.lock import Lock

RATE_LIMITER = """
local count = redis.call('INCR', KEYS[1])
redis.call('PEXPIRE', KEYS[1], ARGV[1], 'NX')
return {count, redis.call('PTTL', KEYS[1])}
"""
"""A fixed-window rate limiter. It returns the number of requests in the window and the milliseconds that remain."""

SCRIPTS: dict[str, str] = {"lock": Lock.LUA_RELEASE_SCRIPT, "limit": RATE_LIMITER}
"""The source of each script, by the load generator command that calls it."""


def script_sha(command: str) -> str:
    """Return the SHA-1 of the script that a load generator command calls."""
    return hashlib.sha1(SCRIPTS[command].encode(), usedforsecurity=False).hexdigest()
