"""Fetches a backup from a running cluster: an existing checkpoint, and the log up to the commit index at the start.

No new checkpoint is created, so a backup needs no leader and costs the member only disk reads. All members have the
same bytes, so the download continues from the next member if one becomes unreachable.

Safety: Only committed records are the same on all members. A deposed leader may hold others at the same seqs, so a
record is written only after a later record, or the term and checksum of the expected end, proves it committed.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.fetching.errors import FetchError, NoMemberLeft, TlsRefused
from kvnode.admin.fetching.fetcher import LogFetcher, Transport
from kvnode.admin.history.backup_file import BackupWriter
from kvnode.admin.history.choose_node import CERTIFICATE, CLIENT_PORT_ADVICE, BackupPlan
from kvnode.admin.history.history import History, end_of
from kvnode.admin.reporter import Reporter
from kvnode.log.checkpoint import Checkpoint
from kvnode.log.files import REAL
from kvnode.log.mark import BEGINNING, RecordEnd
from kvnode.log.record import BadRecord, Record, split, why_not_next
from kvnode.node.disk_ops import BEHIND, DAMAGED, DIFFERS, ENDS

ATTEMPTS_MAX: Final = 5
"""Maximum number of attempts. A large checkpoint may be replaced by a newer one while it is being fetched."""
NEWEST, OLDEST = 0, 1
_WHY = {ENDS: "its log ends too early", DIFFERS: "its log has diverged", DAMAGED: "its log is corrupt"}


class _GoneError(Exception):
    """The download must restart because its data was deleted (no message) or is corrupt (with a message)."""


def download(plan: BackupPlan, path: Path, reporter: Reporter, *, from_oldest: bool) -> Checkpoint | None:
    """Write a backup with the whole retained log, or only with the log after the newest checkpoint.

    Return the checkpoint that was fetched and verified, if any. Raises Failure or OSError."""
    fd = REAL.create(path)
    writers: list[BackupWriter] = []

    def begin() -> BackupWriter:
        REAL.truncate(fd, 0)
        writers.append(BackupWriter(REAL, path, fd))
        return writers[-1]

    try:
        with closing(plan.fetcher) as members, reporter.progress("fetching") as progress:
            about = {"from_oldest": from_oldest, "has_all": plan.has_all, "is_committed": plan.is_committed}
            fetch_backup(
                members,
                plan.cluster_id,
                begin,
                plan.target,
                restorable_seq=plan.restorable_seq,
                report=progress.of,
                **about,
            )
        REAL.fsync(fd)
    except FetchError as error:
        if isinstance(error, NoMemberLeft) and error.has(TlsRefused):
            raise Refusal(f"{error}. {plan.connector.certificate_advice(CERTIFICATE)}") from None
        advice = "" if plan.uses_client_port else f". {CLIENT_PORT_ADVICE}"
        raise Failure(f"backup failed: {error}{advice}") from None
    finally:
        REAL.close(fd)
    return writers[-1].verified_state


def fetch_backup(
    members: LogFetcher[Transport],
    cluster_id: str,
    begin: Callable[[], BackupWriter],
    target: RecordEnd,
    *,
    is_committed: bool,
    from_oldest: bool,
    has_all: bool,
    restorable_seq: int,
    report: Callable[[int, int], None],
) -> None:
    """Write a backup that includes the log up to at least `target`. `begin` must return an empty file on every call.

    If `is_committed` is false, only the seq of `target` is used, and `members` must be the one node that reported it.
    `restorable_seq` is the oldest checkpoint that the node's log continues, or 0 if the node does not report it.

    `from_oldest` includes as much of the retained log as possible. `has_all` means that the node's log starts at seq 1.
    `report` is called with (bytes done, total bytes known so far). Raises FetchError or OSError.
    """
    places: list[int | None] = [NEWEST] * ATTEMPTS_MAX
    if from_oldest:
        # If the first choice is deleted meanwhile, the next oldest keeps more of the log than the newest.
        places[:1] = [None if has_all else restorable_seq or OLDEST, OLDEST]
    reason = "checkpoints are being replaced faster than they can be fetched; try again later"
    for place in places:
        writer = begin()
        try:
            end = BEGINNING if place is None else _fetch_state(members, writer, place, report)
            if end == BEGINNING:
                writer.write_state(empty_source(cluster_id))
            _fetch_log(members, writer, end, target, report, is_committed=is_committed)
        except _GoneError as gone:
            reason = str(gone) or reason
            continue
        return
    raise FetchError(reason)


def empty_source(cluster_id: str) -> History:
    """Return a source for the empty state before the first entry."""
    about = BEGINNING, 0, BEGINNING, 0, 0
    return History(Path(), cluster_id, *about, has_log=False, state=None, records=lambda: iter(()))


def _fetch_state(
    members: LogFetcher[Transport], writer: BackupWriter, seq: int, report: Callable[[int, int], None]
) -> RecordEnd:
    """Fetch a checkpoint and return its end, or BEGINNING if the member has none. Raises _GoneError."""
    offset = size = 0
    while not size or offset < size:
        piece = members.ask(lambda client: client.fetch_checkpoint(seq, offset))  # noqa: B023
        if not piece.records:
            if size:
                raise _GoneError
            return BEGINNING
        seq, size = piece.seq, piece.size
        writer.add(piece.records)
        offset += len(piece.records)
        report(offset, size)
        members.pause()
    try:
        return writer.end_state().end
    except BadRecord as bad:
        raise _GoneError(f"the checkpoint from {members.skip_member()} is corrupt: {bad}") from None


def _fetch_log(
    members: LogFetcher[Transport],
    writer: BackupWriter,
    end: RecordEnd,
    target: RecordEnd,
    report: Callable[[int, int], None],
    *,
    is_committed: bool,
) -> None:
    """Write the records from `end` to `target`. A checkpoint past `target` needs no check, as it is committed."""
    unconfirmed: list[Record] = []

    def fetch_confirmed(client: Transport) -> list[Record]:
        """Return at least one record that follows `end` and belongs in the backup."""
        try:
            while True:
                members.pause()
                records = _records_after(client, end_of(unconfirmed[-1]) if unconfirmed else end)
                unconfirmed.extend(record for record in records if record.first_seq <= target.seq)
                last = unconfirmed[-1]
                if last.last_seq >= target.seq:
                    if is_committed and end_of(last) != target:
                        raise FetchError(
                            f"{client.address}: its log differs from the committed log at seq {target.seq} (term "
                            f"{last.term}, checksum {last.checksum:08x}; expected {target.term}, {target.checksum:08x})"
                        )
                    return unconfirmed
                if confirmed := [record for record in unconfirmed if record.last_seq <= last.commit_seq]:
                    del unconfirmed[: len(confirmed)]
                    return confirmed
        except FetchError:
            unconfirmed.clear()  # The next member may have different records at these seqs.
            raise

    while end.seq < target.seq:
        records = members.ask(fetch_confirmed)
        writer.add(b"".join([record.raw for record in records]))
        end = end_of(records[-1])
        report(writer.size, writer.size)
    writer.finish(end)


def _records_after(client: Transport, end: RecordEnd) -> list[Record]:
    """Fetch one or more records that follow `end`. Raises FetchError or _GoneError."""
    answer = client.fetch(end.seq, end.checksum)
    if answer.why == BEHIND:
        raise _GoneError
    if not answer.records:
        raise FetchError(f"{client.address}: {_WHY.get(answer.why, answer.why)}")
    try:
        records = split(answer.records)
        reason = why_not_next(records[0], end.seq, end.term, end.checksum)
    except BadRecord as bad:
        reason = str(bad)
    if reason is not None:
        raise FetchError(f"{client.address} returned invalid records: {reason}")
    return records
