"""Follows the help of `kvnode replace-member` under load, with the mistakes that an operator can make."""

from __future__ import annotations

import re
import shlex
import subprocess
from pathlib import Path

import pytest
import redis

from kvnode.node.peers.links import DUPLICATE_ID
from tests.support.cluster.fixtures import MakeCluster, started
from tests.support.cluster.harness import ROOT, Cluster, eventually, node_environment, program
from tests.support.cluster.load import load
from tests.support.cluster.preloaded_resolver import PreloadedResolver

CONFIG_FILE = "/etc/kvnode/kvnode.toml"
SYSTEMD_UNIT = (ROOT / "deploy/systemd/kvnode.service").read_text()


class Machines(Cluster):
    """A cluster whose members can start from a configuration file, with the command of the documented systemd unit."""

    def config_file(self, id: str) -> Path:
        return self.directory / f"{id}.toml"

    def command(self, id: str, **options: object) -> list[str]:
        if options or not self.config_file(id).exists():
            return super().command(id, **options)
        (arguments,) = re.findall(r"^ExecStart=\S+/kvnode (.*)", SYSTEMD_UNIT, re.MULTILINE)
        return [*program("kvnode"), *shlex.split(arguments.replace(CONFIG_FILE, str(self.config_file(id))))]


@pytest.fixture
def machines(tmp_path: Path, clusters: list[Cluster]) -> Machines:
    clusters.append(cluster := Machines(tmp_path / "cluster"))
    return cluster


