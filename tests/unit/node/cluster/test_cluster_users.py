"""Cluster users: a change holds at every node once it is acknowledged, also at one that has not applied it yet."""

import pytest

from kvnode.node import events as ev
from kvnode.node.read_barriers import NO_BARRIER
from tests.support.every_command import USERS
from tests.support.node.secured import load_users, log_in, secured

WRONGPASS = "-WRONGPASS invalid username-password pair or user is disabled."


def change(cluster, request, at="A"):
    assert log_in(cluster, at, "admin").wait_for(f"ACL {request}") in (b"OK", 1)


def with_user(rules="~* &* +@all", **settings):
    cluster = secured(**settings)
    change(cluster, f"SETUSER web on >web-pw {rules}")
    cluster.run(200)
    return cluster


def behind_a_change(cluster, request, client, *requests):
    """Send requests to B after a change of which B hears only later, and return their replies."""
    cluster.hold("A>B")
    change(cluster, request)
    client.send(*requests)
    cluster.run(60)
    cluster.release("A>B")
    cluster.run(400)
    return client.take()


def codes(replies):
    return [reply.split()[0] if isinstance(reply, str) else reply for reply in replies]


@pytest.mark.parametrize("login", ["AUTH web new", "HELLO 2 SETNAME AUTH AUTH admin admin-pw AUTH web new"])
def test_a_new_password_works_at_a_lagging_follower(login):
    cluster = with_user()
    assert behind_a_change(cluster, "SETUSER web >new", cluster.client("B"), login, "ACL WHOAMI")[1] == b"web"


def test_a_dropped_password_fails_at_a_lagging_follower():
    cluster = with_user()
    assert behind_a_change(cluster, "SETUSER web <web-pw", cluster.client("B"), "AUTH web web-pw") == [WRONGPASS]


@pytest.mark.parametrize("rules", ["~* &* +@all", "~k &c +@all"])
@pytest.mark.parametrize(
    "request_", ["SET k v", "GET k", "PUBLISH c m", "SUBSCRIBE c", "CONFIG SET timeout 9", "MONITOR", "SCRIPT FLUSH"]
)
def test_a_revoked_right_is_refused_at_a_lagging_follower(rules, request_):
    cluster = with_user(rules)
    replies = behind_a_change(cluster, "SETUSER web -@all +ping", log_in(cluster, "B", "web"), request_, "PING")
    assert codes(replies) == ["-NOPERM", b"PONG"]
    assert log_in(cluster, "A", "admin").ask("GET k") is None


@pytest.mark.parametrize("revocation", ["DELUSER web", "SETUSER web off", "SETUSER web resetpass >other"])
@pytest.mark.parametrize(
    "request_", ["RPOP k", "LLEN k", "BLPOP k 0", "XREAD BLOCK 0 STREAMS s 0", "CHANGES 0", "WAIT 1 0", "ACL LIST"]
)
def test_a_lagging_follower_disconnects_a_revoked_user_without_a_reply(revocation, request_):
    cluster = with_user()
    client = log_in(cluster, "B", "web")
    assert (client.ask("RPUSH k job"), client.ask("XADD s 1 f v")) == (1, b"1-0")
    assert behind_a_change(cluster, revocation, client, request_) == []
    assert client.is_closed
    assert log_in(cluster, "A", "admin").ask("LLEN k") == 1


def test_a_granted_right_works_at_a_lagging_follower():
    cluster = with_user("~k +get")
    replies = behind_a_change(cluster, "SETUSER web +set", log_in(cluster, "B", "web"), "SET k v", "GET k", "DEL k")
    assert codes(replies) == [b"OK", b"v", "-NOPERM"]


def test_a_change_that_revokes_nothing_repeats_and_fails_no_command():
    cluster = with_user()
    client = log_in(cluster, "B", "web")
    replies = behind_a_change(cluster, "SETUSER web >second", client, "RPUSH k a", "INCR n", "BLPOP k 0", "GET n")
    assert replies == [1, 1, [b"k", b"a"], b"1"]


def test_a_lagging_follower_lists_a_new_user_for_a_local_admin():
    cluster = with_user()
    (names,) = behind_a_change(cluster, "SETUSER new", log_in(cluster, "B", "admin"), "ACL USERS")
    assert b"new" in names


def test_a_transaction_with_one_revoked_command_does_nothing():
    cluster = with_user()
    client = log_in(cluster, "B", "web")
    replies = behind_a_change(cluster, "SETUSER web -incr", client, "MULTI", "SET k v", "INCR n", "EXEC", "GET k")
    assert codes(replies) == [b"OK", b"QUEUED", b"QUEUED", "-NOPERM", None]


def test_a_script_runs_with_the_new_rules():
    cluster = with_user()
    script = [b"EVAL", b"return redis.call('SET', 'k', 'v')", b"0"]
    (reply,) = behind_a_change(cluster, "SETUSER web -set", log_in(cluster, "B", "web"), script)
    assert "can't run this command" in reply


@pytest.mark.parametrize("request_", ["SET k v", "GET k", "CONFIG SET timeout 9"])
def test_a_deposed_leader_refuses_a_revoked_right(request_):
    cluster = with_user()
    client = log_in(cluster, "A", "web")
    cluster.hold("A")
    cluster.elect("C")
    change(cluster, "SETUSER web -@all", at="C")
    client.send(request_)
    cluster.settle()
    cluster.release("A")
    cluster.run(1000)
    assert codes(client.take()) == ["-NOPERM"]


