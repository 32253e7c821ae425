"""Describes the archive's lag. The argument is the leader's INFO, or another member's if it did not answer."""

from __future__ import annotations

from kvclient.cluster.node_info import NodeInfo


def archive_fields(member: NodeInfo) -> dict[str, int] | None:
    if member.archive_seq is None:
        return None
    return {"seq": member.archive_seq, "lag_ms": member.archive_lag_ms, "lag_warn_ms": member.archive_lag_warn_ms}


def archive_lines(member: NodeInfo) -> list[str]:
    if member.archive_seq is None:
        return []
    seq, lag_ms = member.archive_seq, member.archive_lag_ms
    if not seq:
        return [f"Archive: no progress reported for {_duration(lag_ms)}."]
    if not member.leader:
        return [f"Archive: last reported at seq {seq}."]
    state = f"{_duration(lag_ms)} behind" if lag_ms or seq < member.commit_seq else "up to date"
    return [f"Archive: {state} (seq {seq})."]


def archive_warnings(member: NodeInfo) -> list[str]:
    """A member without a leader may have missed the reports."""
    limit_ms = member.archive_lag_warn_ms
    if not limit_ms or not member.leader or member.archive_lag_ms <= limit_ms:
        return []
    return [
        f"The archive is more than {_duration(limit_ms)} behind. Start `kvnode archive`, or read its errors. If you no "
        "longer archive this cluster, run `kvnode config unset archive_lag_warn_ms`."
    ]


def _duration(ms: int) -> str:
    unit, size = ("h", 3_600_000) if ms >= 3_600_000 else ("min", 60_000) if ms >= 60_000 else ("s", 1000)
    return f"{round(ms / size, 1):g} {unit}"
