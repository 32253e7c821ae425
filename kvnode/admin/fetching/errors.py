"""The errors of fetching from a member. A message is a sentence without a final period.

- FetchError
    - Unreachable
    - Refused
        - LoginRefused, NotPermitted                                    at a client port
        - HandshakeRefused, TlsRefused, CertificateRefused, ClientPort  at a peer port
    - NoMemberLeft
"""

from __future__ import annotations

from collections.abc import Mapping

from kvnode.admin.errors import Failure
from kvnode.config.members import Address


class FetchError(Failure):
    """A request to a member failed. `reason` is the message without the member's address, if it can be left out."""

    def __init__(self, text: str, reason: str = "") -> None:
        super().__init__(text)
        self.reason = reason or text


class Unreachable(FetchError):
    """The connection could not be established, or was lost. A retry may succeed."""


class Refused(FetchError):
    """The other side refused the request or violated the protocol. A retry will not help."""


class LoginRefused(Refused):
    """The credentials or the TLS settings do not fit the client port."""


class NotPermitted(Refused):
    """The user has logged in, but may not run the command."""


class HandshakeRefused(Refused):
    """The address is a peer port, but the member rejected the handshake."""


class TlsRefused(Refused):
    """One side did not accept the other's certificate, or only one side uses TLS."""


class CertificateRefused(HandshakeRefused, TlsRefused):
    """The certificate is valid, but is not that of this member or of backups."""


class ClientPort(Refused):
    """The other side replied in RESP, so the address is a client port."""


class NoMemberLeft(FetchError):
    """A request has failed at every member. `errors` has the last error of each."""

    def __init__(self, errors: Mapping[Address, Failure]) -> None:
        super().__init__("; ".join(map(str, errors.values())))
        self.errors = errors

    def has(self, kind: type[Failure]) -> bool:
        return any(isinstance(error, kind) for error in self.errors.values())
