"""The options for credentials, TLS and the cluster identity, which `kvclient` and the `kvnode` tools share.

    @click.command()
    @security_options
    def tool(security: SecurityOptions) -> None:
        with security.client("127.0.0.1:3000") as client: ...

None of them takes a password, because other users of a machine can see a command line.
"""

from __future__ import annotations

import getpass
import os
import signal
import warnings
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import wraps
from typing import Any

import click

from kvclient.cli.terminal import echo
from kvclient.client import KVClient
from kvclient.credentials import (
    NODE_PASSWORD_VARIABLE,
    PASSWORD_FILE_VARIABLE,
    PASSWORD_VARIABLE,
    USER_VARIABLE,
    parse_password,
    read_password_file,
)
from kvclient.identity import IDENTITY_VARIABLE, choose_identity
from kvclient.tls import CA_VARIABLE, CERT_VARIABLE, KEY_VARIABLE, TLS, TLS_VARIABLE
from kvclient.wire import Timeouts

_FILE = {"metavar": "FILE"}
_FLAG = {"is_flag": True}
OPTIONS: dict[str, dict[str, Any]] = {
    "--user": {"metavar": "NAME", "help": f"User to authenticate as. Default: ${USER_VARIABLE}, else `default`."},
    "--password-file": {
        **_FILE,
        "help": f"File that holds the password. Default: ${PASSWORD_FILE_VARIABLE}, or the password in "
        f"${PASSWORD_VARIABLE}, else in ${NODE_PASSWORD_VARIABLE} for the default user.",
    },
    "--ask-password": {**_FLAG, "help": "Ask for the password on the terminal."},
    "--tls": {**_FLAG, "help": f"Use TLS. Every other TLS option implies this. Default: ${TLS_VARIABLE}."},
    "--tls-ca-file": {**_FILE, "help": f"CA certificates to trust. Default: ${CA_VARIABLE}, else the system's."},
    "--tls-cert-file": {**_FILE, "help": f"Client certificate. Default: ${CERT_VARIABLE}."},
    "--tls-key-file": {**_FILE, "help": f"Private key of the client certificate. Default: ${KEY_VARIABLE}."},
    "--tls-insecure": {**_FLAG, "help": "Accept any certificate. Whoever intercepts the connection gets the password."},
    "--cluster-identity": {
        "metavar": "HEX",
        "help": f"Use only the cluster with this identity; '' allows any. Default: ${IDENTITY_VARIABLE}.",
    },
}
"""The click settings of each option. Its value goes to the field of SecurityOptions with the same name."""


@dataclass(slots=True, kw_only=True)
class SecurityOptions:
    """The values of the options. What they leave open, a client takes from its URLs and then from the environment."""

    user: str | None = None
    password_file: str | None = None
    ask_password: bool = False
    tls: bool = False
    tls_ca_file: str | None = None
    tls_cert_file: str | None = None
    tls_key_file: str | None = None
    tls_insecure: bool = False
    cluster_identity: str | None = None
    fallback_password: bytes | None = field(default=None, repr=False)  # from redis-cli's -a
    _password: bytes | None = field(default=None, repr=False)

    def client(
        self,
        nodes: str | Sequence[str] | None = None,
        *,
        db: int | None = None,
        timeouts: Timeouts | None = None,
        pins: bool = True,
    ) -> KVClient:
        """Create a client. Raises click.UsageError if an option, a variable, a file or an address is invalid.

        Without `pins`, the client reaches any cluster, and the caller compares the identities.
        """
        try:
            tls = self.tls_files() if self.asks_for_tls() else None
            return KVClient(
                nodes,
                db=db,
                timeouts=timeouts,
                username=self.user,
                password=self.password(),
                tls=tls,
                cluster_identity=self.cluster_identity if pins else "",
            )
        except ValueError as error:
            raise click.UsageError(str(error)) from None

    def pinned_identity(self) -> str:
        """Return the identity in --cluster-identity or its variable, or "". Raises click.UsageError."""
        try:
            return choose_identity(self.cluster_identity, os.environ)
        except ValueError as error:
            raise click.UsageError(str(error)) from None

    def password(self) -> bytes | None:
        """Return the password of --password-file, --ask-password or -a, or None. Raises click.UsageError.

        It is read only once. Call this before you create clients in several threads.
        """
        if self.ask_password and self.password_file is not None:
            raise click.UsageError("--password-file and --ask-password are mutually exclusive")
        try:
            if self._password is None and self.password_file is not None:
                self._password = read_password_file(self.password_file, "--password-file")
            elif self._password is None and self.ask_password:
                self._password = parse_password(_ask(), "the password")
        except ValueError as error:
            raise click.UsageError(str(error)) from None
        return self.fallback_password if self._password is None else self._password

    def tls_files(self) -> TLS:
        """Return the TLS settings of the options and variables, whether or not TLS is on. Raises click.UsageError."""
        given = TLS(self.tls_ca_file, self.tls_cert_file, self.tls_key_file, verify=not self.tls_insecure)
        try:
            return given.with_defaults(os.environ)
        except ValueError as error:
            raise click.UsageError(str(error)) from None

    def asks_for_tls(self) -> bool:
        """Whether any TLS option was given."""
        files = (self.tls_ca_file, self.tls_cert_file, self.tls_key_file)
        return self.tls or self.tls_insecure or any(file is not None for file in files)


def _ask() -> str:
    """Read a password from the terminal, and never from a pipe, which may hold commands or a value."""
    with warnings.catch_warnings():
        warnings.simplefilter("error", getpass.GetPassWarning)
        try:
            return getpass.getpass("Password: ")
        except getpass.GetPassWarning:
            raise ValueError(f"--ask-password needs a terminal; use --password-file or {PASSWORD_VARIABLE}") from None
        except KeyboardInterrupt:
            echo(err=True)
            raise click.exceptions.Exit(128 + signal.SIGINT) from None
        except UnicodeError:
            raise ValueError("the password is not valid in the terminal's encoding; use --password-file") from None


def security_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options to a click command, which gets their values as the argument `security`."""

    @wraps(command)
    def run(*args: Any, **given: Any) -> Any:
        names = [option.removeprefix("--").replace("-", "_") for option in OPTIONS]
        security = SecurityOptions(**{name: given.pop(name) for name in names})
        return command(*args, security=security, **given)

    for option, settings in reversed(OPTIONS.items()):
        click.option(option, **settings)(run)
    return run
