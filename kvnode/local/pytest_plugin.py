"""The fixtures `kvnode_cluster` and `kvnode_url`.

pytest loads this module wherever kvnode is installed, so it imports the rest only when a test uses a fixture.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from typing import Any

import pytest

import kvnode

LOG_LINES_SHOWN = 30


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "kvnode_cluster(**arguments): the fixture's arguments for kvnode.local_cluster")


@pytest.fixture
def kvnode_cluster(request: pytest.FixtureRequest) -> Iterator[kvnode.LocalCluster]:
    """A new three-node kvnode cluster, whose nodes the test can kill, pause and isolate."""
    arguments: dict[str, Any] = {}
    for marker in request.node.iter_markers("kvnode_cluster"):  # The closest marker comes first, and wins.
        if marker.args:
            raise ValueError("the marker kvnode_cluster takes only keyword arguments, such as nodes=5")
        arguments = {**marker.kwargs, **arguments}
    arguments.setdefault("partitions", True)
    with kvnode.local_cluster(**arguments) as cluster:
        yield cluster
        with suppress(kvnode.LocalClusterError):  # The test has closed the cluster.
            for id in cluster.urls:
                lines = cluster.server_log(id).splitlines()[-LOG_LINES_SHOWN:]
                request.node.add_report_section("teardown", f"kvnode {id} log", "\n".join(lines))


@pytest.fixture(scope="session")
def _kvnode_fresh_url() -> Iterator[Callable[[], str]]:
    from kvnode.local.shared_node import SharedNode

    with closing(SharedNode()) as node:
        yield node.fresh_url


@pytest.fixture
def kvnode_url(_kvnode_fresh_url: Callable[[], str]) -> str:
    """The URL of a single kvnode node that all tests share. It is reset before each test."""
    return _kvnode_fresh_url()
