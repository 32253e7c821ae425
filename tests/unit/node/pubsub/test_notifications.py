"""Tests keyspace notifications and their setting on whole nodes. tests/differential compares each command's events."""

import pytest

from kvnode.config.settings import TRANSACTION_BYTES_MAX
from kvnode.node.applying import Applier
from kvnode.runtime.disk.log_writer import RESERVE_APPEND_BYTES_MAX
from kvnode.store import events, running
from kvnode.store.keyspace import KeySpace
from tests.support.node.checkpoint_files import seqs
from tests.support.node.clients import check_converged, codes, script
from tests.support.node.secured import log_in, pipeline, secured
from tests.support.small_cluster import Cluster, led_by

NAME = b"notify-keyspace-events"
GET, SET = "CONFIG GET notify-keyspace-events", "CONFIG SET notify-keyspace-events"


def notifying(classes="EA", **settings):
    cluster = led_by("A", **settings)
    assert cluster.client("B").ask(f"{SET} {classes}") == b"OK"
    return cluster


def listen(cluster, at="C", request="PSUBSCRIBE __key*"):
    cluster.run(10)  # The node applies the earlier writes.
    client = cluster.client(at)
    assert client.wait_for(request)[2] == 1
    return client


def heard(subscriber):
    """Return the messages so far as text. The prefix of the events of database 0 is left out."""
    subscriber.host.cluster.run(200)
    return [b" ".join(message[-2:]).decode().removeprefix("__keyevent@0__:") for message in subscriber.take()]


def logged_values(cluster):
    return [entry[2] for entry in cluster.log(cluster.leader) if entry[0] == "SETTING"]


def mset(keys):
    return "MSET " + " ".join(f"{key} v" for key in keys)


# The setting


def test_notifications_are_off_by_default_and_after_an_empty_value():
    cluster = led_by("A")
    client, subscriber = cluster.client("B"), listen(cluster)
    off = [b"CONFIG", b"SET", NAME, b""]
    replies = pipeline(client, GET, "SET a 1", f"{SET} EA", GET, "SET b 1", off, "SET c 1", GET)
    assert [reply[1] for reply in replies if reply != b"OK"] == [b"", b"AE", b""]
    assert heard(subscriber) == ["set b"]
    assert cluster.log("A")[-1] == ("SET", b"c", b"1")


def test_only_a_changed_value_is_logged():
    cluster = notifying("Egx")
    assert pipeline(cluster.client("C"), f"{SET} xgE", f"{SET} KEAn") == [b"OK", b"OK"]
    assert logged_values(cluster) == [b"gxE", b"AnKE"]


@pytest.mark.parametrize(
    ("rest", "reason"),
    [("Eq", "Invalid event class"), ("Em", "key misses"), ("Ex maxmemory 1gb", "of its own"), ("Ex x", "wrong number")],
)
def test_a_refused_request_changes_nothing(rest, reason):
    client = notifying().client("B")
    assert reason in client.ask(f"{SET} {rest}")
    assert client.ask(f"{GET} maxmemory") == [b"maxmemory", b"0", NAME, b"AE"]


def test_no_reply_shows_an_uncommitted_value():
    cluster = led_by("A")
    cluster.stop_disk("B", "C")
    clients = [cluster.client("A") for _ in range(3)]
    for client, request in zip(clients, (f"{SET} Ex", f"{SET} Ex", GET), strict=True):
        assert pipeline(client, request) == []
    cluster.start_disk("B", "C")
    cluster.settle()
    assert [client.take() for client in clients] == [[b"OK"], [b"OK"], [[NAME, b"xE"]]]


def test_a_lagging_node_waits_for_the_value_unless_it_lists_all_settings():
    cluster = led_by("A")
    cluster.hold("A>C")
    cluster.client("A").wait_for(f"{SET} Ex")
    assert NAME in cluster.client("C").ask("CONFIG GET *")
    client = cluster.client("C")
    assert pipeline(client, GET) == []
    cluster.heal()
    assert client.take() == [[NAME, b"xE"]]


def test_a_new_node_waits_for_the_cluster_version():
    cluster = Cluster()
    client = cluster.client("B")
    assert pipeline(client, f"{SET} Ex") == []
    cluster.elect("A")
    cluster.run(300)
    assert client.take() == [b"OK"]


def test_a_node_without_a_log_does_not_say_that_notifications_are_off():
    client = Cluster(down="BC").client("A")
    assert NAME not in client.ask("CONFIG GET *")
    assert codes([client.wait_for(GET)]) == ["-CLUSTERDOWN"]


def test_an_uncommitted_value_and_its_events_are_rolled_back():
    cluster = notifying("Eg")
    subscriber, client = listen(cluster, "A"), cluster.client("A")
    cluster.partition("A")
    pipeline(client, f"{SET} EA", "SET lost 1")
    client.close()
    cluster.elect("B")
    cluster.heal()
    cluster.run(300)
    cluster.elect("A")
    assert pipeline(cluster.client("A"), GET, "SET k 1", "DEL k") == [[NAME, b"gE"], b"OK", 1]
    assert heard(subscriber) == ["del k"]


