"""The checks before MEMBER ADD. An id can be added only once, so a mistake must be found before it is logged."""

from __future__ import annotations

from kvclient.advice import Cause
from kvclient.cluster.node_info import NodeInfo
from kvclient.cluster.strangers import why_foreign
from kvnode import versions
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.live_cluster import INFO_TIMEOUT_S, LeaderState
from kvnode.admin.cluster.survey import members_of
from kvnode.admin.errors import Denied, NoAnswer, Refusal
from kvnode.config.members import ConfigError, Member, check_new_member, duplicates


def check_version(state: LeaderState) -> None:
    if (version := state.leader.cluster_version) < versions.MEMBERSHIP:
        raise Refusal(
            f"a change of members needs cluster version {versions.MEMBERSHIP}, but this cluster has {version}. Upgrade "
            "and start all members, and run `kvnode upgrade finish`. If a dead machine prevents that, "
            "see `kvnode replace-member --help`"
        )


def can_replace(state: LeaderState) -> bool:
    """Whether the cluster knows MEMBER REPLACE."""
    return state.leader.cluster_version >= versions.REPLACEMENTS


def leaving(state: LeaderState) -> str:
    """Return the voter that the leader will remove to finish a replacement, or ""."""
    return state.leader.leaving


def check_known(state: LeaderState, id: str) -> None:
    if id not in state.members and id not in state.roster.removed:
        raise Refusal(f"{id!r} is not a member of the cluster ({', '.join(state.members)})")


def check_new(state: LeaderState, new: Member, old: str) -> None:
    """Raise Refusal if `new` can never be added. `old` is the id that it replaces, or ""."""
    if new.id == old:
        raise Refusal(f"the new machine needs a new id, because {old} is removed for good")
    if new.id in state.roster.removed:
        raise Refusal(f"{new.id} was removed from this cluster, and an id is never reused; choose another")
    is_movable = new.id == state.roster.learner and can_replace(state) and not state.acknowledged_seq(new.id)
    if (known := state.members.get(new.id)) is None or is_movable:
        freed = new.id, old if takes_address(state, new, old) else ""
        others = [each for each in state.members.values() if each.id not in freed]
        try:
            check_new_member(new, others or list(state.members.values()))
        except ConfigError as error:
            raise Refusal(str(error)) from None
    elif known != new:
        raise Refusal(f"{new.id} is already a member, at {known.address}; choose another id")
    elif {old, new.id} <= {*state.roster.voters} and len(state.roster.voters) % 2 and old != leaving(state):
        # An interrupted replacement leaves a cluster of one, three or five with an even number of voters.
        raise Refusal(
            f"{new.id} is already a voter, so this would leave {len(state.roster.voters) - 1} voters. Give the new "
            f"machine's id and address, or run `kvnode member remove {old}` if that number is right"
        )


def takes_address(state: LeaderState, new: Member, old: str) -> bool:
    return old in state.members and bool(duplicates([state.members[old], new]))


def why_blocked(state: LeaderState, new: Member, old: str) -> str:
    """Return why `new` could not become a voter now, or "". A dead member can be replaced despite other troubles."""
    if takes_address(state, new, old) and old in state.roster.voters and old not in state.down:
        return f"{old} is still running at that address; stop it first, or give {new.id} another address"
    if leaving(state) and not state.roster.learner and new.id not in state.members:
        return f"{leaving(state)} is still being replaced; see `kvnode status`"
    if old and old == leaving(state) and new.id not in state.members:
        return f"{state.roster.learner} already replaces {old}; first run `kvnode member remove {state.roster.learner}`"
    if new.id in state.members or old in state.down or old in state.roster.removed:
        return ""
    if state.roster.learner not in ("", old):
        return (
            f"{state.roster.learner} is still joining, and members change one at a time; wait until it votes, or run "
            f"`kvnode member remove {state.roster.learner}`"
        )
    return needs_voters(new.id, state.down) if state.down else ""


def needs_voters(id: str, down: list[str]) -> str:
    return (
        f"{id} cannot vote until every voter has answered it, and the leader cannot reach {', '.join(down)}. Start "
        f"{down[0]}, or, if it is gone for good, run `kvnode member replace {down[0]} ID=HOST:PORT` or "
        f"`kvnode member remove {down[0]}`"
    )


def needing_join(state: LeaderState) -> list[str]:
    """Return the members whose folders should get `join`. Earlier releases always need it."""
    return [id for id, info in state.infos.items() if not info.join and info.join_need != "none"]


def why_join_is_needed(state: LeaderState) -> str:
    if len(state.members) > 1 or state.leader.join or state.roster.seq or state.leader.join_need == "advised":
        return ""
    return (
        f"{state.leader.node} would found a second cluster if it lost its disk. First put "
        f'join = "{state.roster.cluster_id}" in its config file, which it reloads, or restart it with '
        f"--join {state.roster.cluster_id}"
    )


def check_resolves(connector: Connector, new: Member) -> None:
    """Raise Refusal if the new member's host does not resolve.

    A separate peer host is not checked, because it may be a name that only the members can resolve."""
    try:
        connector.system.look_up(new.host).result()
    except OSError as error:
        raise Refusal(f"cannot resolve {new.host}: {error.strerror}. Check the name, or add it to DNS first") from None


def why_absent(connector: Connector, state: LeaderState, new: Member) -> str:
    """Return "" if the new node answers at its address, or why nothing does. Raises Refusal if something else does."""
    try:
        info = connector.pinned_to("").info(new.client_address, "raft", INFO_TIMEOUT_S)
    except Denied as error:
        raise Refusal(
            f"the server at {new.client_address} does not have this cluster's users and TLS settings, so check the "
            f"address and the files of {new.id} ({error.reason})"
        ) from None
    except NoAnswer as error:
        if error.cause in (Cause.WRONG_PORT, Cause.OTHER_SERVICE):
            raise Refusal(f"something other than {new.id} has that address ({new.client_address}: {error})") from None
        return str(error)
    if reason := _why_wrong_node(info, state, new):
        raise Refusal(f"the node at {new.client_address} {reason}")
    return ""


def _why_wrong_node(info: NodeInfo, state: LeaderState, new: Member) -> str:
    if info.node != new.id:
        return f"is {info.node}, not {new.id}; check the address"
    if not info.cluster_id:
        return "runs an earlier release; upgrade it first"
    if foreign := why_foreign(info, state.roster):
        return (
            f"{foreign}. Check the address, or restart that node with an empty data directory and "
            f"--join {state.roster.cluster_id}"
        )
    if info.cluster_version_max < versions.MEMBERSHIP:
        return f"does not allow cluster version {versions.MEMBERSHIP}; remove its cluster_version_max"
    own = next(member for member in members_of(info.roster) if member.id == new.id)
    if own.peer_port != new.peer_port or (new.peer_host != new.host and own.peer_host != new.peer_host):
        return f"has the peer address {own.peer_address}, not {new.peer_address}; correct one of them"
    return ""
