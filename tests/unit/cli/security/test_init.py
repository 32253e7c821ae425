"""`kvnode init`: its files, its refusals, and a real cluster that is started from them."""

from __future__ import annotations

import hashlib
import os
import re
import shlex
import shutil
import signal
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from kvnode.access.certificates import summarize
from kvnode.config.config import load
from kvnode.config.members import parse_members
from tests.support.cli.running import output_of
from tests.support.cluster.harness import Cluster, eventually, node_environment

MEMBERS = "A=10.0.0.1:3000,B=[fd00::2]:3000/[fd01::2]:4000,C=Kv_3.example.com:3000"
NODE_FILES = {".gitignore", "admin.password", "ca.crt", "kvnode.toml", "node.crt", "node.key", "users.acl"}
OPERATOR_FILES = {".gitignore", "admin.password", "backup.crt", "backup.key", "ca.crt", "ca.key", "env.sh", "users.acl"}
AWKWARD = 'it\'s a "$(x)" \\ {é}: `y`'


def init(out, *options, cluster=MEMBERS, code=0):
    return output_of("init", "--cluster", cluster, "--out", out, *options, code=code)


def contents(directory):
    return {path: path.is_file() and path.read_bytes() for path in directory.rglob("*")}


def summary(path):
    return summarize(path.read_bytes())[0]


def test_a_node_folder_works_wherever_it_is_copied(tmp_path):
    init(tmp_path / "out", "--listen", "::", "--cluster-name", AWKWARD, "--data", f"/srv/{AWKWARD}")
    folder = shutil.move(tmp_path / "out/node-B", tmp_path / "elsewhere")
    config = load({}, {}, folder / "kvnode.toml")
    assert (config.id, config.members) == ("B", parse_members(MEMBERS))
    assert (config.listen, config.cluster_name, config.data) == ("::", AWKWARD, Path("/srv", AWKWARD, "B"))
    assert (config.protected, config.tls_clients, config.tls_peers) == (1, "required", "required")
    paths = config.acl_file, config.tls_cert_file, config.tls_key_file, config.tls_ca_file
    assert paths == tuple(str(folder / name) for name in ("users.acl", "node.crt", "node.key", "ca.crt"))


def test_the_data_is_in_the_home_directory_of_whoever_runs_the_node(tmp_path, monkeypatch):
    init(tmp_path)
    monkeypatch.setenv("HOME", "/home/service")
    assert load({}, {}, tmp_path / "node-A/kvnode.toml").data == Path("/home/service/kvnode-data/A")


def test_only_the_operator_gets_the_key_of_the_ca(tmp_path):
    init(tmp_path, cluster="operator=a:1,data=b:1,a..=c:1")
    found = {folder.name: {path.name for path in folder.iterdir()} for folder in tmp_path.glob("*/")}
    nodes = dict.fromkeys(("node-operator", "node-data", "node-a.."), NODE_FILES)
    assert found == nodes | {"operator": OPERATOR_FILES}
    assert load({}, {}, tmp_path / "node-data/kvnode.toml").member_ids == ("a..", "data", "operator")


def test_the_password_is_new_and_appears_only_in_its_own_files(tmp_path):
    output = init(tmp_path / "one")
    init(tmp_path / "two")
    password = (tmp_path / "one/operator/admin.password").read_bytes().strip()
    holders = [path for path, data in contents(tmp_path).items() if data and password in data]
    assert sorted(holders) == sorted(tmp_path.glob("one/*/admin.password"))
    assert password.decode() not in output
    digest = hashlib.sha256(password).hexdigest()
    assert (tmp_path / "one/node-C/users.acl").read_text() == f"user default off\nuser admin on #{digest} ~* &* +@all\n"


def test_a_certificate_names_its_member_and_its_hosts(tmp_path):
    init(tmp_path, "--host", "lb.example.com", "--host", "*.kv.example.com", "--days", 30, "--ca-days", 10)
    common = "lb.example.com", "*.kv.example.com", "localhost", "127.0.0.1", "::1"
    for id, own in {"A": ["10.0.0.1"], "B": ["fd00::2", "fd01::2"], "C": ["kv_3.example.com"]}.items():
        found = summary(tmp_path / f"node-{id}/node.crt")
        assert (found.role, found.hosts) == (f"member {id}", (*own, *common))
        assert found.not_after == summary(tmp_path / "operator/ca.crt").not_after
    assert summary(tmp_path / "operator/backup.crt").role == "backup"


@pytest.mark.system
@pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl")
@pytest.mark.parametrize(
    ("file", "options"),
    [
        ("node-A/node.crt", "-purpose sslserver -verify_ip 10.0.0.1"),
        ("node-B/node.crt", "-purpose sslclient -verify_ip fd00::2"),
        ("node-C/node.crt", "-purpose sslserver -verify_hostname Kv_3.example.com"),
        ("operator/backup.crt", "-purpose sslclient"),
    ],
)
def test_openssl_verifies_the_certificates_strictly(tmp_path, file, options):
    init(tmp_path)
    command = ["openssl", "verify", "-x509_strict", "-CAfile", "operator/ca.crt", *options.split(), file]
    assert subprocess.check_output(command, cwd=tmp_path, text=True) == f"{file}: OK\n"


