"""Peer connections: the handshake, framing, and which channels are open to which member.

Every node dials every other node once per channel. The control and data channels are one-way, so a node sends on the
connections that it dialed and receives on those that it accepted. On the records channel, the dialing side sends
requests and receives the replies on the same connection.

    dialing side    ["kvnode peer", version, cluster id, sender id, receiver id, channel, [member ids], cluster name,
                     highest allowed cluster version, wall clock, highest supported cluster version, origin, run id,
                     cluster identity, "ID=address", members seq]
    accepting side  ["welcome", version, highest supported cluster version, origin, run id, cluster identity,
                     "ID=address", members seq]
                    or ["refused", reason] and close. After a restore, a notice may follow (succession.py).

Both sides check the fields from the supported version on (compatibility.py). A welcome has them only if the dialing
side sent them. The last two follow only a cluster identity. The address lets the other side dial a visitor
(contacts.py), and the seq shows whether it has missed a change of members (node/cluster/split_guard.py).

Safety: a member is the process that answers at its address. Another process with the same id, such as a replaced
machine that has come back, has another run id. It is refused, so that its messages are not taken for the member's.

Safety: unless both sides have the same cluster identity, a control or data connection is welcomed only once this node
has reached the same process at the member's address. Otherwise a node of another cluster could stand in for a member
that is down. The records channel carries no terms and never waits, so two members cannot wait for each other.

Safety: on a TLS connection, the certificate must name the member at the other end, in both directions. The runtime has
verified the certificate and passes its URIs, or None for a plain connection that the TLS mode allows.

On the records channel, the receiver id may be empty, because `kvnode repair` knows only an address. The sender id may
be empty too, because `kvnode backup` is not a member.

Safety: the cluster id is derived from the founders' ids and the cluster name, so a node of a different cluster is
refused. The refusal reveals nothing about this cluster, because anyone can connect to the peer port. The dialing side
does send its member ids and cluster name, because it connects only to its members' addresses. All nodes dial each
other, so each one can log how the configurations differ, at most once per DIFFERENCE_REPEAT_MS. Older releases and
`kvnode repair` do not send their member list.

Server log lines are rate-limited, because anyone who can reach the port can trigger them. The same line about the same
member or host is logged at most once per REPEAT_MS, with a count of its repetitions.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from kvnode import log_events, versions
from kvnode.config.config import Config
from kvnode.config.layers import own_value
from kvnode.config.members import BACKUP_URI, MEMBER_URI, Address, ConfigError, Member, is_generated_name, parse_member
from kvnode.membership import Membership
from kvnode.net.frames import LARGE_FRAME_BYTES, FrameError, Frames, frame, unpack
from kvnode.node.peers import wire
from kvnode.node.peers.clocks import Clocks
from kvnode.node.peers.compatibility import Compatibility, PeerInfo
from kvnode.node.peers.contacts import Contacts
from kvnode.node.peers.succession import REPLACED, Notice, Succession
from kvnode.node.protocol.checkpoints import CheckpointPiece
from kvnode.node.protocol.peers import IdentityAdopted, OriginAdopted
from kvnode.node.protocol.repair import Fetched
from kvnode.node.turn import Turn

HANDSHAKE_TIMEOUT_MS: Final = 5000.0
CONFIRMATION_TIMEOUT_MS: Final = 3000.0
"""How long a handshake waits for this node to reach its sender. The refusal must arrive before the sender gives up."""
REPEAT_MS: Final = 5000.0
HANDSHAKE_CONFIG_BYTES_MAX: Final = wire.HELLO_BYTES_MAX // 2
DIFFERENCE_REPEAT_MS: Final = 3_600_000.0
"""How often a configuration mismatch is logged. Mismatched nodes keep reconnecting until an operator fixes it."""
REPLIES_PENDING_MAX: Final = 5
"""Replies on the records channel are large, so a link's further requests are dropped. Before 0.5.0, the limit was 1."""
TOOL: Final = "tool "
"""The start of `Link.peer` for a tool, which has no id."""
LINES_MAX: Final = 50
"""Limit on distinct server log lines per REPEAT_MS. Any further lines are combined into one."""
ANOTHER_CLUSTER: Final = "another cluster or another set of members"
"""Peers compare this text, including those that run older releases. Do not change it."""
ANOTHER_IDENTITY: Final = "another cluster with the same name and member ids: the cluster identity differs"
"""Peers compare this text too."""
UNCONFIRMED: Final = "the sender does not answer at the member's address, so it may belong to another cluster"
REMOVED: Final = "the sender was removed from the cluster"
NOT_A_MEMBER: Final = "the sender is not a known peer; a new member must be added with `kvnode member add`"
"""Peers compare these two texts."""
DUPLICATE_ID: Final = "another process with this member id answers at the member's address"
TLS_REQUIRED: Final = "this peer port requires TLS with a member or backup certificate"
WRONG_CERTIFICATE: Final = "the certificate names"
"""A refusal has no code, so the tools recognize these two by their text."""
WRONG_PORT: Final = b"-ERR this is a kvnode peer port; use the node's client port\r\n"


