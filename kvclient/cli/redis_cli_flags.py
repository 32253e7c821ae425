"""redis-cli's connection flags. As there, they precede the command, so none can swallow a key or a value."""

from __future__ import annotations

import os
from typing import Any

import click

from kvclient.cli.security_options import SecurityOptions
from kvclient.cli.terminal import echo
from kvclient.credentials import PASSWORD_VARIABLE
from kvclient.nodes import DEFAULT_HOST, DEFAULT_PORT, Node

FLAGS = (
    *(click.Option([name], hidden=True) for name in ("--host", "-u", "--cacert", "--cert", "--key")),
    click.Option(["-p"], type=click.IntRange(1, 65535), hidden=True),
    click.Option(["-a", "--pass"], hidden=True),
    *(click.Option([name], is_flag=True, hidden=True) for name in ("--askpass", "--insecure", "--no-auth-warning")),
    click.Option(["-c", "-3"], is_flag=True, hidden=True),  # kvclient always finds the members and speaks RESP3.
)


def find_host_flags(context: click.Context, args: list[str]) -> list[int]:
    """Return the position of each `-h` that stands for a host. A bare one asks for help, and so does `-h COMMAND`."""
    options = [each for each in context.command.params if isinstance(each, click.Option) and not each.is_flag]
    with_value = {name for option in options for name in option.opts}
    commands = getattr(context.command, "commands", ())
    found, at = [], 0
    while at < len(args) - 1 and args[at] != "--" and (args[at].startswith("-") or context.allow_interspersed_args):
        is_bare = at == len(args) - 2 and (args[-1].startswith("-") or args[-1].lower() in commands)
        if args[at] == "-h" and not is_bare:
            found.append(at)
        at += 2 if args[at] in with_value or args[at] == "-h" else 1
    return found


def choose_nodes(flags: dict[str, Any], nodes: tuple[str, ...]) -> tuple[str, ...]:
    """Return the addresses in the flags, or else `nodes`, which are those of --node."""
    host, port = flags["host"], flags["p"]
    if flags["u"] is not None:
        nodes = (*nodes, flags["u"])
    if host is None and port is None:
        return nodes
    if nodes:
        raise click.UsageError("-h and -p cannot be combined with -u or --node")
    if host is not None and (host[:1] in ("", "-") or host.count(":") == 1 or {*host} & {*"/@, "}):
        raise click.UsageError("-h takes one hostname or IP address; use --node for anything else")
    return (str(Node((host or DEFAULT_HOST).strip("[]"), port or DEFAULT_PORT)),)


def apply_security(flags: dict[str, Any], security: SecurityOptions) -> None:
    for flag, name in (("cacert", "tls_ca_file"), ("cert", "tls_cert_file"), ("key", "tls_key_file")):
        if flags[flag] is not None:
            setattr(security, name, flags[flag])
    security.ask_password |= flags["askpass"]
    security.tls_insecure |= flags["insecure"]
    if flags["pass"]:
        security.fallback_password = os.fsencode(flags["pass"])
        if not flags["no_auth_warning"]:
            echo(f"warning: other users can see a command line; use --password-file or {PASSWORD_VARIABLE}", err=True)
