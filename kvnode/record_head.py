"""The part of a record that Raft needs: its position, term and checksums, but not its entries.

This is a base class instead of a Protocol, because compiled code looks up a Protocol's attributes by name.
"""

from __future__ import annotations

from kvnode.membership import Membership


class RecordHead:
    """A record's metadata, never modified after construction. `size` is in bytes and includes the framing."""

    __slots__ = ("checksum", "first_seq", "last_seq", "prev_checksum", "size", "term")

    def __init__(self, first_seq: int, last_seq: int, term: int, checksum: int, prev_checksum: int, size: int) -> None:
        self.first_seq = first_seq
        self.last_seq = last_seq
        self.term = term
        self.checksum = checksum
        self.prev_checksum = prev_checksum
        self.size = size

    def membership(self) -> Membership | None:
        """Return the membership that this record puts into effect, if any."""
        return None
