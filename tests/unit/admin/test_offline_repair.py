"""Tests `kvnode repair` on small logs, with peers that do or do not have the missing entries."""

from __future__ import annotations

import os
import shutil
import socket
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from itertools import combinations
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from kvnode.admin.fetching import fetcher
from kvnode.admin.verify import examine
from kvnode.cli import main
from kvnode.log.checkpoint import checkpoint_path
from kvnode.log.files import REAL
from kvnode.log.record import Record, encode
from kvnode.log.retention import restore_points
from kvnode.node.checkpoint_builder.fold import make_checkpoint
from tests.support.cli.damaged_logs import (
    CLUSTER,
    add,
    corrupt_a_header,
    corrupt_a_record,
    corrupt_two_ranges,
    flip,
    lose_the_first_segment,
    lower_mark,
    open_one,
    records,
    segment,
    truncate_by,
)
from tests.support.cli.small_logs import tree
from tests.support.runtime.fake_member import FakeMember

pytestmark = pytest.mark.system

START = "`kvnode start` would start this node.\n"


def repair(data: Path, *members: object) -> Result:
    options = [text for member in members for text in ("--from", str(member))]
    return CliRunner().invoke(main, ["repair", str(data), *options])


def member(**faults: object) -> FakeMember:
    return FakeMember(CLUSTER, records(), **faults)  # type: ignore[arg-type]


def logs(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.glob("*.log")}


REPAIRED = {
    corrupt_a_record: """\
{data}: node A, 1 range to repair
  {data}/00000000000000000019.log at offset 261: entries 23 to 24: checksum mismatch.
repaired 1 of 1 range: 2 entries from {member}, 97 bytes
""",
    corrupt_two_ranges: """\
{data}: node A, 2 ranges to repair
  {data}/00000000000000000019.log at offset 261: entries 23 to 24: checksum mismatch.
  {data}/00000000000000000073.log at offset 0: entries 55 to 72: the previous segment is missing.
repaired 2 of 2 ranges: 20 entries from {member}, 970 bytes
""",
    lose_the_first_segment: """\
{data}: node A, 1 range to repair
  {data}/00000000000000000019.log at offset 0: entries 1 to 18: the previous segment is missing.
repaired 1 of 1 range: 18 entries from {member}, 869 bytes
""",
    corrupt_a_header: """\
{data}: node A, 1 range to repair
  {data}/00000000000000000037.log at offset 0: no entries (before seq 37): the segment header is corrupt: \
checksum mismatch.
repaired 1 of 1 range
""",
}


@pytest.mark.parametrize(("damage", "text"), list(REPAIRED.items()), ids=lambda item: getattr(item, "__name__", ""))
def test_repair_restores_the_segments_byte_for_byte(
    damage: Callable[[Path], None], text: str, good: Path, data: Path
) -> None:
    damage(data)
    with member() as peer:
        result = repair(data, peer.address)
    assert result.stdout == text.format(data=data, member=peer.address) + START
    assert (result.exit_code, result.stderr) == (0, "")
    assert logs(data) == logs(good)
    assert peer.hellos == [["kvnode peer", 1, CLUSTER, "A", "", "records"]]


def test_repair_does_not_change_an_intact_log(good: Path, data: Path) -> None:
    with member() as peer:
        result = repair(data, peer.address)
    assert result.stdout == f"{data}: node A, nothing to fetch\n{START}"
    assert result.exit_code == 0
    assert peer.asked == []
    before, after = tree(good), tree(data)
    assert {path.replace(str(data), ""): digest for path, digest in after.items() if "lock" not in path} == {
        path.replace(str(good), ""): digest for path, digest in before.items() if "lock" not in path
    }


# Corruption that a start does not need repaired


def verifies_as_intact(data: Path) -> bool:
    return all(check["status"] == "OK" for check in examine(data)["checks"])


def files_of(directory: Path) -> dict[str, bytes]:
    return logs(directory) | {path.name: path.read_bytes() for path in directory.glob("checkpoints/*")}


@pytest.fixture
def intact(data: Path, tmp_path: Path) -> Path:
    """Give `data` checkpoints at 18, 36 and 72, compact it up to the first, and return a copy."""
    for seq in (18, 36, 72):
        make_checkpoint(REAL, data, seq)
    segment(data, 1).unlink()
    return shutil.copytree(data, tmp_path / "intact")


def flip_checkpoint(data: Path, seq: int) -> None:
    flip(checkpoint_path(data, seq), 150)


