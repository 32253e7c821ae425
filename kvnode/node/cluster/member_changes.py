"""Decides on the leader whether a member may be added, promoted or removed, and logs the change.

The leader keeps no state for a request. The requesting node repeats it until the change is committed or refused
(member_requests.py). docs/internals/design/membership.md explains the rules.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from kvnode import log_events, versions
from kvnode.config.config import Config
from kvnode.config.members import ConfigError, Member, check_new_member, is_generated_name, parse_member
from kvnode.membership import Membership
from kvnode.node.context import NodeContext
from kvnode.node.peers.contacts import logged_members
from kvnode.node.peers.peers import Peers
from kvnode.raft.leader import NON_VOTER, Leader
from kvnode.reply import CommandError
from kvnode.store.effects import Entry


class MemberChanges:
    """The leader's side of adding, promoting and removing members.

    `propose` logs an entry in a record of its own. It may be called only while `can_propose` returns True."""

    def __init__(
        self, node: NodeContext, peers: Peers, propose: Callable[[Entry], None], can_propose: Callable[[], bool]
    ) -> None:
        self._config = node.config
        self._turn = node.turn
        self._raft = node.raft
        self._disk = node.disk
        self._evaluation = node.evaluation
        self._peers = peers
        self._propose = propose
        self._can_propose = can_propose

    def advance(self, member: str, is_removal: bool) -> bool:
        """Take the next step toward the change of a MemberRequest. Return whether that change is committed.

        Raises CommandError if it is refused. The code is TRYAGAIN if the reason may pass, and otherwise ERR."""
        leader = self._raft.leading
        if leader is None or not leader.has_committed:
            return False
        old, _, new = member.rpartition(" ")
        try:
            is_logged = self._remove(leader, member) if is_removal else self._add(leader, parse_member(new), old)
        except ConfigError as error:
            raise CommandError(f"ERR {error}") from None
        return is_logged and not self._raft.is_changing_members

    def _current(self) -> Membership:
        """Return the membership with addresses. The first change takes them from the leader's member list."""
        membership = self._raft.membership
        if membership.seq:
            return membership
        known = self._peers.contacts.addresses()
        if unknown := ", ".join(voter for voter in membership.voters if voter not in known):
            raise CommandError(f"ERR the cluster setting of the leader {self._raft.id} has no address for {unknown}")
        return replace(membership, addresses={voter: known[voter].address for voter in membership.voters})

    # Adding

    def _add(self, leader: Leader, member: Member, old: str) -> bool:
        """`old` is the voter to replace, or the learner's own id to change only its address, or ""."""
        current = self._current()
        known = logged_members(current) | self._peers.contacts.addresses()  # The contacts lack a change of this turn.
        if member.id in current.removed:
            if member.id not in self._raft.memberships[0].removed:
                return False  # The removal may still be truncated.
            raise CommandError(
                f"ERR {member.id} was removed from this cluster, and an id is never reused; choose another"
            )
        wanted = current.with_learner(member.id, member.address)
        if old:
            wanted = self._with_leaving(current, wanted, old)
        is_correction = bool(old) and member.id == current.learner and wanted != current
        if member.id in current.ids:
            is_there = member.address in (current.addresses[member.id], known[member.id].address)
            if is_there and not is_correction:
                return True
            if is_there and self._raft.is_changing_members:
                return False  # This request may have added the learner, so a refusal would be wrong.
            # Safety: a voter's old machine could return with its votes, so only a learner's address may change.
            if not is_there and (not is_correction or self._peers.is_up(member.id)):
                raise CommandError(
                    f"ERR {member.id} is already a member, at {known[member.id].address}; choose another id"
                )
        else:
            self._refuse_while_joining(current)
            if current.leaving:
                raise CommandError(f"TRYAGAIN {current.leaving} is still being replaced; wait until it is removed")
        check_new_member(member, [known[each] for each in current.ids if each != member.id])
        if join_need(self._config) == "required":
            # Safety: with an empty directory, this node would found a second cluster that has the same id.
            raise CommandError(
                f"ERR {self._raft.id} would found a second cluster if it lost its disk; first put "
                f'join = "{self._peers.links.cluster_id}" in its config file, or restart it with that as --join'
            )
        if self._is_ready(leader):
            self._log(wanted)
        return False

    def _with_leaving(self, current: Membership, wanted: Membership, old: str) -> Membership:
        if reason := self._evaluation.host.why_not_version(versions.REPLACEMENTS):
            raise CommandError(f"TRYAGAIN {reason}")
        if old in (wanted.learner, current.leaving, *current.removed):
            return wanted
        if old not in current.voters:
            raise CommandError(f"ERR {old!r:.80} is not a voter of the cluster ({', '.join(current.voters)})")
        if wanted.learner in current.voters:
            raise CommandError(f"ERR {wanted.learner} is already a voter, so it cannot replace {old}")
        return replace(wanted, leaving=old)

    def _refuse_while_joining(self, current: Membership) -> None:
        if current.learner:
            raise CommandError(
                f"TRYAGAIN {current.learner} is still joining, and members change one at a time; wait until it votes, "
                "or remove it"
            )

    def maybe_promote(self) -> None:
        """Make the learner a voter once it is fit. Call this periodically."""
        raft, leader = self._raft, self._raft.leading
        if leader is None or not raft.membership.learner or not leader.may_change_members:
            return
        if self._can_propose() and not leader.is_transferring and not why_not_promoted(leader, self._peers):
            self._log(raft.membership.promoted())

    # Removing

    def maybe_finish_replacement(self) -> None:
        """Remove the leaving voter once its successor votes. Call this periodically.

        A dead one would block the promotion, so the learner asks for its removal (voter_admission.py)."""
        membership = self._raft.membership
        if membership.leaving and not membership.learner:
            with suppress(CommandError):  # It is needed while another voter is down.
                self.advance(membership.leaving, is_removal=True)

    def _remove(self, leader: Leader, member: str) -> bool:
        current = self._current()
        if member in current.removed:
            return True
        if member not in current.ids:
            raise CommandError(f"ERR {member!r:.80} is not a member of the cluster ({', '.join(current.ids)})")
        if current.voters == (member,):
            raise CommandError(f"ERR {member} is the only voter of the cluster")
        frees_quorum = self._raft.has_disk_space and member in leader.full_members_blocking_quorum()
        if not self._is_ready(leader, frees_quorum=frees_quorum):
            return False
        remaining = current.without(member)  # This cancels a replacement, because its voter may now be needed.
        if member in current.voters:
            unavailable = leader.unavailable(current.voters)
            if current.learner and current.leaving in unavailable and current.leaving != member:
                remaining = replace(remaining, leaving=current.leaving)  # It still blocks the learner.
            if unavailable and leader.is_new:
                return False  # Their first replies may be on the way.
            if member not in unavailable:
                self._refuse_while_joining(current)
                if unavailable:
                    raise CommandError(
                        f"TRYAGAIN {member} is needed while {' and '.join(unavailable.values())}; first bring back or "
                        f"remove {', '.join(unavailable)}"
                    )
            if reason := _why_no_quorum(leader, current.without(member)):
                raise CommandError(f"TRYAGAIN {reason}")
        if member == self._raft.id:
            self._hand_over(leader)  # Safety: a leader always counts itself, so only its successor may remove it.
        else:
            self._log(remaining)
        return False

    def _hand_over(self, leader: Leader) -> None:
        if reason := leader.request_transfer(None):
            raise CommandError(f"TRYAGAIN the leader {self._raft.id} cannot transfer its leadership: {reason}")
        fields: dict[str, object] = {"to": leader.successor, "because": "it is being removed"}
        self._turn.log_event("info", log_events.TRANSFERRING_LEADERSHIP, **fields)

    # Logging

    def _is_ready(self, leader: Leader, *, frees_quorum: bool = False) -> bool:
        """Whether a change can be logged now. Raises CommandError if the request should not wait for that."""
        if self._disk.refusal is not None and not frees_quorum:
            raise CommandError(self._disk.refusal)
        if leader.is_transferring or not self._can_propose():
            return False
        if reason := self._evaluation.host.why_not_version(versions.MEMBERSHIP):
            raise CommandError(f"TRYAGAIN {reason}")
        if not leader.may_change_members:
            raise CommandError("TRYAGAIN the previous change of members is not committed yet")
        return True

    def _log(self, membership: Membership) -> None:
        open_entries = len(self._evaluation.effects)  # They are logged first.
        self._propose(membership.entry(self._raft.index.last_seq + open_entries + 1))


