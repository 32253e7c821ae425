"""Tests for fetching records from a faulty member, which runs in a thread on a real socket."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any

import pytest

from kvnode.admin.fetching import peer_port
from kvnode.admin.fetching.errors import ClientPort, FetchError, Refused, Unreachable
from kvnode.admin.fetching.peer_port import PeerPortTransport
from kvnode.config.members import Address
from kvnode.net.frames import Frames, frame, unpack
from kvnode.node.disk_ops import ENDS
from kvnode.node.peers import wire
from kvnode.node.protocol.repair import Fetch, Fetched
from kvnode.node.repair.record_fetcher import FETCH_BYTES_MAX
from tests.support.fake_resolver import fake_resolver

pytestmark = pytest.mark.system

WELCOME = frame(["welcome", wire.VERSION])
Behavior = Callable[["Member"], None]


class Member:
    """The accepting side of one connection."""

    def __init__(self, link: socket.socket) -> None:
        self.link = link
        self._frames = Frames(1024 * 1024)
        self._bodies: list[bytes] = []

    def receive(self) -> bytes:
        while not self._bodies:
            data = self.link.recv(65536)
            assert data, "the client has disconnected"
            self._bodies = self._frames.feed(data)
        return self._bodies.pop(0)

    def hello(self) -> list[Any]:
        return unpack(self.receive())

    def request(self) -> Fetch:
        message = wire.decode(self.receive())
        assert isinstance(message, Fetch)
        return message

    def answer(self, data: bytes) -> None:
        self.link.sendall(data)


@contextmanager
def member(behave: Behavior) -> Iterator[Address]:
    """Accept one connection and run `behave` on it."""
    faults: list[BaseException] = []
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def run() -> None:
            try:
                link, _ = listener.accept()
                with link:
                    link.settimeout(10)
                    behave(Member(link))
            except BaseException as fault:
                faults.append(fault)

        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield Address("127.0.0.1", listener.getsockname()[1])
        finally:
            thread.join(10)
            assert not faults, faults


def connect(address: Address, silence_s: float = 10.0) -> PeerPortTransport:
    return PeerPortTransport(address, "c" * 32, "B", silence_s)


def test_the_client_sends_its_handshake_and_one_request_at_a_time() -> None:
    seen: list[Any] = []

    def behave(other: Member) -> None:
        seen.append(other.hello())
        other.answer(WELCOME)
        for records, why in ((b"first", ""), (b"second", ""), (b"", ENDS)):
            request = other.request()
            seen.append((request.after_seq, request.after_checksum, request.bytes_max))
            other.answer(wire.encode(Fetched(request.token, records, why, True)))

    with member(behave) as address, closing(connect(address)) as client:
        answers = [client.fetch(seq, seq * 10) for seq in (0, 4, 9)]
    assert seen == [
        ["kvnode peer", wire.VERSION, "c" * 32, "B", "", "records"],
        (0, 0, FETCH_BYTES_MAX),
        (4, 40, FETCH_BYTES_MAX),
        (9, 90, FETCH_BYTES_MAX),
    ]
    assert [(answer.records, answer.why, answer.leads) for answer in answers] == [
        (b"first", "", True),
        (b"second", "", True),
        (b"", "ends", True),
    ]


def test_fragmented_and_large_replies_are_reassembled() -> None:
    records = bytes(range(256)) * 8192

    def behave(other: Member) -> None:
        other.hello()
        for byte in WELCOME:
            other.answer(bytes([byte]))
        other.answer(wire.encode(Fetched(other.request().token, records, "", False)))

    with member(behave) as address, closing(connect(address)) as client:
        assert client.fetch(0, 0).records == records


def test_a_refused_connection_is_reported() -> None:
    with closing(socket.create_server(("127.0.0.1", 0))) as listener:
        address = Address("127.0.0.1", listener.getsockname()[1])
    with pytest.raises(Unreachable, match=rf"cannot connect to {address}: connection refused"):
        connect(address)


def test_an_unknown_or_invalid_hostname_is_unreachable() -> None:
    with fake_resolver() as names:
        names.answer("b.test", error=socket.gaierror(socket.EAI_NONAME, "Name or service not known"))
        with pytest.raises(Unreachable, match=r"cannot connect to b\.test:1: name or service not known"):
            connect(Address("b.test", 1))
        with pytest.raises(Unreachable, match=r"cannot connect to b\.\.test:1: invalid hostname"):
            connect(Address("b..test", 1))


def test_a_dns_lookup_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_port, "NAME_S", 0.01)
    with fake_resolver(), pytest.raises(Unreachable, match=r"cannot connect to b\.test:1: DNS lookup timed out after"):
        connect(Address("b.test", 1))


def test_all_addresses_of_a_name_are_tried() -> None:
    def behave(other: Member) -> None:
        other.hello()
        other.answer(WELCOME)

    with fake_resolver() as names, member(behave) as address:
        names.answer("b.test", "127.0.0.2", "127.0.0.1", "127.0.0.3")
        connect(Address("b.test", address.port)).close()
        names.answer("c.test", "127.0.0.2", "127.0.0.3")
        with pytest.raises(Unreachable, match="connection refused"):
            connect(Address("c.test", address.port))


def test_a_client_port_is_recognized() -> None:
    def behave(other: Member) -> None:
        other.link.recv(4)
        other.answer(b"-ERR Protocol error\r\n")

    with member(behave) as address, pytest.raises(ClientPort, match="is a client port"):
        connect(address)


@pytest.mark.parametrize(
    ("answer", "text"),
    [
        (frame(["refused", "another cluster"]), "refused the handshake: another cluster"),
        (frame(["refused"]), "refused the handshake: no reason given"),
        (frame(["hello"]), "refused the handshake: no reason given"),
        (b"SSH-2.0-OpenSSH_9.2\r\n", "is not a kvnode peer port"),
        (b"\x00\x00\x00\x05hello", "is not a kvnode peer port"),
        (b"\x00\x00\x08\x00", "is not a kvnode peer port"),
    ],
)
def test_a_refused_or_invalid_handshake_raises_refused(answer: bytes, text: str) -> None:
    def behave(other: Member) -> None:
        other.hello()
        other.answer(answer)

    with member(behave) as address, pytest.raises(Refused, match=text):
        connect(address)


@pytest.mark.parametrize(
    ("answer", "text"),
    [
        (wire.encode(Fetched(99, b"x", "", False)), "sent an unexpected reply: Fetched"),
        (wire.encode(Fetch(1, 0, 0, 1)), "sent an unexpected reply: Fetch"),
        (frame([99, 1]), "sent an invalid reply"),
        (b"\xff\xff\xff\xff", "sent an invalid reply"),
        (b"\x00\x00\x00\x01\xc1", "sent an invalid reply"),
    ],
)
def test_an_unexpected_or_invalid_reply_raises_refused(answer: bytes, text: str) -> None:
    def behave(other: Member) -> None:
        other.hello()
        other.answer(WELCOME)
        other.request()
        other.answer(answer)

    with member(behave) as address, closing(connect(address)) as client, pytest.raises(Refused, match=text):
        client.fetch(0, 0)


def test_a_disconnect_during_a_reply_raises_unreachable() -> None:
    def behave(other: Member) -> None:
        other.hello()
        other.answer(WELCOME)
        other.answer(wire.encode(Fetched(other.request().token, b"x" * 1000, "", False))[:500])

    with member(behave) as address, closing(connect(address)) as client, pytest.raises(Unreachable, match="closed"):
        client.fetch(0, 0)


def test_a_request_without_a_reply_times_out() -> None:
    ended = threading.Event()

    def behave(other: Member) -> None:
        other.hello()
        other.answer(WELCOME)
        other.request()
        ended.wait(10)

    with member(behave) as address, closing(connect(address, silence_s=0.05)) as client:
        with pytest.raises(Unreachable, match=r"no data received from .* for 0.05 s"):
            client.fetch(0, 0)
        ended.set()


def test_all_errors_derive_from_records_error() -> None:
    assert issubclass(Unreachable, FetchError)
    assert issubclass(ClientPort, Refused)
    assert issubclass(Refused, FetchError)
    assert not issubclass(Refused, Unreachable)
    assert str(Address("::1", 13000)) == "[::1]:13000"
