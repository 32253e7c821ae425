"""Records slow commands and latency events, for SLOWLOG and LATENCY.

Single-key commands take microseconds and are not timed individually (command_stats.py). This module times the commands
that can be slow, such as those that touch the whole keyspace, many keys or all connections. It measures CPU time, and
excludes other work that runs between the steps of an incremental command.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator
from contextlib import closing
from typing import Any, Final, TypeVar

from kvnode.node.command_stats import CommandStats
from kvnode.node.sessions.session import Command, Session
from kvnode.node.turn import Turn
from kvnode.reply import CommandError, Reply
from kvnode.store.commands.table import resolve

T = TypeVar("T")

SLOW_US: Final = 10_000
"""The threshold for a SLOWLOG entry, which is the same as Redis's default."""
ENTRIES_MAX: Final = 128
WORDS_MAX: Final = 32
WORD_BYTES_MAX: Final = 128
EVENTS_MAX: Final = 160


class SlowLog:
    def __init__(self, turn: Turn, stats: CommandStats) -> None:
        self._turn = turn
        self._stats = stats
        self.entries: deque[list[Reply]] = deque(maxlen=ENTRIES_MAX)
        self._last_id = -1
        self.events: dict[str, deque[tuple[int, int]]] = {}  # event name -> samples of (Unix time, latency in ms)
        self.max_ms: dict[str, int] = {}

    def timed(self, session: Session, command: Command, work: Generator[Any, None, T]) -> Generator[Any, None, T]:
        """Wrap an incremental command, yielding whenever it does, and record its total time when it ends."""
        clock = self._stats.clock
        seconds = 0.0
        with closing(work):
            while True:
                began = clock()
                try:
                    pause = next(work)
                except (StopIteration, CommandError) as end:
                    self.took(session, command, seconds + clock() - began)
                    if isinstance(end, StopIteration):
                        return end.value  # type: ignore[no-any-return]
                    self._stats.refused(command)
                    raise
                seconds += clock() - began
                yield pause

    def took(self, session: Session, command: Command, seconds: float) -> None:
        """Record the CPU time of a potentially slow command."""
        self._stats.took(resolve(command).name, seconds)
        if seconds * 1e6 >= SLOW_US:
            self._note(session, command, round(seconds * 1e6))

    def _note(self, session: Session, command: Command, took_us: int) -> None:
        self._last_id += 1
        words: list[Reply] = list(_shown(command))
        at_s = int(self._turn.wall_ms / 1000)
        self.entries.appendleft([self._last_id, at_s, took_us, words, session.address, session.name])
        self.event("command", took_us // 1000)

    def event(self, name: str, took_ms: int) -> None:
        self.events.setdefault(name, deque(maxlen=EVENTS_MAX)).append((int(self._turn.wall_ms / 1000), took_ms))
        self.max_ms[name] = max(took_ms, self.max_ms.get(name, 0))


def _shown(command: Command) -> Command:
    """Truncate the number and length of the arguments, as Redis's SLOWLOG does."""
    words = command if len(command) <= WORDS_MAX else command[: WORDS_MAX - 1]
    shown = [
        word
        if len(word) <= WORD_BYTES_MAX
        else b"%b... (%d more bytes)" % (word[:WORD_BYTES_MAX], len(word) - WORD_BYTES_MAX)
        for word in words
    ]
    more = len(command) - len(words)
    return [*shown, b"... (%d more arguments)" % more] if more else shown
