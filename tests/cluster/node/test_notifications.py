"""Tests keyspace notifications with redis-py and real processes, by the commands that Spring Session uses."""

import subprocess

import pytest

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually, node_environment, program
from tests.support.cluster.manual import section_blocks

NAME = "notify-keyspace-events"
SESSION = "spring:session:sessions:expires:"


def start_application(client):
    """Add the missing classes to the setting, and subscribe to the ends of sessions."""
    classes = client.config_get(NAME)[NAME]
    if missing := "".join(letter for letter in "Egx" if letter not in classes):
        assert client.config_set(NAME, classes + missing)
    subscriber = client.pubsub()
    for event in ("del", "expired"):
        subscriber.subscribe(f"__keyevent@0__:{event}")
        assert eventually(subscriber.get_message, "the subscription is confirmed")["type"] == "subscribe"
    return subscriber


def check_sessions_end(client, subscriber):
    for name in ("closed", "idle"):
        client.append(SESSION + name, "")
        client.expire(SESSION + name, 1800)
    client.delete(SESSION + "closed")
    client.pexpire(SESSION + "idle", 50)
    for event, name in (("del", "closed"), ("expired", "idle")):
        message = eventually(subscriber.get_message, f"the event {event} arrives")
        assert (message["channel"].decode(), message["data"].decode()) == (f"__keyevent@0__:{event}", SESSION + name)


def kvnode(*arguments):
    return subprocess.check_output([*program("kvnode"), *arguments], env=node_environment(), text=True)


def test_the_example_in_the_manual_works(make_cluster, capsys):
    host, port = started(make_cluster("A")).address("A")
    (example,), names = section_blocks("Keyspace notifications", "python"), {}
    exec(example.replace("port=3001", f"{host!r}, {port}"), names)
    names["client"].close()
    assert f"# {capsys.readouterr().out.strip()}\n" in example


def test_notifications_survive_a_leader_kill_and_a_restart(make_cluster):
    cluster = started(make_cluster())
    leader, client = cluster.wait_for_leader(), cluster.client(cluster.followers()[0])
    with start_application(client) as subscriber:
        check_sessions_end(client, subscriber)
        cluster.kill(leader)
        cluster.wait_for_leader()
        check_sessions_end(client, subscriber)
    cluster.kill(*cluster.running)
    started(cluster)
    assert [cluster.client(id).config_get(NAME) for id in "ABC"] == [{NAME: "gxE"}] * 3
    with start_application(cluster.client(leader, protocol=2)) as subscriber:
        check_sessions_end(cluster.client("A"), subscriber)
    assert kvnode("inspect-log", cluster.data(leader), "--verb", "setting", "--json").count(NAME) == 1


@pytest.mark.parametrize("options", [[], ["--with-log"]], ids=["state", "with-log"])
def test_the_setting_survives_a_backup_and_a_restore(make_cluster, tmp_path, options):
    cluster, backup = started(make_cluster("A")), tmp_path / "backup"
    cluster.client("A").pipeline().config_set(NAME, "Egx").set("a", 1, ex=1000).set("b", 1).execute()
    assert "2 keys" in kvnode("backup", "{}:{}".format(*cluster.address("A")), backup, *options)
    cluster.stop("A")
    cluster.wipe("A")
    target = ["--id", "A", "--data", cluster.data("A"), "--cluster", cluster.spec, "--cluster-name", "second"]
    kvnode("restore", backup, *target)
    kvnode("verify", cluster.data("A"))
    cluster.start("A", cluster_name="second")
    cluster.wait_for_leader()
    assert cluster.client("A").config_get(NAME) == {NAME: "gxE"}
    with start_application(cluster.client("A")) as subscriber:
        check_sessions_end(cluster.client("A"), subscriber)
