"""Where a client's user, password and TLS settings come from, and that no message repeats a password."""

import ssl
import traceback

import pytest
from click.testing import CliRunner

from kvclient import TLS, AuthenticationError, KVClient, KVError, NotApplied, PermissionDenied, requests
from kvclient.attempts import REFUSED_WAIT_S, Attempts
from kvclient.cli.commands import main
from kvclient.cli.options import Options
from kvclient.credentials import Credentials, choose_credentials
from kvclient.nodes import Node, parse_node, parse_nodes
from kvclient.tls import choose_tls
from tests.support.certificates import Authority
from tests.support.kvclient.fake_node import fake_node, unused_address

SECRET = "hunter2"
HOST = Node("a", 1)


@pytest.mark.parametrize(
    ("login", "username", "password"),
    [
        ("app:secret", b"app", b"secret"),
        (":secret", b"", b"secret"),
        ("secret", b"", b"secret"),
        ("app:", b"app", b""),
        ("", b"", b""),
        ("a%3Ab:%40%2f%25%ff+", b"a:b", b"@/%\xff+"),
        ("app:a:b", b"app", b"a:b"),
        (":100%", b"", b"100%"),
        (":pässword", b"", "pässword".encode()),
        *((f":x{char}y", b"", f"x{char}y".encode()) for char in "@/,;#? =\"'"),
    ],
)
def test_credentials_in_a_url_apply_to_all_nodes(login, username, password):
    url = f"rediss://{login}@a:1/2"
    for text in (f"{url},b:2", f"b:2 {url}", f"A={url}, B=rediss://{login}@b:2", [url, "b:2"]):
        nodes = parse_nodes(text)
        assert set(nodes) == {Node("a", 1), Node("b", 2)}
        assert {(n.username, n.password, n.db, n.tls) for n in nodes} == {(username, password, 2, True)}
    assert parse_node(url).password == password


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (f"redis://:{SECRET}@a,redis://:other@b", "different usernames or passwords"),
        (f"redis://:{SECRET}@a,rediss://:{SECRET}@b", "mix redis:// and rediss://"),
        (f"redis://a:1?password={SECRET}", "query parameter"),
        (f"app:{SECRET}@a:1", "not a URL"),
        (f"http://app:{SECRET}@a:1", "not a URL"),
        (f"redis://app:{SECRET}", "expected host:port"),
        (f"redis://app:12 {SECRET}/x", "expected host:port"),
        (f"redis://app:{SECRET}@a:99999", "expected host:port"),
        (f"redis://app:{SECRET},redis://x@a", "percent-encoded"),
    ],
)
def test_an_invalid_url_is_explained_but_not_quoted(text, cause):
    with pytest.raises(ValueError, match=cause) as refused:
        KVClient(text)
    assert SECRET not in "".join(traceback.format_exception(refused.value))


@pytest.mark.parametrize(
    ("arguments", "url", "variables", "expected"),
    [
        ((None, None), "a", {}, (b"default", b"")),
        ((None, None), "a", {"KVNODE_PASSWORD": "n\n"}, (b"default", b"n")),
        ((None, None), "a", {"KVNODE_PASSWORD": "n", "KVCLIENT_PASSWORD": "c"}, (b"default", b"c")),
        ((None, None), "a", {"KVNODE_PASSWORD": "n", "KVCLIENT_USER": "app"}, (b"app", b"")),
        (("app", None), "a", {"KVNODE_PASSWORD": "n"}, (b"app", b"")),
        ((None, None), "redis://:u@a", {"KVCLIENT_USER": "app", "KVCLIENT_PASSWORD": ""}, (b"default", b"u")),
        ((None, None), "redis://app:@a", {"KVCLIENT_PASSWORD": "c"}, (b"app", b"c")),
        (("admin", " p "), "redis://app:u@a", {"KVCLIENT_PASSWORD": "c"}, (b"admin", b" p ")),
        (("", ""), "redis://app:u@a", {"KVCLIENT_PASSWORD": "c"}, (b"default", b"")),
    ],
)
def test_arguments_override_urls_which_override_variables(arguments, url, variables, expected):
    assert choose_credentials(*arguments, parse_node(url), variables) == Credentials(*expected)


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"KVCLIENT_PASSWORD": " "}, "KVCLIENT_PASSWORD: it is empty"),
        ({"KVNODE_PASSWORD": ""}, "KVNODE_PASSWORD: it is empty"),
        ({"KVCLIENT_PASSWORD": "a", "KVCLIENT_PASSWORD_FILE": "b"}, "use only one"),
        ({"KVCLIENT_PASSWORD_FILE": "missing"}, "KVCLIENT_PASSWORD_FILE: cannot read the file: no such file"),
    ],
)
def test_invalid_password_variables(variables, message):
    with pytest.raises(ValueError, match=message):
        choose_credentials(None, None, HOST, variables)


