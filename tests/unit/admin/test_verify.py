"""Tests the exact output of `kvnode verify` for intact, corrupt and live logs, and for paths that are not logs."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from kvnode.admin.verify import examine
from kvnode.cli import main
from kvnode.log.damage import FAILURE
from kvnode.log.errors import DamageError, LogError
from kvnode.log.identity import cluster_id
from kvnode.log.record import encode
from kvnode.log.recovery import Recovered, open_log
from kvnode.log.repair.damaged import DamagedLog
from kvnode.log.repair.survey import Outcome
from kvnode.log.wal import WriteAheadLog
from tests.support.cli.damaged_logs import (
    CLUSTER,
    MEMBERS,
    OPTIONS,
    add,
    corrupt_a_header,
    corrupt_a_record,
    corrupt_two_ranges,
    flip,
    lose_the_first_segment,
    lower_mark,
    make,
    open_one,
    records,
    segment,
    truncate_by,
)
from tests.support.cli.small_logs import tree
from tests.support.cli.terminal import run_on_terminal
from tests.support.cluster.harness import program

INTACT = f"""\
OK       identity   node A of A, B, C, cluster {CLUSTER}
OK       vote       this node is a voter
OK       ballot     term 2, voted for B; both copies are intact
OK       mark       durable up to seq 80; the log covers it
OK       lock       not locked
OK       files      no unexpected files
OK       segments   5 files, 4,207 bytes; names, headers and owners are valid
OK       records    80 entries in 40 records can be read
OK       chain      the checksum chain is intact
OK       tail       the log ends with a complete record, at seq 80 of term 1
OK       discarded  empty

`kvnode start` would start this node.
"""


def verify(*arguments: object) -> Result:
    return CliRunner().invoke(main, ["verify", *map(str, arguments)])


def problems_in(result: Result) -> str:
    """Return the output without the checks that are OK."""
    return "".join(line for line in result.stdout.splitlines(keepends=True) if not line.startswith("OK "))


def test_an_intact_log_passes_every_check(data: Path) -> None:
    before = tree(data)
    result = verify(data)
    assert result.stdout == INTACT
    assert (result.exit_code, result.stderr) == (0, "")
    assert tree(data) == before


def test_an_empty_log(tmp_path: Path) -> None:
    open_one(tmp_path / "A").close()
    assert problems_in(verify(tmp_path / "A")) == (
        "WARNING  vote       non-voter until the cluster is bootstrapped or it has caught up with a leader\n"
        "\n`kvnode start` would start this node.\n"
    )


# Kinds of corruption


def insert_bytes(data: Path) -> None:
    add(segment(data, 19), b"\1" * 7)


def replace_with_a_diverged_record(data: Path) -> None:
    """Replace a record with a different one that has a valid checksum."""
    path = segment(data, 19)
    before, old = records()[10:12]
    other = encode(before.checksum, old.first_seq, old.term, old.time_ms + 1, old.commit_seq, old.entries)
    path.write_bytes(path.read_bytes().replace(old.raw, other.raw))


def take_a_segment_of_another_cluster(data: Path) -> None:
    other = make(data.parent / "other", ("A", "B", "Z"))
    shutil.copy(segment(other, 37), segment(data, 37))
    shutil.rmtree(other)


def truncate_the_last_record(data: Path) -> None:
    truncate_by(segment(data, 73), 5)


def lose_the_last_segment(data: Path) -> None:
    segment(data, 73).unlink()


def lose_all_segments(data: Path) -> None:
    for path in data.glob("*.log"):
        path.unlink()


def tear_the_tail(data: Path) -> None:
    lower_mark(data, 76)
    truncate_by(segment(data, 73), 5)


def leave_garbage(data: Path) -> None:
    add(segment(data, 73), b"garbage")


def tear_before_a_segment(data: Path) -> None:
    lower_mark(data, 70)
    truncate_by(segment(data, 55), 5)


def corrupt_the_mark(data: Path) -> None:
    flip(data / "mark", 20)


def lose_the_mark(data: Path) -> None:
    (data / "mark").unlink()


def corrupt_a_hard_state(data: Path) -> None:
    flip(data / "ballot", 20)


def corrupt_both_hard_states(data: Path) -> None:
    flip(data / "ballot", 20)
    flip(data / "ballot", 4096 + 20)


def corrupt_hard_state_and_record(data: Path) -> None:
    corrupt_both_hard_states(data)
    corrupt_a_record(data)


def corrupt_the_identity(data: Path) -> None:
    flip(data / "identity", 20)


def lose_identity_and_mark(data: Path) -> None:
    (data / "identity").unlink()
    (data / "mark").unlink()


def add_unexpected_files(data: Path) -> None:
    (data / "notes.txt").write_text("hello")
    (data / "mark.tmp").write_bytes(b"")
    (data / ".hidden").write_text("")
    (data / "ballot").chmod(0o640)


def turn_into_zeros(data: Path) -> None:
    for path in data.iterdir():
        if path.is_file() and path.name != "lock":
            path.write_bytes(b"\0" * path.stat().st_size)


def give_to_another_node(data: Path) -> None:
    other = make(data.parent / "other", node="B")
    shutil.copy(other / "identity", data / "identity")
    shutil.rmtree(other)


NO_VOTE = ", so this node's last vote is unknown"
UNTIL = "as a non-voter until it has caught up with a leader, because it lost"

BAD = {
    corrupt_a_record: """\
