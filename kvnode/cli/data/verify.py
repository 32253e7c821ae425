"""`kvnode verify` and `kvnode repair`.

`verify` checks a data directory or a backup. It is read-only and takes no lock, so the node may be running. `repair`
fixes a stopped node's log with records from running members, then verifies it.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from typing import Any, NoReturn

import click

from kvclient.cli.terminal import echo, joined
from kvnode.cli.common import INTERRUPTED, Refusal, config_option
from kvnode.cli.connecting import Connect, connection_options
from kvnode.cli.node_addresses import node_option, parse_addresses


@click.command(short_help="Check a data directory or a backup for corruption.")
@click.argument("data", type=click.Path(path_type=Path, readable=False))
@click.option("--json", "as_json", is_flag=True, help="Print the report as one JSON object.")
def verify(data: Path, as_json: bool) -> None:
    """Check the data directory or backup file DATA for corruption.

    For a directory, this checks the metadata files, log segments, record checksums and checkpoints. Each check reports
    OK, WARNING or FAILURE, and corrupt or missing entries are listed with their file and offset. The last line says
    what `kvnode start` would do. Nothing is modified, and the node may be running.

    For a backup, this checks that the file is intact and summarizes its contents.

    \b
    Exit codes:
      0  no check reported FAILURE
      1  at least one check reported FAILURE
      2  invalid usage, or DATA is not a readable data directory or backup
    """
    if os.path.isfile(data):  # noqa: PTH113 (Path.is_file raises if a parent directory is unreadable)
        from kvnode.cli.data.backup_file import path_of, seems_backup, verify_file

        if seems_backup(data):
            sys.exit(verify_file(path_of(str(data)), as_json=as_json))
    show(verify_directory(data), as_json=as_json)


@click.command(short_help="Repair a stopped node's log from running members.")
@click.argument("data", type=click.Path(path_type=Path, readable=False))
@node_option("A running member, with its client port or its peer port. May be repeated.", "--from", required=True)
@config_option
@connection_options
def repair(connect: Connect, data: Path, nodes: tuple[str, ...], file: Path | None) -> None:
    """Repair the log in DATA with entries fetched from running members.

    The node that owns DATA must be stopped. Fetched entries must match the checksums on both sides of the corrupt or
    missing range, so any member is a safe source. An interrupted repair resumes when you run it again.

    `kvnode start` does the same repair automatically. Only `kvnode start` can repair the end of the log, the metadata
    files (ballot, mark, identity) and checkpoints.

    If the members require TLS, pass the --config of the node that owns DATA, or its certificate with the --tls options.
    No user is needed, unless --node names a client port.

    \b
    Exit codes:
      0    no corruption remains
      1    some corruption remains, or a disk I/O error occurred
      2    invalid usage, the node is running, or no member is reachable and grants access
      130  interrupted by Ctrl-C
    """
    from kvnode.cli.data.repair import repair_log

    addresses = parse_addresses("--node", nodes)
    try:
        repair_log(connect(nodes, as_member=True), data, addresses)
        verdict = verify_directory(data)
    except KeyboardInterrupt:
        echo("kvnode: interrupted. Completed repairs are kept; run the command again to continue.", err=True)
        sys.exit(INTERRUPTED)
    show(verdict, only_bad=True)


def verify_directory(data: Path) -> dict[str, Any]:
    """Verify a directory with a progress bar and return the JSON report. Raises Refusal if it cannot be read."""
    from kvnode.admin.directory_info import require_data_directory
    from kvnode.cli.data.verify_report import examine
    from kvnode.cli.progress import Bar
    from kvnode.log.errors import LogError

    try:
        require_data_directory(data)
        with Bar("verifying", 0) as report:
            return examine(data, report.of)
    except LogError as error:
        raise Refusal(str(error)) from None
    except OSError as error:
        raise Refusal(f"cannot read {error.filename or data}: {error.strerror}.") from None


def show(verdict: dict[str, Any], *, as_json: bool = False, only_bad: bool = False) -> NoReturn:
    """Print the report and exit. `only_bad` omits the checks that passed."""
    from kvnode.cli.data.verify_report import lines

    echo(json.dumps(verdict, indent=2) if as_json else joined(lines(verdict, only_bad=only_bad)))
    sys.exit(1 if verdict["status"] == "FAILURE" else 0)
