"""Connection pooling and failover, shared by the synchronous and the asyncio client.

The logic is written once, as coroutines. The asyncio client awaits them as usual. The synchronous client implements
every wait as a blocking call, so its coroutines finish without suspending (client.py). The retry policy is in
attempts.py.
"""

from __future__ import annotations

import os
import ssl
import warnings
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from inspect import Parameter, signature
from time import monotonic
from typing import Any, TypeVar

from kvclient import requests
from kvclient.attempts import Attempts
from kvclient.credentials import ANONYMOUS, Credentials, choose_credentials, credentials_in
from kvclient.discovery import Discovery
from kvclient.errors import KVError, NotApplied, PermissionDenied, from_ambiguous_reply, from_reply, from_result
from kvclient.identity import choose_identity
from kvclient.nodes import Node, choose_database, default_nodes, parse_nodes
from kvclient.redaction import is_secret_command, without_echo
from kvclient.replies import ErrorReply
from kvclient.request_base import Arguments, Request, as_tuple, encode
from kvclient.requests import Fields
from kvclient.subscription import BaseSubscription
from kvclient.tls import TLS, choose_tls
from kvclient.wire import FAILURES, WHY_CLOSED, Link, Timeouts, pack, reason_of

MULTI = pack((b"MULTI",))
EXEC = pack((b"EXEC",))
_IN_ANY_DATABASE = (b"INFO", b"SELECT", b"AUTH", b"HELLO", b"RESET", b"CHANGES")

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])
S = TypeVar("S", bound=BaseSubscription)
LINKS_MAX = 100
"""Maximum number of idle connections per node, and of nonblocking calls that an AsyncKVClient has in flight."""


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """The status of one node, as returned by the clients' `status` method.

    `node` is its address. `fields` holds the fields of INFO raft. If the request failed, `fields` is None and `error`
    is the message. `reason` and `advice` are its parts, as in KVError.
    """

    node: str
    fields: Fields | None
    error: str | None
    reason: str = field(default="", compare=False, repr=False)
    advice: str = field(default="", compare=False, repr=False)


