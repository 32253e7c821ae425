"""Only an admin reaches the receipts, and no application meets them among its keys."""

import pytest

from kvnode.access.rules import parse_permissions
from kvnode.admin.security.user_rules import APPLICATION_RULES
from kvnode.store.command_table import resolve
from kvnode.store.commands.receipts import RECEIPTS
from tests.support.every_command import SPECS, request_for
from tests.support.info_fields import parse_info
from tests.support.node.feed import read, write
from tests.support.node.secured import log_in, pipeline, secured
from tests.support.small_cluster import led_by

NAMING = [request for spec in SPECS if RECEIPTS in (request := request_for(spec, RECEIPTS))]
NAMING += [[*start.split(), RECEIPTS] for start in (b"RENAME k", b"COPY k", b"DEL k", b"SORT k STORE")]


def with_receipt(id="B"):
    """Return an application's connection, and an admin's."""
    cluster = secured(b"user app on >app-pw " + APPLICATION_RULES)
    app, admin = log_in(cluster, id, "app"), log_in(cluster, id, "admin")
    assert pipeline(app, "RPUSH queue:q job", "BLPOP queue:q 0") == [1, [b"queue:q", b"job"]]
    assert admin.ask("HLEN kvnode:receipts") == 1
    return app, admin


@pytest.mark.parametrize(
    ("rules", "is_admin"),
    [
        (b"~* -@all +@hash", False),
        (APPLICATION_RULES, False),
        (b"~kvnode:* ~k +@all", False),
        (b"~* +@all -@admin (~other +@all)", False),
        (b"~* +@all -acl", True),
        (b"~other +get (~* +@all)", True),
    ],
)
def test_only_an_admin_may_name_the_receipts(rules, is_admin):
    permissions = parse_permissions(rules)
    allowed = [
        each for each in NAMING if permissions.allows_quickly(each) or not permissions.check(resolve(each), each)
    ]
    assert allowed == (NAMING if is_admin else [])


@pytest.mark.parametrize("id", "AB")
def test_scripts_functions_and_transactions_cannot_delete_the_receipts(id):
    app, admin = with_receipt(id)
    call = b"return redis.call('DEL', 'kvnode:' .. 'receipts')"
    library = b"#!lua name=lib\nredis.register_function('f', function() %b end)" % call
    assert app.wait_for([b"FUNCTION", b"LOAD", library]) == b"lib"
    assert "can't access" in app.ask([b"EVAL", call, b"0"])
    assert "can't access" in app.ask("FCALL f 0")
    assert pipeline(app, "MULTI", "DEL kvnode:receipts", "EXEC")[-1].startswith("-EXECABORT")
    assert admin.ask("FCALL f 0") == 1


def test_sort_does_not_look_into_the_receipts():
    app, admin = with_receipt()
    (id,) = admin.ask("HKEYS kvnode:receipts")
    pattern = f"kvnode:*->{id.decode()}"
    app.ask("RPUSH names receipts")
    assert app.ask(f"SORT_RO names ALPHA GET {pattern}") == [None]
    assert app.ask(f"SORT names BY {pattern} GET {pattern} STORE copy") == 1
    assert app.ask("LRANGE copy 0 -1") == [b""]


@pytest.mark.parametrize("has_checkpoint", [False, True])
def test_the_feed_omits_the_receipts(has_checkpoint):
    app, admin = with_receipt()
    if has_checkpoint:
        admin.ask("BGSAVE")
        app.host.cluster.run(300)
    assert "HSET kvnode:receipts" in read(admin, 0, "KEYSONLY")
    assert "HSET kvnode:receipts" not in read(app, 0, "KEYSONLY")


def test_broadcast_tracking_omits_the_receipts():
    app, admin = with_receipt()
    pipeline(app, "HELLO 3", "CLIENT TRACKING ON BCAST")
    pipeline(admin, "DEL kvnode:receipts", "SET k v")
    app.host.cluster.run(100)
    assert [key for _, keys in app.take() for key in keys] == [b"k"]


@pytest.mark.parametrize("id", "AB")
def test_an_application_deletes_all_keys_that_it_can_list(id):
    app, admin = with_receipt(id)
    app.ask("MSET a 1 z 2")
    assert app.ask("KEYS *") == sorted(app.ask("SCAN 0")[1]) == app.ask("RANGE - + LIMIT 2")[::2] == [b"a", b"z"]
    assert app.ask([b"EVAL", b"return redis.call('DEL', unpack(redis.call('KEYS', '*')))", b"0"]) == 2
    reads, nothing = ("DBSIZE", "RANDOMKEY", "SCAN 0 TYPE hash", "RANGE - +"), [0, None, [b"0", []], []]
    assert pipeline(app, *reads) == pipeline(app, "MULTI", *reads, "EXEC")[-1] == nothing
    assert admin.ask("HLEN kvnode:receipts") == 1


def test_info_counts_the_receipts_of_all_databases():
    cluster = led_by("A")
    write(cluster, "HSET kvnode:receipts a 1 b 2", "SELECT 1", "HSET kvnode:receipts c 3")
    write(cluster, "SELECT 2", "SET kvnode:receipts text")
    assert parse_info(cluster.client("A").ask("INFO stats"))["receipts"] == "3"
