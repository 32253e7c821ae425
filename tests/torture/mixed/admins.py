"""Clients of a mixed run that change users and settings at one member, and check the effect at another."""

from __future__ import annotations

from collections import Counter
from itertools import count
from random import Random

import hiredis

from tests.torture.checks import require
from tests.torture.mixed.connection import Connection

REVOCATIONS = (("SETUSER", "-@all"), ("SETUSER", "resetkeys"), ("SETUSER", "resetpass"), ("DELUSER",))
REQUESTS = (("SADD", "users:set", "x"), ("SCARD", "users:set"))
SETTING = "tcp_keepalive"


class Admins:
    """Each change has a new name or value, because one without a reply can still take effect later."""

    def __init__(self, counts: Counter[str]) -> None:
        self._counts = counts
        self._numbers = count(200)
        self._unanswered: set[int] = set()

    def grant_and_revoke(self, admin: Connection, client: Connection, random: Random) -> None:
        name, request = f"user{next(self._numbers)}", random.choice(REQUESTS)
        admin.ask("ACL", "SETUSER", name, "on", ">secret", "~users:*", "+@all")
        client.ask("AUTH", name, "secret")
        client.ask(*request)
        action, *rules = random.choice(REVOCATIONS)
        admin.ask("ACL", action, name, *rules)
        try:
            reply = client.ask(*request)
        except hiredis.ReplyError as error:
            reply = error
        require(str(reply).startswith("NOPERM"), f"{request} at {client.node} got {reply!r} after {action} {rules}")
        self._counts["revocations"] += 1

    def change_setting(self, admin: Connection, client: Connection, random: Random) -> None:
        self._unanswered.add(value := next(self._numbers))
        admin.ask("CONFIG", "CLUSTERSET", SETTING, value)
        self._unanswered.remove(value)
        client.ask("EXISTS", "any")  # A linearizable read makes the node apply the change.
        found = int(client.ask("CONFIG", "GET", SETTING)[1])
        require(found == value or found in self._unanswered, f"{client.node} has the setting {found}, not {value}")
        self._counts["settings"] += 1