class Calls:
    """Base class of both clients. Each call in flight has its own connection, and idle connections are reused.

    `db` is the database of the calls that start from now on.
    """

    def __init__(
        self,
        nodes: str | Sequence[str] | None = None,
        *,
        db: int | None = None,
        timeouts: Timeouts | None = None,
        username: str | bytes | None = None,
        password: str | bytes | None = None,
        tls: bool | TLS | ssl.SSLContext | None = None,
        discover: bool = True,
        cluster_identity: str | None = None,
        parser: object = None,
    ) -> None:
        """Create a client without connecting. `parser` is ignored; it is accepted for backward compatibility."""
        self._nodes = default_nodes(os.environ) if nodes is None else parse_nodes(nodes)
        self.db = choose_database(db, self._nodes, os.environ)
        self.timeouts = timeouts or Timeouts()
        self._configured = self._credentials = choose_credentials(username, password, self._nodes[0], os.environ)
        self._tls = choose_tls(tls, self._nodes[0], os.environ)
        self._pinned = choose_identity(cluster_identity, os.environ)
        self._denied_multi: Credentials | None = None
        """The credentials of a user who turned out to lack permission for MULTI."""
        self._discovery = Discovery(self._nodes, is_on=discover)
        self._idle: dict[Node, list[Link]] = {node: [] for node in self._nodes}

    def __repr__(self) -> str:
        return f"{self.__class__.__name__} {','.join(map(str, self._nodes))} at={self.node}"

    @property
    def node(self) -> str:
        """The address of the node that the next call tries first, normally the node that replied last."""
        return str(self._discovery.order[0])

    def _choose_nodes(self, addresses: str | Sequence[str] | None) -> tuple[Node, ...]:
        """Return the nodes to query, by default the client's own. They get the client's credentials and TLS."""
        if addresses is None:
            return self._nodes if all(map(self._discovery.is_trusted, self._nodes)) else self._discovery.regular
        nodes = parse_nodes(addresses)
        if nodes[0].tls and self._tls is None:
            raise ValueError("a rediss:// address needs a client that was created with TLS")
        return nodes

    async def _wait_for_one(self, openings: list[Future[str]], timeout_s: float) -> None:
        """Wait until one of the connection attempts finishes or the timeout expires."""
        raise NotImplementedError

    async def _ask(self, link: Link, command: bytes, timeout_s: float, count: int = 1) -> Any:
        """Send a command and return its reply, like `Link.ask`. Raises one of FAILURES."""
        raise NotImplementedError

    async def _execute(
        self, request: Request[T], only: str | None, deadline: float | None = None, attempts: Attempts | None = None
    ) -> T:
        """Execute a request with failover. If `only` is given, send it to that address only.

        `attempts` replaces the usual retry policy.
        """
        deadline = deadline or monotonic() + self.timeouts.call_s
        name = request.args[0].upper()
        if name == b"CHANGES" and request.blocks_s and request.args[1] == b"$":
            # Safety: a retry with `$` would skip the changes that were committed during the wait.
            first, second = await self._execute(requests.command(name, "$"), only, deadline)
            cursor = second[0] if isinstance(first, int) else first  # With CLIENT REPLYSEQ ON, a seq comes first.
            request = Request((name, cursor, *request.args[2:]), request.decode)
        nodes = self._discovery.order if only is None else self._choose_nodes(only)
        login = credentials_in(request.args)
        attempts = attempts or Attempts(nodes, 0, is_read=request.reads or login is not None, deadline=deadline)
        is_bare_script = request.is_script and self._denied_multi == self._credentials
        preamble, commands = ([], [pack(request.args)]) if is_bare_script else _frame(request)
        db, blocks_s = self.db, request.blocks_s
        connecting: dict[Node, Link] = {}
        try:
            while True:
                link = await self._connect(attempts, connecting, login=login, is_fixed=only is not None)
                node = link.node
                # Safety: a new or pooled connection may be in any database.
                if link.db != db and name not in _IN_ANY_DATABASE and not await self._select(link, db, attempts):
                    continue
                if preamble and (problem := await self._begin(link, preamble, attempts)):
                    if request.is_script and is_denial(problem) and "'multi'" in problem:
                        self._denied_multi = self._credentials
                        return await self._execute(request, only, deadline)
                    if isinstance(problem, ErrorReply) and (request.is_script or is_denial(problem)):
                        attempts.error_reply(node, problem)
                        continue
                    self._discovery.rotate_past(node)
                    attempts.not_applied(node, problem)
                    continue
                sent_at = monotonic()
                try:
                    time_s = attempts.time_left(sent_at, self.timeouts.node_s) + blocks_s
                    reply = await self._ask(link, b"".join(commands), time_s, len(commands))
                except FAILURES as failure:
                    link.close()
                    self._discovery.rotate_past(node)
                    attempts.lost(node, _explain_loss(request, node, failure))
                    continue
                except BaseException:  # Otherwise the next command would read this command's reply.
                    link.close()  # Safety: this also cancels a blocked pop, whose element nobody would receive.
                    raise
                finally:
                    if blocks_s:
                        attempts.extend(min(blocks_s, monotonic() - sent_at))
                self._track_state(link, request, reply)
                self._release_link(link)
                if isinstance(reply, ErrorReply):
                    if is_bare_script:  # Safety: the script may have written and then chosen this text.
                        raise from_ambiguous_reply(reply)
                    attempts.error_reply(node, redacted(request, reply))
                    continue
                if only is None and node is not self._discovery.order[0]:
                    self._discovery.prefer(node)
                return request.decode(_script_result(reply) if preamble and request.is_script else reply)
        finally:
            for link in connecting.values():
                self._release_link(link, is_open=False)

    async def _select(self, link: Link, db: int, attempts: Attempts) -> bool:
        """Select a database, or return False if another node should be tried. Raises KVError if the node refuses."""
        problem = await self._begin(link, [pack((b"SELECT", db))], attempts)
        if isinstance(problem, ErrorReply):
            attempts.error_reply(link.node, problem)
        elif problem:
            self._discovery.rotate_past(link.node)
            attempts.not_applied(link.node, problem)
        else:
            link.db = db
        return not problem

    def _track_state(self, link: Link, request: Request[Any], reply: Any) -> None:
        """Record how a command changed its connection's database or user.

        A successful SELECT or AUTH applies to the whole client. RESET restores its original credentials.
        """
        name = request.args[0].upper()
        # With CLIENT REPLYSEQ ON, the reply is [seq, OK].
        if name == b"SELECT" and b"OK" in (reply if isinstance(reply, list) else [reply]):
            self.db = link.db = int(request.args[1])
        elif name == b"RESET" and not isinstance(reply, ErrorReply):
            link.db, link.credentials = 0, ANONYMOUS
            if link.follows_members:  # RESET has ended the pushes, so the connection must be replaced.
                link.credentials = None
            self._forget_login()
        elif login := credentials_in(request.args):
            if not isinstance(reply, ErrorReply) and reply != b"QUEUED":
                link.credentials = self._credentials = login
            elif name == b"HELLO" or reply == b"QUEUED":  # HELLO can fail after it has authenticated.
                link.credentials = None
        elif request.queued:
            if any(args[0].upper() == b"SELECT" for args in request.queued):
                link.db = None
            if any(map(credentials_in, request.queued)):
                link.credentials = None

    def _forget_login(self) -> None:
        """Undo every AUTH: go back to the credentials that the client was created with."""
        self._credentials = self._configured

    async def _subscribe(self, class_: type[S], channels: Arguments, patterns: Arguments, shards: Arguments) -> S:
        """Subscribe on a new connection, with failover until a node has confirmed every name."""
        given = ((b"SUBSCRIBE", channels), (b"PSUBSCRIBE", patterns), (b"SSUBSCRIBE", shards))
        commands = [(name, *map(encode, names)) for name, some in given if (names := as_tuple(some))]
        if not commands:
            raise TypeError("a channel or pattern is required")
        return await self._open_stream(class_, commands)

    async def _open_stream(self, class_: type[S], commands: Sequence[Sequence[bytes]]) -> S:
        """Send commands that turn a new connection into a stream, with failover until a node has confirmed them."""
        attempts = Attempts(self._discovery.order, 0, is_read=True, deadline=monotonic() + self.timeouts.call_s)
        connecting: dict[Node, Link] = {}
        try:
            while True:
                link = await self._connect(attempts, connecting, reuse=False)
                subscription = class_(link, self.timeouts.node_s)
                try:
                    time_s = attempts.time_left(monotonic(), self.timeouts.node_s)
                    await self._ask(link, b"".join(map(pack, commands)), time_s, 0)
                    error = await subscription._confirm(commands, time_s)
                except FAILURES as failure:
                    link.close()
                    self._discovery.rotate_past(link.node)
                    attempts.lost(link.node, reason_of(failure))
                    continue
                except BaseException:
                    link.close()
                    raise
                if error is None:
                    return subscription
                link.close()
                attempts.error_reply(link.node, error)
        finally:
            for link in connecting.values():
                self._release_link(link, is_open=False)

    async def _connect(
        self,
        attempts: Attempts,
        connecting: dict[Node, Link],
        *,
        reuse: bool = True,
        login: Credentials | None = None,
        is_fixed: bool = False,
    ) -> Link:
        """Return a connection to the first node that is ready. Unfinished attempts remain in `connecting`.

        `login` holds the credentials of an AUTH command. A new connection uses them, because the client's own may be
        missing or outdated. `is_fixed` says that the caller has chosen the nodes.
        """
        while True:
            if attempts.has_failed and not is_fixed:
                if not connecting and attempts.needs_other_nodes():
                    await self._refresh_members(attempts.time_left(monotonic(), self.timeouts.connect_s))
                attempts.follow(self._discovery.order)
            next_node = attempts.next_node(monotonic(), connecting)
            if next_node is not None:
                link = self._take_idle(next_node) if reuse else None
                if link is not None and link.is_open():
                    return link
                if link is None or login is not None:
                    link = self._new_link(next_node, login, is_fixed=is_fixed)
                connecting[next_node] = link
            await self._wait_for_one([link.open() for link in connecting.values()], attempts.wait_s(monotonic()))
            for node, link in list(connecting.items()):
                attempts.why_late[node] = link.why_late
                if link.open().done():
                    del connecting[node]
                    problem = link.open().result()
                    if not problem:
                        return link
                    link.close()
                    self._discovery.rotate_past(node)
                    attempts.not_applied(node, problem)

    def _new_link(self, node: Node, login: Credentials | None = None, *, is_fixed: bool = False) -> Link:
        """Create a connection, and close the idle ones to removed members."""
        discovery, credentials = self._discovery, login or self._credentials
        if is_fixed and not discovery.is_trusted(node):  # Any server may answer, so the link stays out of the pool.
            return Link(node, self.timeouts, credentials, self._tls, None, self._pinned)
        for removed in self._idle.copy().keys() - {*discovery.order, *discovery.witnesses}:
            while link := self._take_idle(removed):
                link.close()
        self._idle.setdefault(node, [])
        return Link(node, self.timeouts, credentials, self._tls, discovery, self._pinned)

    async def _refresh_members(self, timeout_s: float) -> None:
        """Read the member lists that idle connections hold, and ask the witnesses whether the only node was removed."""
        until = monotonic() + timeout_s
        for node in self._idle.copy():
            if link := self._take_idle(node):
                self._release_link(link, is_open=link.is_open())
        links = [self._take_idle(node) or self._new_link(node) for node in self._discovery.witnesses]
        try:
            openings = [link.open() for link in links]
            while openings and self._discovery.witnesses and monotonic() < until:
                await self._wait_for_one(openings, until - monotonic())
                openings = [opening for opening in openings if not opening.done()]
        finally:
            for link in links:
                self._release_link(link)

    def _take_idle(self, node: Node) -> Link | None:
        """Take a connection out of the pool. Safety: one that is authenticated as another user is never reused."""
        idle = self._idle.get(node)
        while idle:
            try:
                link = idle.pop()
            except IndexError:  # Another thread took it.
                break
            if link.credentials is self._credentials or link.credentials == self._credentials:
                return link
            link.close()
        return None

    async def _begin(self, link: Link, preamble: list[bytes], attempts: Attempts) -> str:
        """Open a transaction or select a database. Return "" on success, or else the reason; nothing was applied then.

        Each reply is awaited before more is sent, because a node that refuses MULTI would execute what follows at
        once, and one that refuses SELECT would execute it in the wrong database. Also, a node that is shutting down
        can disconnect a client between requests only if it does not pipeline.
        """
        problem = "interrupted"
        try:
            for command in preamble:
                reply = await self._ask(link, command, attempts.time_left(monotonic(), self.timeouts.node_s))
                if isinstance(reply, ErrorReply):
                    problem = reply
                    break
                if not link.is_open():
                    raise ConnectionError("connection closed by server")
            else:
                problem = ""
        except FAILURES as failure:
            problem = reason_of(failure)
        finally:
            if problem:
                link.close()
        return problem

    def _release_link(self, link: Link, *, is_open: bool = True) -> None:
        """Return a connection to the pool. Open connections are reused before those that are still connecting."""
        idle = self._idle.get(link.node)
        if idle is not None and link.discovery is not None and len(idle) < LINKS_MAX:
            idle.insert(len(idle) if is_open else 0, link)
        else:
            link.close()

    def _hold_link(self) -> Link:
        """Take the connection that the last command used out of the pool. The caller must return or close it."""
        return self._idle[self._discovery.order[0]].pop()

    def _close_idle(self) -> None:
        for links in self._idle.copy().values():
            while links:
                links.pop().close()

    async def _status(self, node: Node) -> NodeStatus:
        try:
            fields = await self._execute(requests.info("raft"), str(node))
            return NodeStatus(str(node), fields, None)
        except KVError as error:
            return NodeStatus(str(node), None, error.text, error.reason, error.advice)

    # Releases 0.2.0 and 0.3.0 made these helpers public.

    def forget_login(self) -> None:
        """Deprecated. Undo every AUTH: go back to the credentials that the client was created with."""
        _warn_deprecated("forget_login", 'send command("RESET")')
        self._forget_login()

    def hold(self) -> Link:
        """Deprecated. Take the last command's connection out of the pool. The caller must return or close it."""
        _warn_deprecated("hold")
        return self._hold_link()

    def release_link(self, link: Link, *, is_open: bool = True) -> None:
        """Deprecated. Return a connection from `hold` to the pool."""
        _warn_deprecated("release_link")
        self._release_link(link, is_open=is_open)

    give_back = release_link

    def track_state(self, link: Link, request: Request[Any], reply: Any) -> None:
        """Deprecated. Record how a command changed the database or user of a connection from `hold`."""
        _warn_deprecated("track_state")
        self._track_state(link, request, reply)


