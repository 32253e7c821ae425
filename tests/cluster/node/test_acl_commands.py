"""Tests `kvnode user` and redis-py's ACL methods against a running node."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
import redis

from tests.support.cluster.harness import eventually, node_environment, program


def kvnode_user(file: Path, *arguments: str) -> str:
    command = [*program("kvnode"), "user", *arguments, "--acl-file", str(file)]
    return subprocess.run(command, env=node_environment(), check=True, capture_output=True, text=True).stdout.strip()


def test_a_user_is_added_rotated_and_removed_while_the_node_runs(make_cluster, tmp_path) -> None:
    file = tmp_path / "users.acl"
    file.write_text("user default on nopass ~* &* +@all\n")
    cluster = make_cluster("A", {"acl_file": file})
    cluster.start()
    cluster.wait_for_leader()
    admin = cluster.client("A")
    old = cluster.client("A", username="app", password=kvnode_user(file, "add", "app", "~app:*", "-hset"))
    eventually(lambda: "app" in admin.acl_users(), "the node reloads the file")
    assert old.set("app:1", "v")
    for denied in (old.flushall, old.acl_list, lambda: old.get("other"), lambda: old.hset("app:2", "f", "v")):
        with pytest.raises(redis.exceptions.NoPermissionError):
            denied()

    new = cluster.client("A", username="app", password=kvnode_user(file, "rotate", "app"))
    assert admin.acl_load()
    assert old.get("app:1") == new.get("app:1") == b"v"
    kvnode_user(file, "rotate", "app", "--finish")
    assert admin.acl_load()
    assert new.get("app:1") == b"v"
    with pytest.raises(redis.ConnectionError):
        old.get("app:1")

    kvnode_user(file, "remove", "app")
    assert admin.acl_load()
    assert admin.acl_users() == ["default"]


def test_redis_py_parses_the_replies_while_loading_and_afterwards(make_cluster, tmp_path) -> None:
    file, loaded = tmp_path / "users.acl", tmp_path / "loaded"
    rules = "user app on >secret ~app:* &news +@read -keys (~other:* +set)\n"
    file.write_text(rules)
    cluster = make_cluster("A", {"acl_file": file})
    cluster.modules["A"] = ["tests.support.cluster.slow_opening", str(loaded)]
    cluster.launch("A")

    def is_listening() -> bool:
        try:
            return bool(cluster.client("A").acl_whoami())
        except redis.ConnectionError:
            return False

    def check(protocol: int) -> None:
        client = cluster.client("A", protocol=protocol, decode_responses=True)
        assert client.acl_users() == ["app", "default"]
        assert client.acl_list()[1] == "user default on nopass ~* &* +@all"
        user = client.acl_getuser("app")
        assert (user["enabled"], user["keys"], user["channels"]) == (True, ["~app:*"], ["&news"])
        assert (user["categories"], user["commands"], len(user["selectors"])) == (["-@all", "+@read"], ["-keys"], 1)
        assert client.acl_getuser("nobody") is None
        assert "get" in client.acl_cat("read")
        assert len(client.acl_genpass(128)) == 32
        assert client.acl_dryrun("app", "GET", "app:1") == "OK"
        assert client.acl_log_reset()
        with pytest.raises(redis.AuthenticationError):
            cluster.client("A", username="app", password="wrong", protocol=protocol).acl_whoami()
        (entry,) = client.acl_log()
        assert (entry["reason"], entry["username"], type(entry["age-seconds"])) == ("auth", "app", float)
        assert "addr" in entry["client-info"]
        with pytest.raises(redis.RedisError, match="kvnode user import" if loaded.exists() else "reading its log"):
            client.acl_setuser("app", enabled=True, passwords=["+secret"])
        file.write_text(rules + "user broken secret\n")
        with pytest.raises(redis.ResponseError, match=r"line 2.*previous users stay"):
            client.acl_load()
        file.write_text(rules)
        assert client.acl_load()

    eventually(is_listening, "the port is open")
    check(2)
    check(3)
    loaded.touch()
    cluster.wait_for_leader()
    check(2)
    check(3)
