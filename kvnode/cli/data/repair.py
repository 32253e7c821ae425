"""`kvnode repair`: fill the gaps in a stopped node's log with records from running members, then verify it."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kvclient.cli.terminal import echo, joined
from kvnode.admin.formatting import count
from kvnode.cli.common import FAILED, INTERRUPTED, config_option, warn_if_not_owner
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

    This also repairs the history before the newest checkpoint, which a start skips if it is corrupt. It rebuilds a
    corrupt checkpoint from the log, or fetches it. Only `kvnode start` can repair the end of the log and lost metadata
    files (ballot, mark, identity).

    If the members require TLS, pass the --config of the node that owns DATA, or its certificate with the --tls options.
    No user is needed, unless --node names a client port.

    \b
    Exit codes:
      0    no corruption remains
      1    some corruption remains, or a disk I/O error occurred
      2    invalid usage, the node is running, or no member is reachable and grants access
      130  interrupted by Ctrl-C
    """
    from kvnode.admin.offline_repair import has_corrupt_history, open_repair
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
    if has_corrupt_history(report) and not exit_code_of(report):
        REPORTER.note(
            "a checkpoint or the log before it is still corrupt. No current data is lost, and the node can start. "
            "Retry with other members. To restore or recover from that time, use another member or an archive"
        )
        sys.exit(FAILED)
    sys.exit(exit_code_of(report))


def _run(work: Repair, data: Path) -> None:
    """Repair as much as possible, and print the result."""
    _fill(work, data)
    is_changed = bool(work.closed)
    if not work.problems:
        history = work.of_history(REPORTER)
        _fill(history, data, " before the checkpoint")
        for line in (lines := work.repair_files()):
            echo(line)
        for problem in work.problems:
            REPORTER.note(problem)
        if not (work.gaps or history.gaps or lines or work.problems):
            echo(f"{data}: node {work.node_id}, nothing to fetch")
        is_changed |= bool(history.closed or lines)
    if is_changed:
        warn_if_not_owner(data)


def _fill(work: Repair, data: Path, where: str = "") -> None:
    """Fill as many gaps as possible, and print the result."""
    if not work.gaps:
        return
    ranges = count(len(work.gaps), "range")
    echo("\n  ".join([f"{data}: node {work.node_id}, {ranges} to repair{where}", *map(str, work.gaps)]))
    with Bar("fetching", work.bytes_expected) as bar:
        work.run(bar)
    for problem in work.problems:
        REPORTER.note(problem)
    given = [f"{count(number, 'entry', 'entries')} from {member}" for member, number in work.given.items()]
    fetched = f": {', '.join(given)}, {count(work.bytes, 'byte')}" if given else ""
    echo(f"repaired {len(work.closed):,} of {ranges}{fetched}")
