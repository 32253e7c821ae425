"""Raft without I/O, including pre-vote, check-quorum, ReadIndex, leadership transfer and membership changes.

`Raft` (core.py) owns the state that survives a role change: the hard state, the log positions, the durable seq and the
commit index. Each role is a separate object (follower.py, candidate.py, leader.py), and read_index.py confirms the
leader's reads. The caller delivers messages with `step`, time with `tick`, and disk completions with `durable` and
`hard_state_saved`. It then performs the disk writes and sends the messages listed in `Output`.

A seq is a log index. A record is a batch of entries that is written and replicated as a unit, so every log position
tracked here is the end of a record. A turn is one iteration of the node's event loop.

Section numbers in this package refer to Ongaro's dissertation. Only reads under a lease, which is optional,
depend on clocks (lease.py).
"""

from kvnode.raft.core import Raft, Role
from kvnode.raft.index import LogIndex
from kvnode.raft.state import Options, Output, SaveHardState, TruncateSuffix

__all__ = ["LogIndex", "Options", "Output", "Raft", "Role", "SaveHardState", "TruncateSuffix"]
