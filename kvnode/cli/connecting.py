"""How the tools connect to nodes: the options for credentials and TLS, and the requests that use them.

The options, URLs and variables are those of `kvclient`. What they leave open comes from a node's own settings
(--config, KVNODE_CONFIG and variables such as KVNODE_TLS_CA_FILE).

Safety: Only local settings decide whether TLS is used. No reply or failure makes a tool try a plain connection.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial, wraps
from pathlib import Path
from typing import Any, Protocol, TypeVar

import click

from kvclient import TLS, AuthenticationError, KVClient, KVError, PermissionDenied, Timeouts, TLSError, advice, requests
from kvclient.advice import Problem
from kvclient.cli.security_options import SecurityOptions, security_options
from kvclient.credentials import ANONYMOUS, PASSWORD_VARIABLE, Credentials, choose_credentials, read_password_file
from kvclient.nodes import DEFAULT_NODES, Node, clean, parse_nodes
from kvclient.request_base import Request
from kvclient.tls import CA_VARIABLE, TLS_VARIABLE, choose_tls
from kvnode.cli.common import Refusal, warn
from kvnode.config.config import ConfigError, load_access_files, load_members

T = TypeVar("T")

TOOL_ADVICE = {
    advice.SEND_PASSWORD: f"pass --password-file or --ask-password, or set {PASSWORD_VARIABLE}",
    advice.USE_TLS: "pass --tls or --tls-ca-file, or a node's --config",
    advice.USE_TLS_OPTIONS: "use options such as --tls-ca-file",
    advice.OMIT_TLS: "if it has no certificate yet, pass --no-tls instead of any TLS option or rediss:// URL",
    advice.TRUST_CA: f"pass --tls-ca-file, or set {CA_VARIABLE}",
    advice.SEND_CERTIFICATE: "pass --tls-cert-file and --tls-key-file",
    advice.CERTIFICATE_OR_PORT: f"pass --tls-cert-file and --tls-key-file. {advice.MAY_BE_PEER_PORT}",
    advice.TRY_CERTIFICATE: "if it requires a client certificate, pass --tls-cert-file and --tls-key-file",
}
"""The client's advice, in terms of the tools' options."""
SENTINEL_PORT = Problem("is a Sentinel port", advice.USE_CLIENT_PORT)


class NoAnswer(Exception):
    """The node did not respond. The message gives a short reason."""


class Denied(Refusal):
    """The node is running, but the credentials, the permissions or TLS do not fit. `reason` says what to do."""

    def __init__(self, address: str, reason: str) -> None:
        super().__init__(f"{address}: {reason}")
        self.reason = reason


@dataclass(frozen=True, slots=True)
class Connector:
    """Sends each request on a new connection. `context` is made from `tls`; without TLS, both are None."""

    credentials: Credentials = ANONYMOUS
    tls: TLS | None = None
    context: ssl.SSLContext | None = None

    @property
    def is_anonymous(self) -> bool:
        return self.credentials == ANONYMOUS

    @property
    def uses_tls(self) -> bool:
        return self.tls is not None

    @property
    def has_certificate(self) -> bool:
        return self.tls is not None and self.tls.cert_file is not None

    def execute(self, address: str, request: Request[T], timeout: float) -> T:
        """`timeout` is in seconds and covers the whole call. Raises Denied, or KVError for any other failure."""
        with KVClient(
            address,
            db=0,
            timeouts=Timeouts(timeout, timeout, timeout),
            username=self.credentials.username,
            password=self.credentials.password,
            tls=self.context or False,
        ) as client:
            try:
                return client.execute(request)
            except PermissionDenied as error:
                raise Denied(address, f"{error.text}; pass another --user, or change this one's rules") from None
            except AuthenticationError as error:
                raise Denied(address, _explain_login(error, self.credentials)) from None
            except TLSError as error:
                raise Denied(address, explain(error)) from None

    def info(self, address: str, sections: str, timeout: float) -> dict[str, str | int]:
        """Return the fields of the given INFO sections, with node ids as strings.

        Raises Denied, or NoAnswer, also if the address is not the client port of a kvnode.
        """
        try:
            fields = self.execute(address, requests.info(*sections.split()), timeout)
        except KVError as error:
            raise NoAnswer(explain(error)) from None
        if fields.get("redis_mode") == "sentinel" or ("node" not in fields and self._is_sentinel(address, timeout)):
            raise NoAnswer(SENTINEL_PORT)
        if "node" not in fields:
            raise NoAnswer("is not a kvnode")
        return fields | {name: str(fields[name]) for name in ("node", "leader") if name in fields}

    def _is_sentinel(self, address: str, timeout: float) -> bool:
        try:
            return self.execute(address, requests.info("server"), timeout).get("redis_mode") == "sentinel"
        except KVError:
            return False

    def peer_context(self) -> ssl.SSLContext | None:
        """Return the TLS context for peer ports, or None for plain connections. Raises Refusal.

        A peer port has TLS only for those who present a certificate.
        """
        from kvnode.runtime.tls.contexts import TlsError, peer_client_context

        tls = self.tls
        if tls is None:
            return None
        if tls.cert_file is None:
            warn("no --tls-cert-file was given, so the connection to the peer port is made without TLS")
            return None
        if not tls.verify:
            return self.context
        files = tls.cert_file, tls.key_file, tls.ca_file
        cert, key, ca = (None if file is None else Path(file).expanduser() for file in files)
        try:
            return peer_client_context(cert, key, ca)
        except TlsError as error:
            raise Refusal(str(error)) from None

    def peer_advice(self, problem: str, certificate: str) -> str:
        """Return what to do if a peer port's `problem` concerns TLS, or else "". `certificate` is the one it needs."""
        if "TLS" not in problem and "certificate" not in problem:
            return ""
        return self.certificate_advice(certificate)

    def certificate_advice(self, certificate: str) -> str:
        """Return what to do if TLS with a peer port fails. `certificate` describes the one that the port needs."""
        text = f"Pass {certificate} with --tls-cert-file, --tls-key-file and --tls-ca-file, or with a --config"
        return f"{text}; for a member without a certificate, pass --no-tls" if self.has_certificate else text


