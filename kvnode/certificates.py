"""Create a certificate authority (CA) and issue the certificates of members, backup tools and clients.

Importing `cryptography` is slow, so import this module only when it is needed.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kvnode.members import BACKUP_URI, MEMBER_URI

CA_DAYS: Final = 3650
DAYS: Final = 825
"""The longest validity that macOS accepts for a server certificate from a private CA."""
BACKDATE: Final = timedelta(hours=1)
"""A new certificate is valid from this long ago, so that a machine whose clock is behind accepts it."""
_COMMON_NAME_BYTES_MAX: Final = 64


class CertificateError(ValueError):
    """A certificate cannot be read or issued. The message never contains key material."""


@dataclass(frozen=True)
class Credential:
    """A certificate and its unencrypted private key, both in PEM format."""

    cert_pem: bytes
    key_pem: bytes = field(repr=False)


def create_ca(name: str, days: float = CA_DAYS, not_before: datetime | None = None) -> Credential:
    """Create a self-signed CA that can sign only leaf certificates. `days` and `not_before` are as in `issue`."""
    key = ec.generate_private_key(ec.SECP256R1())
    key_id = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    # The key id makes the subject unique, so that an old and a new CA in one file are never confused.
    subject = _subject(name, unit=f"CA {key_id.digest.hex()[:12]}")
    builder = (
        _builder(subject, key, *_validity(days, not_before))
        .issuer_name(subject)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(is_ca=True), critical=True)
    )
    return _credential(builder.sign(key, hashes.SHA256()), key)


def issue(
    ca: Credential,
    *,
    member: str = "",
    hosts: Iterable[str] = (),
    backup: bool = False,
    client: str = "",
    days: float = DAYS,
    not_before: datetime | None = None,
) -> Credential:
    """Issue a certificate with a new key for exactly one of `member`, `backup` and `client`.

    It is valid for `days` from `not_before`, or from now, but never after the CA expires. Raises CertificateError.
    """
    if [bool(member), backup, bool(client)].count(True) != 1:
        raise CertificateError("a certificate is for exactly one of a member, backups and a client")
    ca_cert, ca_key = _signer(ca)
    start, end = _validity(days, not_before)
    end = min(end, ca_cert.not_valid_after_utc)
    names = list(dict.fromkeys(_host_name(host) for host in hosts))
    usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
    # Safety: the URI grants access to the peer port, so a client certificate has none, whatever its name is.
    if member:
        names.insert(0, x509.UniformResourceIdentifier(MEMBER_URI + member))
        usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
    elif backup:
        names.insert(0, x509.UniformResourceIdentifier(BACKUP_URI))
    key = ec.generate_private_key(ec.SECP256R1())
    unit = "member" if member else "backup" if backup else "client"
    builder = (
        _builder(_subject(member or client or "backup", unit), key, start, end)
        .issuer_name(ca_cert.subject)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(is_ca=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .add_extension(_authority_key_id(ca_cert, ca_key), critical=False)
    )
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return _credential(builder.sign(ca_key, hashes.SHA256()), key)


def _signer(ca: Credential) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey]:
    """Return the CA's key and the certificate that belongs to it. `ca.cert_pem` may also contain other CAs."""
    try:
        key = serialization.load_pem_private_key(ca.key_pem, password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        raise CertificateError("the CA's key is not an unencrypted private key in PEM format") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise CertificateError("the CA's key is neither an ECDSA nor an RSA key")
    for cert in _load(ca.cert_pem):
        if cert.public_key() == key.public_key():
            if cert.not_valid_after_utc <= datetime.now(UTC):
                raise CertificateError(f"the CA expired on {cert.not_valid_after_utc:%Y-%m-%d}")
            return cert, key
    raise CertificateError("the CA's key does not belong to its certificate")


def _load(pem: bytes) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(pem)
    except (ValueError, x509.InvalidVersion):
        raise CertificateError("expected a certificate in PEM format") from None


def _validity(days: float, not_before: datetime | None) -> tuple[datetime, datetime]:
    start = not_before or datetime.now(UTC) - BACKDATE
    return start, start + timedelta(days=days)


def _subject(name: str, unit: str) -> x509.Name:
    common_name = name.encode(errors="replace")[:_COMMON_NAME_BYTES_MAX].decode(errors="ignore")
    return x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, "kvnode"),
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, unit),
            x509.NameAttribute(NameOID.COMMON_NAME, common_name),
        ]
    )


def _host_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host.partition("%")[0]))  # A certificate cannot hold an IPv6 zone.
    except ValueError:
        pass
    try:
        return x509.DNSName(host.removesuffix(".").encode("idna").decode().lower())
    except ValueError:
        raise CertificateError(f"{host!r} is not a valid hostname") from None


def _builder(
    subject: x509.Name, key: ec.EllipticCurvePrivateKey, start: datetime, end: datetime
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(end)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _authority_key_id(
    cert: x509.Certificate, key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
) -> x509.AuthorityKeyIdentifier:
    try:
        key_id = cert.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    except x509.ExtensionNotFound:
        key_id = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_id)


def _key_usage(*, is_ca: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not is_ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        encipher_only=False,
        decipher_only=False,
    )


def _credential(cert: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> Credential:
    pem = serialization.Encoding.PEM
    key_pem = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return Credential(cert.public_bytes(pem), key_pem)
