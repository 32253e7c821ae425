"""Reads and describes the MEMBERS entries that the tools find in files."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from kvnode.membership import VERB, Membership


def last_membership(entries: Iterable[Any]) -> Membership | None:
    """Return the membership of the last MEMBERS entry, if there is one.

    A valid checksum does not imply a well-formed entry, so malformed ones are skipped."""
    found = None
    for entry in entries:
        if isinstance(entry, list | tuple) and len(entry) > 1 and entry[0] == VERB and type(entry[1]) is int:
            with suppress(ValueError, TypeError):
                found = Membership.parse(entry)
    return found


def why_no_voter(membership: Membership, node_id: str) -> str:
    """Return what the node is instead of a voter, or "" if it is one or the voters are unknown."""
    if node_id in membership.voters or not membership.voters:
        return ""
    if node_id in membership.removed:
        return "a removed member"
    return "a learner" if node_id == membership.learner else "not yet a member"


def membership_object(membership: Membership) -> dict[str, Any]:
    """Return a logged membership in JSON form."""
    addresses, learner = membership.addresses, membership.learner
    return {
        "members_seq": membership.seq,
        "voters": {voter: addresses[voter] for voter in membership.voters},
        "learner": {learner: addresses[learner]} if learner else {},
        "removed": list(membership.removed),
        **({"leaving": membership.leaving} if membership.leaving else {}),
    }


def membership_text(membership: Membership) -> str:
    """Describe a logged membership in one line. The addresses come last, because a terminal may truncate it."""
    parts = {
        "voters": ",".join(membership.voters),
        "learner": membership.learner,
        "leaving": membership.leaving,
        "removed": ",".join(membership.removed),
        "addresses": ",".join(f"{member}={membership.addresses[member]}" for member in membership.ids),
    }
    return "; ".join(f"{name} {text}" for name, text in parts.items() if text)
