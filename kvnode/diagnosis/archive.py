"""Describes the archive's lag. The argument is the leader's fields, or another member's if it did not answer."""

from __future__ import annotations

from kvnode.diagnosis import Fields


def archive_fields(member: Fields) -> Fields | None:
    names = "seq", "lag_ms", "lag_warn_ms"
    return {name: member[f"archive_{name}"] for name in names} if "archive_seq" in member else None


def archive_lines(member: Fields) -> list[str]:
    if "archive_seq" not in member:
        return []
    seq, lag_ms = member["archive_seq"], member["archive_lag_ms"]
    if not seq:
        return [f"Archive: no progress reported for {_duration(lag_ms)}."]
    if not member["leader"]:
        return [f"Archive: last reported at seq {seq}."]
    state = f"{_duration(lag_ms)} behind" if lag_ms or seq < member["commit_seq"] else "up to date"
    return [f"Archive: {state} (seq {seq})."]


def archive_warnings(member: Fields) -> list[str]:
    """A member without a leader may have missed the reports."""
    limit_ms = member.get("archive_lag_warn_ms", 0)
    if not limit_ms or not member["leader"] or member["archive_lag_ms"] <= limit_ms:
        return []
    return [
        f"The archive is more than {_duration(limit_ms)} behind. Start `kvnode archive`, or read its errors. If you no "
        "longer archive this cluster, run `kvnode config unset archive_lag_warn_ms`."
    ]


def _duration(ms: int) -> str:
    unit, size = ("h", 3_600_000) if ms >= 3_600_000 else ("min", 60_000) if ms >= 60_000 else ("s", 1000)
    return f"{round(ms / size, 1):g} {unit}"
