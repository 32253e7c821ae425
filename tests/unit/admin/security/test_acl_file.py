"""Tests that an edit of the ACL file is atomic, and changes only one line."""

from __future__ import annotations

import os
import stat
from codecs import BOM_UTF8
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from kvnode.access.rules import FILE_BYTES_MAX, parse_user, parse_users
from kvnode.admin.errors import Failure
from kvnode.admin.security import acl_file
from tests.support.cli.users import FILE, run

pytestmark = pytest.mark.usefixtures("own_acl_file")


@pytest.mark.parametrize("newline", [b"\n", b"\r\n", b"\r"])
def test_an_edit_keeps_the_other_lines(newline) -> None:
    FILE.write_bytes(BOM_UTF8 + newline.join([b"user a", b"# user b", b"", b"  user b", b"USER  c  allkeys"]))
    run("add", "b", "off", "--replace")
    run("add", "d", "off")
    run("remove", "a")
    off = b" off resetchannels -@all"
    lines = [b"# user b", b"", b"  user b" + off, b"USER  c  allkeys", b"user d" + off, b""]
    assert FILE.read_bytes() == BOM_UTF8 + newline.join(lines)
    assert "there is no user a" in run("remove", "a", code=1).stderr


def test_a_utf16_file_becomes_utf8() -> None:
    FILE.write_text("# é\nuser a\nuser b\n", "utf-16")
    run("remove", "a")
    assert FILE.read_text("utf-8") == "# é\nuser b\n"


def test_an_edit_keeps_the_link_the_mode_and_the_owner() -> None:
    target = Path("real")
    target.touch()
    target.chmod(0o640)
    if os.geteuid() == 0:
        os.chown(target, 1234, 5678)
    FILE.symlink_to(target)
    before = target.stat()
    run("add", "app")
    after = target.stat()
    assert FILE.is_symlink()
    assert after.st_ino != before.st_ino
    assert (after.st_mode, after.st_uid, after.st_gid) == (before.st_mode, before.st_uid, before.st_gid)


@pytest.mark.parametrize(
    ("data", "code", "reason"),
    [(b"user a\nuser b nonsense\n", 2, "line 2"), (b"#" * (FILE_BYTES_MAX - 10), 1, "the limit is")],
    ids=["before", "after"],
)
def test_an_invalid_file_is_never_written(data, code, reason) -> None:
    FILE.write_bytes(data)
    result = run("add", "app", code=code)
    assert reason in result.stderr
    assert (result.stdout, FILE.read_bytes()) == ("", data)


def test_the_new_file_is_synced_before_the_rename_and_the_directory_after_it(monkeypatch) -> None:
    synced, fsync = [], os.fsync

    def record(descriptor: int) -> None:
        synced.append((stat.S_ISDIR(os.fstat(descriptor).st_mode), FILE.exists()))
        fsync(descriptor)

    monkeypatch.setattr("kvnode.portability.fsync", record)
    run("add", "app")
    assert synced == [(False, False), (True, True)]


@pytest.mark.system
def test_concurrent_edits_are_all_kept() -> None:
    def add(number: int) -> None:
        with acl_file.editing(FILE, may_be_missing=True) as acl:
            acl.write(b"u%d" % number, parse_user(b"u%d" % number, []))

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(add, range(16)))
    assert len(parse_users(FILE.read_bytes())) == 16


@pytest.mark.system
def test_a_held_lock_is_not_waited_for_indefinitely(monkeypatch) -> None:
    with acl_file.editing(FILE, may_be_missing=True):
        monkeypatch.setattr(acl_file, "LOCK_TIMEOUT_S", 0.05)
        assert "has locked" in run("add", "app", code=1).stderr


def test_a_change_by_an_editor_is_not_overwritten() -> None:
    with acl_file.editing(FILE, may_be_missing=True) as acl:
        FILE.write_text("user edited\n")
        with pytest.raises(Failure, match="another program changed"):
            acl.write(b"app", parse_user(b"app", []))
    assert (FILE.read_text(), list(Path().iterdir())) == ("user edited\n", [FILE])
