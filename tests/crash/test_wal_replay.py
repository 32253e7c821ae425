"""Kills a real process with SIGKILL while it appends to and truncates a write-ahead log (WAL).

The process prints the last seq and checksum each time that an operation is durable. Replaying the WAL must recover the
log at least up to the last seq that it printed, with the same checksum.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from kvnode.log.identity import cluster_id
from kvnode.log.recovery import open_log
from tests.support.cluster.harness import node_environment
from tests.support.log.memory_logs import MEMBERS

CHILD = """
import sys
from kvnode.log.identity import cluster_id
from kvnode.log.record import encode
from kvnode.log.recovery import open_log
from kvnode.log.wal import LogOptions

members = ("A", "B", "C")
seen = open_log(
    sys.argv[1], cluster_id=cluster_id(members), node_id="A", members=members, options=LogOptions(segment_bytes=20_000)
)
log = seen.log
term = seen.hard_state.term + 1
log.save_hard_state(term, "A")
turn = 0
while True:
    batch, last, checksum = [], log.last_seq, log.last_checksum
    for _ in range(1 + turn % 3):
        record = encode(checksum, last + 1, term, 1, last, [["SET", b"%d" % (last + 1), b"x" * (turn % 90)]])
        last, checksum = record.last_seq, record.checksum
        batch.append(record)
    log.append(batch)
    print(log.last_seq, log.last_checksum, flush=True)
    turn += 1
    if turn % 40 == 0:
        print(log.last_seq - 5, 0, flush=True)
        log.truncate(log.last_seq - 5)
        print(log.last_seq, log.last_checksum, flush=True)
"""


@pytest.mark.parametrize("lines", [1, 37, 40, 120, 121])
def test_replay_recovers_every_durable_record_after_sigkill(tmp_path: Path, lines: int) -> None:
    data = tmp_path / "A"
    for _ in range(2):
        with subprocess.Popen(
            [sys.executable, "-c", CHILD, str(data)],
            stdout=subprocess.PIPE,
            cwd=tmp_path,
            env=node_environment(),
            text=True,
        ) as child:
            assert child.stdout is not None
            reported = [child.stdout.readline() for _ in range(lines)]
            child.kill()
            reported += child.stdout.readlines()
            # The kill may have left the last line incomplete or empty.
            reported = [line for line in reported if line.endswith("\n")]
            assert child.wait() == -9
        checksums = {}
        recovered = open_log(
            data,
            cluster_id=cluster_id(MEMBERS),
            node_id="A",
            members=MEMBERS,
            on_record=lambda record, into=checksums: into.update({record.last_seq: record.checksum}),
        )
        seq, checksum = map(int, reported[-1].split())
        assert recovered.last_seq >= seq
        # A checksum of 0 means that the process was about to truncate the log after `seq`.
        assert checksum in (0, checksums[seq])
        recovered.log.close()
