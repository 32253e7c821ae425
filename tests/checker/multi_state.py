"""A client-side model of MULTI: which commands are queued, which are answered immediately, and what EXEC runs."""

from __future__ import annotations

from typing import Any, Final

import kvnode.node.commands.table  # noqa: F401 - This adds the session commands to the table.
from kvnode.net.refused import Refused
from kvnode.node.sessions.requests import QUEUED
from kvnode.reply import OK, CommandError
from kvnode.store.command_table import find, resolve

ANY_ERROR: Final[Any] = object()
"""Matches any error reply."""


class MultiState:
    """A connection's transaction state. While `is_watching`, EXEC may return null and run nothing."""

    def __init__(self) -> None:
        self.is_watching = False
        self._queue: list[list[bytes]] | None = None
        self._has_error = False

    def take(self, command: list[bytes]) -> tuple[Any, list[list[bytes]]]:
        """Process a command. Return its reply, or None if that depends on the keys, and the commands that run now."""
        spec = None if isinstance(command, Refused) else find(command[0])
        name = "" if spec is None else spec.name
        if self._queue is None and name not in ("MULTI", "EXEC", "DISCARD"):
            self.is_watching = (self.is_watching or name == "WATCH") and name not in ("UNWATCH", "RESET")
            return None, [command]
        try:
            row = resolve(command)
        except CommandError as error:
            self._has_error = True
            if name == "EXEC":
                self._queue, self.is_watching = None, False
            return CommandError(command.text) if isinstance(command, Refused) else error, []
        if self._queue is None:
            if name != "MULTI":
                return ANY_ERROR, []
            self._queue, self._has_error = [], False
            return OK, []
        if row.not_queued:
            return self._end(name, command)
        if (row.sets_mode and name != "SELECT") or row.no_multi:  # The fuzzers select no other database.
            self._has_error = True
            return ANY_ERROR, []
        self._queue.append(command)
        return QUEUED, []

    def _end(self, name: str, command: list[bytes]) -> tuple[Any, list[list[bytes]]]:
        if name in ("MULTI", "WATCH"):
            return ANY_ERROR, []
        commands, self._queue = self._queue or [], None
        self.is_watching = False
        if name == "EXEC":
            return (ANY_ERROR, []) if self._has_error else (None, commands)
        return (OK, []) if name == "DISCARD" else (None, [command])