def explain(error: KVError) -> Problem:
    """Return why a request failed, without the node's address, and with the advice that applies to a tool."""
    return Problem(error.reason, error.advice).reworded(TOOL_ADVICE)


def _explain_login(error: AuthenticationError, credentials: Credentials) -> str:
    """Complete the client's advice. Only the tool knows where the password came from."""
    if error.code == "NOAUTH":
        return f"{explain(error)}, with --user unless it is the default user's"
    if not credentials.password:
        return explain(error)
    return Problem(error.reason, f"Check --user and {credentials.source}{credentials.hint}")


def is_url(text: str) -> bool:
    """Whether `text` is meant as a URL, and so may contain a password."""
    return "://" in text or "@" in text


class Connect(Protocol):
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
        return Connector(credentials, tls, None if tls is None else tls.context())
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


def asks_for_tls(security: SecurityOptions) -> bool:
    files = security.tls_ca_file, security.tls_cert_file, security.tls_key_file
    return security.tls or security.tls_insecure or any(file is not None for file in files)


def _choose_tls(
    security: SecurityOptions, no_tls: bool, url: Node, files: Mapping[str, str], as_member: bool
) -> TLS | None:
    """Options override the KVCLIENT variables, which override the node's `files`. A URL can only turn TLS on."""
    if no_tls:
        if asks_for_tls(security) or url.tls:
            raise ValueError("--no-tls cannot be combined with other TLS options or a rediss:// URL")
        return None
    ca_file, cert_file, key_file = (files.get(f"tls_{name}_file") or None for name in ("ca", "cert", "key"))
    if not asks_for_tls(security) and choose_tls(None, url, os.environ) is None:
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
