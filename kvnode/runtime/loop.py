"""Drives the node: each turn passes it the events that arrived since the last turn and performs its outputs.

An *incarnation* lasts from opening the log to closing it. It runs one state machine: a Node, or a RepairMode if the log
must first be repaired from peers. When the state machine sets `outputs.restart`, the runtime closes the incarnation's
connections and threads, and the same process reopens the log for the next incarnation.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections import deque
from math import ceil, inf
from typing import Any, Final

from kvnode import log_events, portability
from kvnode.access.state import Access
from kvnode.config.config import Config
from kvnode.log.repair.damaged import DamagedLog
from kvnode.log.wal import WriteAheadLog
from kvnode.node import events as ev
from kvnode.node.node import Node
from kvnode.node.process import Process
from kvnode.node.repair.repair_mode import RepairMode
from kvnode.node.turn import Outputs
from kvnode.runtime.checkpoint_process import CheckpointProcess
from kvnode.runtime.client_output import SLICE_BYTES, STEP_BYTES
from kvnode.runtime.connections import Hub
from kvnode.runtime.disk.disk import Worker
from kvnode.runtime.disk.log_writer import LogReader, LogWriter
from kvnode.runtime.http.status import ClusterStatus
from kvnode.runtime.loading import BASELINE, PROGRESS, SET_ASIDE
from kvnode.runtime.machine_memory import MachineMemory
from kvnode.runtime.pulse import PulseThread
from kvnode.runtime.script_kill.poller import Poller
from kvnode.runtime.server_log import TimelineLogger
from kvnode.runtime.watchdog import Watchdog

# The same clock as the event loop's, without its rounding to milliseconds.
_monotonic: Final = time.monotonic
_wall: Final = time.time

DRAIN_S_MAX: Final = 4.5
"""Time limit for a graceful shutdown. After it, the node stops even if requests are pending."""
CLOSE_S_MIN: Final = 1.0
"""Minimum time for pending disk operations at shutdown. They get the remainder of DRAIN_S_MAX if that is longer."""


class Runtime:
    """Connects the state machine to the event loop, the network and the disk threads.

    `stopped` completes when the process must exit, with an exception after a fatal error. `over` completes when the
    current incarnation ends.
    """

    def __init__(self, config: Config, access: Access, loop: asyncio.AbstractEventLoop, logger: Any) -> None:
        self.config = config
        self.loop = loop
        self.logger = logger
        self.hub = Hub(config, access, loop, logger, self._turn)
        self.cluster_status = ClusterStatus(self.hub)
        self.process = Process(
            access,
            self.hub.timeline,
            self.hub.incidents,
            BASELINE,
            clock=time.thread_time,
            stopwatch=time.perf_counter,
            boot_clock=portability.boot_clock_s,
            get_unsent=self.hub.unsent,
            on_report=self.cluster_status.on_report,
            resend=self.resend,
            announce_script=self.resend,
            poll_for_kills=self._poll_for_kills,
            disk_space=self.hub.disk_space.read,
            machine_memory=MachineMemory().read,
        )
        self.timeline_logger = TimelineLogger(logger, self.hub.timeline)
        self.client_servers: list[asyncio.Server] = []
        self.client_listeners: list[socket.socket] = []  # their sockets, without those of the Sentinel port
        self._poller: Poller | None = None
        self.watchdog = Watchdog(logger, lambda: self.hub.machine is not None)
        self.pulse_thread = PulseThread(config.heartbeat_ms / 2, lambda: self.hub.node, self._fail_from_thread)
        self._links_lock = self.pulse_thread.links_lock
        # Each turn calls these. Looking a method up by its name costs more than the call.
        self._unlock_links, self._lock_links = self._links_lock.release, self._links_lock.acquire
        self.stopped: asyncio.Future[None] = loop.create_future()
        self.over: asyncio.Future[None] = loop.create_future()
        self._writer: Worker
        self._reader: Worker
        self._checkpoint_worker: Worker
        self._checkpoint_process: CheckpointProcess
        self._log: WriteAheadLog | DamagedLog
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ms = self._deadline_ms = 0.0
        self._last_turn_ms = inf  # when it began, or infinity if the next turn need not wait for the links
        self._is_draining = False
        self._stop_deadline_s = 0.0

    def begin(self, machine: Node | RepairMode, log: WriteAheadLog | DamagedLog) -> None:
        """Begin an incarnation on a log that has just been opened."""
        self.hub.machine = machine
        self.hub.node = machine if isinstance(machine, Node) else None
        if self.hub.node is None:
            PROGRESS.why = SET_ASIDE
        else:
            self.hub.node.context.stats.errors.take(PROGRESS.errors)
            BASELINE.on_log_reopened()
        self.over = self.loop.create_future()
        self._log = log
        self._last_turn_ms = inf
        writer = LogWriter(log, self._post_from_thread, stop_checkpoints=self._stop_checkpoints)
        self._writer = Worker("log writer", writer, self._fail_from_thread)
        self._reader = Worker("log reader", LogReader(log, self._post_from_thread), self._fail_from_thread)
        self._checkpoint_process = CheckpointProcess(
            log.directory, self.config.checkpoint_min_bytes, self._post_from_thread
        )
        self._checkpoint_worker = Worker("checkpoints", self._checkpoint_process, self._fail_from_thread)
        for client in list(self.hub.clients.values()) if self.hub.node else ():
            client.loaded()
        self.watchdog.wind_up()
        self._turn()

    async def end_incarnation(self) -> None:
        """Close the incarnation's connections, threads and log. Clients in the loading state stay connected."""
        self.logger.info(log_events.REOPENING_LOG)
        self.hub.machine = self.hub.node = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for client in list(self.hub.clients.values()):
            if client.is_known:
                client.is_known = False
                del self.hub.clients[client.id]
                client.close()
        for link in list(self.hub.links.values()):
            link.transport.abort()
        self.hub.links.clear()
        await asyncio.to_thread(self._close_log)
        self.hub.events.clear()

    def _stop_checkpoints(self) -> None:
        """Kill the checkpoint process and wait for it. This can block, so it must not run on the event loop."""
        self._checkpoint_process.end()
        self._checkpoint_worker.stop()

    def _close_log(self) -> None:
        self._stop_checkpoints()
        self._reader.stop()
        self._writer.stop()
        self._log.close()

    # Events

    def _post_all(self, events: list[ev.Event]) -> None:
        self.hub.events += events
        if not self.hub.is_turn_due:
            self.hub.is_turn_due = True
            self._turn()

    def _post_from_thread(self, events: list[ev.Event]) -> None:
        self.loop.call_soon_threadsafe(self._post_all, events)

    def _fail_from_thread(self, error: BaseException) -> None:
        self.loop.call_soon_threadsafe(self.fail, error)

    def fail(self, error: BaseException) -> None:
        """Stop after a fatal error. The node's state cannot be trusted, so it takes no more turns."""
        if not self.stopped.done():
            self.stopped.set_exception(error)

    def on_loop_error(self, context: dict[str, Any]) -> None:
        """Handle an exception that the event loop caught. It is treated as a fatal bug, except in two cases.

        An error in an abandoned future, such as a DNS lookup that timed out, is only logged. An OSError or MemoryError
        in a transport closes only that connection. Errors in kvnode's own callbacks have a `handle` in their context
        and are always fatal.
        """
        error = context.get("exception")
        if "future" in context or "task" in context:
            self.logger.debug(log_events.ABANDONED_TASK_FAILED, reason=repr(error))
        elif isinstance(error, (OSError, MemoryError)) and "handle" not in context:
            self.logger.warning(log_events.CONNECTION_CLOSED, reason=repr(error))
            if "transport" in context:
                context["transport"].abort()
        else:
            self.fail(error if isinstance(error, BaseException) else RuntimeError(str(context.get("message"))))

    def on_tasks_done(self, tasks: asyncio.Future[Any]) -> None:
        """Treat an exception in a background task, such as dialing, as fatal."""
        if not tasks.cancelled() and (error := tasks.exception()) is not None:
            self.fail(error)

    # Turns

    def _turn(self) -> None:
        hub = self.hub
        hub.is_turn_due = False
        machine = hub.machine
        if self.stopped.done() or self.over.done() or machine is None:
            return
        now_ms = _monotonic() * 1000
        if now_ms - self._last_turn_ms >= self.config.heartbeat_ms:
            self._poll_before_next_turn()
            return
        self._last_turn_ms = now_ms
        events, hub.events = hub.events, []
        if hub.node is not None:
            hub.input_bytes = 0
        try:
            self._unlock_links()
            try:
                outputs = machine.turn(now_ms, _wall() * 1000, events)
            finally:
                self._lock_links()
            if self._poller is not None:
                self._poller.close()
                self._poller = None
                self._poll_before_next_turn()
            self._perform_outputs(outputs)
        except BaseException as error:
            self.fail(error)
            return
        if outputs.restart:
            self.over.set_result(None)
            return
        if outputs.wants_turn and not hub.is_turn_due:
            hub.want_turn()
        self._set_timer(outputs.deadline_ms)
        if self._is_draining and machine.is_drained and not hub.events:
            self._stop()

    def _poll_before_next_turn(self) -> None:
        """Read the links after a delay in or between turns. Otherwise Raft would take it for the silence of its peers.

        The event loop polls its sockets between two rounds of callbacks, so the turn is scheduled by a callback."""
        self.hub.is_turn_due = True
        self._last_turn_ms = inf
        self.loop.call_soon(self.hub.want_turn)

    def resend(self, heartbeats: dict[int, bytes]) -> None:
        """Send heartbeats in the middle of a long turn, and reset the watchdog (see node/long_turns.py)."""
        self.watchdog.wind_up()
        with self._links_lock:
            for link_id, data in heartbeats.items():
                link = self.hub.links.get(link_id)
                if link is not None:
                    link.write_now(data)

    def _poll_for_kills(self) -> None:
        """Look for SCRIPT KILL in the middle of a script."""
        with self._links_lock:
            if self._poller is None:
                assert self.hub.node is not None
                self.hub.is_turn_due = True  # The end of this turn schedules the next one.
                self._poller = Poller(self.hub, self.hub.node, [] if self._is_draining else self.client_listeners)
            self._poller.poll()

    def _perform_outputs(self, outputs: Outputs) -> None:
        for op in outputs.disk:
            self._writer.put(op)
        for read in outputs.reads:
            self._reader.put(read)
        for fold in outputs.checkpoint_jobs:
            self._checkpoint_worker.put(fold)
        if outputs.client_idle_closes:
            outputs.client_closes += self._cork(outputs.client_idle_closes)
        links, clients = self.hub.links, self.hub.clients
        for link_id, data in outputs.link_writes:
            link = links.get(link_id)
            if link is not None:
                link.write(data)
        written = 0
        for session_id, data in outputs.client_writes:
            client = clients.get(session_id)
            if client is None:
                continue
            if client.is_backed_up or len(data) > SLICE_BYTES or written > STEP_BYTES:
                self.hub.output.add(session_id, client, data)
            else:
                written += len(data)
                client.write(data)
        if outputs.client_reading is not None:
            for session_id, is_reading in outputs.client_reading.items():
                if session_id in clients:
                    clients[session_id].set_reading(is_reading)
        for session_id in outputs.client_aborts:
            self.hub.output.abort(session_id)
            if session_id in clients:
                clients[session_id].transport.abort()
        for session_id in outputs.client_closes:
            if session_id in clients:
                clients[session_id].close()
        for link_id in outputs.link_closes:
            if link_id in links:
                links[link_id].transport.close()
        for level, event, fields in outputs.log_events:
            self.timeline_logger.log(level, event, **fields)

    def _cork(self, session_ids: tuple[int, ...]) -> list[int]:
        """Cork the connections that have no unread input, and return their ids.

        The last reply and the FIN then arrive together, so a client sees the close before it sends another request.
        """
        clients = self.hub.clients
        return [session_id for session_id in session_ids if session_id in clients and clients[session_id].cork()]

    def every_second(self) -> None:
        """Run the periodic checks, and schedule the next call."""
        self.watchdog.wind_up()
        self.hub.output.disconnect_stalled()
        self.hub.check_tls()
        for client in list(self.hub.loading.values()):
            client.close_if_overdue()
        for link in self.hub.links.values():
            link.update_timeout()
        if self.hub.node is not None and isinstance(self._log, WriteAheadLog) and self._log.counters.slow_fsyncs:
            self._log_slow_fsyncs(self.hub.node, self._log.counters.slow_fsyncs)
        self.loop.call_later(1, self.every_second)

    def _log_slow_fsyncs(self, node: Node, slow: deque[tuple[str, int]]) -> None:
        """Log one warning with the slowest of the recent slow fsyncs and the number of others."""
        found = [slow.popleft() for _ in range(len(slow))]
        what, took_ms = max(found, key=lambda each: each[1])
        others = f" ({len(found) - 1} more took over {self.config.fsync_warn_ms:,} ms)" if len(found) > 1 else ""
        self.logger.warning(
            f"slow disk: an fsync of {what} took {took_ms:,} ms{others}, and every write waits for one; see what else "
            "keeps this disk busy, or put the data directory on a faster one",
            ms=took_ms,
        )
        node.services.slow_log.event("fsync", took_ms)

    def _set_timer(self, deadline_ms: float) -> None:
        self._deadline_ms = deadline_ms
        if self._timer is not None:
            if self._timer_ms <= deadline_ms:
                return  # The existing timer fires first, and then sets the next one.
            self._timer.cancel()
        self._timer_ms = deadline_ms
        # uvloop rounds to the nearest millisecond. An early timer would spin through turns until the deadline.
        at_ms = ceil(deadline_ms) if deadline_ms > _monotonic() * 1000 else 0
        self._timer = self.loop.call_at(at_ms / 1000, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        if self.hub.is_turn_due:
            return
        if self._deadline_ms > self._timer_ms:
            self._set_timer(self._deadline_ms)
        else:
            self._turn()

    # Stopping

    def drain(self) -> None:
        """Transfer leadership, answer pending requests, then stop. A second call stops the node at once."""
        if self._is_draining or self.hub.machine is None:
            self._stop()
            return
        self._is_draining = True
        self.timeline_logger.log("info", log_events.STOPPING)
        for server in self.client_servers:
            server.close()
        self._stop_deadline_s = self.loop.time() + DRAIN_S_MAX
        self.loop.call_at(self._stop_deadline_s, self._stop)
        self.hub.post(ev.SHUTDOWN)

    def _stop(self) -> None:
        if not self.stopped.done():
            self.stopped.set_result(None)

    async def close(self) -> None:
        """Flush replies and wait a limited time for pending disk operations after a clean stop.

        A stalled disk can be abandoned safely: its unfinished writes were never acknowledged, and the next start
        recovers as it does after a crash.
        """
        for client in self.hub.clients.values():
            client.close()
        for link in self.hub.links.values():
            link.transport.close()
        deadline = self.loop.time() + 0.3
        while self.hub.clients and self.loop.time() < deadline:  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(0.01)
        if self.hub.machine is not None:
            closing = self.loop.run_in_executor(None, self._close_log)
            done, _ = await asyncio.wait([closing], timeout=max(CLOSE_S_MIN, self._stop_deadline_s - self.loop.time()))
            if done:
                closing.result()
            else:
                self.logger.warning(log_events.STOPPING_WITH_STALLED_DISK)
