"""A single node that a tool starts for its own work, with a password that the tool has chosen."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path

from kvclient.credentials import Credentials
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.errors import Denied, Failure, NoAnswer, NotYet
from kvnode.config.config import ENVIRONMENT_PREFIX
from kvnode.local.nodes import LOG_LINES_SHOWN, NodeProcess
from kvnode.local.readiness import PROBE_SECONDS


@dataclass(frozen=True, slots=True)
class PrivateNode:
    """The process of such a node. Messages call it `name`, and `no_room` is the error if its disk is full."""

    node: NodeProcess
    password: str
    log: Path
    name: str
    no_room: str

    def check_ready(self) -> None:
        """Raise NotYet until the node accepts writes, or Failure if it never will."""
        if not self.node.is_running():
            raise self.failure()
        try:
            info = self.node.info(Connector(Credentials(password=self.password.encode())), PROBE_SECONDS)
        except (NoAnswer, Denied) as error:  # If another server has taken the port, the node is about to exit.
            raise NotYet(str(error)) from None
        if "disk full" in (info.state or ""):
            raise Failure(self.no_room)
        if not (info.serving and info.applied_seq):
            raise NotYet("the node has loaded its data, and is starting")

    def failure(self) -> Failure:
        """Describe why the node has exited."""
        lines = self.log.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:] if self.log.exists() else []
        return Failure("\n  ".join([f"{self.name} {self.node.exit_status()}", *lines]))


def without_production(environment: Mapping[str, str], kept: Collection[str] = ()) -> dict[str, str]:
    """Safety: The variables of kvnode and kvclient hold production's addresses, directories and credentials."""
    return {
        name: value
        for name, value in environment.items()
        if name in kept or not name.startswith((ENVIRONMENT_PREFIX, "KVCLIENT_"))
    }
