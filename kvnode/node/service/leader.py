"""What a leader does with commands: evaluate on arrival, log the effects in batches, answer when it is safe.

Safety: A command is evaluated against the key space with the effects of all that came before it. What it changed, or
read from the open batch, is answered when that batch's record is committed; what it read from a record that is not
committed yet, when that is; any other read when a round sent after it has confirmed leadership. A commit in this term
of a record proposed after a read confirms as much as a round.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final

from kvnode.invariant import InvariantError, invariant
from kvnode.net.refused import Refused
from kvnode.net.replies import encode, encode_in_slices
from kvnode.node.cluster_time import ClusterTime
from kvnode.node.command_stats import Calls
from kvnode.node.service.batches import Batches
from kvnode.node.service.node_commands import NodeCommands
from kvnode.node.service.reads import Reads
from kvnode.node.service.session_commands import MODE_COMMANDS
from kvnode.node.service.transactions import COMMANDS as OF_TRANSACTIONS
from kvnode.node.service.transactions import Transactions
from kvnode.node.service.waits import Waits
from kvnode.node.sessions.session import (
    COPY_COST_SHIFT,
    REPLY_BYTES_MAX,
    SLICE_COST,
    PendingReply,
    RequestBatch,
    Session,
)
from kvnode.node.sessions.sessions import Sessions
from kvnode.node.slow_log import SlowLog
from kvnode.reply import CommandError, Encoded, Reply
from kvnode.store.commands.running import run_in_slices
from kvnode.store.commands.spec import CommandSpec, Kind, Reading
from kvnode.store.commands.strings import set_
from kvnode.store.commands.table import GET, SET, resolve
from kvnode.store.commands.transactions import remember_scripts
from kvnode.store.evaluation import OPEN, NotYet, TakesLong

FREE_ROOM: Final = frozenset(("DEL", "UNLINK", "HDEL", "FLUSHALL", "FLUSHDB"))
"""Commands that are taken where the disk is full."""

EXPIRED_KEYS_MAX: Final = 100
"""In one turn: nobody notices so few."""

READ: Final = Kind.READ
SESSION: Final = Kind.SESSION
WRITE: Final = Kind.WRITE


class LeaderService:
    def __init__(
        self,
        sessions: Sessions,
        batches: Batches,
        time: ClusterTime,
        slow_log: SlowLog,
        reads: Reads,
        waits: Waits,
        session_commands: NodeCommands,
        transactions: Transactions,
    ) -> None:
        self.raft = sessions.raft
        self.evaluation = sessions.applier.evaluation
        self._batches = batches
        self._time = time
        self._sessions = sessions
        self._turn = sessions.turn
        self._stats = sessions.stats
        self._reads = reads
        self._waits = waits
        self._session_commands = session_commands
        self._transactions = transactions
        self._slow_log = slow_log
        # Of the last read or write. No other row is kept: CLIENT ID and CLIENT BOGUS have the same name and length.
        self._last_spec: CommandSpec | None = None
        self._last_name = b""
        self._last_count = 0  # words
        self._last_calls = Calls()
        self._batch_bytes_max = sessions.config.batch_bytes_max
        self._reply_bytes_max = REPLY_BYTES_MAX
        self._wide: list[PendingReply] = []
        self._wide_ended_in = 0  # the number of a turn
        self._has_freed = False
        self._takes_long = False  # the next command: it was begun, and has to be run in slices
        self.halfway: Reading | None = None
        """A write on very many keys that is half evaluated. Safety: Meanwhile nothing else is, and nothing is
        logged."""

    # Running commands

    def can_serve(self) -> bool:
        """Not a leader that could not log."""
        return self.raft.has_disk_space and self._sessions.disk.refusal is None and self._can_evaluate()

    def _can_evaluate(self) -> bool:
        """Safety: A new leader evaluates nothing until the no-op of its term is committed and applied.

        Safety: it also waits for a quorum's clock readings, because any command may set or check an expiry time."""
        leader = self.raft.leading
        return (
            leader is not None
            and leader.has_committed
            and self._sessions.applier.applied_seq >= leader.noop_seq
            and not leader.is_handing_over
            and self._time.is_confirmed
            and self.halfway is None
            and not self.evaluation.is_rolling_back
        )

    def free(self, session: Session, batch: RequestBatch, spec: CommandSpec) -> bool:
        """Run a command that makes room, at a leader that has none for others: False where it is no such one, or cannot
        be evaluated now. Its record is short, and there is a reserve for that (runtime/log_writer.py)."""
        if spec.name not in FREE_ROOM or spec.is_wide(batch.commands[batch.position]) or not self._can_evaluate():
            return False
        if not self._run_data_commands(session, batch, 1):
            return False  # too much is logged, and it cannot be committed
        self._has_freed = True
        return True

    def take_freed(self) -> bool:
        """Whether such a command has run since this was last asked."""
        has_freed, self._has_freed = self._has_freed, False
        return has_freed

    def run(self, session: Session) -> None:
        """Run what has arrived, as far as it goes; the rest waits for the node to call again."""
        sessions = self._sessions
        if self._stats.is_due():
            self._stats.sample(self.run, session)
            return
        while (batch := session.batch) is not None and not session.is_blocked and not session.is_backed_up:
            if session.pending_bytes > self._reply_bytes_max:
                return  # it goes on when these have left
            if sessions.should_yield(session):
                sessions.run_next_turn(session)
                return
            if session.queue is not None:
                if not self._transactions.run(session, batch):
                    return  # as below
                continue
            if batch.deadline_ms <= self._turn.now_ms and sessions.refuse_expired(session, batch):
                continue
            if not self._run_data_commands(session, batch):
                sessions.wait(session)
                return
            if session.batch is batch and not self._run_special(session, batch):
                return  # it goes on when what is pending has been answered

    def _run_data_commands(self, session: Session, batch: RequestBatch, count_max: int = 1 << 30) -> bool:
        """Run the reads and writes of single keys that come next: one pending reply, one answer.

        False: a write is next, and too much is logged and not committed; or it may be possible in a moment."""
        evaluation, keyspace, batches = self.evaluation, self.evaluation.keyspace, self._batches
        commands = batch.commands
        start = position = uncounted = batch.position
        pending = PendingReply(session, commands, batch.deadline_ms)
        replies = pending.replies
        protocol = session.protocol
        is_plain = session.is_plain
        below_limit = batches.below_uncommitted_limit
        measures = not below_limit or batch.size + batches.open_bytes > self._batch_bytes_max
        is_full = is_stuck = reads = wrote = self._takes_long = False
        reply_bytes = misses = 0
        effects = evaluation.effects  # a new list only when a batch is proposed
        evaluation.seen = 0
        evaluation.caller_scripts = session.scripts
        skips_reply = session.skips_reply  # CLIENT REPLY SKIP: the next command is run alone
        end = start + 1 if skips_reply else min(len(commands), start + min(self._turn.budget, count_max))
        spec, name, count = self._last_spec, self._last_name, self._last_count
        reads_through = not session.reads_locally
        reply_bytes_max = self._reply_bytes_max
        for i in range(position, end):
            command = commands[i]
            reply: Reply
            try:
                # Most commands are like the one before. And what clients send most is called without a detour by way of
                # its row: of 2 microseconds that a GET in a pipeline takes at the leader, these two save 0.3.
                if spec is None or command[0] != name or len(command) != count:
                    self._last_calls.calls += i - uncounted
                    uncounted = i
                    spec = resolve(command)
                    if spec.kind is SESSION or spec.whole or spec.is_wide(command):
                        break
                    name, count = command[0], len(command)
                    self._last_spec, self._last_name, self._last_count = spec, name, count
                    self._last_calls = self._stats.of(spec.name)
                if spec is not GET and spec is not SET and not self._turn.has_time():
                    break
                if keyspace.deadlines.count:
                    evaluation.expire(spec.keys_of(command))
                if spec is GET and reads_through:
                    reads = True
                    reply = evaluation.get(command[1])
                    if reply is None:
                        misses += 1
                elif spec.kind is WRITE:
                    if measures:
                        is_stuck = not below_limit
                        if is_stuck:
                            break
                        size = sum(map(len, command))
                        is_full = batches.open_bytes + size > self._batch_bytes_max and bool(effects)
                        if is_full:
                            break
                        batches.open_bytes += size
                    reads = True  # what has no effect is a read
                    bookmark = len(effects)
                    try:
                        reply = set_(evaluation, command) if spec is SET else spec.evaluate(evaluation, command)  # type: ignore
                    except CommandError:
                        invariant(len(effects) == bookmark, "a command was refused after it had taken effect")
                        raise
                    if len(effects) != bookmark:
                        wrote = evaluation.finish(bookmark)
                        if evaluation.bytes > self._batch_bytes_max:
                            is_full = True
                            reply_bytes_max = -1  # the last of this pending reply
                elif spec.kind is READ and reads_through:
                    reads = True  # an error, too, tells what the key holds
                    answer: Any = spec.evaluate(evaluation, command)  # type: ignore[misc]
                    is_string = type(answer) is bytes
                    if not is_string and isinstance(answer, Generator):  # which takes a long look
                        self._takes_long = True
                        break
                    reply = answer
                    if spec.name == "MGET":
                        self._stats.looked_up(answer)
                else:
                    break
            except TakesLong:
                self._takes_long = True
                break
            except CommandError as error:
                patience_ms = self._sessions.config.request_timeout_ms / 2
                if isinstance(error, NotYet) and batch.deadline_ms > self._turn.now_ms + patience_ms:
                    is_stuck = True
                    break
                reply = CommandError(command.text) if isinstance(command, Refused) else error
                uncounted += self._stats.refused(command)
            position += 1
            encoded = encode(reply, protocol) if is_plain else session.encode(reply, self._seq_of_reply(session, wrote))
            replies.append(encoded)
            reply_bytes += len(encoded)
            if reply_bytes > reply_bytes_max:
                break
        if replies:
            self._last_calls.calls += position - uncounted
            if misses:
                self._stats.misses += misses
            self._sessions.take(session, batch, position - start)
            if position - start != len(commands):
                pending.commands = commands[start:position]
            if not measures:
                batches.open_bytes += batch.size
            if wrote:
                session.last_write_seq = self.raft.index.last_seq + len(evaluation.effects)
            pending.reply_bytes = reply_bytes
            self._turn.budget -= reply_bytes >> COPY_COST_SHIFT
            session.pending_bytes += reply_bytes
            self._await_conditions(pending, wrote, reads)
            pending.skips_reply = skips_reply
            pending.is_blocker = skips_reply
            session.pending_replies.append(pending)
            if pending.conditions == 0:
                self._sessions.release(session)
        if is_full:
            batches.propose()
        return not is_stuck

    def _seq_of_reply(self, session: Session, wrote: bool) -> int:
        """A seq at which the reply just evaluated is the truth, and not before what the session has done so far.

        One of the open batch only if the pending reply waits for that to be committed; nothing else may tell of it."""
        evaluation = self.evaluation
        last_seq = self.raft.index.last_seq + len(evaluation.effects)
        if wrote or evaluation.seen == OPEN:
            session.told_seq = last_seq
        elif session.told_seq > self.raft.index.last_seq:
            evaluation.seen = OPEN
            session.told_seq = last_seq
        else:
            # Safety: What is told waits for that seq to be committed, as if the read had seen what is there.
            evaluation.seen = max(evaluation.seen, session.told_seq)
            session.told_seq = max(evaluation.seen, self.raft.commit_seq)
        return session.told_seq

    def _await_conditions(self, pending: PendingReply, wrote: bool, reads: bool) -> None:
        """Safety: What has to come true before the pending reply is answered."""
        seen = OPEN if wrote else self.evaluation.seen
        self._batches.add(pending, seen)
        if reads and seen != OPEN:
            self._reads.add(pending, self._ticket())

    def _ticket(self) -> int:
        ticket = self.raft.read()
        if ticket is None:
            raise InvariantError("a leader that has committed can always confirm a read")
        return ticket

    def _run_special(self, session: Session, batch: RequestBatch) -> bool:
        """Run one command that is no read or write of some keys; none if the batch is full.

        False: it changes how the session is answered, and earlier commands, which may have to run again, are not."""
        command = batch.commands[batch.position]
        try:
            spec = resolve(command)
        except CommandError:
            return True  # the next pending reply begins with it
        is_long = self._takes_long or spec.is_wide(command)
        if not is_long and (spec.kind is WRITE or (spec.kind is READ and not spec.whole and not session.reads_locally)):
            return True
        if spec.name in MODE_COMMANDS and session.pending_replies:
            return False
        if spec.name in OF_TRANSACTIONS and spec.kind is SESSION:
            return self._transactions.run(session, batch)
        if spec.kind is SESSION and spec.name != "WAIT":
            self._session_commands.run(session, batch, spec)
            return True
        pending = self._sessions.start(session, batch)
        if spec.name == "WAIT":
            self._waits.start(pending)
        elif spec.kind is WRITE:
            self._wide.append(pending)
        elif session.reads_locally:
            self._reads.read_locally(pending)
        elif spec.is_wide(command) and any(map(self.evaluation.keyspace.is_past, spec.keys_of(command))):
            self._wide.append(pending)  # these go first, so it writes
        else:
            # It reads what is committed, so all that is logged or evaluated so far must be.
            self._reads.add(pending, self._ticket(), self.raft.index.last_seq + len(self.evaluation.effects))
        return True

    def expire_keys(self) -> None:
        """Some of those whose time is up: nobody need ask for them. On full disks, too, a record at a time."""
        keyspace, raft = self.evaluation.keyspace, self.raft
        if not keyspace.deadlines.count or not self._batches.below_uncommitted_limit or not self._can_evaluate():
            return
        is_full = not self.can_serve()
        if is_full and (self._sessions.disk.refusal is None or raft.commit_seq < raft.index.last_seq):
            return
        left = EXPIRED_KEYS_MAX
        while left > 0 and (past := keyspace.deadlines.past(keyspace.now_ms, left)):
            self.evaluation.expire(past)
            self._has_freed |= is_full
            left -= len(past)
        if left <= 0 or not keyspace.deadlines.is_indexed(keyspace.now_ms):
            self._turn.outputs.wants_turn = True

    # Writes on very many keys, and long transactions

    def run_wide(self) -> None:
        """Some slices of the one that is under way, or of the next. Each has a batch of its own."""
        turn, evaluation = self._turn, self.evaluation
        while self._wide:
            pending = self._wide[0]
            if self.halfway is None and not (self._batches.below_uncommitted_limit and self.can_serve()):
                return
            turn.outputs.wants_turn = True
            if self.halfway is None:
                if self._wide_ended_in == turn.number:
                    return  # those who have waited for the last one come first
                if evaluation.effects:
                    self._batches.propose()
                evaluation.seen = 0
                evaluation.caller_scripts = pending.session.scripts
                self.halfway = self._slow_log.timed(pending.session, pending.commands[0], self._slices_of(pending))
            if not turn.has_time():
                return
            turn.budget -= SLICE_COST
            try:
                next(self.halfway)
            except StopIteration as stop:
                self._finish_wide(pending, stop.value)
            except CommandError as error:
                remember_scripts(evaluation, pending.session.scripts, pending.commands[0])
                evaluation.roll_back()
                evaluation.seen = min(evaluation.seen, self.raft.index.last_seq)
                self._finish_wide(pending, error)

    def _slices_of(self, pending: PendingReply) -> Reading:
        reply = yield from run_in_slices(self.evaluation, pending.commands[0])
        return Encoded((yield from encode_in_slices(reply, pending.session.protocol)))

    def _finish_wide(self, pending: PendingReply, reply: Reply) -> None:
        del self._wide[0]
        self._wide_ended_in = self._turn.number
        self.halfway = None
        session, evaluation = pending.session, self.evaluation
        wrote = evaluation.finish(0)
        pending.skips_reply = session.skips_reply
        pending.replies = [session.encode(reply, self._seq_of_reply(session, wrote))]
        pending.conditions = 0
        if wrote:
            session.last_write_seq = self.raft.index.last_seq + len(evaluation.effects)
        self._await_conditions(pending, wrote, reads=True)
        if wrote and self.can_serve():  # else it is taken back, or logged when a successor was not to be had
            self._batches.propose()
        self._sessions.retry_waiting()

    def expire(self) -> None:
        """Of those that have not begun."""
        if self._wide and self.halfway is None and self._wide[0].deadline_ms <= self._turn.now_ms:
            self._take_back_wide()  # and so refused, or tried once more

    def _take_back_wide(self) -> None:
        """Nothing of them is in a record."""
        wide, self._wide = self._wide, []
        self.halfway = None
        for pending in wide:
            self._sessions.run_again(pending)

    # The open batch

    def maybe_propose(self) -> None:
        if self.halfway is None:
            self._batches.maybe_propose()

    def roll_back(self) -> None:
        """Safety: What is not in a record certainly has no effect: it is run again, as soon as it can be. The writes on
        very many keys first, since they came last."""
        self._take_back_wide()
        self._batches.roll_back()

    def lose_leadership(self) -> None:
        self._take_back_wide()
        self._batches.lose_leadership()
