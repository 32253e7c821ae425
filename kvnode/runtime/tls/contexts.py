"""Loads and checks a node's certificates, and builds the SSL contexts from them.

Sessions are not resumed from tickets. TLS 1.2 can resume one by its id, but only within the context that verified it,
and every reload builds new contexts.
"""

from __future__ import annotations

import ssl
import time
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from kvnode.config.config import Config
from kvnode.config.members import MEMBER_URI
from kvnode.runtime.tls.files import KeyPair, NotYetValidError, TlsError, read_certificates
from kvnode.runtime.tls.renewals import Holder, Periods, holder_of, periods_of, renewed_until

__all__ = ["PeerCertificate", "Tls", "TlsError", "format_time", "load_tls", "peer_client_context", "uris_of"]

NO_CHECK_TIME: Final = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, for which the ssl module has no name."""
INVALID_PERIOD: Final = (9, 10)
"""OpenSSL's X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED."""
INVALID_PURPOSE: Final = 26
"""OpenSSL's X509_V_ERR_INVALID_PURPOSE."""
REMEMBERED_MAX: Final = 20 * 1024
"""Limit on the certificates that are remembered for resumed sessions. OpenSSL keeps this many sessions."""
TLS_1_2_CIPHERS: Final = "@SECLEVEL=2:ECDHE+AESGCM:ECDHE+CHACHA20"

Chain = dict[bytes, dict[str, Any]]
"""Maps a certificate and then each of its issuers, in DER, to its fields."""


@dataclass(frozen=True, slots=True)
class PeerCertificate:
    """The verified certificate of the other side. `chain` holds it and its issuers, and `expires_s` applies to all."""

    uris: tuple[str, ...]
    chain: frozenset[Holder]
    expires_s: float


@dataclass(frozen=True, slots=True)
class Tls:
    """The certificates and modes that are in effect.

    `trusted` and `periods` describe the CAs in the CA file. This node's own certificate depends on `issuers`."""

    for_clients: ssl.SSLContext
    for_accepting: ssl.SSLContext
    for_dialing: ssl.SSLContext
    trusted: frozenset[Holder]
    periods: Periods
    issuers: tuple[Holder, ...]
    clients: str
    client_certificates: str
    peers: str
    serial: str
    expires_s: int
    ca_expires_s: int
    _verified: dict[bytes, PeerCertificate] = field(default_factory=dict, repr=False)

    def certificate_of(self, session: ssl.SSLObject) -> PeerCertificate | None:
        """Return the certificate that the other side presented in a completed handshake, if any.

        A resumed session has no chain, so the result of the full handshake is remembered. Raises ValueError."""
        leaf = session.getpeercert(binary_form=True)
        if leaf is None:
            return None
        if session.session_reused:
            if leaf not in self._verified:
                raise ValueError("the resumed session is too old")
            return self._verified[leaf]
        chain = _verified_chain(session)
        expires_s = min(_expiry_times(chain, self.periods))
        certificate = PeerCertificate(uris_of(session.getpeercert()), frozenset(map(holder_of, chain)), expires_s)
        if session.version() == "TLSv1.2":
            self._verified[leaf] = certificate
            if len(self._verified) > REMEMBERED_MAX:
                del self._verified[next(iter(self._verified))]
        return certificate


def load_tls(config: Config) -> Tls | None:
    """Read and check the TLS files. Return None if TLS is not configured. Raises TlsError. This may block."""
    if not config.tls_cert_file:
        return None
    pair = KeyPair(config.tls_cert_file, config.tls_key_file)
    trusted = read_certificates(config.tls_ca_file, "CA file")

    def context(is_server: bool, needs_certificate: bool = True) -> ssl.SSLContext:
        made = _context(pair, config.tls_ca_file, trusted, is_server=is_server)
        made.verify_mode = ssl.CERT_REQUIRED if needs_certificate else ssl.CERT_OPTIONAL
        return made

    chain = _verify_own_certificate(config, context(is_server=True), context(is_server=False))
    own, periods = next(iter(chain.values())), periods_of(trusted)
    own_end_s, *issuer_ends_s = _expiry_times(chain, periods)
    return Tls(
        for_clients=context(is_server=True, needs_certificate=config.tls_client_certificates == "required"),
        for_accepting=context(is_server=True),
        for_dialing=context(is_server=False),
        trusted=frozenset(periods),
        periods=periods,
        issuers=tuple(map(holder_of, chain))[1:],
        clients=config.tls_clients,
        client_certificates=config.tls_client_certificates,
        peers=config.tls_peers,
        serial=own["serialNumber"].lower().lstrip("0") or "0",
        expires_s=own_end_s,
        ca_expires_s=min(issuer_ends_s, default=own_end_s),
    )


