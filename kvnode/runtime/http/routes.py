"""Maps the paths of the HTTP port to their responses."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

from kvnode import log_events
from kvnode.access.permissions import Permissions
from kvnode.access.users import User
from kvnode.node.repair.repair_mode import RepairMode
from kvnode.runtime.connections import Hub
from kvnode.runtime.http.login import admit, permissions_for_names
from kvnode.runtime.http.messages import Deferred, HttpRequest, HttpResponse, error_response, json_response
from kvnode.runtime.http.metrics import Metrics
from kvnode.runtime.http.status import ClusterStatus
from kvnode.runtime.http.survey import login_for_users

REUSE_S: Final = 0.1
"""A rendered body is reused for this long."""
REUSED_MAX: Final = 8
"""Limit on the bodies that are kept. /metrics has one for each Accept header and user."""
ERROR_INTERVAL_S: Final = 60.0
"""Minimum interval between log lines about errors at the same path."""
CONTENT_TYPES: Final = {".html": "text/html", ".js": "text/javascript", ".css": "text/css"}
"""The kinds of file in `static` that are served."""

NOT_FOUND: Final = error_response(HTTPStatus.NOT_FOUND, "not found; try /, /status, /metrics, /healthz or /readyz")
FAILED: Final = error_response(HTTPStatus.INTERNAL_SERVER_ERROR, "internal error; see the server log")

Handler = Callable[[HttpRequest], HttpResponse | Deferred]


class Routes:
    def __init__(self, hub: Hub, status: ClusterStatus, logger: Any) -> None:
        self._hub = hub
        self._logger = logger
        self._reused: dict[tuple[str, str, Permissions | None], tuple[float, HttpResponse]] = {}
        self._next_error_s: dict[str, float] = {}
        self._probes: dict[str, Handler] = {"/healthz": self._health, "/readyz": self._readiness}
        self._pages: dict[str, Handler] = _read_files()
        self._reports = {"/metrics": self._get_metrics, "/status": self._get_status}
        self._metrics = Metrics(hub)
        self._status = status

    def respond(self, request: HttpRequest) -> HttpResponse | Deferred:
        path = request.path
        try:
            if path in self._probes:
                return self._probes[path](request)
            if path not in self._pages and path not in self._reports:
                return NOT_FOUND
            node = self._hub.running_node()
            is_cut_off = node is not None and node.sessions.deadlines.is_cut_off
            user = admit(request, self._hub.access, self._hub.config, is_cut_off=is_cut_off)
            if isinstance(user, HttpResponse):
                return user
            return self._reports[path](request, user) if path in self._reports else self._pages[path](request)
        except Exception as error:  # A handler only reads the node's state, so the node can go on.
            return self._failed(path, error)

    def _failed(self, path: str, error: Exception) -> HttpResponse:
        if time.monotonic() >= self._next_error_s.get(path, 0.0):
            self._next_error_s[path] = time.monotonic() + ERROR_INTERVAL_S
            self._logger.error(log_events.HTTP_REQUEST_FAILED, path=path, reason=repr(error))
        return FAILED

    def _reuse(
        self, path: str, variant: str, names: Permissions | None, render: Callable[[], HttpResponse]
    ) -> HttpResponse:
        """Safety: A body is reused only for users who may see the same key names."""
        key = path, variant, names
        expires_s, response = self._reused.get(key, (0.0, None))
        if response is None or time.monotonic() >= expires_s:
            response = render()
            if len(self._reused) >= REUSED_MAX:
                self._reused.clear()
            self._reused[key] = (time.monotonic() + REUSE_S, response)
        return response

    def _get_metrics(self, request: HttpRequest, user: User) -> HttpResponse | Deferred:
        accept = request.headers.get(b"accept", b"").decode("latin-1")
        names = permissions_for_names(user, self._hub.config)
        render = partial(self._metrics.render, accept, names)
        return self._reuse(request.path, accept, names, lambda: HttpResponse(HTTPStatus.OK, *render()))

    def _get_status(self, request: HttpRequest, user: User) -> HttpResponse | Deferred:
        answered = self._status.refresh(login_for_users(user))
        return self._render_status(user) if answered is None else Deferred(answered, partial(self._render_status, user))

    def _render_status(self, user: User) -> HttpResponse:
        """Safety: A body is reused only for users who may see the same users."""
        try:
            names, login = permissions_for_names(user, self._hub.config), login_for_users(user)
            document = partial(self._status.document, names, login)
            return self._reuse("/status", str(login), names, lambda: json_response(HTTPStatus.OK, document()))
        except Exception as error:  # A deferred response is rendered outside `respond`.
            return self._failed("/status", error)

    def _health(self, request: HttpRequest) -> HttpResponse:
        return json_response(HTTPStatus.OK, {"alive": True})

    def _readiness(self, request: HttpRequest) -> HttpResponse:
        if reason := why_not_ready(self._hub):
            return json_response(HTTPStatus.SERVICE_UNAVAILABLE, {"ready": False, "reason": reason})
        return json_response(HTTPStatus.OK, {"ready": True})


def _read_files() -> dict[str, Handler]:
    """Read the live page once, because the event loop must not wait for a disk, and an upgrade may replace it."""
    handlers = {}
    for file in Path(__file__).with_name("static").iterdir():
        if file.suffix in CONTENT_TYPES:
            response = HttpResponse(HTTPStatus.OK, file.read_bytes(), f"{CONTENT_TYPES[file.suffix]}; charset=utf-8")
            handlers["/" + file.name.removesuffix("index.html")] = _constant(response)
    return handlers


def _constant(response: HttpResponse) -> Handler:
    return lambda request: response


def why_not_ready(hub: Hub) -> str:
    """Return "" if the node serves clients and votes. Anyone may read the reason, so it names no member or address."""
    node = hub.running_node()
    if node is None:
        return "repairing" if isinstance(hub.machine, RepairMode) else "loading"
    here = node.status.replication_info()
    if here.is_shutting_down:
        return "shutting down"
    if node.raft.divergence is not None:
        return "diverged"
    if here.is_syncing:
        return "catching up"
    if not (here.is_master or here.is_linked):
        return "no leader"
    return "" if node.raft.counts(node.raft.id, node.raft.may_vote) else "not a voter"
