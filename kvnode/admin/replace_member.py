"""Decides whether a member's machine can be replaced safely, and which members need a new member list."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from kvnode.admin.errors import Failure
from kvnode.config.config import Member, parse_members

Fields = Mapping[str, str | int]
"""A node's `INFO raft`."""


def plan_changes(
    members: Sequence[Member], infos: Mapping[str, Fields], ids: Collection[str]
) -> dict[Member, list[Member]]:
    """Return the new member list for each member that needs one. Raises Failure if the replacement is not safe.

    A node keeps its own peer addresses for the members that stay, because these may differ from node to node."""
    given = {member.id: member for member in members}
    changes = {}
    for member in members:
        info = infos[member.id]
        listed = parse_members(str(info["members"]))
        if [each.id for each in listed] != list(given):
            raise Failure(f"{member.id} at {member.client_address} belongs to a cluster with other members")
        wanted = [given[each.id] if each.id in ids and member.id not in ids else each for each in listed]
        for old, new in zip(listed, wanted, strict=True):
            if new.client_address != given[new.id].client_address:
                raise Failure(
                    f"{member.id} has {new.id} at {new.client_address}, but the given member list has it at "
                    f"{given[new.id].client_address}. Correct the list, or pass {new.id} too if it is being replaced"
                )
            if old == new:
                continue
            changes[member] = wanted
            if old.peer_address == new.peer_address:  # The members connect to the new node without being told.
                if not infos[new.id]["leader"]:
                    raise Failure(f"{new.id} keeps its peer address, but follows no leader yet. Try again once it does")
                continue
            if "alive=1" in str(info[f"member_{old.id}"]).split(","):
                raise Failure(
                    f"{old.id} is not dead: {member.id} is connected to it at {old.peer_address}. Check the ID, or "
                    "shut down that machine"
                )
            # Safety: a voter may be a machine that was replaced earlier, and would lack acknowledged writes.
            if infos[new.id]["may_vote"]:
                raise Failure(f"{new.id} at {new.client_address} is already a voter; start it with an empty directory")
    return changes
