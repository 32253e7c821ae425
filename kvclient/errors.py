"""What a call of the client can end with, other than a reply.

KVError
├── CommandError     the command failed and changed nothing, except that a script keeps its writes up to the error
│   └── NoSuchKey    UPD or RENAME of a key that does not exist
├── NotApplied       no node took the command: it was not applied and never will be; sending it again is safe
└── Unknown          it may have been applied, or may yet be: only reading can tell
"""

from __future__ import annotations


class KVError(Exception):
    """Base of all errors that a call raises. `text` is the whole message, one line."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.text = text

    @property
    def code(self) -> str:
        """The first word: ERR, WRONGTYPE, CLUSTERDOWN, … ; "" where no node said anything."""
        word = self.text.partition(" ")[0]
        return word if word.isupper() else ""


class CommandError(KVError):
    """The command failed, for example because of a wrong argument or type, or a script ended with an error.

    An ordinary command changed nothing. A script keeps the writes that it made before the error, unless the node
    aborted it for exceeding a limit. A script chooses its own `text` and `code`, so do not retry based on them.
    """


class NoSuchKey(CommandError):
    """UPD or RENAME of a key that does not exist."""


class NotApplied(KVError):
    """The command was not applied and never will be. Sending it again is safe."""


class Unknown(KVError):
    """The command was sent and its outcome is not known: it may have been applied, or may yet be."""


_KINDS = {"LOADING": NotApplied, "CLUSTERDOWN": NotApplied, "MISCONF": NotApplied, "UNKNOWN": Unknown}
ELSEWHERE_CODES = frozenset({"LOADING", "CLUSTERDOWN"})
"""Not applied, but another node may do better: it may be up, or on the majority's side of a partition."""


def from_reply(text: str) -> KVError:
    """The error that an error reply stands for. `text`: the reply without its leading '-'."""
    return _KINDS.get(text.partition(" ")[0], from_result)(text)


def from_result(text: str) -> KVError:
    """Return the exception for an error inside an EXEC reply. The command ran, whatever the text says."""
    return NoSuchKey(text) if text == "ERR no such key" else CommandError(text)


def from_ambiguous_reply(text: str) -> KVError:
    """Return the exception for an error that could come from either the node or a script."""
    error = from_reply(text)
    return Unknown(text) if isinstance(error, NotApplied) else error
