"""Libraries, large values, reads and checkpoints in a cluster that is half upgraded from release 0.4.0."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
import redis

from kvnode.log_events import CHECKPOINT_FETCHED
from tests.support.cli.running import output_of
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually
from tests.support.cluster.link_latency import start_behind
from tests.support.releases import release_environment
from tests.torture.links import Links

LIBRARY = "#!lua name=a\\b\nlocal server = redis server.register_function('f', function() return 1 end)"
LAST_BIT = 8 * 50 * 1024 * 1024 - 1


def leading(cluster, id):
    if cluster.wait_for_leader() != id:
        output_of("transfer-leader", id, "--cluster", cluster.spec)
    assert cluster.wait_for_leader() == id
    return cluster.client(id)


def test_either_release_serves_what_the_other_has_stored(make_cluster):
    cluster = make_cluster("AB")
    cluster.environments["A"] = release_environment("0.4.0")
    old = leading(started(cluster), "A")
    assert old.function_load(LIBRARY) == b"ab"
    dump = old.function_dump()

    new = leading(cluster, "B")
    assert new.fcall("f", 0) == 1
    assert new.function_flush()
    assert new.function_restore(dump)
    with pytest.raises(redis.ResponseError, match="needs cluster version 4"):
        new.function_load(LIBRARY.replace("local server = redis", ""), replace=True)
    assert new.setbit("bloom", LAST_BIT, 1) == 0
    assert new.copy("bloom", "copy")
    assert old.save()

    old = leading(cluster, "A")
    assert [old.fcall("f", 0), old.setbit("copy", LAST_BIT, 0), old.getbit("bloom", LAST_BIT)] == [1, 1, 1]
    cluster.stop("A")
    del cluster.environments["A"]
    cluster.start("A")
    assert leading(cluster, "A").fcall("f", 0) == 1


def test_concurrent_reads_are_current_on_a_slow_network_under_either_leader(make_cluster):
    """With four members, a follower's read needs a round of the leader."""
    cluster = make_cluster("ABCD")
    cluster.environments["A"] = cluster.environments["B"] = release_environment("0.4.0")

    def write_and_read(key):
        clients = [cluster.client(id) for id in cluster.ids]
        for step in range(16):
            value = clients[step // 4].incr(key)
            assert int(clients[(key + step) % 4].get(key)) == value

    with closing(Links(cluster.peer_ports)) as links, ThreadPoolExecutor(12) as pool:
        links.add_rule(links.all, delay_ms=10)
        start_behind(cluster, links)
        for leader in "AC":
            leading(cluster, leader)
            list(pool.map(write_and_read, range(12)))
        assert cluster.info("C")["read_rounds_overlapped"] > 0


@pytest.mark.parametrize("old", ["AB", "C"])
def test_either_release_fetches_a_checkpoint_from_the_other(make_cluster, old):
    cluster = make_cluster("ABC", {"retain_bytes": 0})
    for id in old:
        cluster.environments[id] = release_environment("0.4.0")
    client = leading(started(cluster), "A")
    cluster.stop("C")
    for key in "abc":
        assert client.set(key, bytes(range(251)) * 10_000)
        assert client.save()
    eventually(lambda: cluster.info("A", "persistence")["oldest_seq"] > 3, "the log is compacted")
    cluster.start("C")
    cluster.wait_for_log("C", CHECKPOINT_FETCHED)
    cluster.wait_until_equal()
