"""`kvnode member` on real nodes. test_deploy.py follows MEMBERS.md on a cluster with push.sh."""

import json
import re
import shlex
import signal
import subprocess
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, STABLE_VARIABLES, Cluster, eventually, node_environment, program
from tests.support.cluster.preloaded_resolver import PreloadedResolver
from tests.support.cluster.restoring import kvnode, kvnode_output
from tests.support.cluster.tunnels import FarCluster, tunnel


class Operated(Cluster):
    """Starts new nodes with the commands that the tool prints. The tool only ever gets the founders' addresses."""

    def __init__(self, directory, ids):
        super().__init__(directory, ids)
        self.printed = {}
        self.where = ["--cluster", self.spec]

    def command(self, id, **options):
        return [*program("kvnode"), *self.printed[id]] if id in self.printed else super().command(id, **options)

    def start_as_printed(self, id, output):
        self.printed[id] = shlex.split(re.search(r"^  kvnode (start .*)", output, re.MULTILINE)[1])
        self.start(id)

    def member(self, *words, code=0):
        done = kvnode("member", *words, *self.where)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def join(self, *words, code=0):
        *words, id = words
        self.start_as_printed(id, self.member(*words, self.reserve(id), "--prepare"))
        return self.member(*words, self.reserve(id), code=code)

    def in_background(self, *words):
        command = [*program("kvnode"), "member", *words, "--timeout", "60", *self.where]
        return subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=node_environment()
        )

    def roles(self):
        return {each["id"]: each["role"] for each in json.loads(self.member("list", "--json"))["members"]}


def read_until(stream, text):
    output = ""
    while text not in output:
        line = stream.readline()
        assert line, output
        output += line
    return output


@pytest.fixture
def operated(tmp_path, clusters):
    def make(ids):
        clusters.append(cluster := Operated(tmp_path / "operated", ids))
        return cluster

    return make


def test_a_single_node_from_init_grows_without_a_restart_and_is_removed(operated, tmp_path):
    cluster, out = operated("A"), tmp_path / "my cluster"
    output = kvnode_output(
        "init", "--sentinel-port-offset=0", "--cluster", cluster.spec, "--out", out, "--data", cluster.directory
    )
    password, ca = out / "operator/admin.password", out / "operator/ca.crt"
    cluster.credentials = {
        "username": "admin",
        "password": password.read_text().strip(),
        "ssl": True,
        "ssl_ca_certs": ca,
    }
    cluster.where += ["--user", "admin", "--password-file", password, "--tls-ca-file", ca]
    cluster.start_as_printed("A", output)
    cluster.client("A", **cluster.credentials).set("key", "value")
    assert "two voters" in cluster.join("add", "B")
    assert "two voters" not in cluster.join("add", "C")
    assert f"_IDENTITY={cluster.info('A')['cluster_identity']}\n" in (out / "operator/env.sh").read_text()
    output = cluster.member("remove", "A")
    assert "two voters" in output
    assert "ends no restore points" in output
    assert cluster.wait_for_exit("A") == 6
    assert sorted(path.name for path in out.glob("*node-*")) == ["node-B", "node-C", "removed-node-A"]
    addresses = ",".join("{}:{}".format(*cluster.address(id)) for id in "BC")
    assert f"KVCLIENT_NODES={addresses}\n" in (out / "operator/env.sh").read_text()
    cluster.restart("B", "C")
    assert cluster.client("C", **cluster.credentials).get("key") == b"value"

    def logins(folder):
        options = "--user", "admin", "--password-file", out / folder / "admin.password", "--tls-ca-file", ca
        report = json.loads(kvnode("status", "--json", "--node", addresses, "--timeout", 30, *options).stdout)
        return sum("denied" not in member for member in report["members"])

    rotation = re.findall(r"(?m)(?:^  .*\n)+", output.partition("still works until you rotate it")[2])
    for steps, old_logins in zip(rotation, (2, 0), strict=True):
        script = f'kvnode() {{ {shlex.join(program("kvnode"))} "$@"; }}\n{steps}'
        subprocess.run(["sh", "-ec", script], env=node_environment(), check=True)
        expected = {"operator": 2, "node-B": 2, "removed-node-A": old_logins}
        eventually(lambda want=expected: {name: logins(name) for name in want} == want, "the nodes reload the users")


