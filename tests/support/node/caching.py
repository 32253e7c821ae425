"""Virtual clusters with a declared cache."""

from kvnode.store.effects import unwrap
from tests.support.small_cluster import led_by

LIMIT = 100_000
OOM = "-OOM command not allowed when used memory > 'maxmemory'."


def with_cache(declaration="cache_keys c:*", limit=LIMIT, **settings):
    cluster = led_by("A", **settings)
    declare(cluster, f"{declaration} maxmemory {limit}")
    return cluster


def declare(cluster, words):
    assert cluster.client(cluster.leader).wait_for(f"CONFIG CLUSTERSET {words}") == b"OK"
    cluster.run(150)


def pipeline(client, requests):
    requests = list(requests)
    client.send(*requests).host.cluster.run_until(lambda: len(client.replies) == len(requests))
    return client.take()


def sets(prefix, count, size=1000, options=""):
    return [f"SET {prefix}{number:06} {'v' * size} {options}" for number in range(count)]


def fill(client, prefix="c:", count=300, size=1000, options=""):
    assert set(pipeline(client, sets(prefix, count, size, options))) == {b"OK"}


def evicted(cluster, at="A"):
    """Return the evicted keys in a member's log."""
    return [effect[1] for _, effect in map(unwrap, cluster.log(at)) if effect[0] == "EVICT"]


def memory(cluster):
    return cluster[cluster.leader].applier.keyspace.memory
