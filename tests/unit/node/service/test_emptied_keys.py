"""Clients cannot tell whether the log records why a key was deleted."""

import pytest

from kvnode.store.verbs import deletes_key, effects_in
from tests.support.node.caching import pipeline
from tests.support.node.clients import check_converged
from tests.support.small_cluster import led_by


def observed(version, request):
    """Return the logged deletions, and what a follower's watcher, subscriber, cache and feed reader see."""
    cluster = led_by("A", cluster_version_max=version)
    watcher, subscriber, cache = (cluster.client("B") for _ in range(3))
    pipeline(watcher, ["CONFIG SET notify-keyspace-events KEA", "ZADD k 1 a 2 b", "WATCH k"])
    pipeline(cache, ["HELLO 3", "CLIENT TRACKING ON", "ZCARD k"])
    cursor = watcher.wait_for("CHANGES $")[0]
    subscriber.wait_for("PSUBSCRIBE __key*")
    cluster.client("C").wait_for(request)
    check_converged(cluster)
    seen = [subscriber.take(), cache.take()]
    for options in ([], [b"KEYSONLY"]):
        seen.append([change[2:] for change in watcher.wait_for([b"CHANGES", cursor, *options])[1]])
        assert [0, b"DEL", b"k"] in seen[-1]
    assert all(seen)
    assert pipeline(watcher, ["MULTI", "ZCARD k", "EXEC"])[-1] is None
    return [effect[0] for _, effect in effects_in(cluster.log("B")[-1]) if deletes_key(effect)], seen


@pytest.mark.parametrize(
    ("request_", "verb"), [("ZREMRANGEBYRANK k 0 -1", "EMPTY"), ("RENAME k new", "RENAMED"), ("MOVE k 1", "RENAMED")]
)
def test_clients_see_the_same_at_cluster_versions_5_and_6(request_, verb):
    old_verbs, old = observed(5, request_)
    new_verbs, new = observed(6, request_)
    assert (old_verbs, new_verbs) == (["DEL"], [verb])
    assert new == old
