"""Storage for a checkpoint that is being received from a peer.

Chunks are written to checkpoints/<seq>.part, which is renamed to <seq>.received once it is complete and verified.
installing.py installs it the next time the log is opened.

An interrupted transfer resumes after the last complete frame, even after a restart. It can resume from a different
peer, because a checkpoint has the same bytes on every node.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from kvnode.log.checkpoint import DIRECTORY, RECEIVED, checkpoint_path, checkpoint_seqs, end_of_frames, read_checkpoint
from kvnode.log.files import Files, make_directories, sync_and_evict, write_paced
from kvnode.log.record import BadRecord

PART: Final = ".part"


def find_part(files: Files, directory: Path) -> tuple[int, int]:
    """Truncate the newest partial checkpoint to its valid frames and return (seq, size), or (0, 0) if there is none."""
    seqs = checkpoint_seqs(files, directory, PART)
    if not seqs:
        return 0, 0
    for seq in seqs[:-1]:
        files.unlink(checkpoint_path(directory, seq, PART))
    path = checkpoint_path(directory, seqs[-1], PART)
    size = end_of_frames(files, path)
    fd = files.open_write(path)
    try:
        files.truncate(fd, size)
    finally:
        files.close(fd)
    return seqs[-1], size


def save_piece(files: Files, directory: Path, seq: int, offset: int, data: bytes) -> None:
    """Write the next chunk. A chunk at offset 0 starts a new transfer and deletes any earlier partial checkpoint."""
    path = checkpoint_path(directory, seq, PART)
    if offset == 0:
        make_directories(files, path.parent)
        drop_parts(files, directory)
        fd = files.create(path)
    else:
        fd = files.open_write(path)
    try:
        write_paced(files, fd, data, offset)
    finally:
        files.close(fd)


def receive(files: Files, directory: Path, cluster_id: str, seq: int) -> None:
    """Verify a fully transferred checkpoint and durably rename it. If it is invalid, delete it and raise BadRecord."""
    path = checkpoint_path(directory, seq, PART)
    sync_and_evict(files, path)
    try:
        found = read_checkpoint(files, path)
        if (found.cluster_id, found.end.seq) != (cluster_id, seq):
            raise BadRecord("the checkpoint belongs to another cluster or does not match its file name")
    except BadRecord:
        drop_parts(files, directory)
        raise
    files.rename(path, checkpoint_path(directory, seq, RECEIVED))
    files.fsync_dir(directory / DIRECTORY)


def drop_parts(files: Files, directory: Path) -> None:
    for seq in checkpoint_seqs(files, directory, PART):
        files.unlink(checkpoint_path(directory, seq, PART))
