"""Changes and compares the settings of a running cluster."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from kvclient import KVError
from kvclient.errors import code_of
from kvclient.requests import command
from kvnode import versions
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.live_cluster import INFO_TIMEOUT_S, PATIENCE_S, REQUEST_TIMEOUT_S, LiveCluster, State
from kvnode.config.settings import SETTINGS

APPLY_TIMEOUT_S = 2.0
"""How long a change waits for followers that lag."""


@dataclass(frozen=True, slots=True)
class Setting:
    """A setting on one member. `conflict` says why the member ignores the cluster's value or an override."""

    value: int | str
    source: str
    conflict: str


@dataclass(frozen=True, slots=True)
class Listing:
    """`settings` is keyed by name and then by member id. `missing` says why each other member is not listed."""

    settings: Mapping[str, Mapping[str, Setting]]
    missing: Mapping[str, str]
    has_leader: bool


def version_of(state: State) -> int:
    return max(int(fields.get("cluster_version", 0)) for fields in state.infos.values())


def change(cluster: LiveCluster, action: str, words: Sequence[str]) -> None:
    """Repeat CONFIG CLUSTERSET or CLUSTERUNSET until it is committed, and give the members time to apply it."""
    request = command("CONFIG", action, *map(os.fsencode, words))
    for _ in cluster.polls(PATIENCE_S):
        state = cluster.state()
        if (version := version_of(state)) < versions.CLUSTER_CONFIG:
            raise Failure(
                f"cluster settings need cluster version {versions.CLUSTER_CONFIG}, but it is {version}; upgrade all "
                "members and run `kvnode upgrade finish`. Until then, use each node's config file or CONFIG SET"
            )
        address = state.addresses[str(state.leader["node"])]
        try:
            cluster.connector.execute(address, request, REQUEST_TIMEOUT_S, any_member=True)
        except KVError as error:
            if code_of(error.text) == "ERR":
                raise Refusal(error.text.removeprefix("ERR ")) from None
            reason = error.reason
        else:
            wait_until_applied(cluster)
            return
    raise Failure(f"the change is not confirmed ({reason}); check `kvnode status`, and run the command again")


def wait_until_applied(cluster: LiveCluster) -> None:
    """Wait briefly until the members that answer have applied what is committed now."""
    seq = 0
    with suppress(Failure):
        for _ in cluster.polls(APPLY_TIMEOUT_S):
            infos = [fields for fields in cluster.look()[1].values() if "applied_seq" in fields]
            seq = seq or max((int(fields["commit_seq"]) for fields in infos), default=0)
            if all(int(fields["applied_seq"]) >= seq for fields in infos):
                return


def read(cluster: LiveCluster) -> Listing:
    """Ask each member for the values in effect. This needs no leader."""
    view, answers = cluster.look()
    settings: dict[str, dict[str, Setting]] = {}
    missing = {member.id: "it does not answer" for member in view.members if member.client_address not in answers}
    for address, fields in answers.items():
        id = str(fields["node"])
        try:
            rows = cluster.connector.execute(address, command("CONFIG", "ORIGINS"), INFO_TIMEOUT_S)
        except KVError as error:
            missing[id] = "it runs a release before 0.5.0" if error.text.startswith("ERR unknown") else error.reason
            continue
        for row in rows:
            name, value, source, conflict = (word.decode(errors="replace") for word in row[:4])
            is_number = name in SETTINGS and isinstance(SETTINGS[name].default, int)
            settings.setdefault(name, {})[id] = Setting(int(value) if is_number else value, source, conflict)
    return Listing(settings, missing, any(fields.get("leader") for fields in answers.values()))
