"""Tests that HyperLogLog counters and geo keys keep working when they move between Redis and a cluster."""

from tests.support.cluster.migration import kvclient, nodes, raw, redis_server


def use(client, day):
    """Add to each key, and return what an application would read."""
    do = client.execute_command
    counts = {"sparse": 100, "growing": 1_000, "dense": 5_000}
    for key, count in counts.items():
        do("PFADD", key, *(f"{key} {day} {number}" for number in range(count)))
    do("PFMERGE", "all", *counts)
    do("GEOADD", "places", 13.4 + day, 52.5, day)
    found = do("GEOSEARCH", "places", "FROMMEMBER", 0, "BYRADIUS", 500, "km", "WITHDIST", "WITHCOORD")
    return found, [(do("PFCOUNT", key), do("GETRANGE", key, 16, -1)) for key in (*counts, "all")]


def test_keys_that_moved_in_and_out_equal_those_that_stayed_in_redis(cluster, tmp_path):
    follower = cluster.followers()[0]
    with redis_server(tmp_path) as old, redis_server(tmp_path) as new:
        use(old.client(), 0)
        assert kvclient("import", old.url, "--verify", *nodes(cluster, follower))[0] == 0
        assert use(raw(*cluster.address(follower)), 1) == use(old.client(), 1)
        assert kvclient("export", new.url, *nodes(cluster, follower))[0] == 0
        assert use(new.client(), 2) == use(old.client(), 2)
