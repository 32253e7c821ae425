"""The part that client and peer connections share: choosing between TLS and plain, and applying the TLS modes."""

from __future__ import annotations

import asyncio
import ssl
import time
from collections.abc import Callable
from typing import Any, Final, cast

from kvnode.config.members import Address
from kvnode.runtime.tls.contexts import PeerCertificate, Tls
from kvnode.runtime.tls.errors import explain
from kvnode.runtime.tls.guard import CLIENT, DIALED, HANDSHAKE_TIMEOUT_S, TlsGuard
from kvnode.runtime.tls.transport import TlsTransport, ignore

HANDSHAKE_RECORD: Final = b"\x16"
"""The first byte of every TLS connection. No RESP request and no peer handshake begins with it."""
NO_CERTIFICATE: Final = b"-ERR this node has no TLS certificate; connect without TLS\r\n"


class Connection:
    """The base of the connections that may use TLS.

    `raw` is the socket's transport. `transport` is the same object, or `secure` if the connection uses TLS.

    `write` caches the method of `transport`, because it is called for every reply. An accepted connection `is_new`
    until its first byte tells whether it uses TLS."""

    def __init__(self, guard: TlsGuard, kind: int, member_id: str) -> None:
        self.raw: asyncio.Transport
        self.transport: asyncio.Transport
        self.write: Callable[[bytes], None]
        self.secure: TlsTransport | None = None
        self.certificate: PeerCertificate | None = None
        self.is_new = kind != DIALED
        self.address = "?"
        self._guard = guard
        self._kind = kind
        self._member_id = member_id
        self._tls: Tls | None = None  # what the handshake began with, until it has succeeded or failed
        self._since_s = time.monotonic()

    @property
    def is_plain(self) -> bool:
        return not self.is_new and self.secure is None

    def attach(self, transport: asyncio.BaseTransport) -> None:
        self.raw = self.transport = cast(asyncio.Transport, transport)
        # A plain error, such as the one about clients_max, would make a TLS client conclude that this node has no TLS.
        self.write = ignore if self._guard.why_plain_is_refused(self._kind) else self.transport.write
        peer = transport.get_extra_info("peername")
        if peer:
            self.address = str(Address(*peer[:2]))

    def move_to(self, raw: asyncio.Transport) -> None:
        """Continue on another transport of the same socket."""
        if self.secure is None:
            self.attach(raw)
            this: Any = self
            raw.set_protocol(this)
        else:
            self.raw = raw
            self.secure.move_to(raw)

    def fileno(self) -> int:
        return int(self.raw.get_extra_info("socket").fileno())

    def write_now(self, data: bytes) -> None:
        """Write without waiting for the event loop, after any data that is already buffered.

        uvloop holds writes until the end of its iteration, unless they take the buffer above its high-water mark."""
        raw = self.raw
        if not self.transport.is_closing():
            low, high = raw.get_write_buffer_limits()
            raw.set_write_buffer_limits(raw.get_write_buffer_size())
            self.transport.write(data)
            raw.set_write_buffer_limits(high, low)

    def accept_first_bytes(self, data: bytes, tls_required: bytes) -> bool:
        """Return True if the connection is plain and may be. Otherwise begin TLS, or send an error and close."""
        self.is_new = False
        tls = self._guard.tls
        if not data.startswith(HANDSHAKE_RECORD):
            reason = self._guard.why_plain_is_refused(self._kind)
            if not reason:
                self.write = self.transport.write
                return True
            self._refuse(reason, tls_required)
        elif tls is None:
            self._guard.handshakes_failed += 1
            self._refuse("it uses TLS, but this node has no certificate", NO_CERTIFICATE)
        else:
            self.begin_tls(tls).data_received(data)
        return False

    def begin_tls(self, tls: Tls) -> TlsTransport:
        kind = self._kind
        context = tls.for_clients if kind == CLIENT else tls.for_dialing if kind == DIALED else tls.for_accepting
        self._tls = tls
        self._since_s = time.monotonic()
        self.secure = secure = TlsTransport(self._guard.loop, self.raw, self, context, kind != DIALED)
        self.transport = cast(asyncio.Transport, secure)
        self.write = self.transport.write
        return secure

    def _refuse(self, reason: str, error: bytes = b"") -> None:
        self._end_handshake(is_failed=True)
        self._guard.log_refusal(self._kind, self.address, reason, self._member_id)
        if error:
            self.raw.write(error)
            self.raw.close()
        else:
            self.transport.abort()

    def _end_handshake(self, is_failed: bool) -> None:
        if self._tls is not None:
            self._tls = None
            if is_failed:
                self._guard.handshakes_failed += 1
            else:
                self._guard.handshakes += 1

    def close_if_forbidden(self) -> bool:
        """Apply new files and modes, and return whether they close this connection."""
        if self.is_new or self._tls is not None or self.raw.is_closing():
            return False  # It is checked when its first byte arrives, or when its handshake is complete.
        if self.secure is None:
            reason = self._guard.why_plain_is_refused(self._kind)
        else:
            reason = self._guard.why_certificate_is_refused(self._kind, self.certificate)
        if reason:
            self._refuse(reason)
        return bool(reason)

    def close_if_handshake_is_overdue(self, now_s: float) -> None:
        """A client that has sent nothing may stay if it could be a plain one. Closing it is not worth a log line."""
        if (self.is_new or self._tls is not None) and now_s - self._since_s > HANDSHAKE_TIMEOUT_S[self._kind]:
            if not self.is_new:
                self._refuse("the TLS handshake timed out")
            elif self._kind != CLIENT or self._guard.why_plain_is_refused(CLIENT):
                self.transport.abort()

    def release_tls(self) -> None:
        """Call this when the connection is lost."""
        if self._tls is not None and self._kind == DIALED:
            reason = "it closed the connection during the handshake; it may be starting, or run a release without TLS"
            self._guard.log_refusal(DIALED, self.address, reason, self._member_id, "info")
        self._end_handshake(is_failed=True)

    # Called by TlsTransport

    def on_handshake_input(self) -> None:
        if self.secure is not None:
            self._guard.queue_handshake(self._kind, self.secure)

    def on_tls_failed(self, error: ssl.SSLError) -> None:
        self._end_handshake(is_failed=True)
        self._guard.log_refusal(self._kind, self.address, explain(error), self._member_id)

    def on_tls_established(self) -> None:
        """Safety: The files or modes may have changed during the handshake, and resuming a session checks no dates."""
        tls = self._tls
        assert tls is not None
        assert self.secure is not None
        try:
            self.certificate = certificate = tls.certificate_of(self.secure.session)
        except (ValueError, ssl.SSLError) as error:
            self._refuse(f"its certificate cannot be checked: {error}")
            return
        reason = self._guard.why_certificate_is_refused(self._kind, certificate)
        if certificate is not None and certificate.expires_s < time.time():
            reason = "its certificate has expired"
        if reason:
            self._refuse(reason)
        else:
            self._end_handshake(is_failed=False)
            self.on_secured(tls)

    def on_secured(self, tls: Tls) -> None:
        """The handshake, which began under `tls`, is complete and the certificate is acceptable."""