FAILURE  records    78 entries in 39 records can be read; 1 error
          readable  1-22, 25-80
          damaged   23-24  00000000000000000019.log at offset 261: checksum mismatch

`kvnode start` would enter repair mode, fetch entries 23-24 from the other members, then start this node.
""",
    corrupt_two_ranges: """\
FAILURE  segments   4 files, 3,267 bytes; 1 error
          00000000000000000073.log: the previous segment is missing
FAILURE  records    60 entries in 30 records can be read; 2 errors
          readable  1-22, 25-54, 73-80
          damaged   23-24  00000000000000000019.log at offset 261: checksum mismatch
          missing   55-72  00000000000000000073.log: the previous segment is missing

`kvnode start` would enter repair mode, fetch entries 23-24, 55-72 from the other members, then start this node.
""",
    lose_the_first_segment: """\
FAILURE  segments   4 files, 3,275 bytes; 1 error
          00000000000000000019.log: the previous segment is missing
FAILURE  records    62 entries in 31 records can be read; 1 error
          readable  19-80
          missing   1-18  00000000000000000019.log: the previous segment is missing

`kvnode start` would enter repair mode, fetch entries 1-18 from the other members, then start this node.
""",
    corrupt_a_header: """\
FAILURE  segments   5 files, 4,207 bytes; 1 error
          00000000000000000037.log: the segment header is corrupt: checksum mismatch

`kvnode start` would enter repair mode, rewrite the corrupt parts of the log (no entries are missing), then \
start this node.
""",
    insert_bytes: """\
FAILURE  records    80 entries in 40 records can be read; 1 error
          readable  1-36, 37-80
          damaged   no entry  00000000000000000019.log at offset 940: invalid record header

`kvnode start` would enter repair mode, rewrite the corrupt parts of the log (no entries are missing), then \
start this node.
""",
    replace_with_a_diverged_record: """\
FAILURE  records    74 entries in 37 records can be read; 1 error
          readable  1-18, 25-80
          damaged   19-24  00000000000000000019.log: the records at this offset do not chain to the records after them
FAILURE  chain      1 error in the checksum chain
          00000000000000000019.log: the records at this offset do not chain to the records after them

`kvnode start` would enter repair mode, fetch entries 19-24 from the other members, then start this node.
""",
    take_a_segment_of_another_cluster: f"""\
