"""Tests TLS connections against a real Hub and event loop. The test takes the place of the node."""

from __future__ import annotations

import asyncio
import random
import socket
import ssl
import time
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
import uvloop
from structlog.testing import CapturingLogger

from kvnode.access.state import Access
from kvnode.config.config import Config, Member
from kvnode.node import events as ev
from kvnode.node.peers.contacts import Contacts
from kvnode.node.sessions.clients import CLIENT_CONNECTED
from kvnode.runtime.connections import ClientConnection, Hub, LinkConnection
from kvnode.runtime.tls import connection as tls_connection
from kvnode.runtime.tls import guard as tls_guard
from kvnode.runtime.tls.contexts import load_tls, peer_client_context
from kvnode.runtime.tls.guard import CLIENT, DAY_S, LINES_MAX, REPEAT_S, TlsGuard
from tests.support.certificates import Authority

pytestmark = pytest.mark.system

MEMBERS = tuple(Member(id, "127.0.0.1", 1, "127.0.0.1", 2) for id in "ABC")


class Server:
    """A Hub with both ports. Its event loop runs only inside `run_until`."""

    def __init__(self, directory, stack):
        self.stack = stack
        self.authority = Authority(directory)
        self.config = Config("A", Path("data"), MEMBERS, handshakes_max=8, **self.authority.node_options("A"))
        self.loop, self.logger, self.errors = uvloop.new_event_loop(), CapturingLogger(), []
        self.loop.set_exception_handler(lambda _, context: self.errors.append(context))
        self.hub = Hub(self.config, Access(), self.loop, self.logger, lambda: None)
        self.hub.machine = self.hub.node = SimpleNamespace(contacts=Contacts(self.config))
        self.reload()
        self.listeners = {
            kind: self.loop.run_until_complete(self.loop.create_server(lambda k=kind: k(self.hub), "127.0.0.1", 0))
            for kind in (ClientConnection, LinkConnection)
        }

    def reload(self, **settings):
        self.hub.use_tls(load_tls(replace(self.config, **settings)))

    def run_until(self, condition):
        async def poll():
            async with asyncio.timeout(15):
                while not condition():  # noqa: ASYNC110 - the conditions have no event
                    await asyncio.sleep(0.001)

        self.loop.run_until_complete(poll())

    def events(self, wanted):
        return [arguments for kind, arguments in self.hub.events if kind is wanted]

    def received(self):
        return b"".join(data for _, data in self.events(ev.CLIENT_BYTES))

    def reasons(self):
        return [call.kwargs.get("reason") for call in self.logger.calls]

    def close(self):
        for each in [*self.hub.clients.values(), *self.hub.links.values()]:
            each.transport.abort()
        for listener in self.listeners.values():
            listener.close()
        self.run_until(lambda: not self.hub.clients and not self.hub.links)
        self.loop.close()
        assert not self.errors


class Caller:
    """The other end of a connection, with control over each byte. `accepted` is the server's end."""

    def __init__(self, server, files=(None, None), kind=ClientConnection, context=None, session=None):
        self.server = server
        self.socket = server.stack.enter_context(
            socket.create_connection(server.listeners[kind].sockets[0].getsockname())
        )
        self.socket.setblocking(False)
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.context = context or peer_client_context(*files, server.authority.ca_file)
        self.tls = self.context.wrap_bio(self.incoming, self.outgoing, session=session)
        table = server.hub.clients if kind is ClientConnection else server.hub.links
        before = set(table)
        server.run_until(lambda: set(table) - before)
        self.accepted = table[max(table)]

    def _receive(self):
        with suppress(BlockingIOError):
            while data := self.socket.recv(1 << 20):
                self.incoming.write(data)
            self.incoming.write_eof()

    def hello(self):
        with suppress(ssl.SSLWantReadError):
            self.tls.do_handshake()
        return self.outgoing.read()

    def handshake(self):
        """With TLS 1.3, the last flight is held back until the next `send`."""

        def is_done():
            self.socket.sendall(self.outgoing.read())
            self._receive()
            with suppress(ssl.SSLWantReadError):
                self.tls.do_handshake()
                return True
            return False

        self.server.run_until(is_done)
        return self

    def send(self, data=b""):
        if data:
            self.tls.write(data)
        self.socket.sendall(self.outgoing.read())

    def establish(self):
        self.handshake().send()
        self.server.run_until(lambda: self.accepted.secure.is_established)
        return self

    def read_until_close_notify(self):
        parts = []

        def has_ended():
            self._receive()
            with suppress(ssl.SSLWantReadError):
                with suppress(ssl.SSLZeroReturnError):
                    while part := self.tls.read(65536):
                        parts.append(part)
                return True
            return False

        self.server.run_until(has_ended)
        return b"".join(parts)

    @property
    def is_closed(self):
        return self.accepted.transport.is_closing()


