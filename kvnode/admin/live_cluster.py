"""Follows a running cluster through changes of its leader and its members, and sends it MEMBER commands."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from kvclient import KVError, Unknown
from kvclient.errors import code_of
from kvclient.identity import compare_identities, describe_strangers
from kvclient.requests import Fields, command
from kvnode import versions
from kvnode.admin.connector import Connector, OutOfReach
from kvnode.admin.current_members import survey
from kvnode.admin.errors import Failure, OtherCluster, Refusal
from kvnode.config.members import Member
from kvnode.diagnosis.members_view import MembersView, newest_view

INFO_TIMEOUT_S = 2.0
REQUEST_TIMEOUT_S = 10.0
POLL_S = 0.2
PATIENCE_S = 10.0
"""How long an obstacle that may pass, such as an election, is tolerated."""


@dataclass(frozen=True, slots=True)
class State:
    """The leader's view and INFO raft. `infos` and `addresses` have the members that answered, by id."""

    view: MembersView
    leader: Fields
    infos: Mapping[str, Fields]
    addresses: Mapping[str, str]

    @property
    def members(self) -> dict[str, Member]:
        return {member.id: member for member in self.view.members}

    @property
    def down(self) -> list[str]:
        """The voters that the leader cannot reach."""
        return [id for id in self.view.voters if not self._progress(id).get("alive")]

    def acknowledged_seq(self, id: str) -> int:
        """Return the last seq that the leader knows the member to have, or 0 if the member is down."""
        progress = self._progress(id)
        return int(self.leader["last_seq"]) - progress["lag"] if progress.get("alive") else 0

    def catch_up(self, id: str, first_seq: int) -> tuple[str, int, int]:
        """Return what the member is fetching, how much it has and the total. The log counts from `first_seq`."""
        fields = self.infos.get(id, {})
        if total := int(fields.get("checkpoint_fetch_total_bytes", 0)):
            return f"{id} fetches the checkpoint", int(fields["checkpoint_fetched_bytes"]), total
        return f"{id} fetches the log", self.acknowledged_seq(id) - first_seq, int(self.leader["last_seq"]) - first_seq

    def _progress(self, id: str) -> dict[str, int]:
        pairs = (item.partition("=") for item in str(self.leader.get(f"member_{id}", "")).split(","))
        return {name: int(value) for name, _, value in pairs if value}


