"""Asks another member about its own state, over the peer links, for a client that reaches only this node.

Safety: A client names the member by its id. Only existing links are used, so no client can make a node dial an address.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Final

from kvnode.access.permissions import Permissions, Selector
from kvnode.access.relayed import RELAYED, is_relayed, version_to_relay
from kvnode.access.state import Access
from kvnode.net.replies import RESP2, RESP3, encode_error, encode_in_slices
from kvnode.node.context import NodeContext
from kvnode.node.monitoring.health import Health
from kvnode.node.peers.peers import Peers
from kvnode.node.protocol.relay import RelayReply, RelayRequest
from kvnode.node.sessions.session import NO_INPUT, ClientSession, Session
from kvnode.node.sessions.unavailable import OWN_LIBRARY
from kvnode.reply import CommandError, Reply
from kvnode.store.command_table import resolve
from kvnode.store.execution.slicing import LongCommand
from kvnode.store.execution.spec import Command, CommandSpec

TIMEOUT_MS: Final = 2000.0
APPLY_WAIT_MS: Final = 300.0
"""How long a member waits to apply the records that it has, so that it reports a user or setting that was just set."""
REQUESTS_MAX: Final = 64
"""Limit on the requests that a node waits for, and on those that it has yet to answer."""
REQUEST_BYTES_MAX: Final = 16 * 1024
REPLY_BYTES_MAX: Final = 8 * 1024 * 1024
_ONLY_INFO: Final = Permissions([Selector([b"-@all", b"+info"], {}, [])])
_NOT_RELAYED: Final = f"ERR only these commands can be relayed: {b', '.join(RELAYED).decode()}"
_BUSY: Final = "TRYAGAIN too many relayed commands are in flight"


@dataclass(frozen=True, slots=True)
class _Sent:
    """A relayed command that waits for another member's reply."""

    member: str
    on_reply: Callable[[bytes], None]
    deadline_ms: float


@dataclass(frozen=True, slots=True)
class _Received:
    """A command that a peer has relayed to this node. It starts once `seq` is applied, or at `latest_ms`."""

    peer: str
    request_id: int
    slices: Generator[None, None, bytes]
    seq: int
    latest_ms: float


class Relay:
    def __init__(
        self,
        node: NodeContext,
        peers: Peers,
        health: Health,
        access: Access,
        answer: Callable[[Session, CommandSpec, Command], Reply | LongCommand],
    ) -> None:
        self.received: list[_Received] = []
        self._node, self._turn, self._raft = node, node.turn, node.raft
        self._peers, self._health, self._access, self._answer = peers, health, access, answer
        self._last_id = node.nonces.request
        self.sent: dict[int, _Sent] = {}

    def message_handlers(self) -> dict[type, Callable[..., object]]:
        return {RelayRequest: self._on_request, RelayReply: self._on_reply}

    # At the client's node

    def ask(
        self,
        member: str,
        command: Command,
        on_reply: Callable[[bytes], None],
        login: tuple[bytes, str] = (b"", ""),
        protocol: int = RESP3,
    ) -> None:
        """Call `on_reply` once, with the encoded reply or error. `login` is a user's name and password hash."""
        if error := self._why_not(member, command):
            on_reply(encode_error(error))
            return
        self._last_id += 1
        self.sent[self._last_id] = _Sent(member, on_reply, self._turn.now_ms + TIMEOUT_MS)
        self._send(member, RelayRequest(self._last_id, *login, protocol == RESP3, command))

    def _why_not(self, member: str, command: Command) -> str:
        me = self._raft.id
        if not is_relayed(command):
            return _NOT_RELAYED
        if sum(map(len, command)) > REQUEST_BYTES_MAX:
            return f"ERR the command is too long to be relayed (the limit is {REQUEST_BYTES_MAX} bytes)"
        if member != me:
            if member not in self._peers.contacts.peers:
                return f"ERR {me} knows no member {member!r}"
            if self._node.keyspace.version < (needed := version_to_relay(command)):
                return f"ERR asking another member needs cluster version {needed}"
            if not (self._peers.can_forward_to(member) and self._health.is_reachable(member)):
                return f"TRYAGAIN {me} cannot reach {member}"
        return _BUSY if len(self.sent) >= REQUESTS_MAX else ""

    def _send(self, member: str, message: RelayRequest | RelayReply) -> None:
        if member == self._raft.id:
            self.message_handlers()[type(message)](member, message)
        else:
            self._peers.send(member, message)

    def _on_reply(self, peer: str, reply: RelayReply) -> None:
        sent = self.sent.get(reply.request_id)
        if sent is not None and sent.member == peer:
            self.sent.pop(reply.request_id).on_reply(reply.data)

    def sweep(self) -> None:
        for request_id, sent in list(self.sent.items()):
            if sent.deadline_ms <= self._turn.now_ms:
                error = f"TRYAGAIN {sent.member} did not answer {self._raft.id} in time"
                self._on_reply(sent.member, RelayReply(request_id, encode_error(error)))

    # At the member that is asked

    def _on_request(self, peer: str, request: RelayRequest) -> None:
        if len(self.received) >= REQUESTS_MAX:
            self._send(peer, RelayReply(request.request_id, encode_error(_BUSY)))
            return
        seq = 0 if request.command[0].upper() == b"INFO" else self._raft.index.last_seq
        latest_ms = self._turn.now_ms + APPLY_WAIT_MS
        self.received.append(_Received(peer, request.request_id, self._evaluate(request), seq, latest_ms))

    def run(self) -> None:
        """Run one slice of one request."""
        applied_seq, now_ms = self._node.applier.applied_seq, self._turn.now_ms
        ready = next((each for each in self.received if each.seq <= applied_seq or each.latest_ms <= now_ms), None)
        if ready is None:
            return
        self._turn.outputs.wants_turn = True
        if not self._turn.has_time():
            return
        try:
            next(ready.slices)
        except StopIteration as end:
            self.received.remove(ready)
            self._send(ready.peer, RelayReply(ready.request_id, end.value))

    def _evaluate(self, request: RelayRequest) -> Generator[None, None, bytes]:
        if not is_relayed(request.command):
            return encode_error(_NOT_RELAYED)
        try:
            spec = resolve(request.command)
            reply = self._answer(self._session_for(request, spec), spec, request.command)
            if isinstance(reply, Generator):
                reply = yield from reply
        except CommandError as error:
            return encode_error(error.text)
        data = yield from encode_in_slices(reply, RESP3 if request.is_resp3 else RESP2)
        if len(data) > REPLY_BYTES_MAX:
            return encode_error(f"ERR the reply is too long to be relayed (the limit is {REPLY_BYTES_MAX} bytes)")
        return data

    def _session_for(self, request: RelayRequest, spec: CommandSpec) -> Session:
        """Safety: The sender has checked its own user, but an admin there must not read this node's hashes unless it
        is one here too. INFO needs no user here, so that a member with outdated users can be diagnosed."""
        user = self._access.find(request.username, request.password_hash)
        permissions = _ONLY_INFO if user is None else user.permissions
        if denial := permissions.check(spec, request.command):
            raise CommandError(f"{denial.error()} at {self._raft.id}")
        session = ClientSession(0, "", NO_INPUT, self._turn.now_ms)
        session.login.permissions = permissions
        session.info.library = {b"LIB-NAME": OWN_LIBRARY}  # INFO then has the real role, despite `report_as_master`.
        return session
