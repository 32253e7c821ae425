"""Tests `kvnode backup` on a data directory: its paths, its result and its cleanup."""

from __future__ import annotations

import errno
import json
import os
import re
import signal
from pathlib import Path

import pytest

from kvnode.admin.backup import create
from kvnode.log.directory import lock
from kvnode.log.files import REAL, RealFiles
from tests.support.cli.running import NEW, done, refused, run

pytestmark = pytest.mark.usefixtures("beside_data")


def digest_in(text: str) -> str:
    found = re.search(r"digest +([0-9a-f]{32})", text)
    assert found
    return found[1]


def test_backup_and_restore_of_a_directory_keep_the_digest() -> None:
    output = done("backup", "A", "one")
    assert " keys at seq 80 " in output
    shown = done("verify", "one")
    assert digest_in(output) == digest_in(shown) == digest_in(done("restore", "one", *NEW, "--data", "new"))
    assert "not included" in shown
    assert "`kvnode start` would start this node" in done("verify", "new")
    assert json.loads(done("verify", "one", "--json"))["seq"] == 80
    assert not list(Path().glob("*.unfinished"))


@pytest.mark.parametrize("words", [("' A '", '"one" '), ("./A/", "./one"), ("A", "one\n")])
def test_quotes_and_whitespace_around_paths_are_ignored(words: tuple[str, str]) -> None:
    done("backup", *words)
    assert Path("one").is_file()


def test_invalid_backup_sources_are_refused() -> None:
    Path("empty").mkdir()
    assert "'nowhere' is neither a directory nor a node address: it has no port" in refused("backup", "nowhere", "one")
    assert "it is empty" in refused("backup", "empty", "one")
    assert "only supported URL schemes" in refused("backup", "http://127.0.0.1:3000", "one")


def test_invalid_backup_targets_are_refused() -> None:
    Path("text").write_text("mine")
    assert refused("backup", "A", "A") == "A is a directory; expected a file name for the backup"
    assert refused("backup", "A", "") == ". is a directory; expected a file name for the backup"
    assert refused("backup", "A", "A/one") == "A is a data directory; write the backup elsewhere"
    assert refused("backup", "A", "no/one") == "the target directory no does not exist"
    assert refused("backup", "A", "text") == "text exists and is not a backup; refusing to overwrite it"


def test_a_full_disk_leaves_the_old_backup_unchanged(monkeypatch: pytest.MonkeyPatch) -> None:
    done("backup", "A", "one")
    before = Path("one").read_bytes()

    def full(self: RealFiles, fd: int, data: bytes, offset: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as context:
        context.setattr(RealFiles, "pwrite", full)
        assert "backup failed" in refused("backup", "A", "one", code=1)
        assert "No space left on device" in refused("restore", "one", *NEW, "--data", "A.new", code=1)
    assert Path("one").read_bytes() == before
    done("backup", "A", "one", "--with-log")
    assert Path("one").read_bytes() != before


def test_a_concurrent_backup_to_the_same_file_is_refused() -> None:
    place = Path("one.unfinished")
    place.mkdir()
    (place / "backup").write_text("what an earlier process has left behind")
    held = lock(REAL, place)
    assert refused("backup", "A", "one").startswith("another process is writing ")
    REAL.unlock(held)
    done("backup", "A", "one")
    assert not place.exists()


def test_a_terminated_backup_leaves_no_files(monkeypatch):
    monkeypatch.setattr(create, "summarize", lambda *_: signal.raise_signal(signal.SIGTERM))
    assert run("backup", "A", "one").exit_code == 128 + signal.SIGTERM
    assert not list(Path().glob("one*"))


def test_a_symbolic_link_to_a_backup_is_followed() -> None:
    digest = digest_in(done("backup", "A", "monday"))
    Path("latest").symlink_to("monday")
    assert digest_in(done("verify", "latest")) == digest_in(done("restore", "latest", *NEW, "--data", "new")) == digest
    assert "at seq 80" in done("inspect-log", "latest", "--state-at", "80")


@pytest.mark.parametrize("name", ["-", "new/", "~nobody-of-that-name/x", "x" * 300, "mine"])
def test_an_unusable_file_name_is_refused_without_changes(name: str) -> None:
    Path("mine.unfinished").mkdir()
    Path("mine.unfinished/novel").write_text("Once")
    assert name in refused("backup", "A", name)
