"""Changes and compares the settings of a running cluster."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from kvclient import KVError
from kvclient.requests import command
from kvnode import versions
from kvnode.admin.cluster.connector import is_unsupported
from kvnode.admin.cluster.live_cluster import INFO_TIMEOUT_S, REQUEST_TIMEOUT_S, LiveCluster
from kvnode.admin.errors import Failure
from kvnode.config.settings import SETTINGS
from kvnode.diagnosis.memory import machine_warnings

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
    """The settings of all members, by name and then by member id. `missing` says why each other member is absent."""

    settings: Mapping[str, Mapping[str, Setting]]
    missing: Mapping[str, str]
    has_leader: bool


def change(cluster: LiveCluster, action: str, words: Sequence[str]) -> None:
    """Repeat CONFIG CLUSTERSET or CLUSTERUNSET until it is committed, and give the members time to apply it."""
    request = command("CONFIG", action, *map(os.fsencode, words))

    def send() -> None:
        state = cluster.state()
        if (version := state.view.cluster_version) < versions.CLUSTER_CONFIG:
            raise Failure(
                f"cluster settings need cluster version {versions.CLUSTER_CONFIG}, but it is {version}; upgrade all "
                "members and run `kvnode upgrade finish`. Until then, use each node's config file or CONFIG SET"
            )
        cluster.connector.execute(state.leader_address, request, REQUEST_TIMEOUT_S, any_member=True)

    cluster.retrier.commit(send)
    wait_until_applied(cluster)


def wait_until_applied(cluster: LiveCluster) -> None:
    """Wait briefly until the members that answer have applied what is committed now."""
    seq = 0
    with suppress(Failure):
        for _ in cluster.retrier.polls(APPLY_TIMEOUT_S):
            infos = cluster.look()[1].nodes
            seq = seq or max((info.commit_seq for info in infos), default=0)
            if all(info.applied_seq >= seq for info in infos):
                return


def read(cluster: LiveCluster) -> Listing:
    """Ask each member for the values in effect. This needs no leader."""
    roster, view = cluster.look()
    settings: dict[str, dict[str, Setting]] = {}
    missing = {id: "it does not answer" for id in roster.addresses if not view.answer_of(id)}
    for answer in view.up:
        id = answer.id
        try:
            rows = cluster.connector.execute(answer.address, command("CONFIG", "ORIGINS"), INFO_TIMEOUT_S)
        except KVError as error:
            missing[id] = "it runs a release before 0.5.0" if is_unsupported(error) else error.reason
            continue
        for row in rows:
            name, value, source, conflict = (word.decode(errors="replace") for word in row[:4])
            settings.setdefault(name, {})[id] = Setting(_typed(name, value), source, conflict)
    return Listing(settings, missing, has_leader=bool(view.named_leader))


def values_of(cluster: LiveCluster, name: str) -> tuple[dict[str, int | str], str]:
    """Return the value of any setting at each member that answers and knows it, and the leader's id or ""."""
    view = cluster.look()[1]
    spellings = name, name.replace("_", "-")  # Redis's spelling of the policy gives that of one database.
    values: dict[str, int | str] = {}
    for answer in view.up:
        try:
            reply = cluster.connector.execute(answer.address, command("CONFIG", "GET", *spellings), REQUEST_TIMEOUT_S)
        except KVError as error:
            raise Failure(f"{answer.id} did not report {name}: {error.reason}") from None
        for word in spellings:
            if (value := reply.get(os.fsencode(word))) is not None:
                values.setdefault(answer.id, _typed(name, value.decode(errors="replace")))
    return values, view.named_leader


def _typed(name: str, value: str) -> int | str:
    return int(value) if name in SETTINGS and isinstance(SETTINGS[name].default, int) else value


def maxmemory_warnings(cluster: LiveCluster) -> list[str]:
    """Say whether a new limit is too high for a machine, or too low for the data."""
    state = cluster.state()
    warnings = machine_warnings(state.view.nodes, state.leader)
    if why := state.leader.why_no_writes:
        warnings.append(f"the cluster accepts no writes now: {why}")
    return warnings
