"""The warnings about the set of members."""

from __future__ import annotations

from collections.abc import Sequence

from kvnode.diagnosis import Fields
from kvnode.diagnosis.members_view import newest_view


def member_warnings(statuses: Sequence[Fields]) -> list[str]:
    """Return the warnings about removed nodes, unfinished changes, two voters, `join` and new addresses."""
    alive = [member for member in statuses if member["alive"]]
    view, lines = newest_view(alive), []
    if view is None:
        return []
    for member in alive:
        if view.is_committed and member["id"] in view.removed:
            lines.append(f"{member['id']} was removed from the cluster but is still running. Stop it.")
    alive = [member for member in alive if member["id"] not in view.removed]
    if view.learner:
        why = next((f": {member['why_not_promoted']}" for member in alive if member.get("why_not_promoted")), "")
        lines.append(f"{view.learner} is a learner and does not vote yet{why}.")
        if not any(member["id"] == view.learner and ("node" in member or "denied" in member) for member in statuses):
            lines.append(
                f"If {view.learner} is not running, start it with --join {view.cluster_id}, or run "
                f"`kvnode member remove {view.learner}`."
            )
    leader = next((member for member in alive if member.get("role") == "leader"), {})
    if (leaving := leader.get("leaving")) and view.learner:
        lines.append(f"{view.learner} replaces {leaving}, which the cluster removes once {view.learner} is ready.")
    elif leaving:
        lines.append(
            f"{leaving} has been replaced, and the cluster removes it once all other voters are available. If one is "
            f"gone for good, remove that one, and {leaving} stays."
        )
    if len(view.voters) == 2:
        advice = "" if view.learner else " Add a third with `kvnode member add`."
        lines.append(f"The cluster has two voters, so it stops if either fails.{advice}")
    needing = [member for member in alive if member.get("join") == "" and member.get("join_need") != "none"]
    without_join = ", ".join(str(member["id"]) for member in needing)
    if view.seq and without_join and any(member.get("leader") for member in alive):  # A restore refuses `join`.
        lines.append(
            f'The members have changed, so set join = "{view.cluster_id}" on {without_join}. Without it, members that '
            "lose their disks may fail to rejoin, or found a second cluster. If `kvnode member` has put it in the "
            f"node folders, run `sh push.sh {without_join.replace(',', '')}`."
        )
    return lines + _moved_warnings(alive, has_leader=any(member.get("leader") for member in alive))


def _moved_warnings(alive: Sequence[Fields], *, has_leader: bool) -> list[str]:
    lines = {}
    for moved in filter(None, ",".join(str(member.get("moved_members", "")) for member in alive).split(",")):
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
