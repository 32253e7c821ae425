"""Sends the tools' requests to nodes, and explains their failures.

Once `routes` knows the members, a member's listed address stands for that member. A request reaches it at that address,
at an entrance (routes.py), or through another member with RELAY.

Safety: Only local settings decide whether TLS is used. No reply or failure makes a tool try a plain connection.
"""

from __future__ import annotations

import ssl
from collections.abc import Collection, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TypeVar

from kvclient import TLS, AuthenticationError, KVError, NotApplied, PermissionDenied, TLSError, advice
from kvclient.advice import Cause, Problem
from kvclient.cluster.node_info import NodeInfo
from kvclient.cluster.strangers import breaks_pin
from kvclient.credentials import ANONYMOUS, PASSWORD_VARIABLE, Credentials
from kvclient.identity import wrong_cluster
from kvclient.request_base import Request
from kvclient.tls import CA_VARIABLE
from kvnode import versions
from kvnode.access.relayed import is_relayed
from kvnode.admin.cluster.connection import Connection, info_request
from kvnode.admin.cluster.routes import Routes
from kvnode.admin.errors import Denied, NoAnswer, OtherCluster, Refusal
from kvnode.admin.reporter import Reporter
from kvnode.admin.system import REAL_SYSTEM, System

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
NOT_A_KVNODE = Problem("is not a kvnode", cause=Cause.OTHER_SERVICE)
SENTINEL_PORT = Problem("is a Sentinel port", advice.USE_CLIENT_PORT, Cause.WRONG_PORT)
_NO_RELAY = Problem(f"asking it through another member needs cluster version {versions.RELAYS}")

Obstacle = tuple[str, Problem]
"""The address of a way that has failed, or "" if a relay has failed, and the problem."""


class OutOfReach(NotApplied):
    """No way leads to a member. The message lists each way, and `own_problem` is that of the member's own address."""

    def __init__(self, id: str, address: str, obstacles: list[Obstacle]) -> None:
        obstacles = obstacles or [("", Problem(f"no address leads to {id}"))]
        super().__init__("; ".join(dict.fromkeys(f"{at}: {problem}" if at else problem for at, problem in obstacles)))
        self.own_problem = dict(obstacles).get(address, obstacles[0][1])


