"""Follows the manual's backups and recoveries on three machines. deployments.py describes how."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

from tests.support.cluster.deployments import DEPLOY, Systemd, manual_commands
from tests.support.cluster.harness import Cluster
from tests.support.cluster.restoring import follow_backup_page, restore_command, restore_servers


def test_a_secured_cluster_undoes_a_flushall_and_returns_to_a_backup(tmp_path: Path, clusters: list[Cluster]) -> None:
    clusters.append(machines := Systemd(tmp_path))
    machines.follow()
    follow_backup_page(machines, "Take a backup")
    machines.check("kvclient set order:1 paid")
    seq = machines.info(machines.wait_for_leader())["commit_seq"]
    machines.check("kvclient raw FLUSHALL && kvnode backup incident.backup --with-log")
    machines.check(f"kvnode restore incident.backup --until-seq {seq}  # prints FLUSHALL")
    restore_servers(machines)
    machines.check("kvclient --user app --password-file app.password get order:1  # prints paid")
    machines.check("kvnode restore monday.backup")
    restore_servers(machines)
    machines.check(f'test "$KVCLIENT_CLUSTER_IDENTITY" = {machines.info("A")["cluster_identity"]}')
    assert machines.client("A", **machines.credentials).mget("greeting", "order:1") == [b"goodbye", None]
    assert len(list(tmp_path.glob("data/*.before-*"))) == 6
    assert "has already run" in machines.run("kvnode restore operator/cluster.restore --undo").stderr


def test_a_secured_cluster_recovers_from_a_lost_quorum(tmp_path: Path, clusters: list[Cluster]) -> None:
    clusters.append(machines := Systemd(tmp_path))
    machines.follow()
    machines.check("kvnode member add C=10.0.0.3:3000")  # C is a member, so this only writes the pin.
    machines.check('test -n "$KVCLIENT_CLUSTER_IDENTITY"')
    assert "the quorum is not lost" in machines.run("kvnode restore --survivors C").stderr
    machines.lose_machine("A")
    machines.lose_machine("B")
    machines.wait_for_info("C", leader="")
    machines.check(restore_command("quorum is lost"))
    restore_servers(machines)
    machines.add_machine("D", "10.0.0.4")
    machines.follow(manual_commands("Add a member"))
    machines.check("kvclient --node 10.0.0.4:3000 get greeting  # prints goodbye")
    machines.check('test "$KVCLIENT_NODES" = 10.0.0.3:3000,10.0.0.4:3000')


def test_the_nightly_backup_prunes_only_after_a_success_and_reports_problems(
    tmp_path: Path, clusters: list[Cluster]
) -> None:
    clusters.append(machines := Systemd(tmp_path))
    machines.follow()
    folder = tmp_path / "backups"
    machines.replacements |= {"/etc/kvnode-backup": str(tmp_path / "credentials"), "/var/backups/kvnode": str(folder)}
    instructions = re.findall(r"(?m)^#   (.*)", (DEPLOY / "backup/kvnode-backup").read_text())
    machines.follow(instructions[:3])
    *variables, schedule = instructions[3:]
    job, _, count = schedule.partition(" root ")[2].rpartition(" ")

    def run_job(count: str) -> tuple[int, str]:
        done = machines.run(f'env -i PYTHONPATH="${{PYTHONPATH:-}}" {shlex.join(variables)} {job} {count}')
        return done.returncode, done.stdout + done.stderr

    assert run_job(count) == (0, "")
    (first,) = folder.iterdir()
    assert first.stat().st_mode & 0o077 == 0
    machines.check(f"kvnode restore /var/backups/kvnode/{first.name} --cluster-name new --id A --data restored")
    machines.check("kvnode inspect-log restored --key greeting  # prints goodbye")

    oldest = first.rename(folder / "nightly-20000101T030000Z.backup")
    corrupt, unrelated = folder / "nightly-20000102T030000Z.backup", folder / "incident.backup"
    corrupt.write_bytes(oldest.read_bytes()[:-1])
    unrelated.touch()
    (left_by_a_kill := folder / "new.backup.unfinished").mkdir()
    for name in ("lock", "backup"):
        (left_by_a_kill / name).touch()
    code, output = run_job("2")
    assert (code, f"kvnode verify {corrupt} failed" in output) == (1, True), output
    kept = set(folder.iterdir())
    assert (len(kept), oldest in kept, unrelated in kept) == (3, False, True)

    assert [run_job(count)[0] for count in ("0", "many", "")] == [2, 2, 2]
    machines.kill("B", "C")
    machines.wait_for_info("A", leader="")
    assert run_job("1")[0] == 2  # Only a local user can log in now.
    password = (machines.operator / "backup.password").read_text().strip()
    with (machines.config("A") / "users.acl").open("a") as file:
        file.write(f"user backup on >{password} +info +dbsize +backup %R~*\n")
    machines.client("A", **machines.credentials).acl_load()
    code, output = run_job("1")
    assert (code, "may lack some acknowledged writes" in output) == (1, True), output
    machines.kill("A")
    assert run_job("1")[0] == 2
    assert kept < set(folder.iterdir())
    (leaderless,) = set(folder.iterdir()) - kept
    assert leaderless.name.startswith("doubtful-")
