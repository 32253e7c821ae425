"""`restore`, `verify` and `inspect-log` read an archive, and never skip a missing or corrupt object."""

import json
import shutil
import tempfile
from pathlib import Path

import pytest

from kvnode.admin.archive.pruning import MERGE_MS
from kvnode.admin.history.archive.contents import Batch
from kvnode.admin.history.archive.reader import ArchiveReader, download_directory
from kvnode.cli.progress import REPORTER
from kvnode.log.directory import read_identity
from kvnode.log.files import REAL
from kvnode.log.record import decode, encode
from tests.support.cli.running import output_of
from tests.support.cli.small_logs import flip
from tests.support.forms import size

DAMAGE = {
    "missing": Path.unlink,
    "flipped": lambda path: flip(path, 100),
    "empty": lambda path: path.write_bytes(b""),
    "doubled": lambda path: path.write_bytes(path.read_bytes() * 2),
}


@pytest.mark.parametrize("is_merged", [False, True])
def test_each_time_restores_its_state(site, is_merged):
    points = [(*site.runs(1), site.now_ms) for _ in range(2)]
    site.add_base()
    points += [(*site.runs(1), site.now_ms) for _ in range(2)]
    site.merge(site.now_ms + MERGE_MS * is_merged)
    for seq, time_ms in points:
        assert site.restored("--until-time", time_ms + 5) == site.digests[seq]


def test_a_point_outside_the_archive_gets_the_restorable_times(site):
    early, early_ms, base = site.write(), site.now_ms - 1, site.checkpoint()
    (last,) = site.runs(1)
    for point in (("--until-seq", early), ("--until-time", early_ms), ("--until-seq", last + 1)):
        assert site.restore(*point, code=2).endswith(f"(seq {base} to {last})\n")


def test_members_that_are_restored_from_a_growing_archive_get_the_same_state(site):
    site.write("ACL SETUSER app on >pw")
    (seq,) = site.runs(1)
    assert f"--until-seq {seq} " in site.restore()
    origin = read_identity(REAL, Path("data/A")).origin
    site.runs(1)
    site.restore("--until-seq", seq)
    assert read_identity(REAL, Path("data/A")).origin == origin


@pytest.mark.parametrize("damage", DAMAGE)
def test_a_damaged_run_is_reported_and_never_skipped(site, damage):
    before, damaged, _ = site.runs(3)
    DAMAGE[damage](path := site.run_with(damaged))
    outputs = [site.restore(code=2), site.restore("--until-time", site.now_ms, code=2)]
    for output in (*outputs, *(output_of(tool, "archive", code=1) for tool in ("verify", "inspect-log"))):
        assert f"seq {damaged} to {damaged} are missing or corrupt" in output
    assert damage == "missing" or path.name in outputs[0]
    assert site.restored("--until-seq", before) == site.digests[before]


@pytest.mark.parametrize("kind", [".log", ".checkpoint"])
def test_an_object_that_is_changed_or_cut_at_any_byte_fails_verification(site, kind):
    site.write("SET a 1")
    site.checkpoint()
    site.write("SET b 2")
    site.write("SET c 3")
    site.archive()
    (path,) = site.files(kind)
    data = path.read_bytes()
    for at in range(0, len(data), size(23, 1)):
        for damaged in (data[:at], data[:at] + bytes([data[at] ^ 0x81]) + data[at + 1 :]):
            path.write_bytes(damaged)
            assert path.name in site.verify(code=1)["problems"][0]["summary"]


def test_a_corrupt_last_run_does_not_shorten_the_archive_silently(site):
    flip(site.run_with(site.runs(2)[-1]), 100)
    assert "cannot be restored to its newest state" in site.restore(code=2)


def test_a_run_from_another_history_is_refused(site):
    path = site.run_with(site.runs(3)[1])
    old, forged = decode(path.read_bytes()), Batch()
    forged.add(encode(old.prev_checksum, old.first_seq, old.term, old.time_ms, 0, [["SET", b"x", b"y"]]).raw)
    path.unlink()
    site.folder().create(forged.run().name, forged.data())
    for output in (site.restore(code=1), *(output_of(tool, "archive", code=1) for tool in ("verify", "inspect-log"))):
        assert "checksum chain mismatch" in output


@pytest.mark.parametrize("damage", ["flipped", "empty", "doubled"])
def test_an_older_checkpoint_stands_in_for_a_corrupt_one(site, damage):
    site.add_base()
    (seq,) = site.runs(1)
    DAMAGE[damage](path := site.files(".checkpoint")[-1])
    assert site.restored() == site.digests[seq]
    assert path.name in site.verify(code=1)["problems"][0]["summary"]
    site.files(".checkpoint")[0].unlink()
    assert "no complete and intact checkpoint" in site.restore(code=2)


def test_a_reader_continues_when_runs_are_merged_under_it(site):
    last = site.runs(20)[-1]
    records = ArchiveReader(site.folder(), Path(), REPORTER).records()
    first = next(records)
    site.merge(site.now_ms + MERGE_MS)
    read = [first, *records]
    assert ([record.raw for record in read], read[-1].last_seq) == (site.cluster.hosts["A"].raws, last)


def test_an_earlier_point_gets_the_newest_users(site):
    seq = site.write("ACL SETUSER revoked on >pw")
    site.add_base()
    site.write("ACL SETUSER late on >pw")
    site.write("ACL DELUSER revoked")
    site.archive()
    assert "newest in the source: late\n" in site.restore("--until-seq", seq)


def test_inspect_log_filters_an_archive(site):
    site.write("SET old 1")
    site.checkpoint()
    (first,), first_ms, (second, third) = site.runs(1), site.now_ms, site.runs(2)

    def seqs(*options):
        return [
            json.loads(line)["seq"] for line in output_of("inspect-log", "archive", "--json", *options).splitlines()
        ]

    assert seqs("--last", 2) == seqs("--from-time", first_ms + 5) == [second, third]
    assert seqs("--to-time", first_ms + 5) == seqs("--to", first) == [first]
    assert ": old 1\n" in output_of("inspect-log", "archive", "--key", "old")
    assert f"# 2 keys at seq {first}" in output_of("inspect-log", "archive", "--state-at", first)
    assert "needs a data directory" in output_of("inspect-log", "archive", "--follow", code=2)


def test_a_copy_of_the_clusters_folder_is_read_under_any_name(site):
    (seq,) = site.runs(1)
    shutil.copytree(Path("archive", site.identity), "my copy [1]")
    assert site.restored(location="my copy [1]/") == site.digests[seq]


def test_only_the_downloads_of_a_killed_reader_are_deleted(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with download_directory() as running:
        (running / "1.backup").touch()
        shutil.copytree(running, f"{running}-killed")
        with download_directory() as new:
            assert {*tmp_path.iterdir()} == {running, new}


def test_an_unset_variable_is_not_the_current_directory():
    assert "is empty" in output_of("verify", "", code=2)


def test_a_newer_format_is_refused(site):
    path = site.run_with(site.runs(2)[-1])
    path.rename(str(path).replace(".v1.", ".v2."))
    assert "upgrade kvnode" in site.restore(code=2)
    assert "upgrade kvnode" in site.archive(code=2)
