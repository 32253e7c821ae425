"""Consensus, sans I/O: Raft with pre-vote, check-quorum, read-index and leadership transfer.

`Raft` (core.py) owns what outlives a role: the hard state, the positions of the log, what is durable and what is
committed. The role it plays is an object of its own: follower.py, candidate.py, leader.py with read_index.py for its
reads. Messages come in through `step`, time through `tick`, completions of the disk through `durable` and
`hard_state_saved`; what is to be done comes out in `Output`.

Sources: Ongaro's dissertation (sections are named where a rule comes from), and the pitfalls that others fell into.
Left out: change of members, and leases (they would trust a clock).
"""

from kvnode.raft.core import Raft, Role
from kvnode.raft.index import LogIndex
from kvnode.raft.state import Options, Output, SaveHardState, TruncateSuffix

__all__ = ["LogIndex", "Options", "Output", "Raft", "Role", "SaveHardState", "TruncateSuffix"]
