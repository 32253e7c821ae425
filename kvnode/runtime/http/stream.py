"""The asyncio protocol of the HTTP port. It applies the client port's TLS settings and passes plaintext on.

This module is compiled, because only a compiled class can inherit from Connection. The rest of the package is not.
"""

from __future__ import annotations

import asyncio
from typing import Any

from kvnode.runtime.tls.connection import Connection
from kvnode.runtime.tls.guard import CLIENT, TlsGuard


class Stream(Connection):
    """The plaintext byte stream of one HTTP connection.

    `owner` is an HttpConnection. `plain_refusal` is sent to a plain client if the port requires TLS."""

    def __init__(self, guard: TlsGuard, owner: Any, plain_refusal: bytes) -> None:
        super().__init__(guard, CLIENT, "")
        self._owner = owner
        self._plain_refusal = plain_refusal

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.attach(transport)
        self._owner.on_connected()

    def data_received(self, data: bytes) -> None:
        if not self.is_new or self.accept_first_bytes(data, self._plain_refusal):
            self._owner.on_input(data)

    def on_handshake_input(self) -> None:
        """Handshakes wait for the HTTP server's share of the event loop, and not among those of the client port."""
        if self._owner is not None:
            self._owner.on_handshake_input()

    def eof_received(self) -> bool:
        self._owner.on_input(b"")
        return True  # Stay half-open, because the client may still read responses.

    def pause_writing(self) -> None:
        if self._owner is not None:
            self._owner.on_backed_up(True)

    def resume_writing(self) -> None:
        if self._owner is not None:
            self._owner.on_backed_up(False)

    def connection_lost(self, error: Exception | None) -> None:
        """Also break the reference cycle, so that the buffers are freed without the garbage collector."""
        self.release_tls()
        owner, self._owner = self._owner, None
        owner.on_closed()
