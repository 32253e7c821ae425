"""The feed workload of a run: the liveness part of S26, and S27.

Once the faults have stopped, every reader must catch up and block. One write must then wake them all. Finally they
leave, and no node may keep a call.
"""

from __future__ import annotations

from collections.abc import Callable

from tests.simulation.checks import Checks
from tests.simulation.feed_checks import SETTING, FeedChecks
from tests.simulation.feed_clients import Reader, Writer, committed_end
from tests.simulation.host import Host
from tests.simulation.model import CAUSED_DELETIONS, EVENT_CHANNELS, EVENTS_DROPPED, RECEIPTS, effects_of
from tests.simulation.network import Connection
from tests.simulation.world import Violation

STALL_MS_MAX = 30_000.0
"""The longest time in which no reader advances. It allows for calls that time out at a node with corrupt files."""
STEP_MS_MAX = 600_000.0
"""Tiny pages from a slow disk take long."""
NOTIFIED_VERBS = ("SET", "UPD", "APPEND", "DEL", "RENAME", "HSET", "LPUSH", "RPUSH", "LPOP", "RPOP", "ZADD", "XADD")
NOTIFIED_VERBS += CAUSED_DELETIONS


class Feed:
    def __init__(self, checks: Checks) -> None:
        self.world = checks.world
        self.hosts = checks.hosts
        self.checks = checks
        feed_checks = FeedChecks(self.world)
        self.readers = [Reader(number, checks, feed_checks) for number in range(self.world.options.readers)]
        self.writer = Writer("writer", checks, feed_checks)
        self._log = feed_checks.log
        self._watch = self.hosts[0].watch
        for host in self.hosts:
            host.watch, host.on_reply = self._after_turn, self._on_reply

    def start(self) -> None:
        for client in (*self.readers, self.writer):
            self.world.after(client.random.random() * 1500, client.step)

    def _on_reply(self, connection: Connection) -> None:
        if isinstance(connection.ends[0], Reader):
            connection.ends[0].on_replying(connection)

    def _after_turn(self, host: Host) -> None:
        """S27: A node without uncommitted changes has the setting that the log has at its applied seq."""
        self._watch(host)
        if (node := host.node) is None or node.applier.is_halfway or node.applier.keyspace.journal.batches:
            return
        self._log.move_to(committed_end(self.checks, host))
        keyspace, expected = node.applier.keyspace, self._log.settings[node.applier.applied_seq]
        if keyspace.settings.get(SETTING, b"") != expected or bool(keyspace.event_classes) != bool(expected):
            raise Violation(f"S27 a node has the settings {keyspace.settings}, but the log has {expected!r} [{host!r}]")

    def finish(self, has_converged: Callable[[], bool]) -> None:
        """The cluster has converged, and the other clients are done."""
        world = self.world

        def have_all_changes() -> bool:
            return has_converged() and all(map(self._has_all_changes, self.readers))

        self._wait_until(have_all_changes, "a reader does not reach the end of the log")
        world.run_until(world.now_ms + 4 * (world.options.network_ms + world.options.network_jitter_ms) + 5)
        keys = [reader.position.prefix + b":last" for reader in self.readers]
        self._wait_until(lambda: self.writer.write(keys), "the last write fails")
        self._wait_until(have_all_changes, "a blocked reader is not woken")
        world.count("feed readers at the end", len(self.readers))
        for reader in self.readers:
            reader.is_done = True
            reader.leave()
        self._wait_until(
            lambda: has_converged() and not any(host.node.services.readers.count for host in self.hosts),
            "a node keeps a call after all readers have left",
        )
        self._check_notifications()

    def _check_notifications(self) -> None:
        """S27: Every leader has followed the setting. The differential test compares the events themselves."""
        dropped_in = None
        for seq, record in enumerate(self._log.records[1:], 1):
            effects, classes = list(effects_of(self._log.entry(seq))), self._log.settings[seq]
            if [effect[0] for _, effect in effects] == ["DEL"] and seq < record.last_seq:
                following = self._log.entry(seq + 1)  # The events of a background expiry are entries of their own.
                effects += [(0, following)] if following[0] == "PUBLISH" else []
            channels = {each[1] for _, each in effects if each[0] == "PUBLISH" and each[1].startswith(EVENT_CHANNELS)}
            dropped_in = record if EVENTS_DROPPED in channels else dropped_in
            if any(effect[0] == "SETTING" for _, effect in effects):
                continue
            if channels and not classes:
                raise Violation(f"S27 seq {seq} has notifications although they are off: {effects!r:.300}")
            if classes.startswith(b"A") and b"K" in classes and record is not dropped_in:
                for database, effect in effects:
                    if effect[0] in NOTIFIED_VERBS and effect[1] != RECEIPTS:
                        if b"__keyspace@%d__:%b" % (database, effect[1]) not in channels:
                            raise Violation(f"S27 seq {seq} lacks a notification: {effects!r:.300}")
                        self.world.count("notifications checked")

    def _has_all_changes(self, reader: Reader) -> bool:
        log, position = self._log, reader.position
        log.move_to(committed_end(self.checks, self.hosts[0]))
        is_in_log = position.record is not None and position.record == log.record_at(position.seq)
        # A plain seq gets no reply, and so no record, until a change follows it.
        is_in_log |= position.record is None and 0 < position.seq <= log.last_seq
        return is_in_log and not position.snapshot and not any(log.rows(position, log.last_seq))

    def _wait_until(self, is_done: Callable[[], bool], failure: str) -> None:
        world = self.world
        began_ms = advanced_ms = world.now_ms
        while not is_done():
            if world.now_ms > min(advanced_ms + STALL_MS_MAX, began_ms + STEP_MS_MAX):
                raise Violation(f"S26 {failure}: {self.readers}: {'; '.join(map(repr, self.hosts))}")
            cursors = [reader.position.cursor for reader in self.readers]
            world.run_until(world.now_ms + 20)
            if cursors != [reader.position.cursor for reader in self.readers]:
                advanced_ms = world.now_ms