def test_a_new_leader_returns_a_request_that_arrived_before_it_had_applied_the_revocation():
    cluster = with_user()
    client = log_in(cluster, "B", "web")
    change(cluster, "SETUSER web -set")
    cluster.crash("A")
    assert all(b"-set" not in cluster[id].context.settings.values[b"user:web"] for id in "BC")
    client.send("SET k v")
    cluster.elect("C")
    cluster.run(500)
    assert codes(client.take()) == ["-NOPERM"]


def test_an_uncommitted_change_has_no_effect():
    cluster = with_user()
    client, admin = log_in(cluster, "A", "web"), log_in(cluster, "A", "admin")
    cluster.stop_disk("B", "C")
    admin.send("ACL SETUSER web resetpass >new")
    cluster.run(100)
    assert cluster.client("A").wait_for("AUTH web new") == WRONGPASS
    assert client.ask("PING") == b"PONG"


def test_a_restarted_node_without_a_quorum_admits_only_local_users():
    cluster = with_user()
    log_in(cluster, "B", "web").ask("SET k v")
    cluster.crash("B")
    change(cluster, "DELUSER web")
    cluster.crash("A", "C")
    cluster.start("B")
    load_users(cluster, USERS, "B")
    client = cluster.client("B").send("AUTH web web-pw", "READONLY", "GET k")
    admin = log_in(cluster, "B", "admin").send("ACL USERS", "AUTH web web-pw")
    cluster.run(4500)
    assert (client.take(), client.is_closed) == ([], True)
    (names,) = admin.take()
    assert b"admin" in names
    assert cluster.hosts["B"].access.get(b"web") is None  # The HTTP port looks there.


def test_a_login_that_times_out_drops_no_earlier_command():
    cluster = with_user(request_timeout_ms=500)
    client = log_in(cluster, "B", "admin").send("BLPOP none 1", "PING")
    cluster.run(50)
    cluster.hosts["B"].node.read_barriers.request = lambda: NO_BARRIER
    client.send("AUTH web web-pw")
    cluster.run(2000)
    assert (client.take()[1:], client.is_closed) == ([b"PONG"], True)


def test_a_login_waits_through_an_election():
    cluster = with_user()
    cluster.crash("A")
    assert cluster.client("B").wait_for("AUTH web web-pw") == b"OK"


@pytest.mark.parametrize("request_", ["READONLY", "SUBSCRIBE c", "MONITOR"])
def test_an_isolated_node_disconnects_cluster_users_that_read_locally(request_):
    cluster = with_user()
    client, monitoring = log_in(cluster, "B", "web"), log_in(cluster, "B", "web")
    client.ask(request_)
    cluster.partition("B")
    cluster.run(5000)
    assert client.is_closed
    assert b"serving:0" in monitoring.ask("INFO replication")


def test_a_subscriber_gets_no_message_from_after_its_revocation():
    cluster = with_user()
    client = log_in(cluster, "B", "web")
    client.ask("SUBSCRIBE c")
    cluster.hold("A>B")
    change(cluster, "SETUSER web resetchannels")
    log_in(cluster, "A", "admin").ask("PUBLISH c secret")
    cluster.release("A>B")
    cluster.run(300)
    assert (client.take(), client.is_closed) == ([], True)


def test_throttled_logins_cost_no_barrier():
    cluster = with_user()
    for number in range(10):
        assert cluster.client("B").ask(f"AUTH web guess{number}") == WRONGPASS
    cluster.hold("B>A")
    client = cluster.client("B").send("AUTH web web-pw")
    cluster.settle()
    assert cluster.messages("B>A") == []
    cluster.release("B>A")
    cluster.run(300)
    assert client.take() == [b"OK"]


def test_a_half_closed_connection_gets_the_replies_behind_its_login():
    cluster = with_user()
    client = cluster.client("B").send("PING", "AUTH web web-pw", "SET k v", "CONFIG GET timeout")
    client.host.post(ev.CLIENT_EOF, client.id)
    cluster.run(100)
    assert (codes(client.take()), client.is_closed) == (["-NOAUTH", b"OK", b"OK", [b"timeout", b"0"]], True)


def test_users_survive_a_checkpoint_and_reach_an_empty_node():
    cluster = with_user(retain_bytes=0)
    change(cluster, "SETUSER gone on >gone-pw")
    assert log_in(cluster, "A", "admin").wait_for("SAVE") == b"OK"
    change(cluster, "DELUSER gone")
    assert log_in(cluster, "A", "admin").wait_for("SAVE") == b"OK"
    cluster.crash("B")
    cluster.wipe("B")
    cluster.start("B")
    cluster.run(3000)
    assert cluster.client("B").wait_for("AUTH web web-pw") == b"OK"
    assert list(cluster["B"].applier.keyspace.settings) == [b"user:web"]


def test_a_blocked_feed_reader_gets_a_write_that_shares_its_record_with_a_change_of_users():
    cluster = with_user()
    reader = log_in(cluster, "B", "web").send("CHANGES $ BLOCK 0")
    writer, admin = log_in(cluster, "A", "web"), log_in(cluster, "A", "admin")
    cluster.run(100)
    writer.send("SET k v")
    admin.send("ACL SETUSER other")
    cluster.run(300)
    assert [entry[0] for entry in cluster.hosts["A"].records[-1].entries] == ["SET", "SETTING"]
    ((_, (row,)),) = reader.take()
    assert row[3:] == [b"SET", b"k", b"v"]
