"""The steps of `kvnode member add`, `replace` and `remove`.

Each step follows from the state of the cluster, so a command that is repeated continues where it was interrupted.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

from kvclient.advice import Cause
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.live_cluster import INFO_TIMEOUT_S, LeaderState, LiveCluster
from kvnode.admin.cluster.retrying import PATIENCE_S, try_commit
from kvnode.admin.errors import Denied, Failure, NoAnswer, NotYet, Refusal
from kvnode.admin.members import checks
from kvnode.admin.members.folders import Folders
from kvnode.admin.members.history import ended_history
from kvnode.admin.members.instructions import settings_to_keep, start_steps
from kvnode.admin.members.sending import commit_change, send_change
from kvnode.admin.reporter import Progress, Reporter
from kvnode.config.members import Member

QUIET_S = 2.0
"""A reason for waiting is reported once it has lasted this long."""


class MemberSteps:
    """Changes the members of a running cluster, and keeps the operator's files in step.

    `folders` is None unless the cluster was made by `kvnode init`. `say` prints results and instructions."""

    def __init__(
        self, cluster: LiveCluster, folders: Folders | None, reporter: Reporter, say: Callable[[str], None]
    ) -> None:
        self.cluster, self._folders, self._reporter, self._say = cluster, folders, reporter, say
        self._now_s = cluster.connector.system.now_s
        self._reason, self._reason_due_s = "", 0.0  # why the change is waiting, and when to say so
        self._display = ExitStack()
        self._bar: tuple[str, Progress] | None = None  # the title and the progress bar of a catch-up
        self._done = 0  # the progress that was shown last

    def bring_in(self, new: Member, old: str, *, no_wait: bool, only_prepare: bool) -> None:
        """Take all steps of `kvnode member add`, or of `kvnode member replace` if `old` is given."""
        if no_wait and old and not checks.can_replace(self.cluster.state()):
            raise Refusal(
                "--no-wait needs cluster version 4. Run `kvnode upgrade finish`, or omit --no-wait and start "
                f"{new.id} while the command waits"
            )
        steps = self.prepare(new, old, must_resolve=not no_wait)
        if no_wait and not only_prepare:
            self.add_learner(new, old)
            self.finish()
        if steps:
            self._say(steps)
        if only_prepare:
            self._say("The cluster has not changed. To continue, repeat the command without --prepare.")
        elif not no_wait:
            self.add(new, old)
            self.finish()

    def prepare(self, new: Member, old: str = "", *, must_resolve: bool = True, may_dial: bool = True) -> str:
        """Check the change, write the new node's folder and return how to start it. The cluster does not change."""
        for _ in self.cluster.retrier.polls(PATIENCE_S):
            state = self.cluster.state()
            if old:
                checks.check_known(state, old)
            checks.check_new(state, new, old)
            if not (reason := checks.why_blocked(state, new, old)):
                break
        else:
            raise Failure(f"{new.id} was not added: {reason}")
        if new.id in state.roster.voters:
            return ""
        if not self._folders and (reason := checks.why_join_is_needed(state)):
            raise Refusal(reason)
        may_dial = may_dial and not self._is_far(state)
        if may_dial and must_resolve and new.id not in state.members:
            checks.check_resolves(self.cluster.connector, new)
        is_absent = not may_dial or checks.why_absent(self.cluster.connector, state, new)
        gone = old if old in state.down or checks.takes_address(state, new, old) else ""
        omitted = new.id, old if len(state.roster.voters) > 1 else ""
        members = [*(each for each in state.members.values() if each.id not in omitted), new]
        if self._folders:
            steps = self._folders.prepare(state.roster, new, members, gone, checks.needing_join(state))
        else:
            steps = start_steps(self.cluster.connector, state, new, members)
        return steps if is_absent else f"{new.id} is running at {new.client_address}."

    def add(self, new: Member, old: str = "") -> None:
        """Wait for the new node, make it a voter, and remove `old` if it is given. Call `prepare` first."""
        if self.cluster.state().members.get(new.id) != new:
            self._wait_for_node(new)
            self._make_way(new, old)
            self._log_learner(new)
        self._wait_for_promotion(new.id, old)
        if old in self.cluster.state().members:
            self._remove(old)

    def add_learner(self, new: Member, old: str = "") -> None:
        """Like `add`, but leave the promotion and the removal of `old` to the cluster."""
        self._make_way(new, old)
        state = self.cluster.state()
        if old not in state.roster.voters:
            self._log_learner(new)
        elif new.id in state.roster.voters:
            self._remove(old)
        else:
            self._log_learner(new, old)
            self._say(f"The cluster then removes {old}. To cancel, run `kvnode member remove {new.id}`.")
            self._say(ended_history(state.infos, old))

    def _log_learner(self, new: Member, old: str = "") -> None:
        for _ in self.cluster.retrier.polls():
            if not (reason := checks.why_join_is_needed(state := self.cluster.state())):
                break
            if self._folders:
                reason = f"{state.leader.node} needs its new kvnode.toml, which has `join`; copy it to that machine"
            self._report(reason)
        else:
            raise _timed_out(reason)
        if old or state.members.get(new.id, new) != new:
            commit_change(self.cluster, f"REPLACE {old or new.id}", str(new))
        elif new.id in state.members:
            self._say(f"{new.id} is already a member.")
            return
        else:
            commit_change(self.cluster, "ADD", str(new))
        self._say(f"Added {new.id} as a learner. It becomes a voter once it has caught up.")

    def remove(self, id: str) -> None:
        state = self.cluster.state()
        if id in state.roster.removed:
            self._say(f"{id} is already removed.")
            self._say(ended_history(state.infos, id))
        elif id not in state.members and self._folders and self._folders.has(id):
            self._say(f"{id} is not a member, so only the files change.")
            self._folders.update(state.roster, state.down, abandoned=id)
        elif state.roster.voters == (id,):
            raise Refusal(f"{id} is the only voter of the cluster")
        else:
            checks.check_known(state, id)
            self._remove(id)

    def finish(self) -> None:
        """Bring the files up to date, and say what is left to do."""
        state = self.cluster.state()
        roster = state.roster
        if self._folders:
            # The tools still need the address of a sole voter.
            self._folders.update(roster, state.down, checks.leaving(state) if len(roster.voters) > 1 else "")
        else:
            self._say(settings_to_keep(roster))
        update = f"Once {roster.learner} votes, update" if roster.learner else "Update"
        self._say(f"Voters: {', '.join(roster.voters)}. {update} the address lists of clients and monitoring.")
        if len(roster.voters) == 2 and not roster.learner:
            self._reporter.warn("the cluster has two voters, so it stops if either fails; add a third")

    def _remove(self, id: str) -> None:
        before = self.cluster.state()
        commit_change(self.cluster, "REMOVE", id)
        self._report_removal(before, id)
        if checks.leaving(before) not in ("", id, *before.down):
            self._say(f"{checks.leaving(before)} is no longer being replaced.")

    def _report_removal(self, before: LeaderState, id: str) -> None:
        self._say(f"Removed {id}.")
        self._say(ended_history(before.infos, id))
        if not self._folders and not self.cluster.connector.is_anonymous:
            self._say(
                f"Any password on the machine of {id}, such as admin.password, still works. Erase the machine, or see "
                '"Local users" in docs/guide/SECURITY.md.'
            )

    def _is_far(self, state: LeaderState) -> bool:
        """Whether the new node is to be added without asking it first.

        Through a tunnel, a node can be asked only once it is the learner. A wrong address must be correctable."""
        is_relayed = any(info.via for info in state.infos.values())
        return (self.cluster.connector.routes.is_indirect or is_relayed) and checks.can_replace(state)

    def _wait_for_node(self, new: Member) -> None:
        if self._is_far(state := self.cluster.state()):
            return
        for number, _ in enumerate(self.cluster.retrier.polls()):
            if not (problem := checks.why_absent(self.cluster.connector, state, new)):
                return
            if not number:
                self._say(f"Waiting for {new.id}. If you have just started it, there is nothing more to do.")
            reason = f"{new.id} is not added until it answers at {new.client_address} ({problem})"
            self._report(reason)
        raise _timed_out(reason)

    def _make_way(self, new: Member, old: str) -> None:
        """Remove `old` first if it has the new address, is the learner, or keeps an earlier learner from voting."""
        state = self.cluster.state()
        if old and (old == state.roster.learner or checks.takes_address(state, new, old)):
            self._remove(old)
        if old and state.roster.learner not in ("", old, new.id):
            self._wait_for_promotion(state.roster.learner, old)

    def _wait_for_promotion(self, id: str, old: str) -> None:
        """Wait until the learner `id` votes.

        Admission waits for every voter, so a dead `old` is removed as soon as the learner has caught up."""
        state = self.cluster.state()
        dead, first_seq = set(state.down), state.leader.oldest_seq - 1
        give_up_s = self._now_s() + PATIENCE_S
        with self._display:
            for _ in self.cluster.retrier.polls():
                commit_seq, state = state.leader.commit_seq, self.cluster.state()
                if id in state.roster.voters:
                    self._hide_bar()
                    self._say(f"{id} has caught up and votes.")
                    return
                if id not in state.members:
                    raise Failure(f"{id} was removed before it became a voter")
                dead &= set(state.down)
                reason = _why_no_vote(self.cluster.connector, state, id)
                if state.acknowledged_seq(id) < commit_seq:
                    self._show_catch_up(*state.catch_up(id, first_seq))
                elif old in state.down:
                    self._hide_bar()
                    try:
                        try_commit(partial(send_change, self.cluster, state, "REMOVE", old))
                        self._report_removal(state, old)
                    except NotYet as obstacle:
                        reason = str(obstacle)
                elif dead and self._now_s() > give_up_s:
                    self._hide_bar()
                    if self._folders:
                        self._folders.update(state.roster, state.down)
                    raise Failure(checks.needs_voters(id, state.down))
                elif state.down:
                    reason = f"{id} needs a reply from every voter, but the leader cannot reach {', '.join(state.down)}"
                self._report(reason)
        raise _timed_out(reason)

    def _show_catch_up(self, what: str, done: int, total: int) -> None:
        if done <= 0:
            return
        if self._bar is None or self._bar[0] != what:
            self._hide_bar()
            self._bar = what, self._display.enter_context(self._reporter.progress(what, total))
        self._bar[1].of(done, total)
        if done != self._done:
            self._done, self._reason = done, ""  # Progress needs no explanation.

    def _hide_bar(self) -> None:
        self._display.close()
        self._bar = None

    def _report(self, reason: str) -> None:
        """Report each lasting reason once. It is the same reason if only its numbers change."""
        kind = "".join(character for character in reason if not character.isdigit())
        if kind != self._reason:
            self._reason, self._reason_due_s = kind, self._now_s() + QUIET_S
        elif self._now_s() >= self._reason_due_s:
            self._reason_due_s = float("inf")
            self._hide_bar()
            self._reporter.note(f"waiting: {reason}")


def _why_no_vote(connector: Connector, state: LeaderState, id: str) -> str:
    reason = state.leader.why_not_promoted or f"the leader has not promoted {id} yet"
    try:
        info = state.infos.get(id) or connector.info(state.members[id].client_address, "raft", INFO_TIMEOUT_S)
    except (NoAnswer, Denied) as error:
        if error.cause is Cause.LOADING:
            return f"{id} is loading its data"
        return f"{reason} ({error}); start it, or cancel with `kvnode member remove {id}`"
    if info.why_no_leader:
        return f"{reason}; check that {id} and the members can reach each other's peer ports ({info.why_no_leader})"
    if state.acknowledged_seq(id) < state.roster.seq:
        return f"{reason}; it is still fetching"
    if silent := [voter for voter in info.admission_waits_for if voter in state.members]:
        return f"{reason}; it has not heard from {', '.join(silent)} on the peer port"
    return reason


def _timed_out(reason: str) -> Failure:
    return Failure(f"timed out: {reason}. Run the command again to continue.")
