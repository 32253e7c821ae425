"""Parse a cluster's member list, given as `A=host:port,B=host:port/peerport,…` or as a TOML table.

An address is `host:port[/[peerhost:]peerport]`, with IPv6 hosts in brackets. The peer port defaults to the client port
plus 10000.
"""

from __future__ import annotations

import re
import secrets
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv6Address, ip_address
from typing import Final, NamedTuple

from kvnode.config.parsing import clean

DEFAULT_CLUSTER = "A=127.0.0.1:3000,B=127.0.0.1:3001,C=127.0.0.1:3002"
PEER_PORT_OFFSET = 10_000
MEMBERS_MAX: Final = 15
"""Every write goes to every member, so larger clusters are only slower. The ids must also fit into a control frame."""
MEMBER_CHARS_MAX = 600
"""Enough for an id and two addresses with the longest hostnames."""
MEMBER_URI: Final = "urn:kvnode:member:"
"""A member's certificate has this URI, followed by the member's id, as a subject alternative name."""
BACKUP_URI: Final = "urn:kvnode:backup"
"""A certificate with this URI as a subject alternative name may download a backup from the peer port."""

_MEMBER_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")
_HOST = re.compile(r"[A-Za-z0-9_.-]+")


class ConfigError(Exception):
    """The configuration is invalid. `faults` lists all errors, each without a final period."""

    def __init__(self, faults: Iterable[str]) -> None:
        self.faults = list(faults)
        super().__init__("; ".join(self.faults))


class Address(NamedTuple):
    """A host and a port. An IPv6 host is stored without brackets."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def generate_name() -> str:
    """Return a cluster name that no other cluster has."""
    return f"kvnode-{secrets.token_hex(6)}"


def is_generated_name(cluster_name: str) -> bool:
    return re.fullmatch(r"kvnode-[0-9a-f]{12}", cluster_name) is not None


def is_loopback(host: str) -> bool:
    """Whether the host is a loopback address or `localhost`. Other names are not resolved."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"


@dataclass(frozen=True, slots=True)
class Member:
    """A cluster member's id, client address and peer address. IPv6 hosts are stored without brackets."""

    id: str
    host: str
    client_port: int
    peer_host: str
    peer_port: int

    @property
    def client_address(self) -> str:
        """The client address as `host:port`, with an IPv6 host in brackets."""
        return str(Address(self.host, self.client_port))

    @property
    def peer_address(self) -> str:
        """The peer address as `host:port`, with an IPv6 host in brackets."""
        return str(Address(self.peer_host, self.peer_port))

    @property
    def address(self) -> str:
        """The client and peer addresses, as in a member list."""
        return f"{self.client_address}/{self.peer_port if self.peer_host == self.host else self.peer_address}"

    def __str__(self) -> str:
        """Format the member for `parse_members`."""
        return f"{self.id}={self.address}"


def parse_member(text: str) -> Member:
    """Parse one `ID=host:port`. Raises ConfigError."""
    if len(text) > MEMBER_CHARS_MAX:
        raise ConfigError(["the member's address is too long"])
    members = parse_members(text)
    if len(members) > 1:
        raise ConfigError(["give one member at a time"])
    if len(str(members[0])) > MEMBER_CHARS_MAX or not str(members[0]).isascii():
        raise ConfigError([f"the address of {members[0].id} is too long or is not ASCII"])
    return members[0]


def parse_members(text: str) -> tuple[Member, ...]:
    """Parse `A=host:port,B=host:port/peerport,…` into members sorted by id. Raises ConfigError with all errors."""
    faults: list[str] = []
    members = make_members(split_members(text, faults), faults)
    if faults:
        raise ConfigError(faults)
    return members


def parse_new_addresses(text: str, members: tuple[Member, ...], me: Member) -> tuple[Member, ...]:
    """Parse a list that replaces `members` in the running node `me`. Raises ConfigError."""
    if len(text) > MEMBER_CHARS_MAX * len(members):
        raise ConfigError(["the member list is too long"])
    new = parse_members(text)
    ids = [member.id for member in members]
    if [member.id for member in new] != ids:
        raise ConfigError([f"the member ids cannot change this way ({', '.join(ids)}); use `kvnode member`"])
    if me not in new:
        raise ConfigError([f"this node's own address cannot change while it runs ({me})"])
    return new


def parse_address(text: str) -> Address:
    """Parse `host:port` or `[v6]:port`. Raises ValueError, whose message reads as a continuation of `text`."""
    text = clean(text)
    if "://" in text:
        raise ValueError(f"has a scheme ({text.partition('://')[0]}://); expected only host:port")
    host, colon, port = text.rpartition(":")
    if not colon:
        raise ValueError("has no port (host:port)")
    return Address(parse_host(host), _port(port))


_NO_CREDENTIALS = "an address is host:port, without a user or a password"


