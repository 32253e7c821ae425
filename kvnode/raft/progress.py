"""What a leader knows of one member."""

from __future__ import annotations

from kvnode.raft.state import State


class Progress:
    """Two numbers tell all of replication, `match_seq` and `sent_seq`. Neither is ever beyond the leader's log.

    It begins hopeful: most members have all of that, and a rejected Append says where they are instead."""

    def __init__(self, peer: str, raft: State) -> None:
        self.peer = peer
        self.match_seq = 0
        """Up to here it has acknowledged this log in this term, durably. Grows with each AppendReply; back to 0 only
        when the member says that it may not vote, for then its disk is another one. Safety: This alone is counted."""
        self.sent_seq = raft.index.last_seq
        """Up to here records are on their way, or there. Set back where a LogPosition says that some were lost."""
        self.streaming = peer in raft.links
        """Whether records may be sent after `sent_seq`. If not, heartbeats ask where the member is (a probe), until its
        LogPosition matches. False when its link is gone, it reports damage, or it has what this log does not have."""
        self.must_append = self.streaming
        """Whether an Append is due though it may be empty: its answer tells what the member has. Until one is sent."""
        self.is_positioned = False
        """Whether `sent_seq` comes from a LogPosition of this link: another one then answers an older question."""
        self.voting = True
        """Whether it may vote, as it said last. What it acknowledges without that right is not counted."""
        self.has_disk_space: bool | None = None
        """Whether its disk has room, as it said last; None until it has said so."""
        self.heard_ms = raft.now_ms
        """When it last said anything in this term."""
        self.progress_ms = raft.now_ms
        """When it last acknowledged more or was asked where it is, or when the wait for an answer began."""
        self.probe_after_ms = raft.options.election_timeout_max_ms
        """So long after `progress_ms` it is asked again: each time twice as long, until it acknowledges more."""
        self.round = 0
        """The latest read round that it has answered with the right to vote. Only grows."""
        self.commit_told = 0
        """The commit seq that it was told last, as far as it has the records. Only grows."""
        self.catch_up_from = self.catch_up_to = 0
        """What it had missed when it came back: (from, to]. Both 0 when it has all of that."""
        self.catch_up_started_ms = raft.now_ms
        self.conflict_hints = 0
        """So often in a row it was told that this log does not have its last record. 0 once a position matches."""
        self.stray_seq = 0
        """A record of its log ends there that this leader does not have, and that it does not give up; 0 for none."""
