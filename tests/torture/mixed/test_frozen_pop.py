"""A case that a mixed run cannot show, because any other client's timeout keeps a node from confirming its pops."""

from __future__ import annotations

import signal
import time
from contextlib import closing
from pathlib import Path

from kvnode.store.commands.receipts import RECEIPTS
from tests.support.cluster.harness import HANG_S, eventually
from tests.torture import links
from tests.torture.mixed.cluster import ChangingCluster
from tests.torture.mixed.connection import Connection

SOCKET_TIMEOUT_S = 2.0


def test_job_returns_if_the_only_worker_leaves_a_node_that_froze_during_its_pop(tmp_path: Path, library: Path) -> None:
    with closing(ChangingCluster(tmp_path, {}, library, 1)) as cluster:
        cluster.grow(3)
        leader, follower = cluster.client(cluster.wait_for_leader()), cluster.followers()[0]
        leader.rpush("queue:jobs", "job")
        cluster.wait_until_equal()
        with closing(Connection(cluster, follower, HANG_S)) as worker:
            worker.ask("PING")
            cluster.links.add_rule(links.towards(cluster.ids, follower), held=True)
            worker.send("BRPOP", "queue:jobs", 1)
            eventually(lambda: leader.exists(RECEIPTS), "the pop is committed")
            cluster.send_signal(follower, signal.SIGSTOP)
            cluster.links.heal()  # The outcome reaches the frozen node before the worker's disconnect.
            time.sleep(SOCKET_TIMEOUT_S)
        cluster.send_signal(follower, signal.SIGCONT)
        eventually(lambda: not leader.exists(RECEIPTS), "the receipt is gone")
        assert leader.lrange("queue:jobs", 0, -1) == [b"job"]
