"""Tests point-in-time recovery: finding an entry in a backup or data directory, and restoring the state before it."""

import json
import re
from pathlib import Path

import pytest

from kvnode.log.checkpoint import checkpoint_path
from kvnode.log.files import REAL
from kvnode.log.record import encode
from kvnode.log.segment import segment_name
from kvnode.node.checkpoint_builder.fold import make_checkpoint
from tests.support.cli.running import NEW, done, refused, run
from tests.support.cli.small_logs import flip, open_or_make

SOURCES = pytest.mark.parametrize("source", ["A", "full"])
STEADY = (10, 20, 30, 40, 50, 60)


@pytest.fixture(autouse=True)
def _work_in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def make(seconds=STEADY, checkpoints=(), deleted=()):
    """Write directory A, with one segment of two entries for each time, and its backups `full` and `plain`."""
    log = open_or_make(Path("A"), segment_bytes=200)
    for second in seconds:
        seq = log.last_seq + 1
        batch = [["SET", b"key%d" % number, b"v" * 200] for number in (seq, seq + 1)]
        log.append([encode(log.last_checksum, seq, 1, second * 1000, seq - 1, batch)])
    log.close()
    for seq in checkpoints:
        make_checkpoint(REAL, Path("A"), seq)
    for seq in deleted:
        Path("A", segment_name(seq)).unlink()
    done("backup", "A", "full", "--with-log")
    done("backup", "A", "plain")


def seqs(output):
    return [json.loads(line)["seq"] for line in output.splitlines()]


@SOURCES
def test_restore_prints_the_parsed_time_and_the_first_entry_left_out(source):
    make(checkpoints=[4, 8])
    result = run("restore", source, *NEW, "--until-time", "1970-01-01 1:00:30 CET")
    assert (result.exit_code, result.stderr) == (0, "")
    assert "read as 1970-01-01T00:00:30.000Z" in result.stdout
    assert re.search(r"First entry left out:\n.*\n +7 .* SET +key7 ", result.stdout)
    assert "--until-seq 6 --id ID" in result.stdout


@SOURCES
@pytest.mark.parametrize(("time", "seq"), [("@50", 5), ("@20", 4)])
def test_the_earlier_of_seq_and_time_applies(source, time, seq):
    make()
    output = done("restore", source, *NEW, "--until-seq", "5", "--until-time", time)
    assert f"{seq} keys from" in output
    assert f" key{seq + 1} " in output


@pytest.mark.parametrize("source", ["A", "full", "plain"])
@pytest.mark.parametrize("limit", ["--until-time=@3600", "--until-seq=12"])
def test_restore_warns_if_nothing_is_left_out(source, limit):
    make((10, 20, 300, 40, 50, 60))
    result = run("restore", source, *NEW, limit)
    assert result.exit_code == 0
    assert re.search("warning: nothing was left out.* seq 12, written at 1970-01-01T00:01:00", result.stderr)


@SOURCES
@pytest.mark.parametrize(("time", "candidates"), [("@55", ["4", "10"]), ("@100", ["4", "12"])])
def test_a_time_that_is_crossed_more_than_once_is_refused(source, time, candidates):
    make((10, 20, 300, 40, 50, 60), checkpoints=[8])
    result = run("restore", source, *NEW, "--until-time", time)
    assert result.exit_code == 2
    assert re.findall(r"--until-seq (\d+)", result.stderr) == candidates
    assert not Path("data").exists()
    assert "4 keys from" in done("restore", source, *NEW, "--until-time", "@30")


@SOURCES
def test_the_oldest_of_many_checkpoints_is_used(source):
    make(checkpoints=[4, 6, 8, 10], deleted=[1, 3])
    assert "starts with seq 4 at 1970-01-01T00:00:20" in refused("restore", source, *NEW, "--until-time", "@15")
    assert "4 keys from" in done("restore", source, *NEW, "--until-time", "@25")


def test_unusable_checkpoints_are_skipped():
    make(checkpoints=[2, 4, 6, 8, 10], deleted=[1, 3])
    flip(checkpoint_path(Path("A"), 4), 200)
    assert "with the log from seq 7;" in done("backup", "A", "full", "--with-log")


def test_a_gap_before_the_requested_time_is_reported():
    make(deleted=[5])
    result = run("restore", "A", *NEW, "--until-time", "@50")
    assert "followed by a gap" in result.stdout
    assert "ends at seq 4," in result.stderr


@SOURCES
def test_time_filters_do_not_assume_increasing_timestamps(source):
    make((10, 20, 300, 15, 30, 60))
    assert seqs(done("inspect-log", source, "--json", "--from-time", "@20", "--to-time", "@30")) == [3, 4, 9, 10]
    assert "is not a time" in run("inspect-log", source, "--to-time", "2026-12-25_10-06").stderr


@pytest.mark.parametrize(
    "view",
    [
        "",
        "--last 3",
        "--from 6 --to 9",
        "--verb set --term 1",
        "--state-at 4",
        "--state-at 7",
        "--key key2",
        "--key key7",
    ],
)
def test_inspect_log_shows_a_backup_like_its_directory(view):
    make(checkpoints=[4, 8], deleted=[1, 3])
    options = ["--json", *view.split()]
    assert done("inspect-log", "full", *options) == done("inspect-log", "A", *options) != ""


def test_records_segments_and_diff_of_a_backup():
    make()
    assert len(done("inspect-log", "full", "--records", "--json").splitlines()) == 6
    assert json.loads(done("inspect-log", "full", "--segments", "--json"))["entries"] == 12
    for pair in (("A", "full"), ("full", "A"), ("plain", "A"), ("full", "plain")):
        assert "equal up to seq 12 " in done("inspect-log", "--diff", *pair)
    assert "needs a data directory" in refused("inspect-log", "full", "--follow")
    assert "is a backup" in refused("backup", "full", "another")


def test_inspect_a_backup_without_a_log():
    make()
    assert done("inspect-log", "plain", "--state-at", "12") == done("inspect-log", "A", "--state-at", "12")
    assert "without a log (--state-at 12 " in done("inspect-log", "plain")
    assert "seq 12: key3 vvv" in done("inspect-log", "plain", "--key", "key3")
    assert "earliest state is at seq 12" in refused("inspect-log", "plain", "--state-at", "11")
    assert "ends at seq 12" in refused("inspect-log", "plain", "--state-at", "13")


def test_inspect_log_reads_past_corruption_in_a_backup():
    make()
    flip(Path("full"), Path("full").read_bytes().index(b"key5"))
    result = run("inspect-log", "full", "--json")
    assert (result.exit_code, seqs(result.stdout)) == (1, [1, 2, 3, 4, 7, 8, 9, 10, 11, 12])


def test_inspect_log_reports_every_truncation_of_a_backup():
    make([10])
    data = Path("full").read_bytes()
    for size in range(len(data)):
        Path("full").write_bytes(data[:size])
        result = run("inspect-log", "full")
        assert result.exit_code in (1, 2)
        assert result.stderr.startswith("kvnode: ")