@pytest.fixture
def server(tmp_path):
    with ExitStack() as stack:
        made = Server(tmp_path, stack)
        yield made
        made.close()


@pytest.mark.parametrize("end", ["fin", "close_notify"])
def test_a_request_that_comes_with_the_handshake_and_a_half_close_gets_its_reply(server, end):
    caller = Caller(server).handshake()
    caller.tls.write(b"request" * 5000)
    if end == "close_notify":
        with suppress(ssl.SSLWantReadError):
            caller.tls.unwrap()
    caller.send()
    caller.socket.shutdown(socket.SHUT_WR)
    server.run_until(lambda: server.events(ev.CLIENT_EOF))
    assert server.received() == b"request" * 5000
    caller.accepted.write(b"reply")
    caller.accepted.transport.close()
    assert caller.read_until_close_notify() == b"reply"
    assert len(server.events(ev.CLIENT_EOF)) == 1


def test_a_large_reply_waits_as_plaintext_counts_as_unread_and_keeps_its_order(server):
    caller, large = Caller(server).establish(), random.randbytes(20_000_000)
    connection = caller.accepted
    connection.write(large)
    assert connection.is_backed_up
    assert (
        connection.raw.get_write_buffer_size() < 1_000_000 < 15_000_000 < connection.transport.get_write_buffer_size()
    )
    connection.write(b"next")
    connection.transport.close()
    assert caller.read_until_close_notify() == large + b"next"


def test_the_backlog_of_a_tls_client_is_counted_and_sent(server):
    caller, large = Caller(server).establish(), random.randbytes(20_000_000)
    connection = caller.accepted
    server.hub.output.add(connection.id, connection, large)
    server.run_until(connection.raw.get_write_buffer_size)
    assert server.hub.unsent().clients[connection.id] >= len(large)
    connection.close()
    assert caller.read_until_close_notify() == large


def test_a_connection_with_part_of_a_record_is_not_corked(server):
    caller = Caller(server).establish()
    caller.tls.write(b"request")
    record = caller.outgoing.read()
    caller.socket.sendall(record[:-1])
    server.run_until(caller.accepted.secure.has_unread_input)
    assert not caller.accepted.cork()
    caller.socket.sendall(record[-1:])
    server.run_until(lambda: server.received() == b"request")
    assert caller.accepted.cork()


def test_write_now_reaches_the_socket_without_the_event_loop(server):
    caller = Caller(server, server.authority.member("B"), LinkConnection).establish()
    caller.accepted.write_now(b"heartbeat")
    caller.socket.settimeout(10)
    caller.incoming.write(caller.socket.recv(1000))
    assert caller.tls.read(100) == b"heartbeat"


def test_each_iteration_serves_members_first_and_only_some_clients(server, monkeypatch):
    monkeypatch.setattr(tls_guard, "HANDSHAKE_STEP_S", 0)
    callers = [Caller(server) for _ in range(5)] + [Caller(server, server.authority.member("B"), LinkConnection)]
    served = []
    for caller in callers:
        caller.accepted.data_received(caller.hello())
        caller.accepted.secure.continue_handshake = lambda caller=caller: served.append(callers.index(caller))
    server.loop.call_soon(served.append, "next iteration")
    server.run_until(lambda: len(served) == 7)
    assert served == [5, 0, "next iteration", 1, 2, 3, 4]


