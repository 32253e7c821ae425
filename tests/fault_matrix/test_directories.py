"""Disk faults found at startup: unexpected, foreign, missing and very large files in the data directory."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

from kvnode.log.directory import read_mark
from kvnode.log.files import REAL
from kvnode.log.identity import decode_identity
from kvnode.log.record import SegmentHeader, decode_header, encode, encode_header
from kvnode.log.segment import segment_name
from tests.fault_matrix.traffic import under_traffic
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import Cluster, eventually
from tests.support.cluster.restoring import NAME
from tests.support.cluster.restoring import restore as restore_member
from tests.support.faults import corruption
from tests.support.faults.cluster import EXIT_REFUSED, SHORT_TIMEOUTS
from tests.support.faults.fixtures import MakeFaulty
from tests.support.forms import size
from tests.torture import checks

MIB = 1024 * 1024
NOBODY = 65534

# D15, D16


def first(directory: Path) -> Path:
    return corruption.segments(directory)[0]


def middle(directory: Path) -> Path:
    return corruption.segments(directory)[1]


def last(directory: Path) -> Path:
    return corruption.segments(directory)[-1]


def remove_unused_segment(directory: Path) -> None:
    """A kill may leave a new segment that holds nothing durable. Losing that one would be no fault."""
    if last(directory).name == segment_name(read_mark(REAL, directory).seq + 1):
        last(directory).unlink()


def replace(path: Path, make: Callable[[Path], object]) -> None:
    """Move a file away and call `make` to create something else at its path."""
    path.rename(path.with_name("elsewhere"))
    make(path)


def set_newer_format(path: Path) -> None:
    header, size = decode_header(path.read_bytes())
    later = SegmentHeader(
        header.cluster_id, header.node_id, header.first_seq, header.prev_checksum, header.prev_term, version=2
    )
    path.write_bytes(encode_header(later) + path.read_bytes()[size:])


def set_other_owner(path: Path) -> None:
    header, size = decode_header(path.read_bytes())
    other = SegmentHeader(header.cluster_id, "Z", header.first_seq, header.prev_checksum, header.prev_term)
    path.write_bytes(encode_header(other) + path.read_bytes()[size:])


REPAIRS, REJOINS, STARTS = "healed: the log is whole again", "set aside: no vote until a leader", "log read"


class Case(NamedTuple):
    """A change to a stopped node's directory, and what the next start logs or the `refusal` with which it exits."""

    name: str
    alter: Callable[[Path], object]
    logs: str = ""
    refusal: str = ""


CASES = [
    Case("the first segment is missing", lambda at: first(at).unlink(), REPAIRS),
    Case("one in the middle is missing", lambda at: middle(at).unlink(), REPAIRS),
    Case("the last one is missing", lambda at: last(at).unlink(), REJOINS),
    Case("one has another name", lambda at: middle(at).rename(at / segment_name(10**9)), REJOINS),
    Case("one is empty", lambda at: middle(at).write_bytes(b""), REPAIRS),
    Case("the last one is empty", lambda at: last(at).write_bytes(b""), REJOINS),
    Case("one is another node's", lambda at: set_other_owner(middle(at)), REPAIRS),
    Case("a temporary segment", lambda at: (at / (segment_name(10**9) + ".tmp")).write_bytes(b"junk"), STARTS),
    Case("a temporary hard state", lambda at: (at / "ballot.tmp").write_bytes(b"junk"), STARTS),
    Case(
        "a link",
        lambda at: replace(middle(at), lambda path: path.symlink_to("elsewhere")),
        refusal="is a symbolic link",
    ),
    Case("a directory", lambda at: replace(middle(at), Path.mkdir), refusal="is not a file"),
    Case("a pipe", lambda at: replace(middle(at), os.mkfifo), refusal="is not a file"),
    Case("without read permission", lambda at: middle(at).chmod(0), refusal="Permission denied"),
    Case("of another format", lambda at: set_newer_format(middle(at)), refusal="format version 2"),
]
if os.geteuid() == 0:
    CASES.append(
        Case("owned by another user", lambda at: os.chown(middle(at), NOBODY, NOBODY), refusal="Permission denied")
    )
WITHOUT_PRIVILEGE = ["setpriv", "--bounding-set=-dac_override,-dac_read_search", "--"]
"""Drops the capabilities that let root read any file."""


def test_d15_d16_missing_foreign_and_unexpected_files(make_cluster: MakeFaulty) -> None:
    """The node repairs or ignores each problem, or exits with code 2 and a one-line explanation."""
    cluster = make_cluster("d15", segment_bytes=8192, **SHORT_TIMEOUTS)
    with under_traffic(cluster, "d15") as traffic:
        traffic.wait_for(1000)
        id = cluster.followers()[0]
        if os.geteuid() == 0:
            cluster.prefixes[id] = WITHOUT_PRIVILEGE
        for case in CASES:
            traffic.wait_for(20)
            cluster.kill(id)
            remove_unused_segment(cluster.data(id))
            with copied(cluster, id) as restore:
                case.alter(cluster.data(id))
                if case.refusal:
                    code, output = cluster.refused_start(id)
                    assert (code, len(output.splitlines())) == (EXIT_REFUSED, 1), f"{case.name}: {output}"
                    assert case.refusal in output, case.name
                    restore()
            log_offset = len(cluster.log_text(id))
            cluster.start(id)
            cluster.wait_until_all_vote()
            assert (case.logs or STARTS) in cluster.log_text(id)[log_offset:], case.name


