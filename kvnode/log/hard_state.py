"""The `ballot` file, which holds the Raft hard state.

The file is replaced atomically before the node sends any message that depends on it.

    offset 0      ["kvnode ballot", 1, term, vote, promise_ms]    vote is a node id or nil; a promise_ms of 0 is omitted
    offset 4096   a second copy, in a different disk block

If one copy is corrupt, it is restored from the other. If both are corrupt, the node's vote is unknown, so the node
becomes a non-voter.
"""

from __future__ import annotations

from dataclasses import dataclass

from kvnode.log.metadata import NewerMetadataFormat, decode_metadata, encode_metadata
from kvnode.log.record import BadRecord

KIND = "kvnode ballot"
NAME = "ballot"
COPY_OFFSET = 4096


@dataclass(frozen=True, slots=True)
class HardState:
    """The current term and the vote cast in it. Term 0 means that the node has not yet taken part in an election.

    After a start, the node must not vote for `promise_ms`, because a leader's lease may rest on it."""

    term: int = 0
    vote: str | None = None
    promise_ms: int = 0


def encode_hard_state(hard_state: HardState) -> bytes:
    """Return the contents of the `ballot` file."""
    promise = [hard_state.promise_ms] if hard_state.promise_ms else []
    note = encode_metadata(KIND, [hard_state.term, hard_state.vote, *promise])
    return note.ljust(COPY_OFFSET, b"\0") + note


def decode_hard_state(data: bytes) -> tuple[HardState, bool]:
    """Return the hard state and whether both copies are valid. Raises BadRecord if both are corrupt or they differ."""
    copies = []
    for copy in (data[:COPY_OFFSET], data[COPY_OFFSET:]):
        try:
            copies.append(_decode_copy(copy))
        except NewerMetadataFormat:
            raise
        except BadRecord as bad:
            reason = bad.reason
    if not copies:
        raise BadRecord(f"both copies of the hard state are corrupt ({reason})")
    if len(copies) == 2 and copies[0] != copies[1]:
        raise BadRecord("the two copies of the hard state differ")
    return copies[0], len(copies) == 2


def _decode_copy(data: bytes) -> HardState:
    term, vote, promise_ms = [*decode_metadata(data, KIND, (int, object)), 0][:3]
    if term < 0 or not (vote is None or type(vote) is str) or type(promise_ms) is not int or promise_ms < 0:
        raise BadRecord("a hard state field is out of range")
    return HardState(term, vote, promise_ms)