def kvnode(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [*program("kvnode"), *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, env=node_environment(), check=False)


def copy_of(cluster: Cluster, make_cluster: MakeCluster, *new_addresses: str) -> Cluster:
    """Return a stopped cluster with its own directories and the same addresses, except for the given members."""
    copy = make_cluster("".join(cluster.ids))
    for id in set(cluster.ids) - set(new_addresses):
        copy.client_ports[id], copy.peer_ports[id] = cluster.client_ports[id], cluster.peer_ports[id]
    return copy


def lose_machine(cluster: Cluster, make_cluster: MakeCluster, id: str) -> Cluster:
    """Kill a member and give it new ports. Return a cluster that can start the old machine with its disk and list."""
    cluster.kill(id)
    old = copy_of(cluster, make_cluster)
    cluster.data(id).rename(old.data(id))
    new = make_cluster(id)
    cluster.client_ports[id], cluster.peer_ports[id] = new.client_ports[id], new.peer_ports[id]
    return old


def follow_procedure(cluster: Machines, id: str) -> None:
    """Start `id` on its new machine and tell the others."""
    file = cluster.config_file(id)
    file.write_text(f'id = "{id}"\ncluster = "{cluster.spec}"\ndata = "{cluster.data(id)}"\n')
    cluster.launch(id)  # Like systemd, this does not wait until the node is ready.
    for words in (["replace-member", id], ["status"]):
        done = kvnode(*words, "--config", str(file))
        assert done.returncode == 0, done
    assert cluster.info(id)["may_vote"] == 1


@pytest.mark.slow
def test_a_dead_follower_and_a_dead_leader_are_replaced_under_load(
    machines: Machines, make_cluster: MakeCluster
) -> None:
    cluster = started(machines)
    outcomes = []
    for role in ("follower", "leader"):
        dead = cluster.followers()[0] if role == "follower" else cluster.wait_for_leader()
        survivors = [id for id in cluster.ids if id != dead]
        pids, old_list = [cluster.pid(id) for id in survivors], cluster.spec
        with load(cluster, role, *survivors, clients=1, pause_ms=2) as writers:
            writers.wait_for(50)
            lose_machine(cluster, make_cluster, dead)
            writers.wait_for(50)
            follow_procedure(cluster, dead)
            writers.wait_for(50)
            outcomes.append(writers.stop())
        assert [cluster.pid(id) for id in survivors] == pids
        shown = kvnode("status", "--cluster", old_list, "--timeout", "10")
        assert ("3 of 3 members up" in shown.stdout, f"{dead} answers at" in shown.stderr) == (True, True), shown
        assert all(cluster.info(id)["members"] == cluster.spec for id in cluster.ids)

    cluster.kill(cluster.wait_for_leader() if cluster.wait_for_leader() != dead else survivors[0])
    client = cluster.client(cluster.wait_for_leader())
    assert client.set("the new member", "is part of the quorum")
    for each in outcomes:
        each.check(client)


@pytest.mark.slow
def test_the_old_machine_and_a_survivor_with_the_old_list_form_no_quorum(
    machines: Machines, make_cluster: MakeCluster
) -> None:
    cluster = started(machines)
    old = lose_machine(cluster, make_cluster, "C")
    follow_procedure(cluster, "C")
    old.start("C")
    eventually(lambda: DUPLICATE_ID in old.log_text("C"), "the old machine is refused")

    cluster.kill("B")
    with load(cluster, "key", "A", "C") as writers:  # Only A and the new C have these writes.
        writers.wait_for(200)
        outcomes = writers.stop()
    cluster.kill("A", "C")
    cluster.start("B", cluster=old.spec)
    assert cluster.info("B")["members"] == cluster.spec
    cluster.wait_for_log("B", "lists a replaced machine")
    for machine, id in ((cluster, "B"), (old, "C")):
        with pytest.raises(redis.exceptions.ClusterDownError):
            machine.client(id).set("split", "brain")

    done = kvnode("replace-member", "C", "--cluster", old.spec)
    assert (done.returncode, "A at" in done.stderr) == (1, True), done
    cluster.start("A")
    done = kvnode("replace-member", "C", "--cluster", old.spec)
    assert (done.returncode, "is already a voter" in done.stderr) == (1, True), done

    cluster.start("C")
    cluster.wait_until_equal()
    outcomes.check(cluster.client("B"))
    assert "unexpected file '" not in kvnode("verify", str(cluster.data("B"))).stdout


@pytest.mark.slow
def test_mistakes_change_nothing(machines: Machines, make_cluster: MakeCluster) -> None:
    cluster = started(machines)
    twin = copy_of(cluster, make_cluster, "C")
    mistyped = copy_of(cluster, make_cluster, "C")
    with load(cluster, "key", clients=1, pause_ms=2) as writers:
        twin.start("C")
        eventually(lambda: DUPLICATE_ID in twin.log_text("C"), "the second C is refused")
        for id, members, code, text in [
            ("C", twin.spec, 1, "C is not dead"),
            ("B", twin.spec, 1, "but the given member list has it at"),
            ("C", mistyped.spec, 1, f"C at {cluster.host}:{mistyped.client_ports['C']}"),
            ("D", twin.spec, 2, "'D' is not a member"),
        ]:
            done = kvnode("replace-member", id, "--cluster", members)
            assert (done.returncode, text in done.stderr) == (code, True), done
        writers.wait_for(100)
        outcomes = writers.stop()
    assert (twin.info("C")["may_vote"], twin.info("C")["last_seq"]) == (0, 0)
    assert all(cluster.info(id)["members"] == cluster.spec for id in cluster.ids)
    outcomes.check(cluster.client("C"))


@pytest.mark.slow
def test_two_of_five_machines_are_replaced_together(make_cluster: MakeCluster) -> None:
    cluster = started(make_cluster("ABCDE"))
    with load(cluster, "key", "C", clients=1, pause_ms=2) as writers:
        writers.wait_for(50)
        for id in "DE":
            lose_machine(cluster, make_cluster, id)
        cluster.start("D", "E")
        done = kvnode("replace-member", "D", "E", "--cluster", cluster.spec)
        assert done.returncode == 0, done
        cluster.kill("A", "B")
        writers.wait_for(50)
        outcomes = writers.stop()
    outcomes.check(cluster.client("E"))


@pytest.mark.slow
def test_a_hostname_moves_to_the_new_machine(make_cluster: MakeCluster, tmp_path: Path) -> None:
    names = PreloadedResolver(tmp_path)
    names.set(0, "127.0.0.1", "a.test", "b.test", "c.test")
    cluster = make_cluster()
    members = ",".join(f"{id}={id.lower()}.test:{cluster.client_ports[id]}/{cluster.peer_ports[id]}" for id in "ABC")
    new = copy_of(cluster, make_cluster)
    new.host = "127.0.0.2"
    for each in (cluster, new):
        each.options |= {"cluster": members, "listen": each.host}
        each.environments = dict.fromkeys("ABC", names.environment)
    started(cluster)
    with load(cluster, "key", "B", clients=1, pause_ms=2) as writers:
        writers.wait_for(50)
        cluster.kill("C")
        names.set(0, new.host, "c.test")
        new.start("C")
        command = [*program("kvnode"), "replace-member", "C", "--cluster", members]
        subprocess.run(command, env=cluster.environment("C"), timeout=120, check=True)
        cluster.start("C")
        eventually(lambda: DUPLICATE_ID in cluster.log_text("C"), "the old machine is refused")
        cluster.kill("A")
        writers.wait_for(100)
        outcomes = writers.stop()
    outcomes.check(new.client("C"))


@pytest.mark.slow
def test_a_new_address_is_used_only_after_it_is_saved(machines: Machines, make_cluster: MakeCluster) -> None:
    cluster = started(machines)
    lose_machine(cluster, make_cluster, "C")
    obstacle = cluster.data("B") / "addresses"
    obstacle.mkdir()
    cluster.start("C")
    done = kvnode("replace-member", "C", "--cluster", cluster.spec, "--timeout", "2")
    assert (done.returncode, "C does not vote yet" in done.stderr) == (1, True), done
    eventually(lambda: "cannot save a member's new address" in cluster.log_text("B"), "B logs the failure")
    obstacle.rmdir()
    assert kvnode("replace-member", "C", "--cluster", cluster.spec).returncode == 0

    cluster.kill("B")
    obstacle.write_bytes(obstacle.read_bytes()[:-1])
    code, error = cluster.refused_start("B")
    assert (code, "then delete this file" in error) == (2, True), error
    obstacle.unlink()
    cluster.start("B")
    cluster.wait_until_equal()
