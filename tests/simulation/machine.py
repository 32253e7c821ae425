"""A simulated machine. Its disk outlives its processes, and each process runs a series of Node or RepairMode instances.

The simulator replaces only the event loop, sockets, threads and signals. Everything else is production code:
`Node.turn`, `RepairMode.turn`, `open_log` and the log writer (kvnode.runtime.disk.log_writer). The caller decides when
turns run, and what happens to network traffic and disk operations.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

from kvnode.access.state import Access
from kvnode.config.config import Config, Member
from kvnode.log.checkpoint import checkpoint_seqs
from kvnode.log.directory import owner_of
from kvnode.log.errors import DamageError
from kvnode.log.files import Files
from kvnode.log.identity import cluster_id
from kvnode.log.recovery import open_log
from kvnode.log.timed_files import Counters
from kvnode.log.wal import LogOptions
from kvnode.node import events as ev
from kvnode.node.applying import Applier
from kvnode.node.monitoring.counters import Baseline
from kvnode.node.monitoring.reports.timeline import Timeline
from kvnode.node.node import Node
from kvnode.node.process import Process
from kvnode.node.protocol.reports import StatusReport
from kvnode.node.repair.repair_mode import RepairMode
from kvnode.node.sessions.memory import Unsent
from kvnode.node.stats.incidents import Incidents
from kvnode.node.turn import Outputs
from kvnode.runtime.disk.log_writer import LogReader, LogWriter
from kvnode.store.keyspace import KeySpace
from kvnode.store.limits import Limits
from tests.simulation.corruption import intact_restore_points
from tests.simulation.world import Violation

EPOCH_MS = 1_700_000_000_000


class Machine:
    """A simulated machine with its disk.

    `machine` runs the turns, and is None while no process runs. `life` counts its starts.

    `connections` holds the peer connections and `clients` the client connections, by their local IDs.
    """

    def __init__(self, id: str, members: Sequence[Member], disk: Files, directory: Path, name: str = "") -> None:
        self.id = id
        self.members = tuple(members)
        self.cluster_name = name
        self.cluster_id = cluster_id((each.id for each in members), name)
        self.disk: Any = disk
        self.directory = directory
        self.life = 0
        self.access = Access()
        self.on_report: Callable[[str, StatusReport], None] = lambda peer, report: None
        self.machine: Node | RepairMode | None = None
        self.log: Any = None
        self.wall_offset_ms = 0.0
        self.join = ""
        self.work_ms = 0.0
        """The simulated time between two readings of the stopwatch."""
        self._stopwatch_s = 0.0
        self._last_id = 0
        self.incidents = Incidents()
        self._reset_process()

    def _reset_process(self) -> None:
        """Reset the state that is lost when the process exits."""
        self.events: list[ev.Event] = []
        self.connections: dict[int, Any] = {}
        self.clients: dict[int, Any] = {}
        self._held: dict[int, list[ev.Event]] = {}
        self._intact_after_job: set[int] = set()

    def __repr__(self) -> str:
        return repr(self.machine) if self.machine else f"{self.id} is down"

    @property
    def node(self) -> Node | None:
        return self.machine if isinstance(self.machine, Node) else None

    def _read_stopwatch(self) -> float:
        self._stopwatch_s += self.work_ms / 1000
        return self._stopwatch_s

    def next_id(self) -> int:
        self._last_id += 1
        return self._last_id

    @property
    def owner(self) -> dict[str, Any]:
        ids = [each.id for each in self.members]
        owner = owner_of(self.disk, self.directory, self.id, ids, self.cluster_name, self.join)
        return {
            "cluster_id": owner.cluster_id,
            "node_id": self.id,
            "members": owner.members,
            "has_joined": owner.has_joined,
        }

    # Startup

    def open(
        self,
        config: Config,
        options: LogOptions,
        random: Random,
        now_ms: float,
        wall_ms: float,
        on_corruption: Callable[[str], None] = lambda what: None,
    ) -> None:
        """Recover the log and create a Node, or a RepairMode if the log has gaps."""
        self.join = config.join
        owner = self.owner
        self.cluster_id = owner["cluster_id"]
        applier = Applier(KeySpace(Limits(config.key_bytes_max, config.value_bytes_max)))
        try:
            recovered = open_log(
                self.directory,
                **owner,
                options=options,
                files=self.disk,
                begin_state=applier.begin_state,
                on_record=applier.recover,
            )
        except DamageError as damage:
            on_corruption(str(damage))
            if not damage.gaps:
                raise
            from kvnode.log.repair.damaged import DamagedLog

            owner["has_joined"] |= len(owner["members"]) == 1  # as in runtime/disk/opening.py
            self.log = DamagedLog.open(self.directory, **owner, files=self.disk)
            identity = replace(self.log.identity, has_joined=owner["has_joined"])
            self.machine = RepairMode(config, identity, tuple(self.log.gaps), self.incidents, random, now_ms)
        else:
            self.log = recovered.log
            if recovered.is_damaged:
                on_corruption("; ".join(recovered.findings))
            process = Process(
                self.access,
                Timeline(self.id, f"{self.id} {self.life}", now_ms),
                self.incidents,
                Baseline(),
                clock=partial(next, count(0.0, 0.001)),
                stopwatch=self._read_stopwatch,
                boot_clock=lambda: self.boot_ms / 1000,
                get_unsent=Unsent,
                on_report=lambda peer, report: self.on_report(peer, report),
                resend=self.resend,
                announce_script=lambda frames: None,
                poll_for_kills=lambda: None,
            )
            counters = Counters()  # The log's own counters measure real time.
            self.machine = Node(config, recovered, applier, process, counters, random, now_ms, wall_ms)
        self.writing = LogWriter(self.log, self.post_all, lambda: self.now_ms / 1000)
        self.reading = LogReader(self.log, self.post_all)
        self.writing.begin()

    @property
    def now_ms(self) -> float:
        """The time on this machine's monotonic clock."""
        raise NotImplementedError

    @property
    def boot_ms(self) -> float:
        """The time on the clock of its leases, which goes on while the machine is suspended."""
        raise NotImplementedError

    # Inputs

    def post(self, kind: ev.Kind, *arguments: Any) -> None:
        self.post_all([(kind, arguments)])

    def post_all(self, events: list[ev.Event]) -> None:
        self.events += events
        for kind, _ in events:
            if kind is ev.CHECKPOINT_MADE:
                self._intact_after_job = intact_restore_points(self.disk, self.directory)
            elif kind is ev.COMPACTED:
                self._check_retention()

    def _check_retention(self) -> None:
        """Retention must leave an intact restore point. Only corruption since the job just before it is excused."""
        excused, self._intact_after_job = self._intact_after_job, set()
        kept = checkpoint_seqs(self.disk, self.directory)
        if excused.isdisjoint(kept) and not intact_restore_points(self.disk, self.directory):
            raise Violation(f"retention at {self.id} has kept only corrupt checkpoints: {kept}")

    def post_from_client(self, kind: ev.Kind, number: int, *arguments: Any) -> None:
        """Post an event from a client connection, or hold it while the node has paused reading."""
        if number in self._held:
            self._held[number].append((kind, (number, *arguments)))
        else:
            self.post(kind, number, *arguments)

    # Outputs

    def send(self, connection: Any, data: bytes) -> None:
        """Send data to a peer."""
        raise NotImplementedError

    def reply(self, connection: Any, data: bytes) -> None:
        """Send data to a client."""
        raise NotImplementedError

    def disconnect(self, connection: Any) -> None:
        """Close a peer or client connection after flushing its output."""
        raise NotImplementedError

    def resend(self, heartbeats: dict[int, bytes]) -> None:
        """Send heartbeats in the middle of a long turn."""
        for link_id, data in heartbeats.items():
            if link_id in self.connections:
                self.send(self.connections[link_id], data)

    def perform_outputs(self, outputs: Outputs) -> None:
        """Perform the network operations in a turn's outputs."""
        for link_id, data in outputs.link_writes:
            if link_id in self.connections:
                self.send(self.connections[link_id], data)
        for session_id, data in outputs.client_writes:
            if session_id in self.clients:
                self.reply(self.clients[session_id], data)
        for session_id, is_reading in (outputs.client_reading or {}).items():
            if not is_reading:
                if session_id in self.clients:
                    self._held.setdefault(session_id, [])
            elif events := self._held.pop(session_id, []):
                self.post_all(events)
        active = {arguments[0] for kind, arguments in self.events if kind is ev.CLIENT_BYTES}
        ends = [session_id for session_id in outputs.client_idle_closes if session_id not in active]
        for session_id in (*outputs.client_aborts, *outputs.client_closes, *ends):
            if session_id in self.clients:
                self.disconnect(self.clients.pop(session_id))
                self.post(ev.CLIENT_GONE, session_id)
        for link_id in outputs.link_closes:
            if link_id in self.connections:
                self.disconnect(self.connections.pop(link_id))
                self.post(ev.LINK_CLOSED, link_id)
