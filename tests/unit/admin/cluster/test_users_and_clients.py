"""The refusals and the advice of `kvnode user` and `kvnode client-config` on a running cluster."""

from pathlib import Path

import pytest

from kvnode import versions
from tests.support.node.secured import load_users
from tests.support.small_cluster import led_by

USERS = b"""user default off
user admin on >secret ~* &* +@all
user shop on >secret ~shop:* +@all -@admin
user monitor on >secret +info
"""


@pytest.fixture(autouse=True)
def _as_admin(tools, monkeypatch):
    load_users(tools.cluster, USERS)
    monkeypatch.setenv("KVCLIENT_USER", "admin")
    monkeypatch.setenv("KVCLIENT_PASSWORD", "secret")


def can_log_in(tools, file):
    return tools.cluster.client("B").wait_for(f"AUTH app {Path(file).read_text()}") == b"OK"


@pytest.mark.parametrize(
    ("command", "code", "reason"),
    [
        ("add admin --replace", 2, "admin is a local user of A, B, C, so nothing was changed"),
        ("rotate admin", 2, "admin is a local user of A, B, C, so nothing was changed"),
        ("remove admin", 2, "admin is a local user of A, B, C, so nothing was changed"),
        ("rotate app", 1, "there is no user app in the cluster"),
        ("remove app", 1, "there is no user app in the cluster"),
        ("add app --password-file own", 2, "--password-file would give this user your own password"),
        ("add app --save-password own", 2, "own exists and does not hold a password of this user"),
        ("add app nopass --save-password new", 2, "--save-password has nothing to save"),
    ],
)
def test_a_wrong_change_of_a_user_is_refused(tools, command, code, reason):
    Path("own").write_text("secret")
    assert reason in tools.refused(f"user {command}", code)
    assert {path.name: path.read_text() for path in Path().iterdir()} == {"own": "secret"}


@pytest.mark.parametrize("rules", ["+info +USAGE", "+@all -acl|oldlogins", "(+config|cachekeys)", "+usage|0"])
def test_a_user_that_a_rollback_would_hide_needs_the_upgrade_finished(tools, rules):
    tools.cluster = led_by("A", cluster_version_max=versions.ACL_NAMES - 1)
    load_users(tools.cluster, USERS)
    tools.run("user add other ~usage ~a+usage +memory|usage")
    command = f"user add app --save-password new -- {rules}"
    assert f"needs cluster version {versions.ACL_NAMES}" in tools.refused(command)
    tools.run("upgrade finish")
    tools.run(command)
    assert can_log_in(tools, "new")


def test_the_password_of_an_existing_user_is_rotated(tools):
    tools.run("user add app --save-password old")
    assert "`kvnode user rotate` to change the password" in tools.refused("user add app", code=1)
    advice = tools.run("user rotate app --save-password new")
    assert (can_log_in(tools, "old"), can_log_in(tools, "new")) == (True, True)
    tools.follow(advice, "user rotate app --finish")
    assert (can_log_in(tools, "old"), can_log_in(tools, "new")) == (False, True)


def test_an_unconfirmed_change_is_repeated_with_the_same_password(tools):
    command = "user add app --save-password new"
    tools.when_sent("SETUSER", lambda: tools.cluster.crash(*"ABC"))
    assert "run the command again. Until then, the new password is only in new.pending" in tools.run(command, code=1)
    Path("first").write_text(Path("new.pending").read_text())
    tools.cluster.start(*"ABC")
    load_users(tools.cluster, USERS)
    tools.run(command)
    assert (can_log_in(tools, "first"), can_log_in(tools, "new")) == (True, True)


def test_a_local_user_is_imported_before_it_is_changed(tools):
    file, command = Path("users.acl"), "user import shop --acl-file users.acl"
    assert "`kvnode user import shop`" in tools.refused("user remove shop")
    file.write_bytes(USERS.replace(b"~shop:*", b"~*"))
    assert "A has other rules or passwords for shop" in tools.refused(command)
    file.write_bytes(USERS)
    tools.run(command)
    assert "Copy an ACL file without this user there" in tools.refused("user remove shop")
    load_users(tools.cluster, file.read_bytes())
    assert "Removed the user shop from the cluster." in tools.run("user remove shop")


def test_client_config_advises_adding_the_user(tools):
    tools.follow(tools.run("client-config rq"), "user add app")
    assert "warning" not in tools.run("client-config rq")


def test_client_config_prints_the_worker_user_for_workers_only(tools):
    refusal = tools.run("client-config rq --worker", 1)
    tools.follow(refusal, "user add worker")
    tools.follow(refusal, "config set worker_user worker")
    for_workers = tools.run("client-config rq --worker")
    assert ('"worker"' in for_workers, "warning" in for_workers) == (True, False)
    assert "add --worker for the workers" in tools.run("client-config rq")
    assert "can stop the queues" in tools.run("client-config django --app-user worker")


@pytest.mark.parametrize(
    ("options", "code", "text"),
    [
        ("--app-user shop", 0, "the user 'shop' may not write every key"),
        ("--user shop", 0, "the default timeouts are assumed"),
        ("--user monitor", 2, "may run neither CONFIG GET nor SENTINEL MASTERS"),
        ("--node tunnel:1", 0, "the addresses that the nodes announce: host:3000, host:3001, host:3002"),
    ],
)
def test_client_config_says_what_may_not_fit_the_application(tools, options, code, text):
    tools.tunnel("tunnel:1", "B")
    assert text in tools.run(f"client-config rq {options}", code)


def test_the_user_tool_follows_kvnode_cluster_like_the_other_tools(tools, monkeypatch):
    monkeypatch.setenv("KVNODE_CLUSTER", ",".join(f"{id}={tools.address(id)}" for id in "ABC"))
    tools.run("user add app --save-password app.password")
    assert can_log_in(tools, "app.password")


def test_the_user_tool_names_the_config_file_that_overrides_kvclient_nodes(tools, monkeypatch):
    Path("node.toml").touch()
    monkeypatch.setenv("KVNODE_CONFIG", "node.toml")
    assert "node.toml overrides KVCLIENT_NODES" in tools.refused("user add app")
