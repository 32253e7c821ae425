"""Tests loading a node's TLS files, and the messages about unusable ones."""

from __future__ import annotations

import codecs
import random
import ssl
import subprocess
import sys
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from kvclient import TLS
from kvnode.access.certificates import Credential, is_trusted, issue, summarize
from kvnode.config.config import Config
from kvnode.runtime.tls.contexts import TlsError, load_tls
from tests.support.certificates import Authority
from tests.support.cluster.harness import ROOT

NOW = datetime.now(UTC)
PEM, PKCS8 = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


def load(cert, key, ca):
    return load_tls(Config("A", Path("data"), (), tls_cert_file=str(cert), tls_key_file=str(key), tls_ca_file=str(ca)))


def refusal(cert, key, ca):
    with pytest.raises(TlsError) as caught:
        load(cert, key, ca)
    return str(caught.value)


def test_the_serial_and_the_expiry_times_are_read(authority):
    files = authority.member("A")
    own, ca = (x509.load_pem_x509_certificate(path.read_bytes()) for path in (files.cert, authority.ca_file))
    tls = load(*files, authority.ca_file)
    assert tls.serial == f"{own.serial_number:x}"
    assert (tls.expires_s, tls.ca_expires_s) == tuple(each.not_valid_after_utc.timestamp() for each in (own, ca))


@pytest.mark.parametrize(
    "change",
    [
        lambda data: codecs.BOM_UTF8 + data.replace(b"\n", b"\r\n"),
        lambda data: data.decode().encode("utf-16"),
        lambda data: "Zertifikat für A\n".encode("latin-1") + data.rstrip(),
        lambda data: data.replace(b"\n", b" \n  "),
    ],
    ids=["bom and crlf", "utf-16", "comment", "indented"],
)
def test_files_load_however_an_editor_saved_them(authority, change):
    paths = (*authority.member("A"), authority.ca_file)
    serial = load(*paths).serial
    for path in paths:
        path.write_bytes(change(path.read_bytes()))
    assert load(*paths).serial == serial


def test_files_load_on_a_python_without_memfd_create(authority, monkeypatch):
    paths = (*authority.member("A"), authority.ca_file)
    serial = load(*paths).serial
    monkeypatch.delattr("os.memfd_create", raising=False)
    assert load(*paths).serial == serial


def make_ca(name, days, signer=None):
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    issuer = x509.load_pem_x509_certificate(signer.cert_pem).subject if signer else subject
    builder = x509.CertificateBuilder(
        issuer, subject, key.public_key(), x509.random_serial_number(), NOW - timedelta(1), NOW + timedelta(days)
    ).add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    cert = builder.sign(serialization.load_pem_private_key(signer.key_pem, None) if signer else key, hashes.SHA256())
    return Credential(cert.public_bytes(PEM), key.private_bytes(PEM, PKCS8, serialization.NoEncryption()))


def test_a_chain_with_an_intermediate_ca_loads(tmp_path):
    root = make_ca("root", 100)
    middle = make_ca("middle", 50, root)
    own = issue(middle, member="A")
    both, ca = tmp_path / "both.pem", tmp_path / "ca.pem"
    both.write_bytes(own.key_pem + own.cert_pem + middle.cert_pem)
    ca.write_bytes(root.cert_pem)
    assert load(both, both, ca).ca_expires_s == int((NOW + timedelta(50)).timestamp())
    both.write_bytes(own.key_pem + own.cert_pem)
    assert "an intermediate certificate is missing" in refusal(both, both, ca)
    ca.write_bytes(middle.cert_pem)
    assert load(both, both, ca) is not None


def test_kvclient_trusts_an_intermediate_ca_without_its_root(tmp_path):
    middle = make_ca("middle", 50, make_ca("root", 100))
    own = issue(middle, member="A", hosts=["localhost"])
    both, ca = tmp_path / "both.pem", tmp_path / "ca.pem"
    both.write_bytes(own.key_pem + own.cert_pem)
    ca.write_bytes(middle.cert_pem)
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = load(both, both, ca).for_clients.wrap_bio(up, down, server_side=True)
    client = TLS(ca_file=ca).context().wrap_bio(down, up, server_hostname="localhost")
    for side in (client, server):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
    assert client.getpeercert()["issuer"] == ((("commonName", "middle"),),)


