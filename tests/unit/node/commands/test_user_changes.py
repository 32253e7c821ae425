"""ACL SETUSER, DELUSER and IMPORT."""

import pytest

from kvnode.access.users import hash_password
from kvnode.cli.inspect_log import entries
from kvnode.node import events as ev
from kvnode.node.commands import user_changes
from tests.support.every_command import USERS
from tests.support.node.secured import load_users, log_in, secured

HASH = hash_password(b"web-pw")


def line_of(client, name):
    return next((line.decode() for line in client.ask("ACL LIST") if line.split()[1] == name.encode()), None)


def test_rules_from_different_nodes_add_up():
    cluster = secured()
    a, b, c = (log_in(cluster, id, "admin") for id in "ABC")
    a.send("ACL SETUSER web on >web-pw")
    b.send("ACL SETUSER web ~web:* +get")
    c.send([b"ACL", b"SETUSER", b"web", b"(~other +set)"])
    cluster.run(10)
    assert a.take() + b.take() + c.take() == [b"OK"] * 3
    assert line_of(b, "web") == f"user web on #{HASH} ~web:* resetchannels -@all +get (~other resetchannels -@all +set)"
    assert c.ask("ACL SAVE") == b"OK"
    assert (c.ask("ACL DELUSER web web missing"), line_of(b, "web")) == (1, None)


@pytest.mark.parametrize(
    ("rule", "error"),
    [("+gte", "rule 2 (+gte): unknown command"), ("hunter2", "rule 2: this is not a rule"), ("<hunter2", "rule 2: ")],
)
def test_a_bad_rule_is_named_and_changes_nothing(rule, error):
    admin = log_in(secured(), "B", "admin")
    admin.ask("ACL SETUSER web on +get")
    before = line_of(admin, "web")
    reply = admin.ask(f"ACL SETUSER web off {rule}")
    assert error in reply
    assert "hunter2" not in reply
    assert line_of(admin, "web") == before


def test_repeating_a_change_logs_nothing():
    cluster = secured()
    admin = log_in(cluster, "A", "admin")
    admin.ask("ACL SETUSER web on >web-pw ~a +get")
    log = cluster.log("A")
    assert admin.ask("ACL SETUSER web on >web-pw ~a +get") == b"OK"
    assert cluster.log("A") == log


@pytest.mark.parametrize("request_", ["SETUSER admin off", "DELUSER web admin", "SETUSER default on", "IMPORT default"])
def test_a_local_user_cannot_be_changed(request_):
    admin = log_in(secured(), "B", "admin")
    admin.ask("ACL SETUSER web")
    before = admin.ask("ACL LIST")
    assert "ACL file" in admin.ask(f"ACL {request_}")
    assert admin.ask("ACL LIST") == before


def test_a_local_user_hides_a_cluster_user():
    cluster = secured()
    load_users(cluster, USERS + b"user web on >local +ping\n", "B")
    log_in(cluster, "A", "admin").ask("ACL SETUSER web on >web-pw")
    admin = log_in(cluster, "B", "admin")
    origins = admin.ask("ACL ORIGINS")
    assert origins[origins.index(b"web") + 1] == b"both"
    assert b"acl_shadowed_users:1" in admin.ask("INFO security")
    assert cluster.client("B").ask("AUTH web web-pw").startswith("-WRONGPASS")
    assert cluster.client("B").ask("AUTH web local") == b"OK"


def test_an_imported_user_stays_connected_when_it_leaves_the_file():
    cluster = secured(b"user web on >web-pw ~k +@all\n")
    client, admin = log_in(cluster, "B", "web"), log_in(cluster, "C", "admin")
    assert admin.ask("ACL IMPORT web") == b"OK"
    cluster.run(300)
    load_users(cluster, USERS)
    assert client.ask("SET k v") == b"OK"
    assert admin.ask("ACL SETUSER web -set") == b"OK"
    assert client.wait_for("SET k w").startswith("-NOPERM")