def test_the_value_survives_checkpoints_their_installation_and_restarts():
    cluster = notifying("Kl", checkpoint_min_bytes=1000, retain_bytes=0)
    cluster.crash("C")
    for number in range(60):
        cluster.client("A").wait_for(f"{SET} E$" if number == 20 else f"SET k {'v' * 200}")
        cluster.run(100)
    assert logged_values(cluster) == []
    cluster.start("C")
    cluster.run(3000)
    assert seqs(cluster.hosts["C"])
    cluster.crash(*"ABC")
    cluster.start(*"ABC")
    cluster.elect("C")
    assert [cluster.client(id).wait_for(GET) for id in "ABC"] == [[NAME, b"$E"]] * 3
    subscriber = listen(cluster, "B")
    cluster.client("A").ask("SET k 1")
    assert heard(subscriber) == ["set k"]


def test_the_value_of_a_discarded_checkpoint_does_not_stay():
    applier = Applier(KeySpace())
    applier.begin_state(5)([("SETTING", NAME, b"AE")])
    applier.begin_state(0)
    assert (applier.keyspace.settings, applier.keyspace.event_classes) == ({}, 0)


@pytest.mark.parametrize("at", "AB")
def test_a_transaction_changes_the_value_in_order(at):
    cluster = led_by("A")
    client, subscriber = cluster.client(at), listen(cluster)
    replies = pipeline(client, "MULTI", "INCR a", f"{SET} EA", GET, "INCR b", "EXEC")
    assert replies[-1] == [1, b"OK", [NAME, b"AE"], 1]
    assert pipeline(client, "WATCH a", "DEL a", "MULTI", f"{SET} K", "EXEC", GET)[-2:] == [None, [NAME, b"AE"]]
    assert heard(subscriber) == ["incrby b", "del a"]


@pytest.mark.parametrize("at", "AB")
def test_the_setting_needs_cluster_version_3(at):
    client = led_by("A", cluster_version_max=2).client(at)
    for reply in client.ask(f"{SET} Ex"), pipeline(client, "MULTI", f"{SET} Ex", "EXEC")[-1][0]:
        assert reply.startswith("-ERR CONFIG SET failed")
        assert "needs cluster version 3" in reply
    assert client.ask(GET) == [NAME, b""]


def test_permissions_apply_to_the_setting_and_to_subscribers_but_not_to_events():
    cluster = secured(b"user app on >app-pw ~* resetchannels +@all -config\n")
    app, admin = log_in(cluster, "B", "app"), log_in(cluster, "C", "admin")
    requests = f"{SET} Ex", GET, "PSUBSCRIBE __key*", "\0CONFIGSET Ex", script(r"redis.call('\0CONFIGSET', 'Ex')")
    assert codes(pipeline(app, *requests)) == ["-NOPERM"] * 3 + ["-ERR"] * 2
    assert logged_values(cluster) == []
    pipeline(admin, f"{SET} EA", "PSUBSCRIBE __key*")
    app.ask(script("redis.call('SET', 'k', 1)"))
    assert heard(admin) == ["set k"]


# Events


def test_a_key_expires_once_at_every_node_across_a_failover():
    cluster = notifying("KEx")
    subscribers = [listen(cluster, id) for id in "BC"]
    pipeline(cluster.client("B"), "SET a 1 PX 50", "SELECT 7", "SET b 1 PX 2000")
    cluster.run(300)
    cluster.crash("A")
    cluster.run(5000)
    expected = ["__keyspace@0__:a expired", "expired a", "__keyspace@7__:b expired", "__keyevent@7__:expired b"]
    assert list(map(heard, subscribers)) == [expected] * 2


@pytest.mark.parametrize(
    ("request_", "more"),
    [("GET k", []), ("DEL k", []), ("LSET k 0 v", []), (script("redis.call('INCR', 'k')"), ["incrby k"])],
)
def test_a_command_that_finds_an_expired_key_reports_that_first(request_, more):
    cluster = notifying()
    client, subscriber = cluster.client("A"), listen(cluster)
    client.ask("SET k 1 PX 5")
    cluster.now_ms += 10  # No turn runs, so the leader has not deleted the key.
    client.ask(request_)
    assert heard(subscriber) == ["set k", "expire k", "expired k", *more]


def test_a_returned_element_is_a_push_and_receipts_have_no_events():
    cluster = notifying("EAn")
    pipeline(cluster.client("A"), "RPUSH queue:l job", "ZADD queue:z 1 job")
    subscriber = listen(cluster)
    cluster.client("B").ask("BLMOVE queue:l busy RIGHT LEFT 0")
    cluster.client("B").ask("BZPOPMIN queue:z 0")
    cluster.crash("B")
    assert ", ".join(heard(subscriber)) == (
        "new busy, lpush busy, rpop queue:l, del queue:l, zpopmin queue:z, del queue:z"
    )
    cluster.run(11_000)
    assert ", ".join(heard(subscriber)) == "new queue:z, zadd queue:z, lrem busy, del busy, new queue:l, rpush queue:l"