@dataclass(frozen=True, slots=True)
class Connector:
    """A tool's access to a cluster: its login, its TLS settings and its routes. Each request gets a new connection.

    `context` is made from `tls`; without TLS, both are None.

    `cluster_identity` is the pinned identity, or "". Only `info` checks it: the tools call that before they use a node,
    and must also reach nodes that have no identity yet."""

    credentials: Credentials = ANONYMOUS
    tls: TLS | None = None
    context: ssl.SSLContext | None = None
    cluster_identity: str = ""
    routes: Routes = field(default_factory=Routes, compare=False)
    system: System = REAL_SYSTEM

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
        """Send a request, and return its reply.

        `timeout` is in seconds, for each way that is tried. Raises Denied, or KVError for any other failure.

        With `any_member`, the request concerns the whole cluster, so it may go to any member `but` that one."""
        if address in self.routes.ids:
            others = {*self.routes.ids.values()} - {but} if any_member else ()
            return self._route(address, request, timeout, others)[0]
        return self._execute_at(address, request, timeout)

    def info(self, address: str, sections: str, timeout: float) -> NodeInfo:
        """Return the INFO sections that are named, with spaces between them.

        Raises Denied, OtherCluster or NoAnswer, also if the address is not the client port of a kvnode.
        """
        info = (self._member_info if address in self.routes.ids else self._info_at)(address, sections, timeout)
        if breaks_pin(info, self.cluster_identity):
            raise OtherCluster(f"{address}: {wrong_cluster(info.cluster_identity, self.cluster_identity)}")
        return info

    def indirect_info(self, address: str, sections: str, timeout: float) -> NodeInfo:
        """Like `info`, for a member whose listed address has just failed."""
        try:
            info, via = self._route(address, info_request(sections), timeout, skips_listed=True)
        except KVError as error:
            raise NoAnswer(explain(error)) from None
        return info.with_fields(via=via) if via else info

    def connect(self, address: str, timeout: float) -> Connection:
        """Return a connection to the member with this listed address. Raises Denied or OutOfReach."""
        obstacles: list[Obstacle] = []
        for connection in self._connections(address, timeout, obstacles):
            if connection.info.node == self.routes.ids[address]:
                return connection
            connection.close()
        raise OutOfReach(self.routes.ids[address], address, obstacles)

    # Reaching a member

    def _member_info(self, address: str, sections: str, timeout: float) -> NodeInfo:
        """Ask a member for its INFO, directly or through another member.

        Try the more promising way first. If both fail, report what the listed address gave, as without a relay."""
        routes, id, why_not_relayed = self.routes, self.routes.ids[address], ""
        if not routes.is_direct(address):
            try:
                return self.indirect_info(address, sections, timeout)
            except NoAnswer as error:
                why_not_relayed = str(error)
        is_far = routes.is_indirect and bool(why_not_relayed)
        found: NodeInfo | NoAnswer
        try:
            found = self._info_at(address, sections, routes.timeout_at(address, timeout))
        except NoAnswer as error:
            if error.cause is Cause.LOADING:
                raise
            found = error
        except Denied as error:
            if not is_far:
                raise
            found = NoAnswer(error.reason)
        else:
            if not (foreign := routes.why_foreign(found)):
                routes.add_entrance(address, found.node)
                if found.node == id:
                    return found
            if is_far:  # The address need not mean the same on this machine.
                found = NoAnswer(foreign or f"is {found.node}")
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
        id, deadline_s = self.routes.ids[address], self.system.now_s() + timeout
        obstacles: list[Obstacle] = []
        asked: set[str] = set()
        for connection in self._connections(address, timeout, obstacles, skips_listed=skips_listed):
            info = connection.info
            with closing(connection), self._denials(address):
                if info.node == id or (info.node in others and info.leader):
                    return connection.execute(request, timeout), ""
                if not is_relayed(request.args) or info.node in asked:
                    continue
                asked.add(info.node)
                if info.cluster_version < versions.RELAYS:
                    obstacles.append(("", _NO_RELAY))
                    continue
                try:
                    relay = Request((b"RELAY", id.encode(), *request.args), request.decode)
                    return connection.execute(relay, timeout), info.node
                except PermissionDenied:
                    raise
                except KVError as error:
                    reason = error.text.partition(" ")[2] if error.code else f"no reply through {info.node}"
                    obstacles.append(("", Problem(reason)))
                    if self.system.now_s() > deadline_s:
                        break
        raise OutOfReach(self.routes.ids[address], address, obstacles)

    def _connections(
        self, address: str, timeout: float, obstacles: list[Obstacle], *, skips_listed: bool = False
    ) -> Iterator[Connection]:
        """Yield connections to nodes of the cluster, which the caller closes. Failures are added to `obstacles`."""
        routes = self.routes
        for at in routes.ways_to(address, skips_listed=skips_listed):
            deadline_s, tries = self.system.now_s() + timeout, 0
            while tries < routes.tries_at(at) and self.system.now_s() < deadline_s:
                tries += 1
                try:
                    connection = self._open(at, routes.timeout_at(at, timeout), identifies=True)
                except Denied as error:
                    if at == address and routes.is_direct(at):
                        raise
                    obstacles.append((at, Problem(error.reason)))
                    break
                except KVError as error:
                    problem = explain(error)
                else:
                    # Safety: On this machine, a listed address or a tunnel's port may lead to another cluster.
                    problem = Problem(routes.why_foreign(connection.info)) if connection.info.node else NOT_A_KVNODE
                    if not problem:
                        routes.add_entrance(at, connection.info.node)
                        yield connection
                        continue
                    connection.close()
                routes.silent.add(at)
                obstacles.append((at, problem))

    # Whatever answers at an address

    def _open(self, address: str, timeout: float, *, identifies: bool) -> Connection:
        link = self.system.client_link(address, self.credentials, self.context, timeout)
        with self._denials(address):
            return Connection(link, timeout, identifies=identifies)

    def _execute_at(self, address: str, request: Request[T], timeout: float) -> T:
        with closing(self._open(address, timeout, identifies=False)) as connection, self._denials(address):
            return connection.execute(request, timeout)

    @contextmanager
    def _denials(self, address: str) -> Iterator[None]:
        try:
            yield
        except PermissionDenied as error:
            reason = f"{error.text}; pass another --user, or change this one's rules"
            raise Denied(address, reason, Cause.NOT_PERMITTED) from None
        except AuthenticationError as error:
            raise Denied(address, _explain_login(error, self.credentials)) from None
        except TLSError as error:
            raise Denied(address, explain(error)) from None

    def _info_at(self, address: str, sections: str, timeout: float) -> NodeInfo:
        try:
            info = self._execute_at(address, info_request(sections), timeout)
        except KVError as error:
            raise NoAnswer(explain(error)) from None
        if info.redis_mode == "sentinel" or (not info.node and self._is_sentinel(address, timeout)):
            raise NoAnswer(SENTINEL_PORT)
        if not info.node:
            raise NoAnswer(NOT_A_KVNODE)
        return info

    def _is_sentinel(self, address: str, timeout: float) -> bool:
        try:
            return self._execute_at(address, info_request("server"), timeout).redis_mode == "sentinel"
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


def explain(error: KVError) -> Problem:
    """Return why a request failed, without the node's address, and with the advice that applies to a tool."""
    cause = Cause.LOADING if error.code == "LOADING" else Problem.of(error).cause
    problem = Problem(error.reason, error.advice, cause).reworded(TOOL_ADVICE)
    if error.advice == advice.OMIT_TLS and not isinstance(error, TLSError):  # The TLS handshake got no reply.
        return Problem(error.reason, f"the node may be frozen, or down behind a proxy. Only {problem.advice}", cause)
    return problem


def is_unsupported(error: KVError) -> bool:
    """Whether the node's release lacks the command or subcommand. As in Redis, that reply has no code of its own."""
    return error.text.startswith("ERR unknown")


def _explain_login(error: AuthenticationError, credentials: Credentials) -> str:
    """Complete the client's advice. Only the tool knows where the password came from."""
    if error.code == "NOAUTH":
        return f"{explain(error)}, with --user unless it is the default user's"
    if not credentials.password:
        return explain(error)
    return Problem(error.reason, f"Check --user and {credentials.source}{credentials.hint}")
