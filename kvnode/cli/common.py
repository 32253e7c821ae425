"""What the commands share: how they fail, how they ask a node, and the options, most of them from the table of
configuration keys."""

from __future__ import annotations

import os
from functools import cache
from pathlib import Path
from typing import Any

import click
from click.decorators import FC

from kvclient import KVClient, KVError, Timeouts
from kvnode.config import DEFAULT_CLUSTER, KEYS, MIB, WITHOUT_EFFECT, parse_address
from kvnode.members import Address

INTERRUPTED = 130
"""The exit code after Ctrl-C."""


def styled(text: str, **style: Any) -> str:
    """With colours, unless NO_COLOR is set. (`click.echo` leaves them out where it does not write to a terminal.)"""
    return text if os.environ.get("NO_COLOR") else click.style(text, **style)


@cache
def warn(text: str) -> None:
    """What is odd about a configuration: once, however often it is loaded."""
    click.echo(f"kvnode: warning: {text}", err=True)


class Failure(click.ClickException):
    """The command ended badly: one line on standard error, exit code 1."""

    exit_code = 1

    def show(self, file: object = None) -> None:
        click.echo(f"kvnode: {self.message}", err=True)


class Refusal(Failure):
    """The command cannot begin: one line on standard error, exit code 2."""

    exit_code = 2


def address_of(option: str, text: str) -> Address:
    """What was given to the option. Raises Refusal."""
    try:
        return parse_address(text)
    except ValueError as error:
        raise Refusal(f"{option}: {text!r} {error}") from None


class NoAnswer(Exception):
    """The node did not answer; the text says why in a few words."""


def ask_info(address: str, sections: str, timeout: float) -> dict[str, str | int]:
    """The fields of these sections of INFO, ids as text. `timeout` in seconds holds for all of it. Raises NoAnswer,
    also where it is not a kvnode's."""
    with KVClient(address, timeouts=Timeouts(timeout, timeout, timeout)) as client:
        try:
            fields = client.info(*sections.split())
        except KVError as error:
            raise NoAnswer(error.text.rpartition(f"{address}: ")[2]) from None
    if "node" not in fields:
        raise NoAnswer("is not a kvnode")
    return fields | {name: str(fields[name]) for name in ("node", "leader") if name in fields}


config_option = click.option(
    "--config",
    "file",
    metavar="FILE",
    type=click.Path(path_type=Path, readable=False),
    help="TOML file with the keys named like these options. [KVNODE_CONFIG]",
)
cluster_option = click.option(
    "--cluster",
    metavar="MEMBERS",
    help=f"All members, the same at every node: ID=host:port[/peerport],… [default: {DEFAULT_CLUSTER}]",
)


def key_options(command: FC) -> FC:
    """One option for each key of the configuration that has a default. Values stay strings: `load` checks them."""
    for name, key in reversed(KEYS.items()):
        summary = key.metadata["summary"]
        text = f"{summary[0].upper()}{summary[1:]}."
        if key.default != "":
            text += f" [default: {describe_default(name, key.default)}]"
        kind = "BYTES" if "bytes" in name else "MS" if name.endswith("_ms") else "N" if key.default else "TEXT"
        kind = "LEVEL" if name == "log_level" else kind
        is_hidden = summary == WITHOUT_EFFECT
        command = click.option("--" + name.replace("_", "-"), name, metavar=kind, help=text, hidden=is_hidden)(command)
    return command


def describe_default(name: str, value: object) -> str:
    """A default as a person writes it: 65536 bytes are 64KiB."""
    if "bytes" not in name or not isinstance(value, int):
        return str(value)
    return f"{value // MIB}MiB" if value % MIB == 0 else f"{value // 1024}KiB"
