"""Tests the job of a worker that pops again while another client's request is delayed."""

import pytest

from kvnode.node.queues.receipts import SCAN_MS
from tests.support.small_cluster import led_by

REQUEST_TIMEOUT_MS = 2_000


@pytest.mark.parametrize("node", "AB")
@pytest.mark.parametrize("gives_up", [False, True])
def test_job_is_repeated_only_if_the_delayed_request_fails(node, gives_up):
    cluster = led_by("A", request_timeout_ms=REQUEST_TIMEOUT_MS)
    worker, other = cluster.client(node), cluster.client(node)
    other.ask("RPUSH queue:q job")
    assert worker.ask("BLPOP queue:q 0") == [b"queue:q", b"job"]
    cluster.stop_disk(*"ABC")
    other.send("SET first 1")
    cluster.run(400)
    worker.send("BLPOP queue:empty 0")
    cluster.run(600)

    # Each request is answered in time, but together they outlast the request timeout.
    cluster.start_disk(*"ABC")
    cluster.settle()
    cluster.stop_disk(*"ABC")
    other.send("SET second 2")
    cluster.run(1_400)
    if gives_up:
        other.close()
        cluster.settle()
    cluster.start_disk(*"ABC")

    cluster.run_until(lambda: cluster["A"].applier.keyspace.lookup(b"kvnode:receipts") is None, 3 * SCAN_MS)
    assert cluster.client("A").wait_for("LLEN queue:q") == gives_up
