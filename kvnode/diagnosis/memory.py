"""The warning that precedes OOM errors."""

from __future__ import annotations

from kvnode.diagnosis import Fields

WARNING_SHARE = 0.9
"""The threshold of the alert KvnodeNearMaxmemory."""


def memory_warnings(leader: Fields) -> list[str]:
    """Only the leader's limit applies."""
    used, limit = leader.get("dataset_bytes", 0), leader.get("maxmemory_bytes", 0)
    if not limit or used <= WARNING_SHARE * limit:
        return []
    return [
        f"The data takes {100 * used // limit}% of maxmemory, and writes stop at 100%. Delete keys, or raise "
        "the limit with `kvnode config set maxmemory SIZE` if every member has the memory."
    ]
