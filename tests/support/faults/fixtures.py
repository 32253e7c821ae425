"""Fixtures for clusters with disk fault injection.

A folder that uses `small_disks` must define the fixture `small_disk_timeouts`, which returns node options.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.cluster.fixtures import (
    CLUSTERS,
    started,
)
from tests.support.cluster.harness import Cluster
from tests.support.faults.cluster import FaultyCluster, build_shim
from tests.support.faults.small_disks import MountError, SmallDisks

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
def small_disks(
    tmp_path: Path, library: Path, small_disk_timeouts: dict[str, int], request: pytest.FixtureRequest
) -> Iterator[SmallDisks]:
    """Three new nodes with a leader, each on its own small disk. The parameter is the file system (default: tmpfs)."""
    kind = getattr(request, "param", "tmpfs")
    options = small_disk_timeouts | {"segment_bytes": 65536}
    try:
        cluster = SmallDisks(tmp_path / "cluster", "ABC", options, library, kind)
    except MountError as error:
        pytest.skip(f"small disks cannot be mounted here: {error}")
    request.node.stash[CLUSTERS] = [cluster]
    try:
        started(cluster)
        yield cluster
    finally:
        cluster.close()
        cluster.unmount()
