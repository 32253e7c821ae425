"""Describes the archive's state. The argument is the leader's INFO, or another member's if it did not answer."""

from __future__ import annotations

from kvclient.cluster.node_info import NodeInfo

SILENCE_MS_MIN = 60_000
"""An archiver may be silent for this long, even if less lag is tolerated."""
_PROBLEMS = {
    "conflict": (
        "A cluster with another history, such as a clone from snapshots, has used the archive's folder, so the archive "
        "may not restore this cluster. The output of `kvnode archive` says how to continue."
    ),
    "lost": (
        "The archive has lost objects, and cannot restore the newest state until `kvnode archive` has uploaded them "
        "again. If this lasts, read its errors."
    ),
}


def archive_fields(member: NodeInfo) -> dict[str, int] | None:
    if member.archive_seq is None:
        return None
    return {"seq": member.archive_seq, "lag_ms": member.archive_lag_ms, "lag_warn_ms": member.archive_lag_warn_ms}


def archive_lines(member: NodeInfo) -> list[str]:
    if member.archive_seq is None:
        return []
    seq, lag_ms = member.archive_seq, member.archive_lag_ms
    if member.archive_state in _PROBLEMS:
        return ["Archive: objects are lost." if member.archive_state == "lost" else "Archive: histories conflict."]
    if not seq:
        return [f"Archive: no progress reported for {_duration(lag_ms)}."]
    if not member.leader:
        return [f"Archive: last reported at seq {seq}."]
    state = f"{_duration(lag_ms)} behind" if lag_ms or seq < member.commit_seq else "up to date"
    return [f"Archive: {state} (seq {seq})."]


def archive_warnings(member: NodeInfo) -> list[str]:
    """A member without a leader may have missed the reports."""
    if not member.leader:
        return []
    if member.archive_state in _PROBLEMS:
        return [_PROBLEMS[member.archive_state]]
    if not member.archive_lag_warn_ms or not (problem := _why_not_current(member)):
        return []
    return [
        f"{problem}. Start `kvnode archive`, or read its errors. If you no longer archive this cluster, run "
        "`kvnode config unset archive_lag_warn_ms`."
    ]


def _why_not_current(member: NodeInfo) -> str:
    limit_ms = member.archive_lag_warn_ms
    if member.archive_lag_ms > limit_ms:
        return f"The archive is more than {_duration(limit_ms)} behind"
    if not member.archive_seq:
        return "No archiver has reported since the cluster was started or restored"
    if member.archive_report_age_ms > (silence_ms := max(limit_ms, SILENCE_MS_MIN)):
        return f"No archiver has checked the archive for more than {_duration(silence_ms)}"
    return ""


def _duration(ms: int) -> str:
    unit, size = ("h", 3_600_000) if ms >= 3_600_000 else ("min", 60_000) if ms >= 60_000 else ("s", 1000)
    return f"{round(ms / size, 1):g} {unit}"
