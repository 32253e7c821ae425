"""The `kvnode` command line.

Exit codes: 0 for success, 1 for a failure or a negative result, 2 if the command could not start (invalid usage,
configuration, port or directory), and 74 if standard output cannot be written. `kvnode start --help` lists the
additional codes of `start`.

Everything imported here delays the start of a node, so commands import their heavy dependencies only when they run.
"""

from __future__ import annotations

from typing import Any

import click

from kvclient.cli.streams import standard_streams
from kvclient.cli.terminal import echo
from kvnode import __version__
from kvnode.admin.errors import Failure, Refusal
from kvnode.cli.cluster.checkpoint import checkpoint
from kvnode.cli.cluster.cluster import cluster as cluster_command
from kvnode.cli.cluster.member import member
from kvnode.cli.cluster.replace_member import replace_member
from kvnode.cli.cluster.start import start
from kvnode.cli.cluster.status import status
from kvnode.cli.cluster.transfer_leader import transfer_leader
from kvnode.cli.common import FAILED, REFUSED
from kvnode.cli.data.backup import backup
from kvnode.cli.data.repair import repair
from kvnode.cli.data.restore import restore
from kvnode.cli.data.verify import verify
from kvnode.cli.inspect_log.inspect_log import inspect_log as inspect_log_command
from kvnode.cli.security.cert import cert
from kvnode.cli.security.init import init
from kvnode.cli.security.user import user
from kvnode.config.config import ConfigError
from kvnode.runtime.installation import build_name


class Group(click.Group):
    def main(self, *args: Any, **extra: Any) -> Any:
        with standard_streams("kvnode: "):
            return super().main(*args, **extra)

    def invoke(self, context: click.Context) -> Any:
        """Run the command. This is where errors become messages and exit codes."""
        try:
            return super().invoke(context)
        except ConfigError as error:
            message, code = f"bad configuration: {error}", REFUSED
        except Failure as error:
            message, code = str(error), REFUSED if isinstance(error, Refusal) else FAILED
        echo(f"kvnode: {message}", err=True)
        raise click.exceptions.Exit(code)


@click.group(cls=Group, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, prog_name="kvnode", message=f"%(prog)s %(version)s ({build_name()})")
def main() -> None:
    """Run and administer kvnode, a Redis-compatible key-value store replicated with Raft.

    Each node appends writes to its log (WAL). A seq is the index of a log entry, a record is a batch of entries, and a
    checkpoint is a snapshot of the data.

    Run `kvnode COMMAND --help` for a command's options and exit codes. Every command exits with 74 if it cannot write
    to standard output.
    """


_CLUSTER_COMMANDS = start, cluster_command, status, transfer_leader, member, replace_member, checkpoint
for command in (*_CLUSTER_COMMANDS, init, cert, user, inspect_log_command, verify, repair, backup, restore):
    main.add_command(command)