def _warn_deprecated(method: str, advice: str = "use pipeline(), or redis-py for a dedicated connection") -> None:
    warnings.warn(f"{method}() is deprecated; {advice}", DeprecationWarning, stacklevel=3)


def _frame(request: Request[Any]) -> tuple[list[bytes], list[bytes]]:
    """Return the encoded commands that open a transaction, if one is needed, and those that execute the request.

    Safety: a script can write and then return any error text, including an exact copy of a node's refusal. Each script
    is therefore sent in a transaction of its own. Whatever it returns arrives inside the array that EXEC returns, so
    an error outside that array comes from the node and can be trusted. A user who may not run MULTI sends
    scripts without it, and their errors are never retried.
    """
    if request.is_script:
        return [MULTI, pack(request.args)], [EXEC]
    if request.queued is not None:
        return [MULTI], [*map(pack, request.queued), EXEC]
    return [], [pack(request.args)]


def redacted(request: Request[Any], error: str) -> str:
    """Return an error reply without the request's arguments, if they may hold a password."""
    short = without_echo(error)
    return short if short != error and any(map(is_secret_command, request.queued or [request.args])) else error


def is_denial(reply: object) -> bool:
    return isinstance(reply, ErrorReply) and isinstance(from_reply(reply), PermissionDenied)


