"""Decides when a client's input is parsed, and when the node reads more of it.

Parsed commands take up to ten times the memory of their bytes, and their timeout is running. Input therefore stays
unparsed until the node can use it, and the node reads no more from that client meanwhile. Short input goes ahead.

A backed-up client is the exception: the node keeps reading. Most libraries write a whole pipeline before they read
its first reply, so each side would otherwise wait for the other for good.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from kvnode.node.context import NodeContext
from kvnode.node.sessions.memory import SMALL_BYTES, next_read_bytes
from kvnode.node.sessions.requests import WORD_BYTES, Unparsed
from kvnode.node.sessions.session import Session
from kvnode.node.sessions.sessions import Sessions

WORK_PER_TURN = 512 * 1024
"""The parsing that a turn does for short input, and again for other input. It takes up to 20 ms. The unit is one byte
of the shortest arguments."""
SHORT_BYTES: Final = 4 * 1024
PIECE_BYTES: Final = 64 * 1024
"""The input that a waiting client gets parsed before it is the next one's turn."""
FAVOR_MS: Final = 200.0
"""While memory is tight, one client at a time may finish a large request or transaction. If it has not been a piece
ahead of the node for this long, twice as many take over, so that slow or stalled clients delay others only briefly."""
STALL_MS: Final = 10_000.0
"""While memory is nearly full, there is only one favorite, and others wait this long if it stalls. Each one that took
over could stall too, with more memory in use. After that they do take over, even if the largest are disconnected."""
FAVORED_SHARE: Final = 16
"""Clients that stall together, as on one machine, also resume together. What the favorites have yet to send is thus
limited to half of the free budget. It may always be one part in this many, so that stalled clients are soon passed."""
BACKLOG_SHARE: Final = 16
"""Nobody is favored while the finished requests of earlier favorites hold one part in this many of the budget. Clients
may send faster than the cluster commits, and those requests would otherwise fill the budget."""
UNREAD_MS: Final = 1_000.0
"""A client that stays backed up for this long is taken to be still writing. This is well below clients' timeouts."""


def _waits_for_node(session: Session) -> bool:
    return session.input.unparsed is not None and not session.output.is_backed_up and not session.is_blocked


def _may_grow(session: Session) -> bool:
    return next_read_bytes(session) > SHORT_BYTES


def _backlog(session: Session) -> int:
    """Return the memory of the session's requests that wait only for the cluster."""
    if session.is_gone or session.output.is_backed_up:
        return 0
    size = session.memory_in_flight()
    if session.batches and not session.is_blocked:
        size += session.transaction_memory() + sum([batch.memory() for batch in session.batches])
    return size


