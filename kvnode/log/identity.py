"""The `identity` file, which holds the node metadata: the owner of the data directory and its voting status.

    ["kvnode identity", 1, cluster id, node id, [founders, sorted], may vote, set aside, origin, cluster identity,
     has joined, [former ids], [former identities]]

The file is always replaced atomically. It is the last file created in a new directory, so its presence shows that the
directory is complete, and no data is written before it exists.

`may vote` starts as false and is set when the node is admitted as a voter. A node that may have lost data clears it
again and stores the reason in `set aside` until a leader has brought it up to date. Empty fields at the end are left
out, and the oldest files end after `may vote`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from hashlib import blake2b

import msgpack

from kvnode.log.errors import ForeignLogError
from kvnode.log.mark import RecordEnd
from kvnode.log.metadata import decode_metadata, encode_metadata
from kvnode.log.record import BadRecord

KIND = "kvnode identity"
NAME = "identity"
EMPTY_ORIGIN = "an empty cluster"
_SKIPPED = "If you are restoring the cluster, run `kvnode restore` for this member first"


@dataclass(frozen=True, slots=True)
class Identity:
    """The node metadata.

    - `members`: the sorted ids of the founders. A node that joined later may not know them.
    - `may_vote`: whether the node is a voter (node/cluster/voter_admission.py).
    - `set_aside`: one sentence that explains why the node was demoted to a non-voter, or "" if it was not.
    - `origin`: the state that the cluster started from (node/peers/compatibility.py), or "" if none is recorded.
    - `cluster_identity`: the cluster's random identity (node/peers/compatibility.py), or "" if it is not known yet.
    - `has_joined`: the node has run with `join`, or its log has changed the members. The configured member list then
      only supplies addresses.
    - `former_ids`: the ids of the clusters that this one has replaced by restores (node/peers/succession.py).
    - `former_identities`: the identities of those to which this very data directory has belonged.
    """

    cluster_id: str
    node_id: str
    members: tuple[str, ...]
    may_vote: bool
    set_aside: str = ""
    origin: str = ""
    cluster_identity: str = ""
    has_joined: bool = False
    former_ids: tuple[str, ...] = ()
    former_identities: tuple[str, ...] = ()

    @property
    def is_alone(self) -> bool:
        """Whether no other node can have this node's records or its votes."""
        return len(self.members) == 1 and not self.has_joined


def restored_origin(end: RecordEnd, digest: str) -> str:
    """Return the origin of a restored member. Members compare this text, so its format must not change."""
    return f"seq {end.seq} (term {end.term}, checksum {end.checksum:08x}, digest {digest[:16]})"


def is_restored_at(origin: str, seq: int, term: int) -> bool:
    """Whether `origin` is that of a cluster that was restored at this log position."""
    return origin.startswith(f"seq {seq} (term {term},")


def restored_end(origin: str) -> RecordEnd:
    """Return the log position at which a cluster was restored, or the beginning if it started empty."""
    found = re.match(r"seq ([0-9]+) \(term ([0-9]+), checksum ([0-9a-f]+)", origin)
    return RecordEnd(int(found[1]), int(found[2]), int(found[3], 16)) if found else RecordEnd()


def restored_seq(origin: str) -> int:
    return restored_end(origin).seq


def cluster_id(members: Iterable[str], name: str = "") -> str:
    """Derive the cluster id (32 hex digits) from the member ids, in any order, and the cluster name."""
    return blake2b(msgpack.packb([name, sorted(members)]), digest_size=16).hexdigest()


def encode_identity(identity: Identity) -> bytes:
    fields = [identity.cluster_id, identity.node_id, list(identity.members), identity.may_vote, identity.set_aside]
    optional: list[object] = [identity.origin, identity.cluster_identity, identity.has_joined]
    optional += [list(identity.former_ids), list(identity.former_identities)]
    while optional and not optional[-1]:
        optional.pop()
    return encode_metadata(KIND, [*fields, *optional])


def decode_identity(data: bytes) -> Identity:
    """Decode the contents of the `identity` file. Raises BadRecord."""
    fields = decode_metadata(data, KIND, (str, str, list, bool))
    cluster, node, members, may_vote = fields[:4]
    set_aside, origin, cluster_identity = [*fields, "", "", ""][4:7]
    ids, identities = (tuple(each) if type(each) is list else () for each in [*fields[8:], [], []][:2])
    if not all(type(text) is str for text in (*members, set_aside, origin, cluster_identity, *ids, *identities)):
        raise BadRecord("a node metadata field is not a string")
    has_joined = True in fields[7:8]
    return Identity(
        cluster, node, tuple(members), may_vote, set_aside, origin, cluster_identity, has_joined, ids, identities
    )


def refuse_foreign(place: object, found: Identity, wanted: Identity) -> None:
    """Raise ForeignLogError unless `found` and `wanted` describe the same node of the same cluster."""
    if found.node_id != wanted.node_id:
        raise ForeignLogError(
            f"{place} belongs to node {found.node_id}, but this node is {wanted.node_id}. Nothing was changed. "
            f"Start it with --id {found.node_id}, or give node {wanted.node_id} its own data directory."
        )
    if found.members != wanted.members:
        raise ForeignLogError(
            f"{place} belongs to a cluster with members {', '.join(found.members)}, but the configured members are "
            f"{', '.join(wanted.members)}. Nothing was changed. Start the node with the original members, and change "
            f"them with `kvnode member`. If you have done that already, add --join {found.cluster_id}. "
            f"{_SKIPPED}."
        )
    if found.cluster_id != wanted.cluster_id and wanted.has_joined:
        raise ForeignLogError(
            f"{place} has data of another cluster (id {found.cluster_id}), but this node is to join "
            f"{wanted.cluster_id}. Nothing was changed. Correct --join, or give the node an empty data directory."
        )
    if found.cluster_id != wanted.cluster_id:
        advice = "Set --cluster-name to the name with which the directory was created or restored"
        if not (found.may_vote or found.set_aside):
            advice += ", or move the directory away if that name was a mistake (the node has never been a voter)"
        advice += (
            ". Each `kvnode init` names a new cluster: after a second one, use the files of the first, or give the new "
            "cluster its own data directories. If the cluster's members have changed, set --join to its id. "
            f"{_SKIPPED}"
        )
        raise ForeignLogError(
            f"{place} belongs to another cluster (id {found.cluster_id}, expected {wanted.cluster_id}): the "
            f"cluster name differs. Nothing was changed. {advice}."
        )
