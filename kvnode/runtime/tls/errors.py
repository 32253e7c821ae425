"""Explains TLS failures in words that an operator can act on."""

from __future__ import annotations

import ssl
from typing import Final

_UNKNOWN_CA: Final = "its certificate is not signed by a trusted CA"
_BY_VERIFY_CODE: Final = {
    2: _UNKNOWN_CA,
    7: _UNKNOWN_CA,
    9: "its certificate is not yet valid; check the clocks",
    10: "its certificate has expired",
    18: _UNKNOWN_CA,
    19: _UNKNOWN_CA,
    20: _UNKNOWN_CA,
    21: _UNKNOWN_CA,
    26: "its certificate is not meant for this use (see its extended key usage)",
}
"""The keys are OpenSSL's X509_V_ERR_ codes."""
_BY_REASON: Final = {
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "it sent no certificate",
    "WRONG_VERSION_NUMBER": "it does not speak TLS; it may have no certificate yet",
    "UNSUPPORTED_PROTOCOL": "it offers only versions older than TLS 1.2",
    "NO_SHARED_CIPHER": "it offers no cipher that is allowed here",
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "it requires a certificate",
    "TLSV1_ALERT_UNKNOWN_CA": "it does not trust the CA of our certificate",
    "TLSV1_ALERT_DECRYPT_ERROR": "it cannot verify our certificate; it may trust another CA with the same name",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "it reports that our certificate has expired",
    "SSLV3_ALERT_BAD_CERTIFICATE": "it rejects our certificate, which may be for another name or not yet valid",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "it reports that our certificate is not meant for this use",
}


def explain(error: ssl.SSLError) -> str:
    """Return a clause in which "it" is the other side of the connection."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return _BY_VERIFY_CODE.get(error.verify_code, f"its certificate is invalid: {error.verify_message}")
    reason = getattr(error, "reason", None) or "unknown"
    return _BY_REASON.get(reason, f"TLS error: {reason.lower().replace('_', ' ')}")