class Removed(Exception):
    """This node was removed from the cluster and must stop. The message is written for the operator."""

    def __init__(self, node_id: str) -> None:
        super().__init__(
            f"{node_id} was removed from the cluster, so it stops. Its files are kept, and you may delete them. To use "
            "this machine again, add it with a new id and an empty data directory."
        )


@dataclass(frozen=True, slots=True)
class Outsider:
    """An unlisted node that has dialed this one with the same cluster id, and an identity that this one lacks.

    `is_trusted`: it has proved that it was set up for this cluster."""

    member: Member
    is_trusted: bool


class Link:
    """One peer connection. `is_open` is set once the handshake is complete.

    A dialed link knows its `peer` and `channel` from the start. An accepted link learns them from the handshake."""

    def __init__(self, link_id: int, address: str, peer: str, channel: str, *, is_dialed: bool, now_ms: float) -> None:
        self.id = link_id
        self.address = address
        self.peer = peer
        self.channel = channel
        self.is_dialed = is_dialed
        self.is_open = False
        self.uris: tuple[str, ...] | None = None  # the URIs in the other side's certificate, if the connection uses TLS
        self.since_ms = self.heard_ms = now_ms
        self.was_heard = False  # whether data has arrived since the last sweep, which updates `heard_ms`
        self.replies_pending = 0  # the requests on this link that are waiting for their replies
        self.info = PeerInfo()
        self.declared: Member | None = None  # the sender of an accepted link, at the address in its own settings
        self.sent_origin = self.sent_identity = ""
        self.hello: list[Any] = []  # a handshake that waits until this node has reached its sender
        self.held: list[wire.Message] = []  # messages to send once the handshake is complete
        self.frames = Frames(wire.HELLO_BYTES_MAX)


class _Line:
    """A rate-limited server log line, last written at `told_ms`.

    `times` counts the repetitions suppressed since then, and `fields` comes from the latest one."""

    def __init__(self, level: str, event: str, fields: dict[str, object], told_ms: float) -> None:
        self.level = level
        self.event = event
        self.fields = fields
        self.told_ms = told_ms
        self.times = 0


