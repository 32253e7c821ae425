"""`status` and `verify` before, during and after a restore."""

import shutil

import pytest

from tests.support.cli.small_logs import tree


@pytest.fixture(autouse=True)
def _with_archive(site):
    site.write(3)
    site.run("backup ../backup")
    site.archiver.start()
    site.wait(2)


def test_practice_asks_on_a_terminal_and_can_be_undone_without_its_file(site):
    (empty := site.directory / "practice").mkdir()
    before = tree(site.folders)
    assert "use `kvnode branch`" in site.run("restore ../archive", 1, answer="n", cwd=empty)
    assert tree(site.folders) == before
    assert "no restore is prepared" in site.run("restore --undo", 2)
    assert "use `kvnode branch`" in site.run("restore ../archive", cwd=empty)
    assert "A restore is prepared" in site.run("status")
    site.run("status --strict", 1)
    site.source()
    site.restore_file.unlink()
    assert "run `kvnode restore --undo`" in site.run("status", 1)
    site.run("restore --undo")
    site.source()
    site.run("status --strict")


@pytest.mark.parametrize("is_sourced", [False, True])
def test_status_names_the_next_step(site, is_sourced):
    site.shell["KVCLIENT_CLUSTER_IDENTITY"] = site.cluster["A"].compatibility.identity
    site.run("restore ../archive")
    if is_sourced:
        site.source()
    for id, pending in (("A", "B, C"), ("B", "C")):
        site.restore_servers(id)
        site.wait(4)
        output = site.run("status", 1)
        assert f"Next, stop, restore and start {pending}:" in output
        assert "lost" not in output
    site.restore_servers("C")
    site.wait(8)
    if not is_sourced:
        assert "Run `. ./operator/env.sh`" in site.run("status", 1)
        site.source()
    assert "restore" not in site.run("status --strict")


@pytest.mark.parametrize("restored", ["", "A"])
def test_new_servers_that_were_started_too_early_are_no_lost_quorum(site, restored):
    site.run("restore ../archive")
    site.cluster.crash(*"ABC")
    for server in site.servers.values():
        shutil.rmtree(server.home)
    site.push(with_own_script=True)
    site.source()
    site.restore_servers(restored)
    site.cluster.start(*"ABC")
    site.wait(5)
    pending = "ABC".removeprefix(restored)
    step = f"Next, stop, restore and start {', '.join(pending)}"
    assert step in site.run("status", 1)
    if restored:  # The nodes know it without the folders.
        elsewhere = {"KVCLIENT_TLS_CA_FILE": str(site.servers["A"].config_file.with_name("ca.crt"))}
        assert step in site.run("status", 1, variables=site.shell | elsewhere)
    site.restore_servers(pending)
    assert site.ask("DBSIZE", at=site.wait_for_leader("ABC")) == 3


def test_a_restore_that_has_served_is_not_taken_for_an_unfinished_one(site):
    (site.folders / "operator/archive.env").write_text(f"export ARCHIVE_LOCATION={site.archive}")
    site.run("restore ../archive --members C")
    site.restore_servers("C")
    site.source()
    seq = site.write(2, at=site.wait_for_leader("C")) + 1  # The archiver adds its claim.
    site.archiver.start()
    site.wait(2)
    site.cluster.crash("C")
    shutil.rmtree(site.servers["C"].directory)
    site.cluster.start("C")
    site.wait(4)
    assert f"`kvnode restore {site.archive}/{site.shell['KVCLIENT_CLUSTER_IDENTITY']}`" in site.run("status", 1)
    assert f"to {seq}), which this restore leaves out" in site.run("restore operator/cluster.restore")
    assert "has already run" in site.run("restore --undo", 2)


def test_an_undo_that_has_not_reached_a_server_is_reported(site):
    site.run("restore ../archive")
    site.restore_servers("A")
    site.run("restore --undo")
    assert "undone in the folders, but not on A" in site.run("status", 1)


def test_the_archive_of_the_replaced_cluster_does_not_pass(site):
    (site.folders / "operator/archive.env").write_text(f"export ARCHIVE_LOCATION={site.archive}")
    site.run("status --strict")
    site.archiver.stop()
    (old,) = site.archive.iterdir()
    site.run("restore ../backup")
    assert "current cluster" not in site.run("verify ../archive")
    site.restore_servers("ABC")
    site.wait_for_leader("ABC")
    assert "is not in this archive" in site.run("verify ../archive", 1)
    assert "is not in this folder" in site.run(f"verify {old}")
    site.source()
    assert "no archiver reports" in site.run("status --strict", 1)
    site.archiver.start()
    site.wait(2)
    site.run("status --strict")
    shutil.rmtree(site.archive / site.shell["KVCLIENT_CLUSTER_IDENTITY"])
    assert "cannot restore this cluster" in site.run("status --strict", 1)
    site.cluster.crash(*"ABC")
    assert "is not in this archive" in site.run("verify ../archive")


def test_verify_asks_the_leader_whether_the_archived_writes_are_its_own(site):
    site.run("verify ../archive")
    site.archiver.stop()
    clone = site.clone()
    clone.cluster.start(*"ABC")
    clone.write(3, at=clone.wait_for_leader("ABC"))
    clone.archiver.start()
    for _ in range(3):  # The leader's log is shorter, as long, and longer.
        assert "never made" in site.run("verify ../archive", 1)
        site.write(4)


def test_resuming_an_undone_restore_asks_again(site):
    site.run("restore ../archive --members A,B")
    site.run("restore --undo")
    site.write(2)
    output = site.run("restore operator/cluster.restore", 1, answer="n")
    assert ("up to 2 newer writes" in output, "drops the members C" in output) == (True, True)
    site.run("status --strict")


def test_two_prepared_restores_are_undone_by_the_same_command(site):
    for source in ("archive", "backup"):
        site.run(f"restore ../{source}")
    for _ in range(2):
        assert "`kvnode restore --undo`" in site.run("status")
        site.run("restore --undo")
    site.run("status --strict")


def test_strict_fails_if_a_member_is_down(site):
    site.cluster.crash("ABC".replace(site.cluster.leader, "")[0])
    site.run("status --writes")
    site.run("status --strict", 1)


def test_an_undo_that_has_not_reached_the_environment_is_named(site):
    site.run("restore ../backup")
    untouched = {path: path.read_bytes() for path in site.folders.glob("operator/env.sh*")}
    site.run("restore --undo")
    for path, content in untouched.items():
        path.write_bytes(content)
    site.source()
    assert "Run `kvnode restore --undo` again" in site.run("status", 1)
    site.run("restore --undo")
    site.source()
    site.run("status --strict")
