"""Waits until the nodes that `kvnode cluster` has started are ready.

The user may lack permission for INFO, so this cannot rely on a ClusterView.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar

from kvclient import KVError
from kvclient.requests import command
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.retrying import Retrier
from kvnode.admin.errors import Denied, NoAnswer, NotYet
from kvnode.admin.system import System
from kvnode.local.nodes import NodeProcess, not_ready

T = TypeVar("T")

POLL_SECONDS = 0.05
REPORT_INTERVAL_SECONDS = 5.0
PROBE_SECONDS = 10.0
"""A local node responds or refuses at once. The long timeout allows for slow DNS resolution."""


class ExitedError(Exception):
    """A node has exited before the cluster was ready."""

    def __init__(self, node: NodeProcess) -> None:
        super().__init__(node.id)
        self.node = node


def wait_until_ready(connector: Connector, nodes: Sequence[NodeProcess], data: Path, say: Callable[[str], None]) -> str:
    """Wait until all nodes respond and there is a leader, and return its id. It may run elsewhere.

    Raises ExitedError, or Denied if all are running and one does not accept the credentials.
    """
    return wait_and_report(connector.system, lambda: _leader_if_ready(connector, nodes, data), say)


def wait_and_report(system: System, attempt: Callable[[], T], say: Callable[[str], None]) -> T:
    """Repeat `attempt` for as long as it raises NotYet, because a large log may take any time to load."""
    retrier, started_s = Retrier(system, pause_s=POLL_SECONDS), system.now_s()
    while True:
        try:
            return retrier.repeat(attempt, REPORT_INTERVAL_SECONDS)
        except NotYet as reason:
            say(f"not ready after {system.now_s() - started_s:.0f} s: {reason}")


def _leader_if_ready(connector: Connector, nodes: Sequence[NodeProcess], data: Path) -> str:
    leader, reasons, denied = "", [], None
    for node in nodes:
        if not node.is_running():
            if node.was_removed() and not all(each.was_removed() for each in nodes):
                continue
            raise ExitedError(node)
        try:
            named = _named_leader(connector, node, data)
            if named == node.id or (named and all(each.id != named for each in nodes)):
                leader = named
        except NoAnswer as error:
            reasons.append(f"{node.id}: {error}")
        except Denied as error:
            denied = error
    if denied and not reasons:
        raise denied
    if reasons or not leader:
        raise NotYet(", ".join(reasons) or "there is no leader")
    return leader


def _named_leader(connector: Connector, node: NodeProcess, data: Path) -> str:
    """Raises NoAnswer until the node is ready, or Denied if it does not accept the credentials."""
    from kvnode.log.directory import LOCK

    address = node.member.client_address
    try:
        return node.info(connector, PROBE_SECONDS).leader
    except Denied:
        # Safety: Another process may have answered. A node locks its directory only after it has bound its ports.
        try:
            holder = (data / node.id / LOCK).read_bytes().strip()
        except OSError:
            holder = b""
        if holder != b"%d" % node.process.pid:
            raise NoAnswer(f"it is starting, or another process answers on {address}") from None
        try:  # Every user may send HELLO, even one who may not send INFO.
            return node.id if connector.execute(address, command("HELLO"), PROBE_SECONDS)[b"role"] == b"master" else ""
        except KVError as error:
            raise not_ready(error.text) from None
