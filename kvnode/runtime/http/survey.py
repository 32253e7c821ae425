"""Asks the members what `kvnode status` asks them, for the resources and the warnings in /status.

Nothing is asked without a request. All viewers share the replies to INFO, so more open pages cause no more of them.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import cached_property, partial
from typing import Any, Final

import hiredis

from kvnode.access.users import User
from kvnode.config.members import Member
from kvnode.diagnosis import Answer, ClusterView, NodeInfo, Problem, parse_info
from kvnode.diagnosis.diagnose import diagnose
from kvnode.diagnosis.users import LocalUsers, UsersByMember, local_users
from kvnode.node import events as ev
from kvnode.runtime.connections import Hub
from kvnode.store.command_table import resolve

Login = tuple[bytes, str]
"""A user's name and password hash, which the asked member checks."""
Question = tuple[bytes, Login]

NO_LOGIN: Final[Login] = (b"", "")
INFO: Final = b"INFO raft security clients persistence"
USERS: Final = (b"ACL LIST", b"ACL ORIGINS")
INTERVALS_MS: Final = {INFO: 1000.0, **dict.fromkeys(USERS, 5000.0)}
LATE_MS: Final = 2000.0
"""A reply is no longer used once the next one is this much overdue."""
USERS_MAX: Final = 200
"""With more users, only `kvnode status` compares them, because that would take too long on the event loop."""
RESOURCES: Final = (
    *("dataset_bytes", "cache_bytes", "maxmemory_bytes", "memory_bytes"),
    *("disk_free_bytes", "disk_size_bytes", "disk_full", "log_bytes", "checkpoint_bytes"),
    *("connected_clients", "maxclients", "blocked_clients"),
)


class Reply:
    """A member's reply to one question of the survey.

    Safety: A reply arrives during a turn but is decoded for a request, so a bad one cannot stop the node."""

    def __init__(self, encoded: bytes, expires_ms: float) -> None:
        self._encoded = encoded
        self.expires_ms = expires_ms

    @cached_property
    def value(self) -> Any:
        """INFO becomes its fields, and an error becomes its text."""
        reader = hiredis.Reader()
        reader.feed(self._encoded)
        reply = reader.gets()
        if isinstance(reply, bytes):
            return parse_info(reply)
        return reply if isinstance(reply, list | dict) else str(reply)


def login_for_users(viewer: User) -> Login:
    """Safety: Permission for INFO alone does not reveal the names of users."""
    may_list = all(viewer.permissions.check(resolve(each.split()), each.split()) is None for each in USERS)
    return (viewer.name, next(iter(viewer.hashes), "")) if may_list else NO_LOGIN


class Survey:
    """Asks the members about their state, and keeps their answers.

    `pending` has the unanswered questions of the last `refresh`, each with its member."""

    def __init__(self, hub: Hub, now_ms: Callable[[], float], on_answer: Callable[[], None]) -> None:
        self.pending: set[tuple[str, Question]] = set()
        self._hub = hub
        self._now_ms = now_ms
        self._on_answer = on_answer
        self._due_ms: dict[Question, float] = {}
        self._answers: dict[tuple[str, Question], Reply] = {}

    def refresh(self, members: Sequence[Member], login: Login) -> None:
        """Ask the questions that are due. INFO is asked without a login, so its reply names no keys."""
        access, now_ms = self._hub.access, self._now_ms()
        self.pending.clear()
        self._answers = {key: answer for key, answer in self._answers.items() if now_ms < answer.expires_ms}
        self._due_ms = {question: due_ms for question, due_ms in self._due_ms.items() if now_ms < due_ms}
        self._ask(members, INFO, NO_LOGIN)
        if login != NO_LOGIN and len(access.users.by_name) + len(access.cluster_users or ()) <= USERS_MAX:
            for command in USERS:
                self._ask(members, command, login)

    def _ask(self, members: Sequence[Member], command: bytes, login: Login) -> None:
        if (question := (command, login)) not in self._due_ms:
            self._due_ms[question] = self._now_ms() + INTERVALS_MS[command]
            for id in (member.id for member in members if self._is_reachable(member.id)):
                self.pending.add((id, question))
                on_reply: Callable[[bytes], None] = partial(self._on_reply, id, question)
                self._hub.post(ev.RELAY_WANTED, id, command.split(), on_reply, login)

    def _is_reachable(self, member: str) -> bool:
        node = self._hub.running_node()
        return node is not None and node.status.health.is_reachable(member)

    def _on_reply(self, member: str, question: Question, encoded: bytes) -> None:
        self._answers[member, question] = Reply(encoded, self._now_ms() + INTERVALS_MS[question[0]] + LATE_MS)
        self.pending.discard((member, question))
        self._on_answer()

    def _reply(self, member: str, question: Question) -> Any:
        answer = self._answers.get((member, question))
        return answer.value if answer and self._now_ms() < answer.expires_ms and self._is_reachable(member) else None

    def _info(self, member: str) -> dict[str, str | int]:
        reply = self._reply(member, (INFO, NO_LOGIN))
        return reply if isinstance(reply, dict) else {}

    def resources(self, member: str) -> dict[str, object]:
        info = self._info(member)
        return {name: info.get(name) for name in RESOURCES}

    def warnings(self, members: Sequence[Member], queues: list[str], login: Login) -> list[str]:
        """`queues` are the unprotected queues that the viewer may read."""
        answers = []
        for member in members:
            node = NodeInfo.of(self._info(member.id) | {"unprotected_queues": " ".join(queues)})
            answers.append(Answer(member.client_address, node, Problem("" if node.node else "no reply"), member.id))
        view = ClusterView(answers)
        return diagnose(view, self._users([each.id for each in view.up], login), time.time())

    def _users(self, members: Sequence[str], login: Login) -> UsersByMember:
        users: dict[str, LocalUsers | str] = {}
        for member in members:
            replies = [self._reply(member, (command, login)) for command in USERS]
            if errors := [reply for reply in replies if isinstance(reply, str)]:
                users[member] = errors[0].removesuffix(".")
            elif None not in replies:
                users[member] = local_users(*replies)
        return users
