"""The leader's hot path: executes a run of consecutive reads and writes and encodes their replies."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final, cast

from kvnode.invariant import invariant
from kvnode.net.refused import Refused
from kvnode.net.replies import encode, encode_in_slices
from kvnode.node.monitoring.slow_log import SlowLog
from kvnode.node.service.batches import Batches
from kvnode.node.sessions.session import (
    REPLY_BYTES_MAX,
    UNLOGGED_BYTES_MAX,
    Command,
    PendingReply,
    RemoteSession,
    RequestBatch,
    Session,
)
from kvnode.node.sessions.sessions import Sessions
from kvnode.node.stats.command_stats import Calls
from kvnode.reply import CommandError, Encoded, Reply
from kvnode.store.command_table import GET, SET, resolve
from kvnode.store.commands.strings.strings import set_
from kvnode.store.commands.transactions import size_of
from kvnode.store.evaluation import NotYet, Savepoint, TakesLong
from kvnode.store.execution.slicing import finish
from kvnode.store.execution.spec import READ, SESSION, WRITE, CommandSpec, is_common_reply
from kvnode.store.journal import OPEN
from kvnode.store.running import check_collection_changes

NEVER: Final = 1 << 60
SLOW_SCRIPT_S: Final = 0.02


class Executor:
    """After `run`, the following describe the commands that ran and why the next one did not.

    `has_read`: they accessed the keyspace, which even an error reply can reveal. `wrote`: they added to the open
    batch. `is_full`: that batch must be proposed. `is_stuck`: the next command must wait, because too much of the log
    is uncommitted, too many replies are held, or it raised NotYet. `takes_long`: it must run in slices, or wait for
    memory. `is_cut_short`: the forwarded request must end here (see UNLOGGED_BYTES_MAX). `written`: the number of
    commands up to the last one that wrote.

    `bytes_left` limits the effects of writes other than SET. One that exceeds it is undone, and counts as long."""

    def __init__(self, sessions: Sessions, batches: Batches, slow_log: SlowLog) -> None:
        self.has_read = self.wrote = self.is_full = self.is_stuck = self.takes_long = self.is_cut_short = False
        self.written = 0
        self.bytes_left = NEVER
        self._sessions = sessions
        self._memory = sessions.memory
        self._raft = sessions.raft
        self._turn = sessions.turn
        self._stats = sessions.stats
        self._slow_log = slow_log
        self._evaluation = sessions.applier.evaluation
        self._memory_limit = self._evaluation.memory_limit
        self._batches = batches
        self._batch_bytes_max = sessions.config.batch_bytes_max
        self._reply_bytes_max = REPLY_BYTES_MAX
        # Cache the last data command, unless its other arguments decide which it is or whether it blocks.
        self._last_spec: CommandSpec | None = None
        self._last_name = b""
        self._last_count = 0  # arguments, including the name
        self._last_calls = Calls()
        self._has_written = False  # whether the current command wrote

    def run(self, pending: PendingReply, batch: RequestBatch, end: int) -> None:
        """Execute the batch's commands up to position `end` at most, and add their replies to `pending`."""
        session, evaluation = pending.session, self._evaluation
        self.has_read = self.wrote = self.is_full = self.is_stuck = self.takes_long = False
        evaluation.seen = 0
        evaluation.script_seconds = 0.0
        self._sessions.evaluate_for(session)
        if session.database:
            evaluation.keyspace.select(session.database)
        is_plain, reads_locally = session.is_plain and session.tracker is None, session.reads_locally
        # If all of the request fits in the open batch, its writes need not be measured one by one.
        fits = self._batches.below_uncommitted_limit and batch.size + self._batches.open_bytes <= self._batch_bytes_max
        reply_bytes = 0
        is_delayed, is_tight = self._memory.delays(session), self._memory.is_tight
        times_all, began_s = self._slow_log.times_all, 0.0
        # The request is cut short when `reply_bytes` exceeds `cut_at`. Each write moves that point.
        logs_outcome, cut_at = False, NEVER
        if isinstance(session, RemoteSession) and session.logs_outcome:
            logs_outcome, cut_at = True, UNLOGGED_BYTES_MAX - session.unlogged_bytes()
        for i in range(batch.position, end):
            if reply_bytes > cut_at:
                break
            command = batch.commands[i]
            self._has_written = False
            if times_all:
                began_s = self._stats.clock()
            has_run = True
            reply: Reply
            try:
                spec = self._spec_of(session, command)
                if spec is None or is_delayed:
                    self.is_stuck = spec is not None
                    break
                if not self._may_run(spec, command, reads_locally=reads_locally, fits=fits):
                    break
                reply = self._evaluate(spec, command)
                if is_tight and spec.kind is READ and not self._memory.has_room(size_of(reply)):
                    raise TakesLong("ERR the reply must wait for memory")
                self._last_calls.calls += 1
            except CommandError as error:
                if self._runs_later(error, batch):
                    break
                reply = CommandError(command.text) if isinstance(command, Refused) else error
                has_run = not self._stats.refused(command)
                if has_run:
                    self._last_calls.calls += 1
            if evaluation.script_seconds > SLOW_SCRIPT_S:  # Its reply may take long to encode, too.
                reply = self._encoded_with_pulses(reply, session.protocol)
            if times_all:
                if has_run:
                    self._slow_log.note(session, command, self._stats.clock() - began_s)
            elif evaluation.script_seconds > 0.0:
                self._slow_log.note(session, command, evaluation.script_seconds)
                evaluation.script_seconds = 0.0
            if is_plain:
                encoded = encode(reply, session.protocol)
            else:
                encoded = self.encode_with_seq(pending, reply, self.wrote, self._has_written)
            pending.replies.append(encoded)
            reply_bytes += len(encoded)
            if logs_outcome and self._has_written:
                self.written, cut_at = len(pending.replies), reply_bytes + UNLOGGED_BYTES_MAX
                self.is_full |= evaluation.bytes + self._batches.outcomes.size + reply_bytes > self._batch_bytes_max
            if self.is_full or reply_bytes > self._reply_bytes_max:
                break
        if session.database:
            evaluation.keyspace.select(0)
        self.is_cut_short = reply_bytes > cut_at
        pending.reply_bytes = reply_bytes
        if fits and pending.replies:
            self._batches.open_bytes += batch.size

    def _encoded_with_pulses(self, reply: Reply, protocol: int) -> Reply:
        data = finish(encode_in_slices(reply, protocol), self._evaluation.pulse)
        return Encoded(cast("bytes", data))

    def _spec_of(self, session: Session, command: Command) -> CommandSpec | None:
        """Return the spec of a read or write that runs in one step, or None for any other command."""
        spec = self._last_spec
        if spec is None or command[0] != self._last_name or len(command) != self._last_count:
            spec = resolve(command)
            if spec.kind is SESSION or spec.whole or spec.is_wide(command):
                return None
            if session.wait_of(spec, command) is not None:
                return None
            is_cached = spec.blocks is None and "|" not in spec.name
            self._last_spec, self._last_name, self._last_count = spec if is_cached else None, command[0], len(command)
            self._last_calls = self._stats.of(spec.name)
        return spec

    def _may_run(self, spec: CommandSpec, command: Command, *, reads_locally: bool, fits: bool) -> bool:
        """Check the limits of the turn and of the open batch."""
        if spec is not GET and spec is not SET and not self._turn.has_time():
            return False
        if spec.kind is READ:
            return not reads_locally
        if fits:
            return True
        batches, size = self._batches, sum(map(len, command))
        self.is_stuck = not batches.below_uncommitted_limit
        if self.is_stuck:
            return False
        self.is_full = batches.open_bytes + size > self._batch_bytes_max and bool(self._evaluation.effects)
        if not self.is_full:
            batches.open_bytes += size
        return not self.is_full

    def _evaluate(self, spec: CommandSpec, command: Command) -> Reply:
        """GET and SET are called directly rather than through their specs, which saves about 15% in pipelines."""
        evaluation = self._evaluation
        self.has_read = True
        if evaluation.keyspace.db.expiries.count:
            evaluation.expire(spec.keys_of(command))
        if spec is GET:
            value = evaluation.get(command[1])
            if value is None:
                self._stats.misses += 1
            return value
        if spec.kind is WRITE:
            return self._write(spec, command)
        reply: Any = spec.evaluate(evaluation, command)  # type: ignore[misc]
        if not is_common_reply(reply) and isinstance(reply, Generator):
            raise TakesLong("ERR the read needs more than one time slice")
        if spec.name == "MGET":
            self._stats.looked_up(reply)
        return reply  # type: ignore[no-any-return]

    def _write(self, spec: CommandSpec, command: Command) -> Reply:
        evaluation = self._evaluation
        if self._memory_limit.bytes_max:
            self._memory_limit.admit(spec.grows)
        first = len(evaluation.effects)
        savepoint = None if spec is SET else evaluation.savepoint()
        try:
            reply: Any = set_(evaluation, command) if spec is SET else spec.evaluate(evaluation, command)  # type: ignore
        except CommandError:
            invariant(len(evaluation.effects) == first, "a command was refused after it had taken effect")
            raise
        if savepoint is not None:
            self._check_write(spec, reply, savepoint)
        if evaluation.finish(first):
            self.wrote = self._has_written = True
            self.is_full = evaluation.bytes > self._batch_bytes_max
        return reply  # type: ignore[no-any-return]

    def _check_write(self, spec: CommandSpec, reply: Any, savepoint: Savepoint) -> None:
        """Finish a write other than SET, which may turn out to be long or too large."""
        evaluation = self._evaluation
        if evaluation.nested.calls:
            self._stats.take_nested(evaluation.nested)
        if not is_common_reply(reply) and isinstance(reply, Generator):
            raise TakesLong("ERR the write needs more than one time slice")
        try:
            check_collection_changes(evaluation, spec)
            if self.bytes_left != NEVER:
                self._spend(evaluation.bytes - savepoint[2] - (evaluation.event_bytes - savepoint[3]))
        except CommandError:
            evaluation.roll_back_to(savepoint)
            raise

    def _spend(self, size: int) -> None:
        if size > self.bytes_left:
            raise TakesLong("ERR the write is too large for a full disk")
        self.bytes_left -= size

    def _runs_later(self, error: CommandError, batch: RequestBatch) -> bool:
        """Whether the command that raised `error` is tried again instead of failing."""
        patience_ms = self._sessions.config.request_timeout_ms / 2
        self.takes_long = isinstance(error, TakesLong)
        self.is_stuck = isinstance(error, NotYet) and batch.deadline_ms > self._turn.now_ms + patience_ms
        if self.takes_long or self.is_stuck:
            self._evaluation.nested.clear()  # They are counted when they run again.
        else:
            self._stats.take_nested(self._evaluation.nested)
        return self.takes_long or self.is_stuck

    def encode_with_seq(self, pending: PendingReply, reply: Reply, wrote: bool, owns_entry: bool) -> bytes:
        """`wrote`: any command of `pending` has added an entry. `owns_entry`: the last one is this command's write."""
        session = pending.session
        seq = self.seq_of_reply(session, wrote)
        if session.tracker is not None:
            session.tracker.stamp(pending, seq, owns_entry)
        return session.encode(reply, seq)

    def seq_of_reply(self, session: Session, wrote: bool) -> int:
        """Return a seq at which the reply just evaluated is valid. It is never below the session's earlier replies.

        A seq in the open batch is returned only if the reply waits for that batch to commit."""
        evaluation = self._evaluation
        last_seq = self._raft.index.last_seq + len(evaluation.effects)
        if wrote or evaluation.seen == OPEN:
            session.reported_seq = last_seq
        elif session.reported_seq > self._raft.index.last_seq:
            evaluation.seen = OPEN
            session.reported_seq = last_seq
        else:
            # Safety: The reported seq could still be lost, so wait for its commit as if the read had seen it.
            evaluation.seen = max(evaluation.seen, session.reported_seq)
            session.reported_seq = max(evaluation.seen, self._raft.commit_seq)
        return session.reported_seq
