"""Fetches committed records and checkpoints from a cluster, through failovers and member changes."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import NamedTuple, TypeVar

from kvclient import KVError, PermissionDenied, requests
from kvclient.requests import Fields, command
from kvnode.admin.archive import catalog
from kvnode.admin.archive.contents import Batch, empty_checkpoint
from kvnode.admin.archive.folder import IDENTITY
from kvnode.admin.connection import Connection
from kvnode.admin.connector import Connector, OutOfReach
from kvnode.admin.current_members import pin_common_identity, survey
from kvnode.admin.errors import Denied, Failure, Refusal
from kvnode.admin.records_client import PIECE_PAUSE_MS, SILENCE_S
from kvnode.admin.routes import Routes
from kvnode.diagnosis.members_view import MembersView, newest_view
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord
from kvnode.node.disk_ops import BEHIND, DAMAGED, DIFFERS
from kvnode.versions import IDENTITIES

T = TypeVar("T")

TIMEOUT_S = 2.0
LEADER_RETRY_S = 5.0
"""How long to stay with a follower after the leader has failed. Behind a tunnel, it is ten times as long."""
RULES = "the archiver needs an admin, or a user with the rules +info +dbsize +backup %R~*"
ROLLED_BACK = "If the cluster was rolled back or cloned from snapshots, archive it to another location"


class CompactedError(Failure):
    """No member that answers has the records any more."""


class Download(NamedTuple):
    """A member's checkpoint. `pieces` fetches its bytes, which are not verified yet."""

    seq: int
    size: int
    digest: str
    pieces: Iterator[bytes]


