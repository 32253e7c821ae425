"""Collects what the security warnings of `kvnode status` need besides INFO."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from kvclient import KVError
from kvclient.errors import code_of
from kvclient.requests import command
from kvnode.admin.connector import Connector, explain
from kvnode.admin.errors import Denied
from kvnode.diagnosis import Fields
from kvnode.diagnosis.users import LocalUsers, UsersByMember, local_users


def without_own_connection(connector: Connector, fields: Fields) -> dict[str, Any]:
    """Return the INFO fields with the connection that asked for them left out of the counts."""
    own = {"plain_clients": not connector.uses_tls, "anonymous_clients": connector.is_anonymous}
    return {name: max(0, value - 1) if own.get(name) else value for name, value in fields.items()}


def ask_users(connector: Connector, statuses: Sequence[Fields], timeout: float) -> UsersByMember:
    members = [member for member in statuses if member["alive"] and "acl_users" in member]
    if len(members) < 2 and not any(member.get("acl_shadowed_users") for member in members):
        return {}
    # A member that lags may get its first cluster user between INFO and ACL LIST.
    has_cluster_users = any(member.get("acl_cluster_users") for member in members)

    def ask(member: Fields) -> LocalUsers | str:
        needs_origins = has_cluster_users and "acl_cluster_users" in member
        try:
            lines = connector.execute(member["address"], command("ACL", "LIST"), timeout)
            origins = connector.execute(member["address"], command("ACL", "ORIGINS"), timeout) if needs_origins else {}
        except Denied as error:
            needed = "ACL LIST and ACL ORIGINS (+acl|list +acl|origins)" if needs_origins else "ACL LIST (+acl|list)"
            return f"this user may not run {needed}" if code_of(error.reason) == "NOPERM" else error.reason
        except KVError as error:
            return explain(error)
        return local_users(lines, origins)

    with ThreadPoolExecutor(len(members)) as pool:
        return dict(zip((str(member["id"]) for member in members), pool.map(ask, members), strict=True))
