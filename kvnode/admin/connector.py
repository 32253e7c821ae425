"""Sends the tools' requests to nodes, and explains their failures.

Once `routes` knows the members, a member's listed address stands for that member. A request reaches it at that address,
at an entrance (routes.py), or through another member with RELAY.

Safety: Only local settings decide whether TLS is used. No reply or failure makes a tool try a plain connection.
"""

from __future__ import annotations

import ssl
import time
from collections.abc import Collection, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TypeVar

from kvclient import (
    TLS,
    AuthenticationError,
    KVClient,
    KVError,
    NotApplied,
    PermissionDenied,
    Timeouts,
    TLSError,
    advice,
    requests,
)
from kvclient.advice import Problem
from kvclient.credentials import ANONYMOUS, PASSWORD_VARIABLE, Credentials
from kvclient.errors import code_of
from kvclient.identity import breaks_pin, wrong_cluster
from kvclient.request_base import Request
from kvclient.requests import Fields
from kvclient.tls import CA_VARIABLE
from kvnode import versions
from kvnode.access.relayed import is_relayed
from kvnode.admin.connection import Connection
from kvnode.admin.errors import Denied, NoAnswer, OtherCluster, Refusal
from kvnode.admin.reporter import Reporter
from kvnode.admin.routes import Routes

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


class OutOfReach(NotApplied):
    """No way leads to the member."""


