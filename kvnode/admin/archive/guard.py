"""Compares an archiver's folder with its cluster, and records a contradiction for other archivers and for readers.

history/relation.py explains the checksums and the claims by which they are compared.
"""

from __future__ import annotations

import shlex
from bisect import bisect_left
from contextlib import suppress

from kvnode.admin.archive.upstream import ContradictedError, Upstream
from kvnode.admin.archive.writing import WritableFolder
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.history.archive.catalog import Catalog
from kvnode.admin.history.archive.folder import Folder
from kvnode.admin.history.archive.histories import Histories
from kvnode.admin.history.archive.names import CONFLICTS, Base, Claim, Conflict, Point, Run
from kvnode.admin.history.relation import foreign_claim
from kvnode.log.mark import RecordEnd

_UNKNOWN = Point(0, 0)


def check_claims(folder: Folder, upstream: Upstream) -> None:
    """Raise ContradictedError if the folder has a claim that the cluster never made. Raises Failure."""
    # A claim is committed before it is stored, so in this order another archiver's new one is never taken as foreign.
    stored = folder.claims()
    if stored and (claim := foreign_claim(stored, upstream.claims())):
        raise ContradictedError(f"{Claim(*claim).name} shows uploads from a term that this cluster never archived")


class HistoryGuard:
    """Keeps the histories of clones from mixing in one folder.

    `is_disputed` says whether clusters with different histories have used the folder. The methods raise Failure."""

    def __init__(self, folder: WritableFolder) -> None:
        self._folder = folder
        self.is_disputed = False

    def check(self, upstream: Upstream, found: Catalog, confirmed: RecordEnd) -> None:
        """Raise ContradictedError if the cluster contradicts the last object, and compare the others among themselves.

        An archiver whose cluster has that object may continue in a disputed folder, so a clone does not stop it."""
        self.is_disputed = Histories(self._folder, found).are_several()
        if self.is_disputed and not found.conflicts:
            self._folder.create(Conflict(_UNKNOWN).name, b"")
        if found.has_more or (last := found.last_object()) is None:
            return
        if (end := self._folder.end_of(last)) != (confirmed.seq, confirmed.checksum):
            try:
                upstream.confirm(*end)
            except ContradictedError:
                self._folder.read_end(last)  # A corrupt object contradicts nothing.
                raise

    def record(self, upstream: Upstream, error: ContradictedError) -> Refusal:
        """Store a conflict in the folder, and return the error for the operator.

        Safety: The folder must keep the contradiction, because the cluster forgets it when it compacts its log."""
        self.is_disputed = True
        found = self._folder.newest(upstream.commit_seq)
        conflict = Conflict(self._last_shared(upstream, found))
        if not found.conflicts or (conflict.shared.seq and conflict not in found.conflicts):
            self._folder.create(conflict.name, b"")
        return Refusal(f"{error}. {self._explain(upstream)}")

    def _last_shared(self, upstream: Upstream, found: Catalog) -> Point:
        def is_contradicted(stored: Run | Base) -> bool:
            try:
                upstream.confirm(*self._folder.end_of(stored))
            except ContradictedError:
                return True
            return False

        with suppress(Failure):
            for objects in found.log, found.bases:
                if count := bisect_left(objects, True, key=is_contradicted):
                    end = self._folder.end_of(objects[count - 1])
                    if upstream.confirm(*end):
                        return end
        return _UNKNOWN

    def _explain(self, upstream: Upstream) -> str:
        location = self._folder.location
        new = shlex.quote(f"{location.rpartition('/')[0]}/after-{upstream.commit_seq}")
        return (
            f"{location} is used by clusters with different histories, as happens when one is cloned or rolled back "
            "from snapshots. If this cluster is a clone, stop its archiver. Otherwise archive it to another location, "
            f"as with `kvnode archive {new}`, and put that in ARCHIVE_LOCATION for future restores"
        )

    def warning(self, upstream: Upstream) -> str:
        """Return the advice for an archiver that continues in a disputed folder."""
        return (
            f"{self._explain(upstream)}. The newest archived writes are this cluster's, so you may instead stop the "
            f"other archiver, and delete {self._folder.location}/{CONFLICTS}. Until then, nothing is pruned"
        )
