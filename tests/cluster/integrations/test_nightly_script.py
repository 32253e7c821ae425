"""Runs deploy/backup/kvnode-backup against other clusters and changed members."""

import shlex
import shutil
import subprocess

import pytest

from tests.support.certificates import Authority
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import ROOT, node_environment, program


@pytest.fixture
def secured(make_cluster, tmp_path):
    """Return a function that starts a one-member cluster. All of them accept the same credentials."""
    authority = Authority(tmp_path / "authority")
    for name, file in zip(
        ("ca.crt", "backup.crt", "backup.key"), (authority.ca_file, *authority.backup()[:2]), strict=True
    ):
        shutil.copy(file, tmp_path / name)
    (tmp_path / "backup.password").write_text("secret")
    users = tmp_path / "users.acl"
    users.write_text("user default on nopass ~* &* +@all\nuser backup on >secret +info +dbsize %R~*\n")

    def start(**options):
        cluster = make_cluster("A").with_tls(authority)
        cluster.options |= {"acl_file": users, **options}
        return started(cluster)

    return start


@pytest.fixture
def night(tmp_path):
    """Return a function that runs the script with the address of A, and keeps one backup."""
    wrapper = tmp_path / "bin/kvnode"
    wrapper.parent.mkdir()
    wrapper.write_text(f'#!/bin/sh\nexec {shlex.join(program("kvnode"))} "$@"\n')
    wrapper.chmod(0o700)

    def run(cluster):
        variables = {"PATH": f"{wrapper.parent}:/usr/bin:/bin", "KVCLIENT_NODES": "{}:{}".format(*cluster.address("A"))}
        command = ["sh", ROOT / "deploy/backup/kvnode-backup", tmp_path, tmp_path / "my backups", "1"]
        done = subprocess.run(command, env=node_environment() | variables, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout + done.stderr

    return run


def test_the_nightly_backup_keeps_another_clusters_backups_and_says_so(secured, night, tmp_path):
    assert night(secured()) == (0, "")
    for other in (secured(), secured(cluster_name="other")):
        before = {each.read_bytes() for each in tmp_path.glob("my backups/**/*.backup")}
        code, output = night(other)
        assert (code, "are of another cluster" in output) == (2, True), output
        assert night(other) == (0, "")
        assert {each.read_bytes() for each in tmp_path.glob("my backups/before-*/*")} == before
        assert len(list(tmp_path.glob("my backups/nightly-*"))) == 1


def test_the_nightly_backup_outlives_an_upgrade_and_all_of_its_addresses(secured, night):
    cluster = secured(cluster_version_max=2)
    assert night(cluster) == (0, "")
    del cluster.options["cluster_version_max"]
    cluster.let_grow()
    cluster.add_member("B")
    assert night(cluster) == (0, "")
    cluster.remove_member("A")
    assert night(cluster) == (0, "")
