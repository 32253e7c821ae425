"""The peer messages of RELAY. They need cluster version 4."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class RelayRequest:
    """Asks the receiver to answer `command` for a client that has logged in at the sender."""

    request_id: int
    username: bytes
    password_hash: str
    is_resp3: bool
    command: list[bytes]


@dataclass(frozen=True, slots=True)
class RelayReply:
    """The answer to a RelayRequest. `data` is in the RESP version of the request."""

    request_id: int
    data: bytes
