"""Collects what `kvnode status` reports: the state of each member, and the warnings."""

from __future__ import annotations

from dataclasses import dataclass, replace

from kvclient import KVError
from kvclient.advice import Cause
from kvclient.cluster.view import Answer, ClusterView
from kvclient.requests import command
from kvnode.admin.cluster.connector import Connector, explain
from kvnode.admin.cluster.overview import Overview
from kvnode.admin.errors import Denied
from kvnode.diagnosis.diagnose import diagnose
from kvnode.diagnosis.members import member_warnings
from kvnode.diagnosis.security import security_warnings
from kvnode.diagnosis.users import LocalUsers, UsersByMember, local_users, user_warnings


@dataclass(frozen=True, slots=True)
class StatusReport:
    """The result of `kvnode status`. `warnings` includes the two other lists, and `restore_step`."""

    overview: Overview
    warnings: list[str]
    security_warnings: list[str]
    member_warnings: list[str]
    restore_step: str = ""

    def is_healthy(self, *, needs_writes: bool) -> bool:
        overview = self.overview
        return bool(overview.leader) and not overview.view.strangers and not (needs_writes and overview.why_no_writes)

    def is_flawless(self) -> bool:
        """Whether every member is up and in order, writes are accepted, and nothing causes a warning."""
        overview = self.overview
        return overview.is_ready and self.is_healthy(needs_writes=True) and not (self.warnings or overview.omitted)


def report_status(connector: Connector, overview: Overview, timeout: float) -> StatusReport:
    view = replace(overview.view, answers=[_without_own_connection(connector, each) for each in overview.view.answers])
    users, now_s = _ask_users(connector, view, timeout), connector.system.wall_ms() / 1000
    security = security_warnings(view, now_s) + user_warnings(view.nodes, users)
    return StatusReport(replace(overview, view=view), diagnose(view, users, now_s), security, member_warnings(view))


def _without_own_connection(connector: Connector, answer: Answer) -> Answer:
    """Leave the connection that asked for INFO out of the node's counts."""
    node = answer.info
    if node.via:
        return answer
    if node.plain_clients and not connector.uses_tls:
        node = node.with_fields(plain_clients=node.plain_clients - 1)
    if node.anonymous_clients and connector.is_anonymous:
        node = node.with_fields(anonymous_clients=node.anonymous_clients - 1)
    return replace(answer, info=node)


def _ask_users(connector: Connector, view: ClusterView, timeout: float) -> UsersByMember:
    members = [member for member in view.up if member.info.acl_users]
    if len(members) < 2 and not any(member.info.acl_shadowed_users for member in members):
        return {}
    # A member that lags may get its first cluster user between INFO and ACL LIST.
    has_cluster_users = any(member.info.acl_cluster_users for member in members)

    def ask(member: Answer) -> LocalUsers | str:
        needs_origins = has_cluster_users and member.info.acl_cluster_users is not None
        try:
            lines = connector.execute(member.address, command("ACL", "LIST"), timeout)
            origins = connector.execute(member.address, command("ACL", "ORIGINS"), timeout) if needs_origins else {}
        except Denied as error:
            needed = "ACL LIST and ACL ORIGINS (+acl|list +acl|origins)" if needs_origins else "ACL LIST (+acl|list)"
            return f"this user may not run {needed}" if error.cause is Cause.NOT_PERMITTED else error.reason
        except KVError as error:
            return explain(error)
        return local_users(lines, origins)

    return dict(zip((member.id for member in members), connector.system.in_parallel(ask, members), strict=True))