def peer_client_context(
    cert_file: str | Path | None, key_file: str | Path | None, ca_file: str | Path | None
) -> ssl.SSLContext:
    """Build the context with which a tool connects to a peer port. Raises TlsError.

    Without `key_file`, the key is in `cert_file`. Without `ca_file`, the system's CAs are trusted."""
    pair = KeyPair(str(cert_file), str(key_file or cert_file)) if cert_file else None
    trusted = read_certificates(str(ca_file), "CA file") if ca_file else []
    return _context(pair, str(ca_file), trusted, is_server=False)


def uris_of(fields: dict[str, Any] | None) -> tuple[str, ...]:
    """Return the URIs among the subject alternative names in a result of `getpeercert`."""
    return tuple(value for kind, value in (fields or {}).get("subjectAltName", ()) if kind == "URI")


def format_time(unix_s: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(unix_s))


def _context(pair: KeyPair | None, ca_file: str, trusted: list[bytes], *, is_server: bool) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # A member is identified by the URI in its certificate.
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers(TLS_1_2_CIPHERS)
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # The CA file may hold an intermediate CA without its root.
    if is_server:
        context.num_tickets = 0
    if pair is not None:
        pair.load_into(context)
    if not trusted:
        context.load_default_certs()
    for number, certificate in enumerate(trusted, 1):
        try:
            context.load_verify_locations(cadata=certificate)
        except ssl.SSLError:
            raise TlsError(f"cannot use the CA file {ca_file}: certificate {number} is corrupt") from None
    return context


def _verify_own_certificate(config: Config, accepting: ssl.SSLContext, dialing: ssl.SSLContext) -> Chain:
    """Verify the certificate as other members will, and return its chain."""
    cannot = f"cannot use the certificate file {config.tls_cert_file}"
    try:
        chain = _own_chain(accepting, dialing)
        periods = [(_time_of(fields, "notBefore"), _time_of(fields, "notAfter")) for fields in chain.values()]
    except ssl.SSLCertVerificationError as error:
        if error.verify_code == INVALID_PURPOSE:
            raise TlsError(
                f"{cannot}: it is not a member's certificate, which must allow both serverAuth and clientAuth"
            ) from None
        raise TlsError(
            f"{cannot}: it is not signed by a CA in {config.tls_ca_file}, or an intermediate certificate is missing "
            f"({error.verify_message})"
        ) from None
    except ssl.SSLError as error:
        raise TlsError(f"{cannot}: a handshake with it fails ({error.reason})") from None
    except ValueError:
        raise TlsError(f"{cannot}: it or its CA has a field that cannot be decoded") from None
    uris = uris_of(next(iter(chain.values())))
    if MEMBER_URI + config.id not in uris:
        raise TlsError(
            f"{cannot}: it does not name member {config.id}; it needs the URI {MEMBER_URI}{config.id} as a subject "
            f"alternative name, but has {', '.join(uris) or 'no URI'}"
        )
    for depth, (start_s, end_s) in enumerate(periods):
        what = "the certificate of its CA" if depth else "it"
        if time.time() > end_s:
            raise TlsError(f"{cannot}: {what} expired on {format_time(end_s)}")
        if time.time() < start_s:
            raise NotYetValidError(
                f"{cannot}: {what} is not valid until {format_time(start_s)}; check this machine's clock"
            )
    return chain


def _own_chain(accepting: ssl.SSLContext, dialing: ssl.SSLContext) -> Chain:
    """Return the chain of a real handshake, or else one with an invalid period, so that an error can name the date.

    OpenSSL prefers a CA's renewal to its expired certificate only while it checks the periods."""
    try:
        return _verified_chain(_handshake_in_memory(accepting, dialing))
    except ssl.SSLCertVerificationError as error:
        if error.verify_code not in INVALID_PERIOD:
            raise
    for context in (accepting, dialing):
        context.verify_flags |= NO_CHECK_TIME
    return _verified_chain(_handshake_in_memory(accepting, dialing))


def _handshake_in_memory(accepting: ssl.SSLContext, dialing: ssl.SSLContext) -> ssl.SSLObject:
    """Connect two contexts, and return the dialing side. Raises SSLError."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    client, server = dialing.wrap_bio(back, there), accepting.wrap_bio(there, back, server_side=True)
    for side in (client, server) * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return client


def _verified_chain(session: Any) -> Chain:
    """Return the other side's verified chain.

    SSLObject has a method for this only from Python 3.13 on, and that one does not return the fields."""
    chain = session._sslobj.get_verified_chain()
    return {ssl.PEM_cert_to_DER_cert(each.public_bytes()): each.get_info() for each in chain}


def _expiry_times(chain: Chain, periods: Periods) -> list[int]:
    """Return when each certificate of a chain stops working. Renewals in the CA file take over from an issuer."""
    (_, own_end_s), *issuers = ((each, _time_of(fields, "notAfter")) for each, fields in chain.items())
    return [own_end_s, *(renewed_until(each, end_s, periods) for each, end_s in issuers)]


def _time_of(fields: dict[str, Any], name: str) -> int:
    return int(ssl.cert_time_to_seconds(fields[name]))