FAILURE  segments   5 files, 4,207 bytes; 1 error
          00000000000000000037.log: the segment belongs to another cluster (id {cluster_id(("A", "B", "Z"))})
FAILURE  records    62 entries in 31 records can be read; 1 error
          readable  1-36, 55-80
          damaged   37-54  00000000000000000037.log: the segment belongs to another cluster \
(id {cluster_id(("A", "B", "Z"))})

`kvnode start` would enter repair mode, fetch entries 37-54 from the other members, then start this node.
""",
    truncate_the_last_record: f"""\
FAILURE  mark       durable up to seq 80, but the log is readable only up to seq 78
FAILURE  records    78 entries in 39 records can be read; 1 error
          readable  1-78
          damaged   79-80  00000000000000000073.log at offset 358: truncated record (expected 97 bytes)
FAILURE  tail       durable entries at the end of the log cannot be read
          00000000000000000073.log at offset 358: truncated record (expected 97 bytes)

`kvnode start` would start this node {UNTIL} the end of its log.
""",
    lose_the_last_segment: f"""\
FAILURE  mark       durable up to seq 80, but the log is readable only up to seq 72
FAILURE  records    72 entries in 36 records can be read; 1 error
          readable  1-72
          missing   73-80  00000000000000000055.log at offset 940: the log ends here, but it was durable up to seq 80
FAILURE  tail       durable entries at the end of the log cannot be read
          00000000000000000055.log at offset 940: the log ends here, but it was durable up to seq 80

`kvnode start` would start this node {UNTIL} the end of its log.
""",
    lose_all_segments: f"""\
FAILURE  mark       durable up to seq 80, but the log is readable only up to seq 0
FAILURE  segments   0 files, 0 bytes; 1 error
          all segments of the log are missing
FAILURE  records    0 entries in 0 records can be read; 1 error
          missing   1-  all segments of the log are missing
FAILURE  tail       durable entries at the end of the log cannot be read
          all segments of the log are missing

`kvnode start` would start this node {UNTIL} the end of its log.
""",
    tear_the_tail: """\
WARNING  tail       a torn write of 92 bytes, not marked as durable
          00000000000000000073.log at offset 358: the log ends with an incomplete record

`kvnode start` would truncate a torn tail of 92 bytes, keep a copy in discarded/, and start this node.
""",
    leave_garbage: """\
WARNING  tail       a torn write of 7 bytes, not marked as durable
          00000000000000000073.log at offset 455: the log ends with garbage

`kvnode start` would truncate a torn tail of 7 bytes, keep a copy in discarded/, and start this node.
""",
    tear_before_a_segment: """\
FAILURE  records    78 entries in 39 records can be read; 1 error
          readable  1-70, 73-80
          damaged   71-72  00000000000000000055.log at offset 843: truncated record (expected 97 bytes)

`kvnode start` would enter repair mode, fetch entries 71-72 from the other members, then start this node.
""",
    corrupt_the_mark: f"""\
FAILURE  mark       cannot be read: checksum mismatch, so the last durable seq is unknown

`kvnode start` would start this node {UNTIL} its mark file.
""",
    lose_the_mark: f"""\
FAILURE  mark       cannot be read: the file is missing, so the last durable seq is unknown

`kvnode start` would start this node {UNTIL} its mark file.
""",
    corrupt_a_hard_state: """\
WARNING  ballot     one of the two copies of the hard state is corrupt

`kvnode start` would start this node.
""",
    corrupt_both_hard_states: f"""\
FAILURE  ballot     both copies of the hard state are corrupt (checksum mismatch){NO_VOTE}

`kvnode start` would start this node {UNTIL} its ballot file.
""",
    corrupt_hard_state_and_record: f"""\
FAILURE  ballot     both copies of the hard state are corrupt (checksum mismatch){NO_VOTE}
FAILURE  records    78 entries in 39 records can be read; 1 error
          readable  1-22, 25-80
          damaged   23-24  00000000000000000019.log at offset 261: checksum mismatch

