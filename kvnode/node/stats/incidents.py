"""Counts corruption, divergence and checkpoint events for the lifetime of the process.

Several of these events make the node reopen its log, which resets the counters of its components. The runtime therefore
gives the same `Incidents` to every incarnation.
"""

from __future__ import annotations


class Incidents:
    """The counts of corruption, divergence and checkpoint events.

    Corruption is counted each time that it is found, so a checkpoint that stays corrupt is counted repeatedly.

    The kinds of corruption are `log` (a range of records), `checkpoint`, and `directory` (a metadata file or the end of
    the log was lost). The last kind has no repair of its own: the node catches up as a non-voter."""

    def __init__(self) -> None:
        self.found = {"log": 0, "checkpoint": 0, "directory": 0}
        self.repaired = {"log": 0, "checkpoint": 0}
        self.divergences = {"log": 0, "checkpoint": 0}
        self.discarded_commit_seq = 0  # the commit seq of the last log that lost committed entries in a resync
        self.checkpoints_made = self.checkpoints_failed = self.checkpoints_received = 0
