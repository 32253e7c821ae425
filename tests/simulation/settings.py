"""An admin who changes cluster settings at random nodes, and finishes upgrades.

S34: A node that has served a read uses the last acknowledged value of a setting, or one whose outcome is unknown.
"""

from __future__ import annotations

from functools import partial

from kvnode import versions
from tests.simulation.checks import Checks
from tests.simulation.job_clients import TEMPORARY, SynchronousClient
from tests.simulation.world import Violation

LIMITS = {
    "checkpoint_min_bytes": (4096, 100_000),
    "drain_when_full": (0, 1),
    "retain_bytes": (0, 100_000),
    "tracking_table_max_keys": (0, 5),
}
"""These change what the nodes do, within the bounds that the other checks allow."""
MAXMEMORY_MIN = 1 << 40
"""No run reaches this. Each change adds a unique number to it, or to 0 in a run that fills the memory."""
CACHE_BYTES = 20_000
"""With a cache, the limit holds about half of its keys."""


class SettingsAdmin(SynchronousClient):
    expected_errors = (*TEMPORARY, "TRYAGAIN")

    def __init__(self, checks: Checks) -> None:
        options = checks.world.options
        # Each new limit renews the margin, which needs time to fill.
        super().__init__("settings admin", checks, options.safety_ms / (20 if options.fills_memory else 60))
        self._maxmemory_min = 0 if options.fills_memory else MAXMEMORY_MIN
        if options.evicts:
            self._maxmemory_min = CACHE_BYTES
        self._acknowledged = 0
        self._unknown: list[int] = []
        # If the nodes start with `cluster_protocol`, the checks of READONLY clients rely on it.
        self._limits = LIMITS if options.cluster_protocol else LIMITS | {"cluster_protocol": (0, 1, 1)}

    def start(self) -> None:
        self.rest()

    def _act(self) -> None:
        if self._host.node.applier.keyspace.version < versions.CLUSTER_CONFIG:
            self._ask("UPGRADE" if self.random.random() < 0.1 else "PING", self._move_on)
        elif self._host.node.applier.keyspace.version >= versions.LEASES and self.random.random() < 0.1:
            self._ask(f"CONFIG CLUSTERSET lease_reads {self.random.choice((0, 1, 1))}", self._on_leases_switched)
        elif self.random.random() < 0.6:
            self._ask("EXISTS settings", lambda _: self._ask("CONFIG GET maxmemory", self._check))
        else:
            name = self.random.choice(list(self._limits))
            value = self.random.choice((0, *[self._maxmemory_min + self.world.tick()] * 3))
            change = f"SET maxmemory {value} {name} {self.random.choice(self._limits[name])}"
            self._unknown.append(value)
            request = f"CONFIG CLUSTER{change if value else 'UNSET maxmemory ' + ' '.join(self._limits)}"
            self._ask(request, partial(self._on_changed, value))

    def _on_changed(self, value: int, reply: object) -> None:
        self._unknown.pop()
        self._acknowledged = value
        self.world.count("cluster settings changed")
        self._move_on()

    def _on_leases_switched(self, reply: object) -> None:
        self.world.count("leases turned on or off")
        self._move_on()

    def _check(self, reply: list[bytes]) -> None:
        if int(reply[1]) not in (self._acknowledged, *self._unknown) and self.world.rolled_back_at is None:
            raise Violation(f"S34 maxmemory is {reply[1]!r} instead of {self._acknowledged} [{self._host!r}]")
        self.world.count("cluster settings checked")
        self._move_on()

    def _move_on(self, reply: object = None) -> None:
        self._leave()
        self.rest()
