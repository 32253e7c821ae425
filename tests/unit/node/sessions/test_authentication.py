"""AUTH, HELLO and RESET, the limits on connections that have not authenticated, and reloaded users."""

import pytest

from kvnode.access.throttle import BURST, INTERVAL_MS
from kvnode.node import events as ev
from kvnode.node.sessions.gate import TOO_MUCH_INPUT, UNAUTHENTICATED_MS_MAX, changes_user
from tests.support.every_command import SPECS, USERS, as_array
from tests.support.node.clients import codes
from tests.support.node.secured import load_users, log_in, pipeline, secured
from tests.support.small_cluster import led_by

at_any_node = pytest.mark.parametrize("id", ["A", "B"], ids=["leader", "follower"])
NO_AUTH = "-NOAUTH Authentication required."
WRONG = "-WRONGPASS invalid username-password pair or user is disabled."
APP = b"user app on >app-pw ~* &* +@all\n"


def session_of(client):
    return client.host.up.sessions.clients[client.id]


def test_exactly_three_commands_change_the_user():
    names = {spec.name.partition("|")[0].encode() for spec in SPECS}
    for spell in (bytes.upper, bytes.lower, bytes.title):
        assert {name for name in names if changes_user(spell(name))} == {b"AUTH", b"HELLO", b"RESET"}


def test_an_open_node_answers_auth_as_redis_does():
    client = led_by("A").client("A")
    assert client.ask("AUTH x").startswith("-ERR AUTH <password> called without any password configured")
    assert pipeline(client, "AUTH default x", "AUTH app x", "AUTH a b c") == [b"OK", WRONG, "-ERR syntax error"]
    assert client.ask("ACL WHOAMI") == b"default"


@at_any_node
def test_a_password_protects_the_default_user(id):
    cluster = led_by("A")
    load_users(cluster, b"user default on >pw ~* &* +@all")
    client = cluster.client(id)
    assert pipeline(client, "PING", "AUTH wrong", "PING", "AUTH pw", "PING") == [
        NO_AUTH,
        WRONG,
        NO_AUTH,
        b"OK",
        b"PONG",
    ]
    assert pipeline(client, "AUTH wrong", "PING", "RESET", "PING") == [WRONG, b"PONG", b"RESET", NO_AUTH]


def test_hello_authenticates_and_changes_nothing_if_it_fails():
    client = secured().client("A")
    assert client.ask("HELLO 3").startswith("-NOAUTH HELLO must be called with the client already authenticated")
    assert pipeline(client, "HELLO 3 AUTH admin wrong SETNAME x", "AUTH default x") == [WRONG, WRONG]
    assert (session_of(client).protocol, session_of(client).info.name) == (2, b"")
    assert client.ask("HELLO 3 AUTH admin admin-pw SETNAME x")[b"proto"] == 3
    assert b" user=admin " in client.ask("CLIENT INFO")


def test_errors_do_not_repeat_a_password():
    client = secured().client("A")
    replies = pipeline(client, "AUHT admin hunter2", "hunter2", "HELLO 3 AUTH admin my hunter2", "AUTH hunter2 x")
    assert codes(replies) == ["-NOAUTH", "-NOAUTH", "-ERR", "-WRONGPASS"]
    assert "hunter2" not in str(replies)


@at_any_node
def test_each_command_of_a_pipeline_has_the_user_that_precedes_it(id):
    cluster = secured()
    as_admin, as_confined = "AUTH admin admin-pw", "HELLO 2 AUTH confined confined-pw"
    client = cluster.client(id)
    replies = pipeline(client, as_admin, "INCR n", as_confined, "INCR n", as_admin, "INCR n", "RESET", "INCR n")
    assert codes(replies[1::2]) == [1, "-NOPERM", 2, "-NOAUTH"]
    assert session_of(client).input.queued_bytes == 0


@at_any_node
def test_input_that_arrives_while_auth_waits_is_checked_afterward(id):
    cluster = secured()
    client = log_in(cluster, id, "admin")
    client.send("BLPOP queue 0", "AUTH confined confined-pw")
    cluster.settle()
    assert pipeline(client, "SET secret 1") == []
    log_in(cluster, id, "admin").ask("RPUSH queue job")
    cluster.run(100)
    assert codes(client.take()) == [[b"queue", b"job"], b"OK", "-NOPERM"]


def test_a_script_that_is_retried_keeps_the_user_that_sent_it():
    cluster = secured()
    client = log_in(cluster, "A", "confined")
    cluster.stop_disk("A", "B", "C")
    script = [b"EVAL", b"redis.call('INCR', 'app:n') return redis.pcall('GET', 'secret')", b"0"]
    assert pipeline(client, script, "AUTH admin admin-pw") == []
    assert session_of(client).login.username == b"confined"
    cluster.start_disk("A", "B", "C")
    cluster.run(100)
    assert codes(client.take()) == ["-ERR", b"OK"]


