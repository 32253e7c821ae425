"""Tests that real nodes which require TLS serve the right certificates, and reveal nothing to the wrong ones."""

from __future__ import annotations

import random
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta

import pytest

from kvnode.access import certificates
from kvnode.admin.fetching.errors import HandshakeRefused, TlsRefused
from kvnode.admin.fetching.peer_port import PeerPortTransport
from kvnode.config.members import Address
from kvnode.log.identity import cluster_id
from kvnode.net.frames import frame, unpack
from kvnode.node.peers import wire
from kvnode.node.peers.links import TLS_REQUIRED
from kvnode.runtime.tls.contexts import peer_client_context
from tests.support.certificates import Authority
from tests.support.cluster.harness import HANG_S, Cluster, eventually

CLUSTER_ID = cluster_id("ABC")
NOW = datetime.now(UTC)


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("ca"))


@pytest.fixture(scope="module")
def secured(tmp_path_factory, authority):
    with closing(Cluster(tmp_path_factory.mktemp("cluster"), options={"segment_bytes": "256KiB"})) as cluster:
        cluster.credentials = {"ssl": True, "ssl_ca_certs": str(authority.ca_file)}
        for id in cluster.ids:
            cluster.launch(id, **authority.node_options(id))
        cluster.wait_for_leader()
        cluster.wait_until_all_vote()
        yield cluster


def greet(cluster, context, sender, channel):
    """Send a correct handshake to A, and return its answer, or None if TLS fails."""
    raw = socket.create_connection(cluster.peer_address("A"), 10)
    with raw, suppress(ssl.SSLError, ConnectionError), context.wrap_socket(raw) if context else raw as connection:
        connection.sendall(frame([wire.MAGIC, wire.VERSION, CLUSTER_ID, sender, "A", channel]))
        return unpack(connection.recv(65536)[4:])
    return None


def logged(cluster, id, text):
    return eventually(lambda: cluster.log_text(id).count(text), f"{id} logs {text!r}")


def records(cluster, id, authority, files):
    context = files and peer_client_context(*files, authority.ca_file)
    return closing(PeerPortTransport(Address(*cluster.peer_address(id)), CLUSTER_ID, "", tls=context))


def test_large_values_are_replicated_and_read_at_every_member(secured):
    value = random.randbytes(1_500_000)
    for id in secured.ids:
        client = secured.client(id, **secured.credentials)
        assert client.set(id, value)
        assert client.get(id) == value
        assert secured.info(id, "security")["plain_peer_links"] == 0


def test_a_plain_client_gets_one_error(secured):
    for _ in range(3):
        with secured.connect("B") as plain:
            plain.send(b"SET plain 1\r\nPING\r\n")
            assert plain.rest() == b"-ERR this node requires TLS; connect with rediss:// or --tls\r\n"
    assert secured.client("B", **secured.credentials).get("plain") is None
    assert logged(secured, "B", "client connection refused") == 1


def test_without_a_verified_certificate_the_peer_port_reveals_nothing(secured, authority, tmp_path):
    assert greet(secured, None, "", wire.RECORDS) == ["refused", TLS_REQUIRED]
    assert logged(secured, "A", "it does not use TLS") == 1
    for files, reason in [
        ((None, None), "it sent no certificate"),
        (Authority(tmp_path).member("B"), "its certificate is not signed by a trusted CA"),
        (authority.member("B", days=1, not_before=NOW - timedelta(2)), "its certificate has expired"),
        (authority.member("B", not_before=NOW + timedelta(2)), "its certificate is not yet valid"),
    ]:
        context = peer_client_context(*files, authority.ca_file)
        assert greet(secured, context, "B", wire.CONTROL) is None
        assert greet(secured, context, "", wire.RECORDS) is None
        assert logged(secured, "A", reason) == 1


