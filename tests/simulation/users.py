"""Cluster users who are created, granted rights and revoked while clients use them.

S33: No command succeeds on a right that was revoked before it began, and none is denied a right that it had throughout.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from kvnode import versions
from tests.simulation.checks import Checks
from tests.simulation.job_clients import SynchronousClient
from tests.simulation.world import Violation

CREATED, GRANTED, REVOKING, REVOKED = range(4)
GRANTS = ("~users:* &users +@all", "~* &* +@all")
REVOCATIONS = ("SETUSER {} -@all", "SETUSER {} resetpass", "DELUSER {}")
REQUESTS = ("SADD users:set x", "SCARD users:set", "BLPOP users:none 0.01", "CONFIG GET timeout", "PUBSUB NUMSUB users")


@dataclass
class User:
    """A cluster user, and the stage that it has reached.

    Each stage begins with an acknowledgment, except REVOKING, which begins when the revocation is sent."""

    name: str
    stage: int = CREATED


class Users:
    def __init__(self, checks: Checks) -> None:
        admin = Admin(checks)
        self._clients = [admin, *(UserClient(number, checks, admin) for number in range(checks.world.options.users))]

    def start(self) -> None:
        for client in self._clients:
            client.rest()


class Admin(SynchronousClient):
    """A client that creates users, grants them rights and revokes them.

    It gives a user up after a change with an unknown outcome, which could still take effect at any time."""

    version = versions.CLUSTER_USERS

    def __init__(self, checks: Checks) -> None:
        super().__init__("user admin", checks, checks.world.options.safety_ms / 40)
        self.user: User | None = None

    def _act(self) -> None:
        user = self.user
        if user is None or user.stage >= REVOKING:
            user = User(f"user{self.world.tick()}")
            change, stage = f"SETUSER {user.name} on >secret", CREATED
        elif user.stage == CREATED:
            change, stage = f"SETUSER {user.name} {self.random.choice(GRANTS)}", GRANTED
        else:
            user.stage = REVOKING
            change, stage = self.random.choice(REVOCATIONS).format(user.name), REVOKED
        self._ask(f"ACL {change}", partial(self._on_changed, user, stage))

    def _on_changed(self, user: User, stage: int, reply: object) -> None:
        self.user, user.stage = user, stage
        self.rest()

    def _fail(self, how: str) -> None:
        self.user = None
        super()._fail(how)


class UserClient(SynchronousClient):
    denials = ("NOPERM", "WRONGPASS", "ERR too many wrong passwords")

    def __init__(self, number: int, checks: Checks, admin: Admin) -> None:
        super().__init__(f"user client {number}", checks, checks.world.options.safety_ms / 150)
        self._admin = admin
        self._user = User("")

    def _act(self) -> None:
        if self._connections and (self._user is self._admin.user or self.random.random() < 0.5):
            request = self.random.choice(REQUESTS)
        elif self._admin.user is None or self._connections:
            self._leave()
            self.rest()
            return
        else:
            self._user = self._admin.user
            request = f"AUTH {self._user.name} secret"
        self._ask(request, partial(self._check, request, self._user.stage))

    def _check(self, request: str, stage_before: int, reply: object) -> None:
        is_login, is_denied = request.startswith("AUTH"), isinstance(reply, Exception)
        if is_denied:
            had_right = stage_before >= (CREATED if is_login else GRANTED) and self._user.stage < REVOKING
            is_wrong = had_right and not str(reply).startswith("ERR")
        else:
            is_wrong = stage_before == REVOKED and not is_login  # A user without rights may still log in.
        if is_wrong and self.world.rolled_back_at is None:
            raise Violation(f"S33 {self._user} gets {reply!r} for {request} [{self._host!r}]")
        self.world.count(f"commands of cluster users {'denied' if is_denied else 'allowed'}")
        if is_login and is_denied:
            self._leave()
        self.rest()
