"""The leader's view of each follower."""

from __future__ import annotations

from kvnode.raft.state import State


class Progress:
    """Replication progress of one follower. Neither `match_seq` nor `sent_seq` ever exceeds the leader's last seq.

    The leader starts by assuming that the follower is up to date, which is usually true. If it is not, the follower
    rejects the first Append and reports its position."""

    def __init__(self, peer: str, raft: State) -> None:
        self.peer = peer
        self.match_seq = 0
        """The highest seq that the follower has acknowledged as durable in this term. It only increases, except that it
        is reset to 0 when the follower becomes a non-voter, because its disk may have been replaced.

        Safety: Only this seq counts toward a commit. Records that were merely sent may not be durable."""
        self.sent_seq = raft.index.last_seq
        """The highest seq that has been sent. It moves back when a LogPosition shows that records were lost."""
        self.streaming = peer in raft.links
        """Whether the leader may send records after `sent_seq`. If not, heartbeats probe the follower until its
        LogPosition matches. It is cleared when, for example, the link drops, the follower reports corruption or the
        logs diverge."""
        self.must_append = self.streaming
        """Whether the leader must send an Append, even an empty one, to learn from the reply what the follower has."""
        self.is_positioned = False
        """Whether `sent_seq` came from a LogPosition on the current link. If so, further ones are probably stale."""
        self.may_vote = raft.counts(peer)
        """Whether the follower last reported having the right to vote. A voter is first assumed to have it."""
        self.voting = self.may_vote
        """Whether the follower's acknowledgments count (`State.counts`)."""
        self.has_disk_space: bool | None = None
        """Whether the follower last reported free disk space. None until its first report."""
        self.heard_ms = raft.now_ms
        """When the last message from the follower arrived in this term."""
        self.progress_ms = raft.now_ms
        """When `match_seq` last advanced, the follower was last probed, or the leader began waiting for a reply."""
        self.probe_after_ms = raft.options.election_timeout_max_ms
        """The delay from `progress_ms` to the next probe. It doubles with each probe until `match_seq` advances."""
        self.round = 0
        """The latest read round that the follower has confirmed as a voter. It never decreases."""
        self.round_asked = 0
        """The latest read round that the leader has asked the follower to confirm."""
        self.is_spare = False
        """Whether the last read round was confirmed without the follower (see read_index.py)."""
        self.commit_sent = 0
        """The highest commit index sent to the follower, capped at the records sent to it. It never decreases."""
        self.wants_commits_until_ms = 0.0
        """Until then, the follower is told of each commit at once, because its clients are waiting for one."""
        self.catch_up_from = self.catch_up_to = 0
        """The range (from, to] that the follower was missing when it rejoined. Both are 0 once it has caught up."""
        self.catch_up_started_ms = raft.now_ms
        self.conflict_hints = 0
        """The number of consecutive LogPositions that were not in the leader's log. Reset when one matches."""
        self.diverged_seq = 0
        """The last seq of a record that the leader lacks and that the follower refuses to truncate, or 0."""
