"""The --node option. Every tool that talks to a running node has it, and accepts the same addresses as `kvclient`."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from pathlib import Path

import click
from click.decorators import FC

from kvclient.nodes import CLUSTER_VARIABLE, address_variables, parse_nodes
from kvnode.admin.errors import Refusal
from kvnode.config.config import config_file, parse_address
from kvnode.config.members import Address

FORMS = "ADDRESS is HOST:PORT, HOST (port 3000), :PORT (localhost), or a redis:// or rediss:// URL."


def node_option(summary: str, *aliases: str, required: bool = False) -> Callable[[FC], FC]:
    """Add --node to a command, which gets the argument `nodes`."""
    text = f"{summary} {FORMS}"
    return click.option("--node", *aliases, "nodes", metavar="ADDRESS", multiple=True, required=required, help=text)


def parse_addresses(source: str, texts: Sequence[str]) -> list[Address]:
    """Parse the values of an option or variable. Raises Refusal, which never quotes a password."""
    try:
        nodes = parse_nodes(texts)
    except ValueError as error:
        raise Refusal(f"{source}: {error}") from None
    addresses = []
    for node in nodes:
        try:
            addresses.append(parse_address(str(node)))
        except ValueError as error:
            raise Refusal(f"{source}: {str(node)!r} {error}") from None
    return addresses


def refuse_node_and_cluster(nodes: Sequence[str], cluster: str | None) -> None:
    if nodes and cluster:
        raise Refusal("--node and --cluster are mutually exclusive")


def nodes_in_environment(cluster: str | None, file: Path | None) -> list[str]:
    """Return KVCLIENT_NODES in a list, unless it is unset or an option or a node's variable names the members."""
    variables = address_variables(os.environ)
    is_named = cluster is not None or config_file(os.environ, file) or CLUSTER_VARIABLE in variables
    return [] if is_named else list(variables.values())
