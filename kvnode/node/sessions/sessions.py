"""All sessions of a node: which can go on, which wait, and what leaves for them.

A client has one for each connection, another member one for each request that it has forwarded.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from typing import Any, Final

from kvnode.config import Config
from kvnode.node.applying import Applier
from kvnode.node.command_stats import CommandStats
from kvnode.node.disk_health import DiskHealth
from kvnode.node.sessions.session import (
    REPLY_BYTES_MAX,
    WORDS_COST_SHIFT,
    Command,
    PendingReply,
    RemoteSession,
    RequestBatch,
    Session,
    take_first,
)
from kvnode.node.turn import Turn
from kvnode.raft import Raft
from kvnode.reply import CommandError, Reply
from kvnode.store.commands.spec import CommandSpec, Kind
from kvnode.store.commands.table import resolve
from kvnode.store.commands.transactions import remember_scripts

SESSION_QUEUE_BYTES_MAX = 1024 * 1024
"""A client that has sent more than this ahead of its replies is not read from until they have caught up."""
LINGER_HEARTBEATS: Final = 2
"""How long a node that is shutting down stays after it has handed over."""

NO_LEADER: Final = "CLUSTERDOWN no leader took it within the time of the request; the command was not applied"
UNKNOWN: Final = "UNKNOWN the command may have been applied or not: the leader was lost before it was known"
SHUTTING_DOWN: Final = "CLUSTERDOWN this node is shutting down; the command was not applied"


class Sessions:
    """`clients` by id. `runnable`: those whose commands are to be run in this turn. `waiting`: those that cannot go on
    now, by the number of the object. `outcomes`: member -> what became of requests that it has forwarded, to be sent at
    the end of the turn. `script_flushes`: those of the requests that ran SCRIPT FLUSH."""

    def __init__(
        self, config: Config, turn: Turn, raft: Raft, applier: Applier, disk: DiskHealth, stats: CommandStats
    ) -> None:
        self.config = config
        self.turn = turn
        self.raft = raft
        self.applier = applier
        self.disk = disk
        self.stats = stats
        self.clients: dict[int, Session] = {}
        self.runnable: list[Session] = []
        self.outcomes: dict[str, list[list[Any]]] = {}
        self.script_flushes: list[RemoteSession] = []
        self.bytes_sent = 0
        self.queue_bytes_max = SESSION_QUEUE_BYTES_MAX
        self.drains_since_ms = inf
        self.lost_leadership_ms = -inf
        self._remote: dict[int, RemoteSession] = {}
        self.waiting: dict[int, Session] = {}
        self._next_turn: list[Session] = []
        self._not_reached: list[Session] = []
        self._late_answers: list[tuple[PendingReply, Callable[[Command], str]]] = []

    def all(self) -> Iterable[Session]:
        return [*self.clients.values(), *self._remote.values()]

    @property
    def known_seq(self) -> int:
        """A seq at which what this node says of itself is true, and which never goes back."""
        return self.raft.commit_seq if self.raft.leading else self.applier.applied_seq

    # Who goes on

    def begin_turn(self) -> None:
        """What the turn before had no time for, before anything new: first those who had no turn at all. Else who sends
        without end would always be first."""
        if self._late_answers:
            answers, self._late_answers = self._late_answers, []
            for pending, error_of in answers:
                self._answer_all(pending, error_of)
        if self._next_turn or self._not_reached:
            later = self._not_reached + self._next_turn
            self._not_reached, self._next_turn = [], []
            for session in later:
                self.enqueue(session)

    @property
    def want_turn(self) -> bool:
        """Whether something is left for the next one."""
        return bool(self.runnable or self._late_answers)

    def enqueue(self, session: Session) -> None:
        """Run it in this turn."""
        if not session.is_queued and session.batches:
            session.is_queued = True
            self.runnable.append(session)

    def wait(self, session: Session) -> None:
        """It cannot go on now: try again when something has changed, until its deadline."""
        self.waiting[id(session)] = session

    def retry_waiting(self) -> None:
        waiting, self.waiting = self.waiting, {}
        for session in waiting.values():
            self.enqueue(session)

    def should_yield(self, session: Session) -> bool:
        """Whether this turn has been long enough, or what the session was answered in it should leave first."""
        if self.turn.budget <= 0:
            return True
        return session.answered_turn == self.turn.number and session.answered_bytes > REPLY_BYTES_MAX

    def run_next_turn(self, session: Session, *, is_reached: bool = True) -> None:
        (self._next_turn if is_reached else self._not_reached).append(session)
        self.turn.outputs.wants_turn = True

    def take(self, session: Session, batch: RequestBatch, count: int) -> None:
        """Commands of a session are about to be run, or answered. To be called before they are: one of them may end the
        session, or put commands back in front."""
        turn = self.turn
        if batch.position == 0:
            turn.budget -= batch.size >> WORDS_COST_SHIFT
            session.queued_bytes -= batch.size
        batch.position += count
        if batch.position >= len(batch.commands):
            take_first(session.batches)
        turn.budget -= count

    def start(self, session: Session, batch: RequestBatch, count: int = 1) -> PendingReply:
        """Take commands whose reply is to come. Nothing later of the session is run before that."""
        pending = PendingReply(session, batch.commands[batch.position : batch.position + count], batch.deadline_ms)
        self.take(session, batch, count)
        pending.conditions = 1
        pending.is_blocker = True
        session.pending_replies.append(pending)
        return pending

    def run_again(self, pending: PendingReply) -> None:
        """It has certainly not taken effect, so it goes back to where it came from. Newest first."""
        session = pending.session
        if session.is_gone:
            return
        session.put_back(pending)
        self.enqueue(session)

    # What leaves

    def release(self, session: Session) -> None:
        """Send what may be sent of a session's replies, and let it go on."""
        replies = session.take_replies()
        is_here = session.id > 0 and not session.is_gone
        if replies and is_here:
            data = replies[0] if len(replies) == 1 else b"".join(replies)
            if data:
                turn = self.turn
                size = len(data)
                self.bytes_sent += size
                turn.outputs.client_writes.append((session.id, data))
                if session.answered_turn != turn.number:
                    session.answered_turn, session.answered_bytes = turn.number, 0
                session.answered_bytes += size
        if session.batches:
            if not session.is_blocked:
                self.enqueue(session)
        elif not session.pending_replies:
            if session.id < 0:
                self.finish(session)
            elif is_here:
                if session.is_ending:
                    self.turn.outputs.client_closes.append(session.id)
                elif self.is_draining and not session.pipelines:
                    self.turn.outputs.client_ends += (session.id,)

    def answer(self, pending: PendingReply, reply: Reply) -> None:
        """Complete a pending reply of one command."""
        if isinstance(reply, CommandError):
            remember_scripts(self.applier.evaluation, pending.session.scripts, pending.commands[0])
        pending.replies = [pending.session.encode(reply, self.known_seq)]
        pending.conditions = 0
        self.release(pending.session)

    def _answer_all(self, pending: PendingReply, error_of: Callable[[Command], str]) -> None:
        session = pending.session
        if pending.conditions == 0:
            return
        if self.turn.budget <= 0:
            self._late_answers.append((pending, error_of))
            return
        self.turn.budget -= len(pending.commands)
        if pending.skips_reply:  # its session may have taken note of that already, when the command was evaluated
            session.skips_reply = False
            pending.replies = [b""]
        else:
            errors = [CommandError(error_of(command)) for command in pending.commands]
            pending.replies = [session.encode(error, self.known_seq) for error in errors]
        pending.conditions = 0
        self.release(session)

    def answer_unknown(self, pending: PendingReply) -> None:
        """Safety: It was logged or sent, and it is not known what became of it. Its reads certainly changed nothing."""
        pending.session.told_seq = 0  # it was told nothing about this
        self._answer_all(pending, lambda command: UNKNOWN if may_write(command) else NO_LEADER)

    def answer_refused(self, pending: PendingReply, error: str = NO_LEADER) -> None:
        self._answer_all(pending, lambda command: error)

    def refuse_expired(self, session: Session, batch: RequestBatch, spec: CommandSpec | None = None) -> bool:
        """Refuse the next command if its time is up and it needs a leader; it was never logged or sent."""
        if batch.deadline_ms > self.turn.now_ms:
            return False
        command = batch.commands[batch.position]
        try:
            spec = spec or resolve(command)
        except CommandError:
            return False
        is_local = spec.kind is Kind.SESSION and spec.name != "WAIT"
        if is_local or (spec.kind is Kind.READ and session.reads_locally):
            return False
        self.stats.of(spec.name).rejected += 1
        refusal = self.disk.refusal if spec.kind is Kind.WRITE else None
        reply = CommandError(SHUTTING_DOWN if self.is_draining else refusal or NO_LEADER)
        self.answer(self.start(session, batch), reply)
        return True

    def answer_for_good(self, session: Session, refusal: str) -> None:
        """Nothing of it is run any more, here."""
        for pending in list(session.pending_replies):
            self.answer_unknown(pending)
        if isinstance(session, RemoteSession):
            self.finish(session)  # its member runs what is not done at the next leader
        while (batch := session.batch) is not None:
            self.answer(self.start(session, batch), CommandError(refusal))

    # Sessions end

    def close_when_answered(self, session: Session) -> None:
        session.is_ending = True
        session.batches.clear()
        if session.is_idle:
            self.turn.outputs.client_closes.append(session.id)

    def forget_client(self, session_id: int) -> None:
        """Its connection is gone."""
        session = self.clients.pop(session_id, None)
        if session is not None:
            session.is_ending = session.is_gone = True
            session.batches.clear()
            self.waiting.pop(id(session), None)

    @property
    def is_draining(self) -> bool:
        return self.drains_since_ms < inf

    def has_drained_long(self) -> bool:
        """Who has not stopped asking by now is not read from any more."""
        return self.turn.now_ms - self.drains_since_ms >= LINGER_HEARTBEATS * self.config.heartbeat_ms

    def pause(self, session: Session) -> None:
        """Read no more from this client."""
        session.is_paused = True
        self.turn.outputs.client_pauses += (session.id,)

    def maybe_resume(self, session: Session) -> None:
        """Read on where its replies have caught up."""
        if session.is_paused and session.queued_bytes < self.queue_bytes_max and not self.has_drained_long():
            session.is_paused = False
            self.turn.outputs.client_resumes += (session.id,)

    # Shutting down: hand leadership over, answer what still comes, then end

    def drain(self) -> None:
        """Who asks one thing at a time is closed together with the answer to it, and so knows before it asks again;
        everybody else at the end."""
        self.raft.is_leaving = True
        self.drains_since_ms = self.turn.now_ms
        successor = self.raft.transfer()
        if successor is not None:
            self.turn.log_event("info", "handing over leadership", {"to": successor})

    @property
    def are_drained(self) -> bool:
        """Whether a node that is shutting down has nothing left to do."""
        leader = self.raft.leading
        if leader is not None and leader.is_handing_over:
            return False
        # Members that have not heard of the new leader yet still forward to this one: they must be refused, not left
        # in doubt by a broken connection.
        if self.turn.now_ms - self.lost_leadership_ms < LINGER_HEARTBEATS * self.config.heartbeat_ms:
            return False
        if self.clients and not self.has_drained_long():
            return False  # they may have asked something that has not arrived yet
        return all(session.is_idle for session in self.all())

    # What other members have forwarded

    def take_remote(self, session: RemoteSession) -> None:
        self._remote[id(session)] = session
        self.enqueue(session)

    def drop_remote(self, peer: str) -> None:
        """The member cannot be answered any more: what it forwarded and is not logged yet is not run."""
        for key, session in list(self._remote.items()):
            if session.peer == peer:
                session.batches.clear()
                session.is_gone = True
                self.waiting.pop(id(session), None)
                del self._remote[key]

    def finish(self, session: Session) -> None:
        """Nothing of it is under way any more: tell the member what has been done, and so what has not."""
        remote = self._remote.pop(id(session), None)
        if remote is not None:
            remote.batches.clear()
            if remote.scripts.was_cleared:
                self.script_flushes.append(remote)
            self.outcome(
                remote.peer, [remote.request_id, remote.done, b"".join(remote.collected), remote.last_write_seq]
            )

    def outcome(self, peer: str, outcome: list[Any]) -> None:
        """What became of a request that the member forwarded."""
        self.outcomes.setdefault(peer, []).append(outcome)


def may_write(command: Command) -> bool:
    try:
        return resolve(command).kind is Kind.WRITE
    except CommandError:
        return False