def test_unfinished_handshakes_count_and_time_out(server, monkeypatch):
    links = [Caller(server, kind=LinkConnection) for _ in range(8)]
    silent, begun, done = Caller(server), Caller(server).handshake(), Caller(server).establish()
    links[0].handshake()
    links.append(Caller(server, kind=LinkConnection))
    assert [link.is_closed for link in links] == [True] + [False] * 8
    assert len(server.events(CLIENT_CONNECTED)) == 3
    assert not server.events(ev.LINK_ACCEPTED)
    server.logger.calls.clear()
    monkeypatch.setattr(tls_connection, "HANDSHAKE_TIMEOUT_S", (0, 0, 0))
    server.hub.check_tls()
    assert all(caller.is_closed for caller in [*links, silent, begun])
    assert not done.is_closed
    assert server.reasons() == ["the TLS handshake timed out"]


def test_stricter_modes_close_what_they_forbid(server):
    server.reload(tls_clients="optional", tls_peers="accept")
    plain, link, anonymous = Caller(server), Caller(server, kind=LinkConnection), Caller(server).establish()
    certified = Caller(server, server.authority.client("app")).establish()
    plain.socket.sendall(b"PING\r\n")
    link.socket.sendall(b"\0")
    server.run_until(lambda: server.received() and server.events(ev.LINK_BYTES))
    assert dict(server.hub.tls_fields()).items() >= {("plain_clients", 1), ("plain_peer_links", 1)}
    for settings, closed in [
        ({"tls_clients": "optional", "tls_peers": "dial"}, 0),
        ({"tls_clients": "optional"}, 1),
        ({}, 2),
        ({"tls_client_certificates": "required"}, 3),
    ]:
        server.reload(**settings)
        assert [each.is_closed for each in (link, plain, anonymous, certified)] == [n < closed for n in range(4)]


def test_a_renewal_closes_nothing_but_removing_a_ca_closes_its_connections(server, tmp_path):
    old, new = server.authority, Authority(tmp_path / "new")
    dependent = [Caller(server, old.client("app")).establish(), Caller(server, old.member("B"), LinkConnection)]
    dependent[1].establish()
    anonymous, late = Caller(server).establish(), Caller(server, old.client("late")).handshake()
    both = tmp_path / "both.pem"
    both.write_bytes(old.ca_file.read_bytes() + new.ca_file.read_bytes())
    server.reload(**old.node_options("A"))
    server.reload(**new.node_options("A") | {"tls_ca_file": str(both)})
    assert not any(caller.is_closed for caller in dependent)
    server.reload(**new.node_options("A"))
    assert all(caller.is_closed for caller in dependent)
    assert not anonymous.is_closed
    late.send(b"request")
    server.run_until(lambda: late.is_closed or server.received())
    assert not server.received()


def test_the_renewal_of_a_ca_closes_nothing(server):
    authority = server.authority
    callers = [Caller(server, authority.client("app")).establish()]
    link = Caller(server, authority.member("B"), LinkConnection).establish()
    authority.ca_file.write_bytes(authority.reissued(-9, -1) + authority.reissued(-2, 100))
    server.reload()
    callers += [link, Caller(server, authority.client("later")).establish()]
    assert not any(caller.is_closed for caller in callers)
    assert not link.accepted.is_outdated("B")


def test_a_certificate_from_a_new_ca_replaces_the_links_member_by_member(server, tmp_path):
    old, new, both = server.authority, Authority(tmp_path / "new"), tmp_path / "both.pem"
    both.write_bytes(old.ca_file.read_bytes() + new.ca_file.read_bytes())
    first, second, backup = (
        Caller(server, files, LinkConnection).establish() for files in (old.member("B"), old.member("C"), old.backup())
    )
    rounds, close_links = [], server.hub._close_outdated_links

    def record_round(member_id):
        close_links(member_id)
        rounds.append((first.is_closed, second.is_closed))

    server.hub._close_outdated_links = record_round
    server.reload(**old.node_options("A"))
    assert not first.accepted.is_outdated("B")
    server.run_until(lambda: len(rounds) == 2)
    server.reload(**new.node_options("A") | {"tls_ca_file": str(both)})
    server.run_until(lambda: len(rounds) == 4)
    assert rounds[1:] == [(False, False), (True, False), (True, True)]
    assert not backup.is_closed


