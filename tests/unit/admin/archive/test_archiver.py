"""Tests what `kvnode archive` uploads, through faults of the cluster and of the store."""

import gc
import re
import shutil
from pathlib import Path
from weakref import WeakSet

import pytest

from kvnode import versions
from kvnode.admin.archive import service
from kvnode.admin.archive.archiver import Archiver
from kvnode.admin.archive.upstream import Upstream
from kvnode.admin.history.archive import catalog
from kvnode.admin.history.archive.stores.directory import DirectoryStore
from kvnode.admin.history.archive.stores.store import StoreFailure, StoreRefusal
from kvnode.cli.progress import REPORTER
from kvnode.log.checkpoint import checkpoint_path
from kvnode.log.record import encode
from tests.support.cli.running import output_of
from tests.support.cli.small_logs import flip


def test_an_archiver_resumes_after_its_last_seq_and_uploads_nothing_while_idle(site):
    site.write("CONFIG CLUSTERSET archive_lag_warn_ms 60000")  # Otherwise the archiver causes this entry.
    first = site.write()
    assert f"archived up to seq {first} " in site.archive()
    second = site.write()
    site.serve(iter(range(5)))
    site.archive()
    runs = site.folder().catalog().runs
    assert [(run.first_seq, run.last_seq) for run in runs] == [(1, first), (first + 1, second)]
    assert b"".join(path.read_bytes() for path in site.files(".log")) == b"".join(site.cluster.hosts["A"].raws)
    site.assert_complete()


def test_an_uncommitted_record_is_not_archived(make_site):
    site = make_site("ABC")
    cluster, upload = site.cluster, site.uploader()
    upload()
    seq = site.write()
    cluster.partition("A")
    cluster.client("A").send("SET lost 1")
    cluster.settle()
    assert cluster["A"].raft.durable_seq > seq
    assert upload() == seq
    cluster.run_until(lambda: cluster.leaders and "A" not in cluster.leaders)
    seq = site.write()
    upload()  # It learns that A has no leader.
    assert upload() == seq + 1, "the new term's claim follows the write"
    assert "lost" not in output_of("inspect-log", "archive")
    site.assert_complete()


def test_the_archiver_follows_the_members_when_its_only_given_address_is_gone(make_site):
    site = make_site("ABC")

    def scenario():
        site.cluster.add_member("D")
        yield from range(2)
        site.cluster.remove_member("A")
        site.cluster.run_until(lambda: site.cluster.leaders)
        site.hidden = {"B", "C"}
        site.write()
        yield from range(2)

    site.serve(scenario(), "--node", "host:3000")
    site.assert_complete()


def test_the_archiver_leaves_a_follower_that_falls_behind(make_site):
    site = make_site("ABC")
    site.cluster.elect("C")
    (upload := site.uploader())()
    site.cluster.stop_disk("A")
    seq = site.write()
    assert upload() == seq


def test_the_last_write_before_a_pause_is_archived(site):
    seq = site.write()
    assert site.ask("CLIENT PAUSE 60000 ALL") == b"OK"
    site.serve(iter([]))
    assert site.restored() == site.digests[seq]


def test_once_without_a_quorum_fails(make_site, monkeypatch):
    monkeypatch.setattr(service, "ONCE_PATIENCE_S", 1)
    site = make_site("ABC")
    site.cluster.crash("B", "C")
    site.cluster.run(2000)
    assert "host:3000: it has no leader" in site.archive(code=1)


@pytest.mark.parametrize("version", [versions.ARCHIVE_CLAIMS - 1, versions.SUPPORTED])
def test_a_member_that_restarts_with_another_history_is_not_archived(make_site, version):
    """The claim of a new term is a second guard, which older cluster versions lack."""
    site = make_site("ABC", cluster_version_max=version)
    upstream, running = Upstream(site.connector(), ["host:3000"]), Archiver(site.folder(), REPORTER)
    upstream.identity()
    running.upload_run(upstream, 0)
    upstream.close()  # It will connect to A again.
    seq, cluster = site.write(), site.cluster
    site.write()
    records = cluster.hosts["A"].records[:-2]
    for at in (seq, seq + 1):
        last = records[-1]
        records.append(encode(last.checksum, at, last.term, last.time_ms, at - 1, [("SET", b"other", b"history")]))
    cluster.elect("B")
    cluster.crash("A")
    cluster.hosts["A"].records = records
    cluster.partition("A")
    cluster.start("A")
    running.upload_run(upstream, 0)
    site.uploader()()
    cluster.heal()
    cluster.run(3000)
    assert site.write() == site.uploader()()


def test_two_archivers_continue_after_each_other(site):
    uploads = site.uploader(), site.uploader()
    for turn in range(6):
        seq = site.write()
        site.cluster.run(10_000 * (turn == 2))
        assert uploads[turn % 2]() == seq
    found = site.folder().catalog()
    assert sum(run.last_seq + 1 - run.first_seq for run in found.runs) == seq
    site.assert_complete()


