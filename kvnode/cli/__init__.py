"""The `kvnode` command: parse, call, print.

Exit codes: 0 done; 1 it ended badly, or the answer is no; 2 it did not begin (bad usage, configuration, port,
directory), with one line on standard error that says why; 74 standard output
cannot be written. `start` has some of its own: kvnode/runtime/exit_codes.py, and 5
where the address or the name to listen on is not there yet.

What is imported on the way to `start` delays every start of a node: the other commands import what they need when they
run.
"""

from __future__ import annotations

from typing import Any

import click

from kvclient.streams import standard_streams
from kvnode import __version__
from kvnode.cli.backup import backup
from kvnode.cli.checkpoint import checkpoint
from kvnode.cli.cluster import cluster
from kvnode.cli.common import Refusal
from kvnode.cli.inspect_log import inspect_log
from kvnode.cli.restore import restore
from kvnode.cli.start import start
from kvnode.cli.status import status
from kvnode.cli.verify import repair, verify
from kvnode.config import ConfigError


class Group(click.Group):
    def main(self, *args: Any, **extra: Any) -> Any:
        with standard_streams("kvnode: "):
            return super().main(*args, **extra)

    def invoke(self, context: click.Context) -> Any:
        try:
            return super().invoke(context)
        except ConfigError as error:
            raise Refusal(f"bad configuration: {error}") from None


@click.group(cls=Group, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, prog_name="kvnode", message="%(prog)s %(version)s")
def main() -> None:
    """A replicated key-value store that speaks the Redis protocol and keeps a log that you can open."""


for command in (start, cluster, status, checkpoint, inspect_log, verify, repair, backup, restore):
    main.add_command(command)
