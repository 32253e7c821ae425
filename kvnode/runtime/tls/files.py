"""Reads PEM files, and explains what is wrong with them. No message quotes a file's content."""

from __future__ import annotations

import base64
import codecs
import re
import ssl
from pathlib import Path
from typing import Final

from kvnode import portability

FILE_BYTES_MAX: Final = 1024 * 1024
_BLOCK: Final = re.compile(r"-----BEGIN ([A-Z0-9 ]{1,40})-----(.*?)(-----END \1-----|(?=-----)|\Z)", re.DOTALL)


class TlsError(ValueError):
    """The TLS files cannot be used. The message names the file and the cause."""


class NotYetValidError(TlsError):
    """The clock is before the start of the node's certificate, or of its CA's."""


class KeyPair:
    """A certificate chain and its key. The files are read once, so that all contexts get the same ones."""

    def __init__(self, cert_file: str, key_file: str) -> None:
        """Raises TlsError."""
        self._cert_file, self._key_file = cert_file, key_file
        self._chain = read_certificates(cert_file, "certificate file")
        self._key = _read_key(key_file)

    def load_into(self, context: ssl.SSLContext) -> None:
        """Raises TlsError. The ssl module loads keys only from files, so they go through a private one."""
        text = "".join(_encode("CERTIFICATE", each) for each in self._chain) + self._key
        try:
            file, path = portability.private_file()
            with file:
                file.write(text)
                file.flush()
                context.load_cert_chain(path, password="")
        except ssl.SSLError as error:
            raise TlsError(self._explain(error.reason or "")) from None
        except OSError as error:
            raise TlsError(f"cannot load the certificate file {self._cert_file}: {error.strerror}") from None

    def _explain(self, reason: str) -> str:
        if reason in ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
            return f"the key in {self._key_file} does not belong to the first certificate in {self._cert_file}"
        if reason in ("EE_KEY_TOO_SMALL", "CA_KEY_TOO_SMALL", "CA_MD_TOO_WEAK"):
            return f"cannot use the certificate file {self._cert_file}: its key or signature is too weak ({reason})"
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=b"".join(self._chain))
        except ssl.SSLError:
            return f"cannot use the certificate file {self._cert_file}: a certificate is corrupt"
        return f"cannot use the key file {self._key_file}: the key is corrupt or of an unsupported type"


def read_certificates(path: str, what: str) -> list[bytes]:
    """Return the one or more certificates in a PEM file, in DER. Raises TlsError."""
    blocks = _read_blocks(path, what)
    found = [_decode(body, path, what) for label, body in blocks if label == "CERTIFICATE"]
    if not found:
        is_key = any(label.endswith("PRIVATE KEY") for label, _ in blocks)
        raise TlsError(
            f"cannot use the {what} {path}: it holds {'a private key, but ' if is_key else ''}no certificate"
        )
    return found


def _read_key(path: str) -> str:
    blocks = _read_blocks(path, "key file")
    for label, body in blocks:
        if label.endswith("PRIVATE KEY"):
            if label.startswith("ENCRYPTED") or "Proc-Type:" in body:
                raise TlsError(f"cannot use the key file {path}: the key is encrypted; decrypt it with `openssl pkey`")
            return _encode(label, _decode(body, path, "key file"))
    is_certificate = any(label == "CERTIFICATE" for label, _ in blocks)
    found = "a certificate, but no private key" if is_certificate else "no private key"
    raise TlsError(f"cannot use the key file {path}: it holds {found}")


def _read_blocks(path: str, what: str) -> list[tuple[str, str]]:
    """Return the label and the body of each PEM block. Text between the blocks is ignored."""
    try:
        with Path(path).open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise TlsError(f"cannot read the {what} {path}: {error.strerror}") from None
    if len(data) > FILE_BYTES_MAX:
        raise TlsError(f"cannot use the {what} {path}: it is too large, the limit is {FILE_BYTES_MAX} bytes")
    is_utf_16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    blocks = _BLOCK.findall(data.decode("utf-16" if is_utf_16 else "utf-8", "replace"))
    if not blocks and data.startswith(b"\x30"):
        raise TlsError(f"cannot use the {what} {path}: it seems to be DER or PKCS #12; convert it to PEM")
    if not all(end for _, _, end in blocks):  # Safety: A CA file that is half written must not drop a CA.
        raise TlsError(f"cannot use the {what} {path}: it is truncated, because a BEGIN line has no END line")
    return [(label, body) for label, body, _ in blocks]


def _decode(body: str, path: str, what: str) -> bytes:
    try:
        if data := base64.b64decode("".join(body.split()), validate=True):
            return data
    except ValueError:
        pass
    raise TlsError(f"cannot use the {what} {path}: a PEM block is not valid Base64")


def _encode(label: str, data: bytes) -> str:
    return f"-----BEGIN {label}-----\n{base64.encodebytes(data).decode()}-----END {label}-----\n"
