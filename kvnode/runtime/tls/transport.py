"""TLS over a plain transport, with ssl.MemoryBIO.

The event loop's own TLS is not suitable. It hides unfinished handshakes from the connection limits and large replies
from the output limits, loses replies after a half-close, and cannot share a port with plain connections.
"""

from __future__ import annotations

import asyncio
import ssl
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

RECORD_BYTES: Final = 16 * 1024
"""The most plaintext that a TLS record holds. A read of this size leaves none behind in the SSL object."""
SLICE_BYTES: Final = 128 * 1024
"""A larger write is encrypted in slices, as the socket takes them."""
STEP_BYTES: Final = 1024 * 1024
"""How much of its backlog a connection encrypts in one iteration of the event loop."""
WRITE_COST_BYTES: Final = 2048
"""What each write counts toward STEP_BYTES, in addition to its size."""
EARLY_INPUT_BYTES_MAX: Final = 64 * 1024
"""Reading pauses when this much input waits for the next step of the handshake."""


class TlsTransport:
    """A protocol to the socket's transport, and a transport to `owner`.

    `owner` is a protocol with three more methods: `on_handshake_input` asks it to call `continue_handshake` soon, and
    `on_tls_established` and `on_tls_failed(error)` report the outcome. The owner is backed up while the socket's
    transport is, and while there is a backlog of plaintext.

    Safety: An SSL object is not thread-safe. The pulse thread writes only while it holds `links_lock`
    (runtime/pulse.py).
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        raw: asyncio.Transport,
        owner: Any,
        context: ssl.SSLContext,
        is_server: bool,
    ) -> None:
        self.is_established = False
        self._loop = loop
        self._raw = raw
        self._owner = owner
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self.session = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server)
        # These run for every request. SSLObject's own read and write only add a Python call to those of `_sslobj`.
        session: Any = self.session
        self._decrypt: Callable[[int], bytes] = session._sslobj.read
        self._encrypt: Callable[[object], object] = session._sslobj.write
        self._feed: Callable[[bytes], object] = self._incoming.write
        self._drain: Callable[[], bytes] = self._outgoing.read
        self._send: Callable[[bytes], None] = raw.write
        self._deliver: Callable[[bytes], None] = owner.data_received
        self._backlog: deque[memoryview] = deque()
        self._backlog_bytes = 0
        self._is_writable = False  # The handshake is complete, and the connection is not closing.
        self._is_closing = False
        self._is_step_due = False
        self._is_raw_backed_up = False
        self._is_owner_backed_up = False
        self._is_paused_by_owner = False
        self._has_partial_record = False
        self._has_input_ended = False
        self.move_to(raw)

    def move_to(self, raw: asyncio.Transport) -> None:
        self._raw, self._send = raw, raw.write
        this: Any = self
        raw.set_protocol(this)

    # The handshake

    def continue_handshake(self) -> None:
        """Process the input that has arrived. This can take milliseconds."""
        if self.is_established or self.is_closing():
            return
        try:
            self.session.do_handshake()
        except ssl.SSLWantReadError:
            self._flush()
            if self._has_input_ended:
                self.abort()
            elif not self._is_paused_by_owner:
                self._raw.resume_reading()
            return
        except ssl.SSLError as error:
            self._fail(error)
            return
        self._flush()
        self.is_established = self._is_writable = True
        if not self._is_paused_by_owner:
            self._raw.resume_reading()
        self._owner.on_tls_established()
        has_input_ended, self._has_input_ended = self._has_input_ended, False
        if self._incoming.pending and not self.is_closing():
            self.data_received(b"")
        if has_input_ended:
            self._end_input()

    def _flush(self) -> None:
        if self._outgoing.pending:
            self._send(self._drain())

    def _fail(self, error: ssl.SSLError) -> None:
        """Send the alert that tells the other side why, unless it would have to wait."""
        self._owner.on_tls_failed(error)
        if self._raw.get_write_buffer_size():
            self.abort()
        else:
            self._flush()
            self._stop_writing()
            self._raw.close()

    def _stop_writing(self) -> None:
        self._is_writable = False
        self._is_closing = True
        self._backlog.clear()
        self._backlog_bytes = 0

    # The protocol of the socket's transport

    def data_received(self, data: bytes) -> None:
        if self._has_input_ended:
            return  # Whatever follows a close_notify is ignored.
        self._feed(data)
        if not self.is_established:
            if self._incoming.pending > EARLY_INPUT_BYTES_MAX:
                self._raw.pause_reading()
            self._owner.on_handshake_input()
            return
        parts: list[bytes] = []
        try:
            part = self._decrypt(RECORD_BYTES)
            self._has_partial_record = False
            if part and not self._incoming.pending:
                self._deliver(part)
                return
            while part:
                parts.append(part)
                if not self._incoming.pending:
                    break
                part = self._decrypt(RECORD_BYTES)
            has_ended = not part
        except ssl.SSLWantReadError:
            self._has_partial_record = True
            has_ended = False
            self._flush()
        except ssl.SSLError as error:
            self._fail(error)
            return
        if parts:
            self._deliver(b"".join(parts))
        if has_ended:
            self._end_input()

    def eof_received(self) -> bool:
        """An end without close_notify is accepted, because both protocols delimit their own messages."""
        if self.is_established:
            self._end_input()
        else:
            self._has_input_ended = True
            self._owner.on_handshake_input()
        return True

    def _end_input(self) -> None:
        if not self._has_input_ended and not self.is_closing():
            self._has_input_ended = True
            if not self._owner.eof_received():
                self.close()

    def connection_lost(self, error: Exception | None) -> None:
        """Also break the reference cycle, so that the SSL object's buffers are freed without the garbage collector."""
        self._stop_writing()
        owner, self._owner = self._owner, None
        self._deliver = ignore
        owner.connection_lost(error)

    def pause_writing(self) -> None:
        self._is_raw_backed_up = True
        self._report_back_pressure()

    def resume_writing(self) -> None:
        self._is_raw_backed_up = False
        self._schedule_step()
        self._report_back_pressure()

    def _report_back_pressure(self) -> None:
        is_backed_up = self._is_raw_backed_up or self._backlog_bytes > 0
        if is_backed_up != self._is_owner_backed_up and self._owner is not None:
            self._is_owner_backed_up = is_backed_up
            if is_backed_up:
                self._owner.pause_writing()
            else:
                self._owner.resume_writing()

    # The transport of the owner

    def write(self, data: bytes) -> None:
        """Before the handshake is complete, the node writes only an error that precedes a close. That is dropped."""
        if not self._is_writable or not data:
            return
        if not self._backlog_bytes and len(data) <= SLICE_BYTES:
            self._write_encrypted(data)
            return
        self._backlog.append(memoryview(data))
        self._backlog_bytes += len(data)
        if len(self._backlog) == 1:
            self._encrypt_backlog()

    def _write_encrypted(self, data: object) -> None:
        try:
            self._encrypt(data)
        except ssl.SSLError as error:
            self._fail(error)
            return
        self._send(self._drain())

    def _encrypt_backlog(self) -> None:
        backlog, left = self._backlog, STEP_BYTES
        while backlog and left > 0 and not self._is_raw_backed_up and not self._raw.is_closing():
            piece = backlog.popleft()
            if len(piece) > SLICE_BYTES:
                backlog.appendleft(piece[SLICE_BYTES:])
                piece = piece[:SLICE_BYTES]
            self._backlog_bytes -= len(piece)
            left -= len(piece) + WRITE_COST_BYTES
            self._write_encrypted(piece)
        if self._raw.is_closing():
            return
        self._schedule_step()
        self._report_back_pressure()
        if self._is_closing and not backlog:
            self._finish_closing()

    def _schedule_step(self) -> None:
        if self._backlog_bytes and not self._is_raw_backed_up and not self._is_step_due:
            self._is_step_due = True
            self._loop.call_soon(self._step)

    def _step(self) -> None:
        self._is_step_due = False
        self._encrypt_backlog()

    def close(self) -> None:
        """Stop reading, and close once everything is sent."""
        if self.is_closing():
            return
        self._is_closing = True
        self._is_writable = False
        if self._backlog_bytes:
            self._raw.pause_reading()
        else:
            self._finish_closing()

    def _finish_closing(self) -> None:
        if self.is_established:
            with suppress(ssl.SSLError):  # This sends close_notify. The answer is not awaited.
                self.session.unwrap()
            self._flush()
        self._raw.close()

    def abort(self) -> None:
        self._stop_writing()
        self._raw.abort()

    def is_closing(self) -> bool:
        return self._is_closing or self._raw.is_closing()

    def has_unread_input(self) -> bool:
        """Whether bytes have been read from the socket that the owner has not received yet."""
        return self._has_partial_record or self._incoming.pending > 0

    def pause_reading(self) -> None:
        self._is_paused_by_owner = True
        self._raw.pause_reading()

    def resume_reading(self) -> None:
        self._is_paused_by_owner = False
        if not self._is_closing:
            self._raw.resume_reading()

    def get_write_buffer_size(self) -> int:
        return self._raw.get_write_buffer_size() + self._backlog_bytes

    def get_extra_info(self, name: str) -> Any:
        return self._raw.get_extra_info(name)


def ignore(data: bytes) -> None:
    """Drop data that has nowhere to go."""