@at_any_node
def test_auth_is_refused_inside_a_transaction(id):
    client = log_in(secured(), id, "confined")
    replies = pipeline(client, "MULTI", "AUTH admin admin-pw", "SET secret 1", "EXEC", "ACL WHOAMI")
    assert codes(replies) == [b"OK", "-ERR", "-NOPERM", "-EXECABORT", b"confined"]


@at_any_node
def test_held_commands_are_answered_after_a_half_close(id):
    cluster = secured()
    client = cluster.client(id).send("AUTH admin admin-pw", "SET k 1", "RESET", "GET k")
    client.host.post_from_client(ev.CLIENT_EOF, client.id)
    cluster.settle()
    assert (client.take(), client.is_closed) == ([b"OK", b"OK", b"RESET", NO_AUTH], True)


def test_held_commands_are_dropped_with_the_commands_before_them():
    cluster = secured()
    client = log_in(cluster, "A", "admin").send("BLPOP queue 0", "AUTH admin admin-pw", "SET k 1")
    cluster.settle()
    client.host.post_from_client(ev.CLIENT_EOF, client.id)
    cluster.run(100)
    assert (client.is_closed, cluster.local("A", "k")) == (True, None)


def test_a_long_pipeline_of_denied_commands_is_answered_in_order():
    client = log_in(secured(), "A", "confined")
    replies = pipeline(client, *["GET secret", "INCR app:n"] * 2_500)
    assert (set(codes(replies[::2])), replies[1::2]) == ({"-NOPERM"}, list(range(1, 2_501)))
    assert session_of(client).input.queued_bytes == 0
    assert "cmdstat_get:calls=0,usec=0,usec_per_call=0.00,rejected_calls=2500" in client.ask("INFO all").decode()


# Before authentication

LARGE_SET = as_array([b"SET", b"k", b"x" * 100_000])


@pytest.mark.parametrize("data", [LARGE_SET, LARGE_SET[:20_000], b"PING\r\n" * 2_000], ids=["large", "partial", "many"])
@pytest.mark.parametrize("first", [b"", b"AUTH admin wrong\r\n", b"AUTH admin admin-pw\r\nRESET\r\n"])
def test_unauthenticated_input_is_limited(first, data):
    cluster = secured()
    client = cluster.client("A")
    client.send_bytes(first + data)
    cluster.settle()
    assert (client.replies[-1], client.is_closed) == (f"-{TOO_MUCH_INPUT}", True)
    assert len(client.replies) < 1_000


@at_any_node
def test_a_large_pipeline_may_follow_auth(id):
    cluster = secured()
    client = cluster.client(id)
    client.send_bytes(b"AUTH admin admin-pw\r\n" + LARGE_SET[:50_000])
    client.send_bytes(LARGE_SET[50_000:] + b"STRLEN k\r\n")
    cluster.settle()
    assert client.take() == [b"OK", b"OK", 100_000]
    assert not session_of(client).input.is_paused


def test_a_connection_must_authenticate_in_time():
    cluster = secured(heartbeat_ms=5_000, election_timeout_ms=20_000, election_timeout_max_ms=30_000)
    silent, admin = cluster.client("A"), log_in(cluster, "A", "admin")
    cluster.run(UNAUTHENTICATED_MS_MAX - 1_000)
    assert not silent.is_closed
    cluster.run(2_100)
    assert (silent.is_closed, admin.ask("PING")) == (True, b"PONG")


@at_any_node
def test_failures_slow_down_further_attempts_from_the_address(id):
    cluster = secured()
    guessers = [cluster.client(id).send(f"AUTH admin guess{number}") for number in range(BURST + 5)]
    cluster.settle()
    right = cluster.client(id).send("AUTH admin admin-pw")
    right.send_bytes(LARGE_SET)
    cluster.settle()
    assert [each.replies for each in (*guessers, right)] == [[WRONG]] * BURST + [[]] * 6
    assert session_of(right).input.is_paused
    assert log_in(cluster, id, "confined").ask("PING") == b"PONG"
    cluster.run(4 * INTERVAL_MS)
    assert not right.replies
    cluster.run(4 * INTERVAL_MS)
    assert [each.replies for each in (*guessers, right)] == [[WRONG]] * (BURST + 5) + [[b"OK", b"OK"]]


def test_clients_with_an_old_password_do_not_slow_down_the_others():
    cluster = secured()
    assert pipeline(cluster.client("A"), *["AUTH admin old"] * 5 * BURST) == [WRONG] * 5 * BURST
    assert log_in(cluster, "A", "admin").ask("PING") == b"PONG"


