"""The state of one client connection, and the units in which its commands are processed.

    RequestBatch    commands that arrived together; they run in order and share a deadline
    PendingReply    commands that run together and are answered once all their conditions are met
    CommitWaiters   the pending replies that wait for one log record to commit

Replies are sent in the order of the pending replies. On the leader, a session may have several in flight, because they
are logged in order. Otherwise a pending reply is a *blocker*: the session runs nothing else until it is resolved.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from itertools import chain
from typing import Any, Final

from kvnode.access.permissions import Permissions
from kvnode.access.users import DEFAULT
from kvnode.net.replies import RESP2, encode
from kvnode.net.requests import Requests
from kvnode.node.sessions.unavailable import OWN_LIBRARY, replies_before_closing
from kvnode.node.stats.error_stats import MAY_HOLD_ERRORS, ErrorStats
from kvnode.reply import Reply
from kvnode.store.execution.blocking import Wait
from kvnode.store.execution.spec import CommandSpec
from kvnode.store.script_sources import RecentScripts

Command = list[bytes]

REPLY_BYTES_MAX = 1024 * 1024
"""Maximum reply bytes per session and turn, so that a client that does not read its replies cannot exhaust memory. A
single reply may exceed it."""
OUTCOMES_BYTES_MAX = 4 * 1024 * 1024
"""Once the replies to a forwarded request exceed this size, they are sent and the remaining commands are not run."""
UNLOGGED_BYTES_MAX = 256 * 1024
"""A forwarded request ends once the replies since its last write exceed this size, because its next write would have to
log them. Continuing in a new request costs a commit, so a much lower limit would make mixed pipelines time out."""
MERGE_WINDOW_MS: Final = 50.0
MERGE_BYTES_MAX: Final = 64 * 1024
"""Limits on merging batches. The window is the time by which a merged command's deadline may come early."""

# The unit of a turn's budget is one single-key command, about 4 microseconds. Other work is charged as follows.
SLICE_COST: Final = 1_000
"""The cost of one slice of a long-running command."""
WORDS_COST_SHIFT: Final = 8
"""Incoming requests cost one unit per 256 bytes, because they may have many short arguments."""

# The memory that Python takes besides the bytes themselves, for the budget in memory.py.
WORD_BYTES: Final = 48
COMMAND_BYTES: Final = 96
BATCH_BYTES: Final = 256

NAME_BYTES_MAX: Final = 32
"""The name of every command and subcommand is shorter."""


def memory_of(commands: list[Command]) -> int:
    size: int = sum(map(len, chain.from_iterable(commands))) + WORD_BYTES * sum(map(len, commands))
    return size + COMMAND_BYTES * len(commands) + BATCH_BYTES


def take_first(waiting: list[Any]) -> Any:
    first = waiting[0]
    if len(waiting) == 1:
        waiting.clear()  # pop() takes six times as many instructions here
    else:
        del waiting[0]
    return first


class Unparsed:
    """Input that has been read, but not parsed yet (see intake.py)."""

    def __init__(self) -> None:
        self.size = self._offset = 0
        self._chunks: deque[bytes] = deque()

    @property
    def memory(self) -> int:
        return self.size + self._offset + WORD_BYTES * len(self._chunks)

    def add(self, data: bytes) -> None:
        self._chunks.append(data)
        self.size += len(data)

    def take(self, size: int) -> bytes:
        """Remove and return up to `size` bytes."""
        parts: list[bytes] = []
        while self._chunks and size > 0:
            part = self._chunks[0][self._offset : self._offset + size]
            parts.append(part)
            size -= len(part)
            self.size -= len(part)
            self._offset += len(part)
            if self._offset == len(self._chunks[0]):
                self._chunks.popleft()
                self._offset = 0
        return b"".join(parts)


class RequestBatch:
    """Commands that arrived together.

    `commands[position:]` have not run yet and are refused after `deadline_ms`. `size` is the approximate byte count.
    `barrier` is what they wait for if the connection has subscriptions (see pubsub/barriers.py)."""

    _memory = 0
    pause_mark: object = None
    """Where and in which mode CLIENT PAUSE holds the batch. This saves examining a transaction at every sweep."""

    def __init__(self, commands: list[Command], deadline_ms: float, size: int) -> None:
        self.commands = commands
        self.deadline_ms = deadline_ms
        self.position = 0
        self.size = size
        self.barrier: Any = None

    def memory(self) -> int:
        self._memory = self._memory or memory_of(self.commands)
        return self._memory

    def split(self, at: int) -> RequestBatch:
        """Remove the commands from position `at` on, and return them as a batch."""
        rest = RequestBatch(self.commands[at:], self.deadline_ms, 0)
        rest.barrier = self.barrier
        self.commands, self._memory = self.commands[:at], 0
        return rest

    def replace_next(self, command: Command) -> None:
        self.commands[self.position] = command
        self._memory = 0


