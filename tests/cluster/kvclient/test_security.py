"""kvclient against real nodes that require a password, a user or TLS."""

import asyncio
import os
import pty
import signal
import socket
import ssl
import subprocess
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest
import uvloop
from click.testing import CliRunner
from prompt_toolkit.application import create_app_session
from prompt_toolkit.input import create_pipe_input
from prompt_toolkit.output import DummyOutput

from kvclient import (
    TLS,
    AsyncKVClient,
    AuthenticationError,
    CommandError,
    KVClient,
    NotApplied,
    PermissionDenied,
    Timeouts,
    TLSError,
    Unknown,
)
from kvclient.cli.commands import main
from kvclient.cli.conversation import Conversation
from kvclient.cli.output import Form, Output
from kvclient.cli.shell import Shell
from kvclient.wire import in_background
from tests.support.certificates import Authority
from tests.support.cluster.forking import run_in_child
from tests.support.cluster.harness import HANG_S, ROOT, Cluster, eventually, node_environment, program

pytestmark = pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")

USERS = """
user default on >hunter2 ~* &* +@all
user app on >app-secret ~app:* +@read +@write
user scripter on >script-secret ~* +@read +@write +@scripting
user stuck on >stuck-secret ~* +@all -discard
"""
STALE_USERS = """
user default on >hunter2 ~* &* +@all
user app on >app-secret ~old:* +@read +@write
"""


class Site:
    """Three members. B has outdated users and a certificate without its IP address. C requires client certificates."""

    def __init__(self, directory):
        self.authority = Authority(directory / "ca")
        self.cluster = cluster = Cluster(directory / "nodes")
        self.files = self.authority.client("test")
        self.tls = TLS(self.authority.ca_file, *self.files)
        cluster.credentials = {"password": "hunter2", "ssl": True, "ssl_cert_reqs": "none", "ssl_check_hostname": False}
        cluster.credentials |= {"ssl_certfile": self.files.cert, "ssl_keyfile": self.files.key}
        self.a, self.c = (f"127.0.0.1:{cluster.client_ports[id]}" for id in "AC")
        self.b = f"localhost:{cluster.client_ports['B']}"
        self.b_by_ip = f"127.0.0.1:{cluster.client_ports['B']}"

    def start(self):
        for id in "ABC":
            users = self.cluster.directory / f"{id}.acl"
            users.write_text(STALE_USERS if id == "B" else USERS)
            files = self.authority.node_options(id, hosts=["localhost" if id == "B" else "127.0.0.1"])
            mode = "required" if id == "C" else "optional"
            self.cluster.launch(id, acl_file=users, tls_client_certificates=mode, **files)
        self.cluster.wait_for_leader()

    def client(self, nodes=None, kind=KVClient, **options):
        return kind(nodes or self.a, **{"password": "hunter2", "tls": self.tls, **options})

    def disconnect_clients(self):
        with self.client() as admin:
            admin.command("CLIENT", "KILL", "TYPE", "normal")


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    site = Site(tmp_path_factory.mktemp("site"))
    with closing(site.cluster):
        site.start()
        yield site


@pytest.fixture(params=["sync", "async"])
def write(request):
    """A function that creates a client and sends one write."""

    def write_sync(nodes, **options):
        with KVClient(nodes, **options) as client:
            return client.set("app:k", "v")

    async def write_async(nodes, **options):
        async with AsyncKVClient(nodes, **options) as client:
            return await client.set("app:k", "v")

    return (
        write_sync if request.param == "sync" else lambda *args, **options: asyncio.run(write_async(*args, **options))
    )


def test_the_synchronous_client(site):
    large = os.urandom(900_000)
    with site.client(db=1) as client:
        first = client.command("CLIENT", "ID")
        assert client.pipeline().set("large", large).get("large").execute() == [True, large]
        assert client.eval("return 7", 0) == 7
        assert client.blpop("empty", timeout=0.01) is None
        with client.subscribe("news") as messages:
            assert messages.get(0) is None
            for data in (large, b"a", b"b"):
                client.publish("news", data)
            assert [messages.get(10).data for _ in range(3)] == [large, b"a", b"b"]
        run_in_child(lambda: client.set("child", "1"))
        assert client.get("child") == b"1"
        assert client.command("CLIENT", "ID") == first
        site.disconnect_clients()
        eventually(lambda: client._idle[client._nodes[0]][-1].wait(0), "the client can see that it is disconnected")
        assert client.incr("child") == 2


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_the_asyncio_client(site, run):
    large = os.urandom(900_000)

    async def use():
        async with site.client(kind=AsyncKVClient) as client, await client.subscribe("news") as messages:
            popped = asyncio.create_task(client.blpop("jobs", timeout=HANG_S))
            await client.rpush("jobs", large)
            assert await popped == (b"jobs", large)
            assert await client.pipeline().set("k", "v").get("k").execute() == [True, b"v"]
            await client.publish("news", large)
            assert (await messages.get(10)).data == large
            assert [status.error for status in await client.status()] == [None]

    run(use())