def _explain_loss(request: Request[Any], node: Node, failure: Exception) -> str:
    """Describe why a request got no reply. Raises NotApplied for a read that must not be retried."""
    reason: str = reason_of(failure)
    if request.blocks_s and isinstance(failure, ConnectionError):
        reason += f"; {WHY_CLOSED}"
    if request.reads_from_now:  # Safety: a retry would silently skip the entries that were added in between.
        raise NotApplied(f"no reply from {node} ({reason}): XREAD was not retried, because `$` would skip entries")
    return reason


def _script_result(exec_reply: Any) -> Any:
    """Return the result of the only script in a transaction, or raise its error."""
    match exec_reply:
        case [ErrorReply() as error]:
            raise from_result(error)
        case [result]:
            return result
        case [seq, [result]]:  # The connection has CLIENT REPLYSEQ ON.
            return [seq, result]
    return exec_reply


def document_method(method: F, request: Callable[..., Any]) -> F:
    """Give a client method the name, signature and docstring of its request function, for `help`."""
    method.__name__, method.__doc__ = request.__name__, request.__doc__
    given = signature(request)
    client = Parameter("self", Parameter.POSITIONAL_ONLY)
    method.__signature__ = given.replace(  # type: ignore[attr-defined]
        parameters=[client, *given.parameters.values()],
        return_annotation=given.return_annotation.removeprefix("Request[").removesuffix("]"),
    )
    return method


def access_of(client: Calls) -> tuple[tuple[Node, ...], Credentials, ssl.SSLContext | None]:
    """Return a client's nodes, credentials and TLS context, for tools that open their own connections."""
    return client._nodes, client._credentials, client._tls


def dedicate_to_copy(client: Calls, identity: str) -> None:
    """Let a client that has no connection yet use every member of this cluster, and no other cluster."""
    client._pinned, client._discovery = identity, Discovery(client._nodes, is_copy=True)
