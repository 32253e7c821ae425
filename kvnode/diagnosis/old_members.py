"""Names the members of a replaced cluster that have dialed the restored one (node/peers/succession.py)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from kvclient.cluster.node_info import NodeInfo

RUNNING_S = 5
"""A running node dials again within this time."""
WARNED_S = 3600
"""No node can tell when the operator has dealt with one that has stopped, so the warning then becomes a note."""
_BEFORE_ERASING = (
    "Their files may have newer writes. Before you erase a machine, run `kvnode recover COPY --other-cluster "
    "--until-time now` with a copy of its data directory."
)


class OldMember(NamedTuple):
    """`age_s` is the time since it last dialed."""

    id: str
    host: str
    age_s: int

    def __str__(self) -> str:
        return f"{self.id} at {self.host}"


def old_members(nodes: Sequence[NodeInfo]) -> list[OldMember]:
    ages: dict[tuple[str, str], int] = {}
    for item in (each for node in nodes for each in node.old_members):
        id, _, rest = item.partition("=")
        host, _, age = rest.rpartition("/")
        ages[id, host] = min(int(age), ages.get((id, host), int(age)))
    return [OldMember(*who, age_s) for who, age_s in sorted(ages.items())]


def old_member_warnings(nodes: Sequence[NodeInfo]) -> list[str]:
    names = ", ".join(str(each) for each in old_members(nodes) if each.age_s < RUNNING_S)
    recent = _describe_stopped([each for each in old_members(nodes) if RUNNING_S <= each.age_s < WARNED_S])
    stopped = [f"{text} This warning ends after an hour." for text in recent]
    return [*stopped, describe_running(names)] if names else stopped


def describe_running(names: str) -> str:
    return (
        f"Members of the cluster from before the restore are running: {names}. A quorum of them would accept writes "
        "that this cluster never gets. Stop those that do not stop by themselves, and restore or erase their machines. "
        + _BEFORE_ERASING
    )


def old_member_lines(nodes: Sequence[NodeInfo]) -> list[str]:
    return _describe_stopped([each for each in old_members(nodes) if each.age_s >= WARNED_S])


def _describe_stopped(gone: Sequence[OldMember]) -> list[str]:
    if not gone:
        return []
    return [
        f"Members of the cluster from before the restore ran {min(each.age_s for each in gone) // 60} min ago, and "
        f"have stopped or are out of reach: {', '.join(map(str, gone))}. {_BEFORE_ERASING}"
    ]
