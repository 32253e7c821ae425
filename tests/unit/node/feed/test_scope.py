"""CHANGES shows a user only the keys that they may read."""

import pytest

from tests.support.node.feed import checkpoint, read, texts, write
from tests.support.node.secured import load_users, log_in
from tests.support.small_cluster import led_by


def reader(cluster, rules):
    load_users(cluster, f"user app on >app-pw {rules}".encode())
    return log_in(cluster, "B", "app")


@pytest.mark.parametrize("has_checkpoint", [False, True])
@pytest.mark.parametrize(
    ("rules", "keys"),
    [
        ("%R~* +@all", "a b kvnode:receipts a1 a2"),
        ("~a* %W~b +@all", "a a1 a2"),
        ("~?* +@all", "a b a1 a2"),
        ("~* +set (~b +changes) (~a +@read)", "a b"),
        ("~a* +@all -select +select|2", "a a2"),
        ("~* +exists (~b +changes)", "b"),
        ("+@all", ""),
    ],
)
def test_a_user_sees_only_readable_keys(rules, keys, has_checkpoint):
    cluster = led_by("A")
    write(cluster, "MSET a 1 b 2", "HSET kvnode:receipts f v", "SELECT 1", "SET a1 1", "SELECT 2", "SET a2 1")
    if has_checkpoint:
        checkpoint(cluster)
    changes = read(reader(cluster, rules), "0")
    assert [change.split()[1] for change in changes if " " in change] == keys.split()
    assert [change for change in changes if " " not in change] == ["FLUSHALL", "READY"]


def test_the_command_is_dangerous():
    assert reader(led_by("A"), "~* +@all -@dangerous").ask("CHANGES 0").startswith("-NOPERM")


@pytest.mark.parametrize(("rules", "expected"), [("~b +@all", [["SET b 2"]]), ("~* +get", []), ("off ~* +@all", [])])
def test_new_permissions_apply_to_a_blocked_reader(rules, expected):
    cluster = led_by("A")
    client = reader(cluster, "~a +@all").send("CHANGES $ BLOCK 0")
    cluster.settle()
    load_users(cluster, f"user app on >app-pw {rules}".encode())
    write(cluster, "SET b 2")
    write(cluster, "SET a 1")
    assert [texts(changes) for _, changes in client.take()] == expected
    assert client.is_closed == (not expected)
