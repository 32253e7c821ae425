"""What the subcommands of `kvnode cert` do."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

import click

from kvclient.cli.terminal import echo
from kvnode.access import certificates
from kvnode.access.certificates import CertificateError, Credential, Summary, summarize
from kvnode.cli.common import Refusal, warn
from kvnode.cli.security.cert_files import write_files
from kvnode.cli.security.cert_options import CA_CERT, CA_KEY, member_hosts
from kvnode.config.members import why_invalid_id
from kvnode.config.parsing import MIB, decode_file

_FILE_BYTES_MAX: Final = MIB


def write_ca(folder: Path, days: int) -> None:
    ca = certificates.create_ca("kvnode", days)
    write_files({folder / CA_KEY: ca.key_pem, folder / CA_CERT: ca.cert_pem})
    _report(folder / CA_CERT, ca.cert_pem, days)


def write_certificate(
    ca_folder: Path,
    out: Path,
    *,
    member: str | None,
    hosts: Sequence[str],
    client: str | None,
    replace: bool,
    days: int,
) -> None:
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
    _report(cert_file, new.cert_pem, days)


def renew_files(ca_folder: Path, paths: Sequence[Path], days: int) -> None:
    ca = _read_ca(ca_folder)
    renewed = {}
    for path in paths:
        with _refusing(f"cannot renew {path}"):
            renewed[path] = certificates.renew(ca, _read(path), days)
        if not path.is_file():
            raise Refusal(f"cannot renew {path}: it is not a regular file")
        _check_trust(ca, path.parent)
    write_files(renewed, replace=renewed)
    for path, pem in renewed.items():
        _report(path, pem, days)


def show_files(paths: Sequence[Path]) -> None:
    blocks = []
    for path in paths:
        with _refusing(f"cannot read {path}"):
            blocks += [_describe(path, summary) for summary in summarize(_read(path))]
    echo("\n\n".join(blocks))


def _describe(path: Path, summary: Summary) -> str:
    now = datetime.now(UTC)
    days_left = (summary.not_after - now).days
    state = "EXPIRED" if days_left < 0 else f"in {days_left} day{'' if days_left == 1 else 's'}"
    rows = {
        "role": summary.role,
        "hosts": ", ".join(summary.hosts),
        "subject": summary.subject,
        "issuer": summary.issuer,
        "serial": f"{summary.serial:x}",
        "starts": f"{summary.not_before:%Y-%m-%d %H:%M} UTC" + (" (NOT VALID YET)" if now < summary.not_before else ""),
        "expires": f"{summary.not_after:%Y-%m-%d %H:%M} UTC ({state})",
    }
    lines = [f"  {name:<9}{_printable(text)}" for name, text in rows.items() if text]
    return "\n".join([click.format_filename(path), *lines])


def _printable(text: str) -> str:
    """A certificate from elsewhere may contain terminal control characters."""
    return text if text.isprintable() else repr(text)


def _report(path: Path, pem: bytes, days: int) -> None:
    summary = summarize(pem)[0]
    role = _printable(summary.role)
    echo(f"Wrote {click.format_filename(path)} ({role}), valid until {summary.not_after:%Y-%m-%d}.")
    if summary.not_after - summary.not_before < timedelta(days=days - 1):
        warn(f"the CA expires on {summary.not_after:%Y-%m-%d}, which limits the validity; see `kvnode cert ca --help`")


def _check_trust(ca: Credential, folder: Path) -> None:
    """Safety: A node is cut off if it uses a certificate before the members trust its CA."""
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
