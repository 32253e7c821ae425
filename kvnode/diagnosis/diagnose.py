"""Lists all warnings. One that is added here appears in `kvnode status` and on the live page."""

from __future__ import annotations

from kvclient.cluster.view import ClusterView
from kvclient.diagnosis import common_warnings
from kvnode.diagnosis.archive import archive_warnings
from kvnode.diagnosis.jobs import job_warnings
from kvnode.diagnosis.log import log_warnings
from kvnode.diagnosis.members import member_warnings
from kvnode.diagnosis.memory import cache_warnings, machine_warnings, memory_warnings
from kvnode.diagnosis.old_members import old_member_warnings
from kvnode.diagnosis.security import security_warnings
from kvnode.diagnosis.settings import settings_warnings, upgrade_warnings
from kvnode.diagnosis.users import UsersByMember, user_warnings


def diagnose(view: ClusterView, users: UsersByMember, now_s: float) -> list[str]:
    """The view needs `INFO raft security`. A warning says what is wrong and what to do, with commands in backticks."""
    return [
        *old_member_warnings(view.nodes),
        *log_warnings(view.nodes),
        *member_warnings(view),
        *security_warnings(view, now_s),
        *user_warnings(view.nodes, users),
        *settings_warnings(view),
        *upgrade_warnings(view),
        *common_warnings(view),
        *memory_warnings(view.nodes, view.main),
        *cache_warnings(view.nodes, view.main),
        *machine_warnings(view.nodes, view.main),
        *job_warnings(view.nodes, view.main),
        *archive_warnings(view.main),
    ]