def test_each_refusal_says_what_to_pass(site, write, tmp_path):
    other, ca_file = Authority(tmp_path), site.authority.ca_file
    expired = site.authority.client("old", days=1, not_before=long_ago())
    for nodes, options, kind, message in (
        (site.a, {"password": None}, AuthenticationError, "requires a password; pass --password-file"),
        ([site.a, site.c], {"password": "hunter3"}, AuthenticationError, f"{site.a}, {site.c}: WRONGPASS .* --user"),
        (site.a, {"username": "app", "password": None}, AuthenticationError, "No password was given"),
        (site.b, {"username": "app", "password": "app-secret"}, PermissionDenied, "^NOPERM"),
        (site.a, {"tls": None}, TLSError, "requires TLS; pass --tls"),
        (site.a, {"tls": True}, TLSError, "not signed by a trusted CA; pass --tls-ca-file"),
        (site.a, {"tls": TLS(other.ca_file)}, TLSError, "not signed by a trusted CA"),
        (site.b_by_ip, {}, TLSError, "not valid for 127.0.0.1"),
        (site.c, {"tls": TLS(ca_file)}, TLSError, "requires a client certificate; pass --tls-cert-file"),
        (site.c, {"tls": TLS(ca_file, *other.client("x"))}, TLSError, "rejected the client certificate"),
        (site.c, {"tls": TLS(ca_file, *expired)}, TLSError, "client certificate has expired"),
    ):
        with pytest.raises(kind, match=message) as refused:
            write(nodes, **{"password": "hunter2", "tls": site.tls, **options})
        assert "hunter" not in refused.value.text
    assert write(site.b_by_ip, password="hunter2", tls=TLS(verify=False))


def long_ago():
    return datetime.now(UTC) - timedelta(days=10)


def test_tls_does_not_fall_back_to_plain_text(shared, write):
    with pytest.raises(TLSError, match="did not answer with TLS"):
        write(shared.spec, tls=TLS(verify=False))


