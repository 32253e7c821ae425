"""Follows the manual to archive a cluster and to rebuild its site, under systemd and Compose."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest
import yaml

from tests.support.cluster.containers import COMPOSE
from tests.support.cluster.deployed_archive import (
    ARCHIVE_UNIT,
    ArchivedCompose,
    ArchivedMachines,
    archive_greeting,
    write_archive_env,
)
from tests.support.cluster.deployments import Deployment, assert_unit_allows, manual_commands, needs_tracing
from tests.support.cluster.harness import Cluster, eventually
from tests.support.cluster.restoring import follow_backup_page, restore_command, restore_servers
from tests.support.cluster.s3_server import SECRET, S3Server
from tests.support.releases import release_file

pytestmark = pytest.mark.slow
RESTART = "systemctl restart kvnode-archive"
FILES = {"archive.env", "archive.password", "ca.crt"}
CERTIFICATE = {"client.crt", "client.key"}


@needs_tracing
def test_a_site_and_its_folders_are_lost(tmp_path: Path, s3: S3Server, clusters: list[Cluster]) -> None:
    clusters.append(old := ArchivedMachines(tmp_path / "old"))
    old.prefixes = {"archive": ["strace", "-D", "-f", "-A", "-o", str(tmp_path / "trace")]}
    old.follow()
    write_archive_env(old, s3.url, s3.variables())
    follow_backup_page(old, "Run the archiver")
    archive_greeting(old, "last")
    follow_backup_page(old, "Check the archive")
    old.kill(*old.ids)
    old.archiver.stop()
    assert SECRET not in old.archiver.log.read_text()
    written = assert_unit_allows(ARCHIVE_UNIT, (tmp_path / "trace").read_text(errors="replace"))
    assert written <= {"/dev/null", "/dev/tty", f"{old.directory}/names.log"}

    clusters.append(new := ArchivedMachines(tmp_path / "new"))
    new.follow(manual_commands("Create the configuration"))
    new.log_in()
    write_archive_env(new, s3.url, s3.variables())
    new.follow(manual_commands("1. Prepare the restore"))
    new.follow([restore_command("The site is lost"), "sh push.sh"])
    restore_servers(new)
    new.check("kvclient --user app --password-file ../../old/kvnode-cluster/app.password get greeting  # prints last")
    add_user, *others = manual_commands("Run the archiver")
    new.follow([f"{add_user} --replace", *others])
    archive_greeting(new, "rebuilt")
    identity = new.info("A")["cluster_identity"]
    assert identity in new.run(restore_command("all servers")).stderr
    new.check(f'kvnode verify "$ARCHIVE_LOCATION/{identity}"')


def test_the_unit_outlives_a_restore_its_credentials_and_its_addresses(tmp_path: Path, clusters: list[Cluster]) -> None:
    clusters.append(machines := ArchivedMachines(tmp_path))
    machines.follow()
    machines.check("kvnode member add C=10.0.0.3:3000")  # C is a member, so this only writes the pin.
    write_archive_env(machines, tmp_path / "my archive", {})
    follow_backup_page(machines, "Run the archiver")
    archive_greeting(machines, "right")
    follow_backup_page(machines, "Check the archive")
    seconds, microseconds = machines.client("A", **machines.credentials).time()
    machines.check("kvclient set greeting wrong")
    archive_greeting(machines, "worse")

    command = restore_command("point in time")
    machines.check(re.sub("'.*'", f"{seconds * 1000 + microseconds // 1000} --members C  # prints wrong", command))
    machines.lose_machine("A")
    machines.lose_machine("B")
    restore_servers(machines)
    machines.check("kvclient get greeting  # prints right")
    archive_greeting(machines, "restored")

    # The operator forgets the restart.
    machines.check("kvnode user rotate archive --save-password operator/archive.password")
    machines.check("kvnode user rotate archive --finish")
    archive_greeting(machines, "rotated")

    machines.add_machine("E", "10.0.0.9")
    machines.follow(manual_commands("Replace a machine"))
    archive_greeting(machines, "moved")
    machines.follow([RESTART])
    archive_greeting(machines, "rebooted")


def test_compose_archives_and_restores_lost_volumes(tmp_path: Path, s3: S3Server, clusters: list[Cluster]) -> None:
    clusters.append(compose := ArchivedCompose(tmp_path))
    compose.follow()
    write_archive_env(compose, s3.url, s3.variables())
    compose.follow(manual_commands("Archive with Compose"))
    archive_greeting(compose, "last")
    assert compose.archiver.files() == FILES
    compose.kill(*compose.ids)
    shutil.rmtree(tmp_path / "data")
    compose.follow(manual_commands("Restore with Compose"))
    compose.check("kvclient get greeting  # prints last")
    archive_greeting(compose, "restored")
    assert "docker compose run --rm -T node-c restore -" in compose.printed


def require_client_certificates(deployment: Deployment) -> None:
    operator = deployment.operator
    deployment.credentials |= {"ssl_certfile": operator / "backup.crt", "ssl_keyfile": operator / "backup.key"}
    for id in deployment.ids:
        file = deployment.config(id) / "kvnode.toml"
        deployment.stop(id)
        file.write_text('tls_client_certificates = "required"\n' + file.read_text())
    deployment.start()
    deployment.wait_for_leader()
    (issue,) = manual_commands("Client certificates")
    deployment.check(f"cd {operator.parent.relative_to(deployment.working_directory)}; {issue}")


@pytest.mark.parametrize("needs_certificate", [False, True])
def test_the_unit_of_0_5_0_is_replaced_by_one_whose_access_can_be_revoked(
    tmp_path: Path, clusters: list[Cluster], needs_certificate: bool
) -> None:
    clusters.append(machines := ArchivedMachines(tmp_path))
    machines.follow()
    if needs_certificate:
        require_client_certificates(machines)
    write_archive_env(machines, tmp_path / "archive", {"ARCHIVE_INTERVAL": "2s"})
    add_user, *others, start = manual_commands("Run the archiver")
    machines.follow([add_user, *others])
    (unit := tmp_path / ARCHIVE_UNIT.name).write_text(release_file("0.5.0", f"deploy/systemd/{ARCHIVE_UNIT.name}"))
    machines.follow([start])
    archive_greeting(machines, "old unit")

    install, *restart = manual_commands("Upgrade from 0.5.0")[:3]
    machines.check(install)
    if needs_certificate:
        unit.write_text(unit.read_text() + "\n".join(manual_commands("Client certificates", "ini")))
    machines.follow(restart)
    archive_greeting(machines, "new unit")
    archiver = machines.archiver
    assert archiver.files() == {*FILES, "env.sh", *(CERTIFICATE if needs_certificate else ())}
    for secret in ("PRIVATE KEY", machines.credentials["password"]):
        assert not [name for name in archiver.files() - CERTIFICATE if secret in (archiver.folder / name).read_text()]

    machines.follow([*manual_commands("Revoke it"), "kvclient set greeting confidential"])
    eventually(lambda: "password" in archiver.log.read_text(), "the archiver is refused", poll_s=0.2)
    archived = b"".join(path.read_bytes() for path in (tmp_path / "archive").glob("*/log/*.log"))
    assert (b"new unit" in archived, b"confidential" in archived) == (True, False)

    (machines.operator / "archive.password").unlink()
    machines.follow([add_user, RESTART])
    archive_greeting(machines, "admitted again")


def test_compose_of_0_5_0_moves_to_a_client_certificate(tmp_path: Path, clusters: list[Cluster]) -> None:
    clusters.append(compose := ArchivedCompose(tmp_path))
    compose.follow()
    require_client_certificates(compose)
    write_archive_env(compose, tmp_path / "archive", {"ARCHIVE_INTERVAL": "2s"})
    compose.definitions = [yaml.safe_load(release_file("0.5.0", "deploy/compose/compose.yaml"))]
    compose.follow(manual_commands("Archive with Compose"))
    archive_greeting(compose, "old file")
    assert "backup.key, which cannot be revoked" in compose.archiver.log.read_text()

    override = "\n".join(manual_commands("Client certificates", "yaml"))
    compose.definitions = [COMPOSE, yaml.safe_load(override)]
    compose.follow(["docker compose up --build --wait"])
    archive_greeting(compose, "new file")
    assert compose.archiver.files() == FILES | CERTIFICATE