def split_members(text: str, faults: list[str]) -> list[tuple[str, str]]:
    """Split `A=address,B=address` into (id, address) pairs. A trailing comma is allowed."""
    pairs: list[tuple[str, str]] = []
    if "@" in text:  # Quoting any part of it could show a password.
        faults.append(_NO_CREDENTIALS)
        return pairs
    parts = [clean(part) for part in clean(text).split(",")]
    for part in parts if len(parts) == 1 else filter(None, parts):
        member_id, equals, address = part.partition("=")
        if not equals:
            faults.append(f"{part!r} is not a member (expected ID=host:port)")
        elif "=" in address:
            faults.append(f"{part!r} contains more than one member; separate members with commas")
        else:
            pairs.append((clean(member_id), clean(address)))
    return pairs


def make_members(pairs: list[tuple[str, str]], faults: list[str]) -> tuple[Member, ...]:
    """Return the valid members, sorted by id, and append any errors to `faults`."""
    members: list[Member] = []
    for member_id, address in pairs:
        if fault := why_invalid_id(member_id):
            faults.append(fault)
            continue
        if "@" in address:
            faults.append(f"member {member_id}: {_NO_CREDENTIALS}")
            continue
        try:
            members.append(_member(member_id, address))
        except ValueError as error:
            faults.append(f"member {member_id}: {address!r} {error}")
    if not pairs and not faults:
        faults.append("there are no members")
    faults.extend(duplicates(members))
    return tuple(sorted(members, key=lambda member: member.id))


def why_invalid_id(text: str) -> str:
    """Return an error message, or "" if `text` is a valid member id."""
    if _MEMBER_ID.fullmatch(text):
        return ""
    return f"{text!r} is not a member id (a letter or digit, followed by up to 63 letters, digits or _.-)"


def _member(member_id: str, address: str) -> Member:
    client, slash, peer = (address, "", "") if "://" in address else address.partition("/")
    host, client_port = parse_address(client)
    if not slash:
        peer_port = client_port + PEER_PORT_OFFSET
        if peer_port > 65535:
            raise ValueError(f"implies the invalid peer port {peer_port}; specify one (host:port/peerport)")
        return Member(member_id, host, client_port, host, peer_port)
    peer_host, peer_port = parse_address(peer) if ":" in peer else (host, _port(peer))
    return Member(member_id, host, client_port, peer_host, peer_port)


def duplicates(members: list[Member]) -> list[str]:
    """Return an error message for each id or address that is used twice."""
    by_id = {member.id: member for member in reversed(members)}  # Keep the first member with each id.
    faults = [f"member {id} is listed twice" for id, count in Counter(each.id for each in members).items() if count > 1]
    users: dict[str, str] = {}
    for member in reversed(by_id.values()):
        for address, purpose in ((member.client_address, "clients"), (member.peer_address, "peers")):
            use = f"{member.id} for {purpose}"
            if users.setdefault(address, use) != use:
                faults.append(f"{address} is used twice, by {users[address]} and by {use}")
    return faults


def check_new_member(member: Member, others: list[Member]) -> None:
    """Raise ConfigError if the cluster is full, or for an address that cannot work."""
    if len(others) >= MEMBERS_MAX:
        raise ConfigError([f"a cluster can grow to at most {MEMBERS_MAX} members"])
    if {member.host, member.peer_host} & {"0.0.0.0", "::"}:
        raise ConfigError([f"no other machine can connect to {member.address}; give the new machine's own address"])
    if faults := duplicates([*others, member]):
        raise ConfigError(faults[:1])
    if all(is_loopback(other.peer_host) != is_loopback(member.peer_host) for other in others):
        local, remote = (member, others[0]) if is_loopback(member.peer_host) else (others[0], member)
        text = f"{remote.id} at {remote.peer_host} could not reach {local.id} at the loopback address {local.peer_host}"
        raise ConfigError([f"{text}; give {local.id} the address of its machine"])


def parse_host(text: str) -> str:
    """Parse a hostname or IP address and remove any brackets. Raises ValueError."""
    if text.startswith("[") and text.endswith("]"):
        if not is_ipv6(text[1:-1]):
            raise ValueError(f"has no IPv6 address between its brackets ({text})")
        return text[1:-1]
    if is_ipv6(text):
        raise ValueError("needs brackets around its IPv6 address ([::1]:3000)")
    if not text.isascii() and _HOST.fullmatch(re.sub(r"\w", "a", text)):
        raise ValueError(f"has an invalid host ({text!r}); write an international name in its ASCII form (xn--…)")
    if not _HOST.fullmatch(text):
        raise ValueError(f"has an invalid host ({text!r})" if text else "has no host (host:port)")
    try:
        text.encode("idna")  # The socket module does this before a DNS lookup.
    except UnicodeError:
        raise ValueError(f"has an invalid hostname ({text!r})") from None
    return text


def is_ipv6(text: str) -> bool:
    try:
        IPv6Address(text)
    except ValueError:
        return False
    return True


def _port(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,5}", text) or not 1 <= int(text) <= 65535:
        raise ValueError(f"has an invalid port ({text!r}; expected 1 to 65535)")
    return int(text)
