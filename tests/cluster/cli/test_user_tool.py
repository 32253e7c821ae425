"""`kvnode user` and redis-py change the cluster users of real nodes."""

import json
import os
import signal
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest
import redis

from kvclient import Unknown
from kvnode.admin.cluster.connector import Connector
from tests.support.cli.users import FILE, files, run
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import Cluster, eventually
from tests.support.releases import release_environment

SECRET = "the-password-of-the-admin"
LOCAL_USERS = f"user default off\nuser admin on >{SECRET} ~* &* +@all\n"
OLD_USER = "user old on >old-secret ~old:* +@all\n"


class Secured(Cluster):
    """Each node has an ACL file of its own."""

    def command(self, id, **options):
        return super().command(id, acl_file=self.directory / f"{id}.acl", **options)

    def client(self, id, **options):
        return super().client(id, **self.credentials | options)

    def push(self, text, ids="ABC"):
        for id in ids:
            (self.directory / "next.acl").write_text(text)
            (self.directory / "next.acl").replace(self.directory / f"{id}.acl")
            if id in self.running:
                self.client(id).acl_load()

    def accepting(self, name, password):
        """Return the ids of the running nodes that accept the login."""

        def accepts(id):
            try:
                return self.client(id, username=name, password=password.strip()).ping()
            except redis.AuthenticationError:
                return False

        return "".join(filter(accepts, self.running))