def test_a_timeout_in_the_handshake_suggests_that_the_server_has_no_tls(write):
    """A plain Redis, like this socket, waits for the rest of what it takes for a command."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"127.0.0.1:{server.getsockname()[1]}"
        with pytest.raises(NotApplied, match="during the TLS handshake; if the node has no certificate, omit"):
            write(address, tls=TLS(verify=False), timeouts=Timeouts(node_s=HANG_S, call_s=1))


def test_errors_at_a_tls_peer_port_point_to_the_client_port(site):
    for tls, message in (
        (False, "this is a kvnode peer port"),
        (site.tls, "this is a kvnode peer port"),
        (TLS(site.authority.ca_file), "If this is the node's peer port"),
    ):
        with pytest.raises(NotApplied, match=f"{message}.*client port"):
            site.client(f"127.0.0.1:{site.cluster.peer_ports['A']}", tls=tls).ping()


def test_an_expired_certificate_is_rejected(tmp_path):
    """A node does not start with such a certificate, so the server is a bare TLS socket."""
    authority = Authority(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.member("A", days=1, not_before=long_ago()))
    with context.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True) as server:
        server.settimeout(HANG_S)
        accepted = in_background(server.accept)
        with pytest.raises(TLSError, match="has expired"):
            KVClient(f"127.0.0.1:{server.getsockname()[1]}", tls=TLS(authority.ca_file)).ping()
        assert "EXPIRED" in accepted.exception(10).reason


def test_one_misconfigured_node_does_not_stop_the_client(site, write):
    assert write([site.b_by_ip, site.a], password="hunter2", tls=site.tls)
    assert write([site.c, site.a], password="hunter2", tls=TLS(site.authority.ca_file))
    assert write([site.b, site.a], username="scripter", password="script-secret", tls=site.tls)
    assert write([site.b, site.a], username="app", password="app-secret", tls=site.tls)


def test_a_restricted_user(site):
    with site.client(username="app", password="app-secret") as client:
        client.set("app:n", 1)
        for denied in (client.pipeline().incr("app:n").execute, lambda: client.subscribe("news"), client.info):
            with pytest.raises(PermissionDenied):
                denied()
        assert client.get("app:n") == b"1"
        client.db = 1
        with pytest.raises(PermissionDenied, match="'select'"):
            client.set("app:n", 2)


def test_a_script_without_permission_for_multi_runs_exactly_once(site):
    script = "redis.call('INCR', KEYS[1]) return redis.error_reply(ARGV[1])"
    with site.client([site.a, site.c], username="scripter", password="script-secret") as client:
        assert client.eval("return 7", 0) == 7
        for text, kind in (("CLUSTERDOWN no", Unknown), ("NOPERM no", CommandError)):
            with pytest.raises(kind) as raised:
                client.command("EVAL", script, 1, "runs", text)
            assert type(raised.value) is kind
        assert client.get("runs") == b"2"


def test_auth_applies_to_every_connection_until_reset(site):
    with site.client([site.a, site.c], password=None) as client:
        assert client.command("AUTH", "hunter2") == b"OK"
        held = client._hold_link()
        client.ping()
        client._release_link(held)  # The pool now has two connections.
        with pytest.raises(AuthenticationError):
            client.command("AUTH", "app", "wrong")
        assert client.command("HELLO", 3, "AUTH", "app", "app-secret")[b"proto"] == 3
        client._hold_link().close()
        with pytest.raises(PermissionDenied):
            client.get("k")  # This is denied at both nodes.
        site.disconnect_clients()
        assert client.exists("app:missing") == 0
        assert client.command("RESET") == b"RESET"
        with pytest.raises(AuthenticationError) as refused:
            client.get("app:k")
        assert refused.value.code == "NOAUTH"


def test_reset_logs_out_even_after_a_lost_transaction(site):
    with site.client(password=None) as client:
        conversation = Conversation(client)
        conversation.command([b"AUTH", b"hunter2"])
        conversation.command([b"MULTI"])
        site.disconnect_clients()
        with pytest.raises(NotApplied, match="lost the connection"):
            conversation.command([b"PING"])
        conversation.command([b"RESET"])
        with pytest.raises(AuthenticationError):
            conversation.command([b"PING"])


def test_a_denied_discard_does_not_leave_a_transaction_in_the_pool(site):
    with site.client(username="stuck", password="stuck-secret") as client:
        conversation = Conversation(client)
        conversation.command([b"MULTI"])
        with pytest.raises(PermissionDenied):
            conversation.command([b"DISCARD"])
        assert conversation.command([b"PING"]) == b"PONG"


def test_the_shell_starts_without_credentials(site, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    lines = ["AUTH app wrong", "AUTH app app-secret", "SET app:s 1", "help get", "AUTH hunter2", "help get", "\x04"]
    with create_pipe_input() as keyboard, create_app_session(input=keyboard, output=DummyOutput()):
        keyboard.send_text("\r".join(lines))
        with site.client(password=None) as client:
            Shell(client, Output(Form.PRETTY, has_color=False)).run()
    printed = [line for line in capsys.readouterr().out.splitlines() if not line.endswith("s)")]
    assert printed[0] == "Authentication is required."
    assert "AUTH [user] password" in printed[1]
    assert "WRONGPASS" in printed[2]
    assert printed[3:8] == ["OK", "OK", "  GET", "OK", "  GET key"]


def test_the_flags_of_redis_cli_log_in_with_tls(site):
    flags = "-h {} -p {} --user app --tls --cert {} --key {}".format(*site.c.split(":"), *site.files)
    for more, warns in (
        (f"--cacert {site.authority.ca_file} -a", True),
        ("--insecure --no-auth-warning --pass", False),
    ):
        result = CliRunner().invoke(main, f"{flags} {more} app-secret set app:flags 1")
        assert (result.stdout, "can see a command line" in result.stderr) == ("OK\n", warns)


def test_one_shot_commands_and_status(site, tmp_path):
    password = tmp_path / "password"
    password.write_bytes(b"\xef\xbb\xbfapp-secret\r\n")
    ca_file, (cert, key) = str(site.authority.ca_file), map(str, site.files)
    before = ["--node", site.c, "--user", "app", "--tls-ca-file", ca_file]
    after = ["--password-file", str(password), "--tls-cert-file", cert, "--tls-key-file", key]
    assert CliRunner().invoke(main, [*before, "set", "app:c", "1", *after]).stdout == "OK\n"

    variables = {"KVCLIENT_TLS_CA_FILE": ca_file, "KVCLIENT_TLS_CERT_FILE": cert, "KVCLIENT_TLS_KEY_FILE": key}
    result = CliRunner().invoke(main, ["--node", f"rediss://:hunter2@{site.a}", "status"], env=variables)
    rows = dict(line.split("\t", 1) for line in result.stdout.splitlines())
    assert (rows[site.a][:2], rows[site.c][:2]) == ("A\t", "C\t")
    assert "not valid for 127.0.0.1" in rows[site.b_by_ip]


def test_ask_password_reads_only_from_a_terminal(site):
    command = [*program("kvclient"), "--node", site.a, "--tls-insecure", "--ask-password", "ping"]
    options = {"env": node_environment(), "cwd": ROOT, "start_new_session": True, "stdout": subprocess.PIPE}
    piped = subprocess.run(command, input=b"hunter2\n", stderr=subprocess.PIPE, timeout=HANG_S, check=False, **options)
    assert piped.returncode == 2
    assert b"needs a terminal" in piped.stderr

    keyboard, terminal = pty.openpty()
    with subprocess.Popen(command, stdin=terminal, stderr=subprocess.PIPE, **options) as process:
        assert process.stderr.read(10) == b"Password: "
        os.write(keyboard, b"hunter2\n")
        assert process.communicate(timeout=HANG_S)[0] == b"PONG\n"
    with subprocess.Popen(command, stdin=terminal, stderr=subprocess.PIPE, **options) as process:
        assert process.stderr.read(10) == b"Password: "
        process.send_signal(signal.SIGINT)
        assert process.wait(timeout=HANG_S) == 130
    os.close(keyboard)
    os.close(terminal)
