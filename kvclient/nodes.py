"""Parsing of node addresses. These forms are accepted:

    host:port  [::1]:port  host (port 3000)  :port (127.0.0.1)  redis://host:port  redis://host:port/database
    redis://user:password@host:port/database  redis://:password@host  redis://password@host  rediss://… (TLS)
    A=host:port,B=host:port/peerport,…       the format of KVNODE_CLUSTER

Surrounding whitespace and quotes are ignored. A bare number is rejected: the user means a port, but the resolver would
read it as an IP address.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from urllib.parse import unquote_to_bytes

from kvclient.advice import USE_TLS_OPTIONS, Problem

DEFAULT_HOST = "127.0.0.1"
DEFAULT_PORT = 3000
NODES_VARIABLE = "KVCLIENT_NODES"
DB_VARIABLE = "KVCLIENT_DB"
CLUSTER_VARIABLE = "KVNODE_CLUSTER"
SINGLE_NODE_DATA = Path("kvnode-data/single")
"""The default data directory of `kvnode start --port`."""
SINGLE_NODE_ADVICE = (
    f"To use the single node whose data is in this directory, pass --node :PORT or set {NODES_VARIABLE}=:PORT, "
    "with the port that you gave `kvnode start --port`"
)

INVISIBLE = "\ufeff\u200b"  # byte-order mark and zero-width space
_QUOTES = {'"': '"', "'": "'", "“": "”", "‘": "’", "„": "“"}
_ADDRESS = re.compile(
    r"(?P<scheme>rediss?://)?"
    r"(?:\[(?P<ipv6>[^\[\]]*:[^\[\]]*)\]|(?P<host>(?:[\w.%-]|[^\0-\x7f])*))"
    r"(?::(?P<port>[0-9]{1,5}))?"
    r"(?(scheme)(?:/(?P<db>[0-9]{1,9})?)?)",
    re.IGNORECASE,
)
_MEMBER = re.compile(r"[\w.-]+=([^=]*)")
# The peer port or peer address that may follow a member's client port.
_PEER = re.compile(r"(:[0-9]+)/(?:[^/]*:)?[0-9]+$")
_LOGIN = re.compile(r"(rediss?://)((?:(?!rediss?://).)*)@", re.IGNORECASE | re.DOTALL)
_QUERY_CREDENTIALS = re.compile(r"[?&](?:username|password)\s*=", re.IGNORECASE)
_URL_FORM = "redis[s]://user:password@host:port/db"
_NOT_QUOTED = "a URL, or a word next to it,"
_DATABASE = re.compile(r"[?&]db=([0-9]+)")


@dataclass(frozen=True, slots=True)
class Node:
    """The client address of one node. The other fields come from its URL; `tls` is None without one."""

    host: str
    port: int
    db: int | None = field(default=None, compare=False)
    tls: bool | None = field(default=None, compare=False)
    username: bytes = field(default=b"", compare=False, repr=False)
    password: bytes = field(default=b"", compare=False, repr=False)

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


DEFAULT_NODES = tuple(Node(DEFAULT_HOST, port) for port in (3000, 3001, 3002))


def clean(text: str) -> str:
    """Strip the whitespace and paired quotes that editors, env files and spreadsheets leave around a value."""
    text = text.strip().strip(INVISIBLE).strip()
    while len(text) >= 2 and _QUOTES.get(text[0]) == text[-1] and not {text[0], text[-1]} & set(text[1:-1]):
        text = text[1:-1].strip().strip(INVISIBLE).strip()
    return text


def parse_node(text: str, url_name: str = _NOT_QUOTED) -> Node:
    """Parse one address. Raises ValueError with a message for the user, which has `url_name` in place of a URL."""
    address, logins = _take_credentials(clean(text))
    node = _parse_address(address, url_name if logins or "://" in address else repr(text))
    return replace(node, username=logins[0][0], password=logins[0][1]) if logins else node


def _parse_address(address: str, shown: str) -> Node:
    found = _ADDRESS.fullmatch(address)
    port = int(found["port"] or DEFAULT_PORT) if found else 0
    if not address or found is None or not 0 < port < 65536:
        why = Problem.of(_why_invalid(address))
        raise ValueError(Problem(f"{shown} is not a valid address: {why.reason}", why.advice))
    host = found["ipv6"] or found["host"] or DEFAULT_HOST
    if host.isdigit():
        raise ValueError(f"{shown} is not a valid address: the port has no host; use host:port")
    tls = found["scheme"].lower() == "rediss://" if found["scheme"] else None
    return Node(host, port, int(found["db"]) if found["db"] else None, tls)


def _take_credentials(text: str) -> tuple[str, list[tuple[bytes, bytes]]]:
    """Return `text` without the credentials in its URLs, and each URL's user and password. Raises ValueError.

    They extend to the last @ before the next URL, so a password may contain unescaped separators. As in redis-cli, a
    single word is a password.
    """
    if _QUERY_CREDENTIALS.search(text):
        raise ValueError(f"a URL has a username or password as a query parameter; use {_URL_FORM}")
    logins = []
    for _, login in _LOGIN.findall(text):
        username, password = login.split(":", 1) if ":" in login else ("", login)
        if username or password:
            logins.append((_unescape(username), _unescape(password)))
    text = _LOGIN.sub(r"\1", text)
    if "@" in text:
        raise ValueError(f"an address has a username or password but is not a URL of the form {_URL_FORM}")
    return text, logins


def _unescape(text: str) -> bytes:
    return unquote_to_bytes(text.encode("utf-8", "surrogateescape"))


def _why_invalid(address: str) -> str:
    scheme, is_url, _ = address.lower().partition("://")
    if is_url:
        if scheme not in ("redis", "rediss"):
            return "the only supported URL schemes are redis:// and rediss://"
        if database := _DATABASE.search(address):
            return f"put the database in the path, as in {scheme}://host:port/{database[1]}"
        if re.search(r"[?&]ssl_", address):
            return Problem("URL query parameters are not supported", USE_TLS_OPTIONS)
        if "?" in address:
            return "URL query parameters are not supported"
        return f"expected host:port or [::1]:port in {_URL_FORM}, with special characters percent-encoded"
    return "expected host:port or [::1]:port, with commas between addresses"


def parse_nodes(texts: str | Iterable[str]) -> tuple[Node, ...]:
    """Parse a list of addresses and drop duplicates. Raises ValueError with a message for the user.

    Each string may hold several addresses, separated by commas or whitespace. The database, scheme and credentials of
    one URL apply to all nodes.
    """
    # Take the credentials before splitting, because a password may contain a separator.
    taken = [_take_credentials(clean(text)) for text in ([texts] if isinstance(texts, str) else texts)]
    logins = {login for _, some in taken for login in some}
    words = [word for text, _ in taken for word in _words(text)]
    if not words:
        raise ValueError("no node address was given")
    # Safety: any part of a malformed URL may be a part of its password.
    has_url = any("://" in word for word in words)
    nodes = [_parse_address(word, _NOT_QUOTED if has_url else repr(word)) for word in words]
    databases = sorted({node.db for node in nodes if node.db is not None})
    if len(databases) > 1:
        raise ValueError(f"the addresses select different databases: {', '.join(map(str, databases))}")
    schemes = {node.tls for node in nodes if node.tls is not None}
    if len(schemes) > 1:  # Safety: a failover must not send the password and the data in plain text.
        raise ValueError("the addresses mix redis:// and rediss://; use the same scheme for all")
    if len(logins) > 1:
        raise ValueError("the addresses have different usernames or passwords; all nodes must have the same")
    shared = (next(iter(databases), None), next(iter(schemes), None), *next(iter(logins), (b"", b"")))
    return tuple(dict.fromkeys(Node(node.host, node.port, *shared) for node in nodes))


def _words(text: str) -> list[str]:
    """Split `text` into addresses, dropping the member IDs and peer addresses of the KVNODE_CLUSTER format."""
    if ";" in text:
        raise ValueError("separate node addresses with commas, not semicolons")
    words = [clean(word) for word in re.sub(r"\s*=\s*", "=", text).replace(",", " ").split()]
    members = ((word, _MEMBER.fullmatch(word)) for word in words if word)
    return [_without_peer(clean(member[1])) if member else word for word, member in members]


def _without_peer(address: str) -> str:
    """In a URL, a suffix of one or two digits is a database and not a peer port."""
    return address if re.fullmatch(r".*://.*/[0-9]{1,2}", address) else _PEER.sub(r"\1", address)


def address_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Return KVCLIENT_NODES and KVNODE_CLUSTER, in this order, leaving out one that is unset or blank."""
    return {name: environment[name] for name in (NODES_VARIABLE, CLUSTER_VARIABLE) if clean(environment.get(name, ""))}


def default_nodes(environment: Mapping[str, str]) -> tuple[Node, ...]:
    """Return the nodes in KVCLIENT_NODES, else those in KVNODE_CLUSTER, else the three nodes of a local cluster."""
    for variable, text in address_variables(environment).items():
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
