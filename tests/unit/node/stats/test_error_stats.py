"""INFO errorstats."""

import pytest

from kvnode.node.stats.error_stats import CODES_MAX, ErrorStats
from tests.support.node.secured import log_in, pipeline, secured
from tests.support.small_cluster import Cluster, led_by

at_any_node = pytest.mark.parametrize("id", ["A", "B"], ids=["leader", "follower"])


def errors(client):
    fields = dict(line.split(":") for line in client.ask("INFO errorstats stats").decode().split() if ":" in line)
    counts = {name[10:]: int(value[6:]) for name, value in fields.items() if name.startswith("errorstat_")}
    assert int(fields["total_error_replies"]) == sum(counts.values())
    return counts


@at_any_node
@pytest.mark.parametrize("mode", ["PING", "HELLO 3", "CLIENT REPLYSEQ ON"])
def test_errors_are_counted_at_the_clients_node(id, mode):
    cluster = led_by("A")
    client = cluster.client(id)
    client.ask(mode)
    pipeline(client, [b"SET", b"a", b"\r\n-NOT an error\r\n"], "GET a", "LPUSH a 1", "MGET a a", "INCR a", "nonsense")
    pipeline(client, "LLEN a")
    pipeline(client, "MULTI", "GET a", "LPUSH a 1", "INCR a", "SELECT 16", "EXEC")
    pipeline(client, "MULTI", "GET", "EXEC")
    found = {each: errors(cluster.client(each)) for each in "ABC"}
    assert found.pop(id) == {"WRONGTYPE": 3, "ERR": 5, "EXECABORT": 1}
    assert list(found.values()) == [{}, {}]
    client.ask("CONFIG RESETSTAT")
    assert errors(cluster.client(id)) == {}


@at_any_node
def test_a_blocking_command_counts_once(id):
    client = led_by("A").client(id)
    pipeline(client, "SET a 1", "BLPOP a 0")
    assert errors(client) == {"WRONGTYPE": 1}


def test_denials_and_protocol_errors():
    cluster = secured()
    client = cluster.client("B")
    pipeline(client, "GET a", "AUTH confined wrong", "AUTH confined confined-pw", "GET a")
    client.send_bytes(b"*x\r\n")
    assert errors(log_in(cluster, "B", "admin")) == {"NOAUTH": 1, "WRONGPASS": 1, "NOPERM": 1, "ERR": 1}


def test_timeouts_without_a_leader():
    cluster = Cluster(down="BC")
    client = cluster.client("A").send("SET a 1", "GET a")
    cluster.run(5000)
    assert len(client.take()) == 2
    assert errors(client) == {"CLUSTERDOWN": 2}


def test_a_reply_that_is_replaced_counts_as_it_is_sent():
    cluster = led_by("A")
    cluster.hold("A-B A-C")
    client = cluster.client("A").send("SET a x", "INCR a")
    cluster.run(5000)
    assert [reply[:8] for reply in client.take()] == ["-UNKNOWN"] * 2
    assert errors(client) == {"UNKNOWN": 2}


@at_any_node
def test_scripts_cannot_break_info_or_displace_the_nodes_codes(id):
    client = led_by("A").client(id)
    for text in (b"a:b,c=\xff x", b"nospace", b"L" * 32 + b" x", b" x"):
        client.ask([b"EVAL", b"return {err=ARGV[1]}", b"0", text])
    assert errors(client) == {"a_b_c__xff": 1, "ERR": 3}
    client.ask([b"EVAL", b"local t = {} for i = 1, 200 do t[i] = {err='E' .. i .. ' x'} end return t", b"0"])
    client.ask("EVALSHA 0 0")
    found = errors(client)
    assert (len(found), found["OTHER"], found["NOSCRIPT"]) == (CODES_MAX + 2, 202 - CODES_MAX, 1)


@pytest.mark.parametrize("data", [b"", b"$x\r\n-", b"$99\r\n-A b\r\n", b"$" + b"9" * 5000 + b"\r\n-", b"\n-"])
def test_malformed_replies_of_a_peer_are_tolerated(data):
    stats = ErrorStats()
    stats.scan(data)
    assert stats.total == 0
