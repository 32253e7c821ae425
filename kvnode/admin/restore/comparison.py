"""Compares the source of a restore with everything else in reach: members, local data directories and the archive."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache, partial
from pathlib import Path

from kvclient.cluster.node_info import NodeInfo
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.errors import Failure
from kvnode.admin.history.archive.folder import Folder, identities_in
from kvnode.admin.history.archive.histories import split_history
from kvnode.admin.history.archive.reader import ArchiveReader
from kvnode.admin.history.archive.stores.opening import is_url, open_store
from kvnode.admin.history.archive.stores.patient import PatientStore
from kvnode.admin.history.build import Summary
from kvnode.admin.history.history import History, identity_of
from kvnode.admin.history.member_log import MemberLog
from kvnode.admin.history.places import Archive, DataDirectory, Place
from kvnode.admin.history.relation import Outline, claims_of
from kvnode.admin.installation.lineage import Lineage
from kvnode.admin.reporter import Reporter
from kvnode.admin.restore import newer_writes
from kvnode.admin.restore.newer_writes import NewerWrites
from kvnode.admin.restore.own_archive import VARIABLE, OwnArchive
from kvnode.admin.restore.restore import Plan
from kvnode.admin.restore.restore_file import NewCluster
from kvnode.admin.restore.survivors import fetch_log
from kvnode.admin.restore.unfinished import has_run
from kvnode.log.directory import owners
from kvnode.log.files import REAL
from kvnode.log.mark import RecordEnd
from kvnode.store.setting_names import config_in

_Finding = tuple[NewerWrites | None, Callable[[], Place]]
"""What one place has, and how to read it as a source."""


@dataclass(frozen=True, slots=True)
class Comparison:
    """The places that may have newer writes than the source. `work` is a directory for downloads."""

    lineage: Lineage
    work: Path
    reporter: Reporter
    connector: Connector
    archive: OwnArchive | None
    pins: Collection[str]
    """The identities that the lineage has had."""
    answers: Mapping[str, NodeInfo] = field(default_factory=dict)
    """INFO raft of the running nodes, by address."""
    silent: Collection[str] = ()
    """The members that did not answer, unless a leader speaks for them or the operator has given them up."""
    directories: Sequence[Path] = ()
    unchecked: list[str] = field(default_factory=list)
    """Collects a warning for each place that cannot be compared."""

    def without(self, repeated: NewCluster) -> Comparison:
        """Leave out the places that a repeated restore has created.

        A repeated restore keeps what its own cluster has written, as long as a member still has that."""
        own = {at for at, node in self.answers.items() if node.cluster_id == repeated.id}
        kept = [each for each in self.directories if any(id == repeated.id for id, _ in owners(REAL, each))]
        has_data = kept or any(has_run(self.answers[at]) for at in own)
        return replace(
            self,
            pins=[each for each in self.pins if each != repeated.identity or not has_data],
            answers={at: node for at, node in self.answers.items() if at not in own},
            directories=[each for each in self.directories if each not in kept],
        )

    def newer_writes(self, plan: Plan, state: Summary) -> list[NewerWrites]:
        """Return what the restored `state` leaves out."""
        if unread := ", ".join(sorted({*self.silent} - {copy.node_id for copy in plan.copies})):
            self.unchecked.append(
                f"{unread} did not answer, and may have newer writes. To keep those, add copies of the data "
                "directories to this command"
            )
        is_archived = "archive_lag_warn_ms" in config_in(dict(state.settings))
        is_archived |= any(node.archive_seq is not None for node in self.answers.values())
        if is_archived and self.archive is None and not isinstance(plan.source.path, str):
            self.unchecked.append(f"the archive may have newer writes; to compare it, set {VARIABLE} to its location")
        if self.archive and self.archive.overridden:
            self.unchecked.append(f"{self.archive.overridden} names another archive than this shell; source it again")
        return [writes for writes, _ in self._findings(plan, state.end, state.time_ms) if writes]

    def newer_places(self, plan: Plan) -> list[Place]:
        """Return the places that continue the source. Raises Failure."""
        findings = self._findings(plan, plan.source.end, plan.source.end_ms)
        return [place() for writes, place in findings if writes and writes.continues_source]

    def _claims_of(self, source: History) -> dict[int, int]:
        """Return a source's claims, with those of its archive.

        A download may end before the entry with its last term's claim, which an undisputed folder has too."""
        claims = claims_of(source)
        if isinstance(source.path, str) and split_history(source.path)[1] is None:
            with suppress(Failure):
                folder = Folder(open_store(source.path, os.environ), "", self.reporter.note, self.connector.system)
                return {claim.term: claim.checksum for claim in folder.claims()} | claims
        return claims

    def _findings(self, plan: Plan, end: RecordEnd, time_ms: int) -> Iterator[_Finding]:
        source = plan.source
        restored = Outline(end, source.cluster_id, identity_of(source), claims=cache(partial(self._claims_of, source)))
        for directory in self.directories:
            writes = newer_writes.in_directory(directory, restored, self.lineage.identities)
            yield writes, partial(DataDirectory, directory, self.reporter)
        yield from self._on_members(plan, restored)
        try:
            yield from self._in_archive(plan, restored, time_ms)
        except Failure as error:
            self.unchecked.append(f"the archive may have newer writes, but cannot be compared: {error}")

    def _on_members(self, plan: Plan, restored: Outline) -> Iterator[_Finding]:
        """Compare the running members. Of each running cluster, only the node with the most newer writes is named."""
        best: dict[str, tuple[NewerWrites, str]] = {}
        for address, node in sorted(self.answers.items(), key=lambda item: not item[1].claims_to_lead):
            member = MemberLog(self.connector, address, node)
            writes = newer_writes.on_member(member, plan.source, restored, plan.commit_seq, self.lineage.identities)
            if writes and (node.cluster_id not in best or writes.last_seq > best[node.cluster_id][0].last_seq):
                best[node.cluster_id] = writes, address
        for writes, address in best.values():
            yield writes, partial(fetch_log, self.connector, address, self.work / writes.where, self.reporter)

    def _in_archive(self, plan: Plan, restored: Outline, time_ms: int) -> Iterator[_Finding]:
        if (archive := self.archive or _archive_of(plan.source)) is None:
            return
        store, own = archive.open(), restored.identity
        if is_url(store.location):
            store = PatientStore(store, self.reporter.note, self.connector.system)
        if not (identities := identities_in(store)):
            raise Failure(f"{store.location} has no archive")
        for identity in sorted({own, *self.pins}.intersection(identities)):
            folder = Folder(store, identity, self.reporter.note, self.connector.system)
            if identity == own and _is_whole_folder(plan, folder):
                continue
            reader, writes = ArchiveReader(folder, self.work, self.reporter), None
            if identity == own:
                writes = newer_writes.in_archive(reader, restored, plan.commit_seq)
            elif (spans := reader.catalog.spans()) and spans[-1].last_ms > time_ms:
                writes = newer_writes.between(f"the archive {reader}", 0, spans[-1].last_seq)
            yield writes, partial(Archive, reader, self.reporter)


def _archive_of(source: History) -> OwnArchive | None:
    """Return the location that contains the source's folder, and so those of the clusters that have replaced it."""
    found = re.fullmatch(r"(.+)/[0-9a-f]{32}", split_history(source.path)[0]) if isinstance(source.path, str) else None
    return OwnArchive(None, {**os.environ, VARIABLE: found[1]}) if found else None


def _is_whole_folder(plan: Plan, folder: Folder) -> bool:
    return plan.source.path == folder.location and plan.left_out is None
