"""What the runtime, or the simulator, supplies to a node. All of it outlives a reopening of the log."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from kvnode.access.state import Access
from kvnode.node.long_turns import Resend
from kvnode.node.monitoring.counters import Baseline
from kvnode.node.monitoring.reports.timeline import Timeline
from kvnode.node.protocol.reports import StatusReport
from kvnode.node.sessions.memory import Unsent
from kvnode.node.stats.incidents import Incidents


@dataclass(frozen=True, slots=True)
class Process:
    """The state and services that a node gets from its process."""

    access: Access
    timeline: Timeline  # It also has the run id.
    incidents: Incidents
    baseline: Baseline
    clock: Callable[[], float]  # this thread's CPU time in seconds, for statistics and scripts
    stopwatch: Callable[[], float]  # real time in seconds, which is cheaper to read and decides when long work yields
    boot_clock: Callable[[], float]  # monotonic seconds that include the time in which the machine is suspended
    get_unsent: Callable[[], Unsent]
    on_report: Callable[[str, StatusReport], None]  # receives a peer's answer to a status query

    # These three perform I/O in the middle of a turn (long_turns.py, script_kills.py).
    resend: Resend
    announce_script: Resend
    poll_for_kills: Callable[[], None]

    disk_space: Callable[[], tuple[int, int]] = lambda: (0, 0)  # the free and the total bytes, or zeros if unknown
    machine_memory: Callable[[], int] = lambda: 0  # the bytes that the machine or container has, or 0 if unknown
