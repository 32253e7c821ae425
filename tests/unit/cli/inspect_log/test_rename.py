"""Tests that the log tools, backups and restores treat RENAME as a change of both of its keys."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from kvnode.log.files import REAL
from kvnode.node.checkpoint_builder.fold import make_checkpoint
from tests.support.cli.key_states import SOON, run, state
from tests.support.cli.small_logs import TIME, append, entries, first_words, inspect, open_or_make

RENAMED = [f"new {{f 1; g 2}}  expires {SOON}", "# 1 key at seq 7"]
SWAPPED = ["new x", f"old {{f 1; g 2}}  expires {SOON}", "# 2 keys at seq 9"]


def make(directory: Path, target: bytes = b"new") -> Path:
    """Write a log in which a hash from the checkpoint at seq 5 is renamed at seq 6 and swapped at seq 9."""
    log = open_or_make(directory)
    append(log, ["VERSION", 2])
    append(log, ["HSET", b"old", b"f", b"1"], ["EXPIREAT", b"old", TIME + 1], ["SET", b"new", b"replaced"])
    append(log, ["CHECKPOINT"])
    log.seal()
    append(log, ["RENAME", b"old", target], ["HSET", target, b"g", b"2"], ["SET", b"old", b"x"])
    append(log, ["TX", [["RENAME", target, b"tmp"], ["RENAME", b"old", target], ["RENAME", b"tmp", b"old"]]])
    log.close()
    make_checkpoint(REAL, directory, 5)
    return directory


def test_the_history_of_both_keys_shows_the_rename(tmp_path: Path) -> None:
    data = make(tmp_path / "A")
    assert first_words(inspect(data, "--key", "old")) == ["2", "3", "6", "8", "9"]
    assert first_words(inspect(data, "--key", "new")) == ["4", "6", "7", "9"]
    assert [" ".join(words[3:]) for words in entries(inspect(data, "--key", "new", "--verb", "rename"))] == [
        "RENAME old new",
        "TX 2/3 RENAME new tmp; RENAME old new",
    ]
    assert not entries(inspect(data, "--key", "replaced"))  # The second operand of any other entry is not a key.


def test_json_names_both_keys(tmp_path: Path) -> None:
    shown = json.loads(inspect(make(tmp_path / "A"), "--from", 6, "--to", 6, "--json").stdout)
    assert shown == {"seq": 6, "term": 1, "time_ms": TIME, "verb": "RENAME", "key": "old", "target": "new"}


def test_the_state_follows_renames(tmp_path: Path) -> None:
    data = make(tmp_path / "A")
    assert state(data, 7) == state(data, 7, "--key", "new") == RENAMED
    assert state(data, 9) == SWAPPED


def test_diff_shows_a_different_target(tmp_path: Path) -> None:
    result = inspect("--diff", make(tmp_path / "A"), make(tmp_path / "B", b"other"), "--json")
    assert result.exit_code == 1
    assert [json.loads(result.stdout)[side]["entry"]["target"] for side in "ab"] == ["new", "other"]


def test_backup_and_restore_follow_renames(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    data = make(tmp_path / "A")
    run("verify", data)
    _, digest = run("backup", data, "state").stdout.splitlines()
    assert state(Path("state"), 9) == SWAPPED
    for path in data.glob("*1.log"):  # The backup's log then starts at the checkpoint.
        path.unlink()
    assert digest in run("backup", "--with-log", data, "log").stdout
    assert "2 keys" in run("verify", "log").stdout
    assert state(Path("log"), 9) == SWAPPED
    member = ("--cluster", "A=127.0.0.1:1", "--cluster-name", "second", "--id", "A")
    run("restore", "log", *member, "--data", "earlier", "--until-seq", 7)
    assert state(Path("earlier"), 7) == RENAMED