def test_a_replacement_names_the_history_that_only_the_old_directory_has(operated, tmp_path):
    cluster = operated("A")
    cluster.options["retain_bytes"] = 0
    client = started(cluster).client("A")
    for _ in range(4):
        client.incr("n")
        kvnode_output("checkpoint", *cluster.where)
    cluster.let_grow()
    eventually(lambda: cluster.info("A")["earliest_restorable_seq"] < cluster.info("A")["oldest_seq"], "A has its log")
    output = cluster.join("replace", "A", "B")
    seq = re.search(r"Restore points from seq (\d+)", output)[1]
    assert cluster.wait_for_exit("A") == 6
    options = "--until-seq", seq, "--id", "A", "--cluster-name", "new", "--data", tmp_path / "new"
    assert [kvnode("restore", cluster.data(id), *options).returncode for id in "BA"] == [2, 0]


def test_a_running_leader_is_replaced_and_the_tools_follow_an_outdated_list(operated):
    cluster = operated("ABC")
    cluster.options |= {"cluster_name": "my shop", "maxmemory": "64MiB"}
    old = started(cluster).wait_for_leader()
    output = cluster.join("replace", old, "D")
    assert output.index("D has caught up and votes") < output.index(f"Removed {old}")
    assert f"--join {cluster.info('D')['cluster_id']}" in output
    assert (cluster.wait_for_exit(old), cluster.info("D")["maxmemory_bytes"]) == (6, 64 << 20)
    assert cluster.data("D").exists()
    seq = cluster.info("D")["members_seq"]
    cluster.member("replace", old, cluster.reserve("D"))
    cluster.member("add", cluster.reserve("D"))
    assert "D is already a voter" in cluster.member("replace", cluster.running[0], cluster.reserve("D"), code=2)
    assert "already removed" in cluster.member("remove", old)
    assert "never reused" in cluster.member("add", cluster.reserve(old), code=2)
    assert cluster.info("D")["members_seq"] == seq
    assert f"Removed ids: {old}" in cluster.member("list")

    kvnode_output("transfer-leader", "D", *cluster.where)
    assert cluster.wait_for_leader() == "D"
    assert [line[0] for line in kvnode_output("checkpoint", *cluster.where).splitlines()] == cluster.running
    refused = kvnode("replace-member", "D", *cluster.where)
    assert (refused.returncode, "`kvnode member replace D " in refused.stderr) == (2, True), refused.stderr


def test_mistakes_cost_neither_an_id_nor_a_learner(operated, make_cluster):
    cluster, stranger = started(operated("AB")), started(make_cluster("D").with_http())
    new, free = cluster.reserve("D"), cluster.peer_ports["D"]
    for words, text in [
        (["add", "D=127.0.0.1"], "has no port"),
        (["add", new.replace("D=", "A=")], "A is already a member"),
        (["add", cluster.member_spec("A").replace("A=", "D=")], "is used twice"),
        (["add", stranger.spec], "belongs to another cluster"),
        (["add", stranger.spec.replace("D=", "E=")], "is D, not E"),
        (["add", f"D=127.0.0.1:{stranger.peer_ports['D']}/{free}"], "peer port"),
        (["add", f"D=127.0.0.1:{stranger.http_ports['D']}/{free}"], "HTTP port"),
        (["replace", "X", new], "'X' is not a member"),
        (["replace", "A", new.replace("D=", "A=")], "needs a new id"),
        (["remove", "a"], "'a' is not a member"),
    ]:
        assert text in cluster.member(*words, code=2)
    output = cluster.member("add", new, "--timeout", "1", code=1)
    assert "D is not added until it answers" in output
    cluster.start_as_printed("D", output)
    assert "has the peer address" in cluster.member("add", new.partition("/")[0], code=2)
    assert (
        "different clusters" in kvnode("member", "remove", "B", "--cluster", f"{cluster.spec},{stranger.spec}").stderr
    )
    assert "restart it with --join" in kvnode("member", "add", cluster.reserve("E"), "--cluster", stranger.spec).stderr
    assert "only voter" in kvnode("member", "remove", "D", "--cluster", stranger.spec).stderr
    assert cluster.info("A")["members_seq"] == stranger.info("D")["members_seq"] == 0


