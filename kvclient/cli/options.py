"""The options that all `kvclient` commands share, and the parsing of command-line arguments."""

from __future__ import annotations

import math
import os
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

import click

from kvclient.calls import access_of
from kvclient.cli.output import Form, Output
from kvclient.cli.redis_cli_flags import FLAGS, find_host_flags
from kvclient.cli.security_options import OPTIONS, SecurityOptions
from kvclient.cli.streams import standard_streams
from kvclient.cli.terminal import echo, styled
from kvclient.cli.words import did_you_mean
from kvclient.client import KVClient
from kvclient.errors import KVError, WrongCluster
from kvclient.nodes import (
    CLUSTER_VARIABLE,
    DB_VARIABLE,
    DEFAULT_NODES,
    NODES_VARIABLE,
    SINGLE_NODE_ADVICE,
    SINGLE_NODE_DATA,
    address_variables,
    clean,
)
from kvclient.redaction import HIDDEN, is_secret, without_urls
from kvclient.wire import TIMEOUT_S_MAX, Timeouts

_TIMES = Timeouts()
TIMEOUT_S_MIN = 0.05


@dataclass(slots=True)
class Options:
    """The values of the common options. An option after the command name overrides one before it."""

    nodes: tuple[str, ...] = field(default=(), repr=False)  # A URL may hold a password.
    form: Form | None = None
    timeouts: Timeouts = _TIMES
    tells_nothing: bool = False
    db: int | None = None
    security: SecurityOptions = field(default_factory=SecurityOptions)

    def client(self, *, pins: bool = True) -> KVClient:
        return self.security.client(self.nodes or None, db=self.db, timeouts=self.timeouts, pins=pins)

    def cluster_identity(self) -> str:
        """Return the identity that the addresses share, or "" if it is unknown. Raises WrongCluster if they differ."""
        from kvclient.cluster.strangers import describe_strangers  # Most commands do not need these imports.
        from kvclient.cluster.view import Answer, ClusterView

        with self.client(pins=False) as client:
            statuses = client.status() if len(access_of(client)[0]) > 1 else []
        view = ClusterView.of(map(Answer.of, statuses), self.security.pinned_identity())
        if view.strangers:
            raise WrongCluster(describe_strangers(view.strangers))
        return view.identity

    def output(self) -> Output:
        """Return an Output in the chosen format. The default is pretty on a terminal and raw otherwise."""
        is_terminal = sys.stdout.isatty()
        form = self.form or (Form.PRETTY if is_terminal else Form.RAW)
        return Output(form, has_color=is_terminal and not os.environ.get("NO_COLOR"))


def seconds(given: str) -> Timeouts:
    """Parse a --timeout value such as 2, 0.5, 5s or 500ms. It limits both each attempt and the whole call."""
    text = clean(given).lower()
    number, scale = (text[:-2], 1000) if text.endswith("ms") else (text.removesuffix("s"), 1)
    with suppress(ValueError):
        if TIMEOUT_S_MIN <= (time_s := float(number) / scale) < math.inf:  # also rejects NaN
            time_s = min(time_s, TIMEOUT_S_MAX)
            return Timeouts(node_s=time_s, call_s=time_s)
    raise click.BadParameter(f"expected at least {TIMEOUT_S_MIN} seconds, such as 2 or 500ms, not {given!r}")


def _common(*names: str, **settings: Any) -> click.Option:
    """Create an option that is accepted before or after the command name and stored in Options."""

    def store(context: click.Context, parameter: click.Parameter, value: Any) -> None:
        if value not in (None, ()) and value is not False:
            options = context.ensure_object(Options)
            setattr(options.security if names[0] in OPTIONS else options, str(parameter.name), value)

    return click.Option(names, expose_value=False, callback=store, **settings)


def _form(form: Form, text: str) -> click.Option:
    return _common(f"--{form.value}", "form", flag_value=form, type=click.UNPROCESSED, default=None, help=text)


def _database(*names: str, text: str = "") -> click.Option:
    text = text or f"Database number. Default: the one in a redis:// address, else ${DB_VARIABLE}, else 0."
    return _common(*names, "db", type=click.IntRange(min=0), metavar="NUMBER", help=text)


_DATABASE = _database("-n", "--db")
COMMON_OPTIONS = (
    _common(
        "--node",
        "nodes",
        multiple=True,
        metavar="HOST:PORT",
        help="Address of a node, or a redis:// or rediss:// URL. Can be repeated. "
        f"Default: ${NODES_VARIABLE}, else ${CLUSTER_VARIABLE}, else ports 3000 to 3002 on localhost.",
    ),
    _DATABASE,
    _common(
        "--timeout",
        "timeouts",
        type=seconds,
        metavar="SECONDS",
        help=f"Time to wait for a reply. Default: {_TIMES.node_s:g} per node, {_TIMES.call_s:g} in total. "
        "A blocking command adds its own timeout.",
    ),
    _common(
        "--exit-status",
        "tells_nothing",
        is_flag=True,
        help="Exit with 3 if no key was found, or if NX or XX prevented a SET.",
    ),
    _form(Form.RAW, "Print raw bytes. This is the default for pipes and files."),
    _form(Form.PRETTY, "Format replies like redis-cli. This is the default on a terminal."),
    _form(Form.JSON, "Print each reply as one line of JSON."),
    *(_common(name, **settings) for name, settings in OPTIONS.items()),
)


