"""Passwords and ACL files at real nodes: reloading, nodes that load or repair their log, and secrets."""

import os

import pytest
import redis

from kvnode.access.users import hash_password
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually
from tests.support.every_command import USERS, as_array, as_inline, denials
from tests.support.faults import corruption

ADMIN = {"username": "admin", "password": "admin-pw"}


def with_users(make_cluster, tmp_path, ids="A", **options):
    (tmp_path / "users.acl").write_bytes(USERS)
    cluster = make_cluster(ids, {"acl_file": tmp_path / "users.acl", **options})
    cluster.credentials = ADMIN
    return cluster


def first_reply(cluster, request):
    with cluster.connect("A") as connection:
        return connection.ask(request + b"\r\n").decode().rstrip()


def wait_for_failed_reload(cluster, part):
    eventually(lambda: cluster.info("A", "security")["reload_failed"] == part, f"the failed part is {part!r}")


def test_one_variable_protects_a_cluster_and_the_password_appears_nowhere(make_cluster):
    password = "hunter2-é 'x'"
    cluster = make_cluster(options={"log_level": "debug"})
    cluster.environments = {id: {"KVNODE_PASSWORD": password} for id in cluster.ids}
    cluster.credentials = {"password": password}
    started(cluster)
    id = cluster.followers()[0]
    with pytest.raises(redis.AuthenticationError):
        cluster.client(id).get("k")
    for credentials in ({"password": password + "!"}, {"username": password, "password": "x"}):
        with pytest.raises(redis.AuthenticationError, match="invalid username-password pair"):
            cluster.client(id, **credentials).ping()
    for protocol in (2, 3):
        url = f"redis://:hunter2-%C3%A9%20%27x%27@{cluster.host}:{cluster.client_ports[id]}/1"
        with redis.from_url(url, protocol=protocol) as client:
            assert client.incr("n") == protocol - 1

    client = cluster.client(id, password=password)
    shown = []
    for request in (["CONFIG", "SET", "requirepass", password], ["ACL", "SETUSER", "x", f">{password}", password]):
        with pytest.raises(redis.ResponseError) as error:
            client.execute_command(*request)
        shown.append(error.value)
    eventually(lambda: "authentication failed" in cluster.log_text(id), "the failures are logged")
    shown += [client.info("everything"), client.config_get("*"), client.slowlog_get(), client.client_list()]
    shown += [cluster.log_text(each) for each in cluster.ids]
    shown += [path.read_bytes() for path in cluster.data(id).rglob("*") if path.is_file()]
    assert "hunter2" not in str(shown)
    assert hash_password(password.encode()) not in str(shown)


def test_a_password_file_is_read_as_editors_save_it_and_reloaded(make_cluster, tmp_path):
    file = tmp_path / "password"
    file.write_bytes(b"\xef\xbb\xbffirst\r\n")
    cluster = make_cluster("A", {"password_file": file})
    cluster.credentials = {"password": "first"}
    cluster.start()
    file.write_bytes(b"")
    wait_for_failed_reload(cluster, "users")
    assert (first_reply(cluster, b"PING")[:7], first_reply(cluster, b"AUTH first")) == ("-NOAUTH", "+OK")
    with cluster.connect("A") as old:
        assert old.ask(b"AUTH first\r\n") == b"+OK\r\n"
        file.write_bytes(b"second\n\n")
        assert old.rest() == b""
    assert first_reply(cluster, b"AUTH second") == "+OK"


@pytest.mark.parametrize(
    ("option", "content", "variable", "message"),
    [
        ("password_file", b"\xef\xbb\xbf\r\n", None, "it is empty"),
        ("password_file", b"hunter2\nhunter2\n", None, "more than one line"),
        ("password_file", "hunter2".encode("utf-16"), None, "UTF-16"),
        ("password_file", None, None, "No such file"),
        ("password_file", b"hunter2", "hunter2", "use only one"),
        ("acl_file", b"", "", "cannot use KVNODE_PASSWORD: it is empty"),
        ("acl_file", b"user default off", "hunter2", "define the default user"),
        ("acl_file", b"user a on >hunter2\nuser b on hunter2", None, "line 2"),
    ],
)
def test_bad_credentials_refuse_a_start(make_cluster, tmp_path, option, content, variable, message):
    cluster = make_cluster("A", {option: tmp_path / "file"})
    if content is not None:
        (tmp_path / "file").write_bytes(content)
    if variable is not None:
        cluster.environments["A"] = {"KVNODE_PASSWORD": variable}
    code, output = cluster.refused_start("A")
    assert (code, message in output, "hunter2" in output) == (2, True, False), output
    assert not cluster.data("A").exists()