OLD_DAMAGE: dict[str, Callable[[Path], None]] = {
    "record": corrupt_a_record,
    "header": corrupt_a_header,
    "oldest header": lambda data: flip(segment(data, 19), 20),
    "segment": lambda data: segment(data, 37).unlink(),
    "last segment": lambda data: segment(data, 55).unlink(),
    "end of a segment": lambda data: truncate_by(segment(data, 55), 5),
    "stray bytes": lambda data: add(segment(data, 37), b"stray"),
    "record after the checkpoint": lambda data: flip(segment(data, 73), 200),
    "oldest checkpoint": lambda data: flip_checkpoint(data, 18),
    "older checkpoint": lambda data: flip_checkpoint(data, 36),
    "newest checkpoint": lambda data: flip_checkpoint(data, 72),
    "copy of the ballot": lambda data: flip(data / "ballot", 20),
}


@pytest.mark.parametrize("name", OLD_DAMAGE)
def test_repair_restores_history_and_checkpoints_byte_for_byte(name: str, data: Path, intact: Path) -> None:
    OLD_DAMAGE[name](data)
    with member(directory=intact) as peer:
        result = repair(data, peer.address)
    assert (result.exit_code, result.stderr) == (0, ""), result.output
    assert "nothing to fetch" not in result.stdout
    assert files_of(data) == files_of(intact)
    assert verifies_as_intact(data)


@pytest.mark.parametrize("has_data", [True, False])
def test_repair_succeeds_only_if_no_corruption_remains(has_data: bool, data: Path, intact: Path) -> None:
    for names in combinations(OLD_DAMAGE, 2):
        shutil.rmtree(data)
        shutil.copytree(intact, data)
        with suppress(FileNotFoundError):  # The first may have deleted the file.
            for name in names:
                OLD_DAMAGE[name](data)
        with member(directory=intact) if has_data else member(damaged=range(81)) as peer:
            result = repair(data, peer.address)
        assert result.exit_code == (0 if verifies_as_intact(data) else 1), (names, result.output)
        if result.exit_code == 0:
            assert files_of(data).keys() >= files_of(intact).keys() - {segment(data, 55).name}, names
        else:
            assert result.stderr, names
            assert not has_data or {*names} == {"oldest header", "oldest checkpoint"}, (names, result.output)


def test_repair_says_what_it_did_before_the_checkpoint(data: Path, intact: Path) -> None:
    corrupt_a_record(data)
    flip_checkpoint(data, 18)
    flip_checkpoint(data, 36)
    with member(directory=intact) as peer:
        result = repair(data, peer.address)
    assert result.stdout == (
        f"{data}: node A, 1 range to repair before the checkpoint\n"
        f"  {segment(data, 19)} at offset 261: entries 23 to 24: checksum mismatch.\n"
        f"repaired 1 of 1 range: 2 entries from {peer.address}, 97 bytes\n"
        f"repaired {checkpoint_path(data, 18)} from {peer.address}\n"
        f"repaired {checkpoint_path(data, 36)} from this node's log\n{START}"
    )


def test_history_that_no_member_has_fails_the_repair_and_is_kept(data: Path, intact: Path) -> None:
    corrupt_a_record(data)
    flip_checkpoint(data, 18)
    expected = files_of(data)
    flip(segment(data, 55), 300)
    with member(damaged=[23]) as peer:
        result = repair(data, peer.address)
    assert result.exit_code == 1
    assert "repaired 1 of 2 ranges" in result.stdout
    assert f"entries 23 to 24: {peer.address}: its copy is also corrupt." in result.stderr
    assert f"the checkpoint at seq 18: {peer.address}: it does not have this checkpoint." in result.stderr
    assert "No current data is lost" in result.stderr
    assert files_of(data) == expected


def test_repaired_segments_start_after_each_checkpoint(data: Path) -> None:
    """Otherwise the checkpoint would no longer be a restore point."""
    for seq in (24, 72):
        make_checkpoint(REAL, data, seq)
    segment(data, 19).unlink()
    with member() as peer:
        assert repair(data, peer.address).exit_code == 0
    assert [point.seq for point in restore_points(REAL, data, 72)] == [0, 24, 72]


def test_the_checkpoint_of_a_diverged_member_is_rejected(data: Path, intact: Path, tmp_path: Path) -> None:
    log = open_one(tmp_path / "diverged")
    log.save_hard_state(2, "B")
    log.append([encode(0, 1, 1, 77, 0, [["SET", b"other", b"1"]] * 18)])
    log.close()
    make_checkpoint(REAL, tmp_path / "diverged", 18)
    flip_checkpoint(data, 18)
    before = files_of(data)
    with member(directory=tmp_path / "diverged") as wrong, member(directory=intact) as right:
        result = repair(data, wrong.address)
        assert (result.exit_code, files_of(data)) == (1, before)
        assert "its checkpoint does not match this node's log" in result.stderr
        assert repair(data, wrong.address, right.address).exit_code == 0
    assert files_of(data) == files_of(intact)


