"""A session, which runs commands in order, and the states that its replies pass through.

Commands wait in `Session.batches`. Those that start together get one `PendingReply`:

    WAITING --satisfy, complete--> READY --take--> SENT
       |                             |
       +-----------cancel------------+-----------> CANCELED

WAITING   It has unmet conditions. The first is that its commands run, here or at the leader. `hold` adds one for the
          commit of a record (`CommitWaiters`) and one for a read barrier (read_barriers.py). `satisfy` removes one,
          and a deposed leader replaces them (`wait_only_for`). `complete` sets the replies and drops all, as for the
          leader's response or a timeout (deadlines.py). If the client leaves, the reply may stay in this state.
READY     It waits only for earlier replies, and with CLIENT TRACKING for invalidations.
SENT      It has left the session (`Sessions.release`).
CANCELED  Its commands have had no effect and are back in `Session.batches`. A blocking command is never canceled.

A timeout, a leader change or a restart can end a reply's wait, so whatever keeps one checks before it completes it.

Only the leader's ordinary reads and writes overlap, because they are logged in order. Any other pending reply is a
*blocker*: the session runs nothing else until it is sent or canceled.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Generator
from itertools import islice
from typing import Any, Final

from kvnode.invariant import invariant
from kvnode.net.replies import RESP2, encode
from kvnode.net.requests import Requests
from kvnode.node.sessions.clearance import Clearance
from kvnode.node.sessions.parts import ClientInfo, Input, Login, Output, Subscriber, Timeouts
from kvnode.node.sessions.requests import WORD_BYTES, RequestBatch, Transaction, memory_of
from kvnode.node.sessions.unavailable import OWN_LIBRARY
from kvnode.reply import Reply
from kvnode.store.execution.blocking import Wait
from kvnode.store.execution.spec import Command, CommandSpec
from kvnode.store.script_sources import RecentScripts

WAITING: Final = 0
READY: Final = 1
SENT: Final = 2
CANCELED: Final = 3

REPLY_BYTES_MAX = 1024 * 1024
"""Maximum reply bytes per session and turn, so that a client that does not read its replies cannot exhaust memory. A
single reply may exceed it."""
OUTCOMES_BYTES_MAX = 4 * 1024 * 1024
"""Once the replies to a forwarded request exceed this size, they are sent and the remaining commands are not run."""
UNLOGGED_BYTES_MAX = 256 * 1024
"""A forwarded request ends once the replies since its last write exceed this size, because its next write would have to
log them. Continuing in a new request costs a commit, so a much lower limit would make mixed pipelines time out."""
MERGE_WINDOW_MS: Final = 50.0
MERGE_BYTES_MAX: Final = 1024 * 1024
MERGE_COMMANDS_MAX: Final = 5_000
MERGE_REST_MAX: Final = 256
"""Limits on merging batches. The window is the time by which a merged command's deadline may come early. A batch
that has started is merged only if at most MERGE_REST_MAX commands are left, such as the beginning of a transaction."""

NAME_BYTES_MAX: Final = 32
"""The name of every command and subcommand is shorter."""
NO_INPUT: Final = Requests()
"""The parser of the sessions that have no connection. It stays empty."""


def take_first(waiting: list[Any]) -> Any:
    first = waiting[0]
    if len(waiting) == 1:
        waiting.clear()  # pop() takes six times as many instructions here
    else:
        del waiting[0]
    return first


class Stamp:
    """A reply's position in the log, for CLIENT TRACKING.

    The reply reflects all changes up to `seq`, which is committed by the time that the reply is ready.

    `wrote`: the entry at `seq` is this command's. `script_keys` are those that its scripts read, or None if unknown."""

    def __init__(self, seq: int, wrote: bool, script_keys: list[bytes] | None) -> None:
        self.seq = seq
        self.wrote = wrote
        self.script_keys = script_keys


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
        pending.hold()
        if pending.deadline_ms < self.deadline_ms:
            self.deadline_ms = pending.deadline_ms


