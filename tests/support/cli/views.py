"""Builds the tools' view of a cluster from INFO fields, or from the nodes of a small_cluster."""

from kvclient.advice import Problem
from kvclient.cluster.node_info import NodeInfo
from kvclient.cluster.view import Answer, ClusterView
from kvclient.requests import parse_info


def view_of(members):
    """Each member is a dict of INFO fields. It may also have the `id`, `address` and `problem` of `status --json`."""
    return ClusterView(
        [
            Answer(each.get("address", ""), NodeInfo.of(each), Problem(each.get("problem", "")), each.get("id", ""))
            for each in members
        ]
    )


def node_info(cluster, id):
    return NodeInfo.of(parse_info(cluster.client(id).ask("INFO raft security")))
