"""A client's connection, and the pieces in which its commands are worked on.

    RequestBatch    commands that came in together, waiting to be run in order; they share a deadline
    PendingReply    commands that are run and answered together, when all their conditions have come true
    CommitWaiters   the pending replies that depend on one record of the log: answered when it is committed

Replies leave in the order of the pending replies. At the leader several pending replies of a session may be under way,
since they are logged in order; everywhere else a pending reply is a *blocker*: nothing later of the session is run
before it is resolved.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final

from kvnode.net.replies import RESP2, encode
from kvnode.net.requests import Requests
from kvnode.reply import Reply
from kvnode.store.script_sources import RecentScripts

Command = list[bytes]

REPLY_BYTES_MAX = 1024 * 1024
"""What a session may be answered in one turn, unless one reply alone is larger: a client that does not read what it
asked for must not fill the memory."""
OUTCOMES_BYTES_MAX = 4 * 1024 * 1024
"""With so many bytes of replies, what a member has forwarded is answered as far as it is done."""

# What a turn's budget counts is commands on one key, some four microseconds each. Other things cost as much as so many:
SLICE_COST: Final = 1_000
"""A slice of what takes long."""
COPY_COST_SHIFT: Final = 12
"""Copying bytes: one for each 4 KiB."""
WORDS_COST_SHIFT: Final = 8
"""Commands that arrive with many short words: one for each 256 bytes."""


def take_first(waiting: list[Any]) -> Any:
    first = waiting[0]
    if len(waiting) == 1:
        waiting.clear()  # pop() would keep room for nothing, at six times the instructions
    else:
        del waiting[0]
    return first


class RequestBatch:
    """`commands[position:]` are still to be run; after `deadline_ms` they are refused. `size`: bytes, about."""

    def __init__(self, commands: list[Command], deadline_ms: float, size: int) -> None:
        self.commands = commands
        self.deadline_ms = deadline_ms
        self.position = 0
        self.size = size


class CommitWaiters:
    """`last_seq` and `term` name the record; both are 0 while its batch is open."""

    def __init__(self) -> None:
        self.pending_replies: list[PendingReply] = []
        self.deadline_ms = float("inf")
        self.last_seq = 0
        self.term = 0

    def add(self, pending: PendingReply) -> None:
        self.pending_replies.append(pending)
        pending.waiters = self
        pending.conditions += 1
        if pending.deadline_ms < self.deadline_ms:
            self.deadline_ms = pending.deadline_ms


class PendingReply:
    """`commands` as they came, so that they can be run again if they certainly have not taken effect. `replies` are
    encoded, and in order. `conditions`: how many conditions are still to come true. `waiters`: the record that it waits
    for. What is rare has its default in the class, and costs a common one nothing."""

    is_blocker = False
    is_logged = False
    """It may have taken effect: it is part of the record that `waiters` names (or will, while the batch is open),
    having written or read what that holds; or it was forwarded."""
    skips_reply = False
    """CLIENT REPLY SKIP took its reply away, and would again."""
    reading: Generator[Any, None, bytes] | None = None
    """The read of the whole key space that is under way, in slices; returns the encoded reply."""
    timeout_error = ""
    """The reply to a read that times out for another reason than a missing leader."""
    read_seq = 0
    """Of a read that is evaluated at the end: what must have been applied by then at least."""

    def __init__(self, session: Session, commands: list[Command], deadline_ms: float) -> None:
        self.session = session
        self.commands = commands
        self.deadline_ms = deadline_ms
        self.replies: list[bytes] = []
        self.reply_bytes = 0
        self.conditions = 0
        self.waiters: CommitWaiters | None = None


class Session:
    """One connection. `protocol` is 2 or 3; `is_readonly` after READONLY; `tells_seq` after CLIENT REPLYSEQ ON."""

    def __init__(self, session_id: int, address: str, requests: Requests, now_ms: float) -> None:
        self.id = session_id
        self.address = address
        self.requests = requests
        self.started_ms = self.heard_ms = now_ms  # when the connection was made, and when something came last
        self.batches: list[RequestBatch] = []  # what waits to be run
        self.queued_bytes = 0
        self.pending_bytes = 0  # of replies that wait for their conditions
        self.answered_turn = self.answered_bytes = 0  # the turn of the last answer, and its bytes
        self.pending_replies: list[PendingReply] = []  # all that is under way, in order
        self.kept_back: list[bytes] = []  # replies that leave with the next ones
        self.done = 0  # commands that have been answered
        self.is_queued = self.is_paused = False
        self.is_backed_up = False  # the client does not read its replies
        self.is_ending = False  # no more input: close when everything is answered
        self.is_gone = False
        self.pipelines = False  # the client has sent commands before earlier ones were answered
        self.last_write_seq = 0
        self.told_seq = 0  # the highest that a reply of this term of leadership told of
        self.name = b""
        self.library: dict[bytes, bytes] = {}
        self.scripts = RecentScripts()
        self.reset()

    def reset(self) -> None:
        """What a new connection begins with, and RESET returns to."""
        self.protocol = RESP2
        self.is_readonly = self.tells_seq = False
        self.is_silent = self.skips_reply = False
        self.queue: Any = None  # the transaction that is being collected
        self.watch = b""  # the name of what it watches

    @property
    def reads_locally(self) -> bool:
        """Safety: Not while it watches: a local read may be older than the WATCH, and EXEC would not notice."""
        return self.is_readonly and not self.watch

    @property
    def is_plain(self) -> bool:
        """Whether replies are nothing but encoded."""
        return not (self.tells_seq or self.is_silent or self.skips_reply)

    @property
    def batch(self) -> RequestBatch | None:
        """The first that waits: its commands are next."""
        return self.batches[0] if self.batches else None

    @property
    def is_blocked(self) -> bool:
        """Whether nothing more is run before what is under way is answered."""
        return bool(self.pending_replies) and self.pending_replies[-1].is_blocker

    @property
    def is_idle(self) -> bool:
        return not self.pending_replies and not self.batches

    def drops_reply(self) -> bool:
        """Whether the next reply does not leave (CLIENT REPLY)."""
        if self.skips_reply:
            self.skips_reply = False
            return True
        return self.is_silent

    def encode(self, reply: Reply, seq: int) -> bytes:
        """A reply that took effect at `seq`, as this session gets it: perhaps not at all."""
        if self.drops_reply():
            return b""
        data = encode(reply, self.protocol)
        return b"*2\r\n:%d\r\n%b" % (seq, data) if self.tells_seq else data

    def put_back(self, pending: PendingReply) -> None:
        """Run the newest pending reply again: it has certainly not taken effect."""
        self.pending_replies.remove(pending)
        self.pending_bytes -= pending.reply_bytes
        if pending.skips_reply:
            self.skips_reply = True
        pending.conditions = 0  # whatever still refers to it has nothing to open
        pending.waiters = None
        self.batches.insert(0, RequestBatch(pending.commands, pending.deadline_ms, 0))

    def take_replies(self) -> list[bytes]:
        """The replies that may leave now, in order: of the pending replies in front whose conditions are open."""
        replies: list[bytes] | None = None
        while self.pending_replies and self.pending_replies[0].conditions == 0:
            pending: PendingReply = take_first(self.pending_replies)
            self.done += len(pending.commands)
            self.pending_bytes -= pending.reply_bytes
            if replies is None:
                replies = pending.replies  # nearly always all there is: not copied
            else:
                replies += pending.replies
        if replies and self.kept_back:
            replies, self.kept_back = self.kept_back + replies, []
        return replies or []


class RemoteSession(Session):
    """Commands that another member forwarded: one batch, answered with one reply to that member.

    `done` counts the commands that are answered; those after them certainly had no effect and may be run again."""

    def __init__(self, peer: str, request_id: int, term: int, now_ms: float) -> None:
        super().__init__(-request_id, f"member {peer}", Requests(), now_ms)
        self.peer = peer
        self.request_id = request_id
        self.term = term
        self.collected: list[bytes] = []
        self._collected_bytes = 0

    def take_replies(self) -> list[bytes]:
        """Collected here until all of them are there, or enough for one message: its member forwards the rest anew."""
        replies = super().take_replies()
        self.collected += replies
        for reply in replies:
            self._collected_bytes += len(reply)
        if self._collected_bytes > OUTCOMES_BYTES_MAX:
            self.batches.clear()
        return []
