"""Requests to the HTTP port of a node in a Cluster.

cluster = make_cluster("A").with_http()
cluster.start()
assert fetch(cluster, "A", "/healthz").json() == {"alive": True}
"""

from __future__ import annotations

import base64
import json
import ssl
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass
from email.message import Message
from http.client import HTTPConnection, HTTPSConnection
from typing import Any

from tests.support.cluster.harness import Cluster

TIMEOUT_S = 20.0


@dataclass(frozen=True)
class Fetched:
    status: int
    headers: Message
    body: bytes

    @property
    def text(self) -> str:
        return self.body.decode()

    def json(self) -> Any:
        return json.loads(self.body)


def url(cluster: Cluster, id: str, path: str = "/", scheme: str = "http") -> str:
    return f"{scheme}://{cluster.host}:{cluster.http_ports[id]}{path}"


def basic(user: str, password: str) -> dict[str, str]:
    """Return the header that logs in."""
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()}


def connect(cluster: Cluster, id: str, tls: ssl.SSLContext | None = None) -> HTTPConnection:
    """Return a connection for `ask`. The caller closes it."""
    if tls is None:
        return HTTPConnection(cluster.host, cluster.http_ports[id], timeout=TIMEOUT_S)
    return HTTPSConnection(cluster.host, cluster.http_ports[id], timeout=TIMEOUT_S, context=tls)


def ask(
    connection: HTTPConnection, path: str, headers: Mapping[str, str] | None = None, method: str = "GET"
) -> Fetched:
    connection.request(method, path, headers=headers or {})
    response = connection.getresponse()
    return Fetched(response.status, response.headers, response.read())


def fetch(
    cluster: Cluster, id: str, path: str, headers: Mapping[str, str] | None = None, tls: ssl.SSLContext | None = None
) -> Fetched:
    """Send one GET request on a new connection."""
    with closing(connect(cluster, id, tls)) as connection:
        return ask(connection, path, headers)