def test_a_cluster_that_is_held_at_an_old_version_is_refused(operated):
    cluster = operated("A")
    cluster.options["cluster_version_max"] = 2
    assert "needs cluster version 3" in started(cluster).member("add", cluster.reserve("B"), code=2)


def test_an_interrupted_add_continues_and_outlasts_its_leader(operated):
    cluster = started(operated("ABC"))
    new = cluster.reserve("D")
    with cluster.in_background("add", new) as adding:
        read_until(adding.stdout, "waiting: D is not added")
        adding.send_signal(signal.SIGTERM)
        assert adding.wait(HANG_S) == 143
    assert "D" not in cluster.roles()
    cluster.member("add", new, "--no-wait")
    assert cluster.roles()["D"] == "learner"
    assert "D is still joining" in cluster.member("add", cluster.reserve("E"), "--timeout", "1", code=1)
    with cluster.in_background("add", new) as adding:
        output = read_until(adding.stdout, "waiting: ")
        cluster.kill(leader := cluster.wait_for_leader())
        cluster.start_as_printed("D", output)
        read_until(adding.stdout, f"the leader cannot reach {leader}")
        cluster.start(leader)
        read_until(adding.stdout, "D has caught up and votes")
        assert adding.wait(HANG_S) == 0
    cluster.member("add", cluster.reserve("E"), "--no-wait")
    cluster.member("remove", "E")
    assert cluster.roles() == dict.fromkeys("ABCD", "voter")
    assert "Removed C" in cluster.member("replace", "C", new), "a replacement continues after the promotion"


def test_a_new_machine_takes_the_address_of_a_dead_one(operated):
    cluster = started(operated("ABC"))
    cluster.client("A").set("key", "value")
    cluster.client_ports["D"], cluster.peer_ports["D"] = cluster.client_ports["C"], cluster.peer_ports["C"]
    assert "C is still running" in cluster.member("replace", "C", cluster.reserve("D"), "--timeout", "1", code=1)
    cluster.kill("C")
    cluster.wait_for_leader()
    assert "B is needed while" in cluster.member("remove", "B", "--timeout", "1", code=1)
    assert "member replace C" in cluster.member("add", cluster.reserve("E"), "--timeout", "1", code=1)
    cluster.join("replace", "C", "D")
    assert "3 of 3 members up" in kvnode_output("status", *cluster.where)
    cluster.kill("A")
    assert cluster.client("D").get("key") == b"value"


def test_two_dead_machines_of_five_are_replaced(operated):
    cluster = started(operated("ABCDE"))
    cluster.client("A").set("key", "value")
    cluster.kill("D", "E")
    output = cluster.join("replace", "D", "F", code=1)
    assert ("Removed D" in output, "`kvnode member replace E " in output) == (True, True), output
    cluster.join("replace", "E", "G")
    assert cluster.roles() == dict.fromkeys("ABCFG", "voter")
    cluster.kill("A", "B")
    assert cluster.client("G").get("key") == b"value"