@pytest.mark.parametrize("rules", ["~shop:* &* +@all", "~* +@all", "~* &* +@all -flushall", "(~* &* +@all)"])
@pytest.mark.parametrize("request_", ["SETUSER evil on nopass +@all", "DELUSER other", "IMPORT web"])
def test_only_a_user_with_all_rights_changes_users(rules, request_):
    cluster = secured(f"user web on >web-pw {rules}\n".encode())
    assert log_in(cluster, "B", "web").ask(f"ACL {request_}").startswith("-NOPERM")


@pytest.mark.parametrize("words", [[b"ACL", b"SETUSER"], [user_changes.SET]])
def test_neither_a_script_nor_a_transaction_changes_users(words):
    admin = log_in(secured(), "A", "admin")
    assert admin.ask([b"EVAL", b"return redis.call(unpack(ARGV))", b"0", *words, b"web"]).startswith("-ERR")
    admin.ask("MULTI")
    assert admin.ask([*words, b"web"]).startswith("-ERR")
    assert admin.ask("EXEC").startswith("-EXECABORT")
    assert line_of(admin, "web") is None


@pytest.mark.parametrize("at", "AB")
def test_a_user_who_deletes_itself_gets_the_reply(at):
    cluster = secured()
    log_in(cluster, "A", "admin").ask("ACL SETUSER web on >web-pw ~* &* +@all")
    client = log_in(cluster, at, "web").send("ACL DELUSER web")
    cluster.run(300)
    assert (client.take(), client.is_closed) == ([1], True)


def test_no_password_or_hash_is_shown():
    cluster = secured()
    admins, monitors = ([log_in(cluster, id, "admin") for id in "AB"] for _ in range(2))
    for admin, monitor in zip(admins, monitors, strict=True):
        admin.ask("CONFIG SET slowlog-log-slower-than 0")
        monitor.ask("MONITOR")
    admins[1].ask("ACL SETUSER web on >web-pw")
    record = cluster.hosts["A"].records[-1]
    assert HASH in repr(record.entries)
    assert "web-pw" not in repr(cluster.hosts["A"].raws)
    shown = [entries.line(record, 0), entries.as_object(record, 0), *[monitor.take() for monitor in monitors]]
    shown += [admin.ask(request) for admin in admins for request in ("SLOWLOG GET", "CHANGES 0", "CONFIG GET *")]
    assert "user:web" in shown[0]
    assert HASH[:16] not in repr(shown)
    assert "web-pw" not in repr(shown)


@pytest.mark.parametrize("obstacle", ["CLIENT PAUSE 600000", "CONFIG SET maxmemory 1", "full disks"])
@pytest.mark.parametrize("at", "AB")
def test_a_user_can_always_be_revoked(obstacle, at):
    cluster = secured()
    admin = log_in(cluster, "A", "admin")
    admin.ask("SET k v")
    admin.ask("ACL SETUSER web on >web-pw")
    if obstacle == "full disks":
        cluster.fill_disk(*"ABC", reserve=100_000)
        for host in cluster.hosts.values():
            host.post(ev.DISK_FULL, "No space left on device")
        cluster.run(1000)
        assert admin.wait_for("SET k w").startswith("-MISCONF")
    else:
        assert admin.wait_for(obstacle) == b"OK"
    assert log_in(cluster, at, "admin").wait_for("ACL DELUSER web") == 1
    assert cluster.client("C").wait_for("AUTH web web-pw").startswith("-WRONGPASS")


@pytest.mark.parametrize("at", "AB")
def test_no_user_is_logged_below_cluster_version_4(at):
    cluster = secured(cluster_version_max=3)
    assert "cluster version 4" in log_in(cluster, at, "admin").wait_for("ACL SETUSER web")
    assert cluster["A"].applier.keyspace.settings == {}


def test_limits(monkeypatch):
    monkeypatch.setattr(user_changes, "USERS_MAX", 1)
    admin = log_in(secured(), "B", "admin")
    patterns = [f"~{number:0100}" for number in range(1000)]
    assert admin.ask(f"ACL SETUSER web {' '.join(patterns[:500])}") == b"OK"
    assert "too long" in admin.ask(f"ACL SETUSER web {' '.join(patterns[500:])}")
    assert "too many users" in admin.ask("ACL SETUSER other")
    assert admin.ask("ACL SETUSER web reset") == b"OK"