def test_a_certificate_opens_only_what_it_names(secured, authority):
    handshakes = secured.info("A", "security")["tls_handshakes"]
    cases = [
        (authority.client("B"), "B", wire.CONTROL, "no member"),
        (authority.client("B"), "", wire.RECORDS, "no member"),
        (authority.member("C"), "B", wire.DATA, "member C"),
        (authority.member("X"), "", wire.RECORDS, "member X"),
        (authority.backup(), "B", wire.CONTROL, "a backup"),
        (authority.backup(), "B", wire.RECORDS, "a backup"),
        (authority.backup(), "", wire.CONTROL, "a backup"),
    ]
    for files, sender, channel, name in cases:
        verdict, reason = greet(secured, peer_client_context(*files, authority.ca_file), sender, channel)
        assert verdict == "refused"
        wanted = f"not member {sender!r}" if sender else "but this needs a member or backup certificate"
        assert reason == f"the certificate names {name}, {wanted}"
        logged(secured, "A", reason)
    # B would have dialed again if one of its links had been replaced.
    assert secured.info("A", "security")["tls_handshakes"] == handshakes + len(cases)


def test_records_need_a_member_or_backup_certificate(secured, authority, tmp_path):
    for files in (authority.backup(), authority.member("B")):
        with records(secured, "A", authority, files) as client:
            assert isinstance(client.fetch(0, 0), wire.Fetched)
    for trusted, files, message in [
        (authority, None, "requires TLS with a member or backup certificate"),
        (authority, (None, None), "it requires a certificate"),
        (Authority(tmp_path), authority.backup(), "its certificate is not signed by a trusted CA"),
    ]:
        with pytest.raises(TlsRefused, match=message):
            records(secured, "C", trusted, files)


def test_a_node_in_repair_mode_uses_tls_and_checks_certificates(secured, authority):
    client = secured.client("A", **secured.credentials)
    for number in range(10):
        client.set(f"key{number}", bytes(100_000))
    digest = secured.wait_until_equal()
    secured.kill(*secured.ids)
    sorted(secured.data("C").glob("*.log"))[1].unlink()
    secured.launch("C", **authority.node_options("C"))
    secured.wait_for_info("C", "persistence", state="set aside")
    with pytest.raises(HandshakeRefused, match="the certificate names no member"):
        records(secured, "C", authority, authority.client("app"))
    for id in "AB":
        secured.launch(id, **authority.node_options(id))
    secured.wait_for_leader()
    assert secured.wait_until_equal() == digest


def serve_once(listener, files):
    """Accept one TLS connection, and return what arrives on it."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*files)
    context.num_tickets = 0
    listener.settimeout(HANG_S)
    raw, _ = listener.accept()
    raw.settimeout(HANG_S)
    with context.wrap_socket(raw, server_side=True) as connection:
        return connection.recv(1000)


def test_dialing_node_verifies_the_certificate_before_its_handshake(authority, tmp_path):
    with closing(Cluster(tmp_path)) as cluster, socket.create_server(cluster.peer_address("B")) as listener:
        cluster.launch("A", **authority.node_options("A"))
        assert serve_once(listener, authority.member("C")) == b""
        logged(cluster, "A", "the certificate names member C, not member B")
        assert wire.MAGIC.encode() in serve_once(listener, authority.member("B"))


def test_records_client_sends_its_handshake_only_to_a_member(authority, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(certificates, "MEMBER_URI", "urn:another:service:")
        files = authority.member("A")
    context = peer_client_context(*authority.backup(), authority.ca_file)
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        received = pool.submit(serve_once, listener, files)
        with pytest.raises(TlsRefused, match="its certificate names no member"):
            PeerPortTransport(Address(*listener.getsockname()), CLUSTER_ID, "", tls=context)
        assert received.result() == b""


def test_tls_to_a_node_without_a_certificate_is_explained_at_both_ends(authority, tmp_path):
    with closing(Cluster(tmp_path, "AB")) as cluster:
        cluster.launch("A", **authority.node_options("A"))
        cluster.launch("B")
        assert logged(cluster, "A", "it does not speak TLS") == 1
        assert logged(cluster, "B", "it uses TLS, but this node has no certificate") == 1
        assert logged(cluster, "B", TLS_REQUIRED) == 1
