"""One tracking connection: its modes, and the order of its replies and invalidations.

A read's keys are tracked when its reply is sent, so a command that is retried or rolled back leaves nothing behind.

Safety: If a key has changed since the reply was computed, an invalidation follows the reply. One that was sent before
it does not count, because the client would then cache the old value for good.

Safety: A reply waits until the log is scanned up to its stamp. Otherwise a client could find the old value in its cache
after its own write has returned, or after it has read something newer.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Final

from kvnode.access.targets import READS
from kvnode.net.replies import RESP3
from kvnode.node.context import NodeContext
from kvnode.node.read_barriers import ReadBarriers
from kvnode.node.sessions.session import PendingReply, Session, Stamp
from kvnode.node.sessions.sessions import Sessions
from kvnode.node.tracking.changes import FORGOTTEN, UNCHANGED, RecentChanges
from kvnode.node.tracking.inbox import AT_ONCE, Inbox, encode_invalidations
from kvnode.node.tracking.probes import Probes
from kvnode.node.tracking.stamps import Stamper
from kvnode.node.tracking.tables import KeyTable, ReadSet
from kvnode.store.command_table import resolve, try_resolve
from kvnode.store.commands.transactions import commands_in, has_script
from kvnode.store.execution.arguments import keyword
from kvnode.store.execution.spec import READ, SESSION, WRITE, Command, CommandSpec

COMMAND_KEYS_MAX = 100_000
"""Tracking a command's keys cannot be divided. Beyond this many arguments, the whole cache is invalidated instead."""
MANY_KEYS: Final = 1_000
FAILURES: Final = (b"-CLUSTERDOWN ", b"-UNKNOWN ")


