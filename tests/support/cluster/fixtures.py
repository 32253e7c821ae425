"""Fixtures for real clusters. When a test fails, its report includes the nodes' server logs."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster.harness import Cluster

MakeCluster = Callable[..., Cluster]
CLUSTERS = pytest.StashKey[list[Cluster]]()
HAS_FAILED = pytest.StashKey[bool]()


@pytest.fixture
def clusters(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[list[Cluster]]:
    """Clusters in this list are closed after the test. If the test fails, their server logs are shown.

    The dependency on `tmp_path` makes pytest delete that directory only after the nodes have stopped.
    """
    found: list[Cluster] = []
    request.node.stash[CLUSTERS] = found
    yield found
    for cluster in found:
        cluster.close()


@pytest.fixture
def make_cluster(tmp_path: Path, clusters: list[Cluster]) -> MakeCluster:
    """`make_cluster(ids, options)` returns a cluster that is not started yet. It is closed after the test."""

    def make(ids: str = "ABC", options: dict[str, object] | None = None) -> Cluster:
        cluster = Cluster(tmp_path / f"cluster{len(clusters)}", ids, options)
        clusters.append(cluster)
        return cluster

    return make


class ReusedCluster:
    """Shares one cluster between consecutive tests.

    Nodes that a test has stopped, killed, wiped or modified are restarted before the next test. The cluster is
    discarded if a test fails or the log grows too large.
    """

    def __init__(self, make: Callable[[], Cluster], log_bytes_max: int = 32 * 1024 * 1024) -> None:
        """`log_bytes_max` keeps restarts fast, because a node replays its log at each start."""
        self._make = make
        self._log_bytes_max = log_bytes_max
        self._cluster: Cluster | None = None

    @contextmanager
    def borrow(self, request: pytest.FixtureRequest) -> Iterator[Cluster]:
        """Yield the cluster with all nodes running, an elected leader, and no keys or functions."""
        cluster, self._cluster = self._cluster or self._make(), None
        request.node.stash[CLUSTERS] = [cluster]
        try:
            cluster.recover()
            started(cluster)
            client = cluster.client(cluster.wait_for_leader())
            client.flushall()
            if client.info("memory").get("number_of_libraries"):
                client.function_flush()
            ids = tuple(cluster.ids)
            yield cluster
            assert tuple(cluster.ids) == ids, "a test that changes the members needs `make_cluster`"
            if not request.node.stash.get(HAS_FAILED, False) and cluster.log_bytes < self._log_bytes_max:
                self._cluster = cluster
        finally:
            if self._cluster is None:
                cluster.close()
        if self._cluster is None and not request.node.stash.get(HAS_FAILED, False):
            shutil.rmtree(cluster.directory, ignore_errors=True)

    def close(self) -> None:
        if self._cluster is not None:
            self._cluster.close()


@pytest.fixture(scope="session")
def _reused_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ReusedCluster]:
    reused = ReusedCluster(lambda: Cluster(tmp_path_factory.mktemp("reused") / "cluster"))
    yield reused
    reused.close()


@pytest.fixture
def cluster(_reused_cluster: ReusedCluster, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A reused three-node cluster with a leader. The test may inject any fault from which the nodes can recover."""
    with _reused_cluster.borrow(request) as cluster:
        yield cluster


@pytest.fixture
def shared(_reused_cluster: ReusedCluster, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Like `cluster`, for a test that injects no faults. The test fails if a node exits or restarts."""
    with _reused_cluster.borrow(request) as cluster:
        pids = {id: cluster.pid(id) for id in cluster.ids}
        yield cluster
        assert cluster.running == list(cluster.ids), "a node has exited"
        assert {id: cluster.pid(id) for id in cluster.ids} == pids


@pytest.fixture
def leader(shared: Cluster) -> str:
    return shared.wait_for_leader()


@pytest.fixture
def follower(shared: Cluster) -> str:
    return shared.followers()[0]


@pytest.fixture(params=["leader", "follower"])
def node(request: pytest.FixtureRequest, shared: Cluster) -> str:
    """Runs a test twice: with the leader of `shared`, and with a follower."""
    return shared.wait_for_leader() if request.param == "leader" else shared.followers()[0]


@pytest.fixture
def single(make_cluster: MakeCluster) -> Cluster:
    """A new, running cluster whose only node is A."""
    return started(make_cluster("A"))


@pytest.fixture(params=[pytest.param(False, id="untimed"), pytest.param(True, id="timed", marks=pytest.mark.timing)])
def is_timed(request: pytest.FixtureRequest) -> bool:
    """Runs a test twice: in its own suite, and in `timing`. Only the second run may assert a time or a rate.

    `make test-all` omits the first run, so the second must cover the same scenario.
    """
    return bool(request.param)


def started(cluster: Cluster) -> Cluster:
    cluster.start()
    cluster.wait_until_all_vote()
    cluster.wait_for_leader()
    return cluster


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, None]:
    outcome = yield
    report = outcome.get_result()
    if report.failed:
        item.stash[HAS_FAILED] = True
        for cluster in item.stash.get(CLUSTERS, []):
            report.sections += [(f"node {id} of {cluster.directory}", text) for id, text in cluster.logs().items()]
            report.sections += [(f"INFO raft of {id}", str(cluster.maybe_info(id))) for id in cluster.running]
