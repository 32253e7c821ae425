"""Decides which blocking pops leave a receipt, and lists the keys of the others, so that an operator can choose.

kvclient/redelivery.py applies the same rules of kvclient/job_libraries.py for `import --check`.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from kvclient.job_libraries import HARMLESS_KEYS, PROTECTED_KEYS, is_library_pop, pattern_of
from kvnode import log_events, versions
from kvnode.access.key_names import may_see_name
from kvnode.access.patterns import PatternSet
from kvnode.access.permissions import Permissions
from kvnode.config.parsing import key_patterns
from kvnode.node.context import NodeContext
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.peers import UnprotectedQueues
from kvnode.node.queues.job_commands import popped_keys
from kvnode.store.database import Database
from kvnode.store.execution.blocking import AnyElement, Wait
from kvnode.store.execution.spec import Command, CommandSpec
from kvnode.store.types.sets import SET

LISTED_MAX: Final = 64
LISTED_KEY_BYTES_MAX: Final = 512
LISTED_MS: Final = 86_400_000.0
"""A key stays listed for this long after its last pop."""
REPORT_MS: Final = 1_000.0
MIXED_POP_REPEAT_MS: Final = 3_600_000.0

Queue = tuple[int, bytes, bool]
"""A database, a key, and whether it is a sorted set."""


def set_has(db: Database | None, key: bytes, member: bytes | None) -> bool:
    """Whether a key is a set with this member, or with any for None."""
    value = None if db is None else db.get(key)
    return value is not None and type(value) in SET.classes and (member is None or value.get(member) is not None)


class Queues:
    """Decides which keys are protected job queues, and lists the unprotected ones."""

    def __init__(self, node: NodeContext, peers: Peers) -> None:
        self._node = node
        self._config = node.config
        self._turn = node.turn
        self._peers = peers
        self._settings = ("", "", "")
        self._protected = self._exempt = PatternSet(())
        self._declared: PatternSet | None = None
        self._harmless = PatternSet(key_patterns(HARMLESS_KEYS))
        self._words: set[bytes] = set()  # such as @celery
        self._is_on = False
        self._mixed_pop_due_ms = 0.0
        self._listed: dict[Queue, tuple[float, list[bytes]]] = {}  # the time and the keys of each last pop, in order
        self._reports: dict[str, tuple[float, list[Queue]]] = {}  # each peer's list, and when it arrived
        self._report_due_ms = 0.0

    def _read_settings(self) -> None:
        config = self._config
        settings = (config.redeliver_keys, config.redeliver_extra_keys, config.redeliver_exempt_keys)
        if settings != self._settings:
            self._settings = settings
            patterns = key_patterns(config.redeliver_keys) + key_patterns(config.redeliver_extra_keys)
            self._is_on, self._words = bool(patterns), {each for each in patterns if each.startswith(b"@")}
            own = sorted(set(patterns) - {b"*", *key_patterns(PROTECTED_KEYS)})
            self._declared = PatternSet(own) if own else None
            self._protected, self._exempt = PatternSet(patterns), PatternSet(key_patterns(config.redeliver_exempt_keys))
            self._listed = {queue: pop for queue, pop in self._listed.items() if self.verdict(pop[1]) is None}

    def verdict(self, keys: list[bytes]) -> bool | None:
        """Return whether the patterns protect a pop, or None if they do not say.

        Safety: An exempt key never gets a receipt, because a token that returns would break mutual exclusion."""
        self._read_settings()
        if not self._is_on or self.is_exempt(keys):
            return False
        return True if any(self._protected.matches(key) for key in keys) else None

    def is_library_pop(self, database: int, name: bytes, keys: list[bytes]) -> bool:
        """Whether a word such as `@rq` protects a pop without a `verdict`, as far as this node's data shows."""
        return is_library_pop(name, keys, self._words, partial(set_has, self._node.keyspace.databases.get(database)))

    def is_exempt(self, keys: list[bytes]) -> bool:
        """Whether the operator has declared that one of these keys holds no jobs."""
        self._read_settings()
        return self._config.redeliver_exempt_keys != "" and any(self._exempt.matches(key) for key in keys)

    def is_protected(self, database: int, spec: CommandSpec, pop: Command) -> bool:
        """Whether a pop that has reached the leader leaves a receipt, or would if it blocked."""
        if spec.internal_name:
            return True
        verdict = self.verdict(keys := popped_keys(spec, pop))
        return self.is_library_pop(database, pop[0], keys) if verdict is None else verdict

    def protects(self, database: int, wait: Wait) -> bool:
        """Whether a blocking command leaves a receipt. A rotation removes nothing, and a move loses nothing."""
        first = wait.demands[0] if wait.demands else None
        if not isinstance(first, AnyElement) or wait.destination == first.key:
            return False
        name, keys = wait.attempt[0], [demand.key for demand in wait.demands]
        verdict = self.verdict(keys)
        if verdict is not None:
            if not verdict and len(keys) > 1:
                self._warn_if_mixed(keys)
            return verdict
        if self.is_library_pop(database, name, keys):
            for key in keys[:LISTED_MAX] if self._listed else []:  # It may have been popped before it was registered.
                self._listed.pop((database, key, False), None)
            return True
        if wait.destination is None:
            self._list(database, keys, name[1] in b"Zz")
        return False

    # What `kvnode usage` asks

    def declared(self) -> PatternSet | None:
        """Return the operator's own patterns for queues, if any. The defaults and `*` do not say that a key is one."""
        self._read_settings()
        return self._declared

    def is_declared(self, key: bytes) -> bool:
        return (declared := self.declared()) is not None and declared.matches(key)

    def holds_no_jobs(self, key: bytes) -> bool:
        self._read_settings()
        return self._exempt.matches(key) or self._harmless.matches(key)

    def listed(self) -> set[Queue]:
        """Return the unprotected keys that the clients of any member have popped."""
        self._read_settings()
        queues = set(self._listed)
        for received_ms, reported in self._reports.values():
            if self._turn.now_ms - received_ms < 2 * REPORT_MS:
                queues.update(reported)
        return queues

    # Unprotected keys

    def _warn_if_mixed(self, keys: list[bytes]) -> None:
        """Report a job queue that loses its protection because the same pop names an exempt key."""
        if self._turn.now_ms >= self._mixed_pop_due_ms and any(self.verdict([key]) for key in keys[:LISTED_MAX]):
            self._mixed_pop_due_ms = self._turn.now_ms + MIXED_POP_REPEAT_MS
            self._turn.log_event("warning", log_events.POP_UNPROTECTED, advice="pop them with separate commands")

    def _list(self, database: int, keys: list[bytes], is_sorted_set: bool) -> None:
        keys = [key for key in keys[:LISTED_MAX] if 0 < len(key) <= LISTED_KEY_BYTES_MAX]
        for key in keys:
            queue = (database, key, is_sorted_set)
            if self._listed.pop(queue, None) is not None or not self._harmless.matches(key):
                self._listed[queue] = self._turn.now_ms, keys
        while len(self._listed) > LISTED_MAX:
            del self._listed[next(iter(self._listed))]

    def clear(self) -> None:
        self._listed, self._reports = {}, {}

    def sweep(self) -> None:
        now_ms = self._turn.now_ms
        if not self._listed or now_ms < self._report_due_ms:
            return
        self._report_due_ms = now_ms + REPORT_MS
        self._read_settings()
        self._listed = {queue: pop for queue, pop in self._listed.items() if now_ms - pop[0] < LISTED_MS}
        if self._node.keyspace.version >= versions.QUEUE_REPORTS:
            for peer in self._node.raft.peers:
                self._peers.send(peer, UnprotectedQueues([list(queue) for queue in self._listed]))

    def on_report(self, peer: str, report: UnprotectedQueues) -> None:
        self._reports[peer] = self._turn.now_ms, [(row[0], row[1], row[2]) for row in report.queues]

    def unprotected(self, permissions: Permissions | None) -> list[str]:
        """Return patterns for the keys that any member lists, as far as a user may read them."""
        keys = {queue[1] for queue in self.listed() if permissions is not None and _may_read(permissions, queue)}
        return [pattern_of(key) for key in sorted(keys)[:LISTED_MAX]]

    def info_fields(self, permissions: Permissions | None) -> Iterator[tuple[str, object]]:
        yield "redeliver_extra_keys", self._config.redeliver_extra_keys
        yield "redeliver_exempt_keys", self._config.redeliver_exempt_keys
        yield "unprotected_queues", " ".join(self.unprotected(permissions))


def _may_read(permissions: Permissions, queue: Queue) -> bool:
    database, key, is_sorted_set = queue
    return may_see_name(permissions, database, key, "zset" if is_sorted_set else "list")