def test_throttled_attempts_do_not_pile_up():
    cluster = secured()
    guessers = [cluster.client("A").send(f"AUTH admin guess{number}") for number in range(100)]
    guessers[-1].host.post_from_client(ev.CLIENT_EOF, guessers[-1].id)
    cluster.run(100)
    assert guessers[-1].is_closed
    cluster.run(4_000)
    replies = [reply for each in guessers for reply in each.take()]
    assert (len(replies), set(codes(replies))) == (100, {"-WRONGPASS", "-ERR"})
    assert replies.count(WRONG) <= BURST + 4_100 / INTERVAL_MS


# Reloaded users


@at_any_node
@pytest.mark.parametrize(
    "changed",
    [b"", APP.replace(b" on ", b" off "), APP.replace(b"app-pw", b"new"), b"user app on >app-pw ~x &x +@all"],
    ids=["removed", "off", "other password", "other patterns"],
)
def test_revoking_a_user_ends_its_blocked_reads_and_subscriptions(id, changed):
    cluster = secured(APP)
    waits = "BLPOP queue 0", "XREAD BLOCK 0 STREAMS stream $", "SUBSCRIBE news", "PSUBSCRIBE n*", "SSUBSCRIBE news"
    clients = [log_in(cluster, id, "app").send(request) for request in waits]
    clients.append(log_in(cluster, id, "app").send("MULTI", "SET k 1"))
    cluster.run(100)
    for client in clients:
        client.take()
    load_users(cluster, USERS + changed)
    admin = log_in(cluster, "A", "admin")
    pipeline(admin, "RPUSH queue job", "XADD stream * a 1", "PUBLISH news x", "SPUBLISH news x")
    cluster.run(100)
    if b"~x" in changed:  # As in Redis, only the transaction fails.
        assert clients.pop().ask("EXEC").startswith("-NOPERM")
    assert [(client.is_closed, client.replies) for client in clients] == [(True, [])] * len(clients)
    assert (admin.ask("LLEN queue"), admin.ask("GET k")) == (1, None)


@at_any_node
@pytest.mark.parametrize("login", ["AUTH low low-pw", "HELLO 3 AUTH low low-pw"])
@pytest.mark.parametrize("subscribe", ["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"])
def test_a_subscription_cannot_pass_to_a_user_who_may_not_have_it(id, login, subscribe):
    client = log_in(secured(APP + b"user low on >low-pw &other +@all"), id, "app")
    pipeline(client, "HELLO 3", f"{subscribe} news")
    assert codes(pipeline(client, login, "ACL WHOAMI", "AUTH admin admin-pw")) == ["-NOPERM", b"app", b"OK"]


def test_swapped_credentials_do_not_reach_the_acl_log():
    cluster = secured()
    client = cluster.client("A")
    assert pipeline(client, "AUTH admin-pw admin", "AUTH amdin admin-pw") == [WRONG, WRONG]
    assert client.ask([b"AUTH", b"admin-pw", b""]) == WRONG
    entries = str(log_in(cluster, "A", "admin").ask("ACL LOG"))
    assert ("admin-pw" in entries, "amdin" in entries) == (False, True)


def test_a_reload_keeps_the_connections_that_are_still_allowed():
    cluster = secured(APP)
    waiter, subscriber, idle = (log_in(cluster, "B", "app") for _ in range(3))
    anonymous = cluster.client("B")
    waiter.send("BLPOP queue 0")
    subscriber.ask("SUBSCRIBE news")
    load_users(cluster, USERS + b"user app on >app-pw >second ~queue &news +@all -flushall")
    assert codes(pipeline(idle, "FLUSHALL", "RPUSH queue job", "PUBLISH news x")) == ["-NOPERM", 1, 1]
    cluster.run(100)
    assert (waiter.take(), subscriber.take()) == ([[b"queue", b"job"]], [[b"message", b"news", b"x"]])
    assert anonymous.ask("AUTH app second") == b"OK"


@pytest.mark.parametrize("default", [b"off", b"on >pw ~* &* +@all"])
def test_protecting_the_default_user_closes_anonymous_connections(default):
    cluster = led_by("A")
    load_users(cluster, APP)
    anonymous, named = cluster.client("A"), log_in(cluster, "A", "app")
    assert b"default_user:open\r\nanonymous_clients:1\r\n" in anonymous.ask("INFO security")
    connecting = cluster.client("A")
    cluster.settle()
    load_users(cluster, APP + b"user default " + default)
    assert (anonymous.is_closed, named.is_closed) == (True, False)
    assert b"anonymous_clients:0" in named.ask("INFO security")
    assert pipeline(connecting, "PING", "AUTH app app-pw", "PING") == [NO_AUTH, b"OK", b"PONG"]


def test_client_kill_finds_the_connections_of_a_user():
    cluster = secured()
    admin, confined = log_in(cluster, "A", "admin"), log_in(cluster, "A", "confined")
    assert pipeline(admin, "CLIENT KILL USER confined", "CLIENT KILL USER x") == [1, "-ERR No such user 'x'"]
    assert (admin.is_closed, confined.is_closed) == (False, True)
