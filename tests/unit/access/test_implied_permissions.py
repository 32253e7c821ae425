"""A rule grants no more than it seems to, also where kvnode has commands and checks that Redis lacks."""

import pytest

from kvnode.access.categories import CATEGORIES
from kvnode.access.rules import parse_permissions
from kvnode.store.command_table import resolve
from tests.support.node.secured import log_in, pipeline, secured

LIBRARY = b"#!lua name=lib\nredis.register_function('f', function() return %d end)"


def allows(rules, request):
    args = request.encode().split()
    return parse_permissions(f"~* &* {rules}".encode()).check(resolve(args), args) is None


@pytest.mark.parametrize(
    ("own", "equals"),
    [
        ("CHANGES 0", ["DUMP k", "MONITOR"]),
        ("RANGE - +", ["DUMP k"]),
        ("UPD k v", ["SET k v"]),
        ("DELEX k IFEQ v", ["GETDEL k"]),
        ("DELIFEQ k v", ["GETDEL k"]),
        ("MEMBER ADD D", ["FAILOVER"]),
        ("MEMBER REMOVE C", ["FAILOVER"]),
        ("SENTINEL FAILOVER mymaster", ["FAILOVER"]),
    ],
)
def test_a_category_grants_our_command_only_with_an_equally_powerful_one_of_redis(own, equals):
    granting = [f"+@{category}" for category in CATEGORIES if allows(f"+@{category}", own)]
    assert [rule for rule in granting if not any(allows(rule, each) for each in equals)] == []


@pytest.mark.parametrize(
    ("rules", "is_allowed"),
    [
        ("-@all +@list +@blocking", False),
        ("+@all -changes +@blocking", False),
        ("+@all -@blocking", False),
        ("+@all -@blocking +changes", True),
        ("+@read +@blocking", True),
        ("+changes", True),
    ],
)
def test_the_blocking_category_can_deny_the_feed_but_not_grant_it(rules, is_allowed):
    assert allows(rules, "CHANGES 0") == is_allowed


@pytest.mark.parametrize("id", "AB")
@pytest.mark.parametrize("selector", [b"~* +exists", b"~* +function|list", b"%R~* +@all"])
def test_one_selector_must_allow_both_a_change_of_libraries_and_all_keys(id, selector):
    users = b"user shop on >shop-pw ~shop:* +@all -@admin (%b)\nuser loader on >loader-pw (~* +function|load)"
    cluster = secured(users % selector)
    shop, load = log_in(cluster, id, "shop"), [b"FUNCTION", b"LOAD", b"REPLACE"]
    assert log_in(cluster, id, "loader").wait_for([*load, LIBRARY % 1]) == b"lib"
    restore = [b"FUNCTION", b"RESTORE", shop.ask("FUNCTION DUMP"), b"FLUSH"]
    for change in ([*load, LIBRARY % 2], "FUNCTION DELETE lib", "FUNCTION FLUSH", restore):
        assert "NOPERM changing a library" in str(shop.ask(change))
        assert "NOPERM changing a library" in str(pipeline(shop, "MULTI", change, "EXEC"))
    assert pipeline(shop, [*load, LIBRARY % 1], "FCALL f 0") == [b"lib", 1]