def test_an_upload_that_arrived_despite_a_timeout_is_not_repeated(site, monkeypatch):
    upload, create = site.uploader(), site.store.create
    upload()

    def time_out(name, data):
        create(name, data)
        raise StoreFailure("timed out")

    site.write()
    with monkeypatch.context() as patch:
        patch.setattr(site.store, "create", time_out)
        with pytest.raises(StoreFailure):
            upload()
    seq = site.write()
    assert upload() == seq
    assert sum(run.last_seq + 1 - run.first_seq for run in site.folder().catalog().runs) == seq


def test_an_outage_is_reported_sparingly_and_causes_no_gap(make_site):
    site = make_site(retain_bytes=0)

    def scenario():
        Path("archive").rename("unmounted")
        for _ in range(4):
            site.write()
            site.checkpoint()
            yield
        Path("unmounted").rename("archive")
        yield

    output = site.serve(scenario())
    assert (output.count("cannot list archive: the directory has disappeared"), output.count("archiving to")) == (1, 2)
    site.assert_complete()


def test_a_refusal_ends_a_running_archiver_only_if_it_lasts(site, monkeypatch):
    def refuse(*_):
        raise StoreRefusal("the key has expired")

    def scenario():
        monkeypatch.setattr(DirectoryStore, "create", refuse)
        site.write()
        yield from range(100)

    started_s = site.now_s()
    assert site.serve(scenario(), code=2).endswith("kvnode: the key has expired\n")
    assert site.now_s() - started_s > service.REFUSAL_PATIENCE_S
    assert site.serve(iter([]), code=2) == "kvnode: the key has expired\n"


def test_after_compaction_the_archive_continues_from_a_checkpoint_and_names_the_lost_times(make_site):
    site = make_site(retain_bytes=0)
    (before,) = site.runs(1)
    lost, lost_ms = site.write(), site.now_ms
    base, after = site.compact(), site.write()
    assert "cannot be restored" in site.archive()
    report = site.verify()
    assert report["status"] == "WARNING"
    assert [(span["first_seq"], span["last_seq"]) for span in report["restorable"]] == [(1, before), (base, after)]
    for seq in (before, after):
        assert site.restored("--until-seq", seq) == site.digests[seq]
    for point in (("--until-seq", lost), ("--until-time", lost_ms)):
        assert f"compacted seq {before + 1} to {base}" in site.restore(*point, code=2)
    assert "# the cluster compacted" in output_of("inspect-log", "archive")


def test_a_member_with_a_longer_log_prevents_a_gap(make_site):
    site = make_site("ABC", retain_bytes=0)
    site.cluster["C"].config.update(retain_bytes=1 << 20)
    site.runs(1)
    site.compact()
    assert site.cluster["A"].raft.index.base_seq > site.folder().catalog().last_seq
    site.archive()
    site.assert_complete()


def test_a_checkpoint_is_uploaded_only_when_the_log_outweighs_the_last_one(site):
    site.add_base()
    site.write("SET small 1")
    site.checkpoint()
    site.archive()
    assert len(site.files(".checkpoint")) == 2


@pytest.mark.parametrize("leave", [Upstream.close, Upstream.skip_member])
def test_a_closed_connection_is_not_kept(site, monkeypatch, leave):
    opened, open_link = WeakSet(), site.client_link

    def client_link(*arguments):
        opened.add(link := open_link(*arguments))
        return link

    upstream = Upstream(site.connector(), ["host:3000"])
    upstream.identity()
    monkeypatch.setattr(site, "client_link", client_link)
    upstream.acknowledged_seq()
    assert opened
    leave(upstream)
    gc.collect()
    assert not opened


def test_a_checkpoint_is_not_uploaded_before_the_log_that_it_covers(site):
    upstream, archiver = Upstream(site.connector(), ["host:3000"]), Archiver(site.folder(), REPORTER)
    upstream.identity()
    site.write()
    archiver.upload_run(upstream, 0)
    seq = site.write()
    site.checkpoint()
    archiver.upload_checkpoint(upstream, archiver.folder.newest())
    site.archive()
    assert site.restored("--until-seq", seq) == site.digests[seq]


@pytest.mark.parametrize("offset", [20, 700, -3])
def test_a_corrupt_checkpoint_is_taken_from_another_member(make_site, monkeypatch, offset):
    monkeypatch.setattr(catalog, "OBJECT_BYTES", 400)
    site = make_site("ABC")
    seq, host = site.compact(), site.cluster.hosts["A"]
    host.disk.file(checkpoint_path(host.directory, seq)).data[offset] ^= 1
    site.archive()
    assert len(site.files(".checkpoint")) > 2
    site.assert_complete()