class Intake:
    """Schedules the parsing of clients' input.

    `short_left` is the short input that this turn may still parse on arrival.

    `is_log_behind` returns whether more writes would only wait for the earlier ones."""

    def __init__(
        self,
        node: NodeContext,
        sessions: Sessions,
        parse: Callable[[Session, bytes], None],
        is_log_behind: Callable[[], bool],
    ) -> None:
        self.short_left = self._work_left = WORK_PER_TURN
        self.is_log_behind = is_log_behind
        self.waiting: dict[Session, None] = {}  # all sessions with unparsed input
        self._ready: OrderedDict[Session, None] = OrderedDict()  # those that may be able to go on, round-robin
        self._large: OrderedDict[Session, None] = OrderedDict()  # those that wait to be favored
        self._node = node
        self._sessions = sessions
        self._memory = sessions.memory
        self._turn = node.turn
        self._parse = parse
        self._refilled_turn = 0
        self._favored: set[Session] = set()
        self._favored_max = 1
        self._favored_until_ms = 0.0
        self._stall_ends_ms = 0.0  # when the wait for a stalled favorite ends or has ended, if there is one
        self._earlier_favored: set[Session] = set()  # those that may still have a backlog
        self._backlogged_turn = -1  # the last turn in which `_is_backlogged` was true
        self._leader_ms = self._turn.now_ms  # when the node last knew a leader

    def add(self, session: Session, data: bytes) -> None:
        """Take input that is not short, or that cannot be parsed at once."""
        self._refill()
        is_next = session.input.unparsed is None and not self._ready and self._work_left > 0
        if is_next and not self._memory.is_tight and self._can_use(session):
            self._parse_counted(session, data)
            return
        if session.input.unparsed is None:
            session.input.unparsed = Unparsed()
            self.waiting[session] = None
        session.input.unparsed.add(data)
        self._turn.allocated += len(data)
        self.wake(session)

    def wake(self, session: Session) -> None:
        """Reconsider a session whose queue has shrunk, or whose client has stopped or resumed reading."""
        if session.input.unparsed is not None and session not in self._large and self._can_use(session):
            self._ready[session] = None
        if self._reads_ahead(session):
            self._sessions.resume(session)
        elif session.input.unparsed is not None:
            self._sessions.pause(session)

    def _reads_ahead(self, session: Session) -> bool:
        """Beyond a share of the budget, a client that reads its replies gets back pressure."""
        if not session.output.is_backed_up or session.login.permissions is None:
            return False
        memory, unparsed = self._memory, session.input.unparsed
        if unparsed is None or self._turn.now_ms - session.output.backed_up_ms >= UNREAD_MS:
            return True
        return not memory.is_tight and unparsed.size < memory.limit // 4

    def _can_use(self, session: Session) -> bool:
        if session.output.is_backed_up or (session.clearance.is_held and session.login.permissions is None):
            return False
        return session.input.queued_bytes <= (SHORT_BYTES if self._memory.is_tight else self._sessions.queue_bytes_max)

    def _refill(self) -> None:
        """A node that is behind with the commands that it has takes in little, and pays off what it has overdrawn."""
        if self._refilled_turn != self._turn.number:
            self._refilled_turn = self._turn.number
            if self.is_log_behind():
                self._work_left = min(self._work_left, WORK_PER_TURN // 16)
            elif self._turn.follows_full_turn:
                self._work_left = min(self._work_left, 0) + WORK_PER_TURN // 16
            else:
                self._work_left = WORK_PER_TURN

    def _parse_counted(self, session: Session, data: bytes) -> None:
        words = 0 if session.input.requests.is_inside_bulk(len(data)) else data.count(b"$")
        queued = session.input.queued_bytes
        self._parse(session, data)
        if session.input.queued_bytes > queued and session.batches:
            words = max(words, 2 * len(session.batches[-1].commands))  # They may be inline commands.
        self._work_left -= min(len(data), 8 * words) + (len(data) + session.input.queued_bytes - queued) // 16
        self._turn.allocated += len(data) + 2 * WORD_BYTES * words

    def run(self) -> None:
        """Parse waiting input, as far as the turn and the memory budget allow."""
        self._refill()
        self._choose_favored()
        while self._ready and self._work_left > 0:
            session = self._ready.popitem(last=False)[0]
            if session.input.unparsed is None or not self._can_use(session):
                continue
            if session in self._favored:
                if len(self._favored) > 1 and self._allows_only_one() and _may_grow(session):
                    self._favored = {session}
                if session.input.unparsed.memory >= PIECE_BYTES:
                    self._favored_until_ms = self._turn.now_ms + FAVOR_MS
            elif self._memory.is_tight and session.unfinished_memory() > SMALL_BYTES:
                self._large[session] = None
                if not self._favored:
                    self._choose_favored()
                continue
            self._parse_piece(session, session.input.unparsed)

    def _parse_piece(self, session: Session, unparsed: Unparsed) -> None:
        is_careful = self._memory.is_tight and session not in self._favored
        data = unparsed.take(PIECE_BYTES // 4 if is_careful else PIECE_BYTES)
        if not unparsed.size:
            session.input.unparsed = None
            del self.waiting[session]
        self._parse_counted(session, data)
        self._sessions.maybe_resume(session)
        if session.is_ending and session.is_idle:
            self._sessions.close_when_answered(session)
        if session in self._favored and session.unfinished_memory() <= SMALL_BYTES:
            self._favored.remove(session)
            if not self._favored:
                self._choose_favored()

    def _choose_favored(self) -> None:
        now_ms = self._turn.now_ms
        if not self._memory.is_tight:
            self._favored.clear()
            self._earlier_favored.clear()
            self._stall_ends_ms = 0.0
            while self._large:
                self._ready[self._large.popitem(last=False)[0]] = None
            return
        # The end of a request may have been short input, and a transaction ends only when EXEC runs.
        self._favored = {session for session in self._favored if session.unfinished_memory() > SMALL_BYTES}
        if self._favored and (now_ms < self._favored_until_ms or any(map(_waits_for_node, self._favored))):
            return
        if self._waits_for_stalled():
            self._favored_until_ms = now_ms + FAVOR_MS
            if not self._is_backlogged():
                for session in [each for each in self._large if not _may_grow(each)]:
                    self._favor(session)
            return
        self._favored_max = 2 * self._favored_max if self._favored else 1
        self._favored.clear()
        if not self._large or self._is_backlogged():
            return
        self._favored_until_ms = now_ms + FAVOR_MS
        room = max((self._memory.limit - self._memory.expected) // 2, self._memory.limit // FAVORED_SHARE)
        while self._large and len(self._favored) < self._favored_max and room > 0:
            session = next(iter(self._large))
            room -= max(session.input.requests.missing_bytes, next_read_bytes(session))
            self._favor(session)

    def _favor(self, session: Session) -> None:
        del self._large[session]
        self._favored.add(session)
        self._earlier_favored.add(session)
        self._ready[session] = None

    def _allows_only_one(self) -> bool:
        return self._memory.is_nearly_full and not 0 < self._stall_ends_ms <= self._turn.now_ms

    def _waits_for_stalled(self) -> bool:
        """Whether the favorites keep their turn although it is over.

        After one wait in vain, there is no other until nobody is left in line. Dead clients would each cost one."""
        now_ms = self._turn.now_ms
        if not self._favored or not self._memory.is_nearly_full:
            if now_ms < self._stall_ends_ms or not self._large:
                self._stall_ends_ms = 0.0
            return False
        if not self._stall_ends_ms:
            self._stall_ends_ms = self._favored_until_ms + STALL_MS
        return self._allows_only_one()

    def _is_backlogged(self) -> bool:
        if self._backlogged_turn != self._turn.number:
            sizes = {session: size for session in self._earlier_favored if (size := _backlog(session)) > SMALL_BYTES}
            self._earlier_favored = set(sizes)
            if sum(sizes.values()) >= self._memory.limit // BACKLOG_SHARE:
                self._backlogged_turn = self._turn.number
        return self._backlogged_turn == self._turn.number

    @property
    def waiting_for_memory(self) -> int:
        return len(self._large)

    @property
    def wants_turn(self) -> bool:
        return bool(self._ready) and not self.is_log_behind()

    def sweep(self) -> None:
        """Some input is parsed even while the log is behind, so that its commands get an answer."""
        self._work_left = min(self._work_left + WORK_PER_TURN // 16, WORK_PER_TURN)
        for session in list(self.waiting):
            if session.input.unparsed is None:  # Its input has been dropped.
                del self.waiting[session]
                self._large.pop(session, None)
                self._ready.pop(session, None)
            else:
                self.wake(session)
        self._expire_backlog()

    def _expire_backlog(self) -> None:
        """Without a leader, each favorite would otherwise wait for its own timeout before the next one is read."""
        now_ms = self._turn.now_ms
        if self._node.raft.leader is not None:
            self._leader_ms = now_ms
        elif self._large and now_ms - self._leader_ms >= self._node.config.request_timeout_ms:
            for session in self._earlier_favored:
                self._sessions.deadlines.expire(session)