def test_a_resumed_session_ends_with_its_certificate_and_with_a_reload(server, monkeypatch):
    context = peer_client_context(*server.authority.client("app", days=1), server.authority.ca_file)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    first = Caller(server, context=context).establish()
    second = Caller(server, context=context, session=first.tls.session).establish()
    assert second.tls.session_reused
    assert second.accepted.certificate == first.accepted.certificate
    with monkeypatch.context() as patch:
        later_s = time.time() + 2 * DAY_S
        patch.setattr(time, "time", lambda: later_s)
        assert Caller(server, context=context, session=first.tls.session).establish().is_closed
    session = Caller(server, context=context).establish().tls.session
    server.reload()
    assert not Caller(server, context=context, session=session).establish().tls.session_reused


def test_garbage_and_closes_at_any_point_end_only_that_connection(server):
    chance = random.Random(1)
    context = peer_client_context(*server.authority.member("B"), server.authority.ca_file)
    for _ in range(150):
        caller = Caller(server, context=context, kind=chance.choice([ClientConnection, LinkConnection]))
        stage = chance.randrange(3)
        if stage == 0:
            data = bytearray(caller.hello())
        else:
            (caller.handshake if stage == 1 else caller.establish)()
            caller.accepted.write(bytes(chance.choice([1, 200_000, 6_000_000])))
            caller.tls.write(chance.randbytes(chance.choice([1, 20_000])))
            data = bytearray(caller.outgoing.read())
        for _ in range(chance.randrange(3)):
            data[chance.randrange(len(data))] = chance.randrange(256)
        caller.socket.sendall(data[: chance.choice([len(data), chance.randrange(len(data))])])
        if chance.randrange(2):
            server.loop.run_until_complete(asyncio.sleep(0.001))
        caller.socket.close()
        caller.accepted.write(b"late")
        if chance.randrange(2):
            server.loop.run_until_complete(asyncio.sleep(0.001))
        caller.accepted.transport.close()
    server.run_until(lambda: not server.hub.clients and not server.hub.links)
    server.hub.events.clear()
    Caller(server).handshake().send(b"request")
    server.run_until(lambda: server.received() == b"request")


def test_connecting_and_leaving_is_not_logged(server):
    for kind in (ClientConnection, LinkConnection):
        Caller(server, kind=kind).socket.close()
    server.run_until(lambda: server.events(ev.CLIENT_EOF) and not server.hub.links)
    assert not server.logger.calls


class Clock:
    now_s = 0.0

    def time(self):
        return self.now_s


def test_refusals_are_rate_limited():
    clock, logger = Clock(), CapturingLogger()
    guard = TlsGuard(clock, logger)
    for port in range(10):
        guard.log_refusal(CLIENT, f"host:{port}", "reason")
    clock.now_s += REPEAT_S
    guard.log_refusal(CLIENT, "host:1", "reason")
    assert [call.kwargs.get("times") for call in logger.calls] == [None, 10]
    for host in range(1000):
        guard.log_refusal(CLIENT, f"{host}:1", "reason")
    assert len(logger.calls) == 2 + LINES_MAX


def test_expiry_is_logged_daily_from_30_days_before(server, monkeypatch):
    end_s, clock = server.hub.tls_guard.tls.expires_s, Clock()
    monkeypatch.setattr(time, "time", clock.time)
    for days in (31, 29.5, 29.4, 28.4, 0.1, -0.01, -0.02):
        clock.now_s = end_s - days * DAY_S
        server.hub.check_tls()
    logged = [(call.method_name, call.kwargs.get("days_left")) for call in server.logger.calls]
    assert logged == [("warning", 29), ("warning", 28), ("warning", 0), ("error", None)]