@pytest.mark.parametrize("umask", [0, 0o777])
def test_permissions_are_private_from_creation_with_any_umask(tmp_path, monkeypatch, umask):
    initial_modes, fchmod = [], os.fchmod

    def recording_fchmod(descriptor, mode):
        initial_modes.append(os.fstat(descriptor).st_mode)
        fchmod(descriptor, mode)

    import kvnode.admin.installation.creating  # noqa: F401 - Its bytecode must not be cached with this umask.

    monkeypatch.setattr(os, "fchmod", recording_fchmod)
    previous = os.umask(umask)
    try:
        init(tmp_path / "new/out")
    finally:
        os.umask(previous)
    modes = {(path.is_dir(), stat.S_IMODE(path.stat().st_mode)) for path in tmp_path.rglob("*")}
    assert modes == {(True, 0o700), (False, 0o600)}
    assert {mode & 0o077 for mode in initial_modes} == {0}


@pytest.mark.system
@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_git_ignores_the_folders_and_nothing_else(tmp_path):
    (tmp_path / "notes").touch()
    init(tmp_path)
    untracked = subprocess.check_output("git init -q && git status --porcelain", shell=True, cwd=tmp_path)
    assert untracked == b"?? kvnode.service\n?? notes\n?? push.sh\n"


@pytest.mark.parametrize("name", ["operator", "node-C"])
def test_an_existing_folder_is_refused(tmp_path, name):
    (tmp_path / name).mkdir()
    assert f"{tmp_path / name} already exists" in init(tmp_path, code=2)
    assert contents(tmp_path) == {tmp_path / name: False}


