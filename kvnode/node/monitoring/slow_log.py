"""Records slow commands and latency events, for SLOWLOG and LATENCY.

By default, only the commands that can be slow are timed, such as scripts and those that touch many keys or all
connections. Single-key commands take microseconds, and are timed only if the threshold is below the default. The time
is CPU time, and excludes other work that runs between the steps of an incremental command.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator
from contextlib import closing
from itertools import islice
from typing import Any, Final, TypeVar

from kvnode.config.settings import SLOW_US
from kvnode.node.context import NodeContext
from kvnode.node.sessions.placeholders import REPLY
from kvnode.node.sessions.session import Session
from kvnode.node.stats.redaction import shown
from kvnode.reply import CommandError, Reply
from kvnode.store.execution.spec import Command
from kvnode.store.expiries import Expiring

T = TypeVar("T")

WORDS_MAX: Final = 32
WORD_BYTES_MAX: Final = 128
EVENTS_MAX: Final = 160


class SlowLog:
    def __init__(self, node: NodeContext) -> None:
        self._turn = node.turn
        self._stats = node.stats
        self.entries: deque[list[Reply]] = deque(maxlen=0)
        self._threshold_us = SLOW_US
        self._last_id = -1
        self.events: dict[str, deque[tuple[int, int]]] = {}  # event name -> samples of (Unix time, latency in ms)
        self.max_ms: dict[str, int] = {}

    def configure(self, threshold_us: int, len_max: int) -> None:
        """A negative threshold turns the slow log off. A shorter log keeps its newest entries."""
        self._threshold_us = threshold_us
        self._stats.times_all = 0 <= threshold_us < SLOW_US and len_max > 0
        if len_max != self.entries.maxlen:
            self.entries = deque(islice(self.entries, len_max), maxlen=len_max)

    def timed(self, session: Session, command: Command, work: Generator[Any, None, T]) -> Generator[Any, None, T]:
        """Wrap an incremental command, yielding whenever it does, and record its total time when it ends."""
        clock = self._stats.clock
        seconds = 0.0
        with closing(work):
            while True:
                began = clock()
                try:
                    pause = next(work)
                except Expiring:
                    raise  # It is counted when it runs again.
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
        self._stats.took(command, seconds)
        self.note(session, command, seconds)

    def note(self, session: Session, command: Command, seconds: float) -> None:
        """Add an entry if the command was slow. LATENCY keeps the default threshold, as it has its own in Redis."""
        took_us = round(seconds * 1e6)
        if 0 <= self._threshold_us <= took_us and command[0] != REPLY:
            self._last_id += 1
            words: list[Reply] = list(shown(command, WORDS_MAX, WORD_BYTES_MAX))
            at_s = int(self._turn.wall_ms / 1000)
            self.entries.appendleft([self._last_id, at_s, took_us, words, session.info.address, session.info.name])
        if took_us >= SLOW_US:
            self.event("command", took_us // 1000)

    def event(self, name: str, took_ms: int) -> None:
        self.events.setdefault(name, deque(maxlen=EVENTS_MAX)).append((int(self._turn.wall_ms / 1000), took_ms))
        self.max_ms[name] = max(took_ms, self.max_ms.get(name, 0))
