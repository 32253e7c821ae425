"""The archive's store in a directory, and the choice of a store. No test here sends a request."""

import errno
import os
import sys
from pathlib import Path

import pytest

from kvnode.admin.history.archive.stores import directory
from kvnode.admin.history.archive.stores.directory import TEMPORARY, DirectoryStore
from kvnode.admin.history.archive.stores.opening import is_url, open_store
from kvnode.admin.history.archive.stores.store import StoreFailure, StoreRefusal
from kvnode.log.files import REAL
from tests.support.archive_stores import check_store


def failing(number):
    def fail(*_):
        raise OSError(number, os.strerror(number))

    return fail


@pytest.fixture(params=["hard links", "no hard links"])
def store(request, tmp_path, monkeypatch):
    if request.param == "no hard links":
        monkeypatch.setattr(os, "link", failing(errno.EPERM))
    return DirectoryStore(tmp_path / "archive")


def test_a_directory_is_a_private_store(store, tmp_path):
    check_store(store)
    assert {path.stat().st_mode & 0o777 for path in tmp_path.rglob("*")} == {0o600, 0o700}
    assert not list(tmp_path.rglob(f"{TEMPORARY}*"))


def test_the_content_is_durable_before_the_name_and_the_name_before_anyone_relies_on_it(store, tmp_path, monkeypatch):
    path, synced = tmp_path / "archive/log/1", []
    monkeypatch.setattr(REAL, "fsync", lambda fd: synced.append((os.pread(fd, 9, 0), path.exists())))
    monkeypatch.setattr(REAL, "fsync_dir", lambda folder: synced.append((folder.name, path.exists())))
    store.create("log/1", b"data")
    assert synced == [(tmp_path.name, False), ("archive", False), (b"data", False), ("log", True)]
    store.create("log/1", b"data")
    dict(store.objects("log"))
    assert synced[4:] == [("log", True)] * 2


@pytest.mark.parametrize("count", [29, 30])
def test_a_listing_spans_pages_while_its_objects_are_deleted(tmp_path, monkeypatch, count):
    monkeypatch.setattr(directory, "PAGE_NAMES", 3)
    for number in range(count):
        (tmp_path / f"{number:02}").write_bytes(bytes(number))
    listed = []
    for name, size in DirectoryStore(tmp_path).objects("", after="02"):
        listed.append(size)
        (tmp_path / name).unlink()
    assert listed == list(range(3, count))


def test_the_slower_of_two_writers_replaces_nothing(store, tmp_path, monkeypatch):
    monkeypatch.setattr(REAL, "fsync", lambda _: (tmp_path / "archive/1").write_bytes(b"first"))
    assert not store.create("1", b"second")
    assert store.read("1") == b"first"


@pytest.mark.parametrize("call", ["pwrite", "fsync"])
def test_a_full_disk_is_named_and_leaves_no_file(tmp_path, monkeypatch, call):
    monkeypatch.setattr(REAL, call, failing(errno.ENOSPC))
    with pytest.raises(StoreFailure, match="No space left"):
        DirectoryStore(tmp_path).create("1", b"x")
    assert not list(tmp_path.iterdir())


def test_only_old_temporary_files_are_deleted(tmp_path):
    for name in (f"{TEMPORARY}old", "other.tmp"):
        (tmp_path / name).touch()
        os.utime(tmp_path / name, (0, 0))
    (tmp_path / f"{TEMPORARY}new").touch()
    store = DirectoryStore(tmp_path)
    store.create("1", b"x")
    assert {path.name for path in tmp_path.iterdir()} == {f"{TEMPORARY}new", "other.tmp", "1"}
    assert list(dict(store.objects(""))) == ["1", "other.tmp"]


def test_a_directory_that_disappears_is_not_created_again(tmp_path):
    store = DirectoryStore(tmp_path / "archive")
    store.create("1", b"x")
    (tmp_path / "archive").rename(tmp_path / "unmounted")
    with pytest.raises(StoreFailure, match="has disappeared"):
        store.create("2", b"x")
    (tmp_path / "unmounted").rename(tmp_path / "archive")
    assert store.create("2", b"x")


@pytest.mark.parametrize(
    ("name", "cause"),
    [("a/b", "a does not exist"), ("identity", "Not a directory"), ("link", "links to"), ("", "is a data directory")],
)
def test_an_unsuitable_path_is_refused(tmp_path, name, cause):
    (tmp_path / "identity").touch()
    (tmp_path / "link").symlink_to("absent")
    with pytest.raises(StoreRefusal, match=cause):
        DirectoryStore(tmp_path / name).create("log/1", b"x")
    assert len(list(tmp_path.iterdir())) == 2


@pytest.mark.parametrize("text", ["a b/", "~/a b", "link", "file://{}/a%20b", "file://localhost{}/link"])
def test_the_ways_to_name_a_directory(tmp_path, monkeypatch, text):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    Path("a b").mkdir()
    Path("link").symlink_to("a b")
    open_store(text.format(tmp_path)).create("log/1", b"x")
    assert Path("a b/log/1").exists()


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        *((text, "not a valid URL") for text in ("s3:/bucket", "s3:bucket", "s3//bucket", "S3:/id:hidden@bucket")),
        ("gcs://bucket", "gcs:// is not supported.*gs://"),
        ("https://id:hidden@localhost/bucket", "AWS_ENDPOINT_URL"),
        ("s3://id:hid/den@bucket/prod", "credentials.*AWS_SECRET_ACCESS_KEY"),
        ("az://container/prod?sig=hidden", "credentials.*AZURE_"),
        ("s3://localhost:9000/bucket", "AWS_ENDPOINT_URL"),
        ("s3:///prod", "bucket's name"),
        ("s3://bucket/../prod", "as a folder"),
        ("file://archive", "absolute path"),
        ("backup@localhost:/srv/archive", "not a valid URL"),
    ],
)
def test_a_mistyped_url_is_refused_without_its_secret(text, cause):
    assert is_url(text)
    with pytest.raises(StoreRefusal, match=cause) as caught:
        open_store(text)
    assert "hid" not in str(caught.value)


@pytest.mark.parametrize(
    ("name", "value", "cause"),
    [
        ("AWS_ENDPOINT_URL", "http://localhost", "AWS_ALLOW_HTTP=true"),
        ("AWS_ENDPOINT_URL", "localhost:9000", "https://HOST"),
        ("AWS_ENDPOINT_URL", "https://localhost:90000", "https://HOST"),
        ("AWS_ENDPOINT_URL_S3", "https://id:hidden@localhost", "without credentials"),
        ("AWS_SESSION_TOKEN", "hid\nden", "invalid character"),
        *(("KVNODE_ARCHIVE_TIMEOUT", value, "number of seconds") for value in ("0", "nan", "-1", "2m", "30000")),
        ("AWS_REGION", "US East", "invalid character"),
    ],
)
def test_an_invalid_variable_is_named_without_its_value(monkeypatch, name, value, cause):
    monkeypatch.setattr(os, "environ", {name: value})
    with pytest.raises(StoreRefusal, match=f"{name} .*{cause}") as caught:
        open_store("s3://bucket")
    assert "hid" not in str(caught.value)


def test_without_the_extra_a_bucket_is_refused_with_the_command_that_adds_it(monkeypatch):
    monkeypatch.delitem(sys.modules, "kvnode.admin.history.archive.stores.bucket", raising=False)
    monkeypatch.setitem(sys.modules, "obstore.store", None)
    with pytest.raises(StoreRefusal, match=r"extra `archive`.*pip install"):
        open_store("s3://bucket")
