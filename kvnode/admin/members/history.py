"""Says which history a cluster loses with a member. A new member may fetch a checkpoint without the log before it."""

from __future__ import annotations

from collections.abc import Mapping

from kvclient.cluster.node_info import NodeInfo
from kvnode.admin.formatting import moment


def ended_history(infos: Mapping[str, NodeInfo], id: str) -> str:
    """Describe the restore points and cursors that only `id` serves. `infos` has INFO raft of those that answer."""
    others = [info for member, info in infos.items() if member != id]
    kept = min(filter(None, map(_restore_point, others)), default=None)
    cursor_seq = min(map(_cursor_seq, others), default=0)
    lines = []
    if (own := infos.get(id)) is None:
        heading = f"{id} did not report its history. Its removal ends whatever it had of these:"
        if kept and kept[0] > 1:
            lines.append(f"Restore points before {_describe(kept)}.")
        if cursor_seq:
            lines.append(f"CHANGES cursors before seq {cursor_seq}, which get COMPACTED.")
    else:
        heading = f"The removal of {id} ends history that no other running member has:"
        if (first := _restore_point(own)) and (kept is None or first[0] < kept[0]):
            lines.append(f"Restore points from {_describe(first)} {f'until {_describe(kept)}' if kept else 'onward'}.")
        if _cursor_seq(own) < cursor_seq:
            lines.append(f"CHANGES cursors from seq {_cursor_seq(own)} to {cursor_seq - 1}, which get COMPACTED.")
    if not lines:
        return f"The removal of {id} ends no restore points or CHANGES cursors."
    keep = f"Keep the data directory of {id} while you may need that history; `kvnode restore` can read it."
    return "\n".join([heading, *(f"  {line}" for line in lines), keep])


def _restore_point(info: NodeInfo) -> tuple[int, int] | None:
    seq = info.earliest_restorable_seq
    return (seq, info.earliest_restorable_ms) if seq else None


def _cursor_seq(info: NodeInfo) -> int:
    """Return the oldest CHANGES cursor that a member serves. A cursor names the last entry that its reader has seen."""
    return info.oldest_seq - 1


def _describe(point: tuple[int, int]) -> str:
    return f"seq {point[0]} ({moment(point[1])})"