@dataclass(frozen=True, slots=True)
class Connector:
    """Sends each request on a new connection. `context` is made from `tls`; without TLS, both are None.

    `cluster_identity` is the pinned identity, or "". Only `info` checks it: the tools call that before they use a node,
    and must also reach nodes that have no identity yet."""

    credentials: Credentials = ANONYMOUS
    tls: TLS | None = None
    context: ssl.SSLContext | None = None
    cluster_identity: str = ""
    routes: Routes = field(default_factory=Routes, compare=False)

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

    def execute(
        self, address: str, request: Request[T], timeout: float, *, any_member: bool = False, but: str = ""
    ) -> T:
        """`timeout` is in seconds, for each way that is tried. Raises Denied, or KVError for any other failure.

        With `any_member`, the request concerns the whole cluster, so it may go to any member `but` that one."""
        if address in self.routes.ids:
            others = {*self.routes.ids.values()} - {but} if any_member else ()
            return self._route(address, request, timeout, others)[0]
        return self._execute_at(address, request, timeout)

    def info(self, address: str, sections: str, timeout: float) -> Fields:
        """Return the fields of the given INFO sections, with node ids as strings. `via` names a node that relayed them.

        Raises Denied, OtherCluster or NoAnswer, also if the address is not the client port of a kvnode.
        """
        fields = (self._member_info if address in self.routes.ids else self._info_at)(address, sections, timeout)
        if breaks_pin(fields, self.cluster_identity):
            raise OtherCluster(f"{address}: {wrong_cluster(fields.get('cluster_identity'), self.cluster_identity)}")
        return fields

    def indirect_info(self, address: str, sections: str, timeout: float) -> Fields:
        """Like `info`, for a member whose listed address has just failed."""
        try:
            fields, via = self._route(address, requests.info(*sections.split()), timeout, skips_listed=True)
        except KVError as error:
            raise NoAnswer(explain(error)) from None
        return _with_text_ids(fields) | ({"via": via} if via else {})

    def connect(self, address: str, timeout: float) -> Connection:
        """Return a connection to the member with this listed address. Raises Denied or OutOfReach."""
        problems: list[str] = []
        for connection in self._connections(address, timeout, problems):
            if connection.node == self.routes.ids[address]:
                return connection
            connection.close()
        raise self._out_of_reach(address, problems)

    # Reaching a member

    def _member_info(self, address: str, sections: str, timeout: float) -> Fields:
        """Try the more promising way first. If both fail, report what the listed address gave, as without a relay."""
        routes, id, why_not_relayed = self.routes, self.routes.ids[address], ""
        if not routes.is_direct(address):
            try:
                return self.indirect_info(address, sections, timeout)
            except NoAnswer as error:
                why_not_relayed = str(error)
        is_far = routes.is_indirect and bool(why_not_relayed)
        found: Fields | NoAnswer
        try:
            found = self._info_at(address, sections, routes.timeout_at(address, timeout))
        except NoAnswer as error:
            if code_of(str(error)) == "LOADING":
                raise
            found = error
        except Denied as error:
            if not is_far:
                raise
            found = NoAnswer(error.reason)
        else:
            if not (foreign := routes.why_foreign(found)):
                routes.add_entrance(address, str(found["node"]))
                if found["node"] == id:
                    return found
            if is_far:  # The address need not mean the same on this machine.
                found = NoAnswer(foreign or f"is {found['node']}")
        routes.silent.add(address)
        if not why_not_relayed:
            with suppress(NoAnswer, Denied):
                return self.indirect_info(address, sections, timeout)
        if isinstance(found, NoAnswer):
            raise NoAnswer(f"{why_not_relayed} (from this machine: {found})") if is_far else found
        return found

    def _route(
        self,
        address: str,
        request: Request[T],
        timeout: float,
        others: Collection[str] = (),
        *,
        skips_listed: bool = False,
    ) -> tuple[T, str]:
        """Return a member's reply, and the id of the node that relayed it or "". `others` may stand in for the member.

        Only a read is ever sent twice."""
        id, deadline_s = self.routes.ids[address], time.monotonic() + timeout
        problems: list[str] = []
        asked: set[str] = set()
        for connection in self._connections(address, timeout, problems, skips_listed=skips_listed):
            with closing(connection), self._denials(address):
                if connection.node == id or (connection.node in others and connection.fields.get("leader", "") != ""):
                    return connection.execute(request, timeout), ""
                if not is_relayed(request.args) or connection.node in asked:
                    continue
                asked.add(connection.node)
                if int(connection.fields.get("cluster_version", 0)) < versions.RELAYS:
                    problems.append(f"asking it through another member needs cluster version {versions.RELAYS}")
                    continue
                try:
                    relay = Request((b"RELAY", id.encode(), *request.args), request.decode)
                    return connection.execute(relay, timeout), connection.node
                except PermissionDenied:
                    raise
                except KVError as error:
                    problems.append(
                        error.text.partition(" ")[2] if error.code else f"no reply through {connection.node}"
                    )
                    if time.monotonic() > deadline_s:
                        break
        raise self._out_of_reach(address, problems)

    def _connections(
        self, address: str, timeout: float, problems: list[str], *, skips_listed: bool = False
    ) -> Iterator[Connection]:
        """Yield connections to nodes of the cluster, which the caller closes. Failures are added to `problems`."""
        routes = self.routes
        for at in routes.ways_to(address, skips_listed=skips_listed):
            deadline_s, tries = time.monotonic() + timeout, 0
            while tries < routes.tries_at(at) and time.monotonic() < deadline_s:
                tries += 1
                try:
                    with self._denials(at):
                        connection = Connection(at, self.credentials, self.context, self.routes.timeout_at(at, timeout))
                except Denied as error:
                    if at == address and routes.is_direct(at):
                        raise
                    problems.append(str(error))
                    break
                except KVError as error:
                    problem: str = explain(error)
                else:
                    # Safety: On this machine, a listed address or a tunnel's port may lead to another cluster.
                    problem = routes.why_foreign(connection.fields) if connection.node else NOT_A_KVNODE
                    if not problem:
                        routes.add_entrance(at, connection.node)
                        yield connection
                        continue
                    connection.close()
                routes.silent.add(at)
                problems.append(f"{at}: {problem}")

    def _out_of_reach(self, address: str, problems: list[str]) -> OutOfReach:
        return OutOfReach("; ".join(dict.fromkeys(problems)) or f"no address leads to {self.routes.ids[address]}")

    # Whatever answers at an address

    def _execute_at(self, address: str, request: Request[T], timeout: float) -> T:
        client = KVClient(
            address,
            db=0,
            discover=False,
            cluster_identity="",
            timeouts=Timeouts(timeout, timeout, timeout),
            username=self.credentials.username,
            password=self.credentials.password,
            tls=self.context or False,
        )
        with client, self._denials(address):
            return client.execute(request)

    @contextmanager
    def _denials(self, address: str) -> Iterator[None]:
        try:
            yield
        except PermissionDenied as error:
            raise Denied(address, f"{error.text}; pass another --user, or change this one's rules") from None
        except AuthenticationError as error:
            raise Denied(address, _explain_login(error, self.credentials)) from None
        except TLSError as error:
            raise Denied(address, explain(error)) from None

    def _info_at(self, address: str, sections: str, timeout: float) -> Fields:
        try:
            fields = self._execute_at(address, requests.info(*sections.split()), timeout)
        except KVError as error:
            raise NoAnswer(explain(error)) from None
        if fields.get("redis_mode") == "sentinel" or ("node" not in fields and self._is_sentinel(address, timeout)):
            raise NoAnswer(SENTINEL_PORT)
        if "node" not in fields:
            raise NoAnswer(NOT_A_KVNODE)
        return _with_text_ids(fields)

    def _is_sentinel(self, address: str, timeout: float) -> bool:
        try:
            return self._execute_at(address, requests.info("server"), timeout).get("redis_mode") == "sentinel"
        except KVError:
            return False

    # Peer ports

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


def _with_text_ids(fields: Fields) -> Fields:
    return fields | {name: str(fields[name]) for name in ("node", "leader") if name in fields}


def explain(error: KVError) -> Problem:
    """Return why a request failed, without the node's address, and with the advice that applies to a tool."""
    problem = Problem(error.reason, error.advice).reworded(TOOL_ADVICE)
    if error.reason.endswith("during the TLS handshake"):
        return Problem(error.reason, f"the node may be frozen, or down behind a proxy. Only {problem.advice}")
    return problem


def _explain_login(error: AuthenticationError, credentials: Credentials) -> str:
    """Complete the client's advice. Only the tool knows where the password came from."""
    if error.code == "NOAUTH":
        return f"{explain(error)}, with --user unless it is the default user's"
    if not credentials.password:
        return explain(error)
    return Problem(error.reason, f"Check --user and {credentials.source}{credentials.hint}")
