"""Tests `kvnode backup`, `kvnode restore` and `kvnode verify FILE` through the command line."""

from __future__ import annotations

import errno
import json
import os
import re
import shutil
import signal
import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kvnode.admin.backup import create
from kvnode.admin.restore import restore
from kvnode.admin.restore.bootstrap import create_member
from kvnode.cli.inspect_log.entries import time_text
from kvnode.cli.timestamps import parse_moment
from kvnode.log.directory import lock
from kvnode.log.files import REAL, RealFiles
from tests.crash.log_maker import chain
from tests.support.cli.damaged_logs import make, open_one, records
from tests.support.cli.restoring import NEW, done, refused, run
from tests.support.cluster.harness import free_ports


@pytest.fixture(scope="module")
def good(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make(tmp_path_factory.mktemp("good") / "A")


@pytest.fixture(autouse=True)
def data(good: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The working directory has the data directory `A`."""
    monkeypatch.chdir(tmp_path)
    return Path(shutil.copytree(good, tmp_path / "A"))


def digest_in(text: str) -> str:
    found = re.search(r"digest +([0-9a-f]{32})", text)
    assert found
    return found[1]


def test_a_directory_comes_back() -> None:
    told = done("backup", "A", "one")
    assert " keys at seq 80 " in told
    shown = done("verify", "one")
    assert digest_in(told) == digest_in(shown) == digest_in(done("restore", "one", *NEW, "--data", "new"))
    assert "not included" in shown
    assert "`kvnode start` would start this node" in done("verify", "new")
    assert json.loads(done("verify", "one", "--json"))["seq"] == 80
    assert not list(Path().glob("*.unfinished"))


@pytest.mark.parametrize("words", [("' A '", '"one" '), ("./A/", "./one"), ("A", "one\n")])
def test_names_as_people_type_them(words: tuple[str, str]) -> None:
    done("backup", *words)
    assert Path("one").is_file()


def test_any_moment_of_a_log() -> None:
    done("backup", "A", "full", "--with-log")
    for source in ("full", "A"):
        assert "at seq 17, " in done("restore", source, *NEW, "--data", f"{source}-17", "--until-seq", "17")
    entry = json.loads(done("inspect-log", "A", "--from", "17", "--to", "17", "--json"))
    moment = time_text(entry["time_ms"])
    assert moment[:-1] in done("restore", "full", *NEW, "--data", "by-time", "--until-time", moment)
    there = ("--data", "new")
    assert "ends at seq 80" in refused("restore", "full", *NEW, *there, "--until-seq", "81")
    assert "is not a time (like 2026" in refused("restore", "full", *NEW, *there, "--until-time", "yesterday")
    assert "it starts with seq 1 at " in refused("restore", "full", *NEW, *there, "--until-time", "1970-01-01")


def test_a_backup_without_log_is_one_moment() -> None:
    done("backup", "A", "one")
    assert "--with-log" in refused("restore", "one", *NEW, "--data", "new", "--until-seq", "17")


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


def test_two_restores_into_one_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    """The one that comes too late leaves the other alone."""
    done("backup", "A", "one")
    place = Path("new")

    def begun(*_: object) -> Any:
        place.mkdir()
        held.append(lock(REAL, place))
        return create_member(*_)  # type: ignore[arg-type]

    held: list[int] = []
    monkeypatch.setattr(restore, "create_member", begun)
    result = run("restore", "one", *NEW, "--data", "new")
    assert (result.exit_code, "in use by another process" in result.stderr) == (2, True)
    assert [path.name for path in place.iterdir()] == ["lock"]
    REAL.unlock(held[0])


def test_a_backup_that_rots() -> None:
    done("backup", "A", "one")
    whole = Path("one").read_bytes()
    for bad in (whole[:-5], whole[:200] + b"rot" + whole[203:]):
        Path("one").write_bytes(bad)
        result = run("verify", "one")
        assert (result.exit_code, result.stdout[:8]) == (1, "FAILURE ")
        assert "This backup cannot be restored" in result.stdout
        damage = json.loads(run("verify", "one", "--json").stdout)["damage"]
        assert damage["reason"]
        assert "one is corrupt: " in refused("restore", "one", *NEW, "--data", "new")


def test_what_can_not_be_restored() -> None:
    done("backup", "A", "one")
    Path("text").write_text("mine")
    Path("old.tar.gz").write_bytes(b"\x1f\x8b\x08 and so on")
    assert "text is not a backup" in refused("restore", "text", *NEW, "--data", "new")
    assert "unpack it" in refused("restore", "old.tar.gz", *NEW, "--data", "new")
    assert "No such file" in refused("restore", "nothing", *NEW, "--data", "new")
    assert "A is not empty: it contains " in refused("restore", "one", *NEW, "--data", "A")
    assert "--cluster-name is missing" in refused("restore", "one", "--id", "A", "--data", "new")
    assert "'D' is not a member of the cluster" in refused("restore", "one", "--cluster-name", "new", "--id", "D")
    assert "--cluster-name is missing" in refused("restore", "one", "--id", "A", "--cluster-name", " ")


def test_the_name_of_the_old_cluster_is_refused() -> None:
    done("backup", "A", "one")
    done("restore", "one", *NEW, "--data", "new")
    done("backup", "new", "two")
    assert "that is the name of the old cluster" in refused("restore", "two", *NEW, "--data", "newer")
    both = refused("restore", "one", "two", "--cluster-name", "x", "--id", "A")
    assert both == "one and two belong to different clusters"


def test_directories_that_were_restored_from_different_states_are_refused():
    done("restore", "A", *NEW, "--data", "right", "--until-seq", "10")
    done("restore", "A", *NEW, "--data", "wrong")
    assert "have diverged" in refused("restore", "right", "wrong", "--cluster-name", "x", "--id", "A")


@pytest.mark.parametrize("count", [5, 40, 60])
@pytest.mark.parametrize("are_backups", [False, True])
def test_sources_from_unrelated_clusters_with_the_same_name_are_refused(count, are_backups):
    log = open_one(Path("staging"))
    log.save_hard_state(3, None)
    log.append(chain(count, term=3))
    log.close()
    sources = ["A", "staging"]
    if are_backups:
        for source in sources:
            done("backup", source, f"{source}.backup", "--with-log")
        sources = [f"{source}.backup" for source in sources]
    assert "have diverged" in refused("restore", *sources, *NEW, "--data", "new")


def test_an_uncommitted_suffix_is_not_a_different_history():
    log = open_one(Path("B"), node="B")
    log.save_hard_state(3, None)
    common = records(39)
    log.append([*common, *chain(1, entries=1, term=3, after=common[-1])])
    log.close()
    assert "keys from B at seq 79, " in done("restore", "A", "B", *NEW, "--data", "new")


def test_a_terminated_backup_leaves_no_files(monkeypatch):
    monkeypatch.setattr(create, "summarize", lambda *_: signal.raise_signal(signal.SIGTERM))
    assert run("backup", "A", "one").exit_code == 128 + signal.SIGTERM
    assert not list(Path().glob("one*"))


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_an_interrupted_restore_leaves_no_files(monkeypatch, number):
    write = restore.write_initial_checkpoint

    def write_then_signal(*arguments):
        write(*arguments)
        assert list(Path("new/checkpoints").iterdir())
        assert signal.getsignal(signal.SIGTERM) is not handler  # The default action would kill pytest.
        signal.raise_signal(number)

    monkeypatch.setattr(restore, "write_initial_checkpoint", write_then_signal)
    handler = signal.getsignal(signal.SIGTERM)
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)  # Background jobs ignore SIGINT.
    try:
        assert run("restore", "A", *NEW, "--data", "new").exit_code == 128 + number
    finally:
        signal.signal(signal.SIGINT, previous)
    assert not Path("new").exists()
    assert signal.getsignal(signal.SIGTERM) is handler


def test_copies_say_how_far_they_go() -> None:
    segments = sorted(Path("A").glob("*.log"))
    shutil.copytree("A", "B")
    segments[2].unlink()
    told = done("restore", "A", "B", *NEW, "--data", "new")
    assert "followed by a gap: " in told
    assert "at seq 80, " in told
    told = done("restore", "A", *NEW, "--data", "newer")
    assert "the log reached at least seq 80" in told
    assert "no copy of B, C was given" in told


@pytest.mark.parametrize(
    ("text", "moment"),
    [
        ("2026-11-23T05:22:41.145Z", 1795411361145),
        ("2026-11-23T05:22:41.145", 1795411361145),
        (" '2026-11-23 06:22:41.145 +0100' ", 1795411361145),
        ("2026-11-23 05:22 utc", 1795411320000),
        ("2026-11-23", 1795392000000),
        ("1795411361", 1795411361000),
        ("1795411361.145", 1795411361145),
        ("1795411361145", 1795411361145),
    ],
)
def test_times(text: str, moment: int) -> None:
    assert parse_moment(text) == moment


@pytest.mark.parametrize("text", ["", "now", "14:05", "23.11.2026", "179541136", "2026-13-01", "1969-12-31", "1e12"])
def test_what_is_no_time(text: str) -> None:
    with pytest.raises(ValueError, match=r"is not a time|is before 1970"):
        parse_moment(text)


# Nodes that give none


@pytest.fixture
def replies() -> Iterator[tuple[str, dict[bytes, bytes]]]:
    """A server that answers by the first word of a command: its address, and what it says."""
    table: dict[bytes, bytes] = {}
    listener = socket.create_server(("127.0.0.1", free_ports(1)[0]))

    def serve() -> None:
        while True:
            try:
                connection, _ = listener.accept()
            except OSError:
                return
            threading.Thread(target=answer, args=(connection,), daemon=True).start()

    def answer(connection: socket.socket) -> None:
        with connection:
            while data := connection.recv(4096):
                for word in re.findall(rb"\*\d+\r\n\$\d+\r\n(\w+)", data):
                    connection.sendall(table.get(word.upper(), b"+OK\r\n"))

    threading.Thread(target=serve, daemon=True).start()
    yield f"127.0.0.1:{listener.getsockname()[1]}", table
    listener.close()


def bulk(text: str) -> bytes:
    return b"$%d\r\n%s\r\n" % (len(text), text.encode())


@pytest.mark.system
def test_nodes_that_give_no_backup(replies: tuple[str, dict[bytes, bytes]]) -> None:
    address, table = replies
    about = "kvnode_version:0.0.9\r\nnode:A\r\npeer_port:1\r\nmembers:A=127.0.0.1:1/2\r\n"
    table |= {b"DBSIZE": b":1\r\n", b"CONFIG": b"*2\r\n" + bulk("cluster_name") + bulk("")}
    table[b"INFO"] = bulk(about + "commit_seq:7\r\n")
    assert "runs kvnode 0.0.9, which cannot serve backups; back up its data directory" in refused(
        "backup", address, "one"
    )
    table[b"INFO"] = bulk("node:A\r\nstate:loading 43 %\r\n")
    assert "is not ready (loading 43 %)" in refused("backup", address, "one")
    table[b"INFO"] = bulk("redis_version:7\r\n")
    assert "is not a kvnode" in refused("backup", address, "one")


@pytest.mark.system
def test_nobody_listens() -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    assert refused("backup", address, "one") == f"{address}: connection refused"


def test_a_copy_without_a_state_does_not_count() -> None:
    shutil.copytree("A", "B")
    min(Path("B").glob("*.log")).unlink()
    result = run("restore", "B", "A", *NEW, "--data", "new")
    assert (result.exit_code, "B has no usable checkpoint" in result.stderr, "at seq 80, " in result.stdout) == (
        0,
        True,
        True,
    )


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


@pytest.mark.root
def test_restore_warns_if_the_directory_belongs_to_another_user() -> None:
    Path("new").mkdir()
    os.chown("new", 65534, -1)
    result = run("restore", "A", *NEW, "--data", "new")
    assert result.exit_code == 0
    assert "run: chown -R 65534 new" in result.stderr
