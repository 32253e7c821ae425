"""A certificate authority for tests, which writes its certificates to a directory."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from kvnode.access.certificates import create_ca, issue


class Files(NamedTuple):
    cert: Path
    key: Path


class Authority:
    """A new CA. Each certificate gets new files, so issuing one never changes a file that a node uses."""

    def __init__(self, directory, **ca_options):
        self.directory = Path(directory)
        self.directory.mkdir(parents=True, exist_ok=True)
        self.credential = create_ca("test", **ca_options)
        self.ca_file = self._write("ca", self.credential).cert

    def member(self, id, hosts=("127.0.0.1", "localhost"), **issue_options) -> Files:
        return self._write(f"member-{id}", issue(self.credential, member=id, hosts=hosts, **issue_options))

    def backup(self, **issue_options) -> Files:
        return self._write("backup", issue(self.credential, backup=True, **issue_options))

    def client(self, name, **issue_options) -> Files:
        return self._write("client", issue(self.credential, client=name, **issue_options))

    def node_options(self, id, **issue_options) -> dict[str, str]:
        """The three TLS file settings of a member."""
        cert, key = self.member(id, **issue_options)
        return {"tls_cert_file": str(cert), "tls_key_file": str(key), "tls_ca_file": str(self.ca_file)}

    def reissued(self, first_day, last_day) -> bytes:
        """Another certificate with the CA's name and key. The days count from now."""
        old = x509.load_pem_x509_certificate(self.credential.cert_pem)
        period = (datetime.now(UTC) + timedelta(days) for days in (first_day, last_day))
        builder = x509.CertificateBuilder(
            old.issuer, old.subject, old.public_key(), x509.random_serial_number(), *period, list(old.extensions)
        )
        key = serialization.load_pem_private_key(self.credential.key_pem, None)
        return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)

    def _write(self, name, credential) -> Files:
        paths = (self.directory / f"{name}-{number}.crt" for number in count(1))
        cert = next(path for path in paths if not path.exists())
        key = cert.with_suffix(".key")
        cert.write_bytes(credential.cert_pem)
        key.touch(mode=0o600)
        key.write_bytes(credential.key_pem)
        return Files(cert, key)
