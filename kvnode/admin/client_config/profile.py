"""Asks a cluster for what its clients must know."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass
from math import ceil
from pathlib import Path
from shlex import quote
from typing import Any, Literal

from kvclient import KVError
from kvclient.advice import Cause
from kvclient.nodes import parse_node
from kvclient.requests import command
from kvnode.admin.cluster.connector import Connector, is_unsupported
from kvnode.admin.cluster.live_cluster import REQUEST_TIMEOUT_S, LiveCluster
from kvnode.admin.errors import Denied, Failure
from kvnode.config.settings import SETTINGS

APP_USER = "app"
TIMEOUTS = ("request_timeout_ms", "election_timeout_max_ms")
NO_WORKER_USER = (
    "the cluster has no worker_user; run `kvnode user add worker`, and then `kvnode config set worker_user worker`"
)

Process = Literal["worker", "producer", "other"]
"""What the application does with job queues."""


@dataclass(frozen=True, slots=True)
class Profile:
    """What an application needs to connect to a cluster.

    `user` is None without a login, and `ca_file` is None if the system's CAs are trusted."""

    nodes: list[tuple[str, int]]
    service_name: str
    timeout_s: int
    """Exceeds request_timeout_ms, so that a working node always answers first."""
    sentinel_timeout_s: int
    """A Sentinel's reply waits for an election. A client that gives up asks the next one."""
    user: str | None
    uses_tls: bool
    ca_file: str | None
    needs_certificate: bool


def read_profile(
    cluster: LiveCluster, user: str | None, warn: Callable[[str], None], process: Process = "other"
) -> Profile:
    """Ask the cluster for its profile. One member that answers is enough. Raises Failure."""
    roster, view = cluster.look()
    if view.best_informed is None:
        raise Failure("no current member answers; check `kvnode status`")
    connector, tls = cluster.connector, cluster.connector.tls
    address = view.best_informed.address

    # Unlike the roster, this reply has no wildcard hosts.
    announced = _ask(connector, address, "CLIENT", "MEMBERS")
    members = [*announced["members"].values()] if announced else [*roster.addresses.values()]
    if connector.routes.is_indirect:
        warn(f"check that the application can reach the addresses that the nodes announce: {', '.join(members)}")
    if tls and not tls.verify:
        warn("unlike this command, the application will verify the nodes' certificates")

    settings = _ask(connector, address, "CONFIG", "GET", "sentinel_service_name", "tls_client_certificates", *TIMEOUTS)
    if settings is None:
        settings = _assumed_settings(connector, address)
        warn("this user may not run CONFIG GET, so the default timeouts are assumed; an admin gets the cluster's own")
    request_s, election_s = (ceil(int(settings[name]) / 1000) for name in TIMEOUTS)
    worker_user = view.best_informed.info.worker_user
    if process == "worker" and not worker_user:
        raise Failure(NO_WORKER_USER)
    user = _choose_user(connector, address, worker_user if process == "worker" else user, warn)
    if process != "worker" and user == worker_user:
        warn(f"{user!r} is the worker_user, and a producer that logs in as it can stop the queues; pass --app-user")
    elif process == "producer" and worker_user:
        warn(f"this file is for producers; add --worker for the workers, which must log in as {worker_user!r}")
    return Profile(
        nodes=[(node.host, node.port) for node in map(parse_node, members)],
        service_name=settings["sentinel_service_name"],
        timeout_s=request_s + 1,
        sentinel_timeout_s=election_s,
        user=user,
        uses_tls=tls is not None,
        ca_file=str(Path(tls.ca_file).expanduser().absolute()) if tls and tls.ca_file else None,
        needs_certificate=settings["tls_client_certificates"] == "required",
    )


def _assumed_settings(connector: Connector, address: str) -> dict[str, Any]:
    masters = _ask(connector, address, "SENTINEL", "MASTERS")
    if masters is None:
        raise Denied(address, "this user may run neither CONFIG GET nor SENTINEL MASTERS; pass another --user")
    if not masters:
        raise Failure("without a leader, only an admin can read the Sentinel name; check `kvnode status`")
    return {name: SETTINGS[name].default for name in TIMEOUTS} | {
        "sentinel_service_name": masters[0]["name"],
        "tls_client_certificates": "required" if connector.has_certificate else "optional",
    }


def _choose_user(connector: Connector, address: str, user: str | None, warn: Callable[[str], None]) -> str | None:
    """Return the user that the application logs in as.

    An admin's own name is chosen only if the cluster has no other user."""
    if connector.is_anonymous and not user:
        return None
    users = _ask(connector, address, "ACL", "USERS")
    if not user:
        user = os.fsdecode(connector.credentials.username or "default") if users in (None, ["default"]) else APP_USER
    if users is not None and user not in users:
        warn(f"there is no user {user!r} yet; run `kvnode user add {quote(user)}`, or pass another --app-user")
    elif users is not None and _ask(connector, address, "ACL", "DRYRUN", user, "SET", "key", "") not in (None, "OK"):
        warn(f"the user {user!r} may not write every key; if it is limited to a prefix, set that in the library")
    return user


def _ask(connector: Connector, address: str, *words: str) -> Any:
    """Return the reply with strings for bytes, or None if the user or the node's release lacks the command."""
    try:
        return _as_text(connector.execute(address, command(*words), REQUEST_TIMEOUT_S, any_member=True))
    except Denied as error:
        if error.cause is not Cause.NOT_PERMITTED:
            raise
    except KVError as error:
        if not is_unsupported(error):
            raise Failure(f"{address}: {error.reason}; run the command again") from None
    return None


def _as_text(reply: Any) -> Any:
    if isinstance(reply, dict):
        return {_as_text(name): _as_text(value) for name, value in reply.items()}
    if isinstance(reply, list):
        return list(map(_as_text, reply))
    return reply.decode(errors="replace") if isinstance(reply, bytes) else reply
