"""Tests that tracking reveals only the keys that a user may read."""

import pytest

from tests.support.node.secured import load_users, log_in
from tests.support.node.tracking import ALL, OK, invalidation, write
from tests.support.small_cluster import led_by


def tracking_user(cluster, rules, options=""):
    load_users(cluster, f"user app on >app-pw {rules}".encode())
    client = log_in(cluster, "B", "app")
    client.ask("HELLO 3")
    assert client.ask(f"CLIENT TRACKING ON {options}") == OK
    return client


@pytest.mark.parametrize(
    ("rules", "keys"),
    [
        ("%R~* +@all", "a b kvnode:receipts a1 a2"),
        ("~a* %W~b +@all", "a a1 a2"),
        ("~?* +@all", "a b a1 a2"),
        ("+client (~b +get)", "b"),
        ("~a* +@all -select +select|2", "a a2"),
    ],
)
def test_a_broadcast_names_only_readable_keys(rules, keys):
    cluster = led_by("A")
    client = tracking_user(cluster, rules, "BCAST")
    write(cluster, "MSET a 1 b 2; HSET kvnode:receipts f v; SELECT 1; SET a1 1; SELECT 2; SET a2 1")
    assert [key.decode() for _, some in client.take() for key in some] == keys.split()


@pytest.mark.parametrize("mode", ["", "BCAST"])
def test_only_permitted_reads_are_tracked(mode):
    cluster = led_by("A")
    client = tracking_user(cluster, "%W~a +@all", mode)
    assert client.ask("EXISTS a") == 0
    for denied in ("GET b", "EVAL return(redis.call('GET','b')) 0"):
        assert client.ask(denied).startswith("-")
    write(cluster, "MSET a 1 b 2")
    assert client.take() == [invalidation("a")]


@pytest.mark.parametrize(
    ("rules", "expected", "is_closed"),
    [("~a +@all", invalidation("a"), False), ("~b +@all", ALL, False), ("~a +get", ALL, True)],
)
def test_other_permissions_invalidate_everything(rules, expected, is_closed):
    cluster = led_by("A")
    client = tracking_user(cluster, "~a +@all")
    client.ask("GET a")
    load_users(cluster, f"user app on >app-pw {rules}".encode())
    cluster.run(50)
    write(cluster, "SET a 1")
    assert (client.take(), client.is_closed) == ([expected], is_closed)


def test_a_restricted_user_redirects_only_to_its_own_connections():
    cluster = led_by("A")
    client = tracking_user(cluster, "~a +@all")
    assert client.ask(f"CLIENT TRACKING ON REDIRECT {cluster.client('B').id}").startswith("-NOPERM")
    assert client.ask(f"CLIENT TRACKING ON REDIRECT {log_in(cluster, 'B', 'app').id}") == OK
