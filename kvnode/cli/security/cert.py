"""`kvnode cert`: create, renew and show TLS certificates."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kvclient.cli.terminal import echo
from kvnode.admin.errors import Refusal
from kvnode.cli.common import interruptible, warn
from kvnode.cli.security.cert_options import ca_days_option, days_option, path_type

if TYPE_CHECKING:
    from kvnode.access.certificates import Summary

_ca_option = click.option(
    "--ca",
    metavar="DIR",
    type=path_type,
    required=True,
    help="Folder with ca.crt and ca.key, such as the operator folder of `kvnode init`.",
)


@click.group(short_help="Create, renew and show TLS certificates.")
def cert() -> None:
    """Create, renew and show TLS certificates. For a new cluster, use `kvnode init` instead.

    A cluster has its own certificate authority (CA). Whoever has its key, ca.key, can act as a member, so keep that
    file off the nodes. A running node reloads its certificate, key and CA file within two seconds of a change.

    \b
    Exit codes:
      0    success
      1    a file could not be written
      2    invalid usage, an input file is unusable, or an output file exists
      130  interrupted by Ctrl-C (143: by SIGTERM)
    """


@cert.command(short_help="Create a certificate authority (CA).")
@click.argument("folder", metavar="DIR", type=path_type)
@ca_days_option("--days")
def ca(folder: Path, days: int) -> None:
    """Create a CA as DIR/ca.crt and DIR/ca.key.

    \b
    To move a running cluster to the new CA, finish each step everywhere before the next:
      1. Append the new ca.crt to the CA file of every node and client.
      2. Renew every certificate with `kvnode cert renew --ca DIR`.
      3. Replace every CA file with the new ca.crt.
    """
    with interruptible("nothing was written"):
        from kvnode.admin.installation.issuing import write_ca

        _report(write_ca(folder, days), days)


@cert.command(short_help="Issue a certificate with a new key.")
@_ca_option
@click.option("--member", metavar="ID", help="Write node.crt and node.key for this member.")
@click.option("--host", "hosts", metavar="HOST", multiple=True,
              help="Hostname or IP address at which clients reach the member. May be repeated.")  # fmt: skip
@click.option("--client", metavar="NAME", help="Write client.crt and client.key. The name is only a label, not a user.")
@click.option("--backup", is_flag=True, help="Write backup.crt and backup.key, which `kvnode backup` needs.")
@click.option("--out", metavar="DIR", type=path_type, required=True, help="Folder to write to; created if necessary.")
@click.option("--replace", is_flag=True, help="Replace the certificate and key in that folder.")
@days_option
def issue(
    ca: Path,
    member: str | None,
    hosts: tuple[str, ...],
    client: str | None,
    backup: bool,
    out: Path,
    replace: bool,
    days: int,
) -> None:
    """Issue a certificate with a new key for a member, a client or backups.

    A member's certificate is also valid for localhost, 127.0.0.1 and ::1. The CA's ca.crt is copied to the folder if it
    has none. A certificate cannot be revoked: a replaced one works until it expires or its CA is no longer trusted.
    """
    if [member is not None, client is not None, backup].count(True) != 1:
        raise Refusal("give exactly one of --member, --client and --backup")
    if member is not None and not hosts:
        raise Refusal("--member needs --host, the hostname or IP address at which clients reach the member")
    if member is None and hosts:
        raise Refusal("--host applies only to --member")
    with interruptible("nothing was written"):
        from kvnode.admin.installation.issuing import write_certificate

        _report(write_certificate(ca, out, member=member, hosts=hosts, client=client, replace=replace, days=days), days)


@cert.command(short_help="Renew certificates in place.")
@_ca_option
@click.argument("files", metavar="FILE...", nargs=-1, required=True, type=path_type)
@days_option
def renew(ca: Path, files: tuple[Path, ...], days: int) -> None:
    """Replace each certificate FILE atomically with a new one for the same names and the same key.

    The key is not needed and does not change, so only FILE has to be copied to the node. For a new key or other hosts,
    use `kvnode cert issue --replace`. FILE may be expired or from another CA, so renew only files that you trust.
    """
    with interruptible("nothing was written"):
        from kvnode.admin.installation.issuing import renew_files

        _report(renew_files(ca, files, days), days)


@cert.command(short_help="Show the names and the expiry of certificates.")
@click.argument("files", metavar="FILE...", nargs=-1, required=True, type=path_type)
def show(files: tuple[Path, ...]) -> None:
    """Show the role, hosts, issuer and validity of each certificate in each FILE."""
    from kvnode.admin.installation.issuing import read_summaries

    echo("\n\n".join(_describe(path, summary) for path in files for summary in read_summaries(path)))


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


def _report(written: dict[Path, Summary], days: int) -> None:
    for path, summary in written.items():
        until = f"{summary.not_after:%Y-%m-%d}"
        echo(f"Wrote {click.format_filename(path)} ({_printable(summary.role)}), valid until {until}.")
        if summary.not_after - summary.not_before < timedelta(days=days - 1):
            warn(f"the CA expires on {until}, which limits the validity; see `kvnode cert ca --help`")
