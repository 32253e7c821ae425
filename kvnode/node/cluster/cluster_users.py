"""Keeps this node's copy of the cluster users, and lets input wait until that copy is known to be current.

The gate decides which input waits (sessions/gate.py). docs/internals/design/access.md has the safety argument.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Final

from kvnode import log_events
from kvnode.access.rules import AclError, parse_cluster_user
from kvnode.access.state import TOO_MANY_GUESSES
from kvnode.access.users import User
from kvnode.net.refused import Refused
from kvnode.node.context import NodeContext
from kvnode.node.read_barriers import NO_BARRIER, ReadBarrier, ReadBarriers
from kvnode.node.sessions.logins import credentials_in
from kvnode.node.sessions.session import Session
from kvnode.node.sessions.sessions import Sessions
from kvnode.node.sessions.unavailable import INTRODUCTION
from kvnode.store.execution.arguments import printable
from kvnode.store.setting_names import USER

NO_QUORUM: Final = (
    "CLUSTERDOWN this node has no quorum, so it cannot check a cluster user's password; "
    "log in as a local user, such as admin (source operator/env.sh)"
)


def _is_own_greeting(session: Session) -> bool:
    """Whether kvclient or a tool is logging in. It sends nothing else until it has the reply, and shows an error."""
    unchecked = session.input.unchecked
    return credentials_in(unchecked[0].next_command) is not None and unchecked[-1].commands[-1] == INTRODUCTION


class Wait:
    """A session whose input waits until the cluster users are current.

    `count` is the number of the session's unchecked batches that had arrived when its barrier was requested."""

    def __init__(self, session: Session, since_ms: float) -> None:
        self.session = session
        self.since_ms = since_ms
        self.count = 0

    @property
    def is_over(self) -> bool:
        return not self.session.input.unchecked


