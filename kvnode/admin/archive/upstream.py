"""Fetches committed records and checkpoints from a cluster, through failovers and member changes."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from typing import NamedTuple, TypeVar
from weakref import WeakSet

from kvclient import requests
from kvclient.cluster.node_info import NO_INFO, NodeInfo, Roster
from kvclient.requests import command
from kvnode.admin.cluster.connection import info_request
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.routes import Routes
from kvnode.admin.cluster.survey import pinned_to_view, survey
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.fetching.client_port import ClientPortTransport
from kvnode.admin.fetching.errors import (
    FetchError,
    LoginRefused,
    NoMemberLeft,
    NotPermitted,
)
from kvnode.admin.fetching.fetcher import LogFetcher
from kvnode.admin.history.archive import catalog
from kvnode.admin.history.archive.contents import Batch, empty_checkpoint
from kvnode.admin.history.archive.folder import IDENTITY
from kvnode.admin.history.archive.names import Claim
from kvnode.admin.history.relation import Outline, Relation, outline_of_member, relate
from kvnode.config.members import Address, parse_address
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord
from kvnode.node.disk_ops import BEHIND, DAMAGED, DIFFERS
from kvnode.node.protocol.reports import ARCHIVE_OK
from kvnode.store.setting_names import parse_claims
from kvnode.versions import ARCHIVE_CLAIMS, ARCHIVE_STATE, IDENTITIES

T = TypeVar("T")

TIMEOUT_S = 2.0
LEADER_RETRY_S = 5.0
"""How long to stay with a follower after the leader has failed. Behind a tunnel, it is ten times as long."""
RULES = "the archiver needs an admin, or a user with the rules +info +dbsize +backup %R~*"


class CompactedError(Failure):
    """No member that answers has the records any more."""


class ContradictedError(Refusal):
    """The archive has records that are not in the cluster's history."""


class Download(NamedTuple):
    """A member's checkpoint. `pieces` fetches its bytes, which are not verified yet."""

    seq: int
    size: int
    digest: str
    pieces: Iterator[bytes]