_MISPLACED = 'Put redis-cli\'s flags before the command, or "--" before a value that starts with "-".'
_NEGATIVE = re.compile(r"-([0-9]|inf$)", re.IGNORECASE)
_NUMBER = "\0"
"""Prefix that stops click from parsing a negative number as an option. A real argument cannot contain NUL."""


def word(given: str) -> bytes:
    """Convert a command-line key, value or pattern back to the bytes that the user passed."""
    return os.fsencode(given.removeprefix(_NUMBER))


@contextmanager
def _rewording_errors(context: click.Context) -> Iterator[None]:
    """Keep passwords out of the usage errors in which click quotes arguments, and add hints for redis-cli users."""
    try:
        yield
    except click.UsageError as error:
        if error.message.startswith("Got unexpected extra") and _may_be_password(context, error.message):
            raise click.UsageError(f"Got unexpected extra arguments {HIDDEN}", context) from None
        message = error.format_message()
        if "@" in message:
            raise click.UsageError(without_urls(message), context) from None
        if isinstance(error, click.NoSuchOption) and any(error.option_name in flag.opts for flag in FLAGS):
            raise click.UsageError(f"No such option: {error.option_name}. {_MISPLACED}", context) from None
        if message.startswith("Got unexpected extra"):
            raise click.UsageError(f"{message}. `kvclient raw` takes a command in Redis's syntax.", context) from None
        raise


def _may_be_password(context: click.Context, text: str) -> bool:
    """Whether stray arguments may hold a password, as in `--ask-password secret`."""
    flags = context.find_root().params
    has_password = context.ensure_object(Options).security.ask_password or flags.get("askpass") or flags.get("pass")
    return bool(has_password) or "@" in text or is_secret(text)


class Command(click.Command):
    """A command that has the common options and accepts negative numbers such as `-5` as arguments."""

    def __init__(self, *args: Any, db_help: str = "", **settings: Any) -> None:
        super().__init__(*args, **settings)
        has_own_n = any("-n" in parameter.opts for parameter in self.params)  # `get -n` omits the newline.
        database = _database(*(("--db",) if has_own_n else _DATABASE.opts), text=db_help)
        self.params += [database if each is _DATABASE else each for each in COMMON_OPTIONS]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if find_host_flags(ctx, args):  # Help would exit with 0, as if the command had run.
            raise click.UsageError(f"-h takes no value here. {_MISPLACED}", ctx)
        options = [option for option in self.get_params(ctx) if isinstance(option, click.Option) and not option.is_flag]
        with_value = {name for option in options for name in option.opts}
        marked = [
            _NUMBER + arg if _NEGATIVE.match(arg) and before not in with_value else arg
            for before, arg in zip(["", *args], args, strict=False)
        ]
        with _rewording_errors(ctx):
            return super().parse_args(ctx, marked)


class Group(click.Group):
    """A command group that ignores the case of command names and lists them by topic, in definition order."""

    command_class = Command

    def __init__(self, *args: Any, **settings: Any) -> None:
        super().__init__(*args, **settings)
        self._topics: list[tuple[str, list[click.Command]]] = []

    def begin_topic(self, title: str) -> None:
        """List the commands that are added from now on under this heading."""
        self._topics.append((title, []))

    def add_command(self, cmd: click.Command, name: str | None = None) -> None:
        super().add_command(cmd, name)
        self._topics[-1][1].append(cmd)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.commands))
        limit = formatter.width - width - 4
        for title, commands in self._topics:
            with formatter.section(title):
                formatter.write_dl([(f"{each.name:<{width}}", each.get_short_help_str(limit)) for each in commands])

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        command = super().get_command(ctx, cmd_name.lower())
        # Report unknown commands here, because click's own error could suggest a destructive command. Click still
        # handles the options that print and exit, as in `kvclient -- --help`.
        if command is None and cmd_name not in (*ctx.help_option_names, "--version") and not ctx.resilient_parsing:
            question = did_you_mean(cmd_name, [name.upper() for name in self.commands]).lower()
            shown = HIDDEN if _may_be_password(ctx, cmd_name) else repr(cmd_name)
            problem = f"No such command {shown}" + (f"; {question}" if question else ".")
            raise click.UsageError(f"{problem} Use `kvclient raw` to send any command to a node.", ctx)
        return command

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        hosts = find_host_flags(ctx, args)
        with _rewording_errors(ctx):
            return super().parse_args(ctx, ["--host" if at in hosts else arg for at, arg in enumerate(args)])

    def main(self, *args: Any, **extra: Any) -> Any:
        with standard_streams("(error) "):
            return super().main(*args, **extra)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command. If it fails or standard input is unreadable, print the reason and exit with 1."""
        try:
            return super().invoke(ctx)
        except (KVError, OSError) as error:
            reason = error.text if isinstance(error, KVError) else error.strerror or error
            if f"{DEFAULT_NODES[0]}: " in str(reason) and not (
                ctx.ensure_object(Options).nodes or address_variables(os.environ)
            ):
                elsewhere = f"If the nodes are elsewhere, pass --node or set {NODES_VARIABLE}"
                reason = f"{reason}. {SINGLE_NODE_ADVICE if os.path.isdir(SINGLE_NODE_DATA) else elsewhere}."  # noqa: PTH112
            echo(styled(f"(error) {reason}", fg="red"), err=True)
            raise SystemExit(1) from None

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.commands)


pass_options = click.make_pass_decorator(Options, ensure=True)
