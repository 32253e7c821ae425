"""Finds the running cluster that a tool's options and variables name."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from kvclient.nodes import NODES_VARIABLE
from kvnode.cli.common import warn
from kvnode.cli.connecting import Connect
from kvnode.cli.node_addresses import nodes_in_environment, parse_addresses, refuse_node_and_cluster
from kvnode.config.config import load_members

if TYPE_CHECKING:
    from kvnode.admin.live_cluster import LiveCluster


def find_cluster(
    connect: Connect, cluster: str | None, file: Path | None, nodes: Sequence[str], timeout: float, leaving: str = ""
) -> LiveCluster:
    from kvnode.admin.live_cluster import LiveCluster

    refuse_node_and_cluster(nodes, cluster)
    if seeds := nodes or nodes_in_environment(cluster, file):
        addresses = parse_addresses("--node" if nodes else NODES_VARIABLE, seeds)
        return LiveCluster(connect(seeds), list(map(str, addresses)), timeout, warn, leaving)
    return LiveCluster(connect(()), load_members({"cluster": cluster}, os.environ, file, warn), timeout, warn, leaving)
