"""Provides the fixtures for real clusters."""

from tests.support.cluster.fixtures import (
    _reused_cluster,
    cluster,
    clusters,
    follower,
    is_timed,
    leader,
    make_cluster,
    node,
    pytest_runtest_makereport,
    shared,
    single,
)
from tests.support.cluster.s3_server import s3

__all__ = [
    "_reused_cluster",
    "cluster",
    "clusters",
    "follower",
    "is_timed",
    "leader",
    "make_cluster",
    "node",
    "pytest_runtest_makereport",
    "s3",
    "shared",
    "single",
]
