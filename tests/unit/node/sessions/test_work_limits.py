"""Tests that each limit on work names its setting in the error, the server log and a counter, and can be raised."""

from __future__ import annotations

from typing import Any

import pytest

from kvnode import versions
from kvnode.config.settings import SETTINGS
from kvnode.log.record import encode
from kvnode.node.peers.record_validation import ENTRIES_MAX
from kvnode.reply import CommandAborted
from kvnode.store.command_table import resolve
from kvnode.store.evaluation import EFFECT_BYTES
from kvnode.store.running import EFFECTS_MAX, check_collection_changes
from tests.support.leader import Leader
from tests.support.small_cluster import Client, Cluster, led_by

Requests = list[str | list[bytes]]
VALUE = b"v" * 1000
SMALL = {"key_bytes_max": 100, "value_bytes_max": 1000, "batch_bytes_max": 1024}
FILL = b"for i = 1, 50 do redis.call('RPUSH', 'l', ARGV[1]) end return redis.call('INCR', 'n')"
HOARD = b"local t = {} for i = 1, 30 do t[i] = i .. string.rep('x', 1e5) end return redis.call('INCR', 'n')"
LOOP = b"for i = 1, 50000 do end return redis.call('INCR', 'n')"

CASES: dict[str, tuple[int, int, Requests]] = {
    "arguments_max": (16, 100, ["DEL" + " k" * 20]),
    "output_bytes_max": (2_000, 10_000, ["MGET k k k"]),
    "request_bytes_max": (2_000, 10_000, [[b"MSET", *[b"k", VALUE] * 3]]),
    "script_memory_bytes_max": (4 << 20, 16 << 20, [[b"EVAL", HOARD, b"0"]]),
    "script_time_max_ms": (5, 1_000, [[b"EVAL", LOOP, b"0"]]),
    "transaction_bytes_max": (10_000, 100_000, [[b"EVAL", FILL, b"0", VALUE]]),
    "transaction_time_max_ms": (20, 2_000, ["MULTI", *["INCR n"] * 100, "EXEC"]),
}
"""For each setting: a value that is too low for the requests, one that is high enough, and the requests."""


def last_reply(client: Client, requests: Requests) -> Any:
    client.send(*requests)
    client.host.cluster.settle()
    return client.take()[-1]


def warnings(cluster: Cluster, id: str) -> list[dict[str, object]]:
    return [fields for _, event, fields in cluster.hosts[id].log_events if event == "a command exceeded a limit"]


@pytest.mark.parametrize("node", "AB", ids=["leader", "follower"])
@pytest.mark.parametrize("setting", CASES)
def test_a_limit_is_named_and_can_be_raised_for_an_open_connection(setting: str, node: str) -> None:
    low, high, requests = CASES[setting]
    cluster = led_by("A", **SMALL, **{setting: low})
    cluster.hosts["A"].work_ms = 1
    client = cluster.client(node)
    client.ask([b"SET", b"k", VALUE])

    error = last_reply(client, requests)
    cluster.run(100)
    assert error.endswith(f"; raise {setting} with `kvnode config set`")
    assert client.ask("EXISTS n l") == 0
    assert warnings(cluster, node) == [{"setting": setting, "total": 1, "error": error[1:]}]

    for id in "ABC":
        assert cluster.client(id).ask(f"CONFIG SET {setting} {high}") == b"OK"
    assert not isinstance(last_reply(client, requests), str)
    counts = {id: cluster[id].context.stats.errors.limits for id in "ABC"}
    assert [(id, name, n) for id in counts for name, n in counts[id].items() if n] == [(node, setting, 1)]


def test_a_limit_is_logged_once_a_minute_and_counted_every_time() -> None:
    cluster = led_by("A", "A", arguments_max=16)
    client = cluster.client("A")
    for _ in range(3):
        client.ask("DEL" + " k" * 20)
        cluster.run(1_000)
    assert [fields["total"] for fields in warnings(cluster, "A")] == [1]
    cluster.run(130_000)
    assert [fields["total"] for fields in warnings(cluster, "A")] == [1, 3]


def test_a_limit_that_fails_a_call_of_a_script_is_counted_but_a_value_that_quotes_the_error_is_not() -> None:
    cluster = led_by("A", "A", **SMALL, output_bytes_max=2_000)
    client = cluster.client("A")
    client.ask([b"SET", b"k", VALUE])
    error = client.ask([b"EVAL", b"return redis.call('MGET', 'k', 'k', 'k')", b"0"])
    client.ask([b"EVAL", b"return {ARGV[1]}", b"0", b"\r\n" + error.encode()])
    assert cluster["A"].context.stats.errors.limits["output_bytes_max"] == 1


def test_empty_elements_count_toward_the_size_of_a_transaction() -> None:
    cluster = led_by("A", "A", **SMALL, transaction_bytes_max=20_000)
    push = [b"RPUSH", b"l", *[b""] * 1_000]
    assert len(encode(0, 1, 1, 0, 0, [("RPUSH", *push[1:])] * 11, None).raw) > 20_000
    assert "writes too much data" in last_reply(cluster.client("A"), ["MULTI", *[push] * 11, "EXEC"])


def test_peers_accept_the_number_of_effects_in_the_largest_transaction() -> None:
    # Every two effects of the batch's earlier commands may have a TX around them.
    wrappers = SETTINGS["batch_bytes_max"].metadata["maximum"] // EFFECT_BYTES // 2
    assert EFFECTS_MAX + wrappers < ENTRIES_MAX


def test_a_write_is_aborted_when_its_batch_has_too_many_effects() -> None:
    leader, push = Leader(version=versions.COLLECTIONS), [b"RPUSH", b"l", b"x"]
    leader.execute(*push)
    leader.evaluation.effects += leader.evaluation.effects[-1:] * (EFFECTS_MAX - len(leader.evaluation.effects))
    check_collection_changes(leader.evaluation, resolve(push))
    leader.execute(*push)
    with pytest.raises(CommandAborted, match="makes more than 3000000 changes"):
        check_collection_changes(leader.evaluation, resolve(push))


def test_the_default_size_of_a_transaction_is_reached_before_its_number_of_effects() -> None:
    assert SETTINGS["transaction_bytes_max"].default // EFFECT_BYTES < EFFECTS_MAX


def test_a_script_may_write_up_to_the_limit() -> None:
    cluster = led_by("A", "A", **SMALL, transaction_bytes_max=100 * (EFFECT_BYTES + len("kv")))
    fill = [b"EVAL", b"for i = 1, ARGV[1] do redis.call('SET', 'k', 'v') end return 1", b"0"]
    client = cluster.client("A")
    assert client.ask([*fill, b"100"]) == 1
    assert "writes too much data" in client.ask([*fill, b"101"])
