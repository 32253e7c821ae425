"""Tests that real nodes use huge pages, as reported by the kernel."""

from __future__ import annotations

import pytest

from kvnode.runtime.tuning.huge_pages import PIECE, can_use_huge_pages
from tests.support.cluster.fixtures import MakeCluster
from tests.support.cluster.harness import Cluster, eventually, huge_bytes

pytestmark = pytest.mark.skipif(not can_use_huge_pages(), reason="needs Linux 6.1 or newer, with huge pages allowed")
KEYS = 50_000


def fill(cluster: Cluster, prefix: str) -> int:
    """Write keys, and return the total size of their values."""
    pipe = cluster.client(cluster.wait_for_leader()).pipeline(transaction=False)
    for number in range(KEYS):
        pipe.set(f"{prefix}{number}", f"{number:0100}")
    pipe.execute()
    return KEYS * 100


@pytest.mark.timing
def test_heap_moves_to_huge_pages_as_it_grows(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    cluster.start("A", "B")
    cluster.start("C", huge_pages=0)
    for id in "AB":
        eventually(lambda id=id: huge_bytes(cluster.pid(id)), f"{id} is in huge pages")
    for prefix in ("first", "second"):
        before = {id: huge_bytes(cluster.pid(id)) for id in "AB"}
        size = fill(cluster, prefix)
        for id, held in before.items():
            wanted = held + size
            eventually(lambda id=id, n=wanted: huge_bytes(cluster.pid(id)) >= n, f"{id} has these keys there, too")
    assert huge_bytes(cluster.pid("C")) < PIECE, "huge pages are disabled on C"
    cluster.wait_until_equal()
    assert cluster.client("A").get("first49999") == f"{49_999:0100}".encode()
    for id in cluster.ids:
        assert cluster.stop(id) == 0
