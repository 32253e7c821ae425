"""Tests for downloading a backup when a member stops responding, at each possible request."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import pytest

from kvnode.admin.fetching.errors import FetchError, Refused, Unreachable
from kvnode.admin.fetching.fetcher import LogFetcher
from kvnode.admin.history.backup_file import BackupWriter, read_backup
from kvnode.admin.history.download import fetch_backup
from kvnode.config.members import Address
from kvnode.log.checkpoint import checkpoint_path, read_part, write_checkpoint
from kvnode.log.identity import cluster_id
from kvnode.log.mark import RecordEnd
from kvnode.log.record import Record, encode
from kvnode.node.disk_ops import BEHIND, DIFFERS, ENDS
from kvnode.node.protocol.checkpoints import CheckpointPiece
from kvnode.node.protocol.repair import Fetched
from kvnode.node.repair.transfer import piece_of
from tests.support.cli.virtual_tools import SkippingClock
from tests.support.log.memory_disk import MemoryDisk
from tests.support.log.memory_logs import DIRECTORY, MEMBERS, chain, end_of, make_log, raws

CLUSTER = cluster_id(MEMBERS)
RECORDS = chain(20)
STATE = [("SET", b"key %d" % number, b"value") for number in range(20)]
FILE = Path("/data/backup")


class Peer:
    """A member with checkpoints at the given records and a log from `first` on. It fails after `answers` replies."""

    address = Address("member", 0)

    def __init__(
        self, checkpoints: Sequence[int], first: int = 0, answers: int | None = None, log: list[Record] = RECORDS
    ) -> None:
        self.disk = make_log(RECORDS)
        self.answers = answers
        self.asked = 0
        self._records = log[first:]
        for position in checkpoints:
            self.make(position)

    def make(self, position: int) -> None:
        last = RECORDS[position]
        write_checkpoint(self.disk, DIRECTORY, CLUSTER, end_of(last), last.time_ms, STATE)

    def _count(self) -> None:
        if self.answers == self.asked:
            raise Unreachable("gone")
        self.asked += 1

    def fetch(self, after_seq: int, after_checksum: int) -> Fetched:
        self._count()
        following = [record for record in self._records if record.first_seq > after_seq]
        if after_seq + 1 < self._records[0].first_seq:
            return Fetched(1, b"", BEHIND, leads=False)
        if not following:
            return Fetched(1, b"", ENDS, leads=False)
        if following[0].prev_checksum != after_checksum:
            return Fetched(1, b"", DIFFERS, leads=False)
        return Fetched(1, b"".join(raws(following[:2])), "", leads=False)

    def fetch_checkpoint(self, seq: int, offset: int) -> CheckpointPiece:
        self._count()
        return piece_of(1, *read_part(self.disk, DIRECTORY, seq, offset, 150))

    def close(self) -> None:
        pass


def fetch(
    *peers: Peer,
    to_seq: int = 34,
    from_oldest: bool = False,
    has_all: bool = False,
    restorable_seq: int = 0,
) -> tuple[int, list[Record]]:
    """Download a backup. Return the seq of its checkpoint and the records after it."""
    by_port = dict(enumerate(peers))

    def dial(address: Address) -> Peer:
        if by_port[address.port].answers == by_port[address.port].asked:
            raise Unreachable("gone")
        return by_port[address.port]

    disk = MemoryDisk()
    disk.mkdir(FILE.parent)

    def begin() -> BackupWriter:
        return BackupWriter(disk, FILE, disk.create(FILE))

    members = LogFetcher(SkippingClock(), [Address("member", port) for port in by_port], dial)
    about = {"from_oldest": from_oldest, "has_all": has_all}
    target = next((end_of(record) for record in RECORDS if record.last_seq == to_seq), RecordEnd(to_seq))
    fetch_backup(
        members,
        CLUSTER,
        begin,
        target,
        is_committed=True,
        restorable_seq=restorable_seq,
        report=lambda done, total: None,
        **about,
    )
    source = read_backup(disk, FILE)
    assert source.end.seq >= to_seq
    return source.begin.seq, list(source.records())


def test_the_download_ends_at_the_committed_target() -> None:
    seq, records = fetch(Peer([4, 9]))
    assert (seq, raws(records)) == (20, raws(RECORDS[10:17]))


def test_the_whole_log_is_fetched_if_there_is_no_checkpoint() -> None:
    assert fetch(Peer([]))[0] == 0


def test_a_backup_with_the_log_starts_as_early_as_possible() -> None:
    assert fetch(Peer([4, 9]), from_oldest=True, has_all=True)[0] == 0
    assert fetch(Peer([4, 9], first=3), from_oldest=True, has_all=True)[0] == 10
    assert fetch(Peer([4, 9], first=7), from_oldest=True)[0] == 20


def test_the_oldest_usable_of_three_checkpoints_is_fetched() -> None:
    assert fetch(Peer([4, 9, 14], first=5), from_oldest=True, restorable_seq=10)[0] == 10
    assert fetch(Peer([4, 9, 14], first=7), from_oldest=True, restorable_seq=20)[0] == 20
    assert fetch(Peer([9, 14], first=10), from_oldest=True, restorable_seq=10)[0] == 20


@pytest.mark.parametrize("answers", range(14))
def test_the_download_resumes_from_the_next_member(answers: int) -> None:
    first, second = Peer([9], answers=answers), Peer([9])
    seq, records = fetch(first, second)
    assert (seq, raws(records)) == (20, raws(RECORDS[10:17]))
    whole = Peer([9])
    fetch(whole)
    assert first.asked + second.asked <= whole.asked + 1


def test_the_download_restarts_if_the_next_member_has_another_checkpoint() -> None:
    assert fetch(Peer([9], answers=1), Peer([4]))[0] == 10


def test_the_download_restarts_if_its_checkpoint_is_deleted() -> None:
    peer = Peer([4])
    plain = peer.fetch_checkpoint

    def fetch_checkpoint(seq: int, offset: int) -> CheckpointPiece:
        if peer.asked == 2:
            peer.make(9)
            peer.disk.unlink(checkpoint_path(DIRECTORY, 10))
        return plain(seq, offset)

    peer.fetch_checkpoint = fetch_checkpoint
    assert fetch(peer)[0] == 20


def test_the_download_fails_if_no_member_can_complete_it() -> None:
    with pytest.raises(FetchError, match="its log ends too early"):
        fetch(Peer([9]), to_seq=41)
    with pytest.raises(FetchError, match="gone; gone"):
        fetch(Peer([9], answers=3), Peer([9], answers=4))


@pytest.mark.parametrize("entries", [1, 2, 3])
@pytest.mark.parametrize("uncommitted", [1, 3, 12])
def test_uncommitted_records_are_never_saved(entries: int, uncommitted: int) -> None:
    log = RECORDS[:12]
    for _ in range(uncommitted):
        log.append(encode(log[-1].checksum, log[-1].last_seq + 1, 1, 0, 24, [["DEL", b"key"]] * entries))
    for answers in range(7):
        with pytest.raises(FetchError):
            fetch(Peer([9], answers=answers), Peer([9], log=log))
        _, records = fetch(Peer([9], answers=answers), Peer([9], log=log), Peer([9]))
        assert raws(records) == raws(RECORDS[10:17])


def test_a_refusal_is_not_retried() -> None:
    def dial(address: Address) -> Peer:
        raise Refused("another cluster")

    with pytest.raises(FetchError, match="another cluster"):
        LogFetcher(clock := SkippingClock(), [Address("member", 1)], dial).ask(lambda client: client.fetch(0, 0))
    assert clock.now_s() == 0


def test_a_corrupt_checkpoint_is_fetched_elsewhere_or_reported() -> None:
    corrupt = Peer([9])
    corrupt.disk.file(checkpoint_path(DIRECTORY, 20)).data[-60] ^= 1
    assert fetch(corrupt, Peer([9]))[0] == 20
    with pytest.raises(FetchError, match="the checkpoint from member:0 is corrupt"):
        fetch(corrupt)