class Upstream:
    """The cluster that an archiver copies, from which it takes only committed records and checkpoints.

    It prefers the leader. If a request fails, it tries each member once, and then raises Failure."""

    def __init__(self, connector: Connector, addresses: Sequence[str]) -> None:
        self.system = connector.system
        self._given_connector, self._given_addresses = connector, list(addresses)
        self._connector = connector  # pinned to the cluster that was found
        self._is_found = False  # After every member has failed, the cluster is looked for again.
        self._fetcher = LogFetcher(self.system, (), self._connect)
        # The connections that have answered a linearizable read. A closed one must not be kept, with its buffer.
        self._confirmed: WeakSet[ClientPortTransport] = WeakSet()
        self._last_info = NO_INFO
        self.commit_seq = 0  # as some member has reported it last
        self._leader_tried = 0, 0.0  # the term and the time of the last attempt to move to the leader

    def identity(self) -> str:
        """Return the cluster's identity. After a restore it changes, unless the user has pinned it."""
        if not self._is_found:
            connector = replace(self._given_connector, routes=Routes())
            view = survey(connector, self._addresses(), TIMEOUT_S)
            connector = pinned_to_view(connector, view)
            if not view.roster.voters:
                problems = (f"{each.address}: {each.problem or 'it is not ready'}" for each in view.answers)
                raise Failure(f"no member is available: {'; '.join(problems)}")
            if not IDENTITY.fullmatch(connector.cluster_identity):
                raise Failure(f"the cluster has no identity yet; that needs a leader and cluster version {IDENTITIES}")
            self._connector, self._is_found = connector, True
            self.commit_seq = view.main.commit_seq
            self._learn(view.roster)
        return self._connector.cluster_identity

    def _addresses(self) -> list[str]:
        """Return the addresses at which to look for the cluster.

        Behind a tunnel, a listed address may lead to another cluster."""
        listed = () if self._connector.routes.is_indirect else self._fetcher.addresses
        return list(dict.fromkeys([*self._given_addresses, *map(str, listed)]))

    def copy(self, identity: str) -> Upstream:
        """Return a client for another thread, which accepts only this identity. It starts with another member."""
        other = Upstream(self._connector.pinned_to(identity), [])
        other._is_found = True
        other._fetcher.set_members(self._fetcher.addresses)
        other.skip_member()
        return other

    def close(self) -> None:
        self._fetcher.close()

    # Requests

    def committed_after(self, end: RecordEnd) -> Batch:
        """Return the committed records after `end`, or as many as fill a run. Raises CompactedError."""
        self._move_to_leader()
        return self._ask(partial(self._fetch, end))

    def _fetch(self, end: RecordEnd, connection: ClientPortTransport) -> Batch:
        # Safety: A member that restarts on a diverged log trusts it until it meets the leader, which a read requires.
        info = self._info(connection) if connection in self._confirmed else self._info_after_read(connection)
        # Safety: BACKUP also returns uncommitted records. Only those up to this node's earlier commit index are taken.
        batch = Batch(end)
        commit_seq = min(info.commit_seq, info.durable_seq)
        member = outline_of_member(info, connection.fetch)
        if commit_seq <= end.seq and relate(member, Outline(end)) is not Relation.SAME:
            self._confirm(end.seq, end.checksum, connection)
        while (seq := batch.end.seq) < commit_seq and batch.size < catalog.OBJECT_BYTES:
            answer = connection.fetch(seq, batch.end.checksum)
            try:
                batch.add(answer.records, until_seq=commit_seq)
            except BadRecord as bad:
                raise Failure(str(bad)) from None
            if not batch.size:
                raise _why_nothing(answer.why, seq, info)
            if batch.end.seq == seq:
                break
        return batch

    def confirm(self, seq: int, checksum: int) -> bool:
        """Check that an archived record is the cluster's. Return False if it is compacted. Raises ContradictedError."""
        try:
            self._ask(partial(self._confirm, seq, checksum))
        except CompactedError:
            return False
        return True

    def _confirm(self, seq: int, checksum: int, connection: ClientPortTransport) -> None:
        # Without a new read, a deposed leader would seem to contradict what was archived from its successor.
        info = self._info_after_read(connection)
        if (commit_seq := min(info.commit_seq, info.durable_seq)) < seq:
            if info.claims_to_lead and info.last_seq < seq:
                raise ContradictedError(f"the leader's log ends before seq {seq}, which the archive has")
            raise Failure(f"it has committed only seq {commit_seq}, but the archive has seq {seq}")
        fetch = cache(connection.fetch)
        relation = relate(outline_of_member(info, fetch), Outline(RecordEnd(seq, 0, checksum)))
        if relation not in (Relation.SAME, Relation.AHEAD):
            raise _why_nothing(DIFFERS if relation is Relation.DIVERGED else fetch(seq, checksum).why, seq, info)

    def claim_after(self, term: int) -> Claim | None:
        """Return the committed claim of the current term, if that is later than `term` and can be claimed now."""

        def send(connection: ClientPortTransport) -> Claim | None:
            info = self._info_after_read(connection)  # The checksum then covers a record of this term.
            request = command("BACKUP", "CLAIM", info.term, int(info.log_checksum, 16))
            claims = parse_claims(connection.execute(request, TIMEOUT_S))
            return Claim(info.term, claims[info.term]) if info.term in claims else None

        if self._last_info.term > term and self._last_info.cluster_version >= ARCHIVE_CLAIMS:
            with suppress(Failure):  # A cluster that cannot write needs its archive all the more.
                return self._ask(send)
        return None

    def claims(self) -> dict[int, int]:
        """Return the checksum of each claimed term that the cluster remembers. The read is linearizable."""

        def read(connection: ClientPortTransport) -> dict[int, int]:
            if self._info_after_read(connection).cluster_version < ARCHIVE_CLAIMS:
                return {}
            return connection.claims(TIMEOUT_S)

        return self._ask(read)

    def checkpoint_seq(self) -> int:
        self._move_to_leader()
        return self._ask(self._info).checkpoint_seq or 0

    def acknowledged_seq(self) -> int:
        """Return a seq that covers every write that has been acknowledged so far. This needs a leader."""
        return self._ask(self._info_after_read).commit_seq

    def _info_after_read(self, connection: ClientPortTransport) -> NodeInfo:
        try:
            connection.execute(requests.dbsize(), TIMEOUT_S)
        except FetchError:
            if not self._last_info.leader:
                raise Failure("it has no leader") from None
            raise
        self._confirmed.add(connection)
        return self._info(connection)

    def newest_checkpoint(self, after_seq: int = -1) -> Download | None:
        """Return the newest checkpoint of the first member that has one after `after_seq`. The empty state is seq 0."""
        for _ in self._fetcher.addresses:
            info = self._ask(self._info_after_read)
            if (seq := info.checkpoint_seq or 0) > max(after_seq, 0):
                size, digest = info.checkpoint_bytes, info.checkpoint_digest.zfill(32)
                return Download(seq, size, digest, self._pieces(seq, size))
            if after_seq < 0:
                data, digest = empty_checkpoint(info.cluster_id)
                return Download(0, len(data), digest, iter([data]))
            self.skip_member()
        return None

    def _pieces(self, seq: int, size: int) -> Iterator[bytes]:
        def fetch(offset: int, connection: ClientPortTransport) -> bytes:
            data = connection.fetch_checkpoint(seq, offset).records
            if not data:
                raise Failure(f"it does not have the checkpoint at seq {seq}")
            return bytes(data)

        offset = 0
        while offset < size:
            yield (piece := self._ask(partial(fetch, offset)))
            offset += len(piece)
            self._fetcher.pause()

    def report(self, seq: int, state: str, interval_ms: int, *, is_continuous: bool) -> None:
        """Tell the cluster how far the archive reaches. It shows the lag, and keeps the log after `seq`."""

        def send(connection: ClientPortTransport) -> None:
            words = "BACKUP", "ARCHIVED", seq, int(is_continuous)
            if self._last_info.cluster_version >= ARCHIVE_STATE:
                connection.execute(command(*words, state, interval_ms), TIMEOUT_S)
            elif state == ARCHIVE_OK:  # An older cluster can show a problem only as lag.
                connection.execute(command(*words), TIMEOUT_S)

        self._ask(send)

    def _info(self, connection: ClientPortTransport) -> NodeInfo:
        info = connection.execute(info_request("raft persistence security"), TIMEOUT_S)
        if info.strays or info.cluster_identity != self._connector.cluster_identity:
            raise Failure(f"it is not ready ({info.state or 'starting'})")
        if not info.backup_allowed:
            raise Refusal("it runs a release before 0.5.0; upgrade it first" if info.backup_allowed is None else RULES)
        self._last_info, self.commit_seq = info, info.commit_seq
        return info

    # Choosing a member

    def _connect(self, address: Address) -> ClientPortTransport:
        connection = ClientPortTransport.open(self._connector, address, TIMEOUT_S)
        try:
            self._info(connection)
        except BaseException:
            connection.close()
            raise
        return connection

    def _ask(self, question: Callable[[ClientPortTransport], T]) -> T:
        """Return the first member's answer. If no member answers, raise the error that says most about what to do."""
        try:
            return self._fetcher.ask(question, is_patient=False)
        except NoMemberLeft as failure:
            problems = {str(address): _for_operator(error) for address, error in failure.errors.items()}
        for kind in (ContradictedError, Refusal, CompactedError):
            for address, problem in problems.items():
                if isinstance(problem, kind):
                    self._is_found = kind is CompactedError
                    raise kind(f"{address}: {problem}")
        self._is_found = False
        raise Failure("no member is available: " + "; ".join(f"{at}: {problems[at]}" for at in sorted(problems)))

    def skip_member(self) -> Address:
        """Switch to the next member, and return the address of the previous one."""
        return self._fetcher.skip_member()

    def _move_to_leader(self) -> None:
        """Switch to the leader if it can be reached.

        Another member may be isolated or far behind, so its commit index could stand still."""
        info, routes, now_s = self._last_info, self._connector.routes, self.system.now_s()
        if not self._fetcher.is_connected:
            return
        if not info.leader:
            self.skip_member()
            return
        if info.roster.voters:
            self._learn(info.roster)
        others = {str(address): address for address in self._fetcher.addresses[1:]}
        leader, (term, tried_s) = others.get(routes.address_of(info.leader, "")), self._leader_tried
        pause_s = LEADER_RETRY_S * (10 if routes.is_indirect else 1)
        if leader and (term != info.term or now_s > tried_s + pause_s):
            self._leader_tried = info.term, now_s
            with suppress(Failure):
                self._fetcher.switch_to(leader)

    def _learn(self, roster: Roster) -> None:
        self._connector.routes.learn(roster)
        self._fetcher.set_members([*map(parse_address, roster.addresses.values())])


def _for_operator(error: Failure) -> Failure:
    """Return one member's error without its address, as a Refusal if only the operator can correct it."""
    if isinstance(error, NotPermitted):
        return Refusal(RULES)
    if isinstance(error, LoginRefused):
        return Refusal(error.reason)
    return Failure(error.reason) if isinstance(error, FetchError) else error


def _why_nothing(why: str, seq: int, info: NodeInfo) -> Failure:
    if why == DIFFERS:
        return ContradictedError(f"the cluster's log differs from the archive at seq {seq}")
    # A node that has just started indexes its older log in the background, and answers BEHIND until then.
    if why == BEHIND and not 0 < info.earliest_restorable_seq <= max(seq, 1):
        return CompactedError(f"it has compacted its log after seq {seq}")
    return Failure(f"its log after seq {seq} is {'corrupt' if why == DAMAGED else 'not readable yet'}")