`kvnode start` would enter repair mode, fetch entries 23-24 from the other members, then start this node {UNTIL} \
its ballot file.
""",
    corrupt_the_identity: f"""\
FAILURE  identity   cannot be read: checksum mismatch; its segments belong to node A
WARNING  vote       unknown without the identity file

`kvnode start` would start this node {UNTIL} its identity file.
""",
    lose_identity_and_mark: f"""\
FAILURE  identity   cannot be read: the file is missing; its segments belong to node A
WARNING  vote       unknown without the identity file
FAILURE  mark       cannot be read: the file is missing, so the last durable seq is unknown

`kvnode start` would start this node {UNTIL} its identity file and its mark file.
""",
    add_unexpected_files: """\
WARNING  files      unexpected file 'notes.txt'; ballot has mode 0640, so other users can access it; mark.tmp is \
left over and will be removed at startup

`kvnode start` would start this node.
""",
    turn_into_zeros: f"""\
FAILURE  identity   cannot be read: invalid record header
WARNING  vote       unknown without the identity file
FAILURE  ballot     both copies of the hard state are corrupt (invalid record header){NO_VOTE}
FAILURE  mark       cannot be read: invalid record header, so the last durable seq is unknown
WARNING  files      only zero bytes found in 00000000000000000001.log, 00000000000000000019.log, \
00000000000000000037.log, 00000000000000000055.log, 00000000000000000073.log, ballot, identity, mark
FAILURE  segments   5 files, 0 bytes; 1 error
          00000000000000000001.log: the segment header is corrupt: truncated record header
FAILURE  records    0 entries in 0 records can be read; 1 error
          damaged   1-  00000000000000000001.log: the segment header is corrupt: truncated record header
FAILURE  tail       durable entries at the end of the log cannot be read
          00000000000000000001.log: the segment header is corrupt: truncated record header

`kvnode start` would refuse this directory: its identity file cannot be read, and no segment identifies the node.
""",
    give_to_another_node: """\
FAILURE  mark       durable up to seq 80, but the log is readable only up to seq 0
FAILURE  segments   5 files, 4,207 bytes; 1 error
          00000000000000000001.log: the segment belongs to node A
FAILURE  records    0 entries in 0 records can be read; 1 error
          damaged   1-80  00000000000000000001.log: the segment belongs to node A
FAILURE  tail       durable entries at the end of the log cannot be read
          00000000000000000001.log: the segment belongs to node A

