"""`kvnode verify`: is this data directory in order? Read-only, without the lock, of a stopped node or a running one.
`kvnode repair`: heal the log of a stopped node with the records of running members, and verify it.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from typing import Any, NoReturn

import click

from kvnode.cli.common import INTERRUPTED, Refusal


@click.command(short_help="Check a data directory, and what a start would do with it.")
@click.argument("data", type=click.Path(path_type=Path, readable=False))
@click.option("--json", "as_json", is_flag=True, help="One JSON object instead of the lines.")
def verify(data: Path, as_json: bool) -> None:
    """Check the data directory DATA: whose it is, ballot, mark, segments, every record, their chain, the end.

    Each check is OK, WARNING or FAILURE. Below that stand the entries that are damaged or missing, with their places,
    and a sentence says what `kvnode start` would do. Nothing is changed. The node may be running.

    DATA may also be a backup: whether it is whole, and what is in it.

    Exit code 0 without a FAILURE, 1 with one.
    """
    if os.path.isfile(data):  # noqa: PTH113 (Path.is_file raises if a parent directory is unreadable)
        from kvnode.cli.backup_file import path_of, seems_backup, verify_file

        if seems_backup(data):
            sys.exit(verify_file(path_of(str(data)), as_json=as_json))
    show(verify_directory(data), as_json=as_json)


@click.command(short_help="Heal the log of a stopped node with records of running members.")
@click.argument("data", type=click.Path(path_type=Path, readable=False))
@click.option("--from", "members", metavar="HOST:PORT", multiple=True, required=True,
              help="A running member, by its port for members; may be repeated.")  # fmt: skip
def repair(data: Path, members: tuple[str, ...]) -> None:
    """Fetch what is damaged or missing in the log in DATA from running members of its cluster.

    The node of DATA must be stopped. Entries are put in place only where they continue what stands before the damage
    and lead to what stands after it, so any member will do. What was interrupted goes on when it is run again.

    `kvnode start` does the same by itself, from all members. It alone mends what takes a leader: the end of the log,
    ballot, mark, identity; and checkpoints.

    Exit code 0 when nothing is damaged any more, 1 when something is.
    """
    from kvnode.cli.repair import heal

    try:
        heal(data, members)
        verdict = verify_directory(data)
    except KeyboardInterrupt:
        click.echo("kvnode: interrupted. What was healed stays healed; run it again for the rest.", err=True)
        sys.exit(INTERRUPTED)
    show(verdict, only_bad=True)


def verify_directory(data: Path) -> dict[str, Any]:
    """What --json prints. With a progress bar. Raises Refusal where there is nothing that can be verified."""
    from kvnode.cli.progress import Bar
    from kvnode.cli.surroundings import refuse_no_directory
    from kvnode.cli.verify_report import examine
    from kvnode.log.errors import LogError

    try:
        refuse_no_directory(data)
        with Bar("verifying", 0) as report:
            return examine(data, report.of)
    except LogError as error:
        raise Refusal(str(error)) from None
    except OSError as error:
        raise Refusal(f"can not read {error.filename or data}: {error.strerror}.") from None


def show(verdict: dict[str, Any], *, as_json: bool = False, only_bad: bool = False) -> NoReturn:
    """On standard output, and then exit; for people with colours, and if so wanted without the checks that are OK."""
    from kvnode.cli.verify_report import lines

    click.echo(json.dumps(verdict, indent=2) if as_json else "\n".join(lines(verdict, only_bad=only_bad)))
    sys.exit(1 if verdict["status"] == "FAILURE" else 0)
