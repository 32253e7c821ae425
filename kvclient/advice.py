"""A problem as a reason and a piece of advice, and the advice that depends on how a program is configured.

The constants address users of `kvclient` and of the library. A program with other options, such as `kvnode status`,
maps them to its own wording with `Problem.reworded`.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto
from typing import Self

SEND_PASSWORD = "pass --password-file or --ask-password (password= in Python), or set KVCLIENT_PASSWORD"
USE_TLS = "pass --tls or --tls-ca-file (tls= in Python), or use a rediss:// URL"
USE_TLS_OPTIONS = "use options such as --tls-ca-file (tls= in Python)"
OMIT_TLS = "if the node has no certificate, omit the TLS options, rediss:// and the KVCLIENT_TLS variables"
TRUST_CA = "pass --tls-ca-file (ca_file= of TLS in Python), or set KVCLIENT_TLS_CA_FILE"
SEND_CERTIFICATE = "pass --tls-cert-file and --tls-key-file (cert_file= and key_file= of TLS in Python)"
TRY_CERTIFICATE = f"if it requires a client certificate, {SEND_CERTIFICATE}"
MAY_BE_PEER_PORT = "If this is the node's peer port (by default, the client port plus 10000), use its client port"
CERTIFICATE_OR_PORT = f"{SEND_CERTIFICATE}. {MAY_BE_PEER_PORT}"
"""Without a certificate, a peer port cannot be told from a client port that requires one: both end the handshake."""
USE_CLIENT_PORT = "use the node's client port"


class Cause(Enum):
    """The kind of a Problem. Code decides by the cause, so that a message can be reworded freely."""

    OTHER = auto()
    CONNECTION_REFUSED = auto()
    TIMEOUT = auto()
    LOADING = auto()
    WRONG_PORT = auto()  # a node's peer, HTTP or Sentinel port
    OTHER_SERVICE = auto()  # a server that is no kvnode
    OTHER_MEMBER = auto()  # a node with another id than the expected one
    OTHER_CLUSTER = auto()
    NOT_ADMITTED = auto()  # the login or TLS has failed
    NOT_PERMITTED = auto()  # the user may not run the command


class Problem(str):
    """A message that keeps its parts: the `reason` for a failure, `advice` on what to do or "", and its `cause`."""

    reason: str
    advice: str
    cause: Cause

    def __new__(cls, reason: str, advice: str = "", cause: Cause = Cause.OTHER) -> Self:
        separator = " " if advice[:1].isupper() else "; "  # Advice is either a sentence or a clause.
        problem = super().__new__(cls, reason + separator + advice if advice else reason)
        problem.reason, problem.advice, problem.cause = str(reason), advice, cause
        return problem

    @staticmethod
    def of(failure: object) -> Problem:
        """Return a message, or the message of an exception, as a Problem. Plain text has no advice."""
        message = failure.args[0] if isinstance(failure, Exception) and failure.args else failure
        return message if isinstance(message, Problem) else Problem(str(failure))

    def reworded(self, wording: Mapping[str, str]) -> Problem:
        """Return the problem with its advice replaced, if `wording` has a replacement."""
        return Problem(self.reason, wording.get(self.advice, self.advice), self.cause)


PEER_PORT = Problem("ERR this is a kvnode peer port", USE_CLIENT_PORT, Cause.WRONG_PORT)
HTTP_PORT = Problem("ERR this is the node's HTTP port", "connect to its client port", Cause.WRONG_PORT)
WRONG_PORT_REPLIES = {str(reply): reply for reply in (PEER_PORT, HTTP_PORT)}
"""The exact replies of a node's other ports. They have no error code of their own."""
