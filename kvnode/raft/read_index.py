"""Reads at the leader: a round of heartbeats that were sent after they arrived (dissertation 6.4).

Safety: A round is confirmed when a majority, this node included, has answered it. One is on its way at a time; what
arrives meanwhile shares the next. Every Append and every heartbeat carries the number of the latest round, and whoever
answers counts.
"""

from __future__ import annotations

from kvnode.raft import messages as m
from kvnode.raft.progress import Progress
from kvnode.raft.state import State


class ReadIndex:
    """`number`: the latest round. `is_unsent`: the members are to be asked at the end of this turn."""

    def __init__(self, raft: State, progress: dict[str, Progress], noop_seq: int) -> None:
        """`noop_seq`: of the first entry of this leader's term."""
        self.raft = raft
        self._progress = progress
        self._noop_seq = noop_seq
        self.number = self.raft.next_ticket()
        self.is_unsent = False
        self._in_flight = self._is_wanted = False
        self._questions: dict[str, tuple[int, int, int]] = {}  # member -> (question, commit seq on arrival, round)
        self._early_questions: dict[str, int] = {}

    def read(self) -> int | None:
        """The round that confirms a read which arrives now. Safety: None until an entry of this term is committed."""
        if self.raft.commit_seq < self._noop_seq:
            return None
        if not self._in_flight:
            self._start()
        elif not self.is_unsent:
            self._is_wanted = True
            return self.number + 1
        return self.number

    def _start(self) -> None:
        self.number = self.raft.next_ticket()
        self._in_flight = self.is_unsent = True

    # A follower's reads: its question is worth as much as its answer to a round.

    def on_question(self, peer: str, question: int) -> None:
        if self.raft.commit_seq >= self._noop_seq:
            self._take_question(peer, question)
        else:
            self._early_questions[peer] = question

    def take_early_questions(self) -> None:
        """An entry of this term is committed now."""
        if self._early_questions:
            early, self._early_questions = self._early_questions, {}
            for peer, question in early.items():
                self._take_question(peer, question)

    def _take_question(self, peer: str, question: int) -> None:
        raft = self.raft
        if raft.quorum <= 2 and self._progress[peer].voting:
            # Safety: Who asks had no newer term when it did: with this node a majority, so nobody else can have
            # committed anything before the question. (Without the right to vote it may have forgotten a newer term.)
            raft.emit(peer, m.ReadIndexReply(raft.term, question, raft.commit_seq))
            return
        asked = self._questions.get(peer)
        if asked is not None and asked[0] == question:
            return  # asked again: the round is under way
        round_number = self.read()
        if round_number is not None:
            self._questions[peer] = (question, raft.commit_seq, round_number)

    def sent(self) -> None:
        """Whom to ask has been asked."""
        if self.is_unsent:
            self.is_unsent = False
            self.maybe_confirm()  # a cluster of one has confirmed by asking itself

    def maybe_confirm(self) -> None:
        """A member has answered the latest round, or so it may be."""
        if not self._in_flight or self.is_unsent:
            return
        raft, number = self.raft, self.number
        confirmed = 1
        for progress in self._progress.values():
            if progress.voting and progress.round >= number:
                confirmed += 1
        if confirmed < raft.quorum:
            return
        self._in_flight = False
        raft.output.reads_ready.append((number, raft.commit_seq))
        for peer, (question, seq, round_number) in list(self._questions.items()):
            if round_number <= number:
                del self._questions[peer]
                raft.emit(peer, m.ReadIndexReply(raft.term, question, seq))
        if self._is_wanted:
            self._is_wanted = False
            self._start()
