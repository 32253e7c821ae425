"""Tests for key expiry in a cluster: the leader decides when a key expires, and all nodes agree."""

from __future__ import annotations

import pytest

from kvnode.node import events as ev
from kvnode.node.peers import wire
from kvnode.node.service.active_expiry import EXPIRED_KEYS_MAX
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE
from tests.support.forms import size
from tests.support.small_cluster import Cluster, led_by


def with_a_key(left_ms: int = 5000) -> Cluster:
    cluster = led_by("A")
    assert cluster.client("A").ask(f"SET k v PX {left_ms}") == b"OK"
    cluster.run(10)
    return cluster


@pytest.mark.parametrize("command", ["OBJECT ENCODING k", "MEMORY USAGE k", "TTL k", "GET k", "KEYS *"])
def test_follower_and_leader_agree_on_a_key_that_expires_soon(command: str) -> None:
    cluster = with_a_key(100)
    assert cluster.client("B").ask(command) == cluster.client("A").ask(command)


def test_expiry_is_logged_before_a_client_sees_it() -> None:
    cluster = with_a_key(20)
    cluster.now_ms += 15
    assert cluster.client("A").ask("GET k") is None
    assert ("DEL", b"k") in [entry for record in cluster.hosts["A"].records for entry in record.entries]


def test_follower_forwards_a_read_of_a_key_that_expires_soon() -> None:
    cluster = with_a_key(100)
    cluster.hold("B>A")
    cluster.client("B").send("GET k")
    cluster.settle()
    assert cluster.messages("B>A", wire.Forward)


def test_fast_leader_clock_does_not_expire_keys_early() -> None:
    cluster = with_a_key(60_000)
    cluster.hosts["A"].wall_offset_ms = 3_600_000
    cluster.run(500)
    assert cluster.client("A").ask("GET k") == b"v"


def test_fast_follower_clock_does_not_hide_keys_from_a_listing() -> None:
    """B's time is ahead of the leader's until its next reading, so the key looks expired there."""
    cluster = with_a_key(5000)
    cluster["B"].cluster.time.on_record(int(cluster.hosts["A"].wall_ms) + 60_000)
    assert cluster.client("B").ask("OBJECT ENCODING k") == b"embstr"
    client = cluster.client("B").send("KEYS *")
    cluster.run(400)
    assert client.take() == [[b"k"]]


LISTINGS = {"KEYS *": [b"k"], "SCAN 0 COUNT 9999": [b"0", [b"k"]], "RANGE - +": [b"k", b"v"], "RANDOMKEY": b"k"}


def with_expired_keys() -> Cluster:
    """Return a cluster with one live key, and more expired keys than the leader deletes in a few turns."""
    cluster = with_a_key()
    cluster.client("A").send(*[f"SET {number} v PX 20" for number in range(25 * EXPIRED_KEYS_MAX)])
    cluster.run(10)
    cluster.now_ms += 30
    return cluster


@pytest.mark.parametrize("at", size(["B"], ["A", "B"]))
@pytest.mark.parametrize("command", LISTINGS)
def test_listing_keys_waits_until_expired_keys_are_deleted(command: str, at: str) -> None:
    cluster = with_expired_keys()
    client = cluster.client(at).send(command)
    cluster.run(100)
    assert client.take() == [LISTINGS[command]]


@pytest.mark.parametrize("command", LISTINGS)
def test_listing_keys_in_a_transaction_deletes_expired_keys_first(command: str) -> None:
    cluster = with_expired_keys()
    client = cluster.client("A").send("MULTI", command, "EXEC")
    cluster.run(100)
    assert client.take()[-1] == [LISTINGS[command]]


def test_listing_keys_in_a_script_deletes_expired_keys_first() -> None:
    assert with_expired_keys().client("A").ask([b"EVAL", b"return redis.call('KEYS', '*')", b"0"]) == [b"k"]


