"""The checks before MEMBER ADD. An id can be added only once, so a mistake must be found before it is logged."""

from __future__ import annotations

import socket

from kvclient.advice import HTTP_PORT, PEER_PORT
from kvclient.requests import Fields
from kvnode import versions
from kvnode.admin.connector import NOT_A_KVNODE, SENTINEL_PORT, Connector
from kvnode.admin.errors import Denied, NoAnswer, Refusal
from kvnode.admin.live_cluster import INFO_TIMEOUT_S, State
from kvnode.config.members import ConfigError, Member, check_new_member, duplicates, parse_members

_OTHER_SERVICES = NOT_A_KVNODE, SENTINEL_PORT.reason, PEER_PORT.reason, HTTP_PORT.reason, "speak the Redis protocol"


def check_version(state: State) -> None:
    if (version := int(state.leader.get("cluster_version", 0))) < versions.MEMBERSHIP:
        raise Refusal(
            f"a change of members needs cluster version {versions.MEMBERSHIP}, but this cluster has {version}. Upgrade "
            "and start all members, and run `kvnode upgrade finish`. If a dead machine prevents that, "
            "see `kvnode replace-member --help`"
        )


def can_replace(state: State) -> bool:
    """Whether the cluster knows MEMBER REPLACE."""
    return int(state.leader["cluster_version"]) >= versions.REPLACEMENTS


def leaving(state: State) -> str:
    """Return the voter that the leader will remove to finish a replacement, or ""."""
    return str(state.leader.get("leaving", ""))


def check_known(state: State, id: str) -> None:
    if id not in state.members and id not in state.view.removed:
        raise Refusal(f"{id!r} is not a member of the cluster ({', '.join(state.members)})")


def check_new(state: State, new: Member, old: str) -> None:
    """Raise Refusal if `new` can never be added. `old` is the id that it replaces, or ""."""
    if new.id == old:
        raise Refusal(f"the new machine needs a new id, because {old} is removed for good")
    if new.id in state.view.removed:
        raise Refusal(f"{new.id} was removed from this cluster, and an id is never reused; choose another")
    is_movable = new.id == state.view.learner and can_replace(state) and not state.acknowledged_seq(new.id)
    if (known := state.members.get(new.id)) is None or is_movable:
        freed = new.id, old if takes_address(state, new, old) else ""
        others = [each for each in state.view.members if each.id not in freed]
        try:
            check_new_member(new, others or list(state.view.members))
        except ConfigError as error:
            raise Refusal(str(error)) from None
    elif known != new:
        raise Refusal(f"{new.id} is already a member, at {known.address}; choose another id")
    elif {old, new.id} <= {*state.view.voters} and len(state.view.voters) % 2 and old != leaving(state):
        # An interrupted replacement leaves a cluster of one, three or five with an even number of voters.
        raise Refusal(
            f"{new.id} is already a voter, so this would leave {len(state.view.voters) - 1} voters. Give the new "
            f"machine's id and address, or run `kvnode member remove {old}` if that number is right"
        )


def takes_address(state: State, new: Member, old: str) -> bool:
    return old in state.members and bool(duplicates([state.members[old], new]))


def why_blocked(state: State, new: Member, old: str) -> str:
    """Return why `new` could not become a voter now, or "". A dead member can be replaced despite other troubles."""
    if takes_address(state, new, old) and old in state.view.voters and old not in state.down:
        return f"{old} is still running at that address; stop it first, or give {new.id} another address"
    if leaving(state) and not state.view.learner and new.id not in state.members:
        return f"{leaving(state)} is still being replaced; see `kvnode status`"
    if old and old == leaving(state) and new.id not in state.members:
        return f"{state.view.learner} already replaces {old}; first run `kvnode member remove {state.view.learner}`"
    if new.id in state.members or old in state.down or old in state.view.removed:
        return ""
    if state.view.learner not in ("", old):
        return (
            f"{state.view.learner} is still joining, and members change one at a time; wait until it votes, or run "
            f"`kvnode member remove {state.view.learner}`"
        )
    return needs_voters(new.id, state.down) if state.down else ""


def needs_voters(id: str, down: list[str]) -> str:
    return (
        f"{id} cannot vote until every voter has answered it, and the leader cannot reach {', '.join(down)}. Start "
        f"{down[0]}, or, if it is gone for good, run `kvnode member replace {down[0]} ID=HOST:PORT` or "
        f"`kvnode member remove {down[0]}`"
    )


def needing_join(state: State) -> list[str]:
    """Return the members whose folders should get `join`. Earlier releases always need it."""
    return [id for id, fields in state.infos.items() if not fields.get("join") and fields.get("join_need") != "none"]


def why_join_is_needed(state: State) -> str:
    if len(state.members) > 1 or state.leader["join"] or state.view.seq or state.leader.get("join_need") == "advised":
        return ""
    return (
        f"{state.leader['node']} would found a second cluster if it lost its disk. First put "
        f'join = "{state.view.cluster_id}" in its config file, which it reloads, or restart it with '
        f"--join {state.view.cluster_id}"
    )


def check_resolves(new: Member) -> None:
    """A separate peer host is not checked, because it may be a name that only the members can resolve."""
    try:
        socket.getaddrinfo(new.host, new.client_port, type=socket.SOCK_STREAM)
    except OSError as error:
        raise Refusal(f"cannot resolve {new.host}: {error.strerror}. Check the name, or add it to DNS first") from None


def why_absent(connector: Connector, state: State, new: Member) -> str:
    """Return "" if the new node answers at its address, or why nothing does. Raises Refusal if something else does."""
    try:
        fields = connector.pinned_to("").info(new.client_address, "raft", INFO_TIMEOUT_S)
    except Denied as error:
        raise Refusal(
            f"the server at {new.client_address} does not have this cluster's users and TLS settings, so check the "
            f"address and the files of {new.id} ({error.reason})"
        ) from None
    except NoAnswer as error:
        if any(text in str(error) for text in _OTHER_SERVICES):
            raise Refusal(f"something other than {new.id} has that address ({new.client_address}: {error})") from None
        return str(error)
    if reason := _why_wrong_node(fields, state, new):
        raise Refusal(f"the node at {new.client_address} {reason}")
    return ""


def _why_wrong_node(fields: Fields, state: State, new: Member) -> str:
    if fields["node"] != new.id:
        return f"is {fields['node']}, not {new.id}; check the address"
    if "cluster_id" not in fields:
        return "runs an earlier release; upgrade it first"
    is_foreign = fields["cluster_identity"] not in ("", state.leader["cluster_identity"])
    if is_foreign or str(fields["cluster_id"]) != state.view.cluster_id:
        name = "cluster_identity" if is_foreign else "cluster_id"
        return (
            f"belongs to another cluster: its {name} is {fields[name]}, not {state.leader[name]}. Check the address, "
            f"or restart that node with an empty data directory and --join {state.view.cluster_id}"
        )
    if int(fields["cluster_version_max"]) < versions.MEMBERSHIP:
        return f"does not allow cluster version {versions.MEMBERSHIP}; remove its cluster_version_max"
    own = next(member for member in parse_members(str(fields["members"])) if member.id == new.id)
    if own.peer_port != new.peer_port or (new.peer_host != new.host and own.peer_host != new.peer_host):
        return f"has the peer address {own.peer_address}, not {new.peer_address}; correct one of them"
    return ""