@pytest.mark.parametrize(("number", "code"), [(None, 1), (signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_a_full_disk_or_a_signal_leaves_nothing(tmp_path, monkeypatch, number, code):
    fsync = os.fsync

    def failing_fsync(descriptor):
        if (tmp_path / "new/out/node-B/node.key").exists():
            if number is None:
                raise OSError(28, "No space left on device")
            signal.raise_signal(number)
        fsync(descriptor)

    monkeypatch.setattr("kvnode.portability.fsync", failing_fsync)
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)  # A background job ignores SIGINT.
    try:
        init(tmp_path / "new/out", code=code)
    finally:
        signal.signal(signal.SIGINT, previous)
    assert contents(tmp_path) == {}


@pytest.mark.parametrize(
    ("option", "value", "message"),
    [
        ("--cluster", "../A=a:1", "is not a member id"),
        ("--cluster", "", "is not a member"),
        ("--cluster", "A=bücher.example:1", "ASCII form (xn--"),
        ("--cluster", "A=0.0.0.0:1", "use the machine's own address"),
        ("--cluster", "A=example.com.:1", "remove the dot"),
        ("--cluster", "A=-v:1", "neither a hostname nor an IP address"),
        ("--host", "10.0.0.256", "neither a hostname nor an IP address"),
        ("--host", "lb:3000", "without a port"),
        ("--host", "", "give one hostname"),
        ("--listen", "0.0.0.0:3000", "--listen"),
        ("--cluster-name", "a\nb", "--cluster-name"),
        ("--data", "data", "starts with / or ~/"),
        ("--data", "", "starts with / or ~/"),
        ("--data", "/a\nb", "printable"),
        ("--sentinel-port-offset", "10000", "is the peer port"),
        ("--days", "0", "--days"),
        ("--out", "", "the path is empty"),
    ],
)
def test_invalid_input_is_refused(tmp_path, option, value, message):
    assert message in init(tmp_path / "out", option, value, code=2)
    assert contents(tmp_path) == {}


@pytest.mark.system
@pytest.mark.parametrize("shell", ["sh", "bash"])
def test_the_environment_file_names_the_operator_folder(tmp_path, shell):
    init(tmp_path / AWKWARD)
    folder = tmp_path / AWKWARD / "operator"
    if shell == "bash":
        folder = folder.rename(tmp_path / "moved here")
    script = f"set -u; export KVNODE_CLUSTER=x; . {shlex.quote(f'./{folder.relative_to(tmp_path)}/env.sh')}; cd /; env"
    lines = subprocess.check_output([shell, "-c", script], cwd=tmp_path, text=True).splitlines()
    assert f"KVCLIENT_PASSWORD_FILE={folder}/admin.password" in lines
    assert "KVCLIENT_NODES=10.0.0.1:3000,[fd00::2]:3000,Kv_3.example.com:3000" in lines
    assert "KVNODE_CLUSTER=x" not in lines, "the tools would prefer it to KVCLIENT_NODES"


@pytest.mark.parametrize(("port", "offset"), [(3000, 20_000), (50_000, 0)])
def test_the_sentinel_port_is_open_if_it_fits(tmp_path, port, offset):
    assert ("no Sentinel port" in init(tmp_path, cluster=f"A=a:{port}")) == (not offset)
    assert load({}, {}, tmp_path / "node-A/kvnode.toml").sentinel_port_offset == offset


def test_a_script_can_append_the_settings_that_release_0_4_0_left_open(tmp_path):
    init(tmp_path, cluster="A=a:3000")
    with (path := tmp_path / "node-A/kvnode.toml").open("a") as file:
        file.write("maxmemory = 5\nsentinel_port_offset = 7\n")
    config = load({}, {}, path)
    assert (config.maxmemory, config.sentinel_port_offset) == (5, 7)


def test_the_copy_commands_are_quoted(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    commands = [shlex.split(line) for line in init(AWKWARD).splitlines() if line.startswith("  ")]
    assert ["scp", "-rp", f"./{AWKWARD}/node-B", "[fd00::2]:"] in commands
    assert ["kvnode", "start", "--config", "~/node-B/kvnode.toml"] in commands


@pytest.mark.system
def test_the_command_line_does_not_import_cryptography():
    script = "import sys, kvnode.cli; list(kvnode.cli.main.commands.values()); print('cryptography' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", script], env=node_environment()) == b"False\n"


class InitializedCluster(Cluster):
    """A cluster that is started with the commands that `kvnode init` prints."""

    def __init__(self, directory):
        super().__init__(directory)
        self.out = directory / "my cluster"
        self.operator = self.out / "operator"
        printed = re.findall(r"^  (.*)", init(self.out, "--sentinel-port-offset", 0, cluster=self.spec), re.MULTILINE)
        self.starts = dict(zip(self.ids, printed[:3], strict=True))
        self.source, self.status, self.connect = printed[3:]
        password = (self.operator / "admin.password").read_text().strip()
        self.credentials = {"username": "admin", "password": password, "ssl": True}
        self.credentials["ssl_ca_certs"] = str(self.operator / "ca.crt")

    def command(self, id):
        return ["sh", "-c", f"exec {self.starts[id]}"]

    def environment(self, id):
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        return super().environment(id) | {"HOME": str(self.directory), "PATH": path}

    def shell(self, command, input=""):
        arguments = ["sh", "-ec", f"{self.source}; {command}"]
        options = {"cwd": self.out, "env": self.environment(""), "timeout": 60}
        done = subprocess.run(arguments, input=input, capture_output=True, text=True, **options)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    cluster = InitializedCluster(tmp_path_factory.mktemp("init"))
    try:
        cluster.start()
        cluster.wait_for_leader()
        cluster.wait_until_all_vote()
        yield cluster
    finally:
        cluster.close()


@pytest.mark.system
def test_the_printed_commands_start_and_reach_a_cluster(running):
    assert "leader" in running.shell(running.status)
    assert running.shell(running.connect, "SET greeting hello\nGET greeting\n").split() == ["OK", "hello"]
    running.shell(f"kvnode backup 127.0.0.1:{running.client_ports['A']} first.backup; test -s first.backup")
    assert (running.directory / "kvnode-data/A/identity").exists()


@pytest.mark.system
@pytest.mark.skipif(not shutil.which("redis-cli"), reason="needs redis-cli")
def test_redis_cli_connects_and_needs_the_password(running):
    cli = f"redis-cli --tls --cacert operator/ca.crt -p {running.client_ports['B']}"
    assert "NOAUTH" in running.shell(f"{cli} ping")
    assert running.shell(f"REDISCLI_AUTH=$(cat operator/admin.password) {cli} --user admin ping") == "PONG\n"


@pytest.mark.system
@pytest.mark.skipif(not shutil.which("node"), reason="needs Node.js")
def test_node_js_verifies_the_certificate(running):
    script = f"""
    const options = {{host: "127.0.0.1", port: {running.client_ports["C"]}, servername: "localhost"}};
    options.ca = require("fs").readFileSync("operator/ca.crt");
    const socket = require("tls").connect(options, () => {{ console.log(socket.authorized); socket.destroy(); }});
    """
    assert running.shell("node", script) == "true\n"


@pytest.mark.system
def test_a_running_cluster_moves_to_a_new_ca(running):
    def step(command):
        before = {id: running.log_text(id).count("TLS reloaded") for id in running.ids}
        running.shell(command)
        eventually(lambda: all(running.log_text(id).count("TLS reloaded") > before[id] for id in before), "a reload")

    step('kvnode cert ca ../new-ca; for file in */ca.crt; do cat ../new-ca/ca.crt >> "$file"; done')
    step("kvnode cert renew --ca ../new-ca node-*/node.crt operator/backup.crt")
    step('for file in */ca.crt; do cp ../new-ca/ca.crt "$file"; done; mv ../new-ca/ca.key operator')
    running.restart("A")
    assert running.client("A", **running.credentials).set("rotated", "yes")
