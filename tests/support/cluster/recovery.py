"""Checks what the nodes hold after a crash or a catch-up."""

from __future__ import annotations

from tests.support.cluster.harness import Cluster
from tests.support.cluster.load import WriteOutcomes


def check_everywhere(cluster: Cluster, outcomes: WriteOutcomes) -> None:
    """Check that all nodes converge, and that a local read on each one finds every acknowledged write."""
    cluster.wait_until_equal()
    for id in cluster.running:
        client = cluster.client(id)
        client.readonly()
        outcomes.check(client)


def recovered_seq(log: str) -> int:
    """Return the last seq that a node replayed at startup, according to its server log."""
    line = next(line for line in log.splitlines() if "log read" in line)
    return int(next(word for word in line.split() if word.startswith("last_seq=")).removeprefix("last_seq="))
