"""Fetches records and checkpoints from one member with the protocol between nodes, which needs no user.

The client connects to the peer port and sends one request at a time:

    handshake   ["kvnode peer", version, cluster id, own id, "", "records"]
    reply       ["welcome", version], or ["refused", reason] followed by a close
    requests    Fetch -> Fetched, FetchCheckpoint -> CheckpointPiece (see node/peers/wire.py)

The own id is "" for `kvnode backup`, which is not a member. The empty field after it is the expected id of the other
side, and means that any member will do.

Incoming frames have the same limits as between nodes: HELLO_BYTES_MAX during the handshake, then the maximum record
size.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from typing import TypeVar

from kvnode.admin.fetching.errors import (
    CertificateRefused,
    ClientPort,
    FetchError,
    HandshakeRefused,
    Refused,
    TlsRefused,
    Unreachable,
)
from kvnode.admin.fetching.fetcher import CONNECT_S, SILENCE_S
from kvnode.admin.system import REAL_SYSTEM, System
from kvnode.config.config import RECORD_BYTES_MAX
from kvnode.config.members import MEMBER_URI, Address
from kvnode.net.frames import FrameError, Frames, frame, unpack
from kvnode.node.peers import wire
from kvnode.node.peers.links import TLS_REQUIRED, WRONG_CERTIFICATE
from kvnode.node.protocol.checkpoints import CheckpointPiece, FetchCheckpoint
from kvnode.node.protocol.repair import Fetch, Fetched
from kvnode.node.repair.record_fetcher import FETCH_BYTES_MAX
from kvnode.runtime.tls.contexts import uris_of
from kvnode.runtime.tls.errors import explain

NAME_S = 15.0
"""Timeout for DNS resolution. It allows for the resolver to try several servers, for 5 s each."""
RECEIVE_BYTES = 256 * 1024
_RESP_BEGINS = b"-+:$*"
_CONNECTION_LOST = (ssl.SSLEOFError, ssl.SSLZeroReturnError, ssl.SSLSyscallError)

Answer = TypeVar("Answer", Fetched, CheckpointPiece)


class PeerPortTransport:
    """A Transport to a member's peer port."""

    def __init__(
        self,
        address: Address,
        cluster_id: str,
        node_id: str,
        silence_s: float = SILENCE_S,
        tls: ssl.SSLContext | None = None,
        system: System = REAL_SYSTEM,
    ) -> None:
        """Connect and perform the handshake. `node_id` is "" if the caller is not a member. Raises FetchError.

        `tls` comes from `peer_client_context` in runtime/tls/contexts.py."""
        self.address = address
        self._frames = Frames(wire.HELLO_BYTES_MAX)
        self._bodies: list[bytes] = []
        self._last_token = 0
        try:
            found = system.look_up(address.host).result(NAME_S)
        except TimeoutError:
            raise Unreachable(f"cannot connect to {address}: DNS lookup timed out after {NAME_S:.0f} s") from None
        except OSError as error:
            raise Unreachable(f"cannot connect to {address}: {_reason(error)}") from None
        for number, host in enumerate(found, 1):
            try:
                self._socket = system.peer_socket(host, address.port, CONNECT_S)
                break
            except OSError as error:  # Includes TimeoutError.
                if number == len(found):
                    raise Unreachable(f"cannot connect to {address}: {_reason(error)}") from None
        try:
            if tls is not None:
                self._begin_tls(tls)
            self._shake_hands([wire.MAGIC, wire.VERSION, cluster_id, node_id, "", wire.RECORDS])
            self._socket.settimeout(silence_s)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        self._socket.close()

    def fetch(self, after_seq: int, after_checksum: int) -> Fetched:
        return self._fetch(lambda token: Fetch(token, after_seq, after_checksum, FETCH_BYTES_MAX), Fetched)

    def fetch_checkpoint(self, seq: int, offset: int) -> CheckpointPiece:
        return self._fetch(lambda token: FetchCheckpoint(token, seq, offset, FETCH_BYTES_MAX), CheckpointPiece)

    def _fetch(self, make: Callable[[int], wire.RecordsMessage], kind: type[Answer]) -> Answer:
        self._last_token += 1
        question = wire.encode(make(self._last_token))
        try:
            answer = wire.decode(self._ask(question))
        except FrameError as error:
            raise Refused(f"{self.address} sent an invalid reply: {error}") from None
        if not isinstance(answer, kind) or answer.token != self._last_token:
            raise Refused(f"{self.address} sent an unexpected reply: {type(answer).__name__}")
        return answer

    def _begin_tls(self, context: ssl.SSLContext) -> None:
        """Perform the TLS handshake.

        Safety: Nothing is sent to a certificate that is not a member's, unless verification is turned off."""
        try:
            hostname = self.address.host if context.check_hostname else None
            self._socket = secure = context.wrap_socket(self._socket, server_hostname=hostname)
        except OSError as error:
            raise self._failure(error) from None
        is_member = any(uri.startswith(MEMBER_URI) for uri in uris_of(secure.getpeercert()))
        if not is_member and context.verify_mode != ssl.CERT_NONE:
            raise TlsRefused(f"TLS with {self.address} failed: its certificate names no member")

    def _failure(self, error: OSError) -> FetchError:
        if isinstance(error, ssl.SSLError) and not isinstance(error, _CONNECTION_LOST):
            kind = TlsRefused if self._last_token == 0 else Unreachable
            return kind(f"TLS with {self.address} failed: {explain(error)}")
        if isinstance(error, TimeoutError):
            timeout_s = self._socket.gettimeout() or CONNECT_S
            return Unreachable(f"no data received from {self.address} for {timeout_s:g} s")
        if isinstance(error, ssl.SSLError):
            return Unreachable(f"{self.address} closed the connection")
        return Unreachable(f"lost the connection to {self.address}: {_reason(error)}")

    def _shake_hands(self, hello: list[object]) -> None:
        try:
            answer = unpack(self._ask(frame(hello)))
        except FrameError as error:
            raise Refused(f"{self.address} is not a kvnode peer port: {error}") from None
        if answer[:1] != ["welcome"]:
            reason = str(answer[1]) if answer[:1] == ["refused"] and len(answer) > 1 else "no reason given"
            if reason == TLS_REQUIRED:
                raise TlsRefused(f"the member at {self.address} requires TLS with a member or backup certificate")
            kind = CertificateRefused if reason.startswith(WRONG_CERTIFICATE) else HandshakeRefused
            raise kind(f"the member at {self.address} refused the handshake: {reason:.300}")
        self._frames.frame_bytes_max = RECORD_BYTES_MAX + wire.ENVELOPE_BYTES_MAX

    def _ask(self, question: bytes) -> bytes:
        """Send a frame, and return the body of the next frame received."""
        is_first = self._last_token == 0
        try:
            self._socket.sendall(question)
            while not self._bodies:
                data = self._socket.recv(RECEIVE_BYTES)
                if not data:
                    raise Unreachable(f"{self.address} closed the connection")
                if is_first and data[:1] in _RESP_BEGINS:
                    raise ClientPort(f"{self.address} is a client port, not a peer port")
                is_first = False
                self._bodies += self._frames.feed(data)
                if not self._bodies and self._frames.fault is not None:
                    raise FrameError(self._frames.fault)
        except OSError as error:
            raise self._failure(error) from None
        return self._bodies.pop(0)


def _reason(error: OSError) -> str:
    return (error.strerror or str(error)).lower()
