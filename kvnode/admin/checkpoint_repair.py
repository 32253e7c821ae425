"""Replaces the corrupt checkpoints of a stopped node, for `kvnode repair`.

A checkpoint has the same bytes on every member, so it is rebuilt from the node's own log or copied from a member.
"""

from __future__ import annotations

from contextlib import suppress
from operator import methodcaller
from pathlib import Path

from kvnode.admin.fetching.errors import FetchError
from kvnode.admin.fetching.fetcher import LogFetcher
from kvnode.admin.fetching.peer_port import PeerPortTransport
from kvnode.log.checkpoint import checkpoint_path, checkpoint_seqs, read_checkpoint
from kvnode.log.files import REAL
from kvnode.log.history import start_of_segment
from kvnode.log.record import BadRecord
from kvnode.log.repair.damaged import DamagedLog
from kvnode.log.repair.draft import Draft
from kvnode.node.checkpoint_builder.fold import FoldError, make_checkpoint


def corrupt_checkpoints(log: DamagedLog) -> list[int]:
    """Return the seqs of the corrupt checkpoints, oldest first, so that each can be rebuilt from the one before."""
    newest = log.checkpoint_seq
    seqs = checkpoint_seqs(REAL, log.directory)
    return [seq for seq in seqs if seq > newest or (seq < newest and not _is_intact(log.directory, seq))]


def rebuild_checkpoint(log: DamagedLog, seq: int) -> bool:
    """Try to rebuild a checkpoint from an earlier one and the log. Raises LogError or OSError if the disk fails."""
    # Safety: A start takes all that a checkpoint covers as committed, and a corrupt file's name does not prove that.
    if seq <= max(log.checkpoint_seq, log.commit_seq) and start_of_segment(REAL, log.directory, log.whose, seq + 1):
        with suppress(FoldError):
            make_checkpoint(log.files, log.directory, seq)
            return True
    return False


def fetch_checkpoint(log: DamagedLog, seq: int, source: LogFetcher[PeerPortTransport]) -> None:
    """Replace a checkpoint with a member's copy. Raises FetchError, or LogError or OSError if the disk fails."""
    draft = Draft(log.files, checkpoint_path(log.directory, seq))
    try:
        size = 1
        while draft.size < size:
            piece = source.ask(methodcaller("fetch_checkpoint", seq, draft.size))
            if piece.seq != seq or not piece.records:
                raise FetchError("it does not have this checkpoint")
            draft.write(piece.records)
            size = piece.size
            source.pause()
        draft.finish()
        found = read_checkpoint(REAL, draft.temporary)
        # Safety: The checkpoint of a member whose log has diverged has another state at the same seq.
        if (found.cluster_id, found.end) != (log.whose[0], start_of_segment(REAL, log.directory, log.whose, seq + 1)):
            raise FetchError("its checkpoint does not match this node's log")
        draft.publish()
    except BadRecord:
        raise FetchError("its copy is also corrupt") from None
    finally:
        draft.discard()


def _is_intact(directory: Path, seq: int) -> bool:
    try:
        read_checkpoint(REAL, checkpoint_path(directory, seq))
    except (BadRecord, OSError):
        return False
    return True