@pytest.mark.parametrize("step", [1, -1])
@pytest.mark.parametrize(
    ("periods", "days_left"),
    [
        ([(-9, -1), (-2, 100)], 100),
        ([(-9, 1), (-2, 100)], 100),
        ([(-9, 10), (5, 100), (90, 20_000)], 20_000),
        ([(-9, 10), (20, 100)], 10),
    ],
    ids=["expired", "about to expire", "renewed ahead", "gap"],
)
def test_a_ca_lasts_as_long_as_its_renewals(authority, periods, days_left, step):
    authority.ca_file.write_bytes(b"".join(authority.reissued(*period) for period in periods[::step]))
    tls = load(*authority.member("A"), authority.ca_file)
    assert round((tls.ca_expires_s - NOW.timestamp()) / 86_400) == days_left


def test_a_ca_with_the_same_name_and_another_key_is_no_renewal(tmp_path):
    ours, other = make_ca("root", 10), make_ca("root", 100)
    own = issue(ours, member="A")
    both, ca = tmp_path / "both.pem", tmp_path / "ca.pem"
    both.write_bytes(own.key_pem + own.cert_pem)
    ca.write_bytes(ours.cert_pem + other.cert_pem)
    tls = load(both, both, ca)
    assert (len(tls.trusted), tls.ca_expires_s) == (2, int((NOW + timedelta(10)).timestamp()))


def test_the_certificate_that_has_really_expired_is_named(authority):
    ca = authority.ca_file
    ca.write_bytes(authority.reissued(-9, -1))
    assert "the certificate of its CA expired on" in refusal(*authority.member("A"), ca)
    ca.write_bytes(authority.reissued(-9, -1) + authority.reissued(-2, 100))
    assert "it expired on" in refusal(*authority.member("A", days=1, not_before=NOW - timedelta(2)), ca)


def test_a_renewed_ca_issues_certificates(authority):
    expired, expiring, renewed = (authority.reissued(-9, last_day) for last_day in (-1, 1, 100))
    ca = Credential(expired + expiring + renewed, authority.credential.key_pem)
    assert summarize(issue(ca, member="A").cert_pem)[0].not_after == summarize(renewed)[0].not_after
    assert [is_trusted(ca, each) for each in (expired, expiring, expired + renewed)] == [False, True, True]


def test_each_mistake_is_reported_with_its_file(authority, tmp_path):
    (cert, key), ca, bad = authority.member("A"), authority.ca_file, tmp_path / "bad"
    assert refusal(cert, bad, ca) == f"cannot read the key file {bad}: No such file or directory"
    assert refusal(cert, key, tmp_path) == f"cannot read the CA file {tmp_path}: Is a directory"
    assert f"{key}: it holds a private key, but no certificate" in refusal(key, cert, ca)
    assert f"{cert}: it holds a certificate, but no private key" in refusal(cert, cert, ca)
    other = authority.member("B")
    assert f"the key in {other.key} does not belong to the first certificate in {cert}" == refusal(cert, other.key, ca)
    assert f"{other.cert}: it does not name member A" in refusal(*other, ca)
    assert "it is not a member's certificate" in refusal(*authority.client("app"), ca)
    foreign = Authority(tmp_path / "other").ca_file
    assert f"{cert}: it is not signed by a CA in {foreign}" in refusal(cert, key, foreign)
    assert "it expired on" in refusal(*authority.member("A", days=1, not_before=NOW - timedelta(2)), ca)
    assert "it is not valid until" in refusal(*authority.member("A", not_before=NOW + timedelta(2)), ca)
    bad.write_bytes(ssl.PEM_cert_to_DER_cert(cert.read_text()))
    assert f"{bad}: it seems to be DER" in refusal(bad, key, ca)
    bad.write_bytes(ca.read_bytes() + foreign.read_bytes()[:200])
    assert f"{bad}: it is truncated" in refusal(cert, key, bad)
    bad.write_bytes(b"")
    assert f"{bad}: it holds no certificate" in refusal(cert, key, bad)
    private = serialization.load_pem_private_key(key.read_bytes(), None)
    for form in (PKCS8, serialization.PrivateFormat.TraditionalOpenSSL):
        bad.write_bytes(private.private_bytes(PEM, form, serialization.BestAvailableEncryption(b"secret")))
        assert f"{bad}: the key is encrypted" in refusal(cert, bad, ca)


def test_a_corrupt_file_raises_only_tls_error(authority):
    paths, chance = (*authority.member("A"), authority.ca_file), random.Random(1)
    for _ in range(150):
        path = chance.choice(paths)
        intact = path.read_bytes()
        at = chance.randrange(len(intact))
        path.write_bytes(intact[:at] + chance.choice([b"A", b"z", b"-", b"\xff", b""]) + intact[at + 1 :])
        with suppress(TlsError):
            load(*paths)
        path.write_bytes(intact)
    assert load(*paths) is not None


@pytest.mark.system
def test_a_node_does_not_import_cryptography():
    code = "import sys, kvnode.runtime.serve; sys.exit('cryptography' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=False).returncode == 0