class PendingReply:
    """Commands that are answered together.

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
    deferred_ms = 0
    """The cluster time at which the leader deferred this read, or 0."""
    is_detached = False
    """Whether the long read in progress no longer accesses the live keyspace."""
    is_joined = False
    """Whether `replies` holds the replies to several forwarded commands as one element."""
    read_seq = 0
    """The newest seq whose changes a deferred read may have seen. The reply waits until that is committed.

    For a blocking or forwarded command of a tracking connection, it is a seq that the command has certainly seen."""
    stamps: list[Stamp] | None = None
    """One for each command that has run, if the session has a tracker (see tracking/stamps.py)."""
    _memory = 0

    def __init__(self, session: Session, commands: list[Command], deadline_ms: float) -> None:
        self.session = session
        self.commands = commands
        self.deadline_ms = deadline_ms
        self.replies: list[bytes] = []
        self.reply_bytes = 0
        self.waiters: CommitWaiters | None = None
        self._state = WAITING
        self._conditions = 1

    @property
    def is_waiting(self) -> bool:
        return self._state == WAITING

    @property
    def is_wanted(self) -> bool:
        return self._state == WAITING and not self.session.is_gone

    def hold(self) -> None:
        invariant(self._state == WAITING, "a reply got a condition after it had stopped waiting")
        self._conditions += 1

    def satisfy(self) -> bool:
        """Return whether this has made the reply ready. A reply that has stopped waiting ignores late conditions."""
        self._conditions -= 1
        if self._conditions or self._state != WAITING:
            return False
        self._state = READY
        return True

    def wait_only_for(self, waiters: CommitWaiters | None) -> None:
        """Replace the conditions of commands that have run with the commit of one record, or with nothing."""
        if self.waiters is not None:
            self.waiters.pending_replies.remove(self)
        self._conditions, self.waiters = 1, None
        if waiters is not None:
            waiters.add(self)
        self.satisfy()

    def complete(self, replies: list[bytes]) -> None:
        invariant(self._state == WAITING, "a command was answered twice, or after it had been requeued")
        self._state, self.replies = READY, replies

    def cancel(self) -> None:
        """Requeue the commands. They must be the session's newest, and be known to have had no effect."""
        invariant(self._state <= READY, "a command was requeued twice, or after it had been answered")
        self._state, self.waiters = CANCELED, None
        session = self.session
        session.pending_replies.remove(self)
        session.output.pending_bytes -= self.reply_bytes
        session.output.skips_reply |= self.skips_reply
        session.batches.insert(0, RequestBatch(self.commands, self.deadline_ms, 0))

    def take(self) -> None:
        session = self.session
        is_next = take_first(session.pending_replies) is self
        invariant(is_next and self._state == READY, "a reply was sent early or out of order")
        self._state = SENT
        session.done += len(self.commands)
        session.output.pending_bytes -= self.reply_bytes

    def memory(self) -> int:
        self._memory = self._memory or memory_of(self.commands)
        reply_bytes: int = self.reply_bytes or sum(map(len, self.replies))
        return self._memory + reply_bytes + WORD_BYTES * len(self.replies)

    @property
    def is_in_flight(self) -> bool:
        """Whether the commands have run or were forwarded, so that only the cluster's answer is missing."""
        return self.is_logged or bool(self.replies)


class ReplyTracker:
    """What CLIENT TRACKING does on a request's path (tracking/stamps.py and tracking/tracker.py)."""

    @abstractmethod
    def on_script_call(self, spec: CommandSpec, command: Command) -> None: ...

    @abstractmethod
    def stamp(self, pending: PendingReply, seq: int, wrote: bool) -> None:
        """Stamp the next command of `pending`, which has just run."""

    def holds(self, pending: PendingReply) -> bool:
        """Whether a ready reply must not be sent yet."""
        return False

    @abstractmethod
    def on_reply(self, pending: PendingReply) -> None: ...

    def describe(self) -> tuple[str, int]:
        """Return the flags and the redirection for CLIENT LIST."""
        return "", -1


