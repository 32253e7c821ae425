"""`kvnode backup` never destroys the backup that its file already holds."""

from __future__ import annotations

import errno
import os
import shutil
from pathlib import Path

import msgpack
import pytest

from kvnode.cli.common import warn
from kvnode.log.checkpoint import checkpoint_path
from kvnode.log.files import RealFiles
from kvnode.log.record import frame
from tests.support.cli.running import NEW, done, refused, run
from tests.support.cli.small_logs import append, open_or_make

FILE, PREVIOUS = Path("nightly"), Path("nightly.previous")
SET = ["SET", b"k", b"v"]
OURS, THEIRS = ["IDENTITY", b"a" * 32], ["IDENTITY", b"b" * 32]
both_kinds = pytest.mark.parametrize("kind", [[], ["--with-log"]])


@pytest.fixture(autouse=True)
def _own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    warn.cache_clear()


def write(*entries, to="A", term=1):
    log = open_or_make(Path(to))
    append(log, *entries, term=term)
    log.close()


def back_up(*options, source="A"):
    done("backup", source, FILE.name, *options)
    return FILE.read_bytes()


def test_repeated_backups_without_the_log_keep_the_one_with_it():
    write(SET)
    first = back_up("--with-log")
    write(SET)
    result = run("backup", "A", FILE.name)
    assert all(text in result.stdout for text in ("at seq 2", f"{FILE.stat().st_size} bytes"))
    assert f"{PREVIOUS}: seq 1, with the log; {len(first)} bytes" in result.stdout
    assert result.stderr == ""
    back_up()
    assert PREVIOUS.read_bytes() == first


def test_empty_backups_do_not_displace_one_with_keys():
    write(OURS, SET)
    first = back_up()
    for entry in (["DEL", b"k"], ["NOOP"], ["NOOP"]):
        write(entry)
        back_up()
        assert PREVIOUS.read_bytes() == first


@both_kinds
def test_a_cluster_that_gets_its_identity_stays_the_same(kind):
    write(SET)
    last = back_up(*kind)
    for entry in (OURS, SET):
        write(entry)
        before, last = last, back_up(*kind)
        assert PREVIOUS.read_bytes() == before != last


@both_kinds
@pytest.mark.parametrize("entry", [THEIRS, SET])
def test_another_cluster_needs_replace(kind, entry):
    write(OURS, SET)
    write(entry, SET, to="other")
    first = back_up(*kind)
    assert "another cluster" in refused("backup", "other", FILE.name, *kind)
    assert FILE.read_bytes() == first
    assert back_up("--replace", source="other") != first == PREVIOUS.read_bytes()


def test_an_earlier_state_of_the_same_cluster_needs_replace():
    write(OURS, SET, SET)
    write(OURS, SET, to="old copy")
    first = back_up()
    assert run("backup", "old copy", FILE.name).exit_code == 1
    assert FILE.read_bytes() == first != back_up("--replace", source="old copy")


def test_clusters_without_an_identity_differ_by_name_or_get_a_warning():
    write(SET, SET)
    back_up()
    done("restore", FILE.name, *NEW, "--data", "named")
    assert "--replace" in refused("backup", "named", FILE.name)
    write(SET, to="unnamed")
    assert "ends before" in run("backup", "unnamed", FILE.name).stderr


def test_a_corrupt_file_does_not_displace_an_intact_one():
    write(OURS, SET)
    write(THEIRS, to="other")
    first = back_up()
    write(SET)
    FILE.write_bytes(corrupt := back_up()[:-5])
    assert "another cluster" in refused("backup", "other", FILE.name)
    back_up()
    assert (PREVIOUS.read_bytes(), Path("nightly.corrupt").read_bytes()) == (first, corrupt)


def test_a_file_of_a_newer_release_needs_replace():
    write(SET)
    FILE.write_bytes(newer := frame(msgpack.packb(["kvnode backup", 99]))[0])
    assert "--replace" in refused("backup", "A", FILE.name)
    back_up("--replace")
    assert PREVIOUS.read_bytes() == newer


def test_only_a_backup_is_overwritten():
    write(SET)
    back_up()
    PREVIOUS.write_text("mine")
    assert f"{PREVIOUS} exists and is not a backup" in refused("backup", "A", FILE.name, "--replace")


@pytest.mark.parametrize("has_links", [True, False])
def test_the_file_exists_at_every_step(monkeypatch, has_links):
    write(SET)
    first = back_up()
    write(SET)
    rename = RealFiles.rename

    def checked(self, source, target):
        assert FILE.read_bytes() == first
        rename(self, source, target)

    def unsupported(*_):
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(RealFiles, "rename", checked)
    if not has_links:
        monkeypatch.setattr(os, "link", unsupported)
    assert back_up() != first == PREVIOUS.read_bytes()
    assert PREVIOUS.stat().st_mode == FILE.stat().st_mode


@both_kinds
@pytest.mark.parametrize("clones_kind", [[], ["--with-log"]])
def test_the_directory_of_a_clone_needs_replace(kind, clones_kind):
    write(OURS)
    shutil.copytree("A", "clone")
    for _ in range(2):
        write(SET)
        write(["NOOP"], SET, to="clone", term=2)
    first = back_up(*kind)
    for _ in range(2):
        assert "another history" in refused("backup", "clone", FILE.name, *clones_kind)
    assert FILE.read_bytes() == first != back_up("--replace", source="clone")


def test_a_backup_whose_uncommitted_end_was_truncated_is_replaced_but_kept():
    write(OURS)
    shutil.copytree("A", "successor")
    write(SET)
    first = back_up("--with-log")
    for _ in range(3):
        write(["NOOP"], SET, to="successor", term=2)
        back_up("--with-log", source="successor")
    assert Path("nightly.earlier-term").read_bytes() == first


def test_a_directory_that_has_only_a_checkpoint_cannot_be_compared():
    write(OURS, SET)
    first = back_up()
    write(SET)
    done("backup", "A", "later")
    for segment in Path("A").glob("*.log"):
        segment.unlink()
    checkpoint_path(Path("A"), 3).parent.mkdir()
    shutil.copy("later", checkpoint_path(Path("A"), 3))
    assert back_up() != first == Path("nightly.unconfirmed").read_bytes()
