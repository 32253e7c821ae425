"""Derives the warnings of `kvnode status` and the live page from the members' replies. It performs no I/O."""

from kvclient.advice import Problem
from kvclient.cluster.node_info import NodeInfo
from kvclient.cluster.view import Answer, ClusterView
from kvclient.requests import parse_info

__all__ = ["Answer", "ClusterView", "NodeInfo", "Problem", "parse_info"]
"""The live page builds its view with these, because the runtime may not import kvclient."""
