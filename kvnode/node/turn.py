"""State of the current turn (event-loop iteration), shared by all components of a node."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvnode.node.disk_ops import CheckpointOp, MakeCheckpoint, Op, Read, RepairGap, TruncateAtGap
from kvnode.node.stats.incidents import Incidents

COMMANDS_PER_TURN = 5_000
"""The work budget of a turn, about 20 ms. Once it is spent, the remaining clients are served in the next turn.
The unit is one single-key command, about 4 microseconds."""
SLICE_COST: Final = 1_000
"""The cost of one slice of a long-running command."""
WORDS_COST_SHIFT: Final = 8
"""Incoming requests cost one unit per 256 bytes, because they may have many short arguments."""
TURN_S: Final = 0.02
FULL_TURN_BYTES: Final = 4 * 1024 * 1024
"""What a turn that spends its whole budget may have allocated besides input and replies, such as subscriptions."""
COPY_COST_SHIFT: Final = 12
"""Copying costs one unit of the budget per 4 KiB."""


class Outputs:
    """The actions that one turn requests from the runtime. Writes to the same connection are in order.

    Rarely used fields are tuples, because an empty tuple needs no allocation."""

    def __init__(self) -> None:
        self.client_writes: list[tuple[int, bytes]] = []
        self.client_aborts: tuple[int, ...] = ()
        """Connections to close immediately, because their clients are not reading replies."""
        self.client_closes: list[int] = []
        """Connections to close once their output has been sent."""
        self.client_idle_closes: tuple[int, ...] = ()
        """Idle connections to close during shutdown. Unlike `client_closes`, those with unread input stay open."""
        self.client_reading: dict[int, bool] | None = None
        """The connections from which to resume (True) or pause (False) reading."""
        self.link_writes: list[tuple[int, bytes]] = []
        self.link_closes: list[int] = []
        self.disk: list[Op | RepairGap | TruncateAtGap | CheckpointOp] = []
        self.checkpoint_jobs: tuple[MakeCheckpoint, ...] = ()
        self.reads: list[Read] = []
        self.log_events: list[tuple[str, str, dict[str, object]]] = []
        """(level, event, fields) for the server log."""
        self.restart = False
        """Whether to close everything, reopen the log and start a new node."""
        self.wants_turn = False
        """Whether work remains, so that the next turn should start immediately."""
        self.deadline_ms = 0.0
        """The latest time at which the next turn must start."""

    def set_reading(self, session_id: int, is_reading: bool) -> None:
        if self.client_reading is None:
            self.client_reading = {}
        self.client_reading[session_id] = is_reading


class Turn:
    """The current turn's time, work budget and outputs.

    `now_ms` is the monotonic clock, `wall_ms` is the wall clock, and `number` counts turns. `budget` is the work that
    may still be done in this turn, measured in single-key commands. `allocated` estimates the bytes that were taken
    for clients since their memory was last measured (see sessions/memory.py)."""

    def __init__(
        self, incidents: Incidents, now_ms: float, wall_ms: float = 0.0, stopwatch: Callable[[], float] = float
    ) -> None:
        self.stopwatch = stopwatch
        self._timed_number = -1  # the last turn that ran timed work, which began at `_timed_since_s`
        self._timed_since_s = 0.0
        self.now_ms = now_ms
        self.wall_ms = wall_ms
        self.number = 0
        self.budget = self.allocated = 0
        self.follows_full_turn = False  # the previous turn used up its budget
        self.outputs = Outputs()
        self.incidents = incidents

    def begin(self, now_ms: float, wall_ms: float) -> None:
        self.number += 1
        self.follows_full_turn = self.budget <= 0
        if self.follows_full_turn:
            self.allocated += FULL_TURN_BYTES
        self.budget = COMMANDS_PER_TURN
        self.now_ms, self.wall_ms = now_ms, wall_ms

    def charge_copy(self, size: int) -> None:
        """Count the time and the memory for a copy of `size` bytes, such as a reply."""
        self.budget -= size >> COPY_COST_SHIFT
        self.allocated += size

    def has_time(self) -> bool:
        """Whether any budget is left. Call this before work of unknown cost, such as a script.

        The budget drops to 0 once TURN_S has passed since the first call in this turn."""
        now_s = self.stopwatch()
        if self._timed_number != self.number:
            self._timed_number, self._timed_since_s = self.number, now_s
        elif now_s - self._timed_since_s >= TURN_S:
            self.budget = 0
        return self.budget > 0

    def log_event(self, level: str, event: str, /, **fields: object) -> None:
        """Queue a line for the server log."""
        self.outputs.log_events.append((level, event, fields))