class Session:
    """A queue of commands that run in order, with their pending replies and the modes that apply to them.

    It is a ClientSession, an Attempt or a RemoteSession. `isinstance` tells them apart.

    `protocol` is the RESP version, 2 or 3. READONLY sets `is_readonly`, and CLIENT REPLYSEQ ON sets `tells_seq`."""

    def __init__(self, session_id: int, info: ClientInfo, requests: Requests, now_ms: float) -> None:
        self.id = session_id
        self.info = info
        self.login = Login()
        self.clearance = Clearance()
        self.input = Input(requests, now_ms)
        self.output = Output()
        self.timeouts = Timeouts(now_ms)
        self.started_ms = now_ms
        self.batches: list[RequestBatch] = []  # commands that have passed the gate and have not run yet
        self.pending_replies: list[PendingReply] = []  # commands in flight, in order
        self.last_command: Command = []  # the last one that has started, for CLIENT LIST
        self.done = 0  # number of commands answered
        self.is_queued = False  # it is in `Sessions.runnable`
        self.is_ending = False  # no more input: close when everything is answered
        self.is_gone = False
        self.protocol = RESP2
        self.database = 0
        self.is_readonly = self.tells_seq = self.is_monitor = False
        self.last_write_seq = 0
        self.reported_seq = 0  # the highest seq reported in a reply during this leader's term
        self.registered_bytes = 0  # the memory of its subscriptions, and of the keys that it waits for
        self.scripts = RecentScripts()
        self.transaction: Transaction | None = None  # set from MULTI on
        self.watch = b""  # the id of the active WATCH, if any
        self.subscriber: Subscriber | None = None  # set while the connection has subscriptions
        self.tracker: ReplyTracker | None = None  # set while CLIENT TRACKING is on

    def reset(self) -> None:
        """Set the connection's modes to their defaults, for RESET."""
        self.protocol, self.database = RESP2, 0
        self.is_readonly = self.tells_seq = self.output.is_silent = self.output.skips_reply = False
        self.info.follows_members = self.info.uses_sentinel = False
        self.transaction, self.watch = None, b""

    @property
    def reads_locally(self) -> bool:
        """Whether reads use this node's data without confirmation (READONLY).

        Safety: Local reads are disabled during a WATCH. A local read could return a value from before the WATCH, and
        EXEC would not detect the change."""
        return self.is_readonly and not self.watch

    @property
    def is_restricted(self) -> bool:
        """Whether there is any command that the session may not run."""
        return self.login.permissions is None or not self.login.permissions.is_unrestricted

    @property
    def wants_errors(self) -> bool:
        """Whether the client understands kvnode's temporary errors (see unavailable.py)."""
        return self.tells_seq or self.info.library.get(b"LIB-NAME") == OWN_LIBRARY

    @property
    def is_plain(self) -> bool:
        """Whether replies are sent as they are, without a seq and without being suppressed."""
        return not (self.tells_seq or self.output.is_silent or self.output.skips_reply)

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
        return (
            not self.pending_replies and not self.batches and not self.input.unchecked and self.input.unparsed is None
        )

    @property
    def may_have_left(self) -> bool:
        """Whether the client's input has ended. A close looks like a half-close."""
        return self.is_ending

    def trim_last_command(self) -> None:
        """Keep only the words that name it. This is left to the measurement of memory, to spare the hot path."""
        self.last_command = [word[:NAME_BYTES_MAX] for word in self.last_command[:2]]

    def wait_of(self, spec: CommandSpec, command: Command) -> Wait | None:
        """Return what the command waits for, if it blocks at this node. Attempts and forwarded requests never block."""
        return spec.wait_of(command) if spec.blocks is not None and isinstance(self, ClientSession) else None

    def input_memory(self) -> int:
        """Return the memory of the requests that have not run, without those of a transaction."""
        size = self.input.requests.buffered_bytes + WORD_BYTES * self.input.requests.buffered_arguments
        for batch in self.batches:
            size += batch.memory()
        for batch in self.input.unchecked:
            size += batch.memory()
        return size if self.input.unparsed is None else size + self.input.unparsed.memory

    def transaction_memory(self) -> int:
        return 0 if self.transaction is None else self.transaction.memory

    def unfinished_memory(self) -> int:
        """Return the memory that only more input can free."""
        size: int = self.input.requests.buffered_bytes
        return size if self.transaction is None else size + self.transaction_memory() + self.input.queued_bytes

    def own_memory(self) -> int:
        """Return the memory that a disconnect would free, apart from unsent output."""
        size = self.input_memory() + self.transaction_memory() + self.registered_bytes + self.scripts.size
        for pending in self.pending_replies:
            size += 0 if pending.is_in_flight else pending.memory()
        return size + WORD_BYTES * len(self.output.kept_back)

    def memory_in_flight(self) -> int:
        size = 0
        for pending in self.pending_replies:
            size += pending.memory() if pending.is_in_flight else 0
        return size

    def free(self) -> None:
        """Drop what a closed connection holds. The queues that still refer to it no longer count toward the budget."""
        self.input.requests.fail("ERR the connection is closed")
        self.last_command = []
        self.transaction = None
        for pending in self.pending_replies:
            pending.replies = [reply if reply.startswith(b"-") else b"" for reply in pending.replies]
        # The others are never resolved, and would form a reference cycle.
        self.pending_replies = [pending for pending in self.pending_replies if pending.is_logged]

    def end_input(self) -> None:
        """Drop the commands that have not started, and accept no more."""
        self.is_ending = True
        self.input.unparsed = None
        self.batches.clear()
        self.input.unchecked.clear()

    def drops_reply(self) -> bool:
        """Return whether CLIENT REPLY suppresses the next reply. This consumes a pending SKIP."""
        if self.output.skips_reply:
            self.output.skips_reply = False
            return True
        return self.output.is_silent

    def encode(self, reply: Reply, seq: int) -> bytes:
        """Encode the reply to a command that took effect at `seq`. Return b"" if the reply is suppressed."""
        if self.drops_reply():
            return b""
        data = encode(reply, self.protocol)
        return b"*2\r\n:%d\r\n%b" % (seq, data) if self.tells_seq else data

    def merge_batches(self) -> None:
        """Join the first batches if their deadlines are close together. They keep the earliest."""
        first, count = self.batches[0], 1
        left = len(first.commands) - first.position
        if not first.size or first.place or left > (MERGE_REST_MAX if first.position else MERGE_COMMANDS_MAX):
            return
        commands = first.commands[first.position :]
        # `Sessions.take` has already subtracted the size of a batch that has started from `queued_bytes`.
        size, rest_bytes = (0, memory_of(commands)) if first.position else (first.size, 0)
        for batch in islice(self.batches, 1, None):
            is_close = 0 <= batch.deadline_ms - first.deadline_ms <= MERGE_WINDOW_MS
            is_new = not batch.position and batch.size > 0 and not batch.place
            fits = rest_bytes + size + batch.size <= MERGE_BYTES_MAX
            if not (is_new and is_close and fits) or len(commands) + len(batch.commands) > MERGE_COMMANDS_MAX:
                break
            commands += batch.commands
            size += batch.size
            count += 1
        if count > 1:
            self.batches[:count] = [RequestBatch(commands, first.deadline_ms, size)]

    def next_ready(self) -> PendingReply | None:
        """Return the oldest pending reply if it may be sent."""
        if not self.pending_replies or self.output.is_turned_away:
            return None
        pending = self.pending_replies[0]
        return None if pending.is_waiting or (self.tracker is not None and self.tracker.holds(pending)) else pending

    @abstractmethod
    def collect(self, replies: list[bytes]) -> list[bytes]:
        """Receive the replies that have been taken, and return what must be written to the session's connection."""


