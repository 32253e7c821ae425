"""The `addresses` file, which lists the peer addresses of machines that have been replaced.

    ["kvnode addresses", 1, [["ID=host:port/peerport", [former peer address, …]], …]]

Safety: a replaced machine may come back with its old disk. A member that was restarted with an outdated member list
would form a quorum with it, and that quorum may lack the writes that the replacement has acknowledged. A node therefore
never dials a former address, even if its configuration still lists it.

The file exists only after a member's address has been changed while this node was running.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from kvnode.config.members import ConfigError, Member, parse_members
from kvnode.log.metadata import decode_metadata, encode_metadata
from kvnode.log.record import BadRecord

KIND: Final = "kvnode addresses"
FORMER_MAX: Final = 16
"""Limit on the former addresses of one member. The oldest is forgotten first."""


class Move(NamedTuple):
    """A member at its current address, and the peer addresses that it had before, oldest first."""

    member: Member
    former: tuple[str, ...]


def with_move(moves: Mapping[str, Move], old: Member, new: Member) -> dict[str, Move]:
    """Return `moves`, which maps member ids to their moves, after a change of address from `old` to `new`."""
    earlier = moves.get(new.id, Move(old, ()))
    known = dict.fromkeys([*earlier.former, earlier.member.peer_address, old.peer_address])
    former = tuple(address for address in known if address != new.peer_address)
    return {**moves, new.id: Move(new, former[-FORMER_MAX:])}


def current_member(moves: Mapping[str, Move], configured: Member) -> Member:
    """Return the member at its current address if `configured` has a former one, and otherwise `configured`."""
    move = moves.get(configured.id)
    return move.member if move is not None and configured.peer_address in move.former else configured


def encode_moves(moves: Iterable[Move]) -> bytes:
    return encode_metadata(KIND, [[[str(move.member), list(move.former)] for move in moves]])


def decode_moves(data: bytes) -> dict[str, Move]:
    """Decode the contents of the `addresses` file. Raises BadRecord."""
    moves = {}
    for entry in decode_metadata(data, KIND, (list,))[0]:
        match entry:
            case [str(text), list(former), *_] if all(type(address) is str for address in former):
                try:
                    (member,) = parse_members(text)
                except (ConfigError, ValueError):
                    raise BadRecord(f"{text!r:.100} is not a member") from None
                moves[member.id] = Move(member, tuple(former))
            case _:
                raise BadRecord("an entry is not a member with its former addresses")
    return moves
