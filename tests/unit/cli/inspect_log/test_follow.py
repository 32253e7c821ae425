"""Runs `kvnode inspect-log --follow` as a subprocess while a writer appends, starts new segments and truncates."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvnode.log.record import encode
from tests.support.cli.small_logs import FIRST, SHOWN, append, inspect, make, make_long, open_or_make
from tests.support.cli.terminal import Terminal

pytestmark = pytest.mark.system

# A test run that was started in the background ignores SIGINT, and its child processes would inherit that.
PROGRAM = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler); from kvnode.cli import main; main()"
COMMAND = [sys.executable, "-c", PROGRAM, "inspect-log", "--follow"]
SECONDS_MAX = 20


@contextmanager
def following(*arguments: object) -> Iterator[subprocess.Popen[str]]:
    process = subprocess.Popen(
        [*COMMAND, *map(str, arguments)], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


def lines(process: subprocess.Popen[str], count: int) -> list[str]:
    """Read the next `count` lines. This has no timeout of its own."""
    assert process.stdout is not None
    return [process.stdout.readline().rstrip("\n") for _ in range(count)]


def interrupt(process: subprocess.Popen[str]) -> tuple[int, str, str]:
    process.send_signal(signal.SIGINT)
    stdout, stderr = process.communicate(timeout=SECONDS_MAX)
    return process.returncode, stdout, stderr


def seqs(shown: Sequence[str]) -> list[str]:
    return [line.split()[0] for line in shown]


def test_follow_continues_across_new_segments_and_truncations(tmp_path: Path) -> None:
    log = open_or_make(tmp_path / "A")
    append(log, ["NOOP"])
    with following(tmp_path / "A") as process:
        assert lines(process, 3)[-1] == f"       1    1  {SHOWN}  NOOP"
        append(log, ["SET", b"a", b"1"], ["DEL", b"a"])
        assert lines(process, 2) == [f"       2    1  {SHOWN}  SET      a 1", f"       3    1  {SHOWN}  DEL      a"]
        for number in range(12):
            append(log, ["SET", b"key %d" % number, b"v" * 1000])
        assert seqs(lines(process, 12)) == [str(seq) for seq in range(4, 16)]
        assert len(list((tmp_path / "A").glob("*.log"))) == 4
        log.truncate(5)
        notice = "# the log was truncated: the entries shown above after seq 5 were removed"
        assert lines(process, 1) == [notice]
        append(log, ["SET", b"a", b"2"], term=2)
        assert lines(process, 1) == [f"       6    2  {SHOWN}  SET      a 2"]
        log.truncate(3)
        append(log, ["SET", b"a", b"3"], ["SET", b"a", b"4"], ["SET", b"a", b"5"], ["SET", b"a", b"6"], term=3)
        assert lines(process, 5) == [
            "# the log was truncated: the entries shown above after seq 3 were removed",
            *(f"       {seq}    3  {SHOWN}  SET      a {seq - 1}" for seq in range(4, 8)),
        ]
        assert interrupt(process) == (0, "", "")
    log.close()


def test_follow_applies_filters_to_json_output(tmp_path: Path) -> None:
    log = open_or_make(tmp_path / "A")
    append(log, ["SET", b"a", b"1"], ["SET", b"b", b"1"])
    with following(tmp_path / "A", "--json", "--key", "a", "--verb", "set", "--term", "1-2") as process:
        assert [json.loads(line)["seq"] for line in lines(process, 1)] == [1]
        append(log, ["SET", b"b", b"2"], ["DEL", b"a"], ["SET", b"a", b"2"])
        assert [json.loads(line)["seq"] for line in lines(process, 1)] == [5]
        log.truncate(2)
        assert [json.loads(line) for line in lines(process, 1)] == [{"replaced_after_seq": 2}]
        append(log, ["SET", b"a", b"3"], term=2)
        assert [json.loads(line)["seq"] for line in lines(process, 1)] == [3]
        assert interrupt(process) == (0, "", "")
    log.close()


def test_follow_shows_only_durable_entries(tmp_path: Path) -> None:
    log = open_or_make(tmp_path / "A")
    append(log, ["SET", b"a", b"1"])
    path = tmp_path / "A" / FIRST
    raw = encode(log.last_checksum, 2, 1, 0, 1, [["SET", b"a", b"not yet"]]).raw
    good = path.read_bytes()
    with following(tmp_path / "A", "--last", 1) as process:
        assert seqs(lines(process, 3)[2:]) == ["1"]
        path.write_bytes(good + raw)  # The mark does not cover this record, and the next append overwrites it.
        append(log, ["SET", b"a", b"2"])
        assert lines(process, 1) == [f"       2    1  {SHOWN}  SET      a 2"]
        assert interrupt(process) == (0, "", "")
    log.close()


def test_records_can_be_followed_too(tmp_path: Path) -> None:
    log = open_or_make(tmp_path / "A")
    append(log, ["NOOP"])
    with following(tmp_path / "A", "--records") as process:
        assert lines(process, 3)[2].split()[3] == "1"
        append(log, ["SET", b"a", b"1"])
        assert lines(process, 1)[0].split()[3] == "2"
        assert interrupt(process) == (0, "", "")
    log.close()


def test_follow_exits_at_the_last_requested_seq(tmp_path: Path) -> None:
    log = open_or_make(tmp_path / "A")
    append(log, ["NOOP"])
    with following(tmp_path / "A", "--to", 3) as process:
        assert seqs(lines(process, 3)[2:]) == ["1"]
        append(log, ["NOOP"], ["NOOP"], ["NOOP"])
        stdout, stderr = process.communicate(timeout=SECONDS_MAX)
        assert (seqs(stdout.splitlines()[:2]), stderr, process.returncode) == (["2", "3"], "", 0)
        assert stdout.splitlines()[2].startswith("# 3 of 3 entries in 2 records")
    log.close()


def test_follow_exits_silently_on_a_closed_pipe(tmp_path: Path) -> None:
    log = open_or_make(tmp_path / "A")
    append(log, ["NOOP"])
    with following(tmp_path / "A") as process:
        lines(process, 3)
        assert process.stdout is not None
        process.stdout.close()
        append(log, ["NOOP"])
        assert process.wait(SECONDS_MAX) == 0
        assert process.stderr is not None
        assert process.stderr.read() == ""
    log.close()


def test_follow_reports_corruption_and_continues(tmp_path: Path) -> None:
    make_long(tmp_path / "A")
    data = bytearray((tmp_path / "A" / FIRST).read_bytes())
    data[2000] ^= 1
    (tmp_path / "A" / FIRST).write_bytes(data)
    with following(tmp_path / "A") as process:
        shown = lines(process, 14)[2:]
        assert shown[1].startswith("# corrupt: ")
        assert seqs(shown[:1] + shown[2:]) == ["1", *(str(seq) for seq in range(3, 13))]
        code, stdout, stderr = interrupt(process)
        assert (code, stdout) == (1, "")
        assert "has 1 corrupt range" in stderr


def test_ctrl_c_prints_a_newline_on_a_terminal(tmp_path: Path) -> None:
    make(tmp_path / "A")
    terminal = Terminal()
    process = subprocess.Popen([*COMMAND, str(tmp_path / "A")], stdout=terminal.file, stderr=terminal.file)
    shown = ""
    while "UPD b 2" not in shown:
        shown += terminal.wait_for_text()
    process.send_signal(signal.SIGINT)
    assert process.wait(SECONDS_MAX) == 0
    assert terminal.text() == "\n"
    terminal.close()


def test_follow_needs_a_mark_file(tmp_path: Path) -> None:
    make(tmp_path / "A")
    (tmp_path / "A" / "mark").unlink()
    for path in (tmp_path / "A" / FIRST, tmp_path / "A"):
        result = inspect(path, "--follow")
        assert (result.exit_code, result.stdout) == (2, "")
        assert "there is no mark file to show which entries are durable" in result.stderr