def test_the_cluster_finishes_two_replacements_by_itself_while_clients_are_paused(operated):
    cluster = started(operated("ABCDE"))
    cluster.client("A").client_pause(600_000)
    cluster.kill("D", "E")
    for old, new in "DF", "EG":
        cluster.member("replace", old, cluster.reserve(new), "--no-wait")
        cluster.start_as_printed(new, cluster.member("replace", old, cluster.reserve(new), "--no-wait"))
    cluster.wait_for_info("A", voters="A,B,C,F,G")


def test_a_member_is_replaced_through_a_tunnel(tmp_path, clusters):
    clusters.append(cluster := FarCluster(tmp_path))
    new = started(cluster).reserve("D")
    cluster.start("D", cluster=f"{cluster.spec},{new}", join=cluster.info("A")["cluster_id"])
    with tunnel(cluster.address("A")) as address:
        done = kvnode("member", "replace", "C", new, "--node", address, "--timeout", 60)
    assert (done.returncode, "Voters: A, B, D." in done.stdout) == (0, True), done.stdout + done.stderr


def test_a_local_cluster_outlives_a_removed_child_and_restarts_with_the_current_members(operated):
    cluster = operated("ABC")

    @contextmanager
    def local_cluster():
        command = [*program("kvnode"), "cluster", "--data", cluster.directory, *cluster.where]
        environment = node_environment() | STABLE_VARIABLES
        with subprocess.Popen(
            command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, env=environment
        ) as process:
            try:
                yield process, read_until(process.stderr, "is the leader")
            finally:
                process.terminate()

    with local_cluster() as (process, _):
        cluster.client("A").set("key", "value")
        cluster.join("replace", "A", "D")
        read_until(process.stderr, "A was removed from the cluster")
    with local_cluster() as (_, output):
        assert "changed to B, C, D; start D separately" in output
    cluster.stop("D")
    with local_cluster() as (_, output):
        assert re.findall(r"(\w) is process", output) == ["B", "C", "D"]
        assert cluster.client("D").get("key") == b"value"


def test_a_web_server_at_the_address_is_refused(operated):
    cluster = started(operated("AB"))
    new = cluster.reserve("C")
    with HTTPServer(cluster.address("C"), BaseHTTPRequestHandler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            assert "something other than C" in cluster.member("add", new, code=2)
        finally:
            server.shutdown()


def test_a_name_that_does_not_resolve_is_refused(operated, tmp_path, monkeypatch):
    cluster, names = started(operated("AB")), PreloadedResolver(tmp_path)
    names.set(0, "unknown", "typo.test")
    for name, value in names.environment.items():
        monkeypatch.setenv(name, value)
    cluster.reserve("C")
    new = f"C=typo.test:{cluster.client_ports['C']}/127.0.0.1:{cluster.peer_ports['C']}"
    assert "cannot resolve typo.test" in cluster.member("add", new, code=2)


def test_the_printed_commands_work_for_a_cluster_that_was_secured_by_hand(operated):
    cluster = operated("AB")
    ca, password = cluster.directory / "CA_FOLDER", cluster.directory / "password"
    password.write_text("secret")
    kvnode_output("cert", "ca", ca)
    for id in cluster.ids:
        out = cluster.directory / f"node-{id}"
        kvnode_output("cert", "issue", "--ca", ca, "--member", id, "--host", cluster.host, "--out", out)
        cluster.own_options[id] = {"tls_cert_file": out / "node.crt", "tls_key_file": out / "node.key"}
    cluster.options |= {"tls_ca_file": ca / "ca.crt", "password_file": password}
    cluster.credentials = {"password": "secret", "ssl": True, "ssl_ca_certs": ca / "ca.crt"}
    cluster.where += ["--password-file", password, "--tls-ca-file", ca / "ca.crt"]
    issue = re.search(r"kvnode (cert .*)", started(cluster).member("add", cluster.reserve("C"), "--prepare"))[1]
    subprocess.run([*program("kvnode"), *issue.split()], cwd=cluster.directory, env=node_environment(), check=True)
    assert "Voters: A, B, C." in cluster.join("add", "C")
