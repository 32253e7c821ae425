"""Runs etcd with default settings. The load generator sends gRPC requests to the leader (see load/etcd.c).

Clients share connections, as is usual with gRPC. This makes etcd 15% faster than one connection per client.
"""

from __future__ import annotations

import json
import signal
import urllib.error
import urllib.request
from dataclasses import replace
from pathlib import Path
from typing import Any

from benchmarks.load import Load, Running
from benchmarks.systems.processes import HOST, Servers, free_ports

CLIENTS_PER_CONNECTION = 5


class Etcd(Servers):
    """A three-member etcd cluster."""

    label = "etcd"
    write = "put"

    def __init__(self, home: Path, tools: Path) -> None:
        super().__init__(home, tools)
        ports = free_ports(6)
        self.ports = dict(zip(self.names, ports, strict=False))
        self.peer_ports = dict(zip(self.names, ports[3:], strict=True))

    def command(self, name: str) -> list[str]:
        client, peer = (f"http://{HOST}:{ports[name]}" for ports in (self.ports, self.peer_ports))
        members = ",".join(f"{other}=http://{self.dialed_host}:{port}" for other, port in self.peer_ports.items())
        command = ["etcd", "--name", name, "--data-dir", str(self.home / name), "--log-level", "error"]
        command += ["--logger", "zap", "--initial-cluster", members, "--initial-cluster-state", "new"]
        command += ["--listen-client-urls", client, "--advertise-client-urls", client]
        advertised = peer.replace(HOST, self.dialed_host)
        return [*command, "--listen-peer-urls", peer, "--initial-advertise-peer-urls", advertised]

    def start(self) -> None:
        for name in self.names:
            self.launch(name)
        self.leader()

    def stop(self) -> None:
        """After SIGTERM, the leader would spend seconds on a handover to members that are also stopping."""
        self.end(*self.processes, number=signal.SIGKILL)

    def leader(self) -> str:
        found: list[str] = []

        def is_found() -> bool:
            statuses = {name: self._status(name) for name in self.names}
            found[:] = [
                name
                for name, status in statuses.items()
                if status and status["header"]["member_id"] == status.get("leader")
            ]
            return bool(found) and all(statuses.values())

        self.wait_for("a leader", is_found)
        return found[0]

    def begin(self, load: Load, *names: str) -> Running:
        shared = min(load.clients, CLIENTS_PER_CONNECTION)
        return super().begin(replace(load, clients=load.clients // shared, pipeline=load.pipeline * shared), *names)

    def _status(self, name: str) -> dict[str, Any]:
        url = f"http://{HOST}:{self.ports[name]}/v3/maintenance/status"
        try:
            with urllib.request.urlopen(urllib.request.Request(url, b"{}"), timeout=5) as answer:
                status: dict[str, Any] = json.load(answer)
                return status
        except (urllib.error.URLError, OSError, ValueError):
            return {}