class CommitWaiters:
    """The replies that wait for one record, identified by `last_seq` and `term`. Both are 0 while its batch is open."""

    def __init__(self) -> None:
        self.pending_replies: list[PendingReply] = []
        self.deadline_ms = float("inf")
        self.last_seq = 0
        self.term = 0
        self.proposed_ms = 0.0

    def add(self, pending: PendingReply) -> None:
        self.pending_replies.append(pending)
        pending.waiters = self
        pending.conditions += 1
        if pending.deadline_ms < self.deadline_ms:
            self.deadline_ms = pending.deadline_ms


class PendingReply:
    """Commands that are answered together once `conditions`, the number of outstanding conditions, reaches 0.

    `commands` are kept so that they can be retried if they are known to have had no effect. `replies` holds the encoded
    replies in order. `waiters` identifies the record whose commit is awaited. Rarely used fields have class-level
    defaults, which keeps construction cheap."""

    is_blocker = False
    is_waiter = False
    """Whether it stands for a blocking command. Only its attempts are ever retried."""
    is_logged = False
    """Whether the commands may take effect. True if they were forwarded, or if they wrote to or read from the batch of
    `waiters` while it was open."""
    skips_reply = False
    """Whether CLIENT REPLY SKIP suppressed the reply. It must be suppressed again on a retry."""
    long_read: Generator[Any, None, bytes] | None = None
    """The long read in progress, if any. It yields between slices and returns the encoded reply."""
    timeout_error = ""
    """The error to return on a timeout if the cause is not a missing leader."""
    is_deferred = False
    """Whether the commands are reads that `Reads` evaluates, rather than the leader on arrival."""
    is_detached = False
    """Whether the long read in progress no longer accesses the live keyspace."""
    is_joined = False
    """Whether `replies` holds the replies to several forwarded commands as one element."""
    read_seq = 0
    """The newest seq whose changes a deferred read may have seen. The reply waits until that is committed.

    For a blocking or forwarded command of a tracking connection, it is a seq that the command has certainly seen."""
    stamps: list[Any] | None = None
    """One for each command that has run, if the session has a tracker (see tracking/stamps.py)."""
    _memory = 0

    def __init__(self, session: Session, commands: list[Command], deadline_ms: float) -> None:
        self.session = session
        self.commands = commands
        self.deadline_ms = deadline_ms
        self.replies: list[bytes] = []
        self.reply_bytes = 0
        self.conditions = 0
        self.waiters: CommitWaiters | None = None

    def memory(self) -> int:
        self._memory = self._memory or memory_of(self.commands)
        reply_bytes: int = self.reply_bytes or sum(map(len, self.replies))
        return self._memory + reply_bytes + WORD_BYTES * len(self.replies)

    @property
    def is_in_flight(self) -> bool:
        """Whether the commands have run or were forwarded, so that only the cluster's answer is missing."""
        return self.is_logged or bool(self.replies)


class Subscriber:
    """A connection's subscriptions. `names` has its channels, its patterns and its shard channels, oldest first."""

    def __init__(self) -> None:
        self.names: list[dict[bytes, None]] = [{}, {}, {}]


