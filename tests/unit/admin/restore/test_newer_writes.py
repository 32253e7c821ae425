"""A restore names the writes that it leaves out, and the command that it prints keeps them."""

import re
import shutil

import pytest

from kvnode.admin.history.relation import Outline
from kvnode.admin.restore import newer_writes
from kvnode.log.mark import RecordEnd
from tests.support.cli.small_logs import append, make, open_or_make, tree


def archive_all(site):
    site.archiver.start()
    site.wait(2)
    site.archiver.stop()


def follow_advice(site, output, ids):
    output = site.run(re.search("instead:\n  kvnode (.*)", output)[1]) + site.restore_servers(ids)
    assert "leaves out" not in output
    site.source()
    return site.ask("DBSIZE", at=site.wait_for_leader(ids))


@pytest.mark.parametrize(("lost", "answer"), [("", "n"), ("AB", None)])
def test_a_running_member_is_ahead_of_the_archive(site, lost, answer):
    site.write(5)
    archive_all(site)
    seq = site.write(200)
    site.cluster.run(200)
    site.cluster.crash(*lost)
    before = tree(site.folders)
    output = site.run("restore ../archive", int(bool(answer)), answer=answer)
    assert re.search(rf"member . has 200 newer writes \(seq {seq - 199} to {seq}\)", output), output
    assert (tree(site.folders) == before) == bool(answer)
    assert follow_advice(site, output, "ABC") == 205


def leave_c_behind_the_archive(site):
    site.write(5)
    archive_all(site)
    site.cluster.crash("C")
    site.write(150, at=site.wait_for_leader("AB"))
    archive_all(site)
    site.cluster.crash("A", "B")
    site.cluster.start("C")
    site.wait(4)


def test_the_archive_is_ahead_of_the_survivor(site):
    leave_c_behind_the_archive(site)
    command, file = "restore --survivors C", site.folders / "operator/archive.env"
    assert "set ARCHIVE_LOCATION" in site.run(command)
    for text, reason in (
        ("$HOME/archive", "needs a shell"),
        ("/mnt/missing", "cannot be compared"),
        ("'", "quotation"),
    ):
        file.write_text(f"ARCHIVE_LOCATION={text}")
        assert reason in site.run(command, 1, answer="n")
    file.write_text(f"\ufeff# It's ours\r\nexport ARCHIVE_LOCATION='{site.archive}'\r\n")
    assert "source it again" in site.run(command, variables=site.shell | {"ARCHIVE_LOCATION": "earlier"})
    output = site.run(command, 1, answer="")
    assert re.search(r"the archive \S+ has 150 newer writes", output), output
    assert follow_advice(site, output, "C") == 155


def test_a_survivors_longer_but_uncommitted_log_does_not_hide_the_archives_writes(site):
    archive_all(site)
    deposed = site.cluster.leader
    others, client = "ABC".replace(deposed, ""), site.servers[deposed].admin_client()
    site.cluster.partition(deposed)
    for number in range(20):
        client.send(f"SET unacknowledged{number} 1")
    site.write(3, at=site.wait_for_leader(others))
    archive_all(site)
    site.cluster.crash(*others)
    site.shell["ARCHIVE_LOCATION"] = str(site.archive)
    output = site.run(f"restore --survivors {deposed}")
    assert "has 3 newer writes" in output
    assert follow_advice(site, output, deposed) == 3


def test_a_server_reports_the_writes_since_the_restore_was_prepared(site):
    site.write()
    site.run("backup ../backup")
    site.run("transfer-leader")
    assert "leaves out" not in site.run("restore ../backup")
    seq = site.write(2)
    site.cluster.run(200)
    for _ in range(2):
        assert re.search(f"has 2 newer writes .*`kvnode recover .* --until-seq {seq}`", site.restore_servers("A"))


def test_an_earlier_point_leaves_out_the_sources_own_writes(site, monkeypatch):
    archive_all(site)
    seq = site.write()
    site.write(4)
    archive_all(site)
    output = site.run(f"restore ../archive --until-seq {seq}", 1, answer="n")
    assert (output.count("has 4 newer writes"), "kvnode recover " in output) == (2, True)
    monkeypatch.setattr(newer_writes, "COUNTED_BYTES_MAX", 1)
    assert "has up to 4 newer writes" in site.run(f"restore ../archive --until-seq {seq} --yes", answer="n")


