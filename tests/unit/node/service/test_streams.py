"""Tests streams on an in-process cluster: long commands, transactions, scripts and checkpoints."""

import pytest

from kvnode.log.files import REAL
from kvnode.node.checkpoint_builder.fold import Folding
from kvnode.store.types.registry import effects_of
from tests.support.forms import size
from tests.support.small_cluster import led_by

ENTRY = [b"1-0", [b"f", b"v"]]


def ask(cluster, client, *requests):
    client.send(*requests)
    cluster.run(200)
    return client.take()[-1]


@pytest.mark.parametrize("node", size("B", "AB"))
def test_long_commands_run_at_any_node_and_fold_into_a_checkpoint(node, tmp_path):
    cluster = led_by("A")
    client = cluster.client(node)
    ids = [b"%d-0" % number for number in range(1, 2_101)]
    entries = [[id_, [b"f", b"v"]] for id_ in ids]
    ask(cluster, client, *[[b"XADD", b"s", id_, b"f", b"v"] for id_ in ids])
    assert ask(cluster, client, "XGROUP CREATE s g 0", "XRANGE s - +") == entries
    assert ask(cluster, client, "XREADGROUP GROUP g a STREAMS s >") == [[b"s", entries]]
    assert ask(cluster, client, [b"XCLAIM", b"s", b"g", b"b", b"0", *ids, b"JUSTID"]) == ids
    assert ask(cluster, client, "MULTI", "XAUTOCLAIM s g c 0 - COUNT 9999", "EXEC") == [[b"0-0", entries, []]]
    assert "Invalid stream ID" in str(ask(cluster, client, [b"XACK", b"s", b"g", *ids, b"x"]))
    assert ask(cluster, client, [b"XACK", b"s", b"g", *ids[5:]]) == 2_095
    assert ask(cluster, client, [b"XDEL", b"s", *ids[50:]]) == 2_050
    assert ask(cluster, client, "XTRIM s MAXLEN 47", "XGROUP DELCONSUMER s g a", "XPENDING s g")[0] == 5
    states = [list(effects_of(b"s", cluster[name].applier.keyspace.lookup(b"s"))) for name in "ABC"]
    assert states[0] == states[1] == states[2]
    folding = Folding(REAL, tmp_path / "checkpoint")
    for record in cluster.hosts["B"].records:
        folding.add(record.entries, record.size)
    assert [entry for entry in folding.entries(None, lambda _: None) if entry[1] == b"s"] == states[0]


@pytest.mark.parametrize(
    ("source", "reply"),
    [
        ("return redis.call('XREAD', 'STREAMS', 's', 0)", [[b"s", [ENTRY]]]),
        ("redis.setresp(3) return redis.call('XREAD', 'STREAMS', 's', 0).map.s", [ENTRY]),
        ("return redis.call('XREAD', 'STREAMS', 's', 1) == false", 1),
        ("return redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', 's', '>')[1][2]", [ENTRY]),
        ("return redis.call('XREVRANGE', 's', '+', '-')", [ENTRY]),
        ("return redis.call('XINFO', 'GROUPS', 's')[1][2]", b"g"),
    ],
)
def test_scripts_see_the_replies_as_tables(source, reply):
    cluster = led_by("A")
    script = [b"EVAL", source.encode(), b"1", b"s"]
    assert ask(cluster, cluster.client("A"), "XADD s 1 f v", "XGROUP CREATE s g 0", script) == reply


def test_consecutive_subcommands_are_told_apart():
    cluster = led_by("A")
    requests = "XGROUP CREATE s g 0 MKSTREAM", "XGROUP CREATECONSUMER s g c", "XGROUP DELCONSUMER s g c"
    assert ask(cluster, cluster.client("A"), *requests, "XINFO CONSUMERS s g") == []