class LiveCluster:
    """`timeout` is in seconds, and covers all waiting. `leaving` is the id of the member to remove, if any."""

    def __init__(
        self,
        connector: Connector,
        given: Sequence[Member | str],
        timeout: float,
        warn: Callable[[str], None],
        leaving: str = "",
    ) -> None:
        self.connector = connector
        self._addresses = [each if isinstance(each, str) else each.client_address for each in given]
        self._deadline_s = time.monotonic() + timeout
        self._warn, self._leaving = warn, leaving
        self._has_answered = False
        self._reported: set[str] = set()

    def look(self) -> tuple[MembersView, dict[str, Fields]]:
        """Return the newest view, and INFO raft by address for its members that answer. Raises Failure."""
        view, answers = survey(self.connector, self._addresses, INFO_TIMEOUT_S)
        identity, foreign = compare_identities(answers, self.connector.cluster_identity)
        self._report_strangers(view, foreign)
        if view is None or not view.voters:
            problems = (f"{address}: {_why_no_view(fields)}" for address, fields in answers.items())
            raise Failure(f"no member is available: {'; '.join(problems)}. For advice, run `kvnode status`")
        found = {each.client_address: answers[each.client_address] for each in view.members}
        ids = {member.client_address: member.id for member in view.members}
        found = {at: fields for at, fields in found.items() if fields.get("node") == ids[at] and at not in foreign}
        self.connector, self._has_answered = self.connector.pinned_to(identity), True
        self._addresses = list(ids) if found else self._addresses  # The given nodes may be about to be removed.
        return view, found

    def _report_strangers(self, view: MembersView | None, foreign: Mapping[str, str]) -> None:
        """Raise OtherCluster. Only the removal of a member whose address another cluster has taken may continue."""
        if foreign.keys() <= self._reported:
            return
        text = describe_strangers(foreign)
        # Safety: A change must not go to whichever cluster comes first in an outdated list.
        if not self.connector.cluster_identity and not foreign.keys().isdisjoint(self._addresses):
            raise OtherCluster(f"the given addresses belong to different clusters; name one member with --node. {text}")
        if not (view and any(each.id == self._leaving and each.client_address in foreign for each in view.members)):
            raise OtherCluster(text)
        self._reported.update(foreign)
        self._warn(text)

    def state(self) -> State:
        """Wait for a leader whose members are committed. Raises Failure."""
        for _ in self.polls(PATIENCE_S):
            try:
                _, answers = self.look()
            except Failure as error:
                # A load balancer takes seconds to notice a frozen node.
                if isinstance(error, Refusal) or not (self._has_answered or "timed out" in str(error)):
                    raise
                reason = str(error)
                continue
            infos = {str(fields["node"]): fields for fields in answers.values()}
            newest = max(infos.values(), key=lambda each: (each["term"], each["role"] == "leader"), default={})
            if newest.get("role") != "leader":
                reason = _why_no_leader(newest)
                if self._is_leader_out_of_reach(newest):
                    break
            elif (view := newest_view([newest])) and view.is_committed:
                return State(view, newest, infos, {str(fields["node"]): at for at, fields in answers.items()})
            else:
                reason = str(newest.get("why_no_writes") or "the previous change of members is not committed yet")
        raise Failure(reason)

    def _is_leader_out_of_reach(self, follower: Fields) -> bool:
        """Whether waiting is useless, because the leader is well but the tunnel's node cannot relay to it."""
        routes, leader = self.connector.routes, follower.get("leader")
        is_well = "alive=1" in str(follower.get(f"member_{leader}"))
        can_relay = int(follower.get("cluster_version", 0)) >= versions.RELAYS
        return is_well and not can_relay and routes.is_indirect and leader not in routes.reached()

    def polls(self, seconds: float = float("inf")) -> Iterator[None]:
        """Yield at once, and then periodically for `seconds` or until the timeout."""
        deadline_s = min(self._deadline_s, time.monotonic() + seconds)
        yield
        while time.monotonic() < deadline_s:
            time.sleep(POLL_S)
            yield

    def change(self, action: str, member: str) -> None:
        """Repeat MEMBER ADD or MEMBER REMOVE until it is committed. Raises Failure."""
        reason = self.try_change(self.state(), action, member)  # A leader that hangs can use up the whole patience.
        for _ in self.polls(PATIENCE_S):
            if not (reason := reason and self.try_change(self.state(), action, member)):
                return
        raise Failure(reason)

    def try_change(self, state: State, action: str, member: str) -> str:
        """Return "" once the change is committed, or else a reason that may pass. Raises Refusal."""
        ids = [str(state.leader["node"]), *state.view.voters]
        # A node that is removed stops before it can reply. A sole voter must start its own replacement.
        leaving = self._leaving if self._leaving and len(state.view.voters) > 1 else member
        others = sorted((id for id in ids if id != leaving and id in state.addresses), key=state.down.__contains__)
        advice = f"this machine reaches no voter other than {leaving}; pass --node for a member that stays"
        if not others:
            return advice
        try:
            request = command("MEMBER", *action.split(), member)
            self.connector.execute(state.addresses[others[0]], request, REQUEST_TIMEOUT_S, any_member=True, but=leaving)
        except OutOfReach as error:
            if self.connector.routes.reached() == {leaving}:
                raise Refusal(advice) from None
            return error.text
        except Unknown as error:
            return f"the change is not confirmed ({error.reason}); check `kvnode status`, and run the command again"
        except KVError as error:
            if code_of(error.text) == "ERR":
                raise Refusal(error.text.removeprefix("ERR ")) from None
            return error.text.removeprefix("TRYAGAIN ")
        return ""


def _why_no_view(fields: Fields) -> str:
    if "problem" in fields:
        return str(fields["problem"])
    return "it has not joined a cluster yet" if "members" in fields else "it runs an earlier release; upgrade it first"


def _why_no_leader(fields: Fields) -> str:
    if fields.get("leader"):
        return (
            f"this machine cannot query the leader {fields['leader']}; check `kvnode status`, and pass the leader's "
            f"address with --node, or run `kvnode transfer-leader {fields['node']}`"
        )
    return (
        f"the change needs a leader, and there is none: {fields.get('why_no_leader', 'no member answers')}. "
        'If a quorum is lost for good, see "Recover from a lost quorum" in docs/operate/BACKUP.md'
    )
