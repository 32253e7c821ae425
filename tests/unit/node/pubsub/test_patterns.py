"""Tests the index of subscribed patterns, and the limit on a node's subscriptions."""

from random import Random

import pytest

from kvnode.node.pubsub import patterns as patterns_module
from kvnode.node.pubsub.patterns import Patterns
from kvnode.store.glob import Subject, matcher
from tests.support.forms import size
from tests.support.small_cluster import led_by

PIECES = [b"a", b"b", b"ab", b"bab", b"aabba" * 4, b"*", b"*", b"?", b"[ab]", b"[^a]", b"[a-]", b"\\a", b"\\*", b"["]


@pytest.mark.parametrize("seed", range(size(3, 5, long=30)))
def test_the_index_finds_what_matching_every_pattern_finds(seed):
    random, index, model = Random(seed), Patterns(lambda: None), {}
    for _ in range(400):
        pattern = b"".join(random.choices(PIECES, k=random.randrange(6)))
        if pattern in model:
            index.remove(pattern)
            del model[pattern]
        else:
            index.add(pattern)
            model[pattern] = matcher(pattern)
        channel = b"".join(random.choices(PIECES[:6], k=random.randrange(5)))
        expected = [pattern for pattern, matches in model.items() if matches(channel)]
        assert index.matching(channel) == index.matching(channel) == expected


@pytest.mark.parametrize(
    ("pattern", "channel"),
    [
        (b"socket.io#/tenant-%d#*", b"socket.io#/tenant-%d#room#"),
        (b"*:user:%d", b"events:user:%d"),
        (b"__keyspace@*__:session:%d:*", b"__keyspace@0__:session:%d:cart"),
        (b"[eu][us].%d.?.*", b"eu.%d.a.created"),
    ],
)
def test_a_channel_is_compared_with_few_of_many_patterns(monkeypatch, pattern, channel):
    index, count, compared = Patterns(lambda: None), size(3_000, 50_000), []
    for number in range(count):
        index.add(pattern % number)
    matches = patterns_module.Filed.matches
    monkeypatch.setattr(patterns_module.Filed, "matches", lambda *args: compared.append(1) or matches(*args))
    for number in range(0, count, 97):
        compared.clear()
        assert index.matching(channel % number) == [pattern % number]
        assert 0 < len(compared) < 100


def test_heartbeats_continue_while_many_patterns_are_added_and_matched():
    pulses = []
    index = Patterns(lambda: pulses.append(1))
    for number in range(640):
        index.add(b"*[a%d]" % number)
    assert len(pulses) == 10
    assert len(index.matching(b"a")) == 640
    assert len(pulses) == 20


def test_a_pattern_with_many_stars_is_matched_without_backtracking():
    assert not Subject(b"a" * 1_000).matches(b"*a" * 500 + b"*b")


def socket_io_patterns(count):
    return [b"socket.io#/tenant-%d#*" % number for number in range(count)]


def test_a_node_holds_more_patterns_than_an_older_release_and_reports_them_to_a_new_leader():
    cluster, count = led_by("A"), size(6_000, 50_000)
    client = cluster.client("B").send([b"PSUBSCRIBE", *socket_io_patterns(count)])
    cluster.run(100)
    assert client.take()[-1][-1] == count
    cluster.crash("C")
    cluster.start("C")
    cluster.run(300)
    cluster.elect("C")
    assert cluster.client("A").ask("PUBLISH socket.io#/tenant-77#room# m") == 1
    cluster.run(100)
    assert client.take() == [[b"pmessage", b"socket.io#/tenant-77#*", b"socket.io#/tenant-77#room#", b"m"]]
    client.close()
    cluster.run(300)
    assert cluster.client("C").ask("PUBSUB NUMPAT") == 0


def test_below_version_3_a_node_holds_only_the_patterns_that_an_older_member_can_match():
    client = led_by("A", cluster_version_max=2).client("B")
    assert "need cluster version 3" in client.ask([b"PSUBSCRIBE", *socket_io_patterns(6_000)])
    assert client.ask("PSUBSCRIBE a*") == [b"psubscribe", b"a*", 1]


@pytest.mark.parametrize(
    ("verb", "names"),
    [
        ("SUBSCRIBE", ["a", "b", "c", "d"]),
        ("SSUBSCRIBE", ["a" * 480, "b" * 480]),
        ("PSUBSCRIBE", ["a" * 60, "b" * 60]),
    ],
    ids=["short channels", "long channels", "patterns"],
)
def test_the_limit_counts_distinct_names_and_can_be_raised(verb, names):
    cluster = led_by("A", subscription_bytes_max=1_024)
    first, second = cluster.client("B"), cluster.client("B")
    for client in first, second:
        client.send(" ".join([verb, *names, *names]))
        cluster.settle()
        assert client.take()[-1][-1] == len(names)
    assert second.ask(f"{verb} x").endswith("raise subscription_bytes_max with `kvnode config set`")
    assert cluster["B"].context.stats.errors.limits["subscription_bytes_max"] == 1
    for client in first, second:
        client.ask(f"{verb.replace('SUB', 'UNSUB')} {names[0]}")
    assert second.ask(f"{verb} x")[-1] == len(names)
    assert "the limit is 1024" in second.ask(f"{verb} {names[0]}")
    assert cluster.client("B").ask("CONFIG SET subscription_bytes_max 2048") == b"OK"
    assert second.ask(f"{verb} {names[0]}")[-1] == len(names) + 1
