"""Finds the running cluster that a tool's options and variables name."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kvclient.nodes import NODES_VARIABLE
from kvnode.cli.common import cluster_option, config_option, warn
from kvnode.cli.connecting import Connect, connection_options
from kvnode.cli.node_addresses import node_option, nodes_in_environment, parse_addresses, refuse_node_and_cluster
from kvnode.config.config import load_members

if TYPE_CHECKING:
    from kvnode.admin.connector import Connector
    from kvnode.admin.live_cluster import LiveCluster


def cluster_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that `find_cluster` takes."""
    nodes = node_option("Use the cluster of this node. Without --cluster or --config, the default is KVCLIENT_NODES.")
    return cluster_option(config_option(nodes(connection_options(command))))


def find_cluster(
    connect: Connect, cluster: str | None, file: Path | None, nodes: Sequence[str], timeout: float, leaving: str = ""
) -> LiveCluster:
    from kvnode.admin.live_cluster import LiveCluster

    return LiveCluster(*find_addresses(connect, cluster, file, nodes), timeout, warn, leaving)


def find_addresses(
    connect: Connect, cluster: str | None, file: Path | None, nodes: Sequence[str]
) -> tuple[Connector, list[str]]:
    refuse_node_and_cluster(nodes, cluster)
    if seeds := nodes or nodes_in_environment(cluster, file):
        addresses = parse_addresses("--node" if nodes else NODES_VARIABLE, seeds)
        return connect(seeds), list(map(str, addresses))
    return connect(()), [each.client_address for each in load_members({"cluster": cluster}, os.environ, file, warn)]