class Session:
    """One client connection. Its `id` is positive, unlike those of the subclasses.

    `protocol` is the RESP version, 2 or 3. READONLY sets `is_readonly`, and CLIENT REPLYSEQ ON sets `tells_seq`."""

    def __init__(self, session_id: int, address: str, requests: Requests, now_ms: float) -> None:
        self.id = session_id
        self.address = address
        self.local_host = ""  # the IP address of this machine that the client connected to, if known
        self.is_sentinel = False  # the client connected to the Sentinel port
        self.requests = requests
        self.started_ms = self.heard_ms = now_ms  # when the client connected, and when it last sent data
        self.served_ms = now_ms  # when a sweep last found that it had been answered, or was waiting for something
        self.last_command: Command = []  # the last one that has started, for CLIENT LIST
        self.unparsed: Unparsed | None = None
        self.partial_bytes = 0  # the input that was parsed since a command was last completed
        self.registered_bytes = 0  # the memory of its subscriptions, and of the keys that it waits for
        self.failed_ms = -1e18  # the deadline of the last command that got a temporary error
        self.postponed_ms = 0.0  # the total time by which `postpone` has moved its deadlines
        self.batches: list[RequestBatch] = []  # commands that have not run yet
        self.unchecked: list[RequestBatch] = []  # later commands, which have not passed the gate yet
        self.is_held = False  # input stays unchecked until all checked commands are answered
        self.username = DEFAULT
        self.password_hash = ""  # empty if the client gave no password
        self.permissions: Permissions | None = None  # None until the client has authenticated
        self.authenticate_by_ms = 0.0
        self.unauthenticated_bytes = 0
        self.queued_bytes = 0
        self.pending_bytes = 0  # total size of the replies that are being held
        self.answered_turn = self.answered_bytes = 0  # the last turn that sent replies, and their total size
        self.pending_replies: list[PendingReply] = []  # commands in flight, in order
        self.kept_back: list[bytes] = []  # replies to send together with the next ones
        self.done = 0  # number of commands answered
        self.is_queued = self.is_paused = False
        self.is_backed_up = False  # the client is not reading its replies
        self.backed_up_ms = 0.0  # when that last changed
        self.is_ending = False  # no more input: close when everything is answered
        self.is_gone = False
        self.closes_when_unavailable = False
        self.is_turned_away = False  # the connection closes in place of its next reply
        self.pipelines = False  # the client has sent commands before earlier ones were answered
        self.last_write_seq = 0
        self.reported_seq = 0  # the highest seq reported in a reply during this leader's term
        self.name = b""
        self.library: dict[bytes, bytes] = {}
        self.scripts = RecentScripts()
        self.subscriber: Subscriber | None = None  # set while the connection has subscriptions
        self.tracker: Any = None  # set while CLIENT TRACKING is on (see tracking/)
        self.is_monitor = False
        self.receipt_id = b""  # the receipt that the next protected pop deletes
        self.patience_ms = 0.0  # how much longer than `request_timeout_ms` its commands may wait
        self.has_lacked_space = False
        self.errors: ErrorStats | None = None  # counts the error replies, if this is a client of a running node
        self.reset()

    def reset(self) -> None:
        """Set the connection's modes to their defaults, for a new connection or for RESET."""
        self.protocol = RESP2
        self.database = 0
        self.is_readonly = self.tells_seq = False
        self.is_silent = self.skips_reply = False
        self.follows_members = False  # the client has sent CLIENT MEMBERS
        self.uses_sentinel = False  # the client has sent a SENTINEL command
        self.queue: Any = None  # the commands queued since MULTI, or None
        self.watch = b""  # the id of the active WATCH, if any

    @property
    def reads_locally(self) -> bool:
        """Whether reads use this node's data without confirmation (READONLY).

        Safety: Local reads are disabled during a WATCH. A local read could return a value from before the WATCH, and
        EXEC would not detect the change."""
        return self.is_readonly and not self.watch

    @property
    def is_restricted(self) -> bool:
        """Whether there is any command that the session may not run."""
        return self.permissions is None or not self.permissions.is_unrestricted

    @property
    def wants_errors(self) -> bool:
        """Whether the client understands kvnode's temporary errors (see unavailable.py)."""
        return self.tells_seq or self.library.get(b"LIB-NAME") == OWN_LIBRARY

    @property
    def is_plain(self) -> bool:
        """Whether replies are sent as they are, without a seq and without being suppressed."""
        return not (self.tells_seq or self.is_silent or self.skips_reply)

    @property
    def batch(self) -> RequestBatch | None:
        """The batch whose commands run next, if any."""
        return self.batches[0] if self.batches else None

    @property
    def is_blocked(self) -> bool:
        """Whether further commands must wait until the pending replies are resolved."""
        return bool(self.pending_replies) and self.pending_replies[-1].is_blocker

    @property
    def is_idle(self) -> bool:
        return not self.pending_replies and not self.batches and not self.unchecked and self.unparsed is None

    def trim_last_command(self) -> None:
        """Keep only the words that name it. This is left to the measurement of memory, to spare the hot path."""
        self.last_command = [word[:NAME_BYTES_MAX] for word in self.last_command[:2]]

    def wait_of(self, spec: CommandSpec, command: Command) -> Wait | None:
        """Return what the command waits for, if it blocks at this node. Attempts and forwarded requests never block."""
        return spec.wait_of(command) if spec.blocks is not None and self.id > 0 else None

    def input_memory(self) -> int:
        """Return the memory of the requests that have not run, without those of a transaction."""
        size = self.requests.buffered_bytes + WORD_BYTES * self.requests.buffered_arguments
        for batch in self.batches:
            size += batch.memory()
        for batch in self.unchecked:
            size += batch.memory()
        return size if self.unparsed is None else size + self.unparsed.memory

    def transaction_memory(self) -> int:
        return 0 if self.queue is None else int(self.queue.memory)

    def unfinished_memory(self) -> int:
        """Return the memory that only more input can free."""
        size: int = self.requests.buffered_bytes
        return size if self.queue is None else size + self.transaction_memory() + self.queued_bytes

    def own_memory(self) -> int:
        """Return the memory that a disconnect would free, apart from unsent output."""
        size = self.input_memory() + self.transaction_memory() + self.registered_bytes + self.scripts.size
        for pending in self.pending_replies:
            size += 0 if pending.is_in_flight else pending.memory()
        return size + WORD_BYTES * len(self.kept_back)

    def memory_in_flight(self) -> int:
        size = 0
        for pending in self.pending_replies:
            size += pending.memory() if pending.is_in_flight else 0
        return size

    def postpone(self, deadline_ms: float, pending: PendingReply | None = None) -> None:
        """Give the commands that have not started, and those of `pending`, at least until `deadline_ms`."""
        earliest_ms = deadline_ms
        if pending is not None and pending.deadline_ms < deadline_ms:
            earliest_ms, pending.deadline_ms = pending.deadline_ms, deadline_ms
        for batch in self.batches:
            earliest_ms = min(earliest_ms, batch.deadline_ms)
            batch.deadline_ms = max(batch.deadline_ms, deadline_ms)
        if earliest_ms < deadline_ms:  # Both may be infinite.
            self.postponed_ms += deadline_ms - earliest_ms

    def free(self) -> None:
        """Drop what a closed connection holds. The queues that still refer to it no longer count toward the budget."""
        self.requests.fail("ERR the connection is closed")
        self.last_command = []
        self.queue = None
        for pending in self.pending_replies:
            pending.replies = [reply if reply.startswith(b"-") else b"" for reply in pending.replies]
        # The others are never resolved, and would form a reference cycle.
        self.pending_replies = [pending for pending in self.pending_replies if pending.is_logged]

    def end_input(self) -> None:
        """Drop the commands that have not started, and accept no more."""
        self.is_ending = True
        self.unparsed = None
        self.batches.clear()
        self.unchecked.clear()

    def drops_reply(self) -> bool:
        """Return whether CLIENT REPLY suppresses the next reply. This consumes a pending SKIP."""
        if self.skips_reply:
            self.skips_reply = False
            return True
        return self.is_silent

    def encode(self, reply: Reply, seq: int) -> bytes:
        """Encode the reply to a command that took effect at `seq`. Return b"" if the reply is suppressed."""
        if self.drops_reply():
            return b""
        data = encode(reply, self.protocol)
        return b"*2\r\n:%d\r\n%b" % (seq, data) if self.tells_seq else data

    def merge_batches(self) -> None:
        """Join the first batches if they are new and arrived close together. They keep the earliest deadline."""
        first, size, count = self.batches[0], 0, 0
        for batch in self.batches:
            is_close = 0 <= batch.deadline_ms - first.deadline_ms <= MERGE_WINDOW_MS
            is_new = not batch.position and batch.size > 0 and batch.barrier is None
            if not is_new or not is_close or size + batch.size > MERGE_BYTES_MAX:
                break
            size += batch.size
            count += 1
        if count > 1:
            commands = [command for batch in self.batches[:count] for command in batch.commands]
            self.batches[:count] = [RequestBatch(commands, first.deadline_ms, size)]

    def put_back(self, pending: PendingReply) -> None:
        """Requeue the commands of the newest pending reply, which must be known to have had no effect."""
        self.pending_replies.remove(pending)
        self.pending_bytes -= pending.reply_bytes
        if pending.skips_reply:
            self.skips_reply = True
        pending.conditions = 0  # queues that still hold this reply will skip it
        pending.waiters = None
        self.batches.insert(0, RequestBatch(pending.commands, pending.deadline_ms, 0))

    def take_replies(self) -> list[bytes]:
        """Remove and return the replies that are ready, stopping at the first pending reply that is still waiting."""
        replies: list[bytes] | None = None
        while self.pending_replies and self.pending_replies[0].conditions == 0 and not self.is_turned_away:
            if self.tracker is not None and self.tracker.holds(self.pending_replies[0]):
                break
            pending: PendingReply = take_first(self.pending_replies)
            self.done += len(pending.commands)
            self.pending_bytes -= pending.reply_bytes
            if self.errors is not None:
                for data in pending.replies:  # On the hot path, a reply costs only this test of its first byte.
                    if pending.is_joined or (data and MAY_HOLD_ERRORS[data[0]]):
                        if self.errors.count(pending.commands, pending.replies, pending.is_joined or self.tells_seq):
                            self._drop_temporary_error(pending)
                        if self.errors.lacks_space and not self.has_lacked_space:
                            self.has_lacked_space = True
                            self.errors.on_no_space(self.started_ms)
                        break
            if self.tracker is not None and not self.is_turned_away:
                self.tracker.on_reply(pending)
            if replies is None:
                replies = pending.replies  # usually the only one, so avoid a copy
            else:
                replies += pending.replies
        if replies and self.kept_back:
            replies, self.kept_back = self.kept_back + replies, []
        return replies or []

    def _drop_temporary_error(self, pending: PendingReply) -> None:
        """Safety: No reply may follow a dropped one, because the client would match it to the wrong command."""
        self.failed_ms = pending.deadline_ms
        if not self.wants_errors:
            kept = replies_before_closing(pending.commands, pending.replies, self.closes_when_unavailable)
            if kept is not None:
                pending.replies, self.is_turned_away = kept, True


