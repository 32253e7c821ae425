"""The `help` command of both `kvclient` and `kvnode`."""

from __future__ import annotations

import click

from kvclient.cli.terminal import echo


@click.command("help")
@click.argument("names", nargs=-1, metavar="[COMMAND]...")
@click.pass_context
def help_command(context: click.Context, names: tuple[str, ...]) -> None:
    """List the commands, or describe one."""
    context, rest = context.find_root(), list(names)
    while rest and isinstance(context.command, click.Group):
        name, command, rest = context.command.resolve_command(context, rest)
        assert command is not None  # An unknown name is a usage error.
        context = click.Context(command, context, name, **command.context_settings)
    echo(context.get_help())
