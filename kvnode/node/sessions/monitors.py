"""MONITOR: streams the commands of this node's clients to the connections that ask for them.

A command is shown when it has passed the gate, which is before it runs. It therefore appears once, however often it is
retried, and also if there is no leader. Lines are formatted from a backlog, for a limited time in each turn.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from kvnode import log_events
from kvnode.net.refused import Refused
from kvnode.node.sessions.requests import RequestBatch
from kvnode.node.sessions.session import Session
from kvnode.node.stats.redaction import shown
from kvnode.node.turn import TURN_S, Turn
from kvnode.reply import CommandError
from kvnode.store.execution.databases import parse_database
from kvnode.store.execution.spec import Command

WORDS_MAX: Final = 128
WORD_BYTES_MAX: Final = 1024
"""Longer commands and arguments are truncated. The longest line takes a few milliseconds to format."""
BACKLOG_BYTES_MAX = 64 * 1024 * 1024
"""The limit on commands that are not formatted yet, each counted with COMMAND_BYTES."""
COMMAND_BYTES: Final = 100
OUTPUT_BYTES_PER_TURN: Final = 8 * 1024 * 1024
"""The limit for all monitors together."""

_NEEDS_ESCAPE: Final = re.compile(rb"[^ !#-\[\]-~]")
_NAMED: Final = {"\\": "\\\\", '"': '\\"', "\n": "\\n", "\r": "\\r", "\t": "\\t", "\a": "\\a", "\b": "\\b"}
_ESCAPES: Final = [_NAMED.get(chr(n), chr(n) if 0x20 <= n < 0x7F else f"\\x{n:02x}") for n in range(256)]


class _MonitoredClient:
    """A client's address, and the database that it will be in once the commands shown so far have run."""

    def __init__(self, session: Session) -> None:
        self.address = session.info.address.encode("ascii", "replace").replace(b" ", b"-")
        self.database = session.database
        self._in_transaction = session.transaction is not None
        for batch in session.batches:
            for command in batch.commands[batch.position :]:
                self.follow(command)

    def follow(self, command: Command) -> None:
        name = command[0][:8].upper()
        if name == b"SELECT":
            if len(command) == 2 and not self._in_transaction:
                with suppress(CommandError):
                    self.database = parse_database(command[1])
        elif len(command) == 1 and name in (b"MULTI", b"EXEC", b"DISCARD", b"RESET"):
            self._in_transaction = name == b"MULTI"
            self.database = 0 if name == b"RESET" else self.database


class _Arrival:
    """Commands that passed the gate together. `number` counts arrivals."""

    def __init__(self, number: int, source: _MonitoredClient, batch: RequestBatch, wall_ms: float) -> None:
        self.number = number
        self.source = source
        self.commands = deque(batch.commands)  # A copy, because the batch's commands may be replaced by internal ones.
        self.size = batch.size + COMMAND_BYTES * len(batch.commands)
        self.time = b"%d.%06d" % divmod(int(wall_ms * 1000), 1_000_000)


class Monitors:
    """The connections in MONITOR mode, and the commands that they have yet to receive.

    `watching` maps each monitor to the number of the first arrival that it receives."""

    def __init__(self, turn: Turn, close: Callable[[Session], None]) -> None:
        self.watching: dict[Session, int] = {}
        self.backlog: deque[_Arrival] = deque()
        self._turn = turn
        self._close = close
        self._sources: dict[Session, _MonitoredClient] = {}
        self._arrivals = self.backlog_bytes = 0
        self._delivered_turn = -1

    def start(self, session: Session) -> None:
        session.is_monitor = True
        self.watching.setdefault(session, self._arrivals)

    def stop(self, session: Session) -> None:
        """Forget a connection that has ended or was reset, whether or not it is a monitor."""
        self._sources.pop(session, None)
        if session.is_monitor:
            session.is_monitor = False
            del self.watching[session]
            if not self.watching:
                self.backlog.clear()
                self._sources.clear()
                self.backlog_bytes = 0

    def add(self, session: Session, batch: RequestBatch) -> None:
        """Show a batch that has passed the gate. Call this only if `watching`, and before the batch is queued."""
        if session.login.permissions is None:
            return
        source = self._sources.get(session)
        if source is None or not session.batches:
            source = self._sources[session] = _MonitoredClient(session)
        self.backlog.append(_Arrival(self._arrivals, source, batch, self._turn.wall_ms))
        self._arrivals += 1
        self.backlog_bytes += self.backlog[-1].size

    def deliver(self) -> int:
        """Send the monitors as much of the backlog as the turn allows. Return the number of bytes sent."""
        turn, sent = self._turn, 0
        if self._delivered_turn != turn.number:
            self._delivered_turn = turn.number
            lines = self._take_lines()
            whole = b"".join([line for _, line in lines])
            for session, first in self.watching.items() if lines else ():
                data = whole if first <= lines[0][0] else b"".join([line for at, line in lines if at >= first])
                if data and not session.is_ending:
                    turn.outputs.client_writes.append((session.id, data))
                    sent += len(data)
        if self.backlog_bytes > BACKLOG_BYTES_MAX:
            self._close_all()
        if self.backlog:
            turn.outputs.wants_turn = True
        turn.allocated += sent
        return sent

    def _take_lines(self) -> list[tuple[int, bytes]]:
        """Format the oldest commands. Return each line with the number of its arrival."""
        lines: list[tuple[int, bytes]] = []
        bytes_left = OUTPUT_BYTES_PER_TURN // len(self.watching)
        until_s = self._turn.stopwatch() + TURN_S
        while self.backlog and bytes_left > 0:
            arrival = self.backlog[0]
            command, source = arrival.commands.popleft(), arrival.source
            if not arrival.commands:
                self.backlog_bytes -= self.backlog.popleft().size
            source.follow(command)
            if not isinstance(command, Refused) and command[0][:8].upper() != b"MONITOR":
                words = b'" "'.join(map(_escaped, shown(command, WORDS_MAX, WORD_BYTES_MAX)))
                line = b'+%b [%d %b] "%b"\r\n' % (arrival.time, source.database, source.address, words)
                lines.append((arrival.number, line))
                bytes_left -= len(line)
            if self._turn.stopwatch() >= until_s:
                break
        return lines

    def _close_all(self) -> None:
        """A monitor is closed rather than left with a gap that it cannot see."""
        reason = "commands arrive faster than this node can show them"
        self._turn.log_event("warning", log_events.MONITORS_DISCONNECTED, count=len(self.watching), reason=reason)
        for session in list(self.watching):
            self.stop(session)
            self._close(session)


def _escaped(word: bytes) -> bytes:
    """Escape an argument as Redis does. The result is printable ASCII."""
    return word if _NEEDS_ESCAPE.search(word) is None else word.decode("latin-1").translate(_ESCAPES).encode()
