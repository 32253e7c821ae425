"""The exceptions that a client call can raise.

KVError
├── CommandError     The command failed and changed nothing, except that a script keeps its writes up to the error.
│   ├── Compacted    The changes after a cursor are no longer in the log.
│   ├── Diverged     A cursor belongs to another history, usually because the cluster was restored.
│   └── NoSuchKey    UPD or RENAME named a key that does not exist.
├── NotApplied       No node accepted the command. It will never be applied, so it is safe to retry.
│   ├── AuthenticationError  The password is missing or wrong.
│   ├── PermissionDenied     The user may not run the command. This is also a CommandError.
│   ├── TLSError             A certificate was rejected, or only one side uses TLS.
│   └── WrongCluster         Every node belongs to another cluster than the client's.
├── Unknown          The command may have been applied, or may be applied later. Read the data to find out.
└── SubscriptionLost A subscription's connection ended. Messages published since then are not delivered.
"""

from __future__ import annotations

import re

from kvclient.advice import Problem


def code_of(reply: str) -> str:
    """Return the code with which an error reply starts, such as LOADING, or "" if it has none."""
    word = reply.partition(" ")[0]
    return word if word.isupper() else ""


class KVError(Exception):
    """Base class of the client's errors. `text` is the full message, on one line.

    `address` is the node at which the call failed, or "" if it is not known. `reason` says what went wrong there, and
    `advice` says what to do about it, or is "". If several nodes failed, `text` lists them all, and these three fields
    describe one that refused the client, or else the last one.
    """

    def __init__(self, text: str, *, address: str = "", reason: str = "", advice: str = "") -> None:
        super().__init__(text)
        self.text = text
        self.address = address
        self.reason = reason or str(text)
        self.advice = advice

    @property
    def code(self) -> str:
        """The error code, such as ERR, WRONGTYPE or CLUSTERDOWN, or "" if the message does not start with one."""
        return code_of(self.text)


class CommandError(KVError):
    """The command failed, for example because of a wrong argument or type, or a script ended with an error.

    An ordinary command changed nothing. A script keeps the writes that it made before the error, unless the node
    aborted it for exceeding a limit. A script chooses its own `text` and `code`, so do not retry based on them.
    """


class NoSuchKey(CommandError):
    """UPD or RENAME named a key that does not exist."""


class Compacted(CommandError):
    """The changes after the cursor are no longer in the log. Start again with cursor 0."""


class Diverged(CommandError):
    """The cursor belongs to another history, usually because the cluster was restored. Start again with cursor 0."""


class NotApplied(KVError):
    """The command was not applied and never will be, so it is safe to retry."""


class AuthenticationError(NotApplied):
    """The password is missing or wrong, or the user is unknown or disabled. `code` is NOAUTH or WRONGPASS."""

    @property
    def code(self) -> str:
        found = re.search(r"\b(?:NOAUTH|WRONGPASS)\b", self.reason)
        return found[0] if found else ""


class PermissionDenied(CommandError, NotApplied):
    """The user may not run the command, or may not access one of its keys or channels.

    A call that is denied inside a script raises a plain CommandError, because the script keeps its earlier writes.
    """


class TLSError(NotApplied):
    """No TLS connection could be set up, or the node requires one. The client never falls back to plain text."""


class WrongCluster(NotApplied):
    """Every node has another cluster identity than the one that the client has pinned or learned."""


class Unknown(KVError):
    """The command was sent, but its outcome is unknown. It may have been applied, or may be applied later."""


class SubscriptionLost(KVError):
    """A subscription's connection ended. A new subscription does not receive the messages published in between."""


class Refusal(Problem):
    """The reason why a node does not admit this client. `error` is the exception to raise if no other node does."""

    error: type[NotApplied]

    def __new__(cls, reason: str, error: type[NotApplied], advice: str = "") -> Refusal:
        refusal = super().__new__(cls, reason, advice)
        refusal.error = error
        return refusal


_KINDS: dict[str, type[KVError]] = {
    **dict.fromkeys(("LOADING", "CLUSTERDOWN", "MISCONF", "OOM"), NotApplied),
    **dict.fromkeys(("NOAUTH", "WRONGPASS"), AuthenticationError),
    "NOPERM": PermissionDenied,
    "COMPACTED": Compacted,
    "DIVERGED": Diverged,
    "UNKNOWN": Unknown,
}
_DISCARDED_FOR_NOPERM = "EXECABORT Transaction discarded because of: NOPERM "
_DISCARDED_FOR_OOM = "EXECABORT Transaction discarded because of: OOM "
FAILOVER_CODES = frozenset({"LOADING", "CLUSTERDOWN"})
"""Errors worth retrying on another node, which may have finished loading or may be able to reach a quorum."""


def from_reply(text: str) -> KVError:
    """Return the exception for an error reply. `text` is the reply without its leading '-'."""
    if text.startswith(_DISCARDED_FOR_OOM):
        return NotApplied(text)
    if text.startswith(_DISCARDED_FOR_NOPERM):
        return PermissionDenied(text)
    return _KINDS.get(text.partition(" ")[0], from_result)(text)


def from_result(text: str) -> KVError:
    """Return the exception for an error inside an EXEC reply. The command ran, whatever the text says."""
    return NoSuchKey(text) if text == "ERR no such key" else CommandError(text)


def from_ambiguous_reply(text: str) -> KVError:
    """Return the exception for an error that could come from either the node or a script."""
    error = from_reply(text)
    if isinstance(error, AuthenticationError | PermissionDenied | Compacted | Diverged):
        return CommandError(text)
    return Unknown(text) if isinstance(error, NotApplied) else error
