"""`kvnode repair`: fill the gaps in a stopped node's log with records from running members, then verify it."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kvclient.cli.terminal import echo, joined
from kvnode.admin.formatting import count
from kvnode.cli.common import INTERRUPTED, config_option, warn, warn_if_not_owner
from kvnode.cli.connecting import Connect, connection_options
from kvnode.cli.data.verify import directory_lines, exit_code_of
from kvnode.cli.node_addresses import node_option, parse_addresses
from kvnode.cli.progress import REPORTER, Bar

if TYPE_CHECKING:
    from kvnode.admin.offline_repair import Repair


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
    files (ballot, mark, identity) and checkpoints. The log before the newest checkpoint is not needed for a start, so
    corruption there only causes a warning.

    If the members require TLS, pass the --config of the node that owns DATA, or its certificate with the --tls options.
    No user is needed, unless --node names a client port.

    \b
    Exit codes:
      0    no corruption remains in the log that a start needs
      1    some corruption remains, or a disk I/O error occurred
      2    invalid usage, the node is running, or no member is reachable and grants access
      130  interrupted by Ctrl-C
    """
    from kvnode.admin.offline_repair import open_repair
    from kvnode.admin.verify import verify_directory

    addresses = parse_addresses("--node", nodes)
    try:
        with open_repair(connect(nodes, as_member=True), data, addresses, REPORTER) as work:
            _run(work, data)
        report = verify_directory(data, REPORTER)
    except KeyboardInterrupt:
        echo("kvnode: interrupted. Completed repairs are kept; run the command again to continue.", err=True)
        sys.exit(INTERRUPTED)
    echo(joined(directory_lines(report, only_bad=True)))
    if any(check["check"] == "history" and check["status"] != "OK" for check in report["checks"]):
        warn(
            "the log before the checkpoint was not repaired. No current data is lost, because the checkpoint covers "
            "it. To restore or recover from that time, use another member or an archive"
        )
    sys.exit(exit_code_of(report))


def _run(work: Repair, data: Path) -> None:
    """Repair as many gaps as possible, and print the result."""
    from kvnode.admin.offline_repair import RecordsUnavailableError

    ranges = count(len(work.gaps), "range")
    what = f"{ranges} to repair" if work.gaps else "nothing to fetch"
    echo("\n  ".join([f"{data}: node {work.node_id}, {what}", *map(str, work.gaps)]))
    try:
        with Bar("fetching", work.bytes_expected) as bar:
            work.run(bar)
    except RecordsUnavailableError as error:
        REPORTER.note(str(error))
    if work.gaps:
        given = [f"{count(number, 'entry', 'entries')} from {member}" for member, number in work.given.items()]
        fetched = f": {', '.join(given)}, {count(work.bytes, 'byte')}" if given else ""
        echo(f"repaired {len(work.closed):,} of {ranges}{fetched}")
    if work.closed:
        warn_if_not_owner(data)