@contextmanager
def copied(cluster: Cluster, id: str) -> Iterator[Callable[[], None]]:
    """Copy the node's directory, and yield a function that restores it."""
    directory, copy = cluster.data(id), cluster.directory / f"{id}.copy"
    shutil.copytree(directory, copy)

    def restore() -> None:
        shutil.rmtree(directory)
        shutil.copytree(copy, directory)

    try:
        yield restore
    finally:
        shutil.rmtree(copy)


# D20


def test_d20_two_of_three_wiped(make_cluster: MakeFaulty) -> None:
    """The remaining node cannot know that its log is complete, so there is no leader and no request is served.

    As the manual advises, `kvnode restore` then creates a new cluster from its directory.
    """
    cluster = make_cluster("d20", request_timeout_ms=500, **SHORT_TIMEOUTS)
    with under_traffic(cluster, "d20") as traffic:
        traffic.wait_for(300)
    left, *wiped = cluster.ids
    entries = checks.read_logs(cluster)
    cluster.kill(*cluster.ids)
    for id in wiped:
        cluster.wipe(id)
    cluster.start()
    for id in cluster.ids:
        assert cluster.ask(id, "GET", "d20.healed.A.1") == cluster.ask(id, "SET", "key", "value") == "CLUSTERDOWN"
        assert not cluster.info(id)["leader"]
    assert cluster.info(left)["may_vote"]
    assert not any(cluster.info(id)["may_vote"] for id in wiped)
    cluster.kill(*cluster.ids)
    new = make_cluster("d20.new", is_started=False, cluster_name=NAME, **SHORT_TIMEOUTS)
    for id in "AB":
        restore_member(new, id, cluster.data(left))
    started(new).wait_until_equal()
    checks.check_values(new, entries, has_fuzzers=False)


# D22


@pytest.mark.alone  # The node copies up to 10 GB to discarded/, which would stall the fsyncs of other clusters.
def test_d22_huge_sparse_segment(make_cluster: MakeFaulty) -> None:
    """The segment ends in zeros, with or without garbage after them. Startup reads it all in bounded memory."""
    cluster = make_cluster("d22.sparse", **SHORT_TIMEOUTS)
    with under_traffic(cluster, "d22.sparse") as traffic:
        for junk in (b"junk", b""):
            traffic.wait_for(100)
            id = cluster.followers()[0]
            cluster.kill(id)
            path = last(cluster.data(id))
            os.truncate(path, path.stat().st_size + size(128, 512, long=10 * 1024) * MIB)
            with path.open("ab") as file:
                file.write(junk)
            log_offset = len(cluster.log_text(id))
            traffic.fleet.pause()  # A node reads its log at a low priority, so the traffic would starve it.
            cluster.launch(id)
            eventually(lambda: cluster.maybe_info(id), "it serves", size(60, 1200))  # noqa: B023
            traffic.fleet.resume()
            logged = cluster.log_text(id)[log_offset:]
            truncated = re.findall(r"Truncated (\d+) bytes", logged)  # The kill can also tear the last record.
            assert any(int(count) > 64 * MIB for count in truncated) == bool(junk)
            assert cluster.peak_bytes(id) < PEAK_BYTES_MAX


PEAK_BYTES_MAX = 128 * MIB
SEGMENTS = size(2_000, 10_000, long=100_000)
BYTES_PER_SEGMENT = 2048


@pytest.mark.alone  # The node syncs each segment at a low priority, and would wait for a busy CPU after each one.
def test_d22_very_many_segments(make_cluster: MakeFaulty) -> None:
    """A single node's startup time and memory grow with the number of segments, but its open files do not."""
    cluster = make_cluster("d22.segments", "A", **SHORT_TIMEOUTS)
    client = cluster.client("A")
    client.set("key", "value")
    before = cluster.descriptors("A"), cluster.peak_bytes("A")
    cluster.kill("A")
    make_segments(cluster.data("A"), SEGMENTS)
    cluster.launch("A")
    eventually(lambda: cluster.maybe_info("A"), "it serves", size(60, 600))
    cluster.wait_for_leader()
    assert client.dbsize() == 1 + SEGMENTS
    assert cluster.descriptors("A") <= before[0] + 3
    assert cluster.peak_bytes("A") < before[1] + 16 * MIB + SEGMENTS * BYTES_PER_SEGMENT
    assert client.set("key", "another")


def make_segments(directory: Path, count: int) -> None:
    """Append `count` segments with one entry each."""
    identity = decode_identity((directory / "identity").read_bytes())
    *_, end = corruption.record_locations(directory)
    record = end.record
    for number in range(count):
        seq = record.last_seq + 1
        header = SegmentHeader(identity.cluster_id, identity.node_id, seq, record.checksum, record.term)
        entry = ["SET", b"key%d" % number, b"value"]
        record = encode(record.checksum, seq, record.term, record.time_ms, seq - 1, [entry])
        (directory / segment_name(seq)).write_bytes(encode_header(header) + record.raw)
