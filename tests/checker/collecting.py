"""A client-side model of MULTI: which commands are queued, which are answered immediately, and what EXEC runs."""

from __future__ import annotations

from typing import Any, Final

import kvnode.node.commands.table  # noqa: F401 - This adds the session commands to the table.
from kvnode.net.refused import Refused
from kvnode.node.service.transactions import QUEUED
from kvnode.reply import OK, CommandError
from kvnode.store.command_table import find, resolve

AN_ERROR: Final[Any] = object()
"""No matter which."""


class Collecting:
    """`is_watching`: EXEC may answer null, and then nothing was run."""

    def __init__(self) -> None:
        self.is_watching = False
        self._queue: list[list[bytes]] | None = None
        self._has_fault = False

    def take(self, command: list[bytes]) -> tuple[Any, list[list[bytes]]]:
        """The reply, where it is known whatever the keys hold, or None; and the commands that are run now."""
        spec = None if isinstance(command, Refused) else find(command[0])
        name = "" if spec is None else spec.name
        if self._queue is None and name not in ("MULTI", "EXEC", "DISCARD"):
            self.is_watching = (self.is_watching or name == "WATCH") and name not in ("UNWATCH", "RESET")
            return None, [command]
        try:
            row = resolve(command)
        except CommandError as error:
            self._has_fault = True
            if name == "EXEC":
                self._queue = None
            return CommandError(command.text) if isinstance(command, Refused) else error, []
        if self._queue is None:
            if name != "MULTI":
                return AN_ERROR, []
            self._queue, self._has_fault = [], False
            return OK, []
        if row.not_queued:
            return self._end(name, command)
        if (row.sets_mode and name != "SELECT") or row.no_multi:  # The fuzzers select no other database.
            self._has_fault = True
            return AN_ERROR, []
        self._queue.append(command)
        return QUEUED, []

    def _end(self, name: str, command: list[bytes]) -> tuple[Any, list[list[bytes]]]:
        if name in ("MULTI", "WATCH"):
            return AN_ERROR, []
        commands, self._queue = self._queue or [], None
        if name == "EXEC":
            return (AN_ERROR, []) if self._has_fault else (None, commands)
        self.is_watching = False
        return (OK, []) if name == "DISCARD" else (None, [command])