class ClientSession(Session):
    """One client connection."""

    def __init__(self, session_id: int, address: str, requests: Requests, now_ms: float) -> None:
        super().__init__(session_id, ClientInfo(address), requests, now_ms)

    def collect(self, replies: list[bytes]) -> list[bytes]:
        if replies and self.output.kept_back:
            replies, self.output.kept_back = self.output.kept_back + replies, []
        return replies


class Attempt(Session):
    """Runs a blocked client's command once, without blocking (see queues/waiters.py), or commands of the node itself.

    `reply` holds the encoded replies, and stays empty if `is_canceled` kept the command from running.
    `awaits_outcome`: once the command may have taken effect, it does not time out."""

    def __init__(
        self, info: ClientInfo, client: Session | None, now_ms: float, on_done: Callable[[Attempt], None]
    ) -> None:
        super().__init__(0, info, NO_INPUT, now_ms)
        self.client = client
        self.on_done = on_done
        self.is_canceled = self.awaits_outcome = False
        self.reply = b""
        if client is not None:
            self.login, self.input.heard_ms = client.login, client.input.heard_ms
            self.database, self.protocol = client.database, client.protocol
            self.tells_seq, self.is_readonly = client.tells_seq, client.reads_locally
            self.last_write_seq, self.reported_seq = client.last_write_seq, client.reported_seq

    @property
    def may_have_left(self) -> bool:
        return self.client is not None and self.client.is_ending

    def own_memory(self) -> int:
        return 0  # Its command is the client's.

    def collect(self, replies: list[bytes]) -> list[bytes]:
        self.reply += b"".join(replies)
        return []


class RemoteSession(Session):
    """One request forwarded by a peer. It has a single batch of commands and gets a single response.

    `done` counts the commands that were answered. Later ones had no effect, so the peer may retry them. If
    `logs_outcome` is set, `logged` counts the commands whose replies are in the log or in the open batch. Once
    `is_cut_short` is set, no command runs any more, not even one that is requeued."""

    def __init__(self, peer: str, info: ClientInfo, request_id: int, term: int, now_ms: float) -> None:
        super().__init__(-request_id, info, NO_INPUT, now_ms)
        self.peer = peer
        self.request_id = request_id
        self.term = term
        self.logs_outcome = self.is_cut_short = False
        self.worker_role = 0  # what the client is to the job queues (queues/workers.py)
        self.connection_id = 0  # the client's id at the peer, or 0 if the peer has not sent it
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

    def collect(self, replies: list[bytes]) -> list[bytes]:
        """If the replies exceed `OUTCOMES_BYTES_MAX`, drop the remaining commands. The peer forwards those again."""
        self.collected += replies
        for reply in replies:
            self._collected_bytes += len(reply)
        if self._collected_bytes > OUTCOMES_BYTES_MAX:
            self.batches.clear()
        return []
