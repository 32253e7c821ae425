"""The help of `kvnode` and `kvclient`, as one page."""

import click

from kvclient.cli.commands import main as kvclient
from kvclient.cli.options import COMMON_OPTIONS
from kvnode.cli import TOPICS
from kvnode.cli import main as kvnode
from kvnode.cli.connecting import connection_options
from kvnode.config.settings import SETTINGS

WIDTH = 100
HEAD = """\
# Command lines
This page has the help of `kvnode` and `kvclient`, which `kvnode help COMMAND` and `kvclient help COMMAND` print too. \
[Configuration](CONFIGURATION.md#settings) has the settings that `kvnode start` takes as flags."""


def render():
    shared = click.command()(connection_options(lambda: None)).params
    parts = [HEAD, "## kvnode", _help(kvnode, "kvnode"), "Every command that connects to a cluster has these options:"]
    parts.append(_options(shared))
    for name in (name for names in TOPICS.values() for name in names):
        omitted = [*(each.name for each in shared), *(SETTINGS if name == "start" else ())]
        parts += _sections(kvnode.commands[name], f"kvnode {name}", [] if name == "cluster" else omitted)
    common = [each.name for each in COMMON_OPTIONS]
    parts += ["## kvclient", _help(kvclient, "kvclient", common), "Every command has these options:"]
    parts.append(_options(COMMON_OPTIONS))
    for name, command in kvclient.commands.items():
        parts += _sections(command, f"kvclient {name}", common)
    return "\n\n".join(parts)


def _sections(command, path, omitted):
    yield f"### {path}\n{_help(command, path, omitted)}"
    for name, child in getattr(command, "commands", {}).items():
        yield from _sections(child, f"{path} {name}", omitted)


def _help(command, path, omitted=()):
    # Click keeps the help option of a command's first context, so this one must have the program's own settings.
    inherited = (kvnode if path.startswith("kvnode") else kvclient).context_settings
    context = click.Context(command, info_name=path, **inherited | command.context_settings)
    formatter = click.HelpFormatter(width=WIDTH)
    command.format_usage(context, formatter)
    command.format_help_text(context, formatter)
    formatter.write_paragraph()
    return _options([each for each in command.params if each.name not in omitted], formatter)


def _options(parameters, formatter=None):
    context, formatter = click.Context(click.Command("")), formatter or click.HelpFormatter(width=WIDTH)
    if records := [record for each in parameters if (record := each.get_help_record(context))]:
        with formatter.indentation():
            formatter.write_dl(records)
    return f"```text\n{formatter.getvalue().rstrip()}\n```"
