"""A cluster grows from one node to three, and its founder returns with its first files."""

import shutil

import pytest
import redis

from kvnode.log.segment import segment_name
from kvnode.log_events import REPAIR_STARTED
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import Cluster, program
from tests.support.cluster.restoring import kvnode, kvnode_output
from tests.support.releases import release_environment


class Grown(Cluster):
    def __init__(self, directory):
        super().__init__(directory / "nodes", "A")
        self.out = directory / "folders"
        self.old_disk = directory / "old"

    def command(self, id, **options):
        return [*program("kvnode"), "start", "--config", str(self.out / f"node-{id}/kvnode.toml")]

    def grow(self, *, keeps_settings=False):
        kvnode_output(
            "init", "--sentinel-port-offset=0", "--cluster", self.spec, "--out", self.out, "--data", self.directory
        )
        password, ca, config = (
            self.out / name for name in ("operator/admin.password", "operator/ca.crt", "node-A/kvnode.toml")
        )
        self.credentials = {
            "username": "admin",
            "password": password.read_text().strip(),
            "ssl": True,
            "ssl_ca_certs": ca,
        }
        where = ["--cluster", self.spec, "--user", "admin", "--password-file", password, "--tls-ca-file", ca]
        first_settings = config.read_text()
        self.start("A")
        self.wait_for_leader()
        self.admin("A").set("key", "old")
        shutil.copytree(self.data("A"), self.old_disk)
        for id in "BC":
            kvnode_output("member", "add", self.reserve(id), "--prepare", *where)
            self.start(id)
            assert kvnode("member", "add", self.reserve(id), *where).returncode == 0
        self.admin("B").set("key", "new")
        self.stop("A")
        if not keeps_settings:
            config.write_text(first_settings)

    def admin(self, id):
        return self.client(id, **self.credentials)

    def check_rejoins_empty(self):
        self.wipe("A")
        self.start("A")
        self.wait_until_all_vote()
        assert self.admin("A").get("key") == b"new"
        assert self.admin("A").incr("writes") == int(self.admin("B").get("writes"))
        self.stop("A")


def put_back(cluster, old_disk):
    cluster.wipe("A")
    shutil.copytree(old_disk, cluster.data("A"), dirs_exist_ok=True)


def grow_and_put_back_first_disk(cluster, old_disk):
    """Grow from A to three members, kill them all, and give A the files that it had when it was alone."""
    started(cluster).client("A").set("key", "old")
    shutil.copytree(cluster.data("A"), old_disk)
    cluster.let_grow()
    for id in "BC":
        cluster.add_member(id)
    cluster.client("A").set("key", "new")
    cluster.wait_until_equal()
    cluster.kill("A", "B", "C")
    put_back(cluster, old_disk)


def test_founder_with_its_first_files_rejoins_or_stops(tmp_path, clusters):
    clusters.append(cluster := Grown(tmp_path))
    cluster.grow()
    cluster.check_rejoins_empty()

    put_back(cluster, cluster.old_disk)
    cluster.launch("A")
    assert cluster.wait_for_exit("A") == 2
    assert "is an old copy" in cluster.output("A").read_text()

    cluster.kill("B", "C")
    cluster.launch("A")
    assert cluster.wait_for_exit("A") == 2
    assert "An earlier run found" in cluster.output("A").read_text()

    cluster.wipe("A")
    cluster.start("A")
    cluster.wait_for_leader()
    cluster.admin("A").set("key", "stray")
    cluster.start("B", "C")
    assert cluster.wait_for_exit("A") == 2
    assert "belongs to an earlier cluster" in cluster.output("A").read_text()
    assert "stray" in kvnode_output("inspect-log", cluster.data("A"))
    cluster.check_rejoins_empty()


def test_founder_on_its_first_disk_waits_for_the_members_that_the_tool_has_listed(tmp_path, clusters):
    clusters.append(cluster := Grown(tmp_path))
    cluster.grow(keeps_settings=True)
    cluster.start("A")
    cluster.wait_until_all_vote()
    cluster.kill("A", "B", "C")
    put_back(cluster, cluster.old_disk)
    cluster.start("A")
    cluster.wait_for_log("A", "may be an old copy")
    with pytest.raises(redis.ConnectionError, match="closed by server"):  # `init` sets close_when_unavailable.
        cluster.admin("A").set("key", "stray")
    cluster.start("B", "C")
    assert cluster.wait_for_exit("A") == 2
    assert "stray" not in kvnode_output("inspect-log", cluster.data("A"))
    cluster.check_rejoins_empty()


def test_founder_with_its_first_settings_repairs_a_corrupt_identity_and_log(tmp_path, clusters):
    clusters.append(cluster := Grown(tmp_path))
    cluster.grow()
    (cluster.data("A") / "identity").write_bytes(b"corrupt")
    segment = cluster.data("A") / segment_name(1)
    segment.write_bytes(segment.read_bytes().replace(b"old", b"odd"))
    cluster.start("A")
    cluster.wait_until_all_vote()
    assert REPAIR_STARTED in cluster.log_text("A")
    assert cluster.admin("A").get("key") == b"new"


def test_unnamed_founder_on_its_first_disk_waits_for_the_members_in_its_settings(make_cluster, tmp_path):
    cluster = make_cluster("A")
    grow_and_put_back_first_disk(cluster, tmp_path / "old")
    cluster.own_options["A"]["cluster"] = cluster.spec
    cluster.start("A", request_timeout_ms=5000)  # A request outlasts the time for which A listens.
    for request in "GET key", "SET key stray":
        with pytest.raises(redis.ResponseError, match="no leader"):
            cluster.client("A").execute_command(*request.split())
    cluster.wait_for_log("A", "may be an old copy")
    cluster.start("B", "C")
    assert cluster.wait_for_exit("A") == 2
    cluster.wipe("A")
    cluster.start("A")
    cluster.wait_until_all_vote()
    assert cluster.client("A").get("key") == b"new"


@pytest.mark.parametrize("has_own_write", [False, True])
def test_upgraded_founder_on_its_first_disk_stops_beside_members_of_0_4(make_cluster, tmp_path, has_own_write):
    """The handshakes of release 0.4.0 do not show that the members have changed."""
    cluster = make_cluster("A")
    cluster.environments = dict.fromkeys("ABC", release_environment("0.4.0"))
    grow_and_put_back_first_disk(cluster, tmp_path / "old")
    del cluster.environments["A"]
    if has_own_write:
        cluster.start("A")
        cluster.wait_for_leader()
        assert cluster.client("A").set("key", "stray")
        cluster.start("B", "C")
    else:
        cluster.start("B", "C")
        cluster.wait_for_leader()
        cluster.launch("A")
    assert cluster.wait_for_exit("A") == 2
    assert "is an old copy" in cluster.log_text("A")
    assert ("stray" in kvnode_output("inspect-log", cluster.data("A"))) == has_own_write

    cluster.wipe("A")
    cluster.own_options["A"]["cluster"] = cluster.spec
    cluster.start("A")
    cluster.wait_until_all_vote()
    assert cluster.client("A").get("key") == b"new"
