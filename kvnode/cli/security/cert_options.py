"""The file names, options and host checks that `kvnode init` and `kvnode cert` share."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import click
from click.decorators import FC

from kvnode.cli.common import Refusal
from kvnode.config.members import is_ipv6, parse_host
from kvnode.config.parsing import clean

CA_CERT: Final = "ca.crt"
CA_KEY: Final = "ca.key"
_LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")
_HOST_CHARS_MAX: Final = 253


def path_type(text: str) -> Path:
    """Convert an option to a path and expand `~`. An empty one, as from an unset shell variable, is an error."""
    if text == "":
        raise click.BadParameter("the path is empty")
    return Path(os.path.expanduser(text))  # noqa: PTH111 - Path raises for an unknown user


def _days_option(name: str, default: int, text: str) -> Callable[[FC], FC]:
    return click.option(
        name, type=click.IntRange(1, 36_500), default=default, show_default=True, metavar="N", help=text
    )


# The defaults repeat those in kvnode.access.certificates, which is too slow to import here.
def days_option(command: FC) -> FC:
    return _days_option("--days", 825, "Days for which a certificate is valid, but never longer than its CA.")(command)


def ca_days_option(name: str) -> Callable[[FC], FC]:
    return _days_option(name, 3650, "Days for which the CA is valid.")


def member_hosts(hosts: Iterable[str]) -> list[str]:
    """Return the hosts for a member's certificate: `hosts` and the loopback names. Raises Refusal."""
    return [*(_checked_host(clean(host)) for host in hosts), *_LOOPBACK]


def _checked_host(text: str) -> str:
    wildcard = "*." if text.startswith("*.") else ""
    try:
        host = text if is_ipv6(text) else wildcard + parse_host(text.removeprefix(wildcard))
    except ValueError as error:
        reason = "give one hostname or IP address, without a port" if {*text} & {*":,"} or not text else f"it {error}"
    else:
        reason = _why_unusable(host)
    if reason:
        raise Refusal(f"cannot put {text!r} in a certificate: {reason}")
    return host


def _why_unusable(host: str) -> str:
    try:
        address = ip_address(host)
    except ValueError:
        pass
    else:
        return "clients cannot connect to it; use the machine's own address" if address.is_unspecified else ""
    if host.endswith("."):
        return "many TLS clients reject a name that ends with a dot; remove the dot"
    if host.startswith("-") or len(host) > _HOST_CHARS_MAX or host.rpartition(".")[2].isdigit():
        return "it is neither a hostname nor an IP address"
    return ""