def test_no_checkpoint_is_built_from_entries_that_may_be_uncommitted(data: Path, intact: Path) -> None:
    truncate_by(segment(data, 73), sum(record.size for record in records()[36:]))
    lower_mark(data, 72)
    checkpoint_path(data, 72).write_bytes(b"not a checkpoint")
    with member() as peer:
        assert repair(data, peer.address).exit_code == 1
    assert checkpoint_path(data, 72).read_bytes() == b"not a checkpoint"


# Corruption that only `kvnode start` can repair

UNTIL = "as a non-voter until it has caught up with a leader, because it lost"


def test_a_lost_tail_is_reported_but_not_repaired(data: Path) -> None:
    truncate_by(segment(data, 73), 5)
    before = tree(data)
    with member() as peer:
        result = repair(data, peer.address)
    assert (
        result.stdout
        == f"""\
{data}: node A, nothing to fetch
FAILURE  mark       durable up to seq 80, but the log is readable only up to seq 78
FAILURE  records    78 entries in 39 records can be read; 1 error
          readable  1-78
          damaged   79-80  00000000000000000073.log at offset 358: truncated record (expected 97 bytes)
FAILURE  tail       durable entries at the end of the log cannot be read
          00000000000000000073.log at offset 358: truncated record (expected 97 bytes)

`kvnode start` would start this node {UNTIL} the end of its log.
"""
    )
    assert result.exit_code == 1
    assert {path: digest for path, digest in tree(data).items() if "lock" not in path} == {
        path: digest for path, digest in before.items() if "lock" not in path
    }


def test_gaps_are_repaired_even_if_metadata_is_corrupt(good: Path, data: Path) -> None:
    corrupt_two_ranges(data)
    for offset in (20, 4096 + 20):
        flip(data / "ballot", offset)
    flip(data / "identity", 20)
    with member() as peer:
        result = repair(data, peer.address)
    assert "repaired 2 of 2 ranges" in result.stdout
    assert result.stdout.endswith(
        f"\n`kvnode start` would start this node {UNTIL} its identity file and its ballot file.\n"
    )
    assert result.exit_code == 1
    assert logs(data) == logs(good)


# Members that lack entries


def test_repair_combines_records_from_two_corrupt_members(good: Path, data: Path) -> None:
    corrupt_two_ranges(data)
    with member(damaged=[23, 61]) as first, member(damaged=[57, 65]) as second:
        result = repair(data, first.address, second.address)
    fetched = f"6 entries from {second.address}, 14 entries from {first.address}"
    assert f"repaired 2 of 2 ranges: {fetched}, 970 bytes\n" in result.stdout
    assert (result.exit_code, result.stderr) == (0, "")
    assert logs(data) == logs(good)


def test_repair_reports_unavailable_ranges_and_keeps_repaired_ones(good: Path, data: Path) -> None:
    corrupt_two_ranges(data)
    with member(damaged=[60]) as first, FakeMember(CLUSTER, records(29)) as second:
        result = repair(data, first.address, second.address)
    assert result.stderr == (
        f"kvnode: no member could supply entries 55 to 72: {first.address}: its copy is also corrupt; "
        f"{second.address}: its log ends before these entries. Retry with other members, or start the node, "
        "which asks all members and reports an error if none has the entries.\n"
    )
    assert f"repaired 1 of 2 ranges: 2 entries from {first.address}, " in result.stdout
    assert "missing   55-72  00000000000000000073.log: the previous segment is missing\n" in result.stdout
    assert result.exit_code == 1
    assert logs(data).keys() == logs(good).keys() - {segment(data, 55).name}
    with member() as peer:
        assert repair(data, peer.address).exit_code == 0
    assert logs(data) == logs(good)


def diverged_records(count: int) -> list[Record]:
    """Return the usual records up to seq 54, followed by `count` that were never committed."""
    made = records(27)
    for _ in range(count):
        last = made[-1]
        made.append(encode(last.checksum, last.last_seq + 1, 1, 77, last.last_seq, [["SET", b"other", b"1"]]))
    return made


@pytest.mark.parametrize("count", [4, 18, 30])
def test_records_from_a_diverged_member_are_rejected(count: int, good: Path, data: Path) -> None:
    segment(data, 55).unlink()
    with FakeMember(CLUSTER, diverged_records(count)) as wrong, member() as right:
        result = repair(data, wrong.address, right.address)
        assert f"repaired 1 of 1 range: 18 entries from {right.address}, " in result.stdout
        assert result.exit_code == 0
        assert logs(data) == logs(good)
        segment(data, 55).unlink()
        result = repair(data, wrong.address)
    assert result.exit_code == 1
    assert "no member could supply entries 55 to 72" in result.stderr
    assert not segment(data, 55).exists()
    assert list(data.glob("*.tmp")) == []


# Lost connections


