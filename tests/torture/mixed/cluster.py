"""The cluster of a mixed run: it uses TLS, grows from one founder, and nobody updates its nodes' settings."""

from __future__ import annotations

import shutil
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import redis

from tests.support.certificates import Authority
from tests.support.faults.cluster import FaultyCluster
from tests.torture.links import Links

MACHINES = "ABCDEFGHIJKL"
FOUNDER = MACHINES[0]


class ChangingCluster(FaultyCluster):
    """The log has one address for each member, so all nodes dial a member at the same proxy port."""

    def __init__(self, directory: Path, options: Mapping[str, object], library: Path, seed: int) -> None:
        super().__init__(directory, MACHINES, options, library)
        authority = Authority(directory / "certificates")
        self.with_tls(authority)
        self.tls = ssl.create_default_context(cafile=authority.ca_file)
        self.links = Links(self.peer_ports, seed, is_framed=False, is_named=False)
        self.founding_disk = directory / f"{FOUNDER} alone"
        """A copy of the founder's data directory from before the cluster grew."""
        self.ids = (FOUNDER,)
        self._unused = iter(MACHINES[1:])
        self._cluster_id = ""
        self.own_options[FOUNDER] |= self.current_settings(FOUNDER)

    def member_spec(self, id: str) -> str:
        return f"{id}={self.host}:{self.client_ports[id]}/{self.links.ports['', id]}"

    def current_settings(self, id: str) -> dict[str, object]:
        """Return the settings that `kvnode member` would write for a node now."""
        own = super().member_spec(id)
        members = ",".join(own if other == id else self.member_spec(other) for other in self.ids)
        return {"cluster": members} | ({"join": self._cluster_id} if self._cluster_id else {})

    def add_machine(self) -> str:
        """Append an unused ID to `ids`, and fix the settings for all its starts."""
        id = next(self._unused)
        self.ids += (id,)
        self.own_options[id] |= self.current_settings(id)
        return id

    def grow(self, size: int) -> None:
        """Found the cluster and add members. The founder has `join` only until its next restart."""
        self.start(FOUNDER)
        self._cluster_id = self.info(self.wait_for_leader())["cluster_id"]
        self.stop(FOUNDER)
        shutil.copytree(self.data(FOUNDER), self.founding_disk)
        self.start(FOUNDER, join=self._cluster_id)
        self.wait_for_leader()
        while len(self.ids) < size:
            self.start(id := self.add_machine())
            self.change_members("ADD", self.member_spec(id))
            self.wait_for_voters()

    def launch(self, *ids: str, **options: object) -> None:
        super().launch(*ids, **options)
        self.links.processes({id: self.pid(id) for id in self.running})

    def client(self, id: str, **options: Any) -> redis.Redis:
        return super().client(id, **self.credentials | options)

    def close(self) -> None:
        super().close()
        self.links.close()
