"""The leader's hot path: executes a run of consecutive reads and writes and encodes their replies."""

from __future__ import annotations

from collections.abc import Generator
from enum import Enum
from typing import Any, Final, cast

from kvnode.invariant import invariant
from kvnode.net.refused import Refused
from kvnode.net.replies import encode, encode_in_slices
from kvnode.node.context import NodeContext
from kvnode.node.read_barriers import ReadBarrier
from kvnode.node.service.batches import Batches
from kvnode.node.service.common_steps import CommonSteps
from kvnode.node.sessions.placeholders import PLACEHOLDER, known_reply
from kvnode.node.sessions.requests import RequestBatch
from kvnode.node.sessions.session import REPLY_BYTES_MAX, UNLOGGED_BYTES_MAX, PendingReply, RemoteSession, Session
from kvnode.node.sessions.sessions import Sessions
from kvnode.node.stats.command_stats import Calls
from kvnode.reply import CommandError, Encoded, Reply
from kvnode.store.command_table import GET, SET, resolve
from kvnode.store.commands.strings.strings import set_
from kvnode.store.commands.transactions import size_of
from kvnode.store.evaluation import NotYet, Savepoint, TakesLong
from kvnode.store.execution.slicing import finish
from kvnode.store.execution.spec import READ, SESSION, WRITE, Command, CommandSpec, is_common_reply
from kvnode.store.expiries import Expiring
from kvnode.store.journal import OPEN
from kvnode.store.memory_limit import NeedsRoom
from kvnode.store.running import check_collection_changes, expire_for

NEVER: Final = 1 << 60
SLOW_SCRIPT_S: Final = 0.02


class Stop(Enum):
    """Why a run has ended."""

    DONE = 0  # The next command, if any, belongs to another run or turn.
    BATCH_FULL = 1  # The open batch must be proposed.
    STUCK = 2  # The next command must wait: too much is uncommitted, too many replies are held, or it raised NotYet.
    LONG = 3  # It must run in slices, or wait for memory.
    CUT_SHORT = 4  # The forwarded request must end here (see UNLOGGED_BYTES_MAX).
    EXPIRING = 5  # The next command waits until expired keys or hash fields are deleted.
    EVICTING = 6  # The next command runs once cache keys are evicted.


