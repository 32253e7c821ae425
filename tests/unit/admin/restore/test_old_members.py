"""Members of a replaced cluster stop when they meet its successor, and at no other time."""

import json
import shutil

from kvnode.diagnosis import old_members
from kvnode.log.directory import replacement_of
from kvnode.node.peers.succession import Notice

REPLACED = "A restore has replaced this cluster"


def prepare_without_a_and_b(site):
    site.write(3)
    site.cluster.run(200)
    site.cluster.crash("A", "B")
    site.wait(2)
    site.run("restore --survivors C")


def serve_on_c(site):
    site.restore_servers("C")
    site.source()
    site.wait_for_leader("C")


def boot_old_members(site):
    """Return the ids of those that have stopped themselves."""
    site.cluster.start("A", "B")
    site.wait(5)
    return "".join(id for id in "AB" if REPLACED in site.servers[id].why_stopped)


def test_old_members_stop_for_good_and_status_names_them(site, monkeypatch):
    prepare_without_a_and_b(site)
    serve_on_c(site)
    site.cluster.start("A", "B")
    site.cluster.run(100)
    assert "are running: A at 10.0.0.1, B at 10.0.0.2" in site.run("status --strict", 1)
    assert site.ask("SET lost 1", at="A") != b"OK"
    site.wait(7)
    assert "have stopped or are out of reach: A at 10.0.0.1, B at 10.0.0.2" in site.run("status --strict", 1)
    monkeypatch.setattr(old_members, "WARNED_S", old_members.RUNNING_S)
    assert "have stopped" in site.run("status --strict")
    assert [each["id"] for each in json.loads(site.run("status --json"))["old_members"]] == ["A", "B"]
    site.cluster.crash("C")
    assert boot_old_members(site) == "AB"


def test_an_old_member_tells_the_peers_that_cannot_reach_the_successor(site):
    prepare_without_a_and_b(site)
    serve_on_c(site)
    site.cluster.partition("C")
    assert not boot_old_members(site)
    seq = site.write(at="A")
    site.cluster.reconnect("A>C C>A")
    site.wait(4)
    for id in "AB":
        assert f"{id} --other-cluster --until-seq {seq}`" in site.servers[id].why_stopped


def test_a_restore_that_has_not_served_stops_nothing_and_can_be_undone(site):
    site.write()
    site.run("backup ../backup")
    site.run("restore ../backup")
    site.restore_servers("C")
    site.wait(6)
    site.write(at="A")
    site.run("restore --undo")
    site.restore_servers("C", "--undo")
    site.wait(3)
    assert site.ask("DBSIZE", at="C") == 2
    site.run("status --strict")


def test_a_restore_on_another_machine_only_names_the_old_members(site):
    prepare_without_a_and_b(site)
    site.cluster.crash("C")
    shutil.rmtree(site.servers["C"].directory)
    serve_on_c(site)
    assert not boot_old_members(site)
    assert "are running: A at" in site.run("status --strict", 1)


def test_a_release_that_ignores_the_notice_is_named_while_it_runs(site, monkeypatch):
    prepare_without_a_and_b(site)
    serve_on_c(site)
    monkeypatch.setattr(Notice, "parse", lambda answer: None)
    assert not boot_old_members(site)
    site.wait(5)
    assert "are running: A at 10.0.0.1, B at" in site.run("status --strict", 1)


def test_a_notice_without_a_certificate_is_ignored(site):
    prepare_without_a_and_b(site)
    site.servers["C"].seen_as = site.servers["C"].seen_as[0], None
    serve_on_c(site)
    assert not boot_old_members(site)


def test_the_former_identity_survives_an_interrupted_swap_and_a_second_restore(site):
    prepare_without_a_and_b(site)
    site.cluster.crash("C")
    site.server_step("C")
    directory = site.servers["C"].directory
    directory.rename(replacement_of(directory))
    serve_on_c(site)
    site.run("backup ../backup")
    site.run("restore ../backup")
    serve_on_c(site)
    assert boot_old_members(site) == "AB"


def test_a_removed_members_machine_cannot_stop_the_cluster(site):
    site.cluster.crash("C")
    site.wait(3)
    site.run("member remove C")
    # B stands for a member that has missed the removal, and has met a restored C.
    site.cluster["B"].peers.links.retire(Notice("C"))
    site.wait(4)
    assert "restore has replaced" in site.cluster["A"].peers.links.why_refused("B")


def test_status_finds_an_old_member_that_dials_nobody_and_sends_it_no_password(site):
    prepare_without_a_and_b(site)
    serve_on_c(site)
    site.run("member replace C D=10.0.0.4:3000 --no-wait")
    site.source()
    site.push("D")
    site.cluster.start("D")
    site.cluster.run_until(lambda: site.servers["C"].is_removed)
    site.run("member remove C")
    site.source()
    assert not boot_old_members(site)
    site.write(at="A")
    password, receivers = (site.folders / "operator/admin.password").read_bytes().strip(), set()
    site.on_send = lambda id, data: password in data and receivers.add(id)
    assert "are running: A at 10.0.0.1:3000, B at 10.0.0.2:3000." in site.run("status --strict", 1)
    assert receivers == {"D"}
    site.cluster.crash("A", "B")
    site.run("status --strict")
