"""Sends the tools' requests to nodes, and explains their failures.

Safety: Only local settings decide whether TLS is used. No reply or failure makes a tool try a plain connection.
"""

from __future__ import annotations

import ssl
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TypeVar

from kvclient import TLS, AuthenticationError, KVClient, KVError, PermissionDenied, Timeouts, TLSError, advice, requests
from kvclient.advice import Problem
from kvclient.credentials import ANONYMOUS, PASSWORD_VARIABLE, Credentials
from kvclient.identity import breaks_pin, wrong_cluster
from kvclient.request_base import Request
from kvclient.tls import CA_VARIABLE
from kvnode.admin.errors import Denied, NoAnswer, OtherCluster, Refusal
from kvnode.admin.reporter import Reporter

T = TypeVar("T")

TOOL_ADVICE = {
    advice.SEND_PASSWORD: f"pass --password-file or --ask-password, or set {PASSWORD_VARIABLE}",
    advice.USE_TLS: "pass --tls or --tls-ca-file, or a node's --config, or source operator/env.sh",
    advice.USE_TLS_OPTIONS: "use options such as --tls-ca-file",
    advice.OMIT_TLS: "if it has no certificate yet, pass --no-tls instead of any TLS option or rediss:// URL",
    advice.TRUST_CA: f"pass --tls-ca-file, or set {CA_VARIABLE}",
    advice.SEND_CERTIFICATE: "pass --tls-cert-file and --tls-key-file",
    advice.CERTIFICATE_OR_PORT: f"pass --tls-cert-file and --tls-key-file. {advice.MAY_BE_PEER_PORT}",
    advice.TRY_CERTIFICATE: "if it requires a client certificate, pass --tls-cert-file and --tls-key-file",
}
"""The client's advice, in terms of the tools' options."""
NOT_A_KVNODE = "is not a kvnode"
SENTINEL_PORT = Problem("is a Sentinel port", advice.USE_CLIENT_PORT)


@dataclass(frozen=True, slots=True)
class Connector:
    """Sends each request on a new connection. `context` is made from `tls`; without TLS, both are None.

    `cluster_identity` is the pinned identity, or "". Only `info` checks it: the tools call that before they use a node,
    and must also reach nodes that have no identity yet."""

    credentials: Credentials = ANONYMOUS
    tls: TLS | None = None
    context: ssl.SSLContext | None = None
    cluster_identity: str = ""

    def pinned_to(self, identity: str) -> Connector:
        return replace(self, cluster_identity=identity)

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
            discover=False,
            cluster_identity="",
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

        Raises Denied, OtherCluster or NoAnswer, also if the address is not the client port of a kvnode.
        """
        try:
            fields = self.execute(address, requests.info(*sections.split()), timeout)
        except KVError as error:
            raise NoAnswer(explain(error)) from None
        if fields.get("redis_mode") == "sentinel" or ("node" not in fields and self._is_sentinel(address, timeout)):
            raise NoAnswer(SENTINEL_PORT)
        if "node" not in fields:
            raise NoAnswer(NOT_A_KVNODE)
        if breaks_pin(fields, self.cluster_identity):
            raise OtherCluster(f"{address}: {wrong_cluster(fields.get('cluster_identity'), self.cluster_identity)}")
        return fields | {name: str(fields[name]) for name in ("node", "leader") if name in fields}

    def _is_sentinel(self, address: str, timeout: float) -> bool:
        try:
            return self.execute(address, requests.info("server"), timeout).get("redis_mode") == "sentinel"
        except KVError:
            return False

    def peer_context(self, reporter: Reporter) -> ssl.SSLContext | None:
        """Return the TLS context for peer ports, or None for plain connections. Raises Refusal.

        A peer port has TLS only for those who present a certificate.
        """
        from kvnode.runtime.tls.contexts import TlsError, peer_client_context

        tls = self.tls
        if tls is None:
            return None
        if tls.cert_file is None:
            reporter.warn("no --tls-cert-file was given, so the connection to the peer port is made without TLS")
            return None
        if not tls.verify:
            return self.context
        files = tls.cert_file, tls.key_file, tls.ca_file
        cert, key, ca = (None if file is None else Path(file).expanduser() for file in files)
        try:
            return peer_client_context(cert, key, ca)
        except TlsError as error:
            raise Refusal(str(error)) from None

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