def test_listing_keys_does_not_wait_for_keys_that_expire_later() -> None:
    cluster = led_by("A")
    cluster.client("A").send(*[f"SET {number} v PX {number}" for number in range(1, 1000)])
    cluster.slow_disk(20, *"ABC")
    cluster.run(200)
    client = cluster.client("B").send("KEYS *")
    cluster.run(200)
    assert min(map(int, client.take()[0])) > 200


def test_only_readonly_listings_work_while_an_expiry_cannot_be_logged() -> None:
    cluster = with_a_key(1000)
    cluster.fill_disk(*"ABC")
    cluster.run(2000)
    client = cluster.client("B").send("KEYS *")
    cluster.run(4100)
    assert str(client.take()[0]).startswith("-CLUSTERDOWN timed out waiting for expired keys")
    assert (client.ask("READONLY"), client.ask("KEYS *")) == (b"OK", [])


def with_c_at_version_0():
    cluster = Cluster()
    cluster["A"].peers.links.versions["C"] = 0
    cluster.elect("A")
    return cluster


def test_command_that_an_older_member_does_not_support_is_refused() -> None:
    cluster = with_c_at_version_0()
    client = cluster.client("A").send("HSET h f v")
    cluster.run(5_000)
    assert "older version" in str(client.take())


@pytest.mark.parametrize("at", ["A", "B"])
def test_leader_replicates_expiry_as_a_delete(at: str) -> None:
    cluster = led_by("A")
    client = cluster.client(at)
    assert client.ask("SET k v PX 1000") == b"OK"
    cluster.run(900)
    assert client.ask("GET k") == b"v"
    cluster.run(200)
    assert client.ask("GET k") is None
    assert cluster.log("C")[-1] == ("DEL", b"k")


def test_keys_expire_without_being_accessed() -> None:
    cluster = led_by("A")
    cluster.client("A").ask("SET k v PX 1000")
    cluster.run(1_200)
    assert [cluster.local(member, "k") for member in "ABC"] == [None] * 3


def test_info_counts_expiring_and_expired_keys() -> None:
    cluster = led_by("A")
    client = cluster.client("A")
    client.ask("MSET a 1 b 2")
    client.ask("PEXPIRE a 1000")
    assert b"db0:keys=2,expires=1" in client.ask("INFO keyspace")
    cluster.run(1_200)
    assert b"expired_keys:1\r\n" in client.ask("INFO stats")


def test_forwarded_read_is_retried_when_the_leader_fails() -> None:
    """The key is about to expire, so only the leader can decide whether it exists."""
    cluster = led_by("A")
    client = cluster.client("B")
    client.ask("SET k v PX 10300")
    cluster.run(10_000)
    cluster.hold("A>B")
    client.send("GET k")
    cluster.settle()
    cluster.crash("A")
    cluster.heal()
    cluster.run(5_000)
    assert client.take() == [None]


def test_local_reads_hide_expired_keys() -> None:
    cluster = led_by("A")
    client = cluster.client("B")
    client.ask("SET k v PX 1000")
    client.ask("READONLY")
    cluster.hold("A>B A>C")
    cluster.run(1_001)
    assert cluster.local("B", "k") == b"v", "B has not received the deletion"
    assert client.ask("GET k") is None


def test_write_with_a_ttl_waits_until_all_members_support_it() -> None:
    """A member may run an earlier release that does not support expiry."""
    cluster = with_c_at_version_0()
    client = cluster.client("A").send("SET k v EX 10")
    cluster.run(500)
    assert client.take() == []
    cluster["A"].peers.links.versions["C"] = 1
    cluster.run(100)
    assert client.take() == [b"OK"]


@pytest.mark.parametrize("at", ["A", "B"])
def test_transaction_or_script_waits_atomically_for_the_cluster_version(at: str) -> None:
    """No part of the transaction or script is logged during the wait."""
    cluster = with_c_at_version_0()
    transaction = cluster.client(at)
    assert transaction.ask("WATCH a") == b"OK"
    transaction.send("MULTI", "SET a 1", "SET k v EX 10", "EXEC")
    script = b"redis.call('SET', KEYS[1], '1') return redis.call('HSET', KEYS[2], 'f', 'v')"
    other = cluster.client(at).send([b"EVAL", script, b"2", b"b", b"h"])
    cluster.run(500)
    assert (transaction.take(), other.take(), cluster.log("A")) == ([], [], [("NOOP",)])
    cluster["A"].peers.links.versions["C"] = 1
    cluster.run(100)
    assert (transaction.take()[-1], other.take()) == ([b"OK", b"OK"], [1])


