"""The warnings about the set of members."""

from __future__ import annotations

from collections.abc import Sequence

from kvclient.cluster.node_info import NodeInfo
from kvclient.cluster.view import ClusterView


def member_warnings(view: ClusterView) -> list[str]:
    """Return the warnings about removed nodes, unfinished changes, two voters, `join` and new addresses."""
    roster, lines = view.roster, []
    for member in view.nodes:
        if member.node in roster.gone:
            lines.append(f"{member.node} was removed from the cluster but is still running. Stop it.")
    alive = [member for member in view.nodes if member.node not in roster.removed]
    if roster.learner:
        why = next((f": {member.why_not_promoted}" for member in alive if member.why_not_promoted), "")
        lines.append(f"{roster.learner} is a learner and does not vote yet{why}.")
        if not any(each.id == roster.learner and (each.info.node or each.is_denied) for each in view.answers):
            lines.append(
                f"If {roster.learner} is not running, start it with --join {roster.cluster_id}, or run "
                f"`kvnode member remove {roster.learner}`."
            )
    leaving = view.leader.leaving if view.leader else ""
    if leaving and roster.learner:
        lines.append(f"{roster.learner} replaces {leaving}, which the cluster removes once {roster.learner} is ready.")
    elif leaving:
        lines.append(
            f"{leaving} has been replaced, and the cluster removes it once all other voters are available. If one is "
            f"gone for good, remove that one, and {leaving} stays."
        )
    if len(roster.voters) == 2:
        advice = "" if roster.learner else " Add a third with `kvnode member add`."
        lines.append(f"The cluster has two voters, so it stops if either fails.{advice}")
    needing = [member for member in alive if member.join == "" and member.join_need != "none"]
    without_join = ", ".join(member.node for member in needing)
    if roster.seq and without_join and any(member.leader for member in alive):  # A restore refuses `join`.
        lines.append(
            f'The members have changed, so set join = "{roster.cluster_id}" on {without_join}. Without it, members '
            "that lose their disks may fail to rejoin, or found a second cluster. If `kvnode member` has put it in the "
            f"node folders, run `sh push.sh {without_join.replace(',', '')}`."
        )
    return lines + _moved_warnings(alive, has_leader=any(member.leader for member in alive))


def _moved_warnings(alive: Sequence[NodeInfo], *, has_leader: bool) -> list[str]:
    lines = {}
    for moved in (each for member in alive for each in member.moved_members):
        id, _, address = moved.partition("=")
        cure = (
            f"stop it, and run `kvnode member replace {id} NEW_ID={address} --no-wait`"
            if has_leader
            else f"put {moved} in the cluster setting of every member, and restart them"
        )
        lines[id] = (
            f"{id} seems to run at {address}, and does not answer at its listed peer address. If it has moved, {cure}. "
            "Otherwise check DNS and the firewall."
        )
    return list(lines.values())
