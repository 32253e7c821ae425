"""Tests that SORT and SORT_RO treat expired keys that their patterns name as missing, at every node."""

from __future__ import annotations

import pytest

from kvnode.node.service.active_expiry import EXPIRED_KEYS_MAX
from tests.support.small_cluster import led_by


def with_an_expired_weight():
    """Return a cluster in which w1 has expired, behind more keys than the leader deletes in a few turns."""
    cluster = led_by("A")
    others = [f"SET {number} v PX 40" for number in range(25 * EXPIRED_KEYS_MAX)]
    cluster.client("A").send("RPUSH l 2 1", "SET w2 5", *others, "SET w1 9 PX 60")
    cluster.run(20)
    assert cluster.client("B").ask("EXISTS w1") == 1
    cluster.now_ms += 70
    return cluster


@pytest.mark.parametrize("at", ["A", "B"])
@pytest.mark.parametrize("command", ["SORT", "SORT_RO"])
def test_an_expired_key_is_missing(command, at):
    cluster = with_an_expired_weight()
    client = cluster.client(at).send(f"{command} l BY w* GET # GET w*")
    cluster.run(100)
    assert client.take() == [[b"1", None, b"2", b"5"]]


@pytest.mark.parametrize("command", [b"SORT", b"SORT_RO"])
def test_an_expired_key_is_missing_in_a_script(command):
    script = b"return redis.call('%b', 'l', 'BY', 'w*')" % command
    assert with_an_expired_weight().client("A").ask([b"EVAL", script, b"0"]) == [b"1", b"2"]


@pytest.mark.parametrize("command", ["SORT", "SORT_RO"])
def test_patterns_name_keys_of_the_selected_database(command):
    client = led_by("A").client("B")
    for request in ("SET w1 other", "SELECT 3", "SADD s 1", "SET w1 own EX 100"):
        client.ask(request)
    assert client.ask(f"{command} s GET w*") == [b"own"]