def test_a_wide_command_has_one_event():
    cluster = notifying()
    subscriber, members = listen(cluster), " ".join(map(str, range(4500)))
    assert pipeline(cluster.client("B"), f"SADD k {members}", f"SREM k {members}") == [4500, 4500]
    assert heard(subscriber) == ["sadd k", "srem k", "del k"]


# Limits


def test_a_very_long_key_has_no_channel_of_its_own():
    cluster = notifying("KE$")
    subscriber, key = listen(cluster), "k" * events.CHANNEL_KEY_BYTES_MAX
    cluster.client("A").ask(mset([key, key + "k"]))
    assert heard(subscriber) == [f"__keyspace@0__:{key} set", f"set {key}", f"set {key}k"]


def test_events_count_toward_the_record_but_not_toward_the_transaction_limit(monkeypatch):
    assert running.EFFECTS_BYTES_MAX == TRANSACTION_BYTES_MAX
    cluster = notifying("KEA", transaction_bytes_max=4096, batch_bytes_max=1024)
    subscriber, requests = listen(cluster), ("MULTI", mset(range(140)), "EXEC")
    assert pipeline(cluster.client("A"), *requests)[-1] == [b"OK"]
    monkeypatch.setattr(running, "EFFECTS_BYTES_MAX", 8192)
    assert "keyspace notifications exceed" in pipeline(cluster.client("A"), *requests)[-1]
    assert len(heard(subscriber)) == 280


def test_a_write_with_too_many_events_succeeds_and_disconnects_their_subscribers(monkeypatch):
    monkeypatch.setattr(events, "BATCH_BYTES_MAX", 100)
    cluster = notifying()
    requests = "SUBSCRIBE __keyevent@0__:set", "PSUBSCRIBE *", "PSUBSCRIBE __keyevent@?__:*"
    affected = [listen(cluster, at, request) for at, request in zip("ABC", requests, strict=True)]
    others = [listen(cluster, "C", request) for request in ("SUBSCRIBE news", "PSUBSCRIBE news:*")]
    assert cluster.client("B").ask(mset(range(9))) == b"OK"
    assert list(map(heard, affected)) == [["set 0", "set 1"]] * 3
    assert [client.is_closed for client in affected + others] == [True] * 3 + [False] * 2
    subscriber = listen(cluster)
    assert cluster.client("B").ask("DEL 8") == 1
    assert heard(subscriber) == ["del 8"]


def test_an_aborted_script_leaves_no_events_and_no_gap(monkeypatch):
    monkeypatch.setattr(events, "BATCH_BYTES_MAX", 100)
    cluster = notifying(transaction_bytes_max=2048, batch_bytes_max=1024)
    subscriber, aborted = listen(cluster), script("for i = 1, 999 do redis.call('SET', i, i) end")
    assert codes(pipeline(cluster.client("A"), "INCR a", aborted, "INCR b")) == [1, "-ERR", 1]
    assert heard(subscriber) == ["incrby a", "incrby b"]


def test_a_client_cannot_announce_a_gap():
    assert "reserved" in str(led_by("A").client("B").ask([b"PUBLISH", events.DROPPED, b""]))


def test_expiry_during_a_slow_commit_drops_no_events(monkeypatch):
    monkeypatch.setattr(events, "BATCH_BYTES_MAX", 10_000)
    cluster = notifying("Ex", batch_bytes_max=1024)
    subscriber = listen(cluster)
    cluster.client("A").ask(script("for i = 1, 600 do redis.call('SET', i, i, 'PX', 10) end"))
    cluster.stop_disk("B", "C")
    cluster.run(200)
    cluster.start_disk("B", "C")
    assert len(heard(subscriber)) == 600


def test_full_disks_still_allow_deletion_expiry_and_the_same_setting():
    cluster = notifying("Egx")
    client, keys = cluster.client("A"), [f"key:{number}" for number in range(1900)]
    pipeline(client, mset(["first", *keys]), "SET brief 1 PX 1500")
    cluster.fill_disk(*"ABC")
    client.send("SET stuck 1")
    cluster.run(100)
    cluster.fill_disk(*"ABC", reserve=100)
    cluster.run(500)
    client, subscriber = cluster.client("A"), listen(cluster, "A")
    assert codes([client.wait_for(each) for each in ("SET k 1", f"{SET} Egx", "DEL first")]) == ["-MISCONF", b"OK", 1]
    assert heard(subscriber) == ["del first"]
    before = cluster.hosts["A"].log.counters.bytes_written
    assert client.wait_for(f"DEL {' '.join(keys)}") == len(keys)
    assert cluster.hosts["A"].log.counters.bytes_written - before < RESERVE_APPEND_BYTES_MAX
    assert subscriber.is_closed
    cluster.run(1500)
    assert cluster.local("A", "brief") is None
    cluster.free_disk(*"ABC")
    check_converged(cluster, 2000)
    subscriber = listen(cluster)
    client.wait_for("DEL stuck")
    assert heard(subscriber) == ["del stuck"]