def test_a_bad_reload_keeps_the_old_users(make_cluster, tmp_path):
    cluster = with_users(make_cluster, tmp_path)
    cluster.start()
    file, admin = tmp_path / "users.acl", cluster.client("A", **ADMIN)
    for content, reason in ((USERS + b"user x +gte", "line 6"), (b"", "would open this node"), (None, "No such file")):
        file.unlink() if content is None else file.write_bytes(content)
        with pytest.raises(redis.ResponseError, match=reason):
            admin.acl_load()
        assert first_reply(cluster, b"PING").startswith("-NOAUTH")
        assert first_reply(cluster, b"AUTH confined confined-pw") == "+OK"
        wait_for_failed_reload(cluster, "users")
    eventually(lambda: cluster.log_text("A").count("reload failed") == 3, "each failure is logged once")

    (tmp_path / "target").write_bytes(USERS.replace(b"confined-pw", b"new"))
    file.symlink_to(tmp_path / "target")
    wait_for_failed_reload(cluster, "")
    assert first_reply(cluster, b"AUTH confined new") == "+OK"


def test_an_open_port_beyond_loopback_causes_a_warning_or_with_protected_a_refusal(make_cluster, tmp_path):
    cluster = make_cluster("A", {"listen": "0.0.0.0"})
    code, output = cluster.refused_start("A", protected="true")
    assert (code, "the client port" in output, "the peer port" in output) == (2, True, True), output
    (tmp_path / "users.acl").write_bytes(USERS)
    code, output = cluster.refused_start("A", protected="true", acl_file=tmp_path / "users.acl")
    assert (code, "the client port" in output, "the peer port" in output) == (2, False, True), output
    cluster.start()
    eventually(lambda: cluster.log_text("A").count("unprotected port") == 2, "both ports are named")
    assert cluster.client("A").ping()


def test_the_config_file_can_add_users_to_a_running_node(make_cluster, tmp_path):
    config = tmp_path / "kvnode.toml"
    config.write_text("")
    cluster = make_cluster("A", {"config": config})
    cluster.start()
    (tmp_path / "users.acl").write_bytes(USERS)
    config.write_text('acl_file = "users.acl"\nheartbeat_ms = 50\n')
    eventually(lambda: first_reply(cluster, b"PING").startswith("-NOAUTH"), "the users are in effect")
    cluster.wait_for_log("A", "settings=heartbeat_ms")
    config.write_text("")
    eventually(lambda: "would open this node" in cluster.log_text("A"), "the reload is refused")
    assert first_reply(cluster, b"PING").startswith("-NOAUTH")
    assert cluster.stop("A") == 0


def test_a_password_may_come_from_a_pipe(make_cluster, tmp_path):
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "users.acl").write_bytes(b"")
    cluster = make_cluster("A", {"password_file": tmp_path / "pipe", "acl_file": tmp_path / "users.acl"})
    cluster.launch("A")
    (tmp_path / "pipe").write_text("piped\n")
    eventually(lambda: cluster.is_listening("A"), "its port is open")
    assert cluster.client("A", password="piped").acl_load()
    assert first_reply(cluster, b"AUTH piped") == "+OK"


def check_every_command_is_denied(cluster, reason):
    def says_why():
        with cluster.connect("A") as connection:
            assert connection.ask(b"AUTH admin admin-pw\r\n") == b"+OK\r\n"
            return connection.ask(b"GET secret\r\n").startswith(b"-LOADING this node is " + reason)

    eventually(lambda: cluster.is_listening("A") and says_why(), "the node has no data yet")
    for user in (None, "nothing", "confined"):
        for request, error in denials(user):
            with cluster.connect("A") as connection:
                if user is not None:
                    assert connection.ask(f"AUTH {user} {user}-pw\r\n".encode()) == b"+OK\r\n"
                for encode in (as_array, as_inline):
                    assert connection.ask(encode(request)).decode().startswith(error), request
    with cluster.connect("A") as connection:
        assert connection.ask(as_array([b"SET", b"k", b"x" * 30_000])[:20_000]).startswith(b"-NOAUTH")
        assert connection.rest() == b""
    assert says_why()


def test_every_command_is_denied_while_loading_and_users_carry_over(make_cluster, tmp_path):
    cluster = with_users(make_cluster, tmp_path)
    cluster.modules["A"] = ["tests.support.cluster.slow_opening", str(tmp_path / "loaded")]
    cluster.launch("A")
    check_every_command_is_denied(cluster, b"reading its log")
    with cluster.connect("A") as confined, cluster.connect("A") as removed, cluster.connect("A") as anonymous:
        assert confined.ask(b"AUTH confined confined-pw\r\n") == removed.ask(b"AUTH nothing nothing-pw\r\n")
        (tmp_path / "users.acl").write_bytes(USERS.replace(b"user nothing", b"user renamed"))
        assert removed.rest() == b""
        (tmp_path / "loaded").touch()
        cluster.wait_for_leader()
        assert confined.ask(b"SET app:k 1\r\n") == b"+OK\r\n"
        assert confined.ask(b"GET secret\r\n").startswith(b"-NOPERM")
        assert anonymous.ask(b"GET secret\r\n").startswith(b"-NOAUTH")


def test_every_command_is_denied_during_repair(make_cluster, tmp_path):
    cluster = started(with_users(make_cluster, tmp_path, "ABC"))
    for number in range(10):
        cluster.client("A", **ADMIN).set("secret", number)
    cluster.wait_until_equal()
    for id in cluster.ids:
        cluster.stop(id)
    corruption.flip_records(cluster.data("A"), [5])
    cluster.launch("A")
    check_every_command_is_denied(cluster, b"repairing its log")
