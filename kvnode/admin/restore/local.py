"""Restores all members of a stopped local cluster, whose data directories share a parent."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from kvnode.admin.cluster.connector import Connector
from kvnode.admin.directory_info import find_holder
from kvnode.admin.errors import Refusal
from kvnode.admin.installation.lineage import Lineage
from kvnode.admin.reporter import Reporter
from kvnode.admin.restore.comparison import Comparison
from kvnode.admin.restore.own_archive import OwnArchive
from kvnode.admin.restore.prepare import Prepared, Review, prepare
from kvnode.admin.restore.restore import RestoreRequest
from kvnode.admin.restore.restore_file import NAME, NewCluster, read_header
from kvnode.admin.restore.settings_files import edit_files, revert_file
from kvnode.admin.restore.swap import give_to_owner_of, refuse_undo_after_use, swap_back, swap_in
from kvnode.admin.staging import staging_directory
from kvnode.config import single_node
from kvnode.config.members import Member
from kvnode.log.directory import CLUSTER_NAME, LOCK, owners, read_identity
from kvnode.log.files import REAL, make_directories
from kvnode.log.identity import NAME as IDENTITY
from kvnode.log.record import BadRecord


class LocalCluster:
    """The stopped nodes of `kvnode cluster`, as the target of a restore.

    Its methods raise Failure, LogError, BadRecord or OSError."""

    def __init__(self, data: Path, members: Sequence[Member], reporter: Reporter) -> None:
        self.file = data / NAME
        self._data, self._members, self._reporter = data, members, reporter
        if (data / IDENTITY).exists():
            raise Refusal(f"--data: {data} is one member's data directory; give its parent, as for `kvnode cluster`")
        if running := [str(lock.parent) for lock in sorted(data.glob(f"*/{LOCK}")) if find_holder(lock) is not None]:
            raise Refusal(f"{running[0]} is in use. Nothing was changed. Stop the cluster, and repeat this command")

    def prepare(self, request: RestoreRequest, review: Review) -> Prepared:
        if request.members:
            raise Refusal(
                "--members and --survivors need the folders of `kvnode init`: source operator/env.sh. For a local "
                "cluster, give the surviving data directories as the sources"
            )
        lineage, places = self._read_lineage(), [self._data / member.id for member in self._members]
        around = self._reporter, Connector(), OwnArchive.find(None), lineage.identities.values()
        with _created(self._data), staging_directory(self.file) as work:
            comparison = Comparison(lineage, work, *around, directories=[*filter(Path.is_dir, places)])
            prepared = prepare(request, self._members, comparison, self.file, review)
        give_to_owner_of(self._data, self.file)
        return prepared

    def why_confirm(self, new: NewCluster, *, is_resumed: bool = False) -> list[str]:
        """Return no reasons to ask, because the operator has stopped this cluster, and so means it."""
        return []

    def prepared_cluster(self) -> tuple[NewCluster, Path]:
        if not self.file.exists():
            raise Refusal(f"no restore is prepared: {self.file} is missing")
        with self.file.open("rb") as stream:
            return read_header(stream), self.file

    def _read_lineage(self) -> Lineage:
        identities: dict[str, str] = {}
        current: set[str] = set()
        places = [self._data / member.id for member in self._members]
        for place in filter(Path.is_dir, (*places, *self._data.glob("*.before-*"))):
            found = {cluster: "" for cluster, _ in owners(REAL, place)}
            with suppress(BadRecord):
                identity = read_identity(REAL, place)
                found = {identity.cluster_id: identity.cluster_identity}
            identities |= {cluster: identities.get(cluster) or each for cluster, each in found.items()}
            if place in places:
                current |= found.keys()
        return Lineage(identities, current)

    def apply(self, new: NewCluster, file: Path) -> list[str]:
        if new.member_ids != tuple(member.id for member in self._members) or not new.fits(self._read_lineage()):
            raise Refusal(f"{self._data} belongs to another cluster or to a later restore. Nothing was changed")
        lines = []
        store_name, node = partial(self._store_name, new), self._members[0].client_address
        for id in new.member_ids:
            if not (place := self._data / id).exists():
                make_directories(REAL, place)
                give_to_owner_of(self._data, place)
            with file.open("rb") as stream:
                lines.append(swap_in(read_header(stream), stream, id, place, store_name, node))
        start = "the cluster with `kvnode cluster`"
        if new.member_ids == (single_node.ID,):
            start = (
                f"the node with `kvnode start --port {new.members[0].client_port}` and its usual options, or with its "
                "`redis-server` command, but without --join or --cluster"
            )
        return [*lines, f"Start {start}. It needs no cluster name."]

    def _store_name(self, new: NewCluster) -> None:
        (path := self._data / CLUSTER_NAME).touch(0o600)
        give_to_owner_of(self._data, path)
        edit_files({path: lambda _: f"{new.name} {new.id}\n"}, new)

    def undo(self, new: NewCluster, file: Path | None) -> list[str]:
        for id in new.member_ids:
            refuse_undo_after_use(new, id, self._data / id)
        revert = partial(revert_file, self._data / CLUSTER_NAME, new)
        return [swap_back(new, id, self._data / id, revert) for id in new.member_ids]


@contextmanager
def _created(directory: Path) -> Iterator[None]:
    """Create a directory, and remove it again if it stays empty."""
    was_there = directory.exists()
    make_directories(REAL, directory)
    try:
        yield
    finally:
        if not was_there and not any(directory.iterdir()):
            directory.rmdir()