class Shared:
    """What all trackers of a node use.

    `holding` are those that hold a reply back. `unsent` maps those with invalidations to the time of their first."""

    def __init__(
        self, node: NodeContext, sessions: Sessions, read_barriers: ReadBarriers, changes: RecentChanges
    ) -> None:
        self.node = node
        self.sessions = sessions
        self.changes = changes
        self.keys = KeyTable()
        self.probes = Probes(node, sessions.deadlines, read_barriers)
        self.holding: dict[Tracker, None] = {}
        self.unsent: dict[Tracker, float] = {}

    def is_above(self, times: int) -> bool:
        """Whether the table is more than `times` as large as its limits allow."""
        keys_max = self.node.config.tracking_table_max_keys
        if keys_max and len(self.keys.readers) > times * keys_max + (times - 1) * COMMAND_KEYS_MAX:
            return True
        return self.keys.memory > times * (self.sessions.memory.limit // 8)


class Tracker(Stamper):
    """The CLIENT TRACKING state of one connection.

    `redirect` is the id of the connection that gets the invalidations, or 0. Only BCAST has `prefixes`.

    `caching_word` is the argument that CLIENT CACHING may have: YES with OPTIN, and NO with OPTOUT. `is_excepted` is
    set from that command's reply to the next command's. `is_new` lasts until CLIENT TRACKING is answered."""

    def __init__(self, session: Session, shared: Shared) -> None:
        super().__init__()
        self.session = session
        self.permissions = session.login.permissions
        self.redirect = 0
        self.prefixes: list[bytes] = []  # sorted; only b"" may overlap with others
        self.caching_word = b""
        self.is_noloop = self.is_excepted = self.is_closing = False
        self.is_new = True
        self.inbox = Inbox()
        self.reads = ReadSet(session.id)
        self.redirected: list[bytes | None] = []  # invalidations that follow this turn's replies
        self._shared = shared
        self._held: PendingReply | None = None
        self._awaited_seq = self._awaited_probe = 0  # The held reply waits for whichever comes first.
        self._own_seqs: set[int] = set()  # the held reply's writes, with NOLOOP

    def describe(self) -> tuple[str, int]:
        return "t" + "R" * (self.redirect != 0 and self.target is None) + "B" * bool(self.prefixes), self.redirect

    # Invalidations

    @property
    def target(self) -> Session | None:
        """The connection that gets the invalidations, unless it is closed."""
        target = self._shared.sessions.clients.get(self.redirect) if self.redirect else self.session
        return None if target is None or (target.is_ending and target.is_idle) else target

    def can_reach(self, target: Session) -> bool:
        return target.protocol == RESP3 or (self.redirect != 0 and target.subscriber is not None)

    def _has_prefix_of(self, key: bytes) -> bool:
        at = bisect_right(self.prefixes, key)
        return at > 0 and (not self.prefixes[0] or key.startswith(self.prefixes[at - 1]))

    def follows(self, database: int, key: bytes) -> bool:
        """Safety: A broadcast names only keys that the user may read, in databases that the user may select."""
        permissions = self.session.login.permissions
        if permissions is None or not self._has_prefix_of(key):
            return False
        if permissions.is_unrestricted:
            return True
        select = [b"SELECT", b"%d" % database]
        if database and permissions.check(resolve(select), select) is not None:
            return False
        return any(selector.allows_key(key, READS) for selector in permissions.selectors)

    def invalidate(self, seq: int, key: bytes | None) -> None:
        if not self.is_new:
            self.inbox.add(seq, key)
            self._shared.unsent.setdefault(self, self._shared.node.turn.now_ms)

    def invalidate_all(self, seq: int) -> None:
        self._shared.keys.retire(self.reads)
        self.reads = ReadSet(self.session.id)
        self.invalidate(seq, None)

    def take_invalidations(self, last_seq: int, target: Session) -> bytes:
        keys, self.redirected = self.redirected + self.inbox.take(last_seq, self._own_seqs), []
        return encode_invalidations(keys, target.protocol, len(self.prefixes) > 0)

    # Replies

    def holds(self, pending: PendingReply) -> bool:
        if pending is not self._held:
            self._held, self._awaited_seq = pending, self._seq_to_await(pending)
            # Without a probe, a follower learns of a commit only after its own disk has the record.
            is_urgent = self._awaited_seq > self._shared.node.raft.commit_seq
            self._awaited_probe = self._shared.probes.next_number(is_urgent)
            if self.is_noloop:
                self._own_seqs = {stamp.seq for stamp in pending.stamps or () if stamp.wrote}
        if self.may_reply:
            return False
        self._shared.holding[self] = None
        return True

    @property
    def may_reply(self) -> bool:
        shared = self._shared
        return self._awaited_seq <= shared.changes.seq or self._awaited_probe <= shared.probes.passed or self.is_closing

    def _seq_to_await(self, pending: PendingReply) -> int:
        """Return UNCHANGED, which is never reached, if the reply needs a probe."""
        if self.is_new:
            pending.is_waiter = True  # A leader change must not run CLIENT TRACKING again.
            return UNCHANGED
        if pending.stamps:
            return max([stamp.seq for stamp in pending.stamps])
        if pending.is_logged:  # The stamps are lost.
            return 0 if _has_failed(pending) else UNCHANGED
        is_ping = len(pending.commands) > 0 and keyword(pending.commands[0][0]) == b"PING"
        return UNCHANGED if is_ping and self.session.transaction is None and self.session.subscriber is None else 0

    def on_reply(self, pending: PendingReply) -> None:
        """Track the keys that the commands have read, and put the invalidations between their replies."""
        merged: list[bytes] = []
        if pending.stamps is not None:
            for index, stamp in enumerate(pending.stamps):
                self._merge(merged, stamp.seq - stamp.wrote)
                merged.append(pending.replies[index])
                self._note(pending.commands[index], stamp)
                self._merge(merged, stamp.seq)
        else:
            if self._awaited_seq:
                self._merge(merged, UNCHANGED)
            merged += pending.replies
            has_failed = _has_failed(pending)
            for command in pending.commands:
                guess = Stamp(pending.read_seq, False, None if has_script(command) else [])
                self._note(command, None if has_failed else guess)
        if self.is_closing:
            self.invalidate(AT_ONCE, None)
        pending.replies, self._held, self.is_new = merged, None, False
        self._own_seqs.clear()

    def _merge(self, replies: list[bytes], last_seq: int) -> None:
        if self.inbox.memory and (target := self.target) is not None and self.can_reach(target):
            if target is self.session:
                replies.append(self.take_invalidations(last_seq, target))
            else:
                self.redirected += self.inbox.take(last_seq, self._own_seqs)
            if not self.inbox.memory and not self.redirected:
                self._shared.unsent.pop(self, None)

    def _note(self, command: Command, stamp: Stamp | None) -> None:
        """As in Redis, CLIENT CACHING applies to the next command other than CLIENT, or to the whole transaction."""
        spec, is_queued = try_resolve(command), self.session.transaction is not None
        if spec is not None and spec.name.startswith("CLIENT|"):
            if spec.name == "CLIENT|CACHING" and self.caching_word and keyword(command[2]) == self.caching_word:
                # Safety: NO inside a transaction is ignored, because the reads before it must be tracked.
                self.is_excepted |= not is_queued or self.caching_word == b"YES"
        elif not is_queued:
            is_wanted = not self.caching_word or self.is_excepted == (self.caching_word == b"YES")
            self.is_excepted = False
            if is_wanted and stamp is not None and spec is not None and spec.kind is not SESSION:
                self._track_command(spec, command, stamp)

    def _track_command(self, spec: CommandSpec, command: Command, stamp: Stamp) -> None:
        """Safety: A transaction or script may change a key after reading it. With NOLOOP, the key stays tracked."""
        if stamp.script_keys is None or (spec.name == "EXEC" and len(command) > 4 * COMMAND_KEYS_MAX):
            self.invalidate(AT_ONCE, None)
            return
        before_write = stamp.seq - (stamp.wrote and not self.is_noloop)
        self._track(stamp.script_keys, before_write)
        seq = stamp.seq
        for each in reversed(commands_in(command)):
            inner = spec if each is command else try_resolve(each)
            if inner is not None and inner.kind is READ:
                self._track(inner.keys_of(each), seq)
            elif inner is not None and inner.kind is WRITE:
                seq = before_write

    def _track(self, keys: list[bytes], seq: int) -> None:
        """Track keys whose values the client has as of `seq`."""
        if not keys:
            return
        shared = self._shared
        shared.node.turn.budget -= len(keys) // 2
        if len(keys) > MANY_KEYS:
            shared.node.evaluation.pulse()
        if len(keys) > COMMAND_KEYS_MAX or shared.is_above(2):  # Eviction has not kept up.
            self.invalidate_all(AT_ONCE)
            return
        flush_seq = shared.changes.first_after(seq, None)
        if FORGOTTEN < flush_seq < UNCHANGED:
            self.invalidate(flush_seq, None)
            return
        for key in keys:
            if self.prefixes and not self._has_prefix_of(key):
                continue
            changed_seq = shared.changes.first_after(seq, key)
            if self.prefixes and self.follows(self.session.database, key):
                if changed_seq <= self.inbox.taken_seq:
                    self.invalidate(AT_ONCE, key)
            elif changed_seq == UNCHANGED:
                shared.keys.add(self.reads, key)
            else:
                self.invalidate(changed_seq, key)


def _has_failed(pending: PendingReply) -> bool:
    return not pending.is_joined and all(reply.startswith(FAILURES) for reply in pending.replies)
