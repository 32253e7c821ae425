"""The requests and responses of the HTTP port, apart from their encoding."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from dataclasses import dataclass
from email.utils import formatdate
from http import HTTPStatus
from typing import Final

COMMON_HEADERS: Final = (
    ("Cache-Control", "no-store"),
    ("X-Content-Type-Options", "nosniff"),
    ("Content-Security-Policy", "default-src 'self'; img-src 'self' data:; frame-ancestors 'none'"),
)


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """A parsed HTTP request.

    `path` has no query. The names in `headers` are in lower case. `client` and `local` are the two addresses."""

    path: str
    headers: dict[bytes, bytes]
    client: str
    local: str


@dataclass(frozen=True, slots=True)
class HttpResponse:
    status: HTTPStatus
    body: bytes
    content_type: str
    extra_headers: tuple[tuple[str, str], ...] = ()

    def headers(self, closes: bool) -> list[tuple[str, str]]:
        return [
            ("Date", formatdate(usegmt=True)),
            ("Content-Type", self.content_type),
            ("Content-Length", str(len(self.body))),
            *COMMON_HEADERS,
            *self.extra_headers,
            *([("Connection", "close")] if closes else []),
        ]

    def encode_as_last(self) -> bytes:
        """Encode the response for a connection that has no valid request and is about to be closed."""
        lines = [f"HTTP/1.1 {self.status.value} {self.status.phrase}", *map(": ".join, self.headers(closes=True))]
        return "\r\n".join([*lines, "", ""]).encode() + self.body


@dataclass(frozen=True, slots=True)
class Deferred:
    """A response that `render` returns once `ready` is done."""

    ready: asyncio.Future[None]
    render: Callable[[], HttpResponse]


def json_response(status: HTTPStatus, document: object, *headers: tuple[str, str]) -> HttpResponse:
    return HttpResponse(status, json.dumps(document, allow_nan=False).encode() + b"\n", "application/json", headers)


def error_response(status: HTTPStatus, reason: str, *headers: tuple[str, str]) -> HttpResponse:
    return json_response(status, {"error": reason}, *headers)