def test_unsupported_entries_are_not_logged_while_a_member_may_be_older() -> None:
    cluster = with_c_at_version_0()
    client = cluster.client("B").send("SET k v EX 10", "SET k v", "HSET h f v")
    cluster.run(9_000)
    refused, done, also_refused = client.take()
    assert done == b"OK"
    assert refused == also_refused
    assert refused.startswith("-CLUSTERDOWN this needs cluster version 1, but C may be down or limited to an older")
    assert cluster.log("A")[1:] == [("SET", b"k", b"v")]


MANY = [b"%d" % number for number in range(2 * ARGUMENTS_PER_SLICE)]


@pytest.mark.parametrize("old", ["SET k v", "HSET k old 1"])
def test_large_hset_treats_an_expired_key_as_missing(old: str) -> None:
    """Many other keys expire first, so the leader has not deleted this one yet."""
    cluster = led_by("A")
    client = cluster.client("A")
    client.send(*[f"SET {number} v PX 20" for number in range(5 * EXPIRED_KEYS_MAX)], old, "PEXPIRE k 21")
    cluster.settle()
    client.take()
    cluster.now_ms += 30
    assert client.ask([b"HSET", b"k", *MANY]) == ARGUMENTS_PER_SLICE
    cluster.run(100)
    assert [cluster.client("B").ask(request) for request in ("HLEN k", "TTL k")] == [ARGUMENTS_PER_SLICE, -1]


def test_keys_do_not_expire_during_a_long_transaction() -> None:
    cluster = with_a_key(30)
    cluster.hosts["A"].work_ms = 1
    client = cluster.client("A").send("MULTI", *["GET k"] * 200, "EXEC")
    while cluster["A"].services.leader.long_writes.running is None:
        assert cluster._step()
    cluster.now_ms += 30
    cluster.run(100)
    assert set(client.take()[-1]) == {b"v"}
    assert client.ask("GET k") is None


@pytest.mark.parametrize("at", ["A", "B"])
def test_large_multi_key_read_hides_expired_keys(at: str) -> None:
    cluster = led_by("A")
    cluster.client("A").send(*[[b"SET", key, b"v", b"PX", b"20"] for key in MANY])
    cluster.run(10)
    cluster.now_ms += 30
    assert cluster.client(at).ask([b"EXISTS", *MANY]) == 0


@pytest.mark.parametrize("at", ["A", "B"])
def test_keys_expire_on_a_nearly_full_disk(at: str) -> None:
    cluster = with_a_key(3000)
    for host in cluster.hosts.values():
        host.post(ev.DISK_FULL, "Only 9 KiB are left.")
    cluster.run(4000)
    client = cluster.client(at)
    assert client.ask("SET other v").startswith("-MISCONF")
    assert client.ask("GET k") is None
    assert cluster[at].checkpoints.seq, "a checkpoint frees the space"


@pytest.mark.parametrize("at", ["A", "B"])
def test_read_fails_if_a_full_disk_prevents_logging_the_expiry(at: str) -> None:
    cluster = with_a_key(3000)
    cluster.client("A").ask("SET other v")
    cluster.fill_disk("A", "B", "C")
    cluster.run(4000)
    client = cluster.client(at).send("GET other", "GET k")
    cluster.run(5000)
    other, expired = client.take()
    assert other == b"v"
    assert str(expired).startswith("-CLUSTERDOWN")


def test_the_leader_sees_an_expired_key_until_it_deletes_it() -> None:
    evaluation = with_a_key()["A"].applier.evaluation
    evaluation.keyspace.now_ms += 60_000
    assert evaluation.lookup(b"k") == b"v"
    evaluation.expire([b"k"])
    assert evaluation.lookup(b"k") is None