def join_need(config: Config) -> str:
    """Return whether a founder needs the setting `join` once the members change: required, advised or none.

    With an empty directory, it relies on the members that dial it. It must be able to trust them (split_guard.py), and
    a sole founder waits for them only briefly."""
    is_generated = is_generated_name(config.cluster_name)
    if config.join or (config.peers and (is_generated or (config.cluster_name and config.tls_cert_file))):
        return "none"
    return "advised" if config.peers or is_generated else "required"


def why_not_promoted(leader: Leader, peers: Peers) -> str:
    """Return why the learner cannot become a voter yet, or ""."""
    membership = peers.raft.membership
    learner = membership.learner
    reason = peers.links.why_refused(learner) or leader.unavailable((learner,)).get(learner)
    if reason == f"{learner} {NON_VOTER}":
        needs = f"{learner} needs all data and a reply from every voter"
        return ", but ".join([needs, *leader.unavailable(membership.voters).values()][:2])
    if reason:
        return reason
    if peers.links.versions.get(learner, 0) < versions.MEMBERSHIP:
        return f"{learner} does not allow cluster version {versions.MEMBERSHIP}; remove its cluster_version_max"
    return _why_no_quorum(leader, membership.promoted())


def _why_no_quorum(leader: Leader, membership: Membership) -> str:
    """Safety: a change takes effect before it commits, so without a quorum of the new voters it stops the cluster."""
    unavailable, count = leader.unavailable(membership.voters), len(membership.voters)
    if count - len(unavailable) >= membership.quorum:
        return ""
    return f"a quorum would be {membership.quorum} of {count}, but {' and '.join(unavailable.values())}"
