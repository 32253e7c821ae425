"""One connection to the HTTP port: parses its requests with h11 and writes the responses, one at a time.

Input is only stored when it arrives. The server calls `step` when it is this connection's turn. Reading pauses until
the stored input is used up, and no request is answered while earlier responses are backed up, so both buffers are
bounded.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from http import HTTPStatus
from typing import Final, Protocol

import h11

from kvnode.config.members import Address
from kvnode.runtime.http.messages import Deferred, HttpRequest, HttpResponse, error_response
from kvnode.runtime.http.stream import Stream
from kvnode.runtime.tls.guard import TlsGuard

HEAD_BYTES_MAX: Final = 16 * 1024
"""Limit on a request line and its headers together."""
PIECE_BYTES: Final = 1024
"""h11 checks the size only of an incomplete request, so it gets the input in pieces."""
REQUEST_S: Final = 10.0
"""The time that a client has to send a request, and to read responses that are backed up."""
FIRST_RESPONSE_S: Final = 5.0
"""At the connection limit, a new connection is preferred to older ones for this long."""
IDLE_S: Final = 120.0
"""A connection is kept for this long after a response, which is more than the usual intervals between scrapes."""

RESP_REFUSAL: Final = b"-ERR this is the node's HTTP port; connect to its client port\r\n"
_TLS_REQUIRED: Final = error_response(HTTPStatus.BAD_REQUEST, "this node requires TLS; use https://").encode_as_last()
_NOT_HTTP: Final = error_response(HTTPStatus.BAD_REQUEST, "this is not a valid HTTP/1.1 request")
_TOO_LARGE: Final = error_response(
    HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, f"the request line and headers exceed {HEAD_BYTES_MAX} bytes"
)
_TOO_SLOW: Final = error_response(HTTPStatus.REQUEST_TIMEOUT, f"the request was not complete after {REQUEST_S:.0f} s")
_READ_ONLY: Final = error_response(
    HTTPStatus.METHOD_NOT_ALLOWED, "this port is read-only; use GET or HEAD", ("Allow", "GET, HEAD")
)
_HAS_BODY: Final = error_response(HTTPStatus.BAD_REQUEST, "a request must not have a body")

_BEGINS_LIKE_HTTP: Final = re.compile(rb"[A-Za-z-]*(\Z| [^\n]*\Z| \S+ HTTP/)")
"""h11 waits for an empty line before it parses anything, and other protocols may never send one."""
_PATH: Final = re.compile(r"(?:https?://[^/?]*)?([^?]*)", re.IGNORECASE)


class Server(Protocol):
    """What a connection needs from the HttpServer."""

    respond: Callable[[HttpRequest], HttpResponse | Deferred]

    def add(self, connection: HttpConnection) -> None: ...
    def remove(self, connection: HttpConnection) -> None: ...
    def want_step(self, connection: HttpConnection) -> None: ...


class HttpConnection:
    """One connection to the HTTP port.

    `active_s` is the time at which the connection was opened or last got a response."""

    def __init__(self, server: Server, guard: TlsGuard) -> None:
        self.stream = Stream(guard, self, _TLS_REQUIRED)
        self.active_s = time.monotonic()
        self._server = server
        self._parser = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
        self._input = bytearray()
        self._local = ""
        self._deferred: tuple[h11.Request, Deferred] | None = None
        self._deadline_s = self.active_s + REQUEST_S
        self._is_idle = self._is_backed_up = self._has_input_ended = self._has_handshake_input = False
        self._was_answered = False

    # Called by Stream

    def on_connected(self) -> None:
        local = self.stream.raw.get_extra_info("sockname")
        self._local = str(Address(*local[:2])) if local else ""
        self._server.add(self)

    def on_input(self, data: bytes) -> None:
        """`data` is empty at the end of the input."""
        if self.stream.transport.is_closing():
            return
        if data:
            self._input += data
            self.stream.transport.pause_reading()
        else:
            self._has_input_ended = True
        self._server.want_step(self)

    def on_handshake_input(self) -> None:
        self._has_handshake_input = True
        self._server.want_step(self)

    def on_backed_up(self, is_backed_up: bool) -> None:
        self._is_backed_up = is_backed_up
        if is_backed_up:
            self._begin_deadline()
        else:
            self._server.want_step(self)

    def on_closed(self) -> None:
        self._server.remove(self)

    # Called by the server

    def step(self) -> None:
        """Continue the TLS handshake, or answer at most one request."""
        if self._has_handshake_input and self.stream.secure is not None:
            self._has_handshake_input = False
            self.stream.secure.continue_handshake()
            return
        # Safety: The TLS settings may have been reloaded since the last request.
        if self._is_backed_up or self.stream.transport.is_closing() or self.stream.close_if_forbidden():
            return
        if self._deferred is not None:
            request, deferred = self._deferred
            if deferred.ready.done():
                self._deferred = None
                self._send(request, deferred.render())
            return
        try:
            event = self._parser.next_event()
            while event is h11.NEED_DATA and self._input:
                self._parser.receive_data(bytes(self._input[:PIECE_BYTES]))
                del self._input[:PIECE_BYTES]
                event = self._parser.next_event()
        except h11.RemoteProtocolError as error:  # Its text may quote a header with a password.
            is_too_large = error.error_status_hint == HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE
            self._close((_TOO_LARGE if is_too_large else _NOT_HTTP).encode_as_last())
            return
        if isinstance(event, h11.Request):
            self._answer(event)
        else:
            self._wait_for_input()

    def eviction_order(self) -> tuple[bool, float]:
        """The least is closed first. A connection that waits for its first response may be a probe, so it goes last."""
        return not self._was_answered and time.monotonic() - self.active_s < FIRST_RESPONSE_S, self.active_s

    def close_if_overdue(self, now_s: float) -> None:
        stream = self.stream
        stream.close_if_forbidden()
        stream.close_if_handshake_is_overdue(now_s)
        if now_s < self._deadline_s:
            return
        if self._is_backed_up or stream.transport.is_closing():
            stream.transport.abort()
        else:
            self._close(_TOO_SLOW.encode_as_last() if self._parser.trailing_data[0] else b"")

    # Requests

    def _wait_for_input(self) -> None:
        partial = self._parser.trailing_data[0]
        if not _BEGINS_LIKE_HTTP.match(partial):
            self._close(RESP_REFUSAL if partial.startswith(b"*") else _NOT_HTTP.encode_as_last())
        elif self._has_input_ended:
            self._close(_NOT_HTTP.encode_as_last() if partial else b"")
        else:
            if partial and self._is_idle:
                self._begin_deadline()
            self.stream.transport.resume_reading()

    def _answer(self, request: h11.Request) -> None:
        parser, headers = self._parser, dict(request.headers)
        has_body = b"transfer-encoding" in headers or bool(headers.get(b"content-length", b"").strip(b"0"))
        if not request.http_version.startswith(b"1."):
            self._close(_NOT_HTTP.encode_as_last())
            return
        if request.method not in (b"GET", b"HEAD"):
            response = _READ_ONLY
        elif has_body:
            response = _HAS_BODY
        else:
            parser.next_event()  # This is the end of the request.
            path = _PATH.findall(request.target.decode("latin-1"))[0] or "/"
            answer = self._server.respond(HttpRequest(path, headers, self.stream.address, self._local))
            if isinstance(answer, Deferred):
                self._deferred = (request, answer)
                self._begin_deadline()
                answer.ready.add_done_callback(lambda _: self._server.want_step(self))
                return
            response = answer
        self._send(request, response)

    def _send(self, request: h11.Request, response: HttpResponse) -> None:
        parser, status = self._parser, response.status
        closes = parser.their_state is h11.SEND_BODY
        data = parser.send(h11.Response(status_code=status, reason=status.phrase, headers=response.headers(closes)))
        if request.method != b"HEAD":
            data += parser.send(h11.Data(response.body))
        data += parser.send(h11.EndOfMessage())
        if parser.our_state is not h11.DONE or parser.their_state is not h11.DONE:
            self._close(data)
            return
        parser.start_next_cycle()
        self.active_s, self._was_answered = time.monotonic(), True
        self._is_idle, self._deadline_s = True, self.active_s + IDLE_S
        self.stream.transport.write(data)
        self._server.want_step(self)

    def _begin_deadline(self) -> None:
        self._is_idle, self._deadline_s = False, time.monotonic() + REQUEST_S

    def _close(self, last: bytes) -> None:
        self._begin_deadline()
        self.stream.transport.write(last)
        self.stream.transport.close()
