"""The tools' options for credentials and TLS, from which a command gets its Connector.

The options, URLs and variables are those of `kvclient`. What they leave open comes from a node's own settings
(--config, KVNODE_CONFIG and variables such as KVNODE_TLS_CA_FILE).
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial, wraps
from pathlib import Path
from typing import Any, Protocol

import click

from kvclient import TLS
from kvclient.advice import Problem
from kvclient.cli.security_options import SecurityOptions, security_options
from kvclient.credentials import ANONYMOUS, Credentials, choose_credentials, read_password_file
from kvclient.nodes import DEFAULT_NODES, Node, clean, parse_nodes
from kvclient.tls import TLS_VARIABLE, choose_tls
from kvnode.admin.cluster.connector import TOOL_ADVICE, Connector
from kvnode.admin.errors import Refusal
from kvnode.admin.system import REAL_SYSTEM, System
from kvnode.cli.common import warn
from kvnode.config.config import ConfigError, load_access_files, load_members


def is_url(text: str) -> bool:
    """Whether `text` is meant as a URL, and so may contain a password."""
    return "://" in text or "@" in text


def current_system() -> System:
    """Return the System of the running command. Tests pass theirs as the object of click's context."""
    return click.get_current_context().find_object(System) or REAL_SYSTEM


class Connect(Protocol):
    """Makes a Connector from a command's options."""

    def __call__(self, addresses: Sequence[str], *, as_member: bool = False) -> Connector:
        """Read the credentials and TLS files. `addresses` are those on the command line, which may be URLs.

        With `as_member`, the node's certificate overrides one in the KVCLIENT variables."""


def connection_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options for credentials and TLS to a command that has --config. It gets the argument `connect`."""

    @security_options
    @click.option("--no-tls", is_flag=True, help="Connect without TLS, even if --config or a variable turns it on.")
    @wraps(command)
    def run(security: SecurityOptions, no_tls: bool, **given: Any) -> Any:
        return command(connect=partial(_connect, security, no_tls, given["file"], given.get("cluster")), **given)

    return run


def _connect(
    security: SecurityOptions,
    no_tls: bool,
    file: Path | None,
    cluster: str | None,
    addresses: Sequence[str],
    *,
    as_member: bool = False,
) -> Connector:
    if not addresses:  # This reports the errors in the member list together with those in the other settings.
        load_members({"cluster": cluster}, os.environ, file, warn)
    try:
        urls = [text for text in addresses if is_url(text)]
        url = parse_nodes(urls)[0] if urls else DEFAULT_NODES[0]
        credentials = given_credentials(security, url)
        try:
            files = load_access_files(os.environ, file)
        except ConfigError as error:
            if not addresses or credentials != ANONYMOUS:  # The settings may be what keeps the password encrypted.
                raise
            warn(f"ignoring the node's settings: {error}")
            files = {}
        tls = _choose_tls(security, no_tls, url, files, as_member)
        credentials = or_node_password(credentials, files.get("password_file", ""))
        context = None if tls is None else tls.context()
        return Connector(credentials, tls, context, security.pinned_identity(), system=current_system())
    except ValueError as error:
        raise Refusal(Problem.of(error).reworded(TOOL_ADVICE)) from None


def given_credentials(security: SecurityOptions, url: Node = DEFAULT_NODES[0]) -> Credentials:
    """Return the credentials in the options, the URL and the variables. Raises ValueError or click.UsageError."""
    password = security.password()
    credentials = choose_credentials(security.user, password, url, os.environ)
    if password is None:
        return credentials
    return replace(credentials, source="the password" if security.ask_password else "--password-file")


def or_node_password(credentials: Credentials, password_file: str) -> Credentials:
    """Use the node's `password_file` if no credentials were given. Raises ValueError.

    Safety: That is the default user's password, so it is never sent in the name of another user.
    """
    if credentials != ANONYMOUS or not password_file or is_stream(password_file):
        return credentials
    source = "the node's password_file"
    return replace(credentials, password=read_password_file(password_file, source), source=source)


def is_stream(path: str) -> bool:
    """Whether only one process can read the file, as with a pipe or standard input."""
    return path.startswith(("/dev/stdin", "/dev/fd/", "/proc/self/")) or Path(path).is_fifo()


def _choose_tls(
    security: SecurityOptions, no_tls: bool, url: Node, files: Mapping[str, str], as_member: bool
) -> TLS | None:
    """Options override the KVCLIENT variables, which override the node's `files`. A URL can only turn TLS on."""
    if no_tls:
        if security.asks_for_tls() or url.tls:
            raise ValueError("--no-tls cannot be combined with other TLS options or a rediss:// URL")
        return None
    ca_file, cert_file, key_file = (files.get(f"tls_{name}_file") or None for name in ("ca", "cert", "key"))
    if not security.asks_for_tls() and choose_tls(None, url, os.environ) is None:
        is_turned_off = clean(os.environ.get(TLS_VARIABLE, ""))
        if is_turned_off or not (ca_file or cert_file):
            return None
    tls = security.tls_files()
    given = (
        (security.tls_cert_file, security.tls_key_file) if as_member and cert_file else (tls.cert_file, tls.key_file)
    )
    if given == (None, None):
        tls = replace(tls, cert_file=cert_file, key_file=key_file)
    return tls if tls.ca_file is not None else replace(tls, ca_file=ca_file)
