"""Tests that the HTTP port of a real node follows the client port's users and TLS settings."""

from __future__ import annotations

import shutil
import socket
import ssl
import subprocess
import time
from contextlib import closing
from itertools import count

import pytest
import redis

from kvnode.access.throttle import BURST
from kvnode.runtime.http.routes import REUSE_S
from tests.support.certificates import Authority
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HOST, Cluster, eventually, node_environment, program
from tests.support.cluster.web import ask, basic, connect, fetch
from tests.support.cluster.wire import Wire

PAGES = ("/", "/page.js", "/page.css", "/status", "/metrics")
USERS = """\
user admin on >admin-pw ~* &* +@all
user scraper on >pä:ss +info
user app on >app-pw ~* +@all -info
user narrow on >narrow-pw +info|server
user gone off >gone-pw +info
user guessed on >guessed-pw +info
"""
SCRAPER = basic("scraper", "pä:ss")
DEFAULT_OFF = "user default off\n"
DEFAULT_OPEN = "user default on nopass ~* &* +@all\n"


@pytest.fixture(scope="module")
def _node(tmp_path_factory):
    directory = tmp_path_factory.mktemp("users")
    (directory / "users.acl").write_text(USERS + DEFAULT_OFF, encoding="utf-8")
    with closing(Cluster(directory, "A", {"acl_file": "users.acl"}).with_http()) as cluster:
        cluster.credentials = {"username": "admin", "password": "admin-pw"}
        yield started(cluster)


@pytest.fixture
def node(_node):
    load_users(_node, USERS + DEFAULT_OFF)
    admin(_node).acl_log_reset()
    return _node


def admin(cluster):
    return cluster.client("A", **cluster.credentials)


def load_users(cluster, text):
    (cluster.directory / "users.acl").write_text(text, encoding="utf-8")
    admin(cluster).acl_load()


def denials(cluster):
    return [(each["reason"], each["username"], each["count"]) for each in admin(cluster).acl_log()]


def statuses(cluster, headers=None, tls=None):
    return {fetch(cluster, "A", path, headers, tls).status for path in PAGES}


def test_status_names_unprotected_queues_only_to_users_who_may_read_them(node):
    admin(node).brpop("secret-jobs", 0.01)
    for _ in range(5):  # A body is reused for a short time.
        assert b"secret-jobs" in fetch(node, "A", "/status", basic("admin", "admin-pw")).body
        assert b"secret-jobs" not in fetch(node, "A", "/status", SCRAPER).body


def shows_names(node, headers=None):
    """Return whether /status and /metrics have the secret names. Both must have the queue."""
    status, metrics = (fetch(node, "A", path, headers) for path in ("/status", "/metrics"))
    assert status.json()["usage"]["queues"]
    assert "kvnode_queue_depth{" in metrics.text
    return "secret" in status.text, "secret" in metrics.text


def test_key_names_need_a_login_or_the_operators_consent_and_always_the_right_to_read(node):
    client = admin(node)
    client.set("secret:1", 1), client.rpush("rq:queue:secret", "job"), client.brpop("secret-jobs", 0.01)
    eventually(lambda: client.execute_command("USAGE", 0), "the census ends")
    time.sleep(REUSE_S)  # The node may still reuse a body from before the census.
    load_users(node, USERS + DEFAULT_OPEN)
    for headers in 3 * [SCRAPER, None, basic("default", "anything")]:  # A body is reused for a short time.
        assert shows_names(node, basic("admin", "admin-pw")) == (True, True)
        assert shows_names(node, headers) == (False, False)
    assert "keys that `kvnode status` names" in str(fetch(node, "A", "/status").json()["warnings"])
    client.execute_command("CONFIG", "CLUSTERSET", "http_key_names", "true")
    assert (shows_names(node), shows_names(node, SCRAPER)) == ((True, True), (False, False))
    load_users(node, USERS + "user default on nopass +info\n")
    assert shows_names(node) == (False, False)
    client.execute_command("CONFIG", "CLUSTERUNSET", "http_key_names")


def test_only_the_probes_answer_without_a_login(node):
    assert statuses(node, SCRAPER) == {200}  # A body that is kept for reuse needs a login too.
    assert statuses(node) == {401}
    assert fetch(node, "A", "/").headers["WWW-Authenticate"].startswith("Basic ")
    for headers in ({}, basic("scraper", "wrong")):
        assert fetch(node, "A", "/healthz", headers).json() == {"alive": True}
        assert fetch(node, "A", "/readyz", headers).json() == {"ready": True}
    assert denials(node) == []


