"""The warnings about entries that a member has discarded, or cannot repair."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from kvclient.cluster.node_info import NodeInfo


def log_warnings(members: Sequence[NodeInfo]) -> Iterator[str]:
    for member in members:
        if member.discarded_commit_seq:
            yield (
                f"{member.node} has discarded committed entries up to seq {member.discarded_commit_seq}, because a "
                "quorum has another history. Acknowledged writes may be lost. Run `kvnode inspect-log` on the files "
                f"in discarded/ of its data directory to see them. Restart {member.node} to clear this warning."
            )
        if member.unrepaired_seq:
            yield _unrepaired(member)


def _unrepaired(member: NodeInfo) -> str:
    """Safety: A restart is advised only if it does not need the entries, because their effects are still in memory."""
    problem = f"{member.node} has a corrupt entry at seq {member.unrepaired_seq}, and no intact copy is within reach."
    start = " Start any member that is stopped." if len(member.roster.addresses) > 1 else ""
    if member.unrepaired_seq <= member.intact_checkpoint_seq:
        return (
            f"{problem} Only its history is affected.{start} The warning ends when that part of the log is compacted, "
            f"or when you restart {member.node}, which then uses the history after it."
        )
    return (
        f"{problem} Keep {member.node} running, because it needs that entry to start.{start} If the warning stays, "
        "save the data with `kvclient export FILE`."
    )
