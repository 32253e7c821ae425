"""The outcomes that a record carries for the forwarded requests that wrote in it.

The record's `outcomes` field is a msgpack array of rows:

    [member, request id, commands done, replies]   the request has run this many commands, the last of which wrote
    [member, request id, 0, nil]                   a fence: the member's requests up to this id will run nothing more

`replies` holds the encoded replies since the request's previous row. They must be logged because the effects do not
determine them, for example those of GETDEL and EVAL.
"""

from __future__ import annotations

from typing import Any, Final

from kvnode.net.fields import is_a, is_number, row_of, some
from kvnode.net.frames import FrameError, unpack
from kvnode.node.sessions.session import PendingReply, RemoteSession
from kvnode.packing import Packing
from kvnode.reply import CommandError

LOGGED_REPLY_BYTES_MAX = 1024 * 1024
"""The log holds REPLY_LOST in place of a larger reply."""
REPLY_LOST: Final = "UNKNOWN the command was applied, but its reply was lost because it was too large for the log"
ROW_BYTES: Final = 32
"""The approximate size of a row without its replies."""

_are_rows: Final = some(row_of(is_a(str), is_number, is_number, lambda value: value is None or type(value) is bytes))
_packing: Final = Packing()


class OpenOutcomes:
    """The rows of the open batch. `size` is their approximate size in bytes."""

    def __init__(self) -> None:
        self.size = 0
        self._rows: list[Any] = []

    def add(self, session: RemoteSession, pending: PendingReply, count: int) -> None:
        """Add a row that ends with the first `count` commands of `pending`, the session's newest pending reply."""
        replies = session.unlogged_replies()
        del replies[len(replies) - len(pending.replies) + count :]
        session.logged += len(replies)
        data = replies[0] if len(replies) == 1 else b"".join(replies)
        if len(data) > LOGGED_REPLY_BYTES_MAX:
            lost = session.encode(CommandError(REPLY_LOST), session.last_write_seq)
            data = b"".join([reply if len(reply) <= LOGGED_REPLY_BYTES_MAX else lost for reply in replies])
        # A record must not end with a zero byte, as an empty binary value does. A reply ends with LF.
        self._rows.append((session.peer, session.request_id, session.logged, data or None))
        self.size += ROW_BYTES + len(data)

    def add_fence(self, member: str, request_id: int) -> None:
        self._rows.append((member, request_id, 0, None))

    def take(self) -> bytes | None:
        """Return the encoded rows, or None if there are none, and start over."""
        if not self._rows:
            return None
        rows, self._rows, self.size = self._rows, [], 0
        return _packing.pack(rows)


def decode(outcomes: bytes) -> list[list[Any]]:
    """Return the rows of a record's `outcomes`. Raises FrameError if they are malformed."""
    rows = unpack(outcomes)
    if not _are_rows(rows):
        raise FrameError("a record has malformed outcomes")
    return rows
