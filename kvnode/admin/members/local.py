"""Finds the current members of a stopped local cluster in its data directories."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kvnode.config.members import Member, parse_member
from kvnode.log.errors import LogError
from kvnode.log.identity import NAME as IDENTITY
from kvnode.log.identity import Identity, decode_identity
from kvnode.log.record import BadRecord


@dataclass(frozen=True, slots=True)
class LocalMembers:
    """The current members of a local cluster.

    `here` has those of `members` that are to be started. `join` is "" if the members have never changed."""

    members: Sequence[Member]
    here: Sequence[Member]
    join: str = ""


def find_local_members(data: Path, given: Sequence[Member], *, is_default: bool = False) -> LocalMembers:
    """Find the current members in the directories under `data`.

    A member that was added is started if its directory is in `data` and is not in use.

    The `given` addresses override the logged ones, unless they are only the defaults."""
    joined = {id: identity for id, identity in read_identities(data).items() if identity.has_joined}
    listed = {member.id: member for member in given}
    own = next((joined[id] for id in listed if id in joined), None)
    if own is None:
        return LocalMembers(given, given)
    from kvnode.admin.directory_info import find_holder  # These imports would slow down every start.
    from kvnode.admin.verify import examine
    from kvnode.log.directory import LOCK

    ids = [id for id, each in joined.items() if each.cluster_identity in (own.cluster_identity, "")]
    logged = []
    for id in ids:
        with suppress(LogError, OSError):  # The node reports it.
            logged.append(examine(data / id)["membership"])
    newest = max(filter(None, logged), key=lambda each: each["members_seq"], default=None)
    if newest is None:
        return LocalMembers(given, given)
    addresses = newest["voters"] | newest["learner"]
    overrides = {} if is_default else listed
    members = [overrides.get(id) or parse_member(f"{id}={address}") for id, address in sorted(addresses.items())]
    stopped = [id for id in ids if find_holder(data / id / LOCK) is None]
    return LocalMembers(members, [each for each in members if each.id in (*listed, *stopped)], own.cluster_id)


def read_identities(data: Path) -> dict[str, Identity]:
    """Return the readable node metadata in the directories `data`/ID."""
    found = {}
    with suppress(OSError):
        for file in data.glob(f"*/{IDENTITY}"):
            with suppress(OSError, BadRecord, LogError):
                identity = decode_identity(file.read_bytes() if file.is_file() else b"")
                if identity.node_id == file.parent.name:
                    found[identity.node_id] = identity
    return found
