"""A restore that follows an abandoned, unfinished or lost one. The careless operator has found these cases."""

import re
import shutil

import pytest

from kvnode.log.directory import replacement_of


@pytest.fixture(autouse=True)
def _with_backup(site):
    site.write(3)
    site.run("backup ../backup")


def serve(site, ids):
    output = site.restore_servers(ids)
    site.source()
    site.wait_for_leader(ids)
    return output


def abandon_on_c(site):
    site.run("restore ../backup")
    site.restore_servers("C")
    site.run("restore --undo")
    site.run("restore ../backup --again")


def test_it_replaces_a_restore_that_was_undone_only_in_the_folders(site):
    abandon_on_c(site)
    assert "the old cluster still runs on A, B, C" in site.run("status", 1)
    serve(site, "ABC")
    assert site.ask("DBSIZE", at="C") == 3


def test_status_names_the_file_that_undoes_the_earlier_restore(site):
    abandon_on_c(site)
    site.run("restore --undo")
    file = re.search(r"but not on C.* the file (\S+)\.", site.run("status", 1))[1]
    site.cluster.crash("C")
    assert "has its old data" in site.server_step("C", "--undo", site.folders / file).output
    site.cluster.start("C")
    site.wait_for_leader("ABC")
    site.run("status --strict")


def test_it_finds_the_directory_that_an_interrupted_restore_has_moved(site):
    site.write(2)
    site.run("restore ../backup --members C")
    site.cluster.crash("C")
    site.server_step("C")
    (directory := site.servers["C"].directory).rename(replacement_of(directory))
    site.run("restore ../backup --again")
    assert "has 2 newer writes" in serve(site, "C")
    site.wait(3)
    assert all("A restore has replaced" in site.servers[id].why_stopped for id in "AB")


def test_the_survivor_of_an_unfinished_restore_is_compared_with_the_first_archive(site):
    site.set_up_archive()
    site.run("restore ../backup")
    site.restore_servers("C")
    seq = site.write(at=site.wait_for_leader("AB"))
    site.wait(3)
    site.cluster.crash("A", "B")
    assert f"to {seq}), which this restore leaves out" in site.run("restore --survivors C")


def test_a_cluster_that_was_founded_again_does_not_continue_the_source(site):
    site.cluster.crash(*"ABC")
    for server in site.servers.values():
        shutil.rmtree(server.directory)
    site.cluster.start(*"ABC")
    report = f"(seq 1 to {site.write(at=site.wait_for_leader('ABC'))}), which this restore leaves out"
    assert report in site.run("restore ../backup")
    assert report in site.restore_servers("A")


def test_status_names_a_removed_member_that_was_restored_again(site):
    site.cluster.crash("A", "B")
    site.run("restore ../backup --members C")
    serve(site, "C")
    site.run("member replace C D=10.0.0.4:3000 --no-wait")
    site.source()
    site.push("D")
    site.cluster.start("D")
    site.cluster.run_until(lambda: site.servers["C"].is_removed)
    shutil.rmtree(site.servers["C"].directory)
    serve(site, "C")
    assert "C was removed from the cluster but is still running" in site.run("status --strict", 1)


def test_it_reads_an_old_member_that_the_unfinished_restore_has_dropped(site):
    site.write(2)
    site.cluster.run(200)
    site.run("restore ../backup --members A,B")
    site.restore_servers("AB")
    assert "member C has 2 newer writes" in site.run("restore ../backup --again")
    assert "stop the node at 10.0.0.3:3000 instead, and add a copy" in site.run("restore ../backup --newest", 2)
    site.cluster.crash("C")
    assert "5 keys" in site.run(f"restore ../backup --newest {site.servers['C'].directory}")


def test_the_inherited_writes_are_reported_if_the_source_is_a_clone(site):
    clone = site.clone()
    clone.cluster.start(*"ABC")
    clone.write(5, at=clone.wait_for_leader("ABC"))
    clone.archiver.start()
    site.write(2)
    site.run("restore ../backup --newest")
    serve(site, "ABC")
    assert "(seq 1 to" in site.run("restore ../archive")


def test_an_undo_offers_to_undo_an_unfinished_restore_before_it(site):
    site.run("restore ../backup")
    site.run("restore ../backup --again")
    site.run(re.search("also run: kvnode (.*)", site.run("restore --undo"))[1])
    site.run("status --strict")


@pytest.mark.parametrize(("source", "stopped"), [("backup --again", ""), ("later", "ABC")])
def test_an_undo_does_not_offer_to_undo_a_finished_restore(site, source, stopped):
    site.run("restore ../backup")
    serve(site, "ABC")
    site.run("backup ../later")
    site.cluster.crash(*stopped)
    site.run(f"restore ../{source}")
    assert "also run" not in site.run("restore --undo")