`kvnode start` would refuse this directory: it belongs to node B, but its log belongs to another node or cluster (A).
""",
}


@pytest.mark.parametrize(("damage", "text"), list(BAD.items()), ids=lambda item: getattr(item, "__name__", ""))
def test_each_kind_of_corruption_is_reported(damage: Callable[[Path], None], text: str, data: Path) -> None:
    damage(data)
    before = tree(data)
    result = verify(data)
    assert problems_in(result) == text
    assert (result.exit_code, result.stderr) == (1 if FAILURE in text else 0, "")
    assert tree(data) == before


def test_a_node_that_truncated_a_diverged_log_is_reported_as_a_non_voter(data: Path) -> None:
    log = open_one(data)
    log.truncate_diverged(78, "The records were not those of the others.")
    log.close()
    kept = sum(path.stat().st_size for path in (data / "discarded").iterdir())
    result = verify(data)
    assert problems_in(result) == (
        "WARNING  vote       non-voter until it has caught up with a leader: "
        "The records were not those of the others.\n"
        "\n`kvnode start` would start this node.\n"
    )
    assert (
        f"OK       discarded  1 file, {kept} bytes removed from the log; the node does not use them\n" in result.stdout
    )
    assert result.exit_code == 0


def test_a_single_node_cannot_be_repaired_from_peers(tmp_path: Path) -> None:
    alone = make(tmp_path / "A", ("A",))
    flip(alone / "ballot", 20)
    flip(alone / "ballot", 4096 + 20)
    last = (
        "`kvnode start` would recreate the ballot file, which is safe in a single-node cluster, and start this node.\n"
    )
    assert verify(alone).stdout.endswith(last)
    flip(segment(alone, 19), 300)
    last = "would refuse this directory: there is no other member to repair it from. See `kvnode restore`.\n"
    assert verify(alone).stdout.endswith(f"`kvnode start` {last}")


def test_an_interrupted_initialization_is_not_a_failure(data: Path) -> None:
    for path in data.iterdir():
        if path.is_file():
            path.unlink()
    (data / "mark.tmp").write_bytes(b"")
    result = verify(data)
    last = "`kvnode start` would initialize this directory again, because nothing was ever written to it.\n"
    assert problems_in(result).endswith("\n\n" + last)
    assert FAILURE not in result.stdout
    assert result.exit_code == 0


def test_all_corrupt_ranges_are_listed_and_the_summary_names_ten(tmp_path: Path) -> None:
    log = open_one(tmp_path / "A")
    log.save_hard_state(1, None)
    for record in records(400):
        log.append([record])
    log.close()
    for number, path in enumerate(sorted((tmp_path / "A").glob("*.log"))):
        if number:
            flip(path, 300)
    gaps = len(sorted((tmp_path / "A").glob("*.log"))) - 1
    text = verify(tmp_path / "A").stdout
    assert text.count("checksum mismatch") == gaps
    assert f", and {gaps - 10} more from the other members" in text


@pytest.mark.system
def test_verify_accepts_a_path_that_is_not_utf8(data: Path) -> None:
    place = data.with_name(os.fsdecode(b"\xff"))
    data.rename(place)
    done = subprocess.run([*program("kvnode"), "verify", place], capture_output=True, check=False)
    assert (done.returncode, done.stdout.decode()) == (0, INTACT)
    segment(place, 1).write_bytes(b"")
    done = subprocess.run([*program("kvnode"), "verify", place], capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (1, b"")
    done = subprocess.run([*program("kvnode"), "verify", place / "mark"], capture_output=True, check=False)
    assert (done.returncode, done.stderr.count(b"\n")) == (2, 1)


def test_the_json_report_has_all_the_facts_of_the_text(data: Path) -> None:
    corrupt_a_record(data)
    result = verify("--json", data)
    found = json.loads(result.stdout)
    assert result.exit_code == 1
    checks = {check.pop("check"): check for check in found.pop("checks")}
    assert list(checks) == [line[9:19].strip() for line in INTACT.splitlines()[:11]]
    place = {"path": str(segment(data, 19)), "offset": 261, "reason": "checksum mismatch"}
    readable = {"status": "readable", "path": None, "offset": None, "reason": ""}
    assert checks["records"] == {
        "status": "FAILURE",
        "summary": "78 entries in 39 records can be read; 1 error",
        "findings": [],
        "ranges": [
            {**readable, "first_seq": 1, "last_seq": 22},
            {**readable, "first_seq": 25, "last_seq": 80},
            {"status": "damaged", "first_seq": 23, "last_seq": 24, **place},
        ],
    }
    assert found == {
        "directory": str(data),
        "status": "FAILURE",
        "node": "A",
        "cluster_id": CLUSTER,
        "members": ["A", "B", "C"],
        "membership": None,
        "may_vote": True,
        "set_aside": "",
        "process_id": None,
        "term": 2,
        "vote": "B",
        "mark_seq": 80,
        "last_seq": 80,
        "last_term": 1,
        "last_checksum": f"{records()[-1].checksum:08x}",
        "commit_seq": 78,
        "start": {
            "outcome": "heals",
            "text": "`kvnode start` would enter repair mode, fetch entries 23-24 from the other members, then "
            "start this node.",
        },
    }


# Predicting the outcome of a start


def outcome_of_start(data: Path) -> str:
    """Recover the log, which modifies it, and return the outcome. A log with gaps is only opened for repair."""
    try:
        opened = open_log(data, cluster_id=CLUSTER, node_id="A", members=MEMBERS, options=OPTIONS)
    except DamageError as error:
        if not error.gaps:
            return Outcome.REFUSES
        DamagedLog.open(data, cluster_id=CLUSTER, node_id="A", members=MEMBERS, options=OPTIONS).close()
        return Outcome.HEALS
    except LogError:
        return Outcome.REFUSES
    opened.log.close()
    return _outcome_of(opened)


def _outcome_of(opened: Recovered) -> str:
    if opened.identity.set_aside:
        return Outcome.REJOINS
    return Outcome.STARTS if opened.cut is None else Outcome.CUTS


@pytest.mark.parametrize("damage", list(BAD), ids=lambda damage: damage.__name__)
def test_verify_predicts_the_outcome_of_a_start(damage: Callable[[Path], None], data: Path) -> None:
    damage(data)
    predicted = examine(data)["start"]["outcome"]
    assert outcome_of_start(data) == predicted


def test_verify_predicts_the_start_after_a_corrupt_byte(good: Path, tmp_path: Path) -> None:
    """This test flips a sample of the bytes in every file. The tests in tests/crash flip all of them."""
    data = tmp_path / "A"
    names = [path.name for path in good.iterdir() if path.is_file() and path.name != "lock"]
    outcomes = set()
    for name in names:
        size = (good / name).stat().st_size
        for offset in range(0, size, 97) if name.endswith(".log") else [*range(0, min(size, 80), 7), size - 1]:
            shutil.copytree(good, data)
            flip(data / name, offset)
            predicted = examine(data)["start"]["outcome"]
            assert outcome_of_start(data) == predicted, f"{name} at {offset}"
            outcomes.add(predicted)
            shutil.rmtree(data)
    assert outcomes == {Outcome.STARTS, Outcome.HEALS, Outcome.REJOINS}


def test_verify_predicts_the_start_after_a_truncation(good: Path, tmp_path: Path) -> None:
    data = tmp_path / "A"
    outcomes = set()
    for marked in (72, 78, 80):
        for count in (97, *range(1, 455, 31)):
            shutil.copytree(good, data)
            lower_mark(data, marked)
            truncate_by(segment(data, 73), count)
            predicted = examine(data)["start"]["outcome"]
            assert outcome_of_start(data) == predicted, f"{count} bytes less, mark at {marked}"
            outcomes.add(predicted)
            shutil.rmtree(data)
    assert outcomes == {Outcome.STARTS, Outcome.CUTS, Outcome.REJOINS}


@pytest.mark.root
def test_files_of_another_user_get_a_warning(data: Path) -> None:
    os.chown(data / "mark", 4711, 4711)
    os.chown(segment(data, 1), 4711, 4711)
    assert problems_in(verify(data)).startswith(
        "WARNING  files      a user other than the directory's owner owns 00000000000000000001.log, mark\n"
    )


# Directories in use


def churn(log: WriteAheadLog) -> None:
    """Change the term, append across several segments and truncate, as fast as possible.

    The amount of work is fixed. If the log grew until a reader was done, each of its passes would prolong the next.
    """
    for _ in range(40):
        term, first_seq = log.hard_state.term + 1, log.last_seq
        log.save_hard_state(term, None)
        for _ in range(30):
            entries = [["SET", b"key", b"v" * 90]]
            log.append([encode(log.last_checksum, log.last_seq + 1, term, 1, log.last_seq, entries)])
        log.truncate(first_seq + 10)


@pytest.mark.system
@pytest.mark.parametrize("is_visible", [True, False], ids=["lock visible", "lock hidden"])
def test_concurrent_writes_are_never_reported_as_corruption(
    is_visible: bool, data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not is_visible:
        monkeypatch.setattr("kvnode.portability.LOCKS", data / "none")
    with closing(open_one(data)) as log, ThreadPoolExecutor(1) as pool:
        writer = pool.submit(churn, log)
        while not writer.done():
            report = examine(data)
            assert report["status"] != FAILURE, report["checks"]
            assert report["process_id"] == (os.getpid() if is_visible else None)
        writer.result()


def test_the_lock_holder_and_a_write_in_progress_are_reported_as_ok(data: Path) -> None:
    log = open_one(data)
    add(segment(data, 73), records(1, records()[-1])[0].raw[:50])
    result = verify(data)
    log.close()
    assert f"OK       lock       locked by process {os.getpid()}\n" in result.stdout
    assert "OK       tail       a record is being written, 50 bytes so far\n" in result.stdout
    assert result.stdout.endswith("\nThe node is running. The next `kvnode start` would start this node.\n")
    assert result.exit_code == 0
    assert "a torn write of 50 bytes" in verify(data).stdout


def test_corruption_is_found_in_a_directory_in_use(data: Path) -> None:
    log = open_one(data)
    corrupt_a_record(data)
    result = verify(data)
    log.close()
    assert "damaged   23-24  00000000000000000019.log at offset 261: checksum mismatch\n" in result.stdout
    assert result.exit_code == 1


# Paths that are not data directories


def refusal(path: Path) -> str:
    result = verify(path)
    assert (result.exit_code, result.stdout, result.stderr.count("\n")) == (2, "", 1)
    return result.stderr.removeprefix("kvnode: ").rstrip("\n")


def test_files_other_than_backups_are_refused(data: Path, tmp_path: Path) -> None:
    file = tmp_path / "file"
    for content in (b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n", b"\x8f\x1c" * 5000, b"\0" * 5000, b""):
        file.write_bytes(content)
        assert refusal(file).startswith(f"{file} is not a kvnode log: ")
    assert refusal(tmp_path / "none") == f"cannot read {tmp_path / 'none'}: no such file or directory."
    one = segment(data, 19)
    text = f"{one} is a log segment, not a data directory; use {data} instead."
    assert refusal(one) == f"{text} `kvnode inspect-log` reads a single segment."
    flip(one, 20)
    assert refusal(one).startswith(text)


def test_directories_without_a_log_are_refused(data: Path, tmp_path: Path) -> None:
    place = tmp_path / "place"
    place.mkdir()
    text = f"{place} is not a kvnode data directory: "
    assert refusal(place) == f"{text}it is empty."
    (place / "appendonly.aof.1.incr.aof").write_bytes(b"*1")
    assert refusal(place) == f"{text}it contains no log segments."
    assert str(data) in refusal(tmp_path)
    text = f"{data / 'discarded'} only holds records that were removed from a log"
    assert refusal(data / "discarded").startswith(text)


def test_fifos_and_symbolic_links_are_refused(data: Path) -> None:
    path = segment(data, 19)
    path.rename(data / "elsewhere")
    path.symlink_to(data / "elsewhere")
    assert refusal(data) == (
        f"{path} is a symbolic link, which is not allowed in a data directory. "
        "Replace it with the file that it points to."
    )
    path.unlink()
    os.mkfifo(path)
    assert refusal(data) == f"{path} is not a file. Nothing was changed. Move it out of the data directory."


# On a terminal


@pytest.mark.system
def test_the_status_is_colored_on_a_terminal(data: Path) -> None:
    corrupt_a_record(data)
    leave_garbage(data)
    code, text = run_on_terminal([*program("kvnode"), "verify", str(data)])
    assert code == 1
    assert "\x1b[32mOK      \x1b[0m identity" in text
    assert "\x1b[33mWARNING \x1b[0m tail" in text
    assert "\x1b[31mFAILURE \x1b[0m records" in text