class Attempt(Session):
    """Runs a blocked client's command once, without blocking (see queues/waiters.py), or commands of the node itself.

    Its `id` is 0. `reply` holds the encoded replies, and stays empty if `is_canceled` kept the command from running.
    `awaits_outcome`: once the command may have taken effect, it does not time out."""

    def __init__(self, client: Session) -> None:
        super().__init__(0, client.address, client.requests, client.heard_ms)
        self.client = client
        self.name = client.name
        self.database = client.database
        self.protocol = client.protocol
        self.tells_seq = client.tells_seq
        self.is_readonly = client.reads_locally
        self.last_write_seq = client.last_write_seq
        self.reported_seq = client.reported_seq
        self.is_canceled = self.awaits_outcome = False
        self.reply = b""
        self.on_done: Callable[[Attempt], None] | None = None

    def own_memory(self) -> int:
        return 0  # Its command and its parser are the client's.

    def take_replies(self) -> list[bytes]:
        self.reply += b"".join(super().take_replies())
        return []


class RemoteSession(Session):
    """One request forwarded by a peer. It has a single batch of commands and gets a single response.

    `done` counts the commands that were answered. Later ones had no effect, so the peer may retry them. If
    `logs_outcome` is set, `logged` counts the commands whose replies are in the log or in the open batch. Once
    `is_cut_short` is set, no command runs any more, not even one that is requeued."""

    def __init__(self, peer: str, request_id: int, term: int, now_ms: float) -> None:
        super().__init__(-request_id, f"member {peer}", Requests(), now_ms)
        self.peer = peer
        self.request_id = request_id
        self.term = term
        self.logs_outcome = self.is_cut_short = False
        self.logged = 0
        self.collected: list[bytes] = []
        self._collected_bytes = 0

    def own_memory(self) -> int:
        return super().own_memory() + self._collected_bytes

    def unlogged_replies(self) -> list[bytes]:
        """Return the replies after the first `logged` ones, including those that are still held."""
        replies = self.collected[self.logged :]
        skipped = self.logged - len(self.collected)
        for pending in self.pending_replies:
            replies += pending.replies[skipped:] if skipped > 0 else pending.replies
            skipped -= len(pending.replies)
        return replies

    def unlogged_bytes(self) -> int:
        return sum(map(len, self.unlogged_replies())) if self.collected or self.pending_replies else 0

    def take_replies(self) -> list[bytes]:
        """Add ready replies to `collected` and return nothing.

        If they exceed `OUTCOMES_BYTES_MAX`, drop the remaining commands. The peer forwards those again."""
        replies = super().take_replies()
        self.collected += replies
        for reply in replies:
            self._collected_bytes += len(reply)
        if self._collected_bytes > OUTCOMES_BYTES_MAX:
            self.batches.clear()
        return []
