"""Runs the shell's commands one at a time, and keeps a transaction on one connection from MULTI or WATCH onward.

Safety: if that connection is lost, later commands are rejected until the user ends the transaction. On a new
connection, the commands meant for the transaction would run immediately, or without the WATCH.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from kvclient.calls import is_denial, redacted
from kvclient.client import KVClient
from kvclient.declared_commands import READS, SCRIPTS
from kvclient.errors import CommandError, NotApplied, Unknown, from_ambiguous_reply, from_reply
from kvclient.replies import ErrorReply, Status
from kvclient.request_base import ENDS_TRANSACTION, PINS_CONNECTION, Request, reject_subscription, same
from kvclient.wire import FAILURES, Link, pack, reason_of


class Conversation:
    """The transaction state of one shell session. `in_transaction` is true between MULTI and EXEC."""

    def __init__(self, client: KVClient) -> None:
        self._client = client
        self._link: Link | None = None
        self._lost_message = ""
        self.in_transaction = False

    def command(self, words: Sequence[bytes]) -> Any:
        """Execute a command and return its reply. Raises KVError."""
        name = words[0].upper()
        request = Request(tuple(words), same)
        reject_subscription(name)
        if self.in_transaction and self.changes_database(words):
            raise CommandError("ERR SELECT cannot change the database inside MULTI")
        ends = name in ENDS_TRANSACTION or (name == b"UNWATCH" and not self.in_transaction)
        try:
            reply = self._send(name, request, ends=ends)
        finally:
            if name == b"RESET" and len(words) == 1:  # Safety: this logs out even if no node can be reached.
                self._client._forget_login()
        if isinstance(reply, ErrorReply):
            if name in SCRIPTS and not self.in_transaction:
                # The script was sent without a transaction of its own, because EXEC would have ended the WATCH.
                raise from_ambiguous_reply(reply)
            raise from_reply(redacted(request, reply))
        self.in_transaction |= name == b"MULTI"
        if name == b"RESET":
            self._client.db = 0
        return reply

    def changes_database(self, words: Sequence[bytes]) -> bool:
        """Whether the command is a SELECT of anything but the current database."""
        return words[0].upper() == b"SELECT" and list(words[1:]) != [b"%d" % self._client.db]

    def _send(self, name: bytes, request: Request[Any], *, ends: bool) -> Any:
        if self._lost_message:
            return self._refuse(name, ends=ends)
        if self._link is not None:
            return self._ask(self._link, name, request, ends=ends)
        reply = self._client.execute(request)
        if name in PINS_CONNECTION:
            self._link = self._client._hold_link()
        return reply

    def _ask(self, link: Link, name: bytes, request: Request[Any], *, ends: bool) -> Any:
        if not link.is_open():
            self._lose(link, "closed while idle")
            return self._refuse(name, ends=ends)
        try:
            blocks_s = 0 if self.in_transaction else request.blocks_s
            reply = link.ask(pack(request.args), self._client.timeouts.node_s + blocks_s)
        except FAILURES as failure:
            reason = reason_of(failure)
            self._lose(link, reason)
            if name == b"EXEC" or not (self.in_transaction or name in READS):
                if ends:
                    self._end()
                raise Unknown(f"no reply from {link.node} ({reason}): the command may have been applied") from None
            return self._refuse(name, ends=ends)
        except BaseException:
            self._lose(link, "interrupted")
            raise
        self._client._track_state(link, request, reply)
        if ends:
            self._end()
            if is_denial(reply):  # A denied DISCARD or UNWATCH leaves the transaction open.
                link.close()
            else:
                self._client._release_link(link)
        return reply

    def _lose(self, link: Link, reason: str) -> None:
        link.close()
        what = "the transaction was not applied" if self.in_transaction else "WATCH no longer applies"
        self._link = None
        self._lost_message = f"lost the connection to {link.node} ({reason}), so {what}; send DISCARD to start over"

    def _refuse(self, name: bytes, *, ends: bool) -> Status:
        """Handle a command after the connection was lost. Only a command that abandons the transaction succeeds."""
        text = self._lost_message
        if ends:
            self._end()
        if ends and name != b"EXEC":
            return Status(b"OK")
        raise NotApplied(text)

    def _end(self) -> None:
        self._link, self._lost_message, self.in_transaction = None, "", False
