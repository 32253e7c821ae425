"""The steps of `kvnode replace-member`, for a cluster that cannot change its members in the log."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial

from kvclient import KVError
from kvclient.cluster.node_info import NodeInfo
from kvclient.requests import command
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.retrying import Retrier
from kvnode.admin.cluster.survey import members_of, refuse_strangers, survey
from kvnode.admin.errors import Denied, Failure, NoAnswer, NotYet, Refusal
from kvnode.config.config import Member

REQUEST_TIMEOUT_S = 5.0
START_TIMEOUT_S = 10.0
"""Time for a replacement that was started just before this command to begin answering."""


class Replacement:
    """Points the running members at the new machines of the dead members `ids`. Its methods raise Failure.

    `timeout` is the number of seconds to wait until the new machines vote."""

    def __init__(self, connector: Connector, ids: Sequence[str], timeout: float) -> None:
        self._connector, self._ids, self._timeout = connector, ids, timeout

    def members_at(self, address: str) -> Sequence[Member]:
        """Return the member list of a new machine. Any other node still has the old list."""
        self._refuse_after_a_change([address])
        try:
            node = self._retrier(START_TIMEOUT_S).repeat(partial(self._info, address), on=NoAnswer)
        except NoAnswer as error:
            raise Failure(f"{address}: {error}. Nothing was changed.") from None
        if node.node not in self._ids:
            raise Refusal(f"--node must name the new machine of {' or '.join(self._ids)}, but {address} is {node.node}")
        return members_of(_with_members(node).roster)

    def check(self, members: Sequence[Member]) -> None:
        """Raise Refusal if this command does not apply to the cluster with the new member list `members`."""
        self._refuse_after_a_change([member.client_address for member in members])
        known = [member.id for member in members]
        if unknown := [id for id in self._ids if id not in known]:
            raise Refusal(f"{unknown[0]!r} is not a member of the cluster ({', '.join(known)})")

    def carry_out(self, members: Sequence[Member], say: Callable[[str], None]) -> None:
        try:
            changes = _plan_changes(members, self._ask_all(members), self._ids)
        except Failure as error:
            kind = Refusal if isinstance(error, Denied) else Failure
            raise kind(f"{error}. Nothing was changed.") from None
        if not changes:
            say("No address has changed.")
        for member, wanted in changes.items():
            self._set_members(member, wanted)
            say(f"{member.id} has the new member list.")
        retrier = self._retrier(self._timeout)
        for member in members:
            if member.id in self._ids:
                retrier.repeat(partial(self._require_vote, member))
                say(f"{member.id} at {member.client_address} has caught up and votes.")

    def _retrier(self, timeout_s: float) -> Retrier:
        return Retrier(self._connector.system, min(self._timeout, timeout_s))

    def _refuse_after_a_change(self, addresses: Sequence[str]) -> None:
        with suppress(Denied):  # The later checks report it.
            view = survey(self._connector, addresses, REQUEST_TIMEOUT_S)
            refuse_strangers(view)
            if view.roster.seq:
                raise Refusal(
                    "this cluster has changed its members, so a new machine needs a new id: run "
                    f"`kvnode member replace {self._ids[0]} NEW_ID=HOST:PORT`"
                )

    def _info(self, address: str) -> NodeInfo:
        return self._connector.info(address, "raft", REQUEST_TIMEOUT_S)

    def _ask_all(self, members: Sequence[Member]) -> dict[str, NodeInfo]:
        starting = self._retrier(START_TIMEOUT_S)
        return {
            each.id: starting.repeat(partial(self._ask, each)) if each.id in self._ids else self._ask(each)
            for each in members
        }

    def _ask(self, member: Member) -> NodeInfo:
        try:
            node = self._info(member.client_address)
        except NoAnswer as error:
            raise NotYet(f"{member.id} at {member.client_address}: {error}") from None
        if node.node != member.id:
            raise Failure(f"the node at {member.client_address} is {node.node}, not {member.id}")
        return _with_members(node)

    def _set_members(self, member: Member, wanted: Sequence[Member]) -> None:
        request = command("CONFIG", "SET", "cluster", ",".join(map(str, wanted)))
        try:
            self._connector.execute(member.client_address, request, REQUEST_TIMEOUT_S)
        except KVError as error:
            raise Failure(f"{member.id} did not accept the new member list: {error.text}") from None

    def _require_vote(self, member: Member) -> None:
        try:
            if (node := self._ask(member)).may_vote:
                return
            reason = node.why_no_leader or "it is catching up, or a member cannot reach its peer port"
        except Denied:
            raise
        except Failure as error:  # The node answers -LOADING while it installs a checkpoint.
            reason = str(error)
        raise NotYet(f"{member.id} does not vote yet: {reason}. Run the command again to keep waiting.")


def _with_members(node: NodeInfo) -> NodeInfo:
    if not node.members:
        raise Failure(f"{node.node} runs an earlier release; upgrade it first")
    return node


def _plan_changes(
    members: Sequence[Member], infos: Mapping[str, NodeInfo], ids: Collection[str]
) -> dict[Member, list[Member]]:
    """Return the new member list for each member that needs one. Raises Failure if the replacement is not safe.

    A node keeps its own peer addresses for the members that stay, because these may differ from node to node."""
    given = {member.id: member for member in members}
    changes = {}
    for member in members:
        info = infos[member.id]
        listed = members_of(info.roster)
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
                if not infos[new.id].leader:
                    raise Failure(f"{new.id} keeps its peer address, but follows no leader yet. Try again once it does")
                continue
            if info.reaches(old.id):
                raise Failure(
                    f"{old.id} is not dead: {member.id} is connected to it at {old.peer_address}. Check the ID, or "
                    "shut down that machine"
                )
            # Safety: a voter may be a machine that was replaced earlier, and would lack acknowledged writes.
            if infos[new.id].may_vote:
                raise Failure(f"{new.id} at {new.client_address} is already a voter; start it with an empty directory")
    return changes
