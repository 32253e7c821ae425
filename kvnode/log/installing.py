"""Installation of a checkpoint received from a peer, which replaces a local log that ends before it.

The checkpoint is complete under its .received name, and renaming it is the last step. If a crash interrupts the
installation, the next startup repeats all of it.

Safety: the local log is deleted only if it ends at or before the checkpoint's seq, or has a record of a different term
at that seq. Such a log holds no committed entry that the checkpoint lacks. If a segment continues from the checkpoint,
the log is kept. In every other case the log is corrupt but may hold acknowledged entries, so it is also kept, and
recovery handles it like any other corrupt log.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from kvnode.log import hard_state as hard_states
from kvnode.log.checkpoint import DIRECTORY, RECEIVED, checkpoint_path, checkpoint_seqs, read_checkpoint
from kvnode.log.directory import read_hard_state, segment_paths
from kvnode.log.files import Files, replace_durably
from kvnode.log.hard_state import HardState, encode_hard_state
from kvnode.log.identity import Identity
from kvnode.log.mark import RecordEnd
from kvnode.log.record import SEQ_MAX, BadRecord, encode_header, read_error_to_bad_record
from kvnode.log.repair.demote import save_mark
from kvnode.log.repair.runs import read_runs
from kvnode.log.segment import header_after, read_header, segment_name

INSTALLED = "Installed a checkpoint received from another node."


def install_received(files: Files, directory: Path, wanted: Identity) -> str | None:
    """Install a received checkpoint. Call this before reading the log.

    Returns a message for the operator, or None if no checkpoint has been received.
    """
    seqs = checkpoint_seqs(files, directory, RECEIVED)
    for seq in seqs[:-1]:
        files.unlink(checkpoint_path(directory, seq, RECEIVED))
    if not seqs:
        return None
    path = checkpoint_path(directory, seqs[-1], RECEIVED)
    try:
        found = read_checkpoint(files, path)
    except BadRecord as bad:
        files.unlink(path)
        return f"{path} is corrupt ({bad.reason}) and will be fetched again."
    whose = wanted.cluster_id, wanted.node_id
    if not _log_continues_from(files, directory, found.end) and _can_delete_log(files, directory, whose, found.end):
        _drop_log(files, directory, wanted, found.end)
    files.rename(path, checkpoint_path(directory, found.end.seq))
    files.fsync_dir(directory / DIRECTORY)
    return f"{INSTALLED} The log continues after seq {found.end.seq}."


def _log_continues_from(files: Files, directory: Path, end: RecordEnd) -> bool:
    """Whether a local segment starts right after `end` and continues its checksum chain."""
    path = directory / segment_name(end.seq + 1)
    if files.kind(path) is None:
        return False
    fd = files.open_read(path)
    try:
        header, _ = read_header(files, fd)
        return (header.prev_term, header.prev_checksum) == (end.term, end.checksum)
    except BadRecord:
        return False
    except OSError as error:
        read_error_to_bad_record(error)
        return False
    finally:
        files.close(fd)


def _can_delete_log(files: Files, directory: Path, whose: tuple[str, str], end: RecordEnd) -> bool:
    """Whether the log can be deleted: it ends at or before `end`, or has a record of a different term at that seq."""
    segments = segment_paths(files, directory)
    goes_further = any(first_seq > end.seq for first_seq, _ in segments)
    for first_seq, path in [found for found in segments if found[0] <= end.seq][-1:]:
        for run in read_runs(files, path, first_seq, SEQ_MAX, whose).runs:
            terms = [term for at, term in run.terms if at <= end.seq <= run.last_seq]
            if terms[-1:] not in ([], [end.term]):
                return True
            goes_further |= run.last_seq > end.seq
    return not goes_further


def _drop_log(files: Files, directory: Path, wanted: Identity, end: RecordEnd) -> None:
    with suppress(BadRecord):  # Recovery handles a corrupt `ballot` file.
        if read_hard_state(files, directory)[0].term < end.term:  # The node has not voted in that term.
            replace_durably(files, directory / hard_states.NAME, encode_hard_state(HardState(end.term)))
    save_mark(files, directory, end)
    for _, path in reversed(segment_paths(files, directory)):
        files.unlink(path)
        files.fsync_dir(directory)
    header = header_after(end, wanted)
    replace_durably(files, directory / segment_name(header.first_seq), encode_header(header))