@pytest.mark.parametrize("lost", ["everything", ".log", ".checkpoint"])
def test_a_running_archiver_replaces_deleted_objects(site, monkeypatch, lost):
    monkeypatch.setattr(service, "UPKEEP_S", 0)
    site.runs(3)

    def scenario():
        if lost == "everything":
            shutil.rmtree(Path("archive", site.identity))
        else:
            site.files(lost)[0].unlink()
        yield from range(3)

    assert "has lost objects" in site.serve(scenario())
    site.assert_complete()


def test_a_corrupt_last_run_is_uploaded_again(site):
    flip(site.run_with(site.runs(2)[-1]), 50)
    assert "is corrupt" in site.archive()
    site.assert_complete()


def test_a_corrupt_object_of_the_same_name_is_replaced(site):
    site.store.create(f"{site.identity}/log/name", b"torn")
    site.folder().create("log/name", b"whole")
    assert [path.read_bytes() for path in site.files()] == [b"whole"]


def test_a_cluster_that_was_rolled_back_is_refused(site):
    host = site.cluster.hosts["A"]
    snapshot, seq = host.disk.copy(), site.runs(2)[-1]
    digest, files = site.digests[seq], site.files()
    site.cluster.crash("A")
    host.disk = snapshot
    site.cluster.start("A")
    site.cluster.run_until(lambda: site.cluster.leaders)
    for _ in range(3):
        assert "archive it to another location" in site.archive(code=2)
        site.write()
    assert [path for path in site.files() if path.suffix != ".conflict"] == files
    assert site.restored(location=site.histories()[-1]) == digest
    assert b"archive_seq:0" in site.ask("INFO raft")


def test_a_new_cluster_gets_its_own_folder_and_a_reader_must_choose(make_site, monkeypatch):
    new = make_site("B")
    site = make_site()
    seq, old = site.write(), site.identity

    def scenario():
        site.cluster.crash("A")
        site.cluster = new.cluster
        yield from range(3)

    assert "other clusters" in site.serve(scenario(), "--keep", "1s")
    monkeypatch.setenv("KVCLIENT_CLUSTER_IDENTITY", new.identity)
    for output in (site.restore(code=2), *(output_of(tool, "archive", code=2) for tool in ("verify", "inspect-log"))):
        assert f"archive/{old}\n" in output
        assert re.search(f"archive/{new.identity}\n.*the current cluster", output)
        times = re.findall(r"(?m)^    .*(\d\d:\d\d:[\d.]+)", output)
        assert times == [min(times), max(times)]
    assert site.restored(location=f"archive/{old}") == site.digests[seq]
    assert "folder of one cluster" in output_of("archive", f"archive/{old}", code=2)


def test_a_pinned_archiver_refuses_another_cluster(site, monkeypatch):
    monkeypatch.setenv("KVCLIENT_CLUSTER_IDENTITY", "0" * 32)
    assert site.identity in site.archive(code=2)
    assert not site.files()


@pytest.mark.parametrize(("rules", "code"), [("+backup %R~*", 0), ("%R~*", 2), ("+backup %R~shop:*", 2)])
def test_the_user_needs_backup_and_all_keys(site, monkeypatch, rules, code):
    site.write(f"ACL SETUSER archive on >pw +info +dbsize {rules}")
    monkeypatch.setenv("KVCLIENT_PASSWORD", "pw")
    assert ("+backup %R~*" in site.archive("--user", "archive", code=code)) == bool(code) != bool(site.files())


@pytest.mark.parametrize("keep", ["14", "6m", "0d", "-1d", "1.5d", ""])
def test_an_unclear_retention_is_refused(keep):
    assert "such as 90min" in output_of("archive", "archive", "--keep", keep, code=2)


def test_a_long_interval_saves_uploads_and_raises_no_alarm(site):
    site.write("CONFIG CLUSTERSET archive_lag_warn_ms 2s")
    uploads = []

    def scenario():
        for _ in range(3):
            assert not site.warnings()
            site.write()
            yield
            uploads.append(len(site.files(".log")))

    site.serve(scenario(), "--interval", "25s")
    assert uploads == [1, 1, 2]
    site.assert_complete()


def test_a_checkpoint_ends_a_long_interval_early(make_site):
    site = make_site(retain_bytes=0)

    def scenario():
        site.compact()
        yield

    site.serve(scenario(), "--interval", "1d")
    site.assert_complete()


@pytest.mark.parametrize("options", [["0s"], ["5"], ["2d"], ["5s", "--once"]])
def test_an_unusable_interval_is_refused(options):
    assert "--interval" in output_of("archive", "archive", "--interval", *options, code=2)


def test_status_warns_while_lost_objects_cannot_be_replaced(site, monkeypatch):
    monkeypatch.setattr(service, "UPKEEP_S", 0)
    site.runs(3)

    def fail(*_):
        raise StoreFailure("the bucket is full")

    def scenario():
        yield
        site.files(".log")[1].unlink()
        with monkeypatch.context() as patch:
            patch.setattr(DirectoryStore, "create", fail)
            yield from range(2)
            assert "has lost objects" in site.warnings()
        yield

    site.serve(scenario())
    assert not site.warnings()
    site.assert_complete()
