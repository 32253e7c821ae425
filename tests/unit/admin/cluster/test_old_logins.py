"""`kvnode user rotate --finish` names the clients that it disconnects."""

import io
from pathlib import Path

import pytest
from click.testing import CliRunner

from kvnode import versions
from kvnode.cli import main
from kvnode.cli.common import warn
from tests.support.node.secured import load_users
from tests.support.small_cluster import led_by

USERS = b"user default off\nuser admin on >secret ~* &* +@all\nuser local on >old +@connection\n"
FINISH = "user rotate app --finish"


class Keyboard(io.BytesIO):
    def isatty(self):
        return True


@pytest.fixture(autouse=True)
def _as_admin(monkeypatch):
    monkeypatch.setenv("KVCLIENT_USER", "admin")
    monkeypatch.setenv("KVCLIENT_PASSWORD", "secret")


def connect(tools, id, login, name):
    client = tools.cluster.client(id)
    assert client.wait_for(f"AUTH {login}") == client.wait_for(f"CLIENT SETNAME {name}") == b"OK"
    return client


def begin_rotation(tools):
    load_users(tools.cluster, USERS)
    connect(tools, "A", "admin secret", "bystander").wait_for("ACL SETUSER app on >old >new +@connection")
    return connect(tools, "B", "app new", "updated")


def use_tunnel(tools, monkeypatch):
    tools.hidden = set("ABC")
    monkeypatch.setenv("KVCLIENT_NODES", tools.tunnel("localhost:7000", "A"))


@pytest.mark.parametrize("is_tunneled", [False, True])
def test_a_script_is_warned_of_exactly_the_clients_that_are_disconnected(tools, monkeypatch, is_tunneled):
    updated = begin_rotation(tools)
    outdated = [connect(tools, id, "app old", "worker") for id in "ABC"]
    if is_tunneled:
        use_tunnel(tools, monkeypatch)
    output = tools.run(FINISH)
    assert "name=worker (3 connections)\n" in output
    assert (output.count("name="), "[y/N]" in output) == (1, False)
    tools.cluster.run(200)
    assert [each.is_closed for each in (updated, *outdated)] == [False, True, True, True]


@pytest.mark.parametrize(
    ("password", "option", "typed", "code", "is_closed"),
    [
        ("old", "", b"\n", 1, False),
        ("old", "", b"y\n", 0, True),
        ("old", "--yes", b"", 0, True),
        ("new", "", b"", 0, False),
    ],
)
def test_a_terminal_is_asked_only_if_a_client_is_affected(tools, password, option, typed, code, is_closed):
    begin_rotation(tools)
    client = connect(tools, "C", f"app {password}", "worker")
    warn.cache_clear()
    result = CliRunner().invoke(main, f"{FINISH} {option}", input=Keyboard(typed))
    tools.cluster.run(200)
    assert (result.exit_code, "[y/N]" in result.stderr, client.is_closed) == (code, bool(typed), is_closed)
    assert ("name=worker" in result.stderr) == (password == "old")


def test_members_that_cannot_be_asked_are_named(tools, monkeypatch):
    tools.cluster = led_by("A", cluster_version_max=versions.OLD_LOGINS - 1)
    begin_rotation(tools)
    use_tunnel(tools, monkeypatch)
    assert "the clients of B, C cannot be listed" in tools.run(FINISH)


def test_an_application_cannot_list_the_logins(tools):
    client = begin_rotation(tools)
    assert client.wait_for("ACL OLDLOGINS app").startswith("-NOPERM")
    assert client.wait_for("RELAY A ACL OLDLOGINS app").startswith("-NOPERM")


@pytest.mark.parametrize(
    ("state", "warning"),
    [("pushed", "name=worker (1 connection)"), ("not pushed", "every client of local"), ("down", "were not checked")],
)
def test_the_clients_of_a_local_user_are_checked_too(tools, state, warning):
    Path("users.acl").write_bytes(rotated := USERS.replace(b">old", b">old >new"))
    load_users(tools.cluster, rotated if state == "pushed" else USERS)
    connect(tools, "B", "local old", "worker")
    if state == "down":
        tools.cluster.crash(*"ABC")
    output = tools.run("user rotate local --finish --acl-file users.acl")
    assert warning in output
    assert "(1 removed)" in output