class Executor:
    """Executes a session's consecutive reads and writes on the leader.

    After `run`, two fields describe the commands that ran. `wrote`: they added to the open batch. `written`: the number
    of commands up to the last one that wrote, if their outcome is logged.

    `bytes_left` limits the effects of writes. One that exceeds it is undone, and counts as long."""

    def __init__(self, node: NodeContext, sessions: Sessions, batches: Batches, common: CommonSteps) -> None:
        self.wrote = False
        self.written = 0
        self._has_read = False  # whether the run accessed the keyspace, which even an error reply can reveal
        self._has_tried_write = False
        self.bytes_left = NEVER
        self._node = node
        self._sessions = sessions
        self._workers = common.waiters.workers
        self._memory_margin = common.memory_margin
        self._disk_margin = common.disk_margin
        self._memory = sessions.memory
        self._raft = node.raft
        self._stats = node.stats
        self.slow_log = common.commands.host.slow_log
        self._evaluation = node.evaluation
        self._memory_limit = self._evaluation.memory_limit
        self._batches = batches
        self._read_barriers = common.reads.barriers
        self._batch_bytes_max = node.config.batch_bytes_max
        self._reply_bytes_max = REPLY_BYTES_MAX
        # Cache the last data command, unless its other arguments decide which it is or whether it blocks.
        self._last_spec: CommandSpec | None = None
        self._last_name = b""
        self._last_count = 0  # arguments, including the name
        self._last_calls = Calls()
        self._has_written = False  # whether the current command wrote

    def run(self, pending: PendingReply, batch: RequestBatch, end: int) -> Stop:
        """Execute the batch's commands up to position `end` at most, and add their replies to `pending`."""
        session, evaluation = pending.session, self._evaluation
        self._has_read = self._has_tried_write = self.wrote = False
        self.written, stop = 0, Stop.DONE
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
        times_all, began_s = self._stats.times_all, 0.0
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
                if spec is None:
                    break
                if is_delayed and spec is not PLACEHOLDER:
                    stop = Stop.STUCK
                    break
                if spec is not GET and spec is not SET and not self._node.turn.has_time():
                    break
                if spec.kind is READ:
                    if reads_locally:
                        break
                elif not fits and spec.kind is WRITE and (stop := self._reserve(command)) is not Stop.DONE:
                    break
                reply = self._evaluate(spec, command)
                if is_tight and spec.kind is READ and not self._memory.has_room(size_of(reply)):
                    raise TakesLong("ERR the reply must wait for memory")
                self._last_calls.calls += 1
            except CommandError as error:
                if (stop := self._stop_for(error, batch)) is not Stop.DONE:
                    break
                reply = CommandError(command.text) if isinstance(command, Refused) else error
                has_run = not self._stats.refused(command)
                if has_run:
                    self._last_calls.calls += 1
            if evaluation.script_seconds > SLOW_SCRIPT_S:  # Its reply may take long to encode, too.
                reply = self._encoded_with_pulses(reply, session.protocol)
            if times_all:
                if has_run:
                    self.slow_log.note(session, command, self._stats.clock() - began_s)
            elif evaluation.script_seconds > 0.0:
                self.slow_log.note(session, command, evaluation.script_seconds)
                evaluation.script_seconds = 0.0
            if is_plain:
                encoded = encode(reply, session.protocol)
            else:
                encoded = self.encode_with_seq(pending, reply, self.wrote, self._has_written)
            pending.replies.append(encoded)
            reply_bytes += len(encoded)
            if self._has_written:
                size = evaluation.bytes
                if logs_outcome:
                    self.written, cut_at = len(pending.replies), reply_bytes + UNLOGGED_BYTES_MAX
                    size += self._batches.outcomes.size + reply_bytes
                if size > self._batch_bytes_max:
                    stop = Stop.BATCH_FULL
                    break
            elif evaluation.bytes > self._batch_bytes_max:  # The read has deleted expired keys or fields.
                stop = Stop.BATCH_FULL
                break
            if reply_bytes > self._reply_bytes_max:
                break
        if session.database:
            evaluation.keyspace.select(0)
        pending.reply_bytes = reply_bytes
        if fits and pending.replies:
            self._batches.open_bytes += batch.size
        return Stop.CUT_SHORT if reply_bytes > cut_at else stop

    def needs_round(self) -> bool:
        """Whether the replies of the last run must wait for a read barrier.

        Safety: A lease confirms only reads. A write without an effect, such as SADD of a member that a newer leader has
        removed, would otherwise be lost if a clock is wrong."""
        return self._has_read and (self._has_tried_write or not self.lease_confirms_read())

    def lease_confirms_read(self) -> bool:
        leader = self._raft.leading
        return leader is not None and leader.lease.confirms_read()

    def hold_reply(self, pending: PendingReply, wrote: bool, needs_round: bool, written: int) -> None:
        """Safety: Hold the reply until the data that it depends on is committed and leadership is confirmed.

        Safety: A forwarded write and its outcome share a record, even if the request has been dropped or times out. The
        follower would otherwise conclude that the write was not applied, and send it again."""
        session = pending.session
        if wrote:
            session.last_write_seq = self._raft.index.last_seq + len(self._evaluation.effects)
        seen = OPEN if wrote else self._evaluation.seen
        self._batches.add(pending, seen)
        if seen == OPEN:
            pending.is_logged = True
        elif needs_round:
            pending.hold()
            self.barrier().pending_replies.append(pending)
        if written and isinstance(session, RemoteSession) and session.logs_outcome:
            self._batches.outcomes.add(session, pending, written)
        if pending.satisfy():  # The commands have run.
            self._sessions.release(session)

    def barrier(self) -> ReadBarrier:
        barrier = self._read_barriers.request()
        invariant(not barrier.is_canceled, "no read barrier although the leader has committed in its term")
        return barrier

    def _encoded_with_pulses(self, reply: Reply, protocol: int) -> Reply:
        data = finish(encode_in_slices(reply, protocol), self._evaluation.pulse)
        return Encoded(cast("bytes", data))

    def _spec_of(self, session: Session, command: Command) -> CommandSpec | None:
        """Return the spec of a placeholder, or of a read or write that runs in one step. Otherwise return None."""
        spec = self._last_spec
        if spec is None or command[0] != self._last_name or len(command) != self._last_count:
            spec = resolve(command)
            if spec.kind is SESSION or spec.whole or spec.is_wide(command):
                if spec is not PLACEHOLDER:
                    return None
                self._last_spec, self._last_calls = None, self._stats.uncounted
                return spec
            if session.wait_of(spec, command) is not None:
                return None
            is_cached = spec.blocks is None and "|" not in spec.name
            self._last_spec, self._last_name, self._last_count = spec if is_cached else None, command[0], len(command)
            self._last_calls = self._stats.of_executed(spec, command)
        return spec

    def _reserve(self, command: Command) -> Stop:
        """Count a write toward the open batch. Return DONE if there is room for it."""
        batches, size = self._batches, sum(map(len, command))
        if not batches.below_uncommitted_limit:
            return Stop.STUCK
        if batches.open_bytes + size > self._batch_bytes_max and self._evaluation.effects:
            return Stop.BATCH_FULL
        batches.open_bytes += size
        return Stop.DONE

    def _evaluate(self, spec: CommandSpec, command: Command) -> Reply:
        """GET and SET are called directly rather than through their specs, which saves about 15% in pipelines."""
        if spec.kind is SESSION:
            return known_reply(command)
        evaluation = self._evaluation
        self._has_read = True
        if evaluation.keyspace.db.has_ttls and (spec is not GET or evaluation.keyspace.is_expired(command[1])):
            expire_for(evaluation, spec, command)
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
        self._has_tried_write = True
        if spec.runs_script:
            self._workers.on_script(self._sessions.caller, command)
        if self._memory_limit.bytes_max:
            self._memory_limit.admit(evaluation.host, spec, command)
        first = len(evaluation.effects)
        savepoint = None if spec is SET and self.bytes_left == NEVER else evaluation.savepoint()
        try:
            reply: Any = set_(evaluation, command) if spec is SET else spec.evaluate(evaluation, command)  # type: ignore
        except CommandError:
            invariant(len(evaluation.effects) == first, "a command was refused after it had taken effect")
            raise
        if savepoint is not None:
            self._check_write(spec, command, reply, savepoint)
        if evaluation.finish(first):
            self.wrote = self._has_written = True
        return reply  # type: ignore[no-any-return]

    def _check_write(self, spec: CommandSpec, command: Command, reply: Any, savepoint: Savepoint) -> None:
        """Finish a write that may turn out to be long or too large, or to take a job that must wait."""
        evaluation = self._evaluation
        if not is_common_reply(reply) and isinstance(reply, Generator):
            raise TakesLong("ERR the write needs more than one time slice")
        try:
            check_collection_changes(evaluation, spec)
            if self._memory_limit.bytes_max:
                if self._memory_limit.growth_max >= 0:
                    self._memory_limit.check_overshoot(evaluation.host)
                self._memory_margin.on_written(spec, evaluation.nested.calls, reply)
            if self.bytes_left != NEVER:
                if spec.runs_script:
                    self._disk_margin.check_script(evaluation.nested.calls, reply)
                self._spend(evaluation.bytes - savepoint[2] - (evaluation.event_bytes - savepoint[3]))
        except CommandError:
            evaluation.roll_back_to(savepoint)
            raise
        if evaluation.nested.calls:
            self._stats.take_nested(evaluation.nested)
        self._stats.on_write(spec, command, reply)

    def _spend(self, size: int) -> None:
        if size > self.bytes_left:
            raise TakesLong("ERR the write is too large for a full disk")
        self.bytes_left -= size

    def _stop_for(self, error: CommandError, batch: RequestBatch) -> Stop:
        """Return why the command that raised `error` is tried again, or DONE if it fails."""
        if isinstance(error, NeedsRoom):
            return Stop.EVICTING
        if isinstance(error, Expiring) and batch.deadline_ms > self._node.turn.now_ms:
            self._evaluation.nested.clear()
            return Stop.EXPIRING
        may_wait = batch.deadline_ms > self._node.turn.now_ms + self._node.config.request_timeout_ms / 2
        if isinstance(error, TakesLong) or (isinstance(error, NotYet) and may_wait):
            self._evaluation.nested.clear()  # They are counted when they run again.
            return Stop.LONG if isinstance(error, TakesLong) else Stop.STUCK
        self._stats.take_nested(self._evaluation.nested)
        return Stop.DONE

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
