"""Finds the starting point of recovery: the newest intact checkpoint.

Recovery reads only the segments after that checkpoint. Earlier segments are the retained log, and losing them does not
affect the current state.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kvnode.log.checkpoint import Checkpoint, checkpoint_path, checkpoint_seqs, read_checkpoint
from kvnode.log.damage import WARNING, Damage
from kvnode.log.files import Files
from kvnode.log.mark import BEGINNING, RecordEnd
from kvnode.log.record import BadRecord

BeginState = Callable[[int], Callable[[Sequence[Any]], None]]
"""Creates an empty state for the checkpoint at a seq, and returns a function that loads entries into it."""


@dataclass(frozen=True, slots=True)
class Origin:
    """The starting point of recovery.

    `base` is the position just before the first segment to read. `findings` lists the unusable checkpoints that were
    skipped.
    """

    checkpoint: Checkpoint | None
    base: RecordEnd
    findings: tuple[Damage, ...]


def find_origin(files: Files, directory: Path, whose: tuple[str, str], begin_state: BeginState | None = None) -> Origin:
    """Find the newest intact checkpoint. `whose` is (cluster id, node id).

    Raises ForeignLogError for a newer file format, and OSError for errors that do not indicate corruption.
    """
    findings: list[Damage] = []
    for seq in reversed(checkpoint_seqs(files, directory)):
        path = checkpoint_path(directory, seq)
        try:
            found = read_checkpoint(files, path, None if begin_state is None else begin_state(seq))
            if (found.cluster_id, found.end.seq) != (whose[0], seq):
                raise BadRecord("the checkpoint belongs to another cluster or does not match its file name")
        except BadRecord as bad:
            findings.append(Damage("checkpoint", WARNING, path, bad.offset, None, None, bad.reason))
        else:
            return Origin(found, found.end, tuple(findings))
    if begin_state is not None and findings:
        begin_state(0)  # Discard anything that was loaded from a corrupt checkpoint.
    return Origin(None, BEGINNING, tuple(findings))
