"""Loads a node's certificates."""

from __future__ import annotations

from kvnode.config import Config


class TlsError(ValueError):
    """The TLS files cannot be used. The message names the file and the cause."""


class Tls:
    """The certificates and modes that are in effect."""


def load_tls(config: Config) -> Tls | None:
    """Read and check the TLS files. Return None if TLS is not configured. Raises TlsError. This may block."""
    if config.tls_cert_file:
        raise TlsError("TLS is not available yet")
    return None
