"""The loop of `kvnode archive`: when to upload, when to prune, and what to do after an error."""

from __future__ import annotations

import re
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import closing, suppress
from functools import partial
from math import inf
from typing import NoReturn, TypeVar

from kvnode.admin.archive.archiver import LOOK_S, Archiver
from kvnode.admin.archive.pruning import merge, prune
from kvnode.admin.archive.upstream import Upstream
from kvnode.admin.archive.writing import DeletionRefusedError, WritableFolder
from kvnode.admin.cluster.retrying import Retrier
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.history.archive.catalog import Catalog
from kvnode.admin.history.archive.folder import (
    UnusableError,
    identities_in,
    is_cluster_folder,
)
from kvnode.admin.history.archive.stores.store import Store, StoreFailure, StoreRefusal, StrayKey
from kvnode.admin.reporter import Reporter
from kvnode.node.protocol.reports import ARCHIVE_LOST, ARCHIVE_OK

T = TypeVar("T")

UPLOAD_S = 1.0
"""The default interval between uploads, and the pause after an error."""
UPKEEP_S = 60.0
"""The pause between rounds of pruning, merging and uploading checkpoints."""
ONCE_PATIENCE_S = 15.0
REFUSAL_PATIENCE_S = 20.0
"""A running archiver exits after being refused for this long, so that a restart reads its credentials again."""
REPEAT_S = 300.0
"""How often a lasting problem is reported."""
LOCKED_PAUSE_S = {"pruning": 3600.0, "merging": 86_400.0}
"""The pauses after a refused deletion. Each attempt to prune downloads a checkpoint, and each merge leaves a copy."""


