"""Parsing of node addresses. These forms are accepted:

    host:port  [::1]:port  host (port 3000)  :port (127.0.0.1)  redis://host:port  redis://host:port/database
    A=host:port,B=host:port/peerport,…       the format of KVNODE_CLUSTER

Surrounding whitespace and quotes are ignored. A bare number is rejected: the user means a port, but the resolver would
read it as an IP address.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

DEFAULT_HOST = "127.0.0.1"
DEFAULT_PORT = 3000
NODES_VARIABLE = "KVCLIENT_NODES"
DB_VARIABLE = "KVCLIENT_DB"
CLUSTER_VARIABLE = "KVNODE_CLUSTER"

_INVISIBLE = "\ufeff\u200b"  # byte-order mark and zero-width space
_QUOTES = {'"': '"', "'": "'", "“": "”", "‘": "’", "„": "“"}
_ADDRESS = re.compile(
    r"(?P<scheme>redis://)?"
    r"(?:\[(?P<ipv6>[^\[\]]*:[^\[\]]*)\]|(?P<host>(?:[\w.%-]|[^\0-\x7f])*))"
    r"(?::(?P<port>[0-9]{1,5}))?"
    r"(?(scheme)(?:/(?P<db>[0-9]{1,9})?)?)",
    re.IGNORECASE,
)
_MEMBER = re.compile(r"[\w.-]+=([^=]*)")
# The peer port or peer address that may follow a member's client port.
_PEER = re.compile(r"(:[0-9]+)/(?:[^/]*:)?[0-9]+$")
_CREDENTIALS = re.compile(r"@|[?&](?:username|password)\s*=", re.IGNORECASE)
_DATABASE = re.compile(r"[?&]db=([0-9]+)")


@dataclass(frozen=True, slots=True)
class Node:
    """The client address of one node. `db` is the database in its URL, if any."""

    host: str
    port: int
    db: int | None = field(default=None, compare=False)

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
    return Node(host, port, int(found["db"]) if found["db"] else None)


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
            return f"put the database in the path, as in redis://host:port/{database[1]}"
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
    nodes = [parse_node(word) for word in words]
    databases = sorted({node.db for node in nodes if node.db is not None})
    if len(databases) > 1:
        raise ValueError(f"the addresses select different databases: {', '.join(map(str, databases))}")
    return tuple(dict.fromkeys(replace(node, db=databases[0]) if databases else node for node in nodes))


def _words(text: str) -> list[str]:
    """Split `text` into addresses, dropping the member IDs and peer addresses of the KVNODE_CLUSTER format."""
    text = clean(text)
    _reject_credentials(text)  # Check before splitting, because a password may contain a separator.
    if ";" in text:
        raise ValueError("separate node addresses with commas, not semicolons")
    words = [clean(word) for word in re.sub(r"\s*=\s*", "=", text).replace(",", " ").split()]
    members = ((word, _MEMBER.fullmatch(word)) for word in words if word)
    return [_without_peer(clean(member[1])) if member else word for word, member in members]


def _without_peer(address: str) -> str:
    """In a URL, a suffix of one or two digits is a database and not a peer port."""
    return address if re.fullmatch(r".*://.*/[0-9]{1,2}", address) else _PEER.sub(r"\1", address)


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


def choose_database(db: int | None, nodes: Sequence[Node], environment: Mapping[str, str]) -> int:
    """Return `db`, else the database in the nodes' URLs, else KVCLIENT_DB, else 0. Raises ValueError if it is invalid.

    The node checks the upper bound.
    """
    if db is not None:
        return _parse_database("db", str(db))
    if nodes[0].db is not None:
        return nodes[0].db
    return _parse_database(DB_VARIABLE, clean(environment.get(DB_VARIABLE, "")) or "0")


def _parse_database(source: str, text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,9}", text):
        raise ValueError(f"{source}: expected a database number such as 0 or 1, not {text!r}")
    return int(text)
