"""Collects the names of the keys that change in a Redis server, with CLIENT TRACKING in broadcast mode."""

from __future__ import annotations

import time
from contextlib import ExitStack, suppress
from threading import Event, Lock, Thread
from typing import Any, Self

from kvclient.migration.pieces import MigrationError
from kvclient.migration.servers.server import PATIENCE, PAUSE_S, Server
from kvclient.replies import ErrorReply
from kvclient.wire import FAILURES, pack, reason_of

POLL_S = 0.05
"""How often a thread reads the connection. Its PING also finds a dead connection, and prevents an idle timeout."""


class Tracker:
    """A context manager that collects the names of the changed keys from all primaries of a source.

    Its methods raise MigrationError once a change may be missed."""

    def __init__(self, *servers: Server) -> None:
        self._trackers = [*map(_ServerTracker, servers)]

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            for tracker in self._trackers:
                stack.enter_context(tracker)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def check(self) -> None:
        for tracker in self._trackers:
            tracker.check()

    def take(self) -> set[bytes]:
        """Return the names that have changed since the previous call, including all that changed before this one."""
        return set().union(*(tracker.take() for tracker in self._trackers))


class _ServerTracker:
    """Collects the names of the changed keys from one server, on a connection of its own."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._names: set[bytes] = set()
        self._failure = ""
        self._lock = Lock()
        self._is_closed = Event()

    def __enter__(self) -> Self:
        if self._server.is_kvnode:  # One node's statistics do not cover the writes at the others.
            raise MigrationError("--follow needs Redis or Valkey as its source; stop the writers and import without it")
        self._connection = self._server.detach()
        self._connection.on_invalidation = self._on_invalidation
        self._connection.timeout_s *= PATIENCE
        try:
            for command in ((b"HELLO", b"3"), (b"CLIENT", b"TRACKING", b"ON", b"BCAST")):
                if isinstance(reply := self._ask(*command), ErrorReply):
                    raise MigrationError(
                        f"--follow needs HELLO and CLIENT TRACKING, but {self._server.refusal(reply)}. Allow both, "
                        "or stop the writers and import without --follow"
                    )
        except BaseException:
            self._connection.close()
            raise
        Thread(target=self._poll, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_closed.set()

    def check(self) -> None:
        if self._failure:
            raise MigrationError(self._failure)

    def take(self) -> set[bytes]:
        with self._lock:
            # Safety: Redis sends names at the end of an event-loop iteration, so they can follow the first reply.
            self._ping()
            self._ping()
            # Safety: a name leaves the set before its value is read, so a later write adds it again.
            names, self._names = self._names, set()
        return names

    def _poll(self) -> None:
        with suppress(MigrationError):
            while not self._is_closed.wait(POLL_S):
                with self._lock:
                    self._ping()
        self._connection.close()

    def _ping(self) -> None:
        """A denied PING serves as well, but a reply from the middle of a long script does not."""
        while str(self._ask(b"PING")).startswith("BUSY "):
            time.sleep(PAUSE_S)

    def _ask(self, *command: bytes) -> Any:
        self.check()
        reply = None
        try:
            [reply] = self._connection.exchange(pack(command), 1)
        except FAILURES as failure:  # Safety: a new connection would not learn what has changed in between.
            self._failure = f"the connection that tracks changes in {self._server.name} was lost ({reason_of(failure)})"
        self.check()
        return reply

    def _on_invalidation(self, names: list[bytes] | None) -> None:
        if names is None:  # Safety: a flush names neither its keys nor its database.
            self._failure = f"a database of {self._server.name} was flushed or reloaded, which --follow cannot copy"
        else:
            self._names.update(names)
