"""Create a certificate authority (CA) and issue the certificates of members, backup tools and clients.

Importing `cryptography` is slow, so import this module only when it is needed.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from typing import Final, TypeVar

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kvnode.config.members import BACKUP_URI, MEMBER_URI

CA_DAYS: Final = 3650
DAYS: Final = 825
"""The longest validity that macOS accepts for a server certificate from a private CA."""
BACKDATE: Final = timedelta(hours=1)
"""A new certificate is valid from this long ago, so that a machine whose clock is behind accepts it."""
_COMMON_NAME_BYTES_MAX: Final = 64
_PARSE_ERRORS: Final = (
    ValueError,
    TypeError,
    KeyError,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)

_Extension = TypeVar("_Extension", bound=x509.ExtensionType)


class CertificateError(ValueError):
    """A certificate cannot be read or issued. The message never contains key material."""


@dataclass(frozen=True)
class Credential:
    """A certificate and its unencrypted private key, both in PEM format."""

    cert_pem: bytes
    key_pem: bytes = field(repr=False)


@dataclass(frozen=True)
class Summary:
    """The contents of a certificate. `role` is what a node takes it for, such as "member A"."""

    role: str
    subject: str
    issuer: str
    hosts: tuple[str, ...]
    serial: int
    not_before: datetime
    not_after: datetime


def create_ca(name: str, days: float = CA_DAYS, not_before: datetime | None = None) -> Credential:
    """Create a self-signed CA that can sign only leaf certificates. `days` and `not_before` are as in `issue`."""
    key = ec.generate_private_key(ec.SECP256R1())
    key_id = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    # The key id makes the subject unique, so that an old and a new CA in one file are never confused.
    subject = _subject(name, unit=f"CA {key_id.digest.hex()[:12]}")
    builder = (
        _builder(subject, key.public_key(), *_validity(days, not_before))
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
    names = list(dict.fromkeys(_host_name(host) for host in hosts))
    usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
    # Safety: The URI grants access to the peer port, so a client certificate has none, whatever its name is.
    if member:
        names.insert(0, x509.UniformResourceIdentifier(MEMBER_URI + member))
        usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
    elif backup:
        names.insert(0, x509.UniformResourceIdentifier(BACKUP_URI))
    key = ec.generate_private_key(ec.SECP256R1())
    subject = _subject(member or client or "backup", unit="member" if member else "backup" if backup else "client")
    return _credential(_sign(ca, subject, key.public_key(), names, usages, _validity(days, not_before)), key)


def renew(ca: Credential, cert_pem: bytes, days: float = DAYS) -> bytes:
    """Issue a certificate with the names and the key of `cert_pem`, which may be expired or from another CA."""
    old = _load(cert_pem)[0]
    # Safety: The result replaces the file, so a key or a chain in the same file would be lost.
    if cert_pem.count(b"-----BEGIN ") > 1:
        raise CertificateError("it contains more than one certificate, or also a key")
    if _is_ca(old):
        raise CertificateError("it is a CA's certificate, which cannot be renewed; create a new CA")
    names = list(_extension(old, x509.SubjectAlternativeName) or ())
    usages = list(_extension(old, x509.ExtendedKeyUsage) or ())
    new = _sign(ca, old.subject, old.public_key(), names, usages, _validity(days, None))
    return new.public_bytes(serialization.Encoding.PEM)


def check_ca(ca: Credential) -> None:
    """Raise CertificateError if `ca` cannot issue certificates."""
    _signer(ca)


def is_trusted(ca: Credential, trusted_pem: bytes) -> bool:
    """Whether `trusted_pem` has an unexpired certificate with the subject and the key of `ca`."""
    signer, now = _signer(ca)[0], datetime.now(UTC)
    return any(
        cert.subject == signer.subject and cert.public_key() == signer.public_key() and now < cert.not_valid_after_utc
        for cert in _load(trusted_pem)
    )


def summarize(pem: bytes) -> list[Summary]:
    """Describe each certificate in `pem`. Raises CertificateError."""
    return [_summary(cert) for cert in _load(pem)]


def _summary(cert: x509.Certificate) -> Summary:
    names = _extension(cert, x509.SubjectAlternativeName) or ()
    uris = [name.value for name in names if isinstance(name, x509.UniformResourceIdentifier)]
    roles = ["CA"] if _is_ca(cert) else []
    roles += [f"member {uri.removeprefix(MEMBER_URI)}" for uri in uris if uri.startswith(MEMBER_URI)]
    roles += ["backup"] if BACKUP_URI in uris else []
    return Summary(
        role=", ".join(roles) or "client",
        subject=cert.subject.rfc4514_string(),
        issuer=cert.issuer.rfc4514_string(),
        hosts=tuple(str(name.value) for name in names if isinstance(name, x509.DNSName | x509.IPAddress)),
        serial=cert.serial_number,
        not_before=cert.not_valid_before_utc,
        not_after=cert.not_valid_after_utc,
    )


def _sign(
    ca: Credential,
    subject: x509.Name,
    key: CertificatePublicKeyTypes,
    names: list[x509.GeneralName],
    usages: list[x509.ObjectIdentifier],
    validity: tuple[datetime, datetime],
) -> x509.Certificate:
    ca_cert, ca_key = _signer(ca)
    start, end = validity
    # Safety: A certificate stops working when its CA expires, so a later date would mislead the operator.
    end = min(end, ca_cert.not_valid_after_utc)
    ca_id = _extension(ca_cert, x509.SubjectKeyIdentifier)
    ca_id = ca_id or x509.SubjectKeyIdentifier.from_public_key(ca_key.public_key())
    builder = (
        _builder(subject, key, start, end)
        .issuer_name(ca_cert.subject)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(is_ca=False), critical=True)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(ca_id), critical=False)
    )
    if usages:
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=not subject)
    return builder.sign(ca_key, hashes.SHA256())


def _signer(ca: Credential) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey]:
    """Return the CA's key and its certificate that expires last. `ca.cert_pem` may also contain other CAs."""
    try:
        key = serialization.load_pem_private_key(ca.key_pem, password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        raise CertificateError("the CA's key is not an unencrypted private key in PEM format") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise CertificateError("the CA's key is neither an ECDSA nor an RSA key")
    for cert in sorted(_load(ca.cert_pem), key=lambda each: each.not_valid_after_utc, reverse=True):
        if cert.public_key() == key.public_key():
            if not _is_ca(cert):
                raise CertificateError("the certificate is not that of a CA")
            if cert.not_valid_after_utc <= datetime.now(UTC):
                raise CertificateError(f"the CA expired on {cert.not_valid_after_utc:%Y-%m-%d}")
            return cert, key
    raise CertificateError("the CA's key does not belong to its certificate")


def _load(pem: bytes) -> list[x509.Certificate]:
    try:
        certs = x509.load_pem_x509_certificates(pem)
        for cert in certs:  # These parts are parsed on first use.
            _ = cert.subject, cert.issuer, cert.extensions, cert.public_key()
    except _PARSE_ERRORS:
        raise CertificateError("it is not a valid certificate in PEM format") from None
    return certs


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
    subject: x509.Name, key: CertificatePublicKeyTypes, start: datetime, end: datetime
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(end)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _extension(cert: x509.Certificate, kind: type[_Extension]) -> _Extension | None:
    try:
        return cert.extensions.get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None


def _is_ca(cert: x509.Certificate) -> bool:
    constraints = _extension(cert, x509.BasicConstraints)
    return constraints is not None and constraints.ca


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
