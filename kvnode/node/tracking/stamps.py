"""A *stamp* places the reply to a data command in the log. Only the commands of tracking connections get one."""

from __future__ import annotations

from typing import Any, Final

from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.tracking import Stamps
from kvnode.node.sessions.session import PendingReply, ReplyTracker, Stamp
from kvnode.store.execution.spec import READ, Command, CommandSpec

SCRIPT_KEYS_BYTES_MAX: Final = 1024 * 1024
"""The limit on the keys that are noted for the scripts of one pending reply, each counted with KEY_BYTES."""
KEY_BYTES: Final = 48


class Stamper(ReplyTracker):
    """Gives each reply of a session its `Stamp`, with the keys that its scripts have read."""

    def __init__(self) -> None:
        self._script_keys: dict[bytes, None] = {}
        self._script_bytes = self._stamped_bytes = 0

    def on_script_call(self, spec: CommandSpec, command: Command) -> None:
        if spec.kind is READ:
            for key in spec.keys_of(command):
                if key not in self._script_keys and self._script_bytes <= SCRIPT_KEYS_BYTES_MAX:
                    self._script_keys[key] = None
                    self._script_bytes += KEY_BYTES + len(key)

    def stamp(self, pending: PendingReply, seq: int, wrote: bool) -> None:
        if pending.stamps is None:
            pending.stamps, self._stamped_bytes = [], 0
        self._stamped_bytes += self._script_bytes
        is_complete = not self._script_bytes or self._stamped_bytes <= SCRIPT_KEYS_BYTES_MAX
        pending.stamps.append(Stamp(seq, wrote, list(self._script_keys) if is_complete else None))
        self._script_keys.clear()
        self._script_bytes = 0


class StampSender(Stamper):
    """Stamps a forwarded request at the leader."""

    def __init__(self, peers: Peers, peer: str, request_id: int) -> None:
        super().__init__()
        self._peers = peers
        self._peer = peer
        self._request_id = request_id
        self._sent = 0

    def on_reply(self, pending: PendingReply) -> None:
        if pending.stamps is not None:
            rows: list[list[Any]] = []
            for index, stamp in enumerate(pending.stamps):
                keys = stamp.script_keys
                rows.append([len(pending.replies[index]), stamp.seq, stamp.wrote, keys is not None, keys or []])
            self._peers.send(self._peer, Stamps(self._request_id, self._sent, rows))
            self._sent += len(rows)


def attach_stamps(pending: PendingReply, done: int, rows: list[list[Any]]) -> None:
    """Give the first `done` commands of a forwarded request their stamps, and divide their joined replies.

    Safety: If any row is missing, the others are not used, because they could belong to other commands."""
    pending.commands = pending.commands[:done]
    data, start = pending.replies[0], 0
    if len(rows) != done or (data and len(data) != sum([row[0] for row in rows])):
        return
    pending.stamps = [Stamp(row[1], row[2], row[4] if row[3] else None) for row in rows]
    pending.replies, pending.is_joined = [], False
    for row in rows:
        pending.replies.append(data[start : start + row[0]])
        start += row[0]