class ClusterUsers:
    """This node's copy of the cluster users, and the sessions that wait for it.

    `fingerprints` has the current `User.fingerprint` of each user, so a forwarded request with another one was checked
    against different rules."""

    def __init__(self, node: NodeContext, sessions: Sessions, read_barriers: ReadBarriers) -> None:
        self.fingerprints: set[bytes] = set()
        self._node = node
        self._sessions = sessions
        self._gate = sessions.gate
        self._read_barriers = read_barriers
        self._users: dict[bytes, User] = {}
        self._has_been_current = False
        self._unasked: list[Wait] = []  # those that are throttled, or wait for a leader
        self._asked: deque[tuple[ReadBarrier, list[Wait]]] = deque()
        self.load(node.settings.values)

    # The users

    def load(self, settings: Iterable[bytes]) -> bool:
        """Take over the users among these committed settings, and return whether there were any."""
        names = [setting.removeprefix(USER) for setting in settings if setting.startswith(USER)]
        if names:
            self._users = dict(self._users)
        for name in names:
            if name in self._users:
                self.fingerprints.discard(self._users.pop(name).fingerprint)
            if rules := self._node.settings.values.get(USER + name):
                self._add(name, rules)
        self._publish()
        return bool(names)

    def _add(self, name: bytes, rules: bytes) -> None:
        try:
            self._users[name] = user = parse_cluster_user(name, rules)
            self.fingerprints.add(user.fingerprint)
        except AclError as error:  # A later release may know more commands.
            self._node.turn.log_event("error", log_events.USER_UNREADABLE, user=printable(name), reason=str(error))

    def _publish(self) -> None:
        """Safety: Nobody logs in with what a replay or a catch-up has found, which may have been revoked long ago."""
        self._gate.access.cluster_users = self._users if self._has_been_current or not self._users else None

    def stop(self) -> None:
        self._gate.access.cluster_users = None

    # Waiting input

    @property
    def has_work(self) -> bool:
        return bool(self._gate.new_waiters) or len(self._asked) > 0

    def run(self) -> None:
        while self._asked:
            barrier, waits = self._asked[0]
            if barrier.is_canceled:
                self._unasked += waits
            elif barrier.is_passed(self._node.applier.applied_seq):
                self._has_been_current = True
                self._publish()
                for wait in waits:
                    self._resume(wait.session, wait.count)
            else:
                break
            self._asked.popleft()
        if self._gate.new_waiters:
            sessions, self._gate.new_waiters = self._gate.new_waiters, []
            self._ask([Wait(session, self._now_ms()) for session in sessions])

    def _now_ms(self) -> float:
        """Return a time that stands still while the leader runs one long command."""
        return self._node.turn.now_ms - self._sessions.deadlines.extended_ms

    def _ask(self, waits: list[Wait]) -> None:
        """Safety: A throttled login gets no barrier, so guessing passwords puts no load on the leader."""
        ready: list[Wait] = []
        for wait in waits:
            if not wait.is_over:
                wait.count = len(wait.session.input.unchecked)
                (self._unasked if self._is_throttled(wait.session) else ready).append(wait)
        is_first = self._gate.access.cluster_users is None and not self._asked
        barrier = self._read_barriers.request() if ready or is_first else NO_BARRIER
        if barrier.is_canceled:
            self._unasked += ready
        else:
            self._asked.append((barrier, ready))

    def _is_throttled(self, session: Session) -> bool:
        credentials = credentials_in(session.input.unchecked[0].next_command)
        return credentials is not None and self._gate.is_throttled(session, *credentials, self._node.turn.now_ms)

    def _resume(self, session: Session, count: int) -> None:
        if session.input.unchecked:
            for batch in session.input.unchecked[:count]:
                batch.has_current_users = True
            session.clearance.end_wait()
            self._sessions.listeners.on_held_done(session)
            self._sessions.enqueue(session)

    def sweep(self) -> None:
        for _, waits in self._asked:
            waits[:] = [wait for wait in waits if not self._expire(wait)]
        if len(self._asked) > 1:  # A node that cannot apply records would collect barriers without end.
            self._asked = deque([asked for asked in self._asked if asked[1]])
        waits, self._unasked = self._unasked, []
        self._ask([wait for wait in waits if not self._expire(wait)])
        if self._users and self._sessions.deadlines.is_cut_off:
            self._close_local_readers()

    def _expire(self, wait: Wait) -> bool:
        """End a wait that has taken too long. Return whether it is over."""
        if wait.is_over:
            return True
        session, config, waited_ms = wait.session, self._node.config, self._now_ms() - wait.since_ms
        batch = session.input.unchecked[0]
        if not session.login.fingerprint and credentials_in(batch.next_command) is None:
            if self._node.raft.leader is not None and waited_ms < config.election_timeout_ms:
                return False
            # A local user may list the users without a quorum. Safety: A login behind that command must still wait.
            if batch.position + 1 < len(batch.commands):
                session.input.unchecked.insert(1, batch.split(batch.position + 1))
            self._resume(session, 1)
        elif session.batches:  # Closing would drop those earlier commands.
            return False
        elif self._sessions.deadlines.is_cut_off and _is_own_greeting(session) and not self._is_throttled(session):
            batch.replace_next(Refused(NO_QUORUM))
            self._resume(session, 0)
        elif waited_ms < config.request_timeout_ms:
            return False
        elif self._is_throttled(session):
            batch.replace_next(Refused(f"ERR {TOO_MANY_GUESSES}"))
            self._resume(session, 0)
        else:  # Libraries reconnect after this, but take WRONGPASS or NOPERM as final.
            self._sessions.close_when_answered(session)
        return True

    def _close_local_readers(self) -> None:
        """Safety: An isolated node hears of no revocation, and these connections get data without asking the leader."""
        for session in list(self._sessions.clients.values()):
            is_local = session.is_readonly or session.is_monitor or session.subscriber is not None
            if is_local and session.login.fingerprint and not session.is_ending:
                self._sessions.monitors.stop(session)
                self._sessions.close_when_answered(session)
