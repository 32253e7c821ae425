"""An operator who turns `lease_reads` on and off during the faults of a round, and sometimes transfers leadership."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from random import Random
from threading import Event

import redis

from tests.support.cluster.harness import Cluster

INTERVAL_S = 0.4
TIMEOUT_S = 0.5
ON, OFF = (("CONFIG", "CLUSTERSET", "lease_reads", value) for value in (1, 0))
REQUESTS = (*[ON] * 7, OFF, OFF, ("FAILOVER",))


@contextmanager
def switching_leases(cluster: Cluster, random: Random, counts: Counter[str]) -> Iterator[None]:
    """Send the requests to random nodes until the block ends. A fault may make any of them fail."""
    is_over = Event()

    def run() -> None:
        request: tuple[object, ...] = ON
        while True:
            id = random.choice(cluster.ids)
            with suppress(redis.RedisError), cluster.client(id, socket_timeout=TIMEOUT_S) as client:
                counts["asked while a lease was held"] += client.info("raft").get("lease_remaining_ms", 0) > 0
                client.execute_command(*request)
                counts[{ON: "turned on", OFF: "turned off"}.get(request, "transfers")] += 1
            if is_over.wait(random.uniform(0, 2 * INTERVAL_S)):
                return
            request = random.choice(REQUESTS)

    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(run)
        try:
            yield
        finally:
            is_over.set()
        running.result()