@pytest.fixture
def cluster(tmp_path, clusters, monkeypatch):
    clusters.append(cluster := Secured(tmp_path / "cluster").with_http())
    cluster.credentials = {"username": "admin", "password": SECRET}
    cluster.push(LOCAL_USERS + OLD_USER)
    started(cluster)
    (tmp_path / "operator").mkdir()
    monkeypatch.chdir(tmp_path / "operator")
    for name in [name for name in os.environ if name.startswith(("KVNODE_", "KVCLIENT_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("KVCLIENT_NODES", "{}:{}".format(*cluster.address(cluster.followers()[0])))
    monkeypatch.setenv("KVCLIENT_USER", "admin")
    monkeypatch.setenv("KVCLIENT_PASSWORD", SECRET)
    return cluster


def listed():
    return {user["name"]: user for user in json.loads(run("list", "--json").stdout)}


def around_the_next_change(monkeypatch, action):
    """Let `action(send)` take the place of the tool's next ACL SETUSER."""
    execute = Connector.execute

    def intercept(self, address, request, *args, **options):
        if b"SETUSER" not in request.args:
            return execute(self, address, request, *args, **options)
        monkeypatch.setattr(Connector, "execute", execute)
        return action(lambda: execute(self, address, request, *args, **options))

    monkeypatch.setattr(Connector, "execute", intercept)


def test_a_user_is_added_rotated_restricted_and_removed_at_every_node(cluster):
    cluster.client("A").client_pause(600_000)
    first = run("add", "app", "~app:*", "(~other:* +get)", "+@all").stdout
    cluster.client("A").client_unpause()
    assert cluster.accepting("app", first) == "ABC"
    assert (listed()["app"]["local_at"], listed()["admin"]["local_at"]) == ([], ["A", "B", "C"])
    assert "already exists in the cluster" in run("add", "app", code=1).stderr

    second = run("rotate", "app").stdout
    assert cluster.accepting("app", first) == cluster.accepting("app", second) == "ABC"
    client = cluster.client("B", username="app", password=second.strip())
    connection = client.client_id()
    for _ in range(2):
        run("rotate", "app", "--finish")
    assert (cluster.accepting("app", first), client.client_id()) == ("", connection)

    run("add", "app", "~new:*", "+get", "+ping", "--keep-passwords")
    assert listed()["app"]["rules"] == "~new:* resetchannels -@all +get +ping"
    with pytest.raises(redis.exceptions.NoPermissionError):
        client.get("app:1")

    cluster.kill(leader := cluster.wait_for_leader())
    assert f"{leader} did not answer" in run("remove", "app").stderr
    cluster.start(leader)
    assert cluster.accepting("app", second) == ""


def test_slips_change_nothing(cluster):
    Path("admin.password").write_text(SECRET)
    Path("old.password").write_text("old-secret")
    Path("notes.pending").write_text("something else")
    before = listed(), files()
    for arguments, message in (
        ("add app +gett", "rule 1"),
        ("add app --user admin --password-file admin.password", "your own password"),
        ("add app --user old --login-password-file old.password --save-password new", "NOPERM"),
        ("add app --login-password-file old.password", "--login-password-file"),
        ("add app --save-password admin.password", "does not hold a password of this user"),
        ("add app --save-password notes", "notes.pending is not from"),
        ("add app --node :1 --acl-file users.acl", "mutually exclusive"),
        ("add default off --replace", "default is a local user of A, B, C"),
        ("rotate old", "kvnode user import old"),
        ("remove admin", "admin is a local user"),
    ):
        assert message in run(*arguments.split(), code=2).stderr
    assert "there is no user ap in the cluster" in run("remove", "ap", code=1).stderr
    assert (listed(), files()) == before


def test_an_interrupted_change_loses_no_password_and_can_be_repeated(cluster, monkeypatch):
    def before_sending(send):
        signal.raise_signal(signal.SIGTERM)

    def after_sending(send):
        send()
        signal.raise_signal(signal.SIGTERM)

    for name, interrupt in (("early", before_sending), ("late", after_sending)):
        for arguments, count in ((["add"], 1), (["add", "--replace"], 1), (["rotate"], 2)):
            around_the_next_change(monkeypatch, interrupt)
            run(*arguments, name, "--save-password", name, code=143)
            pending = Path(f"{name}.pending").read_text()
            if interrupt is after_sending:
                assert "only in late.pending" in run("rotate", name, "--finish", code=2).stderr
            run(*arguments, name, "--save-password", name)
            assert (Path(name).read_text(), listed()[name]["passwords"]) == (pending, count)
            assert cluster.accepting(name, pending) == "ABC"
    assert sorted(files()) == ["early", "early.previous", "late", "late.previous"]


def test_a_change_survives_a_lost_reply_and_undoes_no_concurrent_revocation(cluster, monkeypatch):
    def lose_the_reply(send):
        send()
        raise Unknown("the connection was lost")

    admin, first = cluster.client("A"), run("add", "app").stdout
    around_the_next_change(monkeypatch, lambda send: admin.execute_command("ACL SETUSER", "app", "-set") and send())
    second = run("rotate", "app").stdout
    around_the_next_change(monkeypatch, lose_the_reply)
    run("rotate", "app", "--finish")
    assert (cluster.accepting("app", first), cluster.accepting("app", second)) == ("", "ABC")
    assert "-set" in listed()["app"]["rules"].split()

    around_the_next_change(monkeypatch, lambda send: admin.acl_deluser("app") and send())
    run("rotate", "app", code=2)
    assert "app" not in listed()


def test_import_keeps_connections_and_an_outdated_file_revives_nothing(cluster):
    FILE.write_text(LOCAL_USERS + OLD_USER)
    client = cluster.client("B", username="old", password="old-secret")
    connection = client.client_id()
    assert "must keep an admin" in run("import", "admin", "old", "--acl-file", str(FILE), code=2).stderr
    (copy := "../node-A" / FILE).parent.mkdir()
    copy.write_text(FILE.read_text())
    for _ in range(2):
        run("import", "--acl-file", str(FILE))
    assert FILE.read_text() == copy.read_text() == LOCAL_USERS
    assert Path("users.acl.before-import").read_text() == LOCAL_USERS + OLD_USER
    copy.unlink()
    cluster.push(LOCAL_USERS)
    assert (client.set("old:1", 1), client.client_id()) == (True, connection)

    run("add", "old", "--replace")
    FILE.write_text(LOCAL_USERS + OLD_USER)
    assert "other rules or passwords for old" in run("import", "--acl-file", str(FILE), code=2).stderr
    assert cluster.accepting("old", "old-secret") == ""

    cluster.push(LOCAL_USERS + OLD_USER, leader := cluster.wait_for_leader())
    assert f"a local user of {leader}, so it can still log in there" in run("remove", "old", code=2).stderr
    cluster.push(LOCAL_USERS)
    assert "may be outdated" in run("import", "--acl-file", str(FILE), code=2).stderr
    assert "old" not in listed()

    FILE.write_text(of_redis := "user default off\nuser admin on >other +@all\nuser web on >web-secret ~* +@all\n")
    run("import", "--acl-file", str(FILE))
    assert (cluster.accepting("web", "web-secret"), FILE.read_text()) == ("ABC", of_redis)


def test_after_a_restart_without_a_quorum_only_local_users_get_in(cluster):
    def http_status(login):
        with closing(HTTPConnection(cluster.host, cluster.http_ports["A"])) as connection:
            connection.request("GET", "/metrics", headers={"Authorization": b"Basic " + b64encode(login.encode())})
            return connection.getresponse().status

    assert cluster.client("A").acl_setuser("app", enabled=True, passwords=["+first"], categories=["+@all"])
    eventually(lambda: http_status("app:first") == 200, "A knows the user")
    cluster.client("A").set("key", 1)  # This record tells a replay that the user is committed.
    cluster.wait_until_equal()
    cluster.kill("A")
    cluster.wait_for_leader()
    assert cluster.client("B").acl_setuser("app", enabled=True, passwords=["-first", "+second"])
    cluster.kill("B", "C")
    cluster.start("A", request_timeout_ms=1500)
    with pytest.raises(redis.ConnectionError, match="closed"):
        cluster.accepting("app", "first")
    assert (http_status("app:first"), http_status(f"admin:{SECRET}")) == (503, 200)
    assert "there is no leader" in run("list", "--node", "{}:{}".format(*cluster.address("A"))).stderr

    cluster.start("B")
    cluster.wait_for_leader()
    assert (cluster.accepting("app", "first"), cluster.accepting("app", "second")) == ("", "AB")
    assert http_status("app:second") == 200
    cluster.kill("B")
    eventually(lambda: http_status("app:second") == 503, "an isolated node admits no cluster user", poll_s=0.2)


def test_a_rotation_names_all_clients_of_the_user_at_a_node_of_0_5_0(tmp_path, clusters, monkeypatch):
    clusters.append(cluster := Cluster(tmp_path, "A"))
    cluster.environments["A"] = release_environment("0.5.0")
    started(cluster)
    monkeypatch.delenv("KVNODE_ACL_FILE", raising=False)
    cluster.client("A").execute_command("ACL SETUSER app on >old >new +@connection")
    with cluster.client("A", username="app", password="old", client_name="worker") as client:
        client.ping()
        output = run("rotate", "app", "--finish", "--node", "{}:{}".format(*cluster.address("A"))).stderr
    assert "if they use an old password: 127.0.0.1 name=worker lib-name=redis-py (1 connection)\n" in output
