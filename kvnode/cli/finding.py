"""Finds the running cluster that a tool's options and variables name."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from kvclient.nodes import NODES_VARIABLE, SINGLE_NODE_ADVICE, SINGLE_NODE_DATA
from kvclient.tls import CA_VARIABLE
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.live_cluster import LiveCluster
from kvnode.admin.cluster.overview import Overview, take_overview, wait_until_ready
from kvnode.admin.cluster.survey import Seed
from kvnode.cli.common import cluster_option, config_option, warn
from kvnode.cli.connecting import Connect, connection_options
from kvnode.cli.node_addresses import node_option, nodes_in_environment, parse_addresses, refuse_node_and_cluster
from kvnode.config.config import has_member_list, load_members

members_option = node_option(
    "Discover the members through this node. If repeated, query only the given nodes. Without --cluster or --config, "
    "the members are discovered through KVCLIENT_NODES if it is set."
)
"""The --node of the commands that call `find_overview`."""


def cluster_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that `find_cluster` takes."""
    nodes = node_option("Use the cluster of this node. Without --cluster or --config, the default is KVCLIENT_NODES.")
    return cluster_option(config_option(nodes(connection_options(command))))


def sourced_root() -> Path | None:
    """Return the directory of `kvnode init` whose env.sh this shell has sourced."""
    if not (ca_file := os.environ.get(CA_VARIABLE)):
        return None
    from kvnode.admin.installation.layout import find_root

    return find_root(None, ca_file)


def find_cluster(
    connect: Connect, cluster: str | None, file: Path | None, nodes: Sequence[str], timeout: float, leaving: str = ""
) -> LiveCluster:
    return LiveCluster(*find_addresses(connect, cluster, file, nodes), timeout, warn, leaving)


def find_addresses(
    connect: Connect, cluster: str | None, file: Path | None, nodes: Sequence[str]
) -> tuple[Connector, list[str]]:
    connector, seeds = _find_seeds(connect, cluster, file, nodes)
    return connector, [seed.address for seed in seeds]


def find_overview(
    connect: Connect,
    cluster: str | None,
    file: Path | None,
    nodes: Sequence[str],
    timeout: float,
    wait_s: float = 0,
    leader_timeout: float = 0,
) -> tuple[Connector, Overview]:
    """If a silent member may be the leader, the members are asked again with the longer `leader_timeout`."""
    connector, seeds = _find_seeds(connect, cluster, file, nodes)
    look = partial(take_overview, connector, seeds, warn=warn, is_selection=bool(nodes))
    overview = wait_until_ready(connector, partial(look, timeout), wait_s)
    if leader_timeout and overview.leader is None and any(each.is_silent for each in overview.view.answers):
        overview = look(leader_timeout)
    return connector, overview


def _find_seeds(
    connect: Connect, cluster: str | None, file: Path | None, nodes: Sequence[str]
) -> tuple[Connector, list[Seed]]:
    refuse_node_and_cluster(nodes, cluster)
    if texts := nodes or nodes_in_environment(cluster, file):
        addresses = parse_addresses("--node" if nodes else NODES_VARIABLE, texts)
        return connect(texts), [Seed(str(address)) for address in addresses]
    connector, members = connect(()), load_members({"cluster": cluster}, os.environ, file, warn)
    if not has_member_list({"cluster": cluster}, os.environ, file):
        _mention_single_node()
    return connector, [Seed(member.client_address, member.id) for member in members]


def _mention_single_node() -> None:
    """Safety: The tool does not switch to that node, because a script may mean the local cluster while that is down."""
    if os.path.isdir(SINGLE_NODE_DATA):  # noqa: PTH112 - It never raises.
        from kvnode.admin.directory_info import find_holder
        from kvnode.log.directory import LOCK

        if find_holder(SINGLE_NODE_DATA / LOCK):
            warn(f"this command uses the ports 3000 to 3002. {SINGLE_NODE_ADVICE}")
