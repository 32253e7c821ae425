"""Who the members of a cluster are, and where: `A=host:port,B=host:port/peerport,…` and the table of a file.

An address is `host:port[/[peerhost:]peerport]`; an IPv6 host stands in brackets; the peer port is the client port plus
10000 unless it is given.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv6Address
from typing import NamedTuple

from kvnode.parsing import clean

DEFAULT_CLUSTER = "A=127.0.0.1:3000,B=127.0.0.1:3001,C=127.0.0.1:3002"
PEER_PORT_OFFSET = 10_000

_MEMBER_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")
_HOST = re.compile(r"[A-Za-z0-9_.-]+")


class ConfigError(Exception):
    """The configuration cannot be used. `faults` are all the reasons, each a sentence without a full stop."""

    def __init__(self, faults: Iterable[str]) -> None:
        self.faults = list(faults)
        super().__init__("; ".join(self.faults))


class Address(NamedTuple):
    """`host` without brackets."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass(frozen=True, slots=True)
class Member:
    """A node of the cluster: its id, and where clients and peers reach it. Hosts stand without brackets."""

    id: str
    host: str
    client_port: int
    peer_host: str
    peer_port: int

    @property
    def client_address(self) -> str:
        """`host:port` for clients, an IPv6 host in brackets."""
        return str(Address(self.host, self.client_port))

    @property
    def peer_address(self) -> str:
        """`host:port` for the other members, an IPv6 host in brackets."""
        return str(Address(self.peer_host, self.peer_port))

    def __str__(self) -> str:
        """As `parse_members` reads it, peer address included."""
        peer = str(self.peer_port) if self.peer_host == self.host else self.peer_address
        return f"{self.id}={self.client_address}/{peer}"


def parse_members(text: str) -> tuple[Member, ...]:
    """`A=host:port,B=host:port/peerport,…` as members sorted by id. Raises ConfigError with every fault."""
    faults: list[str] = []
    members = make_members(split_members(text, faults), faults)
    if faults:
        raise ConfigError(faults)
    return members


def parse_address(text: str) -> Address:
    """`host:port` or `[v6]:port`. Raises ValueError with the reason."""
    text = clean(text)
    if "://" in text:
        raise ValueError(f"has a scheme ({text.partition('://')[0]}://): host:port alone is wanted")
    host, colon, port = text.rpartition(":")
    if not colon:
        raise ValueError("has no port (host:port)")
    return Address(parse_host(host), _port(port))


def split_members(text: str, faults: list[str]) -> list[tuple[str, str]]:
    """`A=address,B=address` as pairs; a comma at the end does no harm."""
    pairs = []
    parts = [clean(part) for part in clean(text).split(",")]
    for part in parts if len(parts) == 1 else filter(None, parts):
        member_id, equals, address = part.partition("=")
        if not equals:
            faults.append(f"{part!r} is not a member (ID=host:port)")
        elif "=" in address:
            faults.append(f"{part!r} is more than one member: part them by commas")
        else:
            pairs.append((clean(member_id), clean(address)))
    return pairs


def make_members(pairs: list[tuple[str, str]], faults: list[str]) -> tuple[Member, ...]:
    """Members sorted by id; what is wrong with them goes to `faults`, each with a member's name."""
    members: list[Member] = []
    for member_id, address in pairs:
        if not _MEMBER_ID.fullmatch(member_id):
            faults.append(
                f"{member_id!r} is not a member id (a letter or digit, then up to 63 of letters, digits, _.-)"
            )
            continue
        try:
            members.append(_member(member_id, address))
        except ValueError as error:
            faults.append(f"member {member_id}: {address!r} {error}")
    if not pairs and not faults:
        faults.append("there are no members")
    faults.extend(_duplicates(members))
    return tuple(sorted(members, key=lambda member: member.id))


def _member(member_id: str, address: str) -> Member:
    client, slash, peer = (address, "", "") if "://" in address else address.partition("/")
    host, client_port = parse_address(client)
    if not slash:
        peer_port = client_port + PEER_PORT_OFFSET
        if peer_port > 65535:
            raise ValueError(f"would have the peer port {peer_port}; give another (host:port/peerport)")
        return Member(member_id, host, client_port, host, peer_port)
    peer_host, peer_port = parse_address(peer) if ":" in peer else (host, _port(peer))
    return Member(member_id, host, client_port, peer_host, peer_port)


def _duplicates(members: list[Member]) -> list[str]:
    by_id = {member.id: member for member in reversed(members)}  # of two that have the same the first
    faults = [f"member {id} is there twice" for id, count in Counter(each.id for each in members).items() if count > 1]
    users: dict[str, str] = {}
    for member in reversed(by_id.values()):
        for address, purpose in ((member.client_address, "clients"), (member.peer_address, "peers")):
            use = f"{member.id} for {purpose}"
            if users.setdefault(address, use) != use:
                faults.append(f"{address} is used twice, by {users[address]} and by {use}")
    return faults


def parse_host(text: str) -> str:
    """A host name or address without brackets. Raises ValueError with the reason."""
    if text.startswith("[") and text.endswith("]"):
        if not is_ipv6(text[1:-1]):
            raise ValueError(f"has no IPv6 address between its brackets ({text})")
        return text[1:-1]
    if is_ipv6(text):
        raise ValueError("needs brackets around its IPv6 address ([::1]:3000)")
    if not _HOST.fullmatch(text):
        raise ValueError(f"has no usable host ({text!r})" if text else "has no host (host:port)")
    try:
        text.encode("idna")  # as all do who look for it
    except UnicodeError:
        raise ValueError(f"has a host that can be no name ({text!r})") from None
    return text


def is_ipv6(text: str) -> bool:
    try:
        IPv6Address(text)
    except ValueError:
        return False
    return True


def _port(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,5}", text) or not 1 <= int(text) <= 65535:
        raise ValueError(f"has no usable port ({text!r}; 1 to 65535 are possible)")
    return int(text)
