"""Tests the `kvnode` tools on clusters with users and TLS, and on one that is being secured."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner

from kvclient.cli.commands import main as kvclient_main
from kvclient.cli.security_options import SecurityOptions
from kvnode.admin.backup import create
from kvnode.cli import main
from kvnode.cli.cluster.cluster_access import choose_access
from kvnode.cli.common import warn
from tests.support.certificates import Authority
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, Cluster, eventually, free_ports, node_environment, program

PASSWORD = "correct-horse"
MINIMAL_RULES = {
    "status": "+info +acl|list",
    "checkpoint": "+info +bgsave",
    "transfer-leader": "+info +failover",
    "replace-member": "+info +config|set",
    "backup": "+info +config|get +dbsize %R~*",
}
OTHER_RULES = {"admin": "~* &* +@all", "info": "+info", "app": "~* +get +set", "no-read": "+info +config|get"}
USERS = "".join(f"user {name} on >{PASSWORD} {rules}\n" for name, rules in (MINIMAL_RULES | OTHER_RULES).items())
SLOW = ("--timeout", "10")


@pytest.fixture(autouse=True)
def _in_process(monkeypatch, tmp_path):
    monkeypatch.setattr(create, "NICENESS", 0)
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith(("KVNODE_", "KVCLIENT_"))]:
        monkeypatch.delenv(name)
    Path("password").write_text(PASSWORD + "\r\n")


def kvnode(*words, **environment):
    warn.cache_clear()
    result = CliRunner().invoke(main, list(map(str, words)), env=environment, catch_exceptions=False)
    assert PASSWORD not in result.output
    return result.exit_code, result.output


def user(name):
    return "--user", name, "--password-file", "password"


def certificate(files):
    return "--tls-cert-file", files.cert, "--tls-key-file", files.key


def address(cluster, id):
    return "{}:{}".format(*cluster.address(id))


class Configured(Cluster):
    """A cluster whose nodes each have a config file."""

    def __init__(self, directory, ids="ABC"):
        super().__init__(directory, ids)
        self.authority = Authority(directory / "certificates")
        self.ca = "--tls-ca-file", self.authority.ca_file

    def configure(self, id, **settings):
        path = self.directory / f"{id}.toml"
        settings["cluster"] = self.spec
        path.write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in settings.items()))
        self.environments[id] = {"KVNODE_CONFIG": str(path)}

    def config(self, id):
        return "--config", self.directory / f"{id}.toml"


@pytest.fixture(scope="module")
def _lasting(tmp_path_factory):
    cluster = Configured(tmp_path_factory.mktemp("secured"))
    (cluster.directory / "default.password").write_text(PASSWORD)
    for id in cluster.ids:
        (cluster.directory / f"{id}.acl").write_text(USERS)
        tls = cluster.authority.node_options(id)
        cluster.configure(id, acl_file=f"{id}.acl", password_file="default.password", **tls)
    cluster.credentials = {"password": PASSWORD, "ssl": True, "ssl_ca_certs": str(cluster.authority.ca_file)}
    yield cluster
    cluster.close()


@pytest.fixture
def secured(_lasting):
    """Three nodes that require TLS at both ports and a password."""
    return started(_lasting)


@pytest.fixture(scope="module")
def migrating(tmp_path_factory):
    """A and B accept TLS and plain connections, and C has no certificate. Only A has users."""
    cluster = Configured(tmp_path_factory.mktemp("migrating"))
    (cluster.directory / "A.acl").write_text(USERS)
    modes = {"tls_clients": "optional", "tls_peers": "accept"}
    cluster.configure("A", acl_file="A.acl", **modes, **cluster.authority.node_options("A"))
    cluster.configure("B", **modes, **cluster.authority.node_options("B", days=10))
    cluster.configure("C")
    try:
        yield started(cluster)
    finally:
        cluster.close()


def test_a_config_file_supplies_tls_and_the_default_password(secured):
    config = secured.config("A")
    for code, text in (
        kvnode("status", *SLOW, *config),
        kvnode("status", *SLOW, *config, *user("status")),
        kvnode("status", *SLOW, KVNODE_CONFIG=str(config[1])),
    ):
        assert (code, "3 of 3 members up" in text) == (0, True), text
        assert text.splitlines()[-1].startswith("Cluster version"), "there is nothing to warn of"


def test_a_user_without_a_colon_in_a_url_gets_advice_that_works(secured):
    node = address(secured, "A")
    mistake = ["--node", f"rediss://status@{node}", *map(str, secured.ca)]
    assert "user:@host" in kvnode("status", *SLOW, *mistake)[1]
    assert "user:@host" in CliRunner().invoke(kvclient_main, [*mistake, "ping"]).output
    corrected = ["--node", f"rediss://status:@{node}", "--password-file", "password", *secured.ca]
    assert kvnode("status", *SLOW, *corrected)[0] == 0


def test_urls_and_variables_work_as_in_kvclient(secured):
    node, ca = address(secured, "A"), str(secured.authority.ca_file)
    for code, text in (
        kvnode("status", *SLOW, "--node", f"rediss://status:{PASSWORD}@{node}", *secured.ca),
        kvnode("status", *SLOW, "--node", node, KVNODE_PASSWORD=PASSWORD, KVCLIENT_TLS_CA_FILE=ca),
        kvnode("status", *SLOW, "--node", node, "--tls-insecure", KVCLIENT_USER="status", KVCLIENT_PASSWORD=PASSWORD),
    ):
        assert (code, "3 of 3 members up" in text) == (0, True), text
    source = f"rediss://backup:{PASSWORD}@{node}"
    assert kvnode("backup", source, "file", *secured.ca, *certificate(secured.authority.backup()))[0] == 0


def test_the_tools_find_the_cluster_through_the_nodes_of_kvclient(secured):
    """The first address is dead, and the list lacks two members."""
    nodes = f"127.0.0.1:{free_ports(1)[0]}, rediss://admin:{PASSWORD}@{address(secured, 'B')}"
    code, text = kvnode("status", *SLOW, *secured.ca, KVCLIENT_NODES=nodes)
    assert (code, "3 of 3 members up" in text) == (0, True), text
    assert kvnode("checkpoint", *secured.ca, KVCLIENT_NODES=nodes)[0] == 0
    code, text = kvnode("status", KVCLIENT_NODES="a:b")
    assert (code, "KVCLIENT_NODES: 'a:b' is not a valid address" in text) == (2, True), text
    assert kvnode("status", *SLOW, *secured.config("A"), KVCLIENT_NODES="a:b")[0] == 0


@pytest.mark.parametrize(
    "words", [["status", "--node"], ["backup", "--"], ["repair", ".", "--from"]], ids=lambda words: words[0]
)
def test_an_invalid_url_does_not_show_its_password(words):
    url = f"redis://admin:{PASSWORD}@host:port"
    assert kvnode(*words, url, *(["file"] if words[0] == "backup" else []))[0] == 2


@pytest.mark.parametrize("tool", ["status", "checkpoint", "transfer-leader", "replace-member", "backup"])
def test_a_denial_names_its_cause_and_the_option(secured, tool):
    words = {"replace-member": ["A"], "backup": [address(secured, "A"), "file"]}.get(tool, [])
    words += [] if tool == "backup" else ["--cluster", secured.spec]
    words += SLOW if tool == "status" else []
    stranger = "--tls-ca-file", Authority("stranger").ca_file
    for options, expected in (
        ((), ["requires TLS", "--tls-ca-file"]),
        (["--tls"], ["certificate", "--tls-ca-file"]),
        (stranger, ["certificate", "--tls-ca-file"]),
        (secured.ca, ["NOAUTH", "--password-file"]),
        ((*secured.ca, *user("nobody")), ["WRONGPASS", "--user"]),
        ((*secured.ca, *user("app")), ["NOPERM", "'info'", "--user"]),
    ):
        code, text = kvnode(tool, *words, *options)
        assert code == 2, text
        assert all(each in text for each in expected), text
        assert not any(each in text for each in ("no answer", "Start ", "no leader")), text


def test_json_marks_the_members_that_denied_access(secured):
    report = json.loads(kvnode("status", *SLOW, "--json", "--cluster", secured.spec, *secured.ca)[1])
    assert [member["denied"] for member in report["members"]] == [True] * 3


def test_the_default_password_is_not_sent_for_another_user(secured):
    code, text = kvnode("status", *SLOW, *secured.config("A"), "--user", "admin")
    assert (code, "--password-file" in text) == (2, True), text


def test_each_tool_works_with_its_minimal_rules_and_not_with_less(secured):
    config = secured.config("A")
    for tool, *words in (["checkpoint"], ["backup", address(secured, "B"), "file"], ["transfer-leader"]):
        code, text = kvnode(tool, *words, *config, *user("info"))
        assert (code, "NOPERM" in text) == (2, True), text
        code, text = kvnode(tool, *words, *config, *user(tool))
        assert code == 0, text
    code, text = kvnode("status", *SLOW, *config, *user("info"))
    assert (code, "The users of A, B, C were not compared: this user may not run ACL LIST" in text) == (0, True), text


def test_a_backup_fails_if_its_read_is_denied(secured):
    code, text = kvnode("backup", address(secured, "A"), "file", *secured.config("A"), *user("no-read"))
    assert (code, "NOPERM" in text, Path("file").exists()) == (2, True, False), text


def test_a_backup_needs_a_backup_certificate(secured):
    words = "backup", address(secured, "A"), "file", *secured.ca, *user("backup")
    for options in ((), certificate(secured.authority.client("app"))):
        code, text = kvnode(*words, *options)
        assert (code, "--tls-cert-file" in text, Path("file").exists()) == (2, True, False), text
    code, text = kvnode(*words, *certificate(secured.authority.backup()))
    assert (code, secured.wait_until_equal() in text) == (0, True), text


def test_repair_uses_the_certificate_of_the_member(secured):
    client = secured.client("A", **secured.credentials)
    for number in range(9):
        client.set("key", f"value number {number}")
    secured.wait_until_equal()
    secured.stop("C")
    path = max(secured.data("C").glob("*.log"))
    path.write_bytes(path.read_bytes().replace(b"value number 4", b"value number ?"))
    words = "repair", secured.data("C"), "--from", "{}:{}".format(*secured.peer_address("A"))
    for options in ((), (*secured.ca, *certificate(secured.authority.client("app")))):
        code, text = kvnode(*words, *options)
        assert (code, "--config" in text) == (2, True), text
    backup = secured.authority.backup()
    operator = {"KVCLIENT_TLS_CERT_FILE": str(backup.cert), "KVCLIENT_TLS_KEY_FILE": str(backup.key)}
    code, text = kvnode("repair", secured.data("C"), "--from", address(secured, "A"), *secured.config("C"), **operator)
    assert (code, "repaired 1 of 1 range" in text) == (0, True), text


def problem_lines(status):
    """Return the lines between the one that names the leader and the routine ones."""
    return status.partition(" members up.\n")[2].partition("Keys: ")[0].splitlines()


def test_status_reports_different_users_and_a_failed_reload(secured):
    def status():
        return kvnode("status", *SLOW, *secured.config("A"))[1]

    files = [secured.directory / f"{id}.acl" for id in "BC"]
    files[0].write_text(USERS + "user broken +nothing\n")
    files[1].write_text(USERS.replace(f"app on >{PASSWORD}", "app on >other"))
    try:
        eventually(lambda: "Users differ" in (text := status()) and "reload" in text, "the files are read", poll_s=0.2)
        assert problem_lines(status()) == [
            "B failed to reload its users and keeps the previous state; see its server log.",
            "Users differ between A+B and C: app. Give all members the same ACL file and password.",
        ]
    finally:
        for file in files:
            file.write_text(USERS)


def test_replace_member_works_with_its_minimal_rules(secured):
    secured.kill("C")
    secured.wipe("C")
    secured.client_ports["C"], secured.peer_ports["C"] = free_ports(2)
    secured.start("C")
    words = "replace-member", "C", "--cluster", secured.spec, *secured.ca
    code, text = kvnode(*words, *user("info"))
    assert (code, "NOPERM" in text) == (2, True), text
    code, text = kvnode(*words, *user("replace-member"))
    assert code == 0, text
    for id in secured.ids:
        path = secured.config(id)[1]
        path.write_text(path.read_text().partition("cluster = ")[0] + f'cluster = "{secured.spec}"\n')


def test_status_never_falls_back_to_a_plain_connection(migrating):
    text = kvnode("status", *SLOW, *migrating.config("A"))[1]
    assert "is the leader; 2 of 3 members up, and no access to 1 more." in text
    (line,) = [line for line in text.splitlines() if line.startswith("C at ")]
    assert "--no-tls" in line


def test_status_shows_what_is_still_plain_or_anonymous(migrating):
    migrating.recover()  # Closes the harness's own connections.
    with migrating.connect("B") as client:
        client.ask(b"PING\r\n")
        code, text = kvnode("status", *SLOW, *migrating.config("A"), "--no-tls")
    expiry, *lines = problem_lines(text)
    assert code == 0
    assert expiry.startswith("The certificate at B expires in 9 days (")
    assert [re.sub(r"[1-9]\d* plain links", "N plain links", line) for line in lines] == [
        "No certificate, so both ports are plain: C.",
        "tls_peers allows plain links: A (accept, N plain links), B (accept, N plain links).",
        "tls_clients allows plain clients: A (optional, 0 plain clients), B (optional, 1 plain client).",
        "The default user needs no password: A (0 anonymous clients), B (1 anonymous client), C (0 anonymous clients).",
        "Passwords do not protect the data while the peer port is open: A."
        ' Follow "Secure a running cluster" in docs/reference/TLS.md.',
        "Users differ between A and B+C: admin, app, backup, checkpoint, info and 4 more."
        " Give all members the same ACL file and password.",
    ]


def test_backup_and_repair_work_while_a_cluster_is_being_secured(migrating):
    source, peer = address(migrating, "A"), "{}:{}".format(*migrating.peer_address("A"))
    assert kvnode("backup", source, "file")[0] == 0
    assert kvnode("backup", source, "file", *migrating.config("A"))[0] == 0
    code, text = kvnode("backup", source, "file", *migrating.ca, *user("backup"))
    assert (code, "without TLS" in text) == (0, True), text
    code, text = kvnode("backup", address(migrating, "C"), "file", *migrating.config("A"))
    assert (code, "--no-tls" in text) == (2, True), text
    shutil.copytree(migrating.data("B"), "copy")
    for options in ((), migrating.config("B")):
        assert kvnode("repair", "copy", "--from", peer, *options)[0] == 0
    words = "repair", "copy", "--from", "{}:{}".format(*migrating.peer_address("C")), *migrating.config("B")
    code, text = kvnode(*words)
    assert (code, "--no-tls" in text) == (2, True), text
    assert kvnode(*words, "--no-tls")[0] == 0


def local_cluster(*words, stdin="", **environment):
    command = [*program("kvnode"), "cluster", "--data", Path("data").absolute(), "--cluster", one_member(), *words]
    done = subprocess.run(
        command,
        input=stdin,
        capture_output=True,
        text=True,
        env=node_environment() | environment,
        check=False,
        timeout=HANG_S,
    )
    assert PASSWORD not in done.stdout + done.stderr
    return done.returncode, done.stdout, done.stderr


def one_member():
    return "A=127.0.0.1:{}/{}".format(*free_ports(2))


@pytest.mark.parametrize("source", ["variable", "file"])
def test_a_local_cluster_with_a_password(source):
    words = ["--password-file", "password"] if source == "file" else []
    environment = {"KVCLIENT_TLS": "1"} | ({} if words else {"KVNODE_PASSWORD": PASSWORD})
    code, output, errors = local_cluster("--shell", *words, stdin="INFO security\n", **environment)
    assert (code, "default_user:password" in output) == (0, True), errors


def test_a_local_cluster_with_users():
    Path("users.acl").write_text(USERS + "user default off\n")
    words = "--shell", "--acl-file", "users.acl"
    assert local_cluster(*words, *user("app"), stdin="SET a 1\nGET a\n")[:2] == (0, "OK\n1\n")
    code, _, errors = local_cluster(*words)
    assert (code, "--user" in errors) == (2, True), errors


def test_a_local_cluster_runs_without_credentials_of_its_own():
    Path("users.acl").write_text("user default off\n")
    command = [*program("kvnode"), "cluster", "--cluster", one_member(), "--acl-file", "users.acl"]
    pipes = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, text=True, env=node_environment(), **pipes) as process:
        try:
            assert "is process" in process.stderr.readline()
            assert "the nodes are running" in next(line for line in process.stderr if "not ready" not in line)
        finally:
            process.send_signal(signal.SIGTERM)


def test_a_local_cluster_refuses_tls():
    options = Authority("certificates").node_options("A")
    variables = {f"KVNODE_{name.upper()}": value for name, value in options.items()}
    for code, text in (kvnode("cluster", "--tls-cert-file", "file"), kvnode("cluster", **variables)):
        assert (code, "kvnode init" in text) == (2, True), text


def test_a_local_cluster_does_not_take_another_node_for_its_own(secured):
    member = f"A={address(secured, 'A')}/{free_ports(1)[0]}"
    code, _, errors = local_cluster("--cluster", member)
    assert (code, "A did not start" in errors) == (2, True), errors


def test_a_piped_password_reaches_the_nodes_through_their_environment():
    read, write = os.pipe()
    os.write(write, PASSWORD.encode())
    os.close(write)
    access = choose_access(SecurityOptions(password_file=f"/dev/fd/{read}"), None, None)
    os.close(read)
    assert (access.node_arguments, access.client_arguments) == ([], ["--ask-password"])
    assert access.node_environment["KVNODE_PASSWORD"] == access.shell_environment["KVCLIENT_PASSWORD"] == PASSWORD
