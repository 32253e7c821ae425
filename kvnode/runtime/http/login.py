"""Decides whether an HTTP request may see the node's state. It needs what INFO needs on the client port.

Safety: Nothing is remembered between requests, so reloaded users apply at once, also on open connections.
"""

from __future__ import annotations

import base64
import time
from dataclasses import replace
from http import HTTPStatus
from ipaddress import ip_address
from typing import Final

from kvnode.access.denials import AUTH, Denial
from kvnode.access.permissions import Permissions
from kvnode.access.state import TOO_MANY_GUESSES, Access, Throttled
from kvnode.access.users import DEFAULT, User, hash_password
from kvnode.config.config import Config
from kvnode.runtime.http.messages import HttpRequest, HttpResponse, error_response
from kvnode.store.command_table import resolve

_CHALLENGE: Final = ("WWW-Authenticate", 'Basic realm="kvnode", charset="UTF-8"')
NO_LOGIN: Final = error_response(
    HTTPStatus.UNAUTHORIZED, "log in with HTTP Basic authentication as a user who may run INFO", _CHALLENGE
)
MALFORMED: Final = error_response(
    HTTPStatus.UNAUTHORIZED, "the credentials are not USER:PASSWORD in base64", _CHALLENGE
)
WRONG_PASSWORD: Final = error_response(
    HTTPStatus.UNAUTHORIZED, "invalid username-password pair or user is disabled", _CHALLENGE
)
THROTTLED: Final = error_response(HTTPStatus.TOO_MANY_REQUESTS, TOO_MANY_GUESSES, ("Retry-After", "1"))
USERS_UNKNOWN: Final = error_response(
    HTTPStatus.SERVICE_UNAVAILABLE,
    "this node admits only the users in its ACL file until it has caught up with a leader",
    ("Retry-After", "1"),
)
NO_PERMISSION: Final = error_response(HTTPStatus.FORBIDDEN, "this user has no permission to run INFO; it needs +info")
FOREIGN_HOST: Final = error_response(
    HTTPStatus.FORBIDDEN,
    "without a password, this loopback port answers only to localhost or an IP address as the Host",
)


def admit(request: HttpRequest, access: Access, config: Config, *, is_cut_off: bool) -> User | HttpResponse:
    """Return the user of an allowed request, or the response that refuses it."""
    scheme, _, encoded = request.headers.get(b"authorization", b"").partition(b" ")
    if scheme.lower() == b"basic":
        user = _log_in(request, access, encoded.strip())
        if isinstance(user, HttpResponse):
            return user
        if is_cut_off and user.fingerprint:  # Safety: A node without a leader hears of no revocation.
            return USERS_UNKNOWN
        if (denial := _check_info(user)) is not None:
            _record(request, access, denial, user.name)
            return NO_PERMISSION
    else:  # A browser always tries without credentials first, so this is not a failed login.
        anonymous = access.users.anonymous
        if anonymous is None or _check_info(anonymous) is not None:
            return NO_LOGIN
        user = anonymous
    return FOREIGN_HOST if not user.needs_password and _may_be_rebound(request, config) else user


def permissions_for_names(user: User, config: Config) -> Permissions | None:
    """Return the permissions that decide which key names an admitted user sees, or None if it sees none.

    Safety: A user without a password has not logged in, even if the request has credentials, because any would do."""
    return user.permissions if user.needs_password or config.http_key_names else None


def _log_in(request: HttpRequest, access: Access, encoded: bytes) -> User | HttpResponse:
    try:
        name, password = base64.b64decode(encoded, validate=True).split(b":", 1)
    except ValueError:
        return MALFORMED
    name = name or DEFAULT
    if access.cluster_users is None and access.get(name) is None:
        return USERS_UNKNOWN
    try:
        user = access.authenticate(request.client, name, hash_password(password), time.monotonic() * 1000)
    except Throttled:
        return THROTTLED
    if user is not None:  # Safety: Other members are asked only with the password that the viewer knows.
        return replace(user, hashes=(hash_password(password),)) if user.needs_password else user
    _record(request, access, Denial(AUTH, b"AUTH"), access.name_to_log(name, password))
    return WRONG_PASSWORD


def _check_info(user: User) -> Denial | None:
    command = [b"INFO"]
    return user.permissions.check(resolve(command), command)


def _record(request: HttpRequest, access: Access, denial: Denial, name: bytes) -> None:
    """Add an entry to ACL LOG. Clients parse its description as a line of CLIENT LIST, and expect the numbers."""
    description = (
        f"id=0 addr={request.client} laddr={request.local} name=http age=0 idle=0 flags=N db=0 sub=0 psub=0 ssub=0 "
        "multi=-1 qbuf=0 qbuf-free=0 argv-mem=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd=NULL"
    )
    access.denials.add(denial, "toplevel", name, time.monotonic() * 1000, lambda: description)


def _may_be_rebound(request: HttpRequest, config: Config) -> bool:
    """Whether a request on loopback names a foreign host.

    Safety: A web site can make its own name resolve to 127.0.0.1 (DNS rebinding). A browser on this machine would then
    let that site read the responses."""
    local = _host_of(request.local).removeprefix("::ffff:")
    host = _host_of(request.headers.get(b"host", b"localhost").decode("latin-1"))
    if not _is_ip_address(local) or not ip_address(local).is_loopback or _is_ip_address(host):
        return False
    return host not in ("localhost", _host_of(config.http), config.me.host.lower()) and not host.endswith(".localhost")


def _host_of(address: str) -> str:
    host = address[1:].partition("]")[0] if address.startswith("[") else address.partition(":")[0]
    return host.lower().removesuffix(".")


def _is_ip_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
