"""Recovers clusters that run from the folders of `kvnode init`, while machines are skipped, lost and return."""

import re
import shlex
import subprocess
import sys

import pytest

from tests.support.cluster.harness import Cluster, eventually, node_environment, program
from tests.support.releases import release_environment

pytestmark = pytest.mark.slow


class Servers(Cluster):
    """The `release` writes the folders. Each node runs from its own copy, in etc/."""

    def __init__(self, directory, ids, release):
        super().__init__(directory, ids)
        init = ["init", "--cluster", self.spec, "--data", self.data("A").parent, "--out", directory / "admin"]
        environment = node_environment() | release_environment(release)
        subprocess.run([*program("kvnode"), *init], env=environment, check=True, capture_output=True)
        password, ca = ((directory / "admin/operator" / name).read_text() for name in ("admin.password", "ca.crt"))
        self.credentials = {"username": "admin", "password": password.strip(), "ssl": True, "ssl_ca_data": ca}
        for file in directory.glob("admin/*/kvnode.toml"):  # Any outgoing connection could take those high ports.
            file.write_text(re.sub(r"(?m)^.*sentinel_port_offset = .*\n", "", file.read_text()))
        self.shell("cp -r . ../etc")

    def command(self, id, **options):
        start = [sys.executable, "-m", *self.modules[id]] if id in self.modules else program("kvnode")
        return [*start, "start", "--config", str(self.directory / f"etc/node-{id}/kvnode.toml")]

    def shell(self, line, code=0):
        script = f'kvnode() {{ {shlex.join(program("kvnode"))} "$@"; }}; . operator/env.sh; {line} 2>&1'
        about = {"cwd": self.directory / "admin", "env": node_environment(), "capture_output": True, "text": True}
        done = subprocess.run(["bash", "-ec", script], check=False, **about)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout

    def restore(self, id, options=""):
        if id in self.running:
            self.stop(id)
        self.environments.pop(id, None)
        self.shell(f"kvnode restore operator/cluster.restore --config ../etc/node-{id}/kvnode.toml {options}")
        self.start(id)

    def serving(self, id):
        self.wait_until_all_vote()
        self.wait_for_leader()
        return self.client(id, **self.credentials)


@pytest.mark.parametrize(("release", "is_stopped"), [("0.3.0", False), ("0.4.0", True)])
def test_the_newest_survivor_wins_and_lost_machines_stay_out(tmp_path, clusters, release, is_stopped):
    clusters.append(servers := Servers(tmp_path, "ABCD", release))
    servers.environments |= {id: release_environment(release) for id in servers.ids}
    servers.start()
    servers.serving("A").set("k", "old")
    servers.stop("A")
    servers.serving("B").set("k", "new")
    servers.kill("C", "D", "B")
    servers.start(*("A" if is_stopped else "AB"))
    for id in servers.running:
        servers.wait_for_info(id, may_vote=1)
    servers.shell(f"kvnode restore --survivors A,B {servers.data('B') if is_stopped else ''}")
    for id in "AB":
        servers.restore(id)
    client = servers.serving("A")
    servers.start("C", "D")
    assert client.set("k", "later", get=True) == b"new"
    assert "2 of 2 members up" in servers.shell("kvnode status")


@pytest.mark.parametrize("is_upgraded", [True, False])
def test_lost_machines_that_return_are_named_and_their_writes_are_recovered(tmp_path, clusters, is_upgraded):
    clusters.append(servers := Servers(tmp_path, "ABC", "0.5.0"))
    servers.environments |= {} if is_upgraded else {id: release_environment("0.5.0") for id in "ABC"}
    servers.start()
    servers.serving("C").set("shared", "v")
    assert servers.serving("C").get("shared")
    servers.stop("C")
    servers.serving("A").set("later", "v")
    servers.kill("A", "B")
    servers.start("C")
    servers.shell("kvnode restore --survivors C")
    assert "a restore is prepared" in (tmp_path / "admin/push.sh").read_text()
    servers.restore("C")
    client = servers.serving("C")
    assert client.mget("shared", "later") == [b"v", None]
    for id in "AB":
        servers.launch(id)
    eventually(lambda: re.search("before the restore .*A at .*B at ", servers.shell("kvnode status")), "both are named")
    if not is_upgraded:
        assert "are running" in servers.shell("kvnode status --strict", 1)
        return
    assert [servers.wait_for_exit(id) for id in "AB"] == [2, 2]
    message = servers.shell("kvnode start --config ../etc/node-A/kvnode.toml", 2)
    servers.shell(f"export XDG_STATE_HOME=$PWD; {re.search('`(kvnode recover .*?)`', message)[1]} --yes")
    assert client.get("later") == b"v"


def test_a_survivor_that_is_still_loading_is_not_left_out(tmp_path, clusters):
    clusters.append(servers := Servers(tmp_path, "ABC", "0.5.0"))
    servers.start()
    servers.serving("A").set("k", "v")
    servers.kill("B", "C")
    servers.modules["B"] = ["tests.support.cluster.slow_opening", str(tmp_path / "never created")]
    servers.launch("B")
    servers.wait_for_info("A", leader="")
    eventually(lambda: "LOADING" in servers.shell("kvnode status", code=1), "B is loading")
    assert "B survived too" in servers.shell("kvnode restore --survivors A", code=2)


def test_a_changed_cluster_is_restored_after_an_undo_and_outlives_a_disk(tmp_path, clusters):
    clusters.append(servers := Servers(tmp_path, "ABCD", "0.4.0"))
    servers.start()
    client = servers.serving("A")
    client.set("k", "saved")
    for name in ("same", "rotated", "revoked"):
        client.execute_command("ACL SETUSER", name, "on", ">first", "~app:*", "+@read", "(+set ~x)")
    servers.shell("kvnode backup saved.backup")
    for change in ("SETUSER added on", "SETUSER rotated >second", "DELUSER revoked"):
        client.execute_command("ACL", *change.split())
    client.set("k", "unsaved")
    servers.shell("kvnode member remove D")
    servers.wait_for_exit("D")
    servers.forget("D")

    output = servers.shell("kvnode restore saved.backup")
    for warning in ("lacks these users: added.", "passwords or rules for: rotated.", "removed users: revoked."):
        assert warning in output
    servers.restore("A")
    eventually(lambda: "stop, restore and start B, C" in servers.shell("kvnode status", 1), "status names the slip")
    servers.shell("kvnode restore operator/cluster.restore --undo")
    servers.restore("A", "--undo")
    assert servers.serving("A").get("k") == b"unsaved"

    servers.shell("kvnode restore saved.backup")
    for id in "ABC":
        servers.restore(id)
    assert servers.serving("A").set("k", "later", get=True) == b"saved"
    for start in (servers.start, servers.restore):  # A new disk needs no restore, but one does no harm.
        servers.stop("B")
        servers.wipe("B")
        start("B")
        assert servers.serving("B").get("k") == b"later"
