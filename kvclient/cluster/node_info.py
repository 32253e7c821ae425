"""Gives types to a node's INFO. The tools read these attributes, and never look a field up by its name."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any

Names = tuple[str, ...]
"""The items of a comma-separated field."""


@dataclass(frozen=True, slots=True)
class Roster:
    """A cluster's members, as one node lists them. The default is that of a node that lists none."""

    member_list: str = ""
    """The voters and the learner, in the syntax of the setting `cluster`."""
    voters: Names = ()
    """This is empty while the node is still joining. `member_list` then has all nodes that it knows."""
    learner: str = ""
    removed: Names = ()
    seq: int = 0
    """The entry that last changed the members, or 0 if they have never changed."""
    is_committed: bool = False
    cluster_id: str = ""
    cluster_identity: str = ""

    @property
    def addresses(self) -> dict[str, str]:
        """The *listed address* of each member, by id: its client address, which need not work from this machine."""
        members = (member.partition("=") for member in _names(self.member_list))
        return {id: address.partition("/")[0] for id, _, address in members}

    @property
    def gone(self) -> Names:
        """The removed members, unless the last change may still be rolled back."""
        return self.removed if self.is_committed else ()


@dataclass(frozen=True, slots=True)
class Contact:
    """What a node knows of another member. Only the leader knows `lag`, the number of unacknowledged entries."""

    is_alive: bool
    lag: int


