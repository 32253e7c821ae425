"""Where a start begins: with the newest whole checkpoint, and the segment that has what follows it.

Segments before that are history: nothing is lost with them but what once was.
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
"""Begin an empty state at a seq; what it returns takes the entries that fill it."""


@dataclass(frozen=True, slots=True)
class Origin:
    """`base`: what stands before the first segment that is read. `findings`: checkpoints that cannot be read."""

    checkpoint: Checkpoint | None
    base: RecordEnd
    findings: tuple[Damage, ...]


def find_origin(files: Files, directory: Path, whose: tuple[str, str], begin_state: BeginState | None = None) -> Origin:
    """`whose`: (cluster id, node id). Raises ForeignLogError for a later format, OSError for what is no damage."""
    findings: list[Damage] = []
    for seq in reversed(checkpoint_seqs(files, directory)):
        path = checkpoint_path(directory, seq)
        try:
            found = read_checkpoint(files, path, None if begin_state is None else begin_state(seq))
            if (found.cluster_id, found.end.seq) != (whose[0], seq):
                raise BadRecord("it is that of another cluster, or of another seq")
        except BadRecord as bad:
            findings.append(Damage("checkpoint", WARNING, path, bad.offset, None, None, bad.reason))
        else:
            return Origin(found, found.end, tuple(findings))
    if begin_state is not None and findings:
        begin_state(0)  # nothing of a bad one stays
    return Origin(None, BEGINNING, tuple(findings))