@pytest.mark.parametrize("value", ["Basic", "Basic !!!", "Basic c2NyYXBlcg==", "Basic \xe9", "Bearer admin-pw"])
def test_malformed_credentials_are_refused(node, value):
    assert fetch(node, "A", "/status", {"Authorization": value}).status == 401


def test_a_failed_login_is_refused_counted_and_logged(node):
    before = node.info("A", "security")["acl_access_denied_auth"]
    for user, password in [("scraper", "wrong"), ("gone", "gone-pw"), ("default", ""), ("admin-pw", "admin")]:
        assert fetch(node, "A", "/status", basic(user, password)).status == 401
    assert denials(node) == [("auth", name, 1) for name in ("(hidden)", "default", "gone", "scraper")]
    assert node.info("A", "security")["acl_access_denied_auth"] == before + 4
    eventually(lambda: "authentication failed" in node.log_text("A"), "the failure is logged")


def test_a_user_needs_permission_for_info(node):
    assert statuses(node, basic("app", "app-pw")) == statuses(node, basic("narrow", "narrow-pw")) == {403}
    assert denials(node) == [("command", "narrow", len(PAGES)), ("command", "app", len(PAGES))]


def test_guessing_is_throttled(node):
    guesses = count()
    with closing(connect(node, "A")) as connection:

        def is_throttled(password):
            for _ in range(2 * BURST):
                ask(connection, "/status", basic("guessed", f"guess{next(guesses)}"))
            return ask(connection, "/status", basic("guessed", password)).status == 429

        eventually(lambda: is_throttled("guessed-pw"), "even the right password is not checked")
        assert ask(connection, "/status", SCRAPER).status == 200
        eventually(lambda: ask(connection, "/status", basic("guessed", "guessed-pw")).status == 200, "it recovers")


def test_wrong_passwords_on_the_client_port_count_toward_the_throttle(node):
    guesses = count()

    def is_throttled():
        with node.connect("A") as wire:
            for _ in range(BURST + 1):
                assert wire.ask(b"AUTH narrow guess%d\r\n" % next(guesses)).startswith(b"-WRONGPASS")
            return fetch(node, "A", "/status", basic("narrow", "narrow-pw")).status == 429

    eventually(is_throttled, "the HTTP port is throttled")
    eventually(lambda: fetch(node, "A", "/status", basic("narrow", "narrow-pw")).status == 403, "it recovers")


def test_reloaded_users_apply_to_an_open_connection(node):
    with closing(connect(node, "A")) as connection:
        for users, headers, status in [
            (USERS + DEFAULT_OFF, SCRAPER, 200),
            (USERS + DEFAULT_OFF, {}, 401),
            (USERS.replace("pä:ss +info", "pä:ss +ping") + DEFAULT_OFF, SCRAPER, 403),
            (USERS.replace("pä:ss", "new") + DEFAULT_OFF, SCRAPER, 401),
            (USERS + DEFAULT_OPEN, {}, 200),
            (USERS + "user default on nopass +ping\n", {}, 401),
            (USERS + "user default on >secret +info\n", {}, 401),
            (USERS + "user default on >secret +info\n", basic("default", "secret"), 200),
            (USERS + "user default on >secret +info\n", basic("", "secret"), 200),
        ]:
            load_users(node, users)
            assert ask(connection, "/metrics", headers).status == status, users


def test_an_open_node_on_loopback_refuses_a_foreign_host_name(node):
    load_users(node, USERS + DEFAULT_OPEN)
    for host in ("localhost:1", "LOCALHOST.", "a.localhost", "127.0.0.1", "[::1]:8080"):
        assert fetch(node, "A", "/status", {"Host": host}).status == 200, host
    for host in ("example.com", "localhost.example.com:8080", "127.0.0.1.example.com"):
        assert statuses(node, {"Host": host}) == statuses(node, {"Host": host} | basic("default", "any")) == {403}
        assert fetch(node, "A", "/status", {"Host": host} | SCRAPER).status == 200
        assert fetch(node, "A", "/healthz", {"Host": host}).status == 200


