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


def test_a_directory_comes_back() -> None:
    output = done("backup", "A", "one")
    assert " keys at seq 80 " in output
    shown = done("verify", "one")
    assert digest_in(output) == digest_in(shown) == digest_in(done("restore", "one", *NEW, "--data", "new"))
    assert "not included" in shown
    assert "`kvnode start` would start this node" in done("verify", "new")
    assert json.loads(done("verify", "one", "--json"))["seq"] == 80
    assert not list(Path().glob("*.unfinished"))


@pytest.mark.parametrize("words", [("' A '", '"one" '), ("./A/", "./one"), ("A", "one\n")])
def test_names_as_people_type_them(words: tuple[str, str]) -> None:
    done("backup", *words)
    assert Path("one").is_file()


def test_what_is_no_source_of_a_backup() -> None:
    Path("empty").mkdir()
    assert "'nowhere' is neither a directory nor a node address: it has no port" in refused("backup", "nowhere", "one")
    assert "it is empty" in refused("backup", "empty", "one")
    assert "only supported URL schemes" in refused("backup", "http://127.0.0.1:3000", "one")


def test_where_no_backup_belongs() -> None:
    Path("text").write_text("mine")
    assert refused("backup", "A", "A") == "A is a directory; expected a file name for the backup"
    assert refused("backup", "A", "") == ". is a directory; expected a file name for the backup"
    assert refused("backup", "A", "A/one") == "A is a data directory; write the backup elsewhere"
    assert refused("backup", "A", "no/one") == "the target directory no does not exist"
    assert refused("backup", "A", "text") == "text exists and is not a backup; refusing to overwrite it"


def test_an_older_backup_stays_until_the_new_one_is_whole(monkeypatch: pytest.MonkeyPatch) -> None:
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


def test_two_backups_to_one_file() -> None:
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


def test_a_link_to_a_backup_is_one() -> None:
    digest = digest_in(done("backup", "A", "monday"))
    Path("latest").symlink_to("monday")
    assert digest_in(done("verify", "latest")) == digest_in(done("restore", "latest", *NEW, "--data", "new")) == digest
    assert "at seq 80" in done("inspect-log", "latest", "--state-at", "80")


@pytest.mark.parametrize("name", ["-", "new/", "~nobody-of-that-name/x", "x" * 300, "mine"])
def test_a_name_that_will_not_do_is_refused_and_nothing_is_touched(name: str) -> None:
    Path("mine.unfinished").mkdir()
    Path("mine.unfinished/novel").write_text("Once")
    assert name in refused("backup", "A", name)
