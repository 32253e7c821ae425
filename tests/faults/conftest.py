"""Fixtures for clusters with disk fault injection."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.faults.disks import FaultyCluster, build_shim
from tests.faults.small_disks import MountError, SmallDisks
from tests.support.cluster.fixtures import (
    CLUSTERS,
    ReusedCluster,
    clusters,
    is_timed,
    pytest_runtest_makereport,
    started,
)
from tests.support.cluster.harness import Cluster

__all__ = ["clusters", "is_timed", "pytest_runtest_makereport"]

MakeFaulty = Callable[..., FaultyCluster]


@pytest.fixture(scope="session")
def library(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The path of the compiled shim.c."""
    try:
        return build_shim(tmp_path_factory.mktemp("shim"))
    except FileNotFoundError as error:
        pytest.skip(str(error))


@pytest.fixture
def make_faulty(tmp_path: Path, library: Path, clusters: list[Cluster]) -> MakeFaulty:
    """`make_faulty(ids, **options)` creates a cluster without starting it. The cluster is closed after the test."""

    def make(ids: str = "ABC", **options: object) -> FaultyCluster:
        cluster = FaultyCluster(tmp_path / f"cluster{len(clusters)}", ids, options, library)
        clusters.append(cluster)
        return cluster

    return make


@pytest.fixture
def small_disk_timeouts() -> dict[str, int]:
    """Requests to full nodes often wait until they time out."""
    return {"request_timeout_ms": 4000}


@pytest.fixture
def small_disks(
    tmp_path: Path, library: Path, small_disk_timeouts: dict[str, int], request: pytest.FixtureRequest
) -> Iterator[SmallDisks]:
    """Three new nodes with a leader, each on its own small disk. The parameter is the file system (default: tmpfs)."""
    kind = getattr(request, "param", "tmpfs")
    options = small_disk_timeouts | {"segment_bytes": 65536}
    try:
        cluster = SmallDisks(tmp_path / "cluster", "ABC", options, library, kind)
    except MountError as error:
        pytest.skip(f"small disks can not be mounted here: {error}")
    request.node.stash[CLUSTERS] = [cluster]
    try:
        started(cluster)
        yield cluster
    finally:
        cluster.close()
        cluster.unmount()


@pytest.fixture(scope="session")
def _reused_cluster(tmp_path_factory: pytest.TempPathFactory, library: Path) -> Iterator[ReusedCluster]:
    def make() -> FaultyCluster:
        directory = tmp_path_factory.mktemp("reused") / "cluster"
        return FaultyCluster(directory, "ABC", {"segment_bytes": 16384}, library)

    reused = ReusedCluster(make, log_bytes_max=2 * 1024 * 1024)
    yield reused
    reused.close()


@pytest.fixture
def cluster(_reused_cluster: ReusedCluster, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Three nodes with a leader, shared between tests. Their segments are small, so they roll over often."""
    with _reused_cluster.borrow(request) as cluster:
        yield cluster


@pytest.fixture
def cluster_of_five(make_faulty: MakeFaulty) -> FaultyCluster:
    cluster = make_faulty("ABCDE", segment_bytes=16384)
    started(cluster)
    return cluster
