"""S36: hash fields expire as the model in tests/checker/field_model.py says, and the leader deletes them unasked."""

from __future__ import annotations

from itertools import islice
from math import inf
from typing import Any

from kvnode.log.record import Record
from tests.checker.field_log import UNBOUNDED_MS, FieldFault, FieldLog
from tests.checker.field_model import PREFIX, live
from tests.checker.field_workload import FieldWorkload, Steps
from tests.simulation.checks import Checks
from tests.simulation.client_connection import ClientConnection
from tests.simulation.clients import pick_node
from tests.simulation.machine import EPOCH_MS
from tests.simulation.time_checks import ERROR_MS_MAX
from tests.simulation.world import Violation
from tests.support.key_space import committed_content

PATIENCE_MS = 1500.0
DELETION_MS_MAX = 5000.0


class FieldClient:
    """Runs the workload's connections at random nodes while there are faults, at any cluster version."""

    def __init__(self, number: int, checks: Checks, workload: FieldWorkload) -> None:
        self.id = f"fields{number}"
        self.world, self.checks, self.workload = checks.world, checks, workload
        self.random = self.world.random(self.id)
        self._connection: ClientConnection | None = None
        self._steps: Steps
        self._replies: Any = None
        self._due = 0

    def connect(self) -> None:
        if not self.world.is_faulty:
            return
        if (host := pick_node(self.checks.hosts, self.random)) is None:
            self.world.after(100, self.connect)
            return
        self._connection = ClientConnection(self, host)
        self._steps, self._replies = self.workload.connection(self.random), None
        self._step(self._connection)

    def _step(self, connection: ClientConnection) -> None:
        try:
            pipeline = self._steps.send(self._replies)
        except StopIteration:
            self._leave(self._replies)
            return
        self._replies, self._due = [], len(pipeline)
        self.world.after(self.random.expovariate(300 / self.world.options.safety_ms), self._send, connection, pipeline)

    def _send(self, connection: ClientConnection, pipeline: list[list[bytes]]) -> None:
        if connection is self._connection:
            if self.world.is_faulty:
                connection.send(*pipeline)
            self.world.after(PATIENCE_MS, self._leave, self._replies)

    def on_data(self, connection: ClientConnection, data: bytes) -> None:
        self._replies += islice(connection.replies(data), self._due - len(self._replies))
        if len(self._replies) == self._due:
            self._step(connection)

    def _leave(self, replies: Any) -> None:
        """Disconnect, unless the client has moved on to another pipeline."""
        if self._connection is not None and replies is self._replies:
            self._connection.close()
            self.on_closed(self._connection)

    def on_closed(self, connection: ClientConnection) -> None:
        self._connection = None
        self.world.after(20, self.connect)


class Fields:
    def __init__(self, checks: Checks) -> None:
        world = self.world = checks.world
        self.hosts = checks.hosts
        self.workload = FieldWorkload(world.tick, lambda: EPOCH_MS + world.now_ms, endless_chance=0.15)
        self.clients = [FieldClient(number, checks, self.workload) for number in range(world.options.field_clients)]

    def start(self) -> None:
        for client in self.clients:
            client.connect()

    def check(self, records: list[Record]) -> None:
        """The cluster has converged."""
        world = self.world
        setback_ms = UNBOUNDED_MS if world.were_clocks_ahead else int(ERROR_MS_MAX) if world.options.clock_drift else 0
        log = FieldLog(self.workload.calls, world.rolled_back_at or -inf, setback_ms)
        try:
            log.check((record.time_ms, entry) for record in records for entry in record.entries)
        except FieldFault as fault:
            raise Violation(f"S36 {fault}") from None
        for name, count in log.counts.items():
            self.world.count(f"field {name}", count)
        for host in self.hosts:
            if (found := _hashes(host)) != log.states[-1]:
                raise Violation(f"S36 {host.id} has {found}, but the log gives {log.states[-1]}")

    def await_deletions(self) -> None:
        """No client touches the hashes any more."""
        host, world = self.hosts[0], self.world
        world.run_until(world.now_ms + DELETION_MS_MAX, lambda: host.node is not None)  # It may be restarting.
        now_ms = min(host.node.applier.keyspace.now_ms, EPOCH_MS + world.now_ms)

        def are_deleted() -> bool:
            return host.node is not None and (found := _hashes(host)) == live(found, now_ms)

        world.run_until(world.now_ms + DELETION_MS_MAX, are_deleted)
        if not are_deleted():
            raise Violation(f"S36 fields that expired by {now_ms} remain: {_hashes(host)}")


def _hashes(host: Any) -> Any:
    found = {}
    for name, (value, expires_ms) in committed_content(host.node.applier.evaluation).items():
        if (key := name if isinstance(name, tuple) else (0, name))[1].startswith(PREFIX):
            found[key] = {field: each if isinstance(each, tuple) else (each, 0) for field, each in value.items()}
            found[key] |= {None: (b"", expires_ms)} if expires_ms else {}
    return found