class Upstream:
    """It uses one member until a request fails, and then tries each of the others once. Its methods raise Failure."""

    def __init__(self, connector: Connector, addresses: Sequence[str]) -> None:
        self._given_connector, self._given_addresses = connector, list(addresses)
        self._connector = connector
        self._members: deque[str] = deque()  # by listed address; the first is in use
        self._connection: Connection | None = None
        self._confirmed: Connection | None = None  # the last one that has answered a linearizable read
        self._fields: Fields = {}  # the last INFO
        self._is_found = False
        self._leader_tried: tuple[object, float] = 0, 0.0  # the term and the time

    def identity(self) -> str:
        """Return the cluster's identity. After a restore it changes, unless the user has pinned it."""
        if not self._is_found:
            connector = replace(self._given_connector, routes=Routes())
            view, answers = survey(connector, self._addresses(), TIMEOUT_S)
            connector = pin_common_identity(connector, answers)
            if view is None or not view.voters:
                problems = (f"{at}: {fields.get('problem', 'it is not ready')}" for at, fields in answers.items())
                raise Failure(f"no member is available: {'; '.join(problems)}")
            if not IDENTITY.fullmatch(connector.cluster_identity):
                raise Failure(f"the cluster has no identity yet; that needs a leader and cluster version {IDENTITIES}")
            self._connector, self._is_found = connector, True
            self._learn(view)
        return self._connector.cluster_identity

    def _addresses(self) -> list[str]:
        """Behind a tunnel, a listed address may lead to another cluster."""
        listed = () if self._connector.routes.is_indirect else self._members
        return list(dict.fromkeys([*self._given_addresses, *listed]))

    def copy(self, identity: str) -> Upstream:
        """Return a client for another thread, which accepts only this identity. It starts with another member."""
        other = Upstream(self._connector.pinned_to(identity), [])
        other._members, other._is_found = self._members.copy(), True
        other._members.rotate(-1)
        return other

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    # Requests

    def committed_after(self, end: RecordEnd) -> Batch:
        """Return the committed records after `end`, or as many as fill a run. Raises CompactedError."""
        self._move_to_leader()
        return self._ask(partial(self._fetch, end))

    def _fetch(self, end: RecordEnd, connection: Connection) -> Batch:
        # Safety: A member that restarts on a diverged log trusts it until it meets the leader, which a read requires.
        fields = self._info(connection) if connection is self._confirmed else self._info_after_read(connection)
        # Safety: BACKUP also returns uncommitted records. Only those up to this node's earlier commit index are taken.
        batch = Batch(end)
        if (commit_seq := min(int(fields["commit_seq"]), int(fields["durable_seq"]))) < end.seq:
            if fields["role"] == "leader" and int(fields["last_seq"]) < end.seq:
                raise Refusal(f"the leader's log ends before seq {end.seq}, which the archive has. {ROLLED_BACK}")
            raise Failure(f"it has committed only seq {commit_seq}, but the archive has seq {end.seq}")
        if fields["applied_seq"] == end.seq and fields["log_checksum"] != f"{end.checksum:08x}":
            raise _why_nothing(DIFFERS, end.seq, fields)
        while (seq := batch.end.seq) < commit_seq and batch.size < catalog.OBJECT_BYTES:
            data, why, _ = connection.execute(command("BACKUP", "LOG", seq, batch.end.checksum), SILENCE_S)
            batch.add(data, until_seq=commit_seq)
            if not batch.size:
                raise _why_nothing(why.decode(), seq, fields)
            if batch.end.seq == seq:
                break
        return batch

    def acknowledged_seq(self) -> int:
        """Return a seq that covers every write that has been acknowledged so far. This needs a leader."""
        return int(self._ask(self._info_after_read)["commit_seq"])

    def _info_after_read(self, connection: Connection) -> Fields:
        try:
            connection.execute(requests.dbsize(), TIMEOUT_S)
        except KVError:
            if self._fields.get("leader") == "":
                raise Failure("it has no leader") from None
            raise
        self._confirmed = connection
        return self._info(connection)

    def newest_checkpoint(self, after_seq: int = -1) -> Download | None:
        """Return the newest checkpoint of the first member that has one after `after_seq`. The empty state is seq 0."""
        for _ in range(len(self._members)):
            fields = self._ask(self._info_after_read)
            if (seq := int(fields["checkpoint_seq"])) > max(after_seq, 0):
                size, digest = int(fields["checkpoint_bytes"]), str(fields["checkpoint_digest"]).zfill(32)
                return Download(seq, size, digest, self._pieces(seq, size))
            if after_seq < 0:
                data, digest = empty_checkpoint(str(fields["cluster_id"]))
                return Download(0, len(data), digest, iter([data]))
            self.skip_member()
        return None

    def _pieces(self, seq: int, size: int) -> Iterator[bytes]:
        def fetch(offset: int, connection: Connection) -> bytes:
            data, *_ = connection.execute(command("BACKUP", "CHECKPOINT", seq, offset), SILENCE_S)
            if not data:
                raise Failure(f"it does not have the checkpoint at seq {seq}")
            return bytes(data)

        offset = 0
        while offset < size:
            yield (piece := self._ask(partial(fetch, offset)))
            offset += len(piece)
            time.sleep(PIECE_PAUSE_MS / 1000)

    def report(self, seq: int, *, is_continuous: bool) -> None:
        """Tell the cluster how far the archive reaches. It shows the lag, and keeps the log after `seq`."""
        request = command("BACKUP", "ARCHIVED", seq, int(is_continuous))
        self._ask(lambda connection: connection.execute(request, TIMEOUT_S))

    def _info(self, connection: Connection) -> Fields:
        fields = connection.execute(requests.info("raft", "persistence", "security"), TIMEOUT_S)
        if fields.get("strays") or fields.get("cluster_identity") != self._connector.cluster_identity:
            raise Failure(f"it is not ready ({fields.get('state', 'starting')})")
        if not fields.get("backup_allowed"):
            raise Refusal(RULES if "backup_allowed" in fields else "it runs a release before 0.5.0; upgrade it first")
        self._fields = fields
        return fields

    # Choosing a member

    def _ask(self, question: Callable[[Connection], T]) -> T:
        problems: dict[str, Failure] = {}
        for address in list(self._members):
            try:
                if self._connection is None:
                    self._connection = self._connector.connect(address, TIMEOUT_S)
                    self._info(self._connection)
                return question(self._connection)
            except PermissionDenied:
                problems[address] = Refusal(RULES)
            except Denied as error:
                problems[address] = Refusal(error.reason)
            except OutOfReach as error:  # It lists every address that was tried.
                problems[address] = Failure(error.text.rpartition(f"{address}: ")[2].partition("; ")[0])
            except (KVError, BadRecord) as error:
                problems[address] = Failure(str(error))
            except Failure as error:
                problems[address] = error
            self.skip_member()
        for kind in (Refusal, CompactedError):
            for address, problem in problems.items():
                if isinstance(problem, kind):
                    self._is_found = kind is CompactedError
                    raise kind(f"{address}: {problem}")
        self._is_found = False
        raise Failure("no member is available: " + "; ".join(f"{at}: {problems[at]}" for at in sorted(problems)))

    def skip_member(self) -> str:
        """Switch to the next member, and return the address of the previous one."""
        self.close()
        self._members.rotate(-1)
        return self._members[-1]

    def _move_to_leader(self) -> None:
        """Another member may be isolated or far behind, so its commit index could stand still."""
        fields, routes = self._fields, self._connector.routes
        if self._connection is None or not fields:
            return
        if fields["leader"] == "":
            self.skip_member()
            return
        if (view := newest_view([fields])) and view.voters:
            self._learn(view)
        address, (term, tried_s) = routes.address_of(str(fields["leader"]), ""), self._leader_tried
        pause_s = LEADER_RETRY_S * (10 if routes.is_indirect else 1)
        is_due = term != fields["term"] or time.monotonic() > tried_s + pause_s
        if is_due and address in self._members and address != self._members[0]:
            self._leader_tried = fields["term"], time.monotonic()
            with suppress(KVError, Denied):
                connection = self._connector.connect(address, TIMEOUT_S)
                self.close()
                self._connection = connection
                self._members.rotate(-self._members.index(address))

    def _learn(self, view: MembersView) -> None:
        self._connector.routes.learn(view, {})
        if {*self._members} != {*(listed := [member.client_address for member in view.members])}:
            self.close()
            self._members = deque(listed)


def _why_nothing(why: str, seq: int, fields: Fields) -> Failure:
    if why == DIFFERS:
        return Refusal(f"the cluster's log differs from the archive at seq {seq}. {ROLLED_BACK}")
    # A node that has just started indexes its older log in the background, and answers BEHIND until then.
    if why == BEHIND and not 0 < int(fields["earliest_restorable_seq"]) <= max(seq, 1):
        return CompactedError(f"it has compacted its log after seq {seq}")
    return Failure(f"its log after seq {seq} is {'corrupt' if why == DAMAGED else 'not readable yet'}")