def test_the_advice_to_recover_repeats_the_options_that_reach_the_cluster(site):
    seq = site.write(2)
    site.write()
    archive_all(site)
    node = site.shell.pop("KVCLIENT_NODES").split(",")[1]
    output = site.run(f"restore ../archive --until-seq {seq} --node {node}", 1, answer="n")
    assert re.search(f"^  kvnode recover .* --until-seq {seq} --node {node}$", output, re.MULTILINE), output


def test_the_folder_from_before_a_restore_leaves_out_all_of_the_current_cluster(site):
    site.write()
    archive_all(site)
    (old,) = site.archive.iterdir()
    site.run("restore ../archive")
    site.restore_servers("ABC")
    site.source()
    seq = site.write(3, at=site.wait_for_leader("ABC")) + 1  # The archiver adds its claim.
    archive_all(site)
    assert "leaves out" not in site.run(f"restore {old}")
    assert site.run(f"restore {old} --again", 1, answer="n").count(f"to {seq}), which this restore leaves out") == 2
    assert f"(seq 2 to {seq})" in site.run(f"restore {old} --until-seq 1", 1, answer="n")
    for _ in range(2):
        assert "member " in site.run(f"restore {old} --until-seq 1").partition("leaves out")[0]


def test_a_backup_of_a_clone_does_not_hide_the_members_writes(site):
    clone = site.clone()
    clone.cluster.start(*"ABC")
    clone.write(9, at=clone.wait_for_leader("ABC"))
    clone.run(f"backup --with-log {site.directory}/backup")
    site.write(3)
    assert "whose history differs" in site.run("restore ../backup")
    site.write(12)
    assert "whose history differs" in site.restore_servers("A")


def test_a_local_cluster_compares_its_own_directories(site):
    here = {"cwd": site.directory / "servers", "variables": {}}
    make(here["cwd"] / "data/C", "C")
    shutil.copytree(here["cwd"] / "data/C", here["cwd"] / "copy")
    assert re.search("data/C has . newer write", site.run("restore copy --until-seq 3", 1, answer="n", **here))


def test_a_member_that_has_compacted_its_log_is_compared_with_a_clone(site):
    clone = site.clone()
    clone.cluster.start(*"ABC")
    clone.write(3, at=clone.wait_for_leader("ABC"))
    clone.archiver.start()
    site.run("config set retain_bytes 0")
    for _ in range(3):
        site.write(70)
        assert site.ask("SAVE") == b"OK"
        site.cluster.run(200)
    assert re.search(r"history differs .* \(seq 1 to", site.run("restore ../archive"))


@pytest.mark.parametrize("is_before_claim", [False, True])
def test_a_clones_archive_does_not_hide_writes_that_were_compacted_in_the_same_term(site, is_before_claim):
    clone = site.clone()
    clone.cluster.start(*"ABC")
    seq = clone.write(3, at=clone.wait_for_leader("ABC"))
    clone.archiver.start()
    site.cluster.settings["retain_bytes"] = 0
    site.cluster.crash(*"ABC")
    site.cluster.start(*"ABC")
    assert site.cluster[site.wait_for_leader("ABC")].raft.term == clone.cluster["A"].raft.term
    for _ in range(4):
        site.write(5)
        site.ask("SAVE")
        site.wait(1)
    assert site.cluster["A"].raft.index.base_seq > seq + 2
    assert "history differs" in site.run("restore ../archive" + f" --until-seq {seq - 1}" * is_before_claim)
    if not is_before_claim:
        assert "history differs" in site.restore_servers("A")


@pytest.mark.parametrize("has_same_term", [False, True])
def test_a_server_reports_its_writes_although_the_clones_log_is_longer(site, has_same_term):
    clone = site.clone()
    clone.cluster.start(*"ABC")
    clone.write(9, at=clone.wait_for_leader("ABC"))
    clone.archiver.start()
    if has_same_term:
        site.cluster.crash(*"ABC")
        site.cluster.start(*"ABC")
    seq = site.write(4, at=site.wait_for_leader("ABC"))
    site.cluster.crash(*"ABC")
    site.run("restore ../archive")
    assert f"(seq 1 to {seq})" in site.restore_servers("A")


def test_a_deposed_leaders_longer_log_is_not_taken_for_a_clones(tmp_path):
    log = open_or_make(tmp_path)
    for term in (1, 2, 2):
        append(log, ["SET", b"k", b"v"], term=term)
    log.close()
    writes = newer_writes.in_directory(tmp_path, Outline(RecordEnd(9, 1, 0)), ())
    assert (writes.first_seq, writes.count, writes.continues_source) == (2, 2, True)
