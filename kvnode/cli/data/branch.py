"""`kvnode branch`: serve the data of a past moment on a spare port."""

from __future__ import annotations

import os
import shutil
import signal
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kvclient.cli.terminal import echo
from kvnode import portability
from kvnode.admin.errors import Refusal
from kvnode.admin.paths import path_of
from kvnode.cli.common import exit_on_signal, interruptible, warn
from kvnode.cli.connecting import Connect, current_system
from kvnode.cli.finding import cluster_options, find_addresses
from kvnode.cli.points import parse_point_or_age, until_options
from kvnode.cli.progress import REPORTER
from kvnode.config.members import Member
from kvnode.config.parsing import clean

if TYPE_CHECKING:
    from kvnode.admin.branch.build import Branch

NOT_EXECUTABLE = 126
NOT_FOUND = 127


class _WithCommand(click.Command):
    """Passes what follows `--` as `command`. Click would take its first word for the optional SOURCE."""

    allow_extra_args = True

    def parse_args(self, context: click.Context, args: list[str]) -> list[str]:
        end = args.index("--") if "--" in args else len(args)
        if super().parse_args(context, args[:end]):
            context.fail("Expected at most one SOURCE. Put -- before a command, and quotes around a time.")
        if args[end:] == ["--"]:
            context.fail("Missing command after --.")
        context.params["command"] = args[end + 1 :]
        return []

    def collect_usage_pieces(self, context: click.Context) -> list[str]:
        return [*super().collect_usage_pieces(context), "[-- COMMAND…]"]


@click.command(cls=_WithCommand, short_help="Serve a copy of the data of any retained moment.")
@click.argument("source", required=False)
@until_options("Serve the data as it was after this entry.", "Serve the data as it was at this time.")
@click.option("--port", type=click.IntRange(1, 65535), metavar="PORT", help="Loopback port (default: a free one).")
@click.option("--data", metavar="DIR", help="Keep the branch in this new directory (default: delete it on exit).")
@click.option("--shift-expiry", is_flag=True, help="Give keys and hash fields the TTLs that they had at that moment.")
@cluster_options
def branch(
    connect: Connect,
    source: str | None,
    command: list[str],
    until_seq: int | None,
    until_time: str | None,
    port: int | None,
    data: str | None,
    shift_expiry: bool,
    cluster: str | None,
    file: Path | None,
    nodes: tuple[str, ...],
) -> None:
    """Serve a writable copy of the data of any retained moment. The source is only read.

    \b
      kvnode branch --until-time '10 minutes ago'
      kvnode branch s3://bucket/prod --port 6380
      kvnode branch s3://bucket/prod -- pytest checks/

    A branch is one node on loopback, with a generated password. It prints its URL, and runs until Ctrl-C or SIGTERM.
    With a COMMAND, it runs until that exits. REDIS_URL and the KVCLIENT variables point the command at the branch.
    The URL has the database of your own REDIS_URL, or else the first one with keys.

    SOURCE is an archive, a backup or a data directory. The default is the running cluster, to which the options for
    addresses, credentials and TLS apply.

    TIME is an age such as '90 seconds ago' or '2h ago', or a time as for `kvnode restore`. The default is the newest
    state.

    \b
    Exit codes, unless COMMAND has run and returns its own:
      0    the branch has served, and was stopped
      1    the branch could not be built, or its node failed
      2    invalid usage, access was denied, or an unusable source or time
      127  COMMAND was not found (126: it is not executable)
      130  interrupted by Ctrl-C before it served (143: by SIGTERM)
    """
    from kvnode.admin.branch.build import BranchRequest, build_branch
    from kvnode.admin.branch.folder import start_command, temporary_folder
    from kvnode.admin.branch.snapshot import Production
    from kvnode.cli.data.branch_report import describe_branch, describe_databases
    from kvnode.local.branch import choose_ports, database_of

    _check_options(source, data, names_cluster=bool(nodes or cluster or file))
    point = parse_point_or_age(until_seq, until_time)
    if command:
        _check_command(command[0])
    with interruptible("the branch is not running"), ExitStack() as stack:
        if signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:
            stack.callback(signal.signal, signal.SIGHUP, signal.signal(signal.SIGHUP, exit_on_signal))
        origin = Production.find(*find_addresses(connect, cluster, file, nodes)) if source is None else source
        member = choose_ports(port, () if isinstance(origin, str) else origin.members, stack)
        folder = stack.enter_context(temporary_folder()) if data is None else path_of(data)
        made = build_branch(BranchRequest(origin, folder, point, shift_expiry), current_system(), REPORTER)
        echo("\n".join(describe_branch(made)), err=True)
        if advice := describe_databases(made, database_of(made, is_for_command=bool(command))):
            echo(advice, err=True)
        if data is not None:
            echo(f"To start it again later: {start_command(folder, member.client_port)}", err=True)
        sys.exit(serve(made, member, command, is_temporary=data is None))


def _check_options(source: str | None, data: str | None, *, names_cluster: bool) -> None:
    if reason := portability.why_unsupported():
        raise Refusal(reason)
    if source is not None and names_cluster:
        raise Refusal("SOURCE excludes --node, --cluster and --config, which name a running cluster as the source")
    if source and clean(source).lower().startswith(("redis://", "rediss://")):
        raise Refusal("SOURCE is an archive, a backup or a data directory; pass a running cluster's URL with --node")
    if data is not None and not clean(data):
        raise Refusal("--data is empty; if it comes from a variable, set that first")


def _check_command(program: str) -> None:
    """Building the branch can take minutes, so a typing error is reported first."""
    from kvnode.local.branch import URL_VARIABLE, other_servers

    if not shutil.which(program):
        exists = os.sep in program and os.path.lexists(program)
        hint = "; for a shell command, write -- sh -c 'COMMAND'" if {" ", "="} & set(program) else ""
        REPORTER.note(f"the command {program!r} {'is not executable' if exists else 'was not found' + hint}")
        sys.exit(NOT_EXECUTABLE if exists else NOT_FOUND)
    if names := other_servers(os.environ):
        warn(f"the command also gets {', '.join(names)}, which may lead it to production; it must use {URL_VARIABLE}")


def serve(made: Branch, member: Member, command: Sequence[str], *, is_temporary: bool) -> int:
    """Run the node, and return the exit code. Standard output has only the URL, or only the command's output."""
    from kvnode.local.branch import command_environment, database_of, run_branch, url_of
    from kvnode.local.foreground import caught_signals, run_command, wait_for_signal
    from kvnode.local.readiness import ExitedError

    with run_branch(made, member, REPORTER.note, is_temporary=is_temporary) as running, caught_signals() as caught:
        try:
            if command:
                echo(f"The branch serves at redis://{member.client_address} while `{command[0]}` runs.", err=True)
                return run_command(command, command_environment(made, member), running.node, caught)
            echo(f"The branch serves at this URL. Ctrl-C {'deletes' if is_temporary else 'stops'} it.", err=True)
            echo(url_of(made, member, database_of(made, is_for_command=False)))
            wait_for_signal(running.node, caught)
        except ExitedError:
            raise running.failure() from None
    return 0
