"""The password and users of `kvnode cluster`, which is both the parent of the nodes and their client.

Safety: A password reaches a child process through a file or its environment, never through its command line.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import click

from kvclient import credentials
from kvclient.cli.security_options import SecurityOptions, security_options
from kvclient.identity import IDENTITY_VARIABLE
from kvclient.tls import TLS_VARIABLE
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.errors import Refusal
from kvnode.cli.connecting import given_credentials, is_stream, or_node_password
from kvnode.config.config import PASSWORD_VARIABLE, load_access_files

_LOGIN_VARIABLES = (credentials.USER_VARIABLE, credentials.PASSWORD_VARIABLE, credentials.PASSWORD_FILE_VARIABLE)


@dataclass(frozen=True, slots=True)
class ClusterAccess:
    """What the nodes get, and how the probes and the shell log in. `client_arguments` are for a second shell."""

    connector: Connector
    node_arguments: list[str]
    node_environment: dict[str, str] = field(repr=False)
    client_arguments: list[str]

    @property
    def shell_environment(self) -> dict[str, str]:
        """The nodes have no TLS, so the variables that turn it on are left out. So is another cluster's pin."""
        ignored = (*_LOGIN_VARIABLES, TLS_VARIABLE, IDENTITY_VARIABLE)
        environment = {name: value for name, value in os.environ.items() if not name.startswith(ignored)}
        login = self.connector.credentials
        environment[credentials.USER_VARIABLE] = os.fsdecode(login.username)
        if login.password:
            environment[credentials.PASSWORD_VARIABLE] = os.fsdecode(login.password)
        return environment


def access_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add --acl-file and the client's options. Those that only lead to an explanation are hidden."""
    command = security_options(command)
    for option in command.__click_params__:  # type: ignore[attr-defined]
        option.hidden = option.name.startswith(("tls", "cluster_identity"))
    text = "File with users and their permissions, in Redis's ACL syntax."
    return click.option("--acl-file", metavar="FILE", help=text)(command)


def choose_access(security: SecurityOptions, acl_file: str | None, file: Path | None) -> ClusterAccess:
    """Raises Refusal, ConfigError or click.UsageError."""
    files = load_access_files(os.environ, file)
    if security.asks_for_tls() or any(path for name, path in files.items() if name.startswith("tls_")):
        raise Refusal(
            "`kvnode cluster` does not support TLS, because each member needs its own certificate. Create the nodes' "
            "files with `kvnode init`, and run `kvnode start --config` for each"
        )
    if security.cluster_identity:
        raise Refusal("`kvnode cluster` takes the cluster's identity from its data, so omit --cluster-identity")
    if acl_file is not None and is_stream(acl_file):
        raise Refusal("--acl-file must be a regular file, because every node reads it")
    has_users = bool(acl_file or files["acl_file"])
    if security.user not in (None, "default") and not has_users:
        raise Refusal("--user needs --acl-file; without it, the only user is `default`")
    arguments = [] if acl_file is None else ["--acl-file", acl_file]
    environment = dict(os.environ)
    password, path = security.password(), security.password_file
    is_login_only = security.user is not None and has_users
    if password is not None:
        if b"\0" in password:
            raise Refusal("the password contains a NUL character, so it cannot be passed to a child process")
        if not is_login_only:
            security = replace(security, user="default")
            if path is not None and not is_stream(path):
                arguments += ["--password-file", path]
            else:
                environment[PASSWORD_VARIABLE] = os.fsdecode(password)
    try:
        login = or_node_password(_login(security, has_users=has_users), files["password_file"])
    except ValueError as error:
        raise Refusal(str(error)) from None
    hint = [] if login.username == credentials.DEFAULT_USER else ["--user", os.fsdecode(login.username)]
    if login.password:
        path = path or ("" if hint else files["password_file"])
        hint += ["--password-file", path] if path and not is_stream(path) else ["--ask-password"]
    return ClusterAccess(Connector(login), arguments, environment, hint)


def _login(security: SecurityOptions, *, has_users: bool) -> credentials.Credentials:
    """Without an ACL file, only the nodes' own password can be right, whatever the KVCLIENT variables say."""
    if has_users or security.password() is not None:
        return given_credentials(security)
    if PASSWORD_VARIABLE not in os.environ:
        return credentials.ANONYMOUS
    password = credentials.parse_password(os.environ[PASSWORD_VARIABLE], PASSWORD_VARIABLE)
    return credentials.Credentials(password=password, source=PASSWORD_VARIABLE)