class Service:
    """Runs an archiver, once or continuously, and keeps its folder small.

    If `keep_ms` is None, no history is deleted."""

    def __init__(
        self, store: Store, upstream: Upstream, keep_ms: int | None, reporter: Reporter, interval_s: float = UPLOAD_S
    ) -> None:
        self._store = store
        self._upstream = upstream
        self._system = upstream.system
        self._keep_ms = keep_ms
        self._reporter = reporter
        self._archiver: Archiver | None = None
        self._warned_s: dict[str, float] = {}  # when each kind of problem was last reported
        self._upkeep: Future[None] | None = None  # the round that runs in the background, if any
        self._interval_s = interval_s
        self._upload_due_s = self._upkeep_due_s = -inf
        self._paused_until_s = dict.fromkeys(LOCKED_PAUSE_S, -inf)

    def run_once(self) -> Archiver:
        """Archive every write that was acknowledged before the call. Raises Failure."""
        archiver = self._patiently(self._open)
        target_seq = self._patiently(self._upstream.acknowledged_seq)
        keep_up = partial(self._keep_up, archiver, self._upstream, is_continuous=False)
        try:
            self._upload(archiver, is_continuous=False)
        except Failure:  # A full bucket may need the space. A lasting error is raised below.
            if archiver.end.seq:
                with suppress(Failure):
                    keep_up()
        self._catch_up(archiver, target_seq)
        try:
            self._patiently(keep_up)
        finally:
            self._report(archiver, is_continuous=False)
        self._catch_up(archiver, target_seq)  # The review may have found lost objects.
        if archiver.guard.is_disputed:
            raise Refusal(archiver.guard.warning(self._upstream))
        return archiver

    def upload_rest(self) -> None:
        """Archive the writes that were waiting for the end of an interval, before an exit. Raises Failure."""
        self._catch_up(archiver := self._open(), self._upstream.acknowledged_seq())
        self._reporter.note(f"stopping; {archiver.folder.location} has seq {archiver.end.seq}")

    def _catch_up(self, archiver: Archiver, target_seq: int) -> None:
        is_behind = True
        while archiver.end.seq < target_seq or archiver.state == ARCHIVE_LOST:
            if not is_behind:
                self._system.sleep(UPLOAD_S)
            is_behind = self._patiently(partial(self._upload, archiver, is_continuous=False))

    def _patiently(self, step: Callable[[], T]) -> T:
        return Retrier(self._system, ONCE_PATIENCE_S, UPLOAD_S).repeat(step, on=Failure)

    def run(self) -> NoReturn:
        """Archive until the process is stopped. Raises Refusal."""
        announced, exit_s = None, -inf
        while True:
            started_s, is_behind = self._system.now_s(), False
            wake_s, may_wait = started_s + UPLOAD_S, started_s < self._upload_due_s - UPLOAD_S
            try:
                archiver = self._open()
                is_behind = self._upload(archiver, is_continuous=True, may_wait=may_wait)
            except Failure as error:
                if not isinstance(error, Refusal):
                    exit_s = inf
                elif (exit_s := min(exit_s, started_s + REFUSAL_PATIENCE_S)) < started_s:
                    raise
                if self._warn(f"the archive is falling behind, and the archiver keeps trying: {error}"):
                    announced = None
            else:
                exit_s = inf
                if is_behind or not may_wait:
                    self._upload_due_s = started_s if is_behind else started_s + self._interval_s
                wake_s = min(self._upload_due_s, started_s + LOOK_S)  # Each report renews the members' hold on the log.
                if archiver.guard.is_disputed:
                    self._warn(archiver.guard.warning(self._upstream))
                if announced is not archiver:
                    announced = archiver
                    self._reporter.note(f"archiving to {archiver.folder.location}, which has seq {archiver.end.seq}")
            self._start_upkeep()  # After an error too, because pruning can make room in a full bucket.
            if not is_behind:
                self._system.sleep(max(0.0, wake_s - self._system.now_s()))

    def _open(self) -> Archiver:
        store = self._store
        if self._archiver is None and is_cluster_folder(store):
            raise Refusal(f"{store.location} is the folder of one cluster; give the location that contains it")
        identity = self._upstream.identity()
        if self._archiver is None or self._archiver.folder.identity != identity:
            with suppress(StrayKey):
                self._note_other_clusters(identity)
            folder = WritableFolder(store, identity, self._reporter.warn, self._system)
            self._archiver = Archiver(folder, self._reporter)
        return self._archiver

    def _note_other_clusters(self, identity: str) -> None:
        if others := [each for each in identities_in(self._store) if each != identity]:
            self._reporter.note(
                f"{self._store.location} also has archives of other clusters, as it does after a restore. They stay "
                f"until you delete them: {', '.join(others)}"
            )

    def _upload(self, archiver: Archiver, *, is_continuous: bool, may_wait: bool = False) -> bool:
        """Upload the next run, and report the archive's state.

        An outage of the store is reported too, so that the members keep their log."""
        try:
            is_behind = archiver.upload_run(self._upstream, self._system.now_s(), may_wait=may_wait)
        except UnusableError:
            return True
        except Failure as error:
            if isinstance(error, (StoreFailure, StoreRefusal)) or archiver.state != ARCHIVE_OK:
                self._report(archiver, is_continuous)
            raise
        self._report(archiver, is_continuous)
        return is_behind

    def _report(self, archiver: Archiver, is_continuous: bool) -> None:
        # A first attempt with a wrong location must not turn the warning on.
        if archiver.end.seq or archiver.state != ARCHIVE_OK:
            interval_ms = int(self._interval_s * 1000) if self._interval_s > UPLOAD_S else 0
            with suppress(Failure):
                self._upstream.report(archiver.end.seq, archiver.state, interval_ms, is_continuous=is_continuous)

    def _start_upkeep(self) -> None:
        if self._upkeep is not None and self._upkeep.done():
            finished, self._upkeep, self._upkeep_due_s = self._upkeep, None, self._system.now_s() + UPKEEP_S
            try:
                finished.result()
            except Failure as error:
                self._warn(f"pruning, merging or uploading a checkpoint failed, and will be retried: {error}")
        archiver = self._archiver
        if self._upkeep or self._system.now_s() < self._upkeep_due_s or not (archiver and archiver.end.seq):
            return
        upstream = self._upstream.copy(archiver.folder.identity)

        def work() -> None:
            with closing(upstream):
                self._keep_up(archiver, upstream, is_continuous=True)

        self._upkeep = self._system.in_background(work)

    def _keep_up(self, archiver: Archiver, upstream: Upstream, *, is_continuous: bool) -> None:
        """Review the folder. Then run each task even if another one fails, and raise the first error."""
        folder, errors = archiver.folder, []
        try:
            windows = archiver.review(upstream)
        except UnusableError:
            return
        tasks = [
            partial(archiver.upload_checkpoint, upstream, windows[0]),
            *(partial(self._merge, folder, found) for found in windows),
            partial(self._prune, folder, windows[0], is_continuous),
        ]
        for task in tasks:
            try:
                with suppress(UnusableError):  # The next round does without that object.
                    task()
            except Failure as error:
                errors.append(error)
        if errors:
            raise errors[0]

    def _merge(self, folder: WritableFolder, found: Catalog) -> None:
        self._unless_locked("merging", partial(merge, folder, found, self._system.wall_ms()))

    def _prune(self, folder: WritableFolder, newest: Catalog, is_continuous: bool) -> None:
        """A single run has no next round, so it prunes until nothing is left."""
        if self._keep_ms is not None:
            step = partial(prune, folder, newest, self._keep_ms, self._system.wall_ms())
            while self._unless_locked("pruning", step) and not is_continuous:
                pass

    def _unless_locked(self, activity: str, task: Callable[[], T]) -> T | None:
        try:
            return task() if self._system.now_s() >= self._paused_until_s[activity] else None
        except DeletionRefusedError as error:
            self._paused_until_s[activity] = self._system.now_s() + LOCKED_PAUSE_S[activity]
            self._reporter.warn(f"{activity} is postponed, which does not affect uploads: {error}")
            return None

    def _warn(self, text: str) -> bool:
        """Report a problem, unless it was reported recently with other numbers. Return whether it is reported."""
        now_s, kind = self._system.now_s(), re.sub("[0-9a-f]+", "", text)
        self._warned_s = {each: at for each, at in self._warned_s.items() if at > now_s - REPEAT_S}
        if is_new := kind not in self._warned_s:
            self._warned_s[kind] = now_s
            self._reporter.warn(text)
        return is_new
