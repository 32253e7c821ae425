"""Tests what `kvnode restore` accepts and reports, and that it removes partial output."""

from __future__ import annotations

import json
import os
import shutil
import signal
from pathlib import Path
from typing import Any

import pytest

from kvnode.admin.history.bootstrap import create_member
from kvnode.admin.restore import restore
from kvnode.cli.inspect_log.entries import time_text
from kvnode.log.directory import lock
from kvnode.log.files import REAL
from tests.support.cli.running import NEW, done, refused, run

pytestmark = pytest.mark.usefixtures("beside_data")


def test_restore_stops_at_a_seq_or_time_within_the_log() -> None:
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


def test_point_in_time_recovery_needs_a_backup_with_the_log() -> None:
    done("backup", "A", "one")
    assert "--with-log" in refused("restore", "one", *NEW, "--data", "new", "--until-seq", "17")


def test_a_concurrent_restore_into_the_same_directory_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """The restore that fails to get the lock must not remove the other one's files."""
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


def test_nobody_is_advised_to_move_the_files_of_a_running_node() -> None:
    done("backup", "A", "one")
    held = lock(REAL, Path("A"))
    try:
        assert f"A is in use by process {os.getpid()}." in refused("restore", "one", *NEW, "--data", "A")
    finally:
        REAL.unlock(held)


def test_a_corrupt_backup_fails_verification_and_is_not_restored() -> None:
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


def test_invalid_restore_sources_and_options_are_refused() -> None:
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


def test_restore_reports_gaps_and_possible_losses_of_copies() -> None:
    segments = sorted(Path("A").glob("*.log"))
    shutil.copytree("A", "B")
    segments[2].unlink()
    output = done("restore", "A", "B", *NEW, "--data", "new")
    assert "followed by a gap: " in output
    assert "at seq 80, " in output
    output = done("restore", "A", *NEW, "--data", "newer")
    assert "the log reached at least seq 80" in output
    assert "no copy of B, C was given" in output


def test_a_copy_without_a_usable_state_is_ignored() -> None:
    shutil.copytree("A", "B")
    min(Path("B").glob("*.log")).unlink()
    result = run("restore", "B", "A", *NEW, "--data", "new")
    assert (result.exit_code, "B has no usable checkpoint" in result.stderr, "at seq 80, " in result.stdout) == (
        0,
        True,
        True,
    )


@pytest.mark.root
def test_restore_warns_if_the_directory_belongs_to_another_user() -> None:
    Path("new").mkdir()
    os.chown("new", 65534, -1)
    result = run("restore", "A", *NEW, "--data", "new")
    assert result.exit_code == 0
    assert "run: chown -R 65534 new" in result.stderr
