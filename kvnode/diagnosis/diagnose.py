"""Lists all warnings. One that is added here appears in `kvnode status` and on the live page."""

from __future__ import annotations

from collections.abc import Sequence

from kvclient.diagnosis import common_warnings
from kvnode.diagnosis import Fields
from kvnode.diagnosis.archive import archive_warnings
from kvnode.diagnosis.jobs import job_warnings
from kvnode.diagnosis.members import member_warnings
from kvnode.diagnosis.memory import memory_warnings
from kvnode.diagnosis.security import security_warnings
from kvnode.diagnosis.settings import settings_warnings, upgrade_warnings
from kvnode.diagnosis.users import UsersByMember, user_warnings


def diagnose(members: Sequence[Fields], leader: str | None, users: UsersByMember, now_s: float) -> list[str]:
    """Each member has an `id`, an `address` and `alive`, and the fields of `INFO raft security` if it answered.

    An older release lacks some fields. A warning says what is wrong and what to do, with commands in backticks."""
    members = [member | {"id": str(member["id"])} for member in members]  # INFO turns the id 1 into a number.
    alive = [member for member in members if member["alive"]]
    return [
        *member_warnings(members),
        *security_warnings(members, now_s),
        *user_warnings(members, users),
        *settings_warnings(alive),
        *upgrade_warnings(alive),
        *common_warnings(alive, main_member(alive, leader)),
        *memory_warnings(alive, main_member(alive, leader)),
        *job_warnings(alive, main_member(alive, leader)),
        *archive_warnings(main_member(alive, leader)),
    ]


def main_member(alive: Sequence[Fields], leader: str | None) -> Fields:
    """Return the leader's fields, or else those of the member with the longest log."""
    return max(alive, key=lambda member: (str(member["id"]) == str(leader), int(member["last_seq"])), default={})