def test_repair_reconnects_and_resumes_after_a_lost_connection(good: Path, data: Path) -> None:
    segment(data, 55).unlink()
    with member(hangs_up_after=2) as peer:
        result = repair(data, peer.address)
    assert result.exit_code == 0
    assert logs(data) == logs(good)
    assert peer.asked == [54, 56, 58, 60, 62, 64, 66, 68, 70]
    assert len(peer.hellos) == 5


def test_a_second_run_completes_a_repair_that_lost_its_source(
    good: Path, data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fetcher, "PATIENCE_S", 0)
    corrupt_two_ranges(data)
    with member(hangs_up_after=3) as peer:
        result = repair(data, peer.address)
    assert f"no member could supply entries 55 to 72: {peer.address} closed the connection" in result.stderr
    assert "repaired 1 of 2 ranges" in result.stdout
    assert result.exit_code == 1
    with member() as peer:
        assert repair(data, peer.address).exit_code == 0
    assert logs(data) == logs(good)


# Refusals


def refusal(result: Result) -> str:
    assert (result.exit_code, result.stdout, result.stderr.count("\n")) == (2, "", 1)
    return result.stderr.removeprefix("kvnode: ").rstrip("\n")


def closed_port() -> int:
    with closing(socket.create_server(("127.0.0.1", 0))) as listener:
        port: int = listener.getsockname()[1]
        return port


def test_repair_refuses_the_directory_of_a_running_node(data: Path) -> None:
    log = open_one(data)
    with member() as peer:
        text = refusal(repair(data, peer.address))
    log.close()
    assert text == (
        f"{data} is in use by process {os.getpid()}: node A is running. A node repairs its log automatically; "
        "to repair it manually, stop the node first."
    )
    assert peer.hellos == []


def test_a_refused_connection_is_reported(data: Path) -> None:
    port = closed_port()
    assert refusal(repair(data, f"127.0.0.1:{port}")) == f"cannot connect to 127.0.0.1:{port}: connection refused"


def test_an_unreachable_member_is_skipped(good: Path, data: Path) -> None:
    corrupt_a_record(data)
    port = closed_port()
    with member() as peer:
        result = repair(data, f"127.0.0.1:{port}", peer.address)
    assert result.stderr == f"kvnode: cannot connect to 127.0.0.1:{port}: connection refused\n"
    assert result.exit_code == 0
    assert logs(data) == logs(good)


def test_repair_reports_a_handshake_refused_by_another_cluster(data: Path) -> None:
    with FakeMember("0" * 32, records()) as peer:
        assert (
            refusal(repair(data, peer.address))
            == f"the member at {peer.address} refused the handshake: another cluster"
        )


class ClientPort:
    """A fake client port that rejects a peer handshake and answers INFO."""

    def __init__(self, peer_port: int) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        info = b"# Server\r\nnode:B\r\npeer_port:%d\r\n" % peer_port
        self._info = b"$%d\r\n%s\r\n" % (len(info), info)
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> ClientPort:
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._thread.join(10)
        self._listener.close()

    def _run(self) -> None:
        for _ in range(2):
            link, _ = self._listener.accept()
            with link:
                if b"HELLO" not in link.recv(1000):
                    link.sendall(b"-ERR Protocol error\r\n")
                    continue
                link.sendall(b"%0\r\n+OK\r\n")
                assert b"INFO" in link.recv(1000)
                link.sendall(self._info)


def test_repair_finds_the_peer_port_through_the_client_port(good: Path, data: Path) -> None:
    corrupt_a_record(data)
    with member() as peer, ClientPort(peer.address.port) as clients:
        result = repair(data, clients.address)
    text = f"kvnode: {clients.address} is a client port; using the peer port {peer.address} instead\n"
    assert result.stderr == text
    assert result.exit_code == 0
    assert logs(data) == logs(good)


def test_invalid_addresses_and_directories_are_refused(data: Path, tmp_path: Path) -> None:
    assert refusal(repair(data, "3000")).startswith("--node: '3000' is not a valid address: the port has no host")
    assert refusal(repair(tmp_path / "none", "h:1")) == f"cannot read {tmp_path / 'none'}: no such file or directory."
    for path in (data / "identity", *data.glob("*.log")):
        path.write_bytes(b"\0" * 100)
    text = (
        f"{data}: the identity file cannot be read (invalid record header), and the segments do not identify one node."
    )
    assert refusal(repair(data, "h:1")) == text
    os.mkfifo(data / "reserve")
    assert "reserve is not a file" in refusal(repair(data, "h:1"))
    assert CliRunner().invoke(main, ["repair", str(data)]).exit_code == 2


@pytest.mark.root
def test_repair_warns_if_the_directory_belongs_to_another_user(data: Path) -> None:
    segment(data, 19).unlink()
    os.chown(data, 65534, -1)
    with member() as peer:
        result = repair(data, peer.address)
    assert result.exit_code == 0
    assert f"run: chown -R 65534 {data}" in result.stderr
