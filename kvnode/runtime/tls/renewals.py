"""Recognizes the renewals of a certificate, which have its subject and its key, and another validity period.

The ssl module does not expose a certificate's key, and a node does not import `cryptography`, so this reads the DER.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime
from typing import Final

_VERSION_TAG: Final = 0xA0
_UTC_TIME_TAG: Final = 0x17
_LONG_LENGTH: Final = 0x80

Holder = bytes
"""What a certificate has in common with its renewals."""
Periods = dict[Holder, list[tuple[int, int]]]
"""The start and the end of each of a holder's certificates, in Unix seconds."""


def holder_of(certificate: bytes) -> Holder:
    """A certificate in an unusual encoding, which OpenSSL may accept, matches only itself."""
    try:
        _, subject, key = _fields(certificate)
    except ValueError:
        return certificate
    return subject + key  # Safety: A CA that was replaced after a leak may have the same subject.


def periods_of(certificates: Iterable[bytes]) -> Periods:
    periods: Periods = {}
    for certificate in certificates:
        own = periods.setdefault(holder_of(certificate), [])
        with suppress(ValueError):
            start_s, end_s = (_time(*each) for each in _elements(_fields(certificate)[0]))
            own.append((start_s, end_s))
    return periods


def renewed_until(certificate: bytes, end_s: int, periods: Periods) -> int:
    """Extend a certificate's end by the renewals that follow it without a gap."""
    for next_start_s, next_end_s in sorted(periods.get(holder_of(certificate), ())):
        if next_start_s <= end_s:
            end_s = max(end_s, next_end_s)
    return end_s


def _fields(certificate: bytes) -> tuple[bytes, bytes, bytes]:
    """Return the validity, the subject and the public key (RFC 5280, section 4.1). Raises ValueError."""
    (_, whole), *_ = _elements(certificate)
    (_, signed), *_ = _elements(whole)
    validity, subject, key = [content for tag, content in _elements(signed) if tag != _VERSION_TAG][3:6]
    return validity, subject, key


def _elements(data: bytes) -> list[tuple[int, bytes]]:
    """Return the tag and the content of consecutive DER elements. Raises ValueError."""
    found, offset = [], 0
    while offset < len(data):
        tag, length = data[offset : offset + 2]
        start = offset + 2
        if length == _LONG_LENGTH:
            raise ValueError("the length is indefinite")
        if length > _LONG_LENGTH:
            start += length - _LONG_LENGTH
            length = int.from_bytes(data[offset + 2 : start])
        offset = start + length
        found.append((tag, data[start:offset]))
    return found


def _time(tag: int, text: bytes) -> int:
    century = "" if tag != _UTC_TIME_TAG else "20" if text < b"50" else "19"
    return int(datetime.strptime(century + text.decode(), "%Y%m%d%H%M%S%z").timestamp())
