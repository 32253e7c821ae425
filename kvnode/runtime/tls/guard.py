"""Decides which connections the TLS modes allow, paces handshakes, and reports refusals and expiring certificates.

An established connection outlives the expiry of its certificate, so a forgotten renewal does not stop the whole cluster
at one instant. It ends when its CA is removed from the CA file.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from typing import Any, Final

from kvnode import log_events
from kvnode.runtime.tls.contexts import PeerCertificate, Tls, format_time
from kvnode.runtime.tls.transport import TlsTransport

DIALED: Final = 0
ACCEPTED: Final = 1
CLIENT: Final = 2
"""The kinds of connection, in the order in which their handshakes are served."""

HANDSHAKE_TIMEOUT_S: Final = (5.0, 5.0, 10.0)
"""The time limit of a TLS handshake, for each kind of connection."""
HANDSHAKE_STEP_S: Final = 0.004
"""The time for handshakes in one iteration of the event loop. Each kind of connection gets at least one step."""
REPEAT_S: Final = 300.0
"""A refusal is logged at most once in this time for each host and reason."""
LINES_MAX: Final = 50
"""Limit on distinct refusals per REPEAT_S, for each kind of connection. Any further ones are combined into one line."""
DAY_S: Final = 86_400
EXPIRY_WARNING_DAYS: Final = 30
EVENTS: Final = (log_events.TLS_DIAL_FAILED, log_events.PEER_REFUSED, log_events.CLIENT_REFUSED)


class TlsGuard:
    """The TLS state that all connections share. `tls` is None on a node without a certificate."""

    def __init__(self, loop: asyncio.AbstractEventLoop, logger: Any) -> None:
        self.tls: Tls | None = None
        self.handshakes = self.handshakes_failed = 0
        self.loop = loop
        self._logger = logger
        self._waiting: tuple[dict[TlsTransport, None], ...] = ({}, {}, {})
        self._is_step_due = False
        self._lines: tuple[dict[tuple[str, str], tuple[float, int]], ...] = ({}, {}, {})  # when logged, repetitions
        self._next_expiry_warning_s = 0.0

    def use(self, tls: Tls | None) -> None:
        self.tls = tls
        self._next_expiry_warning_s = 0.0
        self.warn_of_expiry()

    def why_plain_is_refused(self, kind: int) -> str:
        """Return the reason, or "" if a connection of this kind may be plain."""
        tls = self.tls
        if tls is None:
            return ""
        mode = tls.clients if kind == CLIENT else tls.peers
        return "it does not use TLS, which this node requires" if mode == "required" else ""

    def why_certificate_is_refused(self, kind: int, certificate: PeerCertificate | None) -> str:
        """Return why the current files and modes forbid a connection that earlier ones may have verified, or ""."""
        tls = self.tls
        if tls is None:
            return ""
        if certificate is None:
            return "it sent no certificate" if kind != CLIENT or tls.client_certificates == "required" else ""
        return "the CA of its certificate is no longer trusted" if tls.trusted.isdisjoint(certificate.chain) else ""

    def fields(self) -> Iterator[tuple[str, object]]:
        tls = self.tls
        yield "tls", int(tls is not None)
        if tls is not None:
            yield "tls_clients", tls.clients
            yield "tls_client_certificates", tls.client_certificates
            yield "tls_peers", tls.peers
            yield "tls_certificate_expires", tls.expires_s
            yield "tls_ca_expires", tls.ca_expires_s
            yield "tls_certificate_serial", tls.serial
        yield "tls_handshakes", self.handshakes
        yield "tls_handshakes_failed", self.handshakes_failed

    # Handshakes

    def queue_handshake(self, kind: int, transport: TlsTransport) -> None:
        self._waiting[kind][transport] = None
        self._schedule_step()

    def _schedule_step(self) -> None:
        if not self._is_step_due and any(self._waiting):
            self._is_step_due = True
            self.loop.call_soon(self._step)

    def _step(self) -> None:
        """Continue handshakes for a short time only, so that a wave of clients does not delay the heartbeats."""
        self._is_step_due = False
        deadline_s = time.monotonic() + HANDSHAKE_STEP_S
        for waiting in self._waiting:
            while waiting:
                transport = next(iter(waiting))
                del waiting[transport]
                transport.continue_handshake()
                if time.monotonic() >= deadline_s:
                    break
        self._schedule_step()

    # The server log

    def log_refusal(self, kind: int, address: str, reason: str, member: str = "", level: str = "warning") -> None:
        """Log a refusal, or count it if it repeats a recent one. The count goes into the next such line."""
        now_s, lines = self.loop.time(), self._lines[kind]
        key = (member or address.rpartition(":")[0], reason)
        if key not in lines and len(lines) >= LINES_MAX:
            for old in [old for old, (logged_s, _) in lines.items() if now_s - logged_s >= REPEAT_S]:
                del lines[old]
            if len(lines) >= LINES_MAX:
                key = ("", "")
        logged_s, times = lines.get(key, (now_s - 2 * REPEAT_S, 0))
        if now_s - logged_s < REPEAT_S:
            lines[key] = (logged_s, times + 1)
            return
        lines[key] = (now_s, 0)
        fields = ({"member": member} if member else {}) | {"address": address, "reason": reason}
        getattr(self._logger, level)(EVENTS[kind], **fields, **({"times": times + 1} if times else {}))

    def warn_of_expiry(self) -> None:
        """Log once a day that a certificate expires soon, and at once when it has expired."""
        tls, now_s = self.tls, time.time()
        if tls is None or now_s < self._next_expiry_warning_s:
            return
        self._next_expiry_warning_s = now_s + DAY_S
        for what, end_s in (("this node's certificate", tls.expires_s), ("the CA's certificate", tls.ca_expires_s)):
            if end_s <= now_s:
                self._logger.error(f"{what} has expired, so new TLS connections fail", expired=format_time(end_s))
                continue
            self._next_expiry_warning_s = min(self._next_expiry_warning_s, end_s)
            if end_s - now_s <= EXPIRY_WARNING_DAYS * DAY_S:
                days = int((end_s - now_s) // DAY_S)
                self._logger.warning(f"{what} expires soon; renew it", expires=format_time(end_s), days_left=days)