def test_tls_settings(tmp_path):
    authority = Authority(tmp_path)
    variables = {"KVCLIENT_TLS_CA_FILE": str(authority.ca_file)}
    assert choose_tls(None, HOST, {}) is None
    assert choose_tls(None, HOST, {"KVCLIENT_TLS": "no"}) is None
    assert choose_tls(False, parse_node("redis://a"), variables) is None
    with pytest.raises(ValueError, match="needs TLS"):
        choose_tls(False, parse_node("rediss://a"), variables)
    for tls, url in ((None, "a"), (None, "redis://a"), (None, "rediss://a"), (True, "redis://a"), (TLS(), "a")):
        context = choose_tls(tls, parse_node(url), variables)
        assert (context.check_hostname, context.verify_mode) == (True, ssl.CERT_REQUIRED)
        assert len(context.get_ca_certs()) == 1
    assert choose_tls(context, HOST, {}) is context
    with pytest.raises(TypeError, match="expected a bool"):
        choose_tls("", HOST, {})

    one, other = authority.client("one"), authority.client("other")
    for tls, environment, message in (
        (None, {"KVCLIENT_TLS": "maybe"}, "expected 1 or 0"),
        (None, {"KVCLIENT_TLS": "0", **variables}, "unset one of them"),
        (None, {"KVCLIENT_TLS_CA_FILE": ""}, "it is empty"),
        (TLS(tmp_path / "missing"), {}, "cannot read the TLS CA file"),
        (TLS(one.key), {}, "no valid certificate"),
        (TLS(key_file=one.key), variables, "without a certificate"),
        (TLS(cert_file=one.cert), variables, "--tls-key-file"),
        (TLS(cert_file=one.cert, key_file=other.key), variables, "does not belong"),
        (TLS(cert_file=one.cert, key_file=one.key.read_text()), variables, "not as its contents$"),
    ):
        with pytest.raises(ValueError, match=message):
            choose_tls(tls, HOST, environment)


@pytest.mark.system
def test_a_client_without_tls_refuses_a_rediss_address():
    with unused_address() as address, pytest.raises(ValueError, match="created with TLS"):
        KVClient(address).status(f"rediss://{address}")


def test_no_repr_shows_a_password():
    url = f"redis://app:{SECRET}@a:1"
    client = KVClient(url)
    shown = (client, vars(client), parse_nodes(url), Options(nodes=(url,)), requests.command("AUTH", SECRET))
    assert SECRET not in repr(shown)


@pytest.mark.system
def test_a_server_that_repeats_the_password_is_not_quoted():
    echo = f"-ERR unknown command 'X', with args beginning with: '{SECRET}'\r\n".encode()
    with fake_node(lambda _: echo, greeting=echo) as old, fake_node(lambda _: echo) as new:
        for node, command in ((old, ["PING"]), (new, ["ATUH", SECRET])):
            with KVClient(node.address, password=SECRET) as client, pytest.raises(KVError, match=r"unknown command$"):
                client.command(*command)


@pytest.mark.system
@pytest.mark.parametrize(
    "arguments",
    [
        ["--password", SECRET, "ping"],
        [f"--password={SECRET}", "ping"],
        ["ping", "-a", SECRET],
        ["-a", "unquoted", SECRET, "ping"],
        ["--askpass", SECRET, "ping"],
        ["-h", f"redis://:{SECRET}@a", "ping"],
        ["--password-file", SECRET, "ping"],
        ["--ask-password", SECRET, "ping"],
        ["ping", "--ask-password", SECRET],
        [f"redis://:{SECRET}@a", "ping"],
        ["ping", f"redis://:{SECRET}@a"],
        ["ping", "--db", f"redis://:{SECRET}@a"],
        ["--timeout", f"redis://:{SECRET}@a", "ping"],
        ["--node", "redis://:x", f"{SECRET}@a", "ping"],
        ["--node", f"redis://:{SECRET}", "ping"],
        [f"AUTH {SECRET}"],
    ],
)
def test_a_usage_error_does_not_show_a_password(arguments):
    with unused_address() as address:
        result = CliRunner().invoke(main, arguments, env={"KVCLIENT_NODES": address})
    assert result.exit_code == 2
    assert SECRET not in result.stdout + result.stderr


def test_after_a_refusal_an_unresponsive_node_is_not_awaited_until_the_deadline():
    other = Node("b", 2)
    attempts = Attempts([HOST, other], 0, is_read=False, deadline=100)
    attempts.error_reply(attempts.next_node(0, []), "NOPERM no")
    assert attempts.next_node(0, []) == other
    assert attempts.wait_s(0) == REFUSED_WAIT_S
    with pytest.raises(PermissionDenied, match=r"^NOPERM no$"):
        attempts.next_node(REFUSED_WAIT_S, [other])


@pytest.mark.parametrize(("reply", "kind"), [("WRONGPASS no", AuthenticationError), ("CLUSTERDOWN no", NotApplied)])
def test_the_password_is_not_blamed_if_a_node_accepted_it(reply, kind):
    attempts = Attempts([HOST, Node("b", 2)], 0, is_read=False, deadline=100)
    for text in ("WRONGPASS no", reply):
        attempts.error_reply(attempts.next_node(0, []), text)
    with pytest.raises(NotApplied) as refused:
        attempts.next_node(0, [])
    assert type(refused.value) is kind