@dataclass(frozen=True, eq=False, repr=False)
class NodeInfo:
    """One node's reply to INFO. Each attribute is the field of that name.

    A field is missing if its section was not requested, or the node is loading or runs an older release. The attribute
    then has its default, which is None if the difference matters."""

    fields: Mapping[str, str | int]
    """The whole reply, for JSON output."""
    via: str = ""
    """The member that relayed the reply, if any. The tools add this field."""

    # The process
    node: str = ""
    process_id: int = 0
    peer_port: int = 0
    redis_mode: str = ""
    kvnode_version: str = ""
    clock_skew_ms: int | None = None

    # Its role and health
    role: str = ""
    """Raft's role, or Redis's if the section `replication` was requested."""
    leader: str = ""
    leader_running: str = ""
    term: int = 0
    may_vote: bool = False
    newly_restored: bool = False
    serving: bool = False
    state: str | None = None
    strays: str = ""
    why_no_leader: str = ""
    why_no_writes: str = ""

    # The log
    oldest_seq: int = 1
    last_seq: int = 0
    durable_seq: int = 0
    commit_seq: int = 0
    applied_seq: int = 0
    log_checksum: str = ""
    log_bytes: int | None = None
    unrepaired_seq: int = 0
    discarded_commit_seq: int = 0
    earliest_restorable_seq: int = 0
    earliest_restorable_ms: int = 0
    archive_seq: int | None = None
    archive_lag_ms: int = 0
    archive_lag_warn_ms: int = 0
    archive_state: str = ""
    archive_report_age_ms: int = 0

    # Checkpoints
    checkpoint_seq: int | None = None
    intact_checkpoint_seq: int = 0
    checkpoint_bytes: int = 0
    checkpoint_digest: str = ""
    checkpoint_in_progress: bool = False
    checkpoint_fetched_bytes: int = 0
    checkpoint_fetch_total_bytes: int = 0
    rdb_last_bgsave_status: str = ""

    # The cluster
    cluster_id: str = ""
    cluster_identity: str = ""
    origin: str = ""
    cluster_version: int = 0
    cluster_version_max: int = 0
    cluster_version_supported: int = 0
    members: str = ""
    members_seq: int = 0
    voters: Names | None = None
    learner: str = ""
    leaving: str = ""
    removed_members: Names = ()
    moved_members: Names = ()
    old_members: Names = ()
    incompatible_members: str = ""
    join: str | None = None
    join_need: str = ""
    why_not_promoted: str = ""
    admission_waits_for: Names = ()

    # Data and space
    keys: int = 0
    dataset_bytes: int = 0
    cache_bytes: int = 0
    cache_queues: int = 0
    maxmemory_bytes: int = 0
    machine_memory_bytes: int = 0
    memory_bytes: int = 0
    disk_bytes_needed: int = 0

    # Settings and queues
    cluster_settings: Names = ()
    settings_conflict: str = ""
    settings_digest: str = ""
    settings_overridden: Names = ()
    drain_when_full: bool = False
    jobs_wait_for: str = ""
    worker_user: str = ""
    worker_user_missing: bool = False
    undeclared_workers: int = 0
    worker_writes_refused: int = 0
    unprotected_queues: str = ""

    # Security. Releases before 0.3.0 report none of these.
    default_user: str = ""
    acl_users: int = 0
    acl_cluster_users: int | None = None
    acl_shadowed_users: int = 0
    anonymous_clients: int = 0
    backup_allowed: bool | None = None
    reload_failed: Names = ()
    tls: bool = False
    tls_peers: str = ""
    tls_clients: str = ""
    tls_client_certificates: str = ""
    tls_certificate_expires: int | None = None
    tls_ca_expires: int | None = None
    plain_clients: int = 0
    plain_peer_links: int = 0

    @staticmethod
    def of(fields: Mapping[str, str | int]) -> NodeInfo:
        """Convert the result of `parse_info`. A value of the wrong type counts as missing."""
        values = {name: _CONVERTERS[name](value) for name, value in fields.items() if name in _CONVERTERS}
        return NodeInfo(fields, **{name: value for name, value in values.items() if value is not None})

    def __repr__(self) -> str:
        return f"<NodeInfo {self.node} {self.role} term={self.term} last_seq={self.last_seq}>"

    def with_fields(self, **fields: str | int) -> NodeInfo:
        return NodeInfo.of({**self.fields, **fields})

    @property
    def is_ready(self) -> bool:
        """Whether this is a kvnode that has loaded its log, and so reports the section `raft`."""
        return bool(self.node) and isinstance(self.fields.get("commit_seq"), int)

    @property
    def claims_to_lead(self) -> bool:
        """A deposed leader claims this too, until it hears of a higher term. `ClusterView.leader` decides."""
        return self.role == "leader"

    @property
    def has_cluster_version(self) -> bool:
        """Release 0.1.0 reports none, and counts as version 0."""
        return "cluster_version" in self.fields

    @cached_property
    def roster(self) -> Roster:
        """Releases up to 0.3.0 do not list the voters, because they have no other members."""
        if not self.members:
            return Roster()
        voters = tuple(Roster(self.members).addresses) if self.voters is None else self.voters
        is_listed = self.node in (*voters, self.learner)
        return Roster(
            member_list=self.members,
            voters=voters if is_listed else (),
            learner=self.learner if is_listed else "",
            removed=self.removed_members,
            seq=self.members_seq,
            is_committed=self.members_seq <= self.commit_seq,
            cluster_id=self.cluster_id,
            cluster_identity=self.cluster_identity,
        )

    def contact_with(self, id: str) -> Contact | None:
        """Return the field `member_ID`, or None if the node does not know that member."""
        items = dict(item.partition("=")[::2] for item in _names(self.fields.get(f"member_{id}", "")))
        return Contact(items["alive"] == "1", int(items.get("lag", 0))) if "alive" in items else None

    def reaches(self, id: str) -> bool:
        return (contact := self.contact_with(id)) is not None and contact.is_alive

    def misses(self, id: str) -> bool:
        """Whether the node knows that member, and cannot reach it."""
        return (contact := self.contact_with(id)) is not None and not contact.is_alive


def newest_roster(nodes: Iterable[NodeInfo]) -> Roster:
    """Given the nodes of one cluster, return the newest committed roster, or else the newest.

    Safety: A node that is loading lists the members in its settings, which may be outdated, so it does not count."""
    rosters = (node.roster for node in nodes if node.members and node.is_ready)
    return max(rosters, key=lambda each: (bool(each.voters), each.is_committed, each.seq), default=Roster())


def _names(value: str | int) -> Names:
    return tuple(filter(None, str(value).split(",")))


def _number(value: str | int) -> int | None:
    return value if isinstance(value, int) else None


_BY_TYPE: dict[str, Callable[[str | int], Any]] = {"str": str, "int": _number, "bool": bool, "Names": _names}
_CONVERTERS = {
    each.name: _BY_TYPE[str(each.type).removesuffix(" | None")]
    for each in dataclasses.fields(NodeInfo)
    if each.name != "fields"
}
NO_INFO = NodeInfo.of({})
