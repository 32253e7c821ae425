"""TLS for the client: its settings, the encryption of one connection, and the explanation of failures."""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn

from kvclient.advice import CERTIFICATE_OR_PORT, OMIT_TLS, SEND_CERTIFICATE, TRUST_CA, TRY_CERTIFICATE, Problem
from kvclient.errors import Refusal, TLSError
from kvclient.nodes import Node, clean

TLS_VARIABLE = "KVCLIENT_TLS"
CA_VARIABLE = "KVCLIENT_TLS_CA_FILE"
CERT_VARIABLE = "KVCLIENT_TLS_CERT_FILE"
KEY_VARIABLE = "KVCLIENT_TLS_KEY_FILE"
SLICE_BYTES = 256 * 1024
"""A large command is encrypted in slices of this size, which bounds the extra memory."""

File = str | os.PathLike[str]
_SWITCHES = {"": None, **dict.fromkeys(("1", "true", "yes", "on"), True)}
_SWITCHES |= dict.fromkeys(("0", "false", "no", "off"), False)
# OpenSSL's X509_V_ERR_… codes.
_NOT_YET_VALID, _EXPIRED, _WRONG_HOST, _UNTRUSTED = 9, 10, (62, 64), (2, 7, 18, 19, 20, 21)


@dataclass(frozen=True, slots=True)
class TLS:
    """A client's TLS settings. All files are in PEM format, and are read when the client is created.

    `ca_file` holds the certificate authorities to trust, instead of those of the system. `cert_file` and `key_file`
    are the client's certificate, for nodes that require one; `cert_file` may hold the key too. A file that is not
    given defaults to KVCLIENT_TLS_CA_FILE, KVCLIENT_TLS_CERT_FILE or KVCLIENT_TLS_KEY_FILE.

    With `verify=False` any certificate is accepted, so whoever can intercept the connection can read the password.
    """

    ca_file: File | None = None
    cert_file: File | None = None
    key_file: File | None = None
    verify: bool = True

    def with_defaults(self, environment: Mapping[str, str]) -> TLS:
        """Return these settings with the missing files taken from the environment. Raises ValueError."""

        def choose(given: File | None, variable: str) -> File | None:
            if given is not None or variable not in environment:
                return given
            if not (path := clean(environment[variable])):
                raise ValueError(f"{variable}: it is empty")
            return path

        ca_file, cert_file = choose(self.ca_file, CA_VARIABLE), choose(self.cert_file, CERT_VARIABLE)
        return TLS(ca_file, cert_file, choose(self.key_file, KEY_VARIABLE), self.verify)

    def context(self) -> ssl.SSLContext:
        """Read the files. Raises ValueError with a message for the user."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # Safety: this verifies the certificate and the hostname.
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        if self.verify is False:
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        elif self.ca_file is None:
            context.load_default_certs()
        else:
            path = _readable(self.ca_file, "CA")
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # The file may hold an intermediate CA alone.
            try:
                context.load_verify_locations(path)
            except OSError:
                raise ValueError(f"the TLS CA file {path} holds no valid certificate in PEM format") from None
        if self.cert_file is not None:
            _load_certificate(context, self.cert_file, self.key_file)
        elif self.key_file is not None:
            raise ValueError(Problem("a TLS key file was given without a certificate", SEND_CERTIFICATE))
        return context


def _readable(file: File, what: str) -> str:
    path = os.fspath(file)
    if "-----BEGIN" in path or "\n" in path:  # Safety: the message must not repeat a private key.
        raise ValueError(f"the TLS {what} file must be given as a path, not as its contents")
    try:
        if not Path(path).is_fifo():  # A pipe can be opened only once.
            Path(path).open("rb").close()
    except OSError as error:
        raise ValueError(f"cannot read the TLS {what} file {path!r}: {(error.strerror or '').lower()}") from None
    return path


def _load_certificate(context: ssl.SSLContext, cert_file: File, key_file: File | None) -> None:
    cert = _readable(cert_file, "certificate")
    key = cert if key_file is None else _readable(key_file, "key")

    def refuse_passphrase() -> NoReturn:  # OpenSSL would otherwise ask on the terminal.
        raise ValueError(f"the TLS key in {key} is encrypted; decrypt it with `openssl pkey`")

    try:
        context.load_cert_chain(cert, key, refuse_passphrase)
    except OSError as error:
        if getattr(error, "reason", "") in ("KEY_VALUES_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
            raise ValueError(f"the TLS key in {key} does not belong to the certificate in {cert}") from None
        reason = f"expected a certificate in {cert} and a private key in {key}, in PEM format"
        raise ValueError(Problem(reason, SEND_CERTIFICATE if key_file is None else "")) from None


def choose_tls(
    tls: bool | TLS | ssl.SSLContext | None, node: Node, environment: Mapping[str, str]
) -> ssl.SSLContext | None:
    """Combine the argument, the URL of `node` and the environment. None means no TLS. Raises ValueError."""
    if tls is None:
        tls = node.tls or _is_on(environment)  # Safety: A password in the environment is meant for its TLS settings.
    if isinstance(tls, ssl.SSLContext):
        return tls
    if tls is False:
        if node.tls:
            raise ValueError("a rediss:// address needs TLS, but TLS is turned off")
        return None
    if tls is not True and not isinstance(tls, TLS):
        raise TypeError(f"tls: expected a bool, a TLS or an SSLContext, not {tls.__class__.__name__}")
    return (TLS() if tls is True else tls).with_defaults(environment).context()


def _is_on(environment: Mapping[str, str]) -> bool:
    text = clean(environment.get(TLS_VARIABLE, ""))
    if text.lower() not in _SWITCHES:
        raise ValueError(f"{TLS_VARIABLE}: expected 1 or 0, not {text!r}")
    files = [variable for variable in (CA_VARIABLE, CERT_VARIABLE, KEY_VARIABLE) if variable in environment]
    switch = _SWITCHES[text.lower()]
    if switch is False and files:
        raise ValueError(f"{TLS_VARIABLE} turns TLS off, but {files[0]} turns it on; unset one of them")
    return bool(switch or files)


class Cipher:
    """Encrypts and decrypts the bytes of one connection.

    The socket itself stays a plain one. It therefore works with poll and with any event loop, no decrypted data hides
    from them, and a forked child can close it without sending anything.
    """

    def __init__(self, context: ssl.SSLContext, host: str) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        name = host.partition("%")[0].rstrip(".")  # Certificates name neither an IPv6 zone nor the DNS root.
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=name)
        self.has_ended = False
        """Whether the node has ended the TLS session, possibly right after the data that was returned last."""

    def shake_hands(self, connection: socket.socket) -> None:
        """Run the handshake on a blocking socket. Raises OSError."""
        while True:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                connection.sendall(self._outgoing.read())
            except ssl.SSLError:
                with suppress(OSError):
                    connection.sendall(self._outgoing.read())  # The alert lets the node log the reason.
                raise
            else:
                return  # The last message leaves with the first command, so that a refusal cannot fail that write.
            if not (data := connection.recv(SLICE_BYTES)):
                raise ConnectionError("connection closed by server")
            self._incoming.write(data)

    def encrypt(self, data: bytes) -> Iterator[bytes]:
        view = memoryview(data)
        for start in range(0, len(view), SLICE_BYTES):
            self._tls.write(view[start : start + SLICE_BYTES])
            yield self._outgoing.read()

    def decrypt(self, data: bytes) -> bytes:
        """Return all data that is complete. There is none after a part of a record or a session ticket."""
        self._incoming.write(data)
        pieces = []
        try:
            while piece := self._tls.read(16_384):  # the size of the largest record
                pieces.append(piece)
        except ssl.SSLWantReadError:
            return b"".join(pieces)
        except ssl.SSLZeroReturnError:
            pass
        self.has_ended = True
        return b"".join(pieces)


def explain(error: ssl.SSLError, host: str, server: str = "the node") -> Refusal:
    """Say why a TLS connection could not be set up, and what to do about it. `server` names the other side."""
    code = getattr(error, "reason", None) or "unknown error"
    words = code.lower().replace("_", " ")
    if isinstance(error, ssl.SSLCertVerificationError):
        flaw, advice = _why_invalid(error, host)
        reason = f"{server}'s certificate {flaw}"
    elif code in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG"):
        reason, advice = f"{server} did not answer with TLS", OMIT_TLS
    elif code.endswith("ALERT_CERTIFICATE_REQUIRED"):
        reason, advice = f"{server} requires a client certificate", CERTIFICATE_OR_PORT
    elif code.endswith("ALERT_CERTIFICATE_EXPIRED"):
        reason, advice = "the client certificate has expired", "renew it with `kvnode cert renew`"
    elif "ALERT" in code and code.endswith(("CERTIFICATE", "CERTIFICATE_UNKNOWN", "UNKNOWN_CA", "DECRYPT_ERROR")):
        reason = f"{server} rejected the client certificate ({words})"
        advice = "pass one that the cluster's CA has signed"
    elif code.endswith("ALERT_HANDSHAKE_FAILURE"):  # This is all that TLS 1.2 says about a missing certificate.
        reason, advice = f"{server} refused the TLS handshake", TRY_CERTIFICATE
    else:
        reason, advice = f"the TLS handshake failed ({words})", ""
    return Refusal(reason, TLSError, advice)


def _why_invalid(error: ssl.SSLCertVerificationError, host: str) -> tuple[str, str]:
    """Return what is wrong with a certificate, and the advice."""
    if error.verify_code == _EXPIRED:
        return "or its CA has expired", "renew it, or correct this machine's clock"
    if error.verify_code == _NOT_YET_VALID:
        return "is not valid yet", "check this machine's clock"
    if error.verify_code in _WRONG_HOST:
        return f"is not valid for {host}", "connect with a hostname or IP address that the certificate lists"
    if error.verify_code in _UNTRUSTED:
        return "is not signed by a trusted CA", TRUST_CA
    return f"is invalid ({error.verify_message})", ""
