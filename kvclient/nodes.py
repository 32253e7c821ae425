"""Parsing of node addresses. These forms are accepted:

    host:port  [::1]:port  host (port 3000)  :port (127.0.0.1)  redis://host:port
    A=host:port,B=host:port/peerport,…       the format of KVNODE_CLUSTER

Surrounding whitespace and quotes are ignored. A bare number is rejected: the user means a port, but the resolver would
read it as an IP address.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

DEFAULT_HOST = "127.0.0.1"
DEFAULT_PORT = 3000
NODES_VARIABLE = "KVCLIENT_NODES"
CLUSTER_VARIABLE = "KVNODE_CLUSTER"

_INVISIBLE = "\ufeff\u200b"  # byte-order mark and zero-width space
_QUOTES = {'"': '"', "'": "'", "“": "”", "‘": "’", "„": "“"}
_ADDRESS = re.compile(
    r"(?P<scheme>redis://)?"
    r"(?:\[(?P<ipv6>[^\[\]]*:[^\[\]]*)\]|(?P<host>(?:[\w.%-]|[^\0-\x7f])*))"
    r"(?::(?P<port>[0-9]{1,5}))?"
    r"(?(scheme)(?:/0?)?)",  # Only database 0 exists.
    re.IGNORECASE,
)
_MEMBER = re.compile(r"[\w.-]+=([^=]*)")
# The peer port or peer address that may follow a member's client port.
_PEER = re.compile(r"(:[0-9]+)/(?:[^/]*:)?[0-9]+$")
_CREDENTIALS = re.compile(r"@|[?&](?:username|password)\s*=", re.IGNORECASE)
_DATABASE = re.compile(r"(?://[^/?]*/|[?&]db=)0*([1-9][0-9]*)(?![^/?&])")


@dataclass(frozen=True, slots=True)
class Node:
    """The client address of one node."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


DEFAULT_NODES = tuple(Node(DEFAULT_HOST, port) for port in (3000, 3001, 3002))


def clean(text: str) -> str:
    """Strip the whitespace and paired quotes that editors, env files and spreadsheets leave around a value."""
    text = text.strip().strip(_INVISIBLE).strip()
    while len(text) >= 2 and _QUOTES.get(text[0]) == text[-1] and not {text[0], text[-1]} & set(text[1:-1]):
        text = text[1:-1].strip().strip(_INVISIBLE).strip()
    return text


def parse_node(text: str) -> Node:
    """Parse one address. Raises ValueError with a message for the user."""
    address = clean(text)
    _reject_credentials(address)
    found = _ADDRESS.fullmatch(address)
    port = int(found["port"] or DEFAULT_PORT) if found else 0
    if not address or found is None or not 0 < port < 65536:
        raise ValueError(f"{text!r} is not a valid address: {_why_invalid(address)}")
    host = found["ipv6"] or found["host"] or DEFAULT_HOST
    if host.isdigit():
        raise ValueError(f"{text!r} is not a valid address: port {host} has no host; use host:port")
    return Node(host, port)


def _reject_credentials(text: str) -> None:
    """Raise ValueError if `text` contains a username or password. The message must not quote the text."""
    if _CREDENTIALS.search(text):
        raise ValueError("an address contains a username or password, but kvnode has no authentication; use host:port")


def _why_invalid(address: str) -> str:
    scheme, is_url, _ = address.lower().partition("://")
    if is_url:
        if scheme == "rediss":
            return "kvnode does not support TLS; use redis:// or host:port"
        if scheme != "redis":
            return "the only supported URL scheme is redis://"
        if database := _DATABASE.search(address):
            return f"it selects database {database[1]}, but kvnode has only database 0"
        if "?" in address:
            return "URL query parameters are not supported"
    return "expected host:port or [::1]:port, with commas between addresses"


def parse_nodes(texts: str | Iterable[str]) -> tuple[Node, ...]:
    """Parse a list of addresses and drop duplicates. Raises ValueError with a message for the user.

    Each string may hold several addresses, separated by commas or whitespace.
    """
    if isinstance(texts, str):
        texts = [texts]
    words = [word for text in texts for word in _words(text)]
    if not words:
        raise ValueError("no node address was given")
    return tuple(dict.fromkeys(parse_node(word) for word in words))


def _words(text: str) -> list[str]:
    """Split `text` into addresses, dropping the member IDs and peer addresses of the KVNODE_CLUSTER format."""
    text = clean(text)
    _reject_credentials(text)  # Check before splitting, because a password may contain a separator.
    if ";" in text:
        raise ValueError("separate node addresses with commas, not semicolons")
    words = [clean(word) for word in re.sub(r"\s*=\s*", "=", text).replace(",", " ").split()]
    members = ((word, _MEMBER.fullmatch(word)) for word in words if word)
    return [_PEER.sub(r"\1", clean(member[1])) if member else word for word, member in members]


def default_nodes(environment: Mapping[str, str]) -> tuple[Node, ...]:
    """Return the nodes in KVCLIENT_NODES, else those in KVNODE_CLUSTER, else the three nodes of a local cluster."""
    for variable in (NODES_VARIABLE, CLUSTER_VARIABLE):
        text = environment.get(variable, "")
        if clean(text):
            try:
                return parse_nodes(text)
            except ValueError as error:
                raise ValueError(f"{variable}: {error}") from None
    return DEFAULT_NODES
