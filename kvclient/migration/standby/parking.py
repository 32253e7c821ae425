"""Parks expiry times about 1,900 years ahead, so that a standby deletes only what the cluster has deleted.

Safety: if the standby expired a key while it lags, a later change to that key would build a partial value.

A parked time is recognized by its range, so restoring it can be repeated, and spares the TTLs that clients have set.
The range ends below 2**46, which is Redis's limit for a field. Times after the year 2286 need no parking.
"""

from __future__ import annotations

OFFSET_MS = 60_000_000_000_000
PARKED = range(OFFSET_MS, OFFSET_MS + 10_000_000_000_000)


def parked(time_ms: int) -> int:
    """A real time within the range becomes the last one before it, in the year 3871. Otherwise it could expire now."""
    return time_ms + OFFSET_MS if time_ms + OFFSET_MS in PARKED else OFFSET_MS - 1 if time_ms in PARKED else time_ms


def restored(time_ms: int) -> int:
    return time_ms - OFFSET_MS if time_ms in PARKED else time_ms
