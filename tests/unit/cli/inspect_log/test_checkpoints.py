"""Tests the CLI output for a data directory whose log starts at a checkpoint."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from kvnode.cli import main
from kvnode.log.checkpoint import checkpoint_path
from kvnode.log.files import REAL
from kvnode.node.checkpoint_builder.fold import make_checkpoint
from tests.support.cli.damaged_logs import flip, make, segment


@pytest.fixture(scope="module")
def compacted(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a directory with checkpoints at seq 36 and 54, whose log starts at seq 19."""
    data = make(tmp_path_factory.mktemp("compacted") / "A")
    for seq in (36, 54):
        make_checkpoint(REAL, data, seq)
    segment(data, 1).unlink()
    return data


@pytest.fixture
def data(compacted: Path, tmp_path: Path) -> Path:
    return Path(shutil.copytree(compacted, tmp_path / "A"))


def run(*arguments: object) -> Result:
    return CliRunner().invoke(main, list(map(str, arguments)))


def checkpoint_lines(result: Result) -> list[str]:
    """Return the `checkpoint` and `history` lines, and the last line."""
    lines = result.stdout.splitlines()
    return [" ".join(line.split()) for line in lines if "checkpoint" in line[:20] or "history" in line[:20]] + lines[
        -1:
    ]


STARTS = "`kvnode start` would start this node."


def test_verify_reports_intact_checkpoints_and_the_retained_log(data: Path) -> None:
    result = run("verify", data)
    assert result.exit_code == 0
    assert checkpoint_lines(result) == [
        "OK checkpoint 2 files; the checkpoint at seq 54 has 27 keys",
        "OK history retained entries 19 to 54, before the checkpoint, can be read",
        STARTS,
    ]
    ranges = next(check for check in json.loads(run("verify", "--json", data).stdout)["checks"] if check["ranges"])
    assert [(place["first_seq"], place["last_seq"]) for place in ranges["ranges"]] == [(55, 80)]


def test_corruption_before_the_newest_checkpoint_is_only_a_warning(data: Path) -> None:
    flip(segment(data, 37), 300)
    flip(checkpoint_path(data, 36), 300)
    result = run("verify", data)
    assert result.exit_code == 0
    checkpoint, history, start = checkpoint_lines(result)
    assert checkpoint.startswith("WARNING checkpoint 00000000000000000036.checkpoint is corrupt: checksum mismatch")
    assert history.startswith("WARNING history the log before seq 55 cannot be read")
    assert start == STARTS


def test_verify_fails_without_a_readable_checkpoint(data: Path) -> None:
    for seq in (36, 54):
        flip(checkpoint_path(data, seq), 300)
    result = run("verify", data)
    assert result.exit_code == 1
    assert "fetch entries 1-18 from the other members" in result.stdout


def test_the_state_at_a_seq(data: Path) -> None:
    lines = run("inspect-log", data, "--state-at", 39).stdout.splitlines()
    assert lines[-1] == "# 20 keys at seq 39"
    assert lines[-2] == f'"key 0039" {"v" * 40}'
    found = [json.loads(line) for line in run("inspect-log", data, "--state-at", 36, "--json").stdout.splitlines()]
    assert [each["key"] for each in found] == [f"key {seq:04}" for seq in range(1, 37, 2)]
    assert run("inspect-log", data, "--state-at", 80, "--key", "key 0039").stdout.splitlines()[1:] == [
        "# 1 key at seq 80"
    ]


@pytest.mark.parametrize("seq", [54, 55, 80])
def test_the_state_of_one_key_needs_an_intact_checkpoint(data: Path, seq: int) -> None:
    arguments = "inspect-log", data, "--state-at", seq, "--json"
    expected = run(*arguments).stdout.splitlines()[0]
    for corrupted in (54, 36):
        assert run(*arguments, "--key", "key 0001").stdout.splitlines() == [expected]
        path = checkpoint_path(data, corrupted)
        flip(path, path.stat().st_size - 1)
    result = run(*arguments, "--key", "key 0001")
    assert (result.exit_code, result.stdout) == (2, "")


@pytest.mark.parametrize(("seq", "reason"), [(35, "the log begins with seq 19"), (81, "the log ends at seq 80")])
@pytest.mark.parametrize("only", [(), ("--key", "key 0005")], ids=["all", "one key"])
def test_a_state_outside_the_retained_log_is_refused(data: Path, seq: int, reason: str, only: tuple[str, ...]) -> None:
    result = run("inspect-log", data, "--state-at", seq, *only)
    assert (result.exit_code, result.stdout) == (2, "")
    assert f"Cannot rebuild the state at seq {seq} from" in result.stderr
    assert reason in result.stderr


def test_the_history_of_a_key_begins_with_the_checkpoint(data: Path) -> None:
    lines = run("inspect-log", data, "--key", "key 0005").stdout.splitlines()
    assert lines[2:] == [
        f'# checkpoint at seq 36: "key 0005" {"v" * 40}',
        "# 0 of 62 entries in 31 records, 3,007 bytes",
    ]
    assert "the key does not exist" in run("inspect-log", data, "--key", "nobody").stdout
    (line,) = run("inspect-log", data, "--key", "key 0005", "--json").stdout.splitlines()
    assert json.loads(line) == {"checkpoint_seq": 36, "key": "key 0005", "value": "v" * 40}


def test_logs_with_different_first_seqs_are_compared(data: Path, tmp_path: Path) -> None:
    other = make(tmp_path / "B", node="B")
    assert "equal up to seq 80" in run("inspect-log", "--diff", data, other).stdout