class Links:
    """Manages all peer connections of a node.

    `dialed` and `accepted` hold the open links by (member, channel). `refuses` maps each channel that this node does
    not serve to the reason. `on_open`, `on_message` and `on_gone` are called when a link opens, delivers a message or
    closes. A link is removed from its table before `on_gone` is called."""

    def __init__(
        self,
        config: Config,
        cluster_id: str,
        compatibility: Compatibility,
        succession: Succession,
        turn: Turn,
        on_open: Callable[[Link], None],
        on_message: Callable[[Link, wire.Message], None],
        on_gone: Callable[[Link], None],
        on_large_frame: Callable[[], None],
        refuses: dict[str, str],
    ) -> None:
        self.compatibility = compatibility
        self.succession = succession
        self.contacts = Contacts(config)
        self.has_vote = True  # The node clears it while it is not admitted.
        self.unlisted = ""
        """The last node, as ID=address, that was refused because this one cannot tell whether it is of its cluster."""
        self.has_handshakes = False  # whether there was one since the last call of `take_outsiders`
        self._outsiders: dict[bool, Outsider] = {}  # the latest trusted and untrusted one
        self._notices: dict[str, Notice] = {}  # the latest one from each peer
        self._retirement: Notice | None = None  # the notice that this node has accepted
        self._members_seq = 0
        self._config = config
        self.dialed: dict[tuple[str, str], Link] = {}
        self.accepted: dict[tuple[str, str], Link] = {}
        self._refuses = refuses
        self.on_large_frame = on_large_frame
        self._turn = turn
        self.clocks = Clocks(turn)
        self._on_open, self._on_message, self._on_gone = on_open, on_message, on_gone
        self.cluster_id = cluster_id
        self._address = str(config.me)
        self._cluster_name = config.cluster_name
        self._members = list(config.member_ids)
        name = config.cluster_name.encode("utf-8", "surrogateescape").decode("utf-8", "replace")  # may be invalid UTF-8
        told = sum(len(text.encode()) + 5 for text in [name, self._address, *self._members])
        self._told = [self._members, name] if told <= HANDSHAKE_CONFIG_BYTES_MAX else [None, None]
        self.versions: dict[str, int] = {}
        """The highest cluster version that each member allowed in its last handshake."""
        self._version = own_value(config, "cluster_version_max")  # The leader knows the cluster's value.
        self._differences: dict[tuple[str, str], tuple[str, float]] = {}  # (host, id) -> (logged mismatch, when)
        self._node_id = config.id
        self._frame_bytes_max = config.record_bytes_max + wire.ENVELOPE_BYTES_MAX
        self._links: dict[int, Link] = {}
        self._lines: dict[tuple[str, str, str], _Line] = {}
        self._refusals: dict[str, dict[str, str]] = {}  # member -> channel -> reason
        self._refused_ms: dict[str, float] = {}

    def send(self, link: Link, message: wire.Message) -> None:
        self._turn.outputs.link_writes.append((link.id, wire.encode(message)))

    def answer(self, link_id: int, answer: Fetched | CheckpointPiece) -> None:
        """Send the reply to a fetch request, if the link is still open."""
        link = self._links.get(link_id)
        if link is not None:
            link.replies_pending -= 1
            size = len(answer.records) if isinstance(answer, Fetched) else 0
            self._turn.outputs.link_writes.append((link.id, wire.encode(answer, size)))

    def hold(self, peer: str, channel: str, message: wire.Message) -> None:
        """Keep a message for a dialed link that is waiting for its welcome. Without such a link, drop it."""
        for link in self._links.values():
            if link.is_dialed and link.peer == peer and link.channel == channel:
                link.held.append(message)

    def heard_ms(self, peer: str) -> float:
        """Return when data last arrived on a connection that the peer dialed."""
        return max((link.heard_ms for (member, _), link in self.accepted.items() if member == peer), default=-inf)

    def version_for(self, peer: str) -> int:
        """Return the version whose messages a member accepts. UPGRADE can exceed what its handshake has allowed."""
        return max(self.versions.get(peer, 0), self.compatibility.cluster_version())

    def differs(self, peer: str) -> bool:
        """Whether the peer has refused this node because their cluster ids differ."""
        return not {ANOTHER_CLUSTER, REPLACED}.isdisjoint(self._refusals.get(peer, {}).values())

    def why_refused(self, peer: str) -> str:
        """Return why the node at the peer's address is incompatible or has just refused this one, or ""."""
        is_recent = self._turn.now_ms - self._refused_ms.get(peer, -inf) < HANDSHAKE_TIMEOUT_MS
        reason = self._refusals[peer].get(wire.CONTROL, "") if is_recent else ""
        printable = "".join(filter(str.isprintable, reason[:200]))
        return self.compatibility.conflicts.get(peer) or (reason and f"{peer} refuses {self._node_id}: {printable}")

    def follow(self, memberships: list[Membership]) -> None:
        """Take the committed membership and those after it. Raises Removed."""
        self.contacts.follow(memberships)
        self._members_seq = memberships[0].seq
        if self._node_id in self.contacts.removed:
            raise Removed(self._node_id)
        self._close_former_peers()

    def take_outsiders(self) -> list[Outsider]:
        outsiders, self._outsiders, self.has_handshakes = self._outsiders, {}, False
        return list(outsiders.values())

    def take_notices(self) -> list[Notice]:
        notices, self._notices = self._notices, {}
        return list(notices.values())

    def retire(self, notice: Notice) -> None:
        """Close all links for good. The peers dial again, and get the notice."""
        self._retirement = notice
        for link in list(self._links.values()):
            self.close(link, REPLACED, "debug")

    def _close_former_peers(self) -> None:
        peers = self.contacts.peers
        for link in list(self._links.values()):
            if link.peer.startswith(TOOL):
                is_allowed = link.uris is None or self._is_certified(link.uris, "", link.channel)
            else:
                is_allowed = not link.peer or link.peer in peers
            if not is_allowed:
                self.close(link, "it is no longer a member", "debug")
        for peer in [peer for peer in self.compatibility.conflicts if peer not in peers]:
            self.compatibility.report(peer, "")

    def is_mistrusted_by(self, peer: str) -> bool:
        """Whether the peer has just refused this node because it does not find it at this member's address."""
        is_recent = self._turn.now_ms - self._refused_ms.get(peer, -inf) < HANDSHAKE_TIMEOUT_MS
        return is_recent and self._refusals[peer].get(wire.CONTROL) in (DUPLICATE_ID, UNCONFIRMED)

    def adopt(self, origin: str, identity: str) -> None:
        """Disconnect the members that have another origin or cluster identity, and announce these to the rest."""
        self.compatibility.origin, self.compatibility.identity = origin, identity
        for link in [*self.accepted.values(), *self.dialed.values()]:
            if link.info.origin or link.info.identity:
                self._close_if_incompatible(link)
        for link in self.dialed.values():
            self._announce(link)

    def _announce(self, link: Link) -> None:
        """Safety: on every link the origin comes before anything that this node sends as a leader."""
        if link.sent_origin != self.compatibility.origin and link.info.supported >= versions.ORIGINS:
            link.sent_origin = self.compatibility.origin
            self.send(link, OriginAdopted(link.sent_origin))
        if link.sent_identity != self.compatibility.identity and link.info.supported >= versions.IDENTITIES:
            link.sent_identity = self.compatibility.identity
            self.send(link, IdentityAdopted(link.sent_identity))

    def _close_if_incompatible(self, link: Link) -> None:
        reason = self.compatibility.check(link.peer, link.info)
        if reason:
            for each in [each for each in self._links.values() if each.peer == link.peer]:
                self.close(each, reason, "debug")

    # Opening and closing

    def on_dialed(
        self, link_id: int, peer: str, channel: str, address: str, uris: tuple[str, ...] | None = None
    ) -> None:
        link = self._links[link_id] = Link(link_id, address, peer, channel, is_dialed=True, now_ms=self._turn.now_ms)
        link.uris = uris
        if peer not in self.contacts.peers or self._retirement is not None:
            self.close(link, "it is no longer a member", "debug")
            return
        self._refusals.setdefault(peer, {})
        if uris is not None and MEMBER_URI + peer not in uris:
            self.close(link, f"the certificate names {_describe_uris(uris)}, not member {peer}")
            return
        who = self.cluster_id, self._node_id, peer, channel
        hello = [wire.MAGIC, wire.VERSION, *who, *self._told, self._version, int(self._turn.wall_ms)]
        link.sent_origin = self.compatibility.origin
        link.sent_identity = self.compatibility.identity
        self._turn.outputs.link_writes.append((link_id, frame(hello + self._own_fields())))

    def _own_fields(self) -> list[Any]:
        fields = self.compatibility.fields()
        return [*fields, self._address, self._members_seq] if self.compatibility.identity else fields

    def on_accepted(self, link_id: int, address: str, uris: tuple[str, ...] | None = None) -> None:
        self._links[link_id] = Link(link_id, address, "", "", is_dialed=False, now_ms=self._turn.now_ms)
        self._links[link_id].uris = uris

    def on_closed(self, link_id: int) -> None:
        link = self._links.pop(link_id, None)
        if link is None or not link.is_open:
            return
        table = self.dialed if link.is_dialed else self.accepted
        if table.get((link.peer, link.channel)) is link:  # Otherwise a newer link has replaced it.
            del table[link.peer, link.channel]
            self._on_gone(link)

    def close(self, link: Link, reason: str, level: str = "warning", details: str = "") -> None:
        self._log_rate_limited(level, log_events.LINK_DROPPED, link, reason, details)
        self._turn.outputs.link_closes.append(link.id)
        self.on_closed(link.id)

    def _log_rate_limited(self, level: str, event: str, link: Link, reason: str, details: str = "") -> None:
        """Write a server log line, or count it if a recent line differed only in its `details`."""
        now_ms = self._turn.now_ms
        name = (event, link.peer or link.address.rpartition(":")[0], reason)
        if name not in self._lines and len(self._lines) >= LINES_MAX:
            name, reason, details = ("", "", ""), "various other reasons", ""
        fields: dict[str, object] = {"member": link.peer or "?", "address": link.address, "reason": reason + details}
        line = self._lines.get(name)
        if line is None:
            self._lines[name] = _Line(level, event, fields, now_ms)
            self._turn.log_event(level, event, **fields)
        else:
            line.fields = fields
            line.times += 1

    def expire(self) -> None:
        """Close links whose handshake has timed out, and log the counts of suppressed lines."""
        now_ms = self._turn.now_ms
        for link in list(self._links.values()):
            if link.was_heard:
                link.heard_ms, link.was_heard = now_ms, False
            if link.hello and now_ms - link.since_ms > CONFIRMATION_TIMEOUT_MS:
                self._refuse(link, UNCONFIRMED)
            elif not link.is_open and now_ms - link.since_ms > HANDSHAKE_TIMEOUT_MS:
                self.close(link, "handshake timed out")
        peers = self.contacts.peers
        self.contacts.expire_visitors({peer for peer, _ in self.accepted}, now_ms)
        if self.contacts.peers != peers:
            self._close_former_peers()
        for name, line in list(self._lines.items()):
            if now_ms - line.told_ms < REPEAT_MS:
                continue
            if line.times:
                self._turn.log_event(line.level, line.event, **line.fields, times=line.times)
                line.told_ms, line.times = now_ms, 0
            else:
                del self._lines[name]

    # Incoming data

    def on_bytes(self, link_id: int, data: bytes) -> None:
        link = self._links.get(link_id)
        if link is None:
            return
        link.was_heard = True
        if 0 < link.frames.missing <= len(data):
            self.on_large_frame()
        bodies = link.frames.feed(data)
        try:
            for body in bodies:
                if link.is_open:
                    self._take(link, body)
                else:
                    self._shake_hands(link, unpack(body))
                if link.id not in self._links:
                    return
        except FrameError as error:
            self.close(link, str(error))
            return
        if link.frames.fault is not None:
            self._close_malformed(link, data, link.frames.fault)

    def _close_malformed(self, link: Link, data: bytes, reason: str) -> None:
        """Close a link that sent an invalid frame. RESP in place of a handshake means that the ports were mixed up."""
        if not link.is_open and not link.is_dialed and data.startswith(b"*"):
            self._turn.outputs.link_writes.append((link.id, WRONG_PORT))
            reason = "a Redis client connected to the peer port"
        elif not link.is_open and link.is_dialed and data.startswith(b"-"):
            reason = "this address is a client port, not a peer port; check the cluster setting on both members"
        self.close(link, reason)

    def _take(self, link: Link, body: bytes) -> None:
        if link.is_dialed and link.channel != wire.RECORDS:
            raise FrameError("unexpected message on a send-only connection")
        if len(body) > LARGE_FRAME_BYTES:
            self.on_large_frame()
        message = wire.decode(body)
        if type(message) is OriginAdopted and link.peer in self.contacts.peers:
            link.info = PeerInfo.parse([link.info.supported, message.origin, link.info.run_id, link.info.identity])
            self._close_if_incompatible(link)
            return
        if type(message) is IdentityAdopted and link.peer in self.contacts.peers:
            link.info = PeerInfo.parse([link.info.supported, link.info.origin, link.info.run_id, message.identity])
            self._close_if_incompatible(link)
            return
        is_fetching = link.channel == wire.RECORDS
        is_answer = is_fetching and isinstance(message, wire.ANSWERS)
        if wire.channel_of(message) != link.channel or is_answer != link.is_dialed:
            raise FrameError(f"unexpected {type(message).__name__} on the {link.channel} channel")
        if is_fetching and not is_answer:
            if link.replies_pending >= REPLIES_PENDING_MAX:
                return  # The peer will retry.
            link.replies_pending += 1
        self._on_message(link, message)

    def _shake_hands(self, link: Link, hello: list[Any]) -> None:
        self.has_handshakes = True
        if link.is_dialed:
            self._on_answer(link, hello)
            return
        if link.hello:
            raise FrameError("unexpected message before the handshake is complete")
        reason = self._why_refuse(hello, link.uris)
        if reason == ANOTHER_CLUSTER or (reason is None and self._retirement is not None):
            self._refuse_other_cluster(link, hello)
            return
        if reason is not None:
            self._refuse(link, reason, "debug" if reason in self._refuses.values() else "warning")
            return
        link.peer, link.channel = hello[3] or f"{TOOL}{link.id}", hello[5]
        if hello[3] != "" and hello[4] != "":
            link.declared = _declared_member(hello)
            link.info = PeerInfo.parse(hello[10:])
            if not self._check_member(link, hello):
                return
            self.succession.on_member(link.peer)
        older = self.accepted.get((link.peer, link.channel))
        if older is not None:
            self.close(older, "replaced by a newer connection", "debug")
        self.accepted[link.peer, link.channel] = link
        fields = self._own_fields() if link.info.supported >= versions.ORIGINS else []
        self._turn.outputs.link_writes.append((link.id, frame(["welcome", wire.VERSION, *fields])))
        self._open(link)

    def _check_member(self, link: Link, hello: list[Any]) -> bool:
        """Return whether to welcome a member's handshake now. If not, it has been refused or waits in `link.hello`."""
        if self.compatibility.has_other_identity(link.info):
            self._refuse(link, ANOTHER_IDENTITY)  # This says nothing about the member whose id the sender has.
        elif any(each.is_dialed for each in self._links_of_other_processes(link)):
            self._refuse(link, DUPLICATE_ID)
        elif conflict := self.compatibility.check(link.peer, link.info):
            self._refuse(link, conflict, "debug")
        elif self._is_confirmed(link):
            self.versions[link.peer] = hello[8] if len(hello) > 8 and type(hello[8]) is int else 0
            if len(hello) > 9 and type(hello[9]) is int and 0 <= hello[9] < 2**wire.TERM_BITS:
                self.clocks.on_told(link.peer, hello[9])
            return True
        elif link.channel == wire.RECORDS:
            return True
        else:
            link.hello = hello
        return False

    def _is_confirmed(self, link: Link) -> bool:
        """Whether the sender is known to belong to this cluster. Releases before 0.3.0 send no run id to check."""
        info = link.info
        if not info.run_id or (info.identity and info.identity == self.compatibility.identity):
            return True
        return any(each.peer == link.peer and each.info.run_id == info.run_id for each in self.dialed.values())

    def _refuse(self, link: Link, reason: str, level: str = "warning") -> None:
        self._turn.outputs.link_writes.append((link.id, frame(["refused", reason])))
        self.close(link, reason, level)

    def _refuse_other_cluster(self, link: Link, hello: list[Any]) -> None:
        """Refuse a node of another cluster, or of the one from which this node has retired."""
        notice, identity = None, PeerInfo.parse(hello[10:]).identity
        if hello[4] == self._node_id:
            is_own = identity == self.compatibility.identity
            notice = self._retirement if is_own else self.succession.notice_for(identity)
        if member := _declared_member(hello) or _observed_member(link, hello):
            self.succession.on_foreign_member(hello[2], member)
        refusal = notice.refusal() if notice else ["refused", ANOTHER_CLUSTER]
        self._turn.outputs.link_writes.append((link.id, frame(refusal)))
        if notice or self._retirement:
            self.close(link, REPLACED, details=f": {hello[3]!r:.80} must stop")
        else:
            self._close_foreign_link(link, hello)

    def _close_foreign_link(self, link: Link, hello: list[Any]) -> None:
        """Close a link from another cluster or from a misconfigured member, and log the mismatch."""
        now_ms = self._turn.now_ms
        who, details = (link.address.rpartition(":")[0], f"{hello[3]!r:.80}"), self._difference(hello)
        told, told_ms = self._differences.get(who, ("", 0.0))
        if told != details or now_ms - told_ms >= DIFFERENCE_REPEAT_MS:
            self._differences.pop(who, None)
            if len(self._differences) >= LINES_MAX:
                del self._differences[next(iter(self._differences))]
            self._differences[who] = (details, now_ms)
            self._log_rate_limited("warning", log_events.LINK_DROPPED, link, ANOTHER_CLUSTER, f": {who[1]} {details}")
        self._turn.outputs.link_closes.append(link.id)
        self.on_closed(link.id)

    def _difference(self, hello: list[Any]) -> str:
        """Describe how the peer's members and cluster name differ from this node's."""
        ours = f"this node has {_describe_config(self._members, self._cluster_name)}"
        theirs, name = hello[6:8] if len(hello) > 7 else (None, None)
        if type(theirs) is not list or type(name) is not str or not all(type(member) is str for member in theirs):
            return f"did not send its configuration; {ours}"
        if (theirs, name) == (self._members, self._cluster_name):
            return "has the same members and cluster name, so one of the two nodes has run with a wrong setting join"
        return f"has {_describe_config(theirs, name)}; {ours}"

    def _why_refuse(self, hello: list[Any], uris: tuple[str, ...] | None) -> str | None:
        if len(hello) < 6 or hello[0] != wire.MAGIC:
            return "not a kvnode peer handshake"
        _, version, its_cluster, sender, receiver, channel = hello[:6]
        if uris is not None and not self._is_certified(uris, sender, channel):
            wanted = f"not member {sender!r:.80}" if sender != "" else "but this needs a member or backup certificate"
            return f"{WRONG_CERTIFICATE} {_describe_uris(uris)}, {wanted}"
        if type(version) is not int or version != wire.VERSION:
            return f"unsupported protocol version {version!r:.20}: this node uses {wire.VERSION}"
        if its_cluster != self.cluster_id:
            return ANOTHER_CLUSTER
        if receiver != self._node_id and (receiver != "" or channel != wire.RECORDS):
            return f"the connection is meant for member {receiver!r:.80}, but reached {self._node_id}"
        if channel == wire.RECORDS and sender == "":
            return self._refuses.get(channel)
        if channel not in wire.CHANNELS:
            return f"{channel!r:.20} is not a known channel"
        if sender not in self.contacts.peers and (reason := self._why_no_visitor(sender, hello, uris)):
            return reason
        return self._refuses.get(channel)

    def _why_no_visitor(self, sender: object, hello: list[Any], uris: tuple[str, ...] | None) -> str:
        """Make an unknown sender a visitor, or return why it is refused."""
        info = PeerInfo.parse(hello[10:])
        member = _declared_member(hello) if info.identity and sender != self._node_id else None
        is_trusted = self._is_trusted(uris)
        if member is not None and info.identity != self.compatibility.identity:
            self._outsiders[is_trusted] = Outsider(member, is_trusted)
        if self.compatibility.has_other_identity(info):
            return ANOTHER_IDENTITY  # Safety: this comes first, because the next refusal stops the sender.
        if sender in self.contacts.removed:
            return REMOVED
        if member is None:
            return NOT_A_MEMBER
        # Safety: reaching a node at the address that it has declared proves nothing. Without a cluster identity of its
        # own, this node relies on that of a member which it has reached at a configured address. If there is none,
        # only a non-voter accepts a trusted sender. A voter may have got its vote by founding a second cluster.
        listed = self._listed_identities()
        may_join = is_trusted and not self.has_vote and not any(listed)
        if info.identity != self.compatibility.identity and info.identity not in listed and not may_join:
            self.unlisted = str(member)
            return f"the cluster setting of {self._node_id} lists no running member; update it and restart that node"
        self.unlisted = ""
        self.contacts.add_visitor(member, self._turn.now_ms)
        return "" if sender in self.contacts.peers else NOT_A_MEMBER

    def _listed_identities(self) -> list[str]:
        """Return the identities of the processes that this node has reached at a configured address.

        One that had none at the handshake announces it later, on the links that it has dialed."""
        reached = [link for link in self.dialed.values() if not self.contacts.is_visitor(link.peer)]
        runs = {(link.peer, link.info.run_id) for link in reached if link.info.run_id}
        returning = [link for link in self.accepted.values() if (link.peer, link.info.run_id) in runs]
        return [link.info.identity for link in reached + returning]

    def _is_trusted(self, uris: tuple[str, ...] | None) -> bool:
        """Safety: anyone can compute the id of a cluster whose name was not generated, or read it on a plain link."""
        if uris is not None:
            return bool(self._cluster_name)
        return is_generated_name(self._cluster_name) and not self._config.tls_cert_file

    def _is_certified(self, uris: tuple[str, ...], sender: object, channel: object) -> bool:
        if sender != "":
            return isinstance(sender, str) and MEMBER_URI + sender in uris
        is_member = any(MEMBER_URI + member in uris for member in self.contacts.addresses())
        return channel == wire.RECORDS and (is_member or BACKUP_URI in uris)

    def _on_answer(self, link: Link, answer: list[Any]) -> None:
        if answer[:1] != ["welcome"]:
            reason = str(answer[1]) if len(answer) > 1 else "refused"
            if reason == REMOVED and (link.sent_identity or not self.has_vote):
                raise Removed(self._node_id)  # A voter without an identity may have reached another cluster.
            if (notice := Notice.parse(answer)) and link.sent_identity and self._is_trusted(link.uris):
                self._notices[link.peer] = notice
            if reason == ANOTHER_IDENTITY:
                self.compatibility.report(link.peer, self.compatibility.describe_stranger(link.peer))
            elif reason not in self._refusals[link.peer].values():  # Dialing is retried, so log each reason once.
                ours = f": this node has {_describe_config(self._members, self._cluster_name)}"
                ours += "; if the members have changed or this node is new, check its setting join"
                details = ours if reason == ANOTHER_CLUSTER else ""
                self._log_rate_limited("warning", log_events.REFUSED_BY_MEMBER, link, f"{reason:.500}", details)
            self._refusals[link.peer][link.channel] = reason
            self._refused_ms[link.peer] = self._turn.now_ms
            self._turn.outputs.link_closes.append(link.id)
            del self._links[link.id]
            return
        self._refusals[link.peer].pop(link.channel, None)
        link.info = PeerInfo.parse(answer[2:])
        conflict = self.compatibility.check(link.peer, link.info)
        if conflict:
            self.close(link, conflict, "debug")
            return
        for other in self._links_of_other_processes(link):
            self.close(other, DUPLICATE_ID)
        self._announce(link)
        self.dialed[link.peer, link.channel] = link
        self._open(link)
        for waiting in [each for each in self._links.values() if each.hello and each.peer == link.peer]:
            hello, waiting.hello = waiting.hello, []
            self._shake_hands(waiting, hello)

    def _links_of_other_processes(self, link: Link) -> list[Link]:
        """Return the open links whose other end has the same member id as this link's, but is another process."""
        links = [*self.dialed.values(), *self.accepted.values()]
        return [each for each in links if each.peer == link.peer and each.info.is_other_process(link.info)]

    def _open(self, link: Link) -> None:
        link.is_open = True
        brings_records = link.channel == (wire.RECORDS if link.is_dialed else wire.DATA)
        link.frames.frame_bytes_max = self._frame_bytes_max if brings_records else wire.CONTROL_BYTES_MAX
        self._on_open(link)


def _declared_member(hello: list[Any]) -> Member | None:
    """Return the sender at the address that its handshake declares, if that is valid."""
    try:
        member = parse_member(hello[14] if len(hello) > 14 and type(hello[14]) is str else "")
    except ConfigError:
        return None
    return member if member.id == hello[3] else None


def _observed_member(link: Link, hello: list[Any]) -> Member | None:
    """Return the sender at the host from which it has connected. Early releases declare no address."""
    host = link.address.rpartition(":")[0].strip("[]")
    try:
        return parse_member(f"{hello[3]}={Address(host, 1)}")
    except ConfigError:
        return None


def _describe_uris(uris: tuple[str, ...]) -> str:
    names = [f"member {uri.removeprefix(MEMBER_URI):.80}" for uri in uris if uri.startswith(MEMBER_URI)]
    return " and ".join(names[:3]) or ("a backup" if BACKUP_URI in uris else "no member")


def _describe_config(members: list[str], cluster_name: str) -> str:
    name = f"the cluster name {cluster_name!r:.100}" if cluster_name else "no cluster name"
    return f"the members {', '.join(members):.300} and {name}"