def test_a_protected_node_refuses_an_open_http_port(make_cluster):
    cluster = make_cluster("A").with_http()
    code, errors = cluster.refused_start("A", protected=1, http=f"0.0.0.0:{cluster.http_ports['A']}")
    assert (code, "anyone who reaches the HTTP port is the default user" in errors) == (2, True), errors


def test_the_port_follows_the_tls_settings_as_they_are_reloaded(make_cluster, tmp_path):
    authority, cluster = Authority(tmp_path / "ca"), make_cluster("A").with_http()
    files, file = authority.node_options("A"), tmp_path / "kvnode.toml"
    anonymous, certified = (ssl.create_default_context(cafile=authority.ca_file) for _ in range(2))
    cert, key = authority.client("scraper")
    certified.load_cert_chain(cert, key)
    cluster.credentials = {"ssl": True, "ssl_ca_certs": authority.ca_file, "ssl_certfile": cert, "ssl_keyfile": key}

    def configure(**modes):
        file.write_text("".join(f'{name} = "{value}"\n' for name, value in (files | modes).items()))

    def reload(**modes):
        configure(**modes)
        eventually(lambda: modes.items() <= cluster.info("A", "security").items(), "the settings are reloaded")

    configure(tls_clients="optional")
    cluster.start(config=file)
    with closing(connect(cluster, "A")) as plain, closing(connect(cluster, "A", anonymous)) as secure:
        assert ask(plain, "/status").status == ask(secure, "/status").status == 200
        reload(tls_clients="required")
        with pytest.raises(ConnectionError):
            ask(plain, "/status")
        refused = fetch(cluster, "A", "/healthz")
        assert (refused.status, refused.json()) == (400, {"error": "this node requires TLS; use https://"})
        assert ask(secure, "/metrics").status == 200
        reload(tls_client_certificates="required")
        with pytest.raises((ConnectionError, ssl.SSLError)):
            ask(secure, "/status")
    with pytest.raises((ConnectionError, ssl.SSLError)):
        fetch(cluster, "A", "/healthz", tls=anonymous)
    assert statuses(cluster, tls=certified) == {200}
    with Wire((HOST, cluster.http_ports["A"])) as wire:
        wire.send(b"\x16\x03\x01\x00\x05hello")
        assert b"HTTP" not in wire.rest()
    assert fetch(cluster, "A", "/healthz", tls=certified).status == 200


def test_https_handshakes_run_only_within_the_time_share_of_the_http_port(make_cluster, tmp_path):
    authority = Authority(tmp_path / "ca")
    cluster = make_cluster("A", options=authority.node_options("A")).with_http()
    cluster.modules["A"] = ["tests.support.cluster.injected_faults", "http_without_a_time_share"]
    cluster.credentials = {"ssl": True, "ssl_ca_certs": authority.ca_file}
    cluster.start()
    context = ssl.create_default_context(cafile=authority.ca_file)
    connection = socket.create_connection((HOST, cluster.http_ports["A"]))
    with context.wrap_socket(connection, server_hostname=HOST, do_handshake_on_connect=False) as https:
        https.setblocking(False)
        for _ in range(3):
            with pytest.raises(ssl.SSLWantReadError):
                https.do_handshake()
            assert cluster.client("A", **cluster.credentials).ping()  # A later handshake on the client port completes.


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
def test_the_curl_command_that_init_prints_scrapes_the_new_node(make_cluster, tmp_path):
    cluster, out = make_cluster("A").with_http(), tmp_path / "new cluster"
    command = [*program("kvnode"), "init", "--sentinel-port-offset=0", "--cluster", cluster.spec, "--out", out]
    printed = subprocess.check_output([*command, "--http", f":{cluster.http_ports['A']}"], env=node_environment())
    password = (out / "operator/metrics.password").read_text().strip()
    cluster.credentials = {"ssl": True, "ssl_ca_certs": out / "operator/ca.crt"}
    cluster.credentials |= {"username": "metrics", "password": password}
    cluster.http_ports = {}  # The address comes from the config file.
    cluster.start(config=out / "node-A/kvnode.toml")
    (curl,) = [line for line in printed.decode().splitlines() if "| curl " in line]
    assert "# TYPE kvnode_" in subprocess.check_output(curl + " -sSf --noproxy '*'", shell=True, text=True)
    with pytest.raises(redis.exceptions.NoPermissionError):
        cluster.client("A", **cluster.credentials).get("key")
