"""Fetches records or checkpoint pieces from peers.

A round tries each connected peer in turn until one returns usable data. Peers do not have to be trusted, because the
caller validates every answer. Records are validated against the checksum chain.

A caller that knows its next requests may send them ahead to the same peer, which answers in order. They are dropped if
that peer fails.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Protocol

from kvnode import versions
from kvnode.node.peers.links import Link, Links
from kvnode.node.peers.wire import RECORDS, RecordsMessage
from kvnode.node.protocol.checkpoints import CheckpointPiece
from kvnode.node.protocol.repair import Fetch, Fetched
from kvnode.node.turn import Turn

Question = Callable[[int], RecordsMessage]
"""Builds a request from the token that the answer must carry."""
Answer = Fetched | CheckpointPiece

FETCH_BYTES_MAX = 1024 * 1024
"""Maximum size of the records in one answer. A single record may exceed it."""
ANSWER_MS_MAX = 3000.0
PAUSE_MS = 500.0
"""Delay before the next round after a round in which no peer had the data."""
SILENT = "no answer"


class Asker(Protocol):
    """The callbacks through which a RecordFetcher reports to its owner."""

    def on_records(self, peer: str, answer: Answer) -> str | None:
        """Handle fetched data. Return the reason for rejecting it, or call `ask`, `advance` or `stop`."""

    def on_round_over(self, answers: dict[str, str]) -> None:
        """Handle a round in which no peer had usable data. The next round starts automatically.

        `answers` maps each peer that answered to its reason.
        """

    def on_refused(self, peer: str, why: str, leads: bool) -> None:
        """Handle a peer that has no usable data. `leads` means that it is a leader that has committed in its term."""


def records_after(seq: int, checksum: int) -> Question:
    """Return a request for the records after the one that ends at `seq` with `checksum`."""
    return lambda token: Fetch(token, seq, checksum, FETCH_BYTES_MAX)


class RecordFetcher:
    def __init__(self, asker: Asker, turn: Turn, links: Links, first_token: int) -> None:
        self._asker = asker
        self._turn = turn
        self._links = links
        self._skipped: dict[str, int] = {}  # peer -> the round in which it last supplied invalid data
        self._token = first_token
        self._round = 0
        self._question: Question | None = None
        self._ahead: list[Question] = []  # Their tokens follow `_token`.
        self._is_patient = False  # whether a round has failed, so that no faster peer is likely to help
        self._preferred_peer = ""
        self._left: list[str] = []
        self._asked = ""
        self._asked_until_ms = inf
        self._round_due_ms = inf
        self._answers: dict[str, str] = {}

    def ask(self, question: Question, without: frozenset[str] = frozenset()) -> None:
        """Send the request to peers until `stop` is called. The first round skips the peers in `without`."""
        self._question = question
        self._begin_round(without)
        self._ask_next()

    @property
    def unanswered(self) -> int:
        return 0 if self._question is None else 1 + len(self._ahead)

    def ask_ahead(self, question: Question) -> None:
        """Send a request behind the unanswered ones, if a peer is being asked and accepts several."""
        link = self._links.dialed.get((self._asked, RECORDS))
        if link is not None and self._links.version_for(link.peer) >= versions.PIPELINED_FETCHES:
            self._ahead.append(question)
            self._links.send(link, question(self._token + len(self._ahead)))

    def advance(self) -> None:
        """Accept an answer, and wait for that of the next request that was sent ahead, if any."""
        if not self._ahead:
            self.stop()
            return
        self._question = self._ahead.pop(0)
        self._begin_round(without=frozenset([self._preferred_peer]))
        self._expect(self._preferred_peer)

    def prefer(self, peer: str) -> None:
        """Ask this peer first, until another one supplies data."""
        self._preferred_peer = peer

    def skip_member(self) -> str:
        """Move the peer that supplied the last data, which proved invalid, to the end of the order. Return its id."""
        peer, self._preferred_peer = self._preferred_peer, ""
        self._skipped[peer] = self._round
        return peer

    def stop(self) -> None:
        self._question = None
        self._asked = ""
        self._asked_until_ms = self._round_due_ms = inf

    def deadline_ms(self) -> float:
        return min(self._asked_until_ms, self._round_due_ms)

    def tick(self) -> None:
        now_ms = self._turn.now_ms
        link = self._links.dialed.get((self._asked, RECORDS))
        if self._is_patient and link is not None and link.frames.is_partial:  # The link is slow, but not silent.
            self._asked_until_ms = max(self._asked_until_ms, link.heard_ms + ANSWER_MS_MAX)
        if self._asked and now_ms >= self._asked_until_ms:
            self._refuse(self._asked, SILENT, leads=False)
        elif now_ms >= self._round_due_ms:
            self._begin_round()
            self._ask_next()

    def on_fetched(self, peer: str, answer: Answer) -> None:
        if self._question is None or peer != self._asked or answer.token != self._token:
            return  # stale answer
        if not answer.records:
            self._refuse(peer, answer.why, answer.leads)
            return
        self._asked = ""
        self._asked_until_ms = inf
        self._preferred_peer = peer
        misfit = self._asker.on_records(peer, answer)
        if misfit is not None:
            self._refuse(peer, misfit, answer.leads)

    def on_gone(self, link: Link) -> None:
        if link.is_dialed and link.peer == self._asked:
            self._refuse(link.peer, SILENT, leads=False)

    def _begin_round(self, without: frozenset[str] = frozenset()) -> None:
        self._round += 1
        self._round_due_ms = inf
        self._answers = {}
        asked = [peer for peer in self._links.contacts.peers if peer not in without]
        self._left = sorted(asked, key=lambda peer: (peer != self._preferred_peer, self._skipped.get(peer, 0)))

    def _expect(self, peer: str) -> None:
        self._token += 1
        self._asked = peer
        self._asked_until_ms = self._turn.now_ms + ANSWER_MS_MAX

    def _ask_next(self) -> None:
        # An answer does not state its offset, so the token of a dropped request is never used again.
        self._token += len(self._ahead)
        self._ahead.clear()
        while self._left and self._question is not None:
            peer = self._left.pop(0)
            link = self._links.dialed.get((peer, RECORDS))
            if link is not None:
                self._expect(peer)
                self._links.send(link, self._question(self._token))
                return
        if self._question is not None:
            self._round_due_ms = self._turn.now_ms + PAUSE_MS
            self._is_patient = True
            self._asker.on_round_over(self._answers)

    def _refuse(self, peer: str, why: str, leads: bool) -> None:
        self._asked = ""
        self._asked_until_ms = inf
        present = self._round
        if why != SILENT:
            self._answers[peer] = why
            self._asker.on_refused(peer, why, leads)
        if self._question is not None and self._round == present:
            self._ask_next()
