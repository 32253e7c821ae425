"""Creates, renews and reads certificate files, and checks that the cluster can use a new certificate."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from kvnode.access import certificates
from kvnode.access.certificates import CertificateError, Credential, Summary, summarize
from kvnode.admin.errors import Refusal
from kvnode.admin.installation.layout import CA_CERT, CA_KEY
from kvnode.admin.installation.secret_files import write_files
from kvnode.config.members import is_ipv6, parse_host, why_invalid_id
from kvnode.config.parsing import MIB, clean, decode_file

_LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")
_HOST_CHARS_MAX: Final = 253
_FILE_BYTES_MAX: Final = MIB


def write_ca(folder: Path, days: int) -> dict[Path, Summary]:
    ca = certificates.create_ca("kvnode", days)
    write_files({folder / CA_KEY: ca.key_pem, folder / CA_CERT: ca.cert_pem})
    return {folder / CA_CERT: summarize(ca.cert_pem)[0]}


def write_certificate(
    ca_folder: Path,
    out: Path,
    *,
    member: str | None,
    hosts: Sequence[str],
    client: str | None,
    replace: bool,
    days: int,
) -> dict[Path, Summary]:
    """Issue a certificate for `member` or `client`, or for backups if both are None."""
    ca = _read_ca(ca_folder)
    if member is not None:
        if fault := why_invalid_id(member):
            raise Refusal(f"--member: {fault}")
        stem, new = "node", certificates.issue(ca, member=member, hosts=member_hosts(hosts), days=days)
    elif client is not None:
        if not client.strip() or not client.isprintable():
            raise Refusal(f"--client: {client!r} is not a printable name")
        stem, new = "client", certificates.issue(ca, client=client, days=days)
    else:
        stem, new = "backup", certificates.issue(ca, backup=True, days=days)
    cert_file = out / f"{stem}.crt"
    pair = {cert_file.with_suffix(".key"): new.key_pem, cert_file: new.cert_pem}
    _check_trust(ca, out)
    trusted = {} if os.path.lexists(out / CA_CERT) else {out / CA_CERT: ca.cert_pem}
    write_files(pair | trusted, replace=pair if replace else ())
    return {cert_file: summarize(new.cert_pem)[0]}


def renew_files(ca_folder: Path, paths: Sequence[Path], days: int) -> dict[Path, Summary]:
    ca = _read_ca(ca_folder)
    renewed = {}
    for path in paths:
        with _refusing(f"cannot renew {path}"):
            renewed[path] = certificates.renew(ca, _read(path), days)
        if not path.is_file():
            raise Refusal(f"cannot renew {path}: it is not a regular file")
        _check_trust(ca, path.parent)
    write_files(renewed, replace=renewed)
    return {path: summarize(pem)[0] for path, pem in renewed.items()}


def read_summaries(path: Path) -> Sequence[Summary]:
    with _refusing(f"cannot read {path}"):
        return summarize(_read(path))


def _check_trust(ca: Credential, folder: Path) -> None:
    """Raise Refusal if the folder's CA file lacks `ca`.

    Safety: A node is cut off if it uses a certificate before the members trust its CA."""
    path = folder / CA_CERT
    if os.path.lexists(path):
        with _refusing(f"cannot read {path}"):
            if not certificates.is_trusted(ca, _read(path)):
                raise Refusal(
                    f"{path} does not contain this CA; check --ca, or, to change the CA, first append its {CA_CERT} to "
                    "the CA file of every node and client"
                )


def _read_ca(folder: Path) -> Credential:
    ca = Credential(_read(folder / CA_CERT), _read(folder / CA_KEY))
    with _refusing(f"cannot read {folder / CA_CERT}"):
        summarize(ca.cert_pem)
    with _refusing(f"cannot use the CA in {folder}"):
        certificates.check_ca(ca)
    return ca


def _read(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            data = file.read(_FILE_BYTES_MAX + 1)
    except OSError as error:
        raise Refusal(f"cannot read {path}: {error.strerror}") from None
    if len(data) > _FILE_BYTES_MAX:
        raise Refusal(f"cannot read {path}: it is too large, the limit is {_FILE_BYTES_MAX} bytes")
    try:
        return decode_file(data).encode()
    except ValueError as error:
        reason = str(error) if b"-----BEGIN" in data.replace(b"\0", b"") else "it is not in PEM format"
        raise Refusal(f"cannot read {path}: {reason}") from None


@contextmanager
def _refusing(what: str) -> Iterator[None]:
    try:
        yield
    except CertificateError as error:
        raise Refusal(f"{what}: {error}") from None


def member_hosts(hosts: Iterable[str]) -> list[str]:
    """Return the hosts for a member's certificate: `hosts` and the loopback names. Raises Refusal."""
    return [*(_checked_host(clean(host)) for host in hosts), *_LOOPBACK]


def _checked_host(text: str) -> str:
    wildcard = "*." if text.startswith("*.") else ""
    try:
        host = text if is_ipv6(text) else wildcard + parse_host(text.removeprefix(wildcard))
    except ValueError as error:
        reason = "give one hostname or IP address, without a port" if {*text} & {*":,"} or not text else f"it {error}"
    else:
        reason = _why_unusable(host)
    if reason:
        raise Refusal(f"cannot put {text!r} in a certificate: {reason}")
    return host


def _why_unusable(host: str) -> str:
    try:
        address = ip_address(host)
    except ValueError:
        pass
    else:
        return "clients cannot connect to it; use the machine's own address" if address.is_unspecified else ""
    if host.endswith("."):
        return "many TLS clients reject a name that ends with a dot; remove the dot"
    if host.startswith("-") or len(host) > _HOST_CHARS_MAX or host.rpartition(".")[2].isdigit():
        return "it is neither a hostname nor an IP address"
    return ""
