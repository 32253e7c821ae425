"""The `kvnode` command line.

Exit codes: 0 for success, 1 for a failure or a negative result, 2 if the command could not start (invalid usage,
configuration, port or directory), and 74 if standard output cannot be written. `kvnode start --help` lists the
additional codes of `start`.

Everything imported here delays the start of a node, so a command's module is imported only when it is needed.
`--help` needs them all, so commands import their heavy dependencies only when they run.
"""

from __future__ import annotations

import os
import sys
import traceback
from collections import UserDict
from importlib import import_module
from typing import Any

import click

from kvclient.cli.help_command import help_command
from kvclient.cli.streams import standard_streams
from kvnode.admin.errors import Failure, Refusal
from kvnode.cli.common import FAILED, REFUSED, echo_error
from kvnode.config.config import ConfigError
from kvnode.runtime.installation import build_name
from kvnode.runtime.journal import is_journal
from kvnode.versions import RELEASE

PACKAGES = {
    "cluster": (
        "start",
        "redis-server",
        "cluster",
        "status",
        "usage",
        "transfer-leader",
        "member",
        "replace-member",
        "checkpoint",
        "config",
        "client-config",
        "upgrade",
        "kubernetes",
    ),
    "data": ("verify", "repair", "archive", "backup", "restore", "recover", "branch"),
    "inspect_log": ("inspect-log",),
    "security": ("init", "cert", "user"),
}
"""The commands in each subpackage. A command's module and its function are named after it."""
TOPICS = {
    "Run nodes": ("start", "cluster", "redis-server"),
    "Look at a cluster": ("status", "usage", "inspect-log", "verify"),
    "Connect applications": ("client-config", "user", "config"),
    "Back up, and undo mistakes": ("recover", "branch", "backup", "archive", "restore"),
    "Deploy and maintain": ("init", "member", "upgrade", "transfer-leader", "cert", "kubernetes"),
    "Rarely needed": ("checkpoint", "repair", "replace-member", "help"),
}
"""The headings of `kvnode --help`, with the common commands first."""


class Commands(UserDict[str, Any]):
    """Stores the subpackage of each command, and imports the command when it is looked up."""

    def __getitem__(self, name: str) -> Any:
        if name == "help":
            return help_command
        identifier = name.replace("-", "_")
        return getattr(import_module(f"kvnode.cli.{self.data[name]}.{identifier}"), identifier)


class Group(click.Group):
    """The group of all commands, which handles their errors and output streams."""

    def main(self, *args: Any, **extra: Any) -> Any:
        if is_journal():
            sys.excepthook = lambda _, error, __: echo_error("".join(traceback.format_exception(error)).rstrip())
        with standard_streams("kvnode: "):
            return super().main(*args, **extra)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.commands))
        for title, names in TOPICS.items():
            with formatter.section(title):
                formatter.write_dl([(f"{name:<{width}}", self.commands[name].get_short_help_str()) for name in names])

    def invoke(self, context: click.Context) -> Any:
        """Run the command. This is where errors become messages and exit codes."""
        try:
            return super().invoke(context)
        except ConfigError as error:
            message, code = f"bad configuration: {error}", REFUSED
        except Failure as error:
            message, code = str(error), REFUSED if isinstance(error, Refusal) else FAILED
        except click.ClickException as error:
            if not is_journal():
                raise
            message, code = error.format_message(), error.exit_code
        echo_error(f"kvnode: {message}")
        raise click.exceptions.Exit(code)


@click.group(
    cls=Group,
    commands=Commands({name: package for package, names in PACKAGES.items() for name in names} | {"help": ""}),
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(RELEASE, prog_name="kvnode", message=f"%(prog)s %(version)s ({build_name()})")
def main() -> None:
    """Run and administer kvnode, a Redis-compatible key-value store replicated with Raft.

    Each node appends writes to its log (WAL). A seq is the index of a log entry, a record is a batch of entries, and a
    checkpoint is a snapshot of the data.

    Run `kvnode COMMAND --help` for a command's options and exit codes. Every command exits with 74 if it cannot write
    to standard output.
    """
    if (tool := click.get_current_context().invoked_subcommand) in PACKAGES["data"]:
        from kvnode.admin.branch.inside import refuse_inside_branch

        refuse_inside_branch(tool, os.environ)
