"""The cluster for torture tests: real nodes with disk fault injection, connected through proxies."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

from tests.support.cluster.harness import HOST
from tests.support.faults.cluster import FaultyCluster
from tests.torture.links import Links


class ProxiedCluster(FaultyCluster):
    """`library` is the compiled shim.c. `links` controls the proxies, which are closed with the cluster."""

    def __init__(
        self,
        directory: Path,
        ids: Iterable[str],
        options: Mapping[str, object] | None,
        library: Path,
        seed: int = 1,
    ) -> None:
        super().__init__(directory, ids, options, library)
        self.links = Links(self.peer_ports, seed)

    def spec_of(self, id: str) -> str:
        """Return a node's --cluster value, in which the peer ports are those of its proxies."""
        peer_ports = {other: self.links.ports.get((id, other), self.peer_ports[other]) for other in self.ids}
        return ",".join(f"{other}={HOST}:{self.client_ports[other]}/{peer_ports[other]}" for other in self.ids)

    def command(self, id: str, **options: object) -> list[str]:
        return super().command(id, cluster=self.spec_of(id), **options)

    def close(self) -> None:
        super().close()
        self.links.close()


MakeProxied = Callable[..., ProxiedCluster]
