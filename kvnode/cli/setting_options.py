"""Gives `kvnode start` an option for each setting, and a help that groups them by task."""

from __future__ import annotations

from textwrap import fill

import click
from click.decorators import FC

from kvclient.cli.terminal import echo
from kvnode.config.cache_settings import CACHE_SETTINGS
from kvnode.config.config import MIB, SETTINGS, WITHOUT_EFFECT
from kvnode.config.topics import COMMON, TOPICS

PLACEHOLDERS = {
    "cluster_name": "NAME",
    "gone_members": "IDS",
    "http": "HOST:PORT",
    "join": "ID",
    "listen": "HOST",
    "log_format": "FORMAT",
    "log_level": "LEVEL",
    "maxmemory": "BYTES",
    "redeliver_keys": "PATTERNS",
    "redeliver_extra_keys": "PATTERNS",
    "redeliver_exempt_keys": "PATTERNS",
    "sentinel_service_name": "NAME",
    "tcp_keepalive": "SECONDS",
    "timeout": "SECONDS",
    "worker_user": "NAME",
}


def _placeholder(name: str) -> str:
    """Return the word that stands for a setting's value in the help."""
    if name in PLACEHOLDERS:
        return PLACEHOLDERS[name]
    if isinstance(SETTINGS[name].default, int):
        return "BYTES" if "bytes" in name else "MS" if name.endswith("_ms") else "N"
    return "FILE" if name.endswith("_file") else "MODE" if name.startswith("tls_") else "TEXT"


def setting_options(command: FC) -> FC:
    """Add an option for each setting that has a default. Values stay strings, because `load` validates them."""
    for name, key in reversed(SETTINGS.items()):
        summary = key.metadata["summary"]
        text = f"{summary[0].upper()}{summary[1:]}."
        if key.default != "":
            text += f" [default: {describe_default(name, key.default)}]"
        kind = _placeholder(name)
        is_hidden = summary == WITHOUT_EFFECT or name in CACHE_SETTINGS
        command = click.option("--" + name.replace("_", "-"), name, metavar=kind, help=text, hidden=is_hidden)(command)
    return command


def describe_default(name: str, value: object) -> str:
    """Format a default value for display, such as 65536 bytes as 64KiB."""
    if "bytes" not in name or not isinstance(value, int):
        return str(value)
    return f"{value // MIB}MiB" if value % MIB == 0 else f"{value // 1024}KiB"


class CommandWithSettings(click.Command):
    """Its help describes the common settings and only names the others, unless --help-all asks for more."""

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        return [*super().get_params(ctx), _HELP_ALL]

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        records = {each.name: record for each in self.get_params(ctx) if (record := each.get_help_record(ctx))}
        with formatter.section("Options"):
            formatter.write_dl([record for name, record in records.items() if name not in SETTINGS])
        for title, names in TOPICS.items():
            if rows := [records[name] for name in names if name in records]:
                with formatter.section(title):
                    if title == COMMON or ctx.meta.get(DESCRIBES_ALL):
                        formatter.write_dl(rows)
                    else:  # Click would break a line at a flag's hyphen.
                        flags, indent = " ".join(flag.split()[0] for flag, _ in rows), " " * formatter.current_indent
                        text = fill(
                            flags,
                            formatter.width,
                            initial_indent=indent,
                            subsequent_indent=indent,
                            break_on_hyphens=False,
                        )
                        formatter.write(f"{text}\n")


def _show_all(context: click.Context, _: click.Parameter, is_given: bool) -> None:
    if is_given and not context.resilient_parsing:
        context.meta[DESCRIBES_ALL] = True
        echo(context.get_help())
        context.exit()


DESCRIBES_ALL = f"{__name__}.describes_all"
_HELP_ALL = click.Option(
    ["--help-all"], is_flag=True, is_eager=True, expose_value=False, callback=_show_all, help="Describe all settings."
)
