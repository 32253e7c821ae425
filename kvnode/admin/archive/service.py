"""The loop of `kvnode archive`: when to upload, when to prune, and what to do after an error."""

from __future__ import annotations

import re
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import closing, suppress
from functools import partial
from math import inf
from typing import NoReturn, TypeVar

from kvnode.admin.archive.archiver import Archiver
from kvnode.admin.archive.folder import Folder, UnusableError, identities_in, is_cluster_folder
from kvnode.admin.archive.pruning import merge, prune
from kvnode.admin.archive.stores.store import Store, StoreFailure, StoreRefusal
from kvnode.admin.archive.upstream import Upstream
from kvnode.admin.cluster.retrying import Retrier
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.reporter import Reporter

T = TypeVar("T")

UPLOAD_S = 1.0
UPKEEP_S = 60.0
"""The pause between rounds of pruning, merging and uploading checkpoints."""
ONCE_PATIENCE_S = 15.0
REFUSAL_PATIENCE_S = 20.0
"""A running archiver exits after being refused for this long, so that a restart reads its credentials again."""
REPEAT_S = 300.0
"""How often a lasting problem is reported."""


class Service:
    """Runs an archiver, once or continuously, and keeps its folder small.

    If `keep_ms` is None, no history is deleted."""

    def __init__(self, store: Store, upstream: Upstream, keep_ms: int | None, reporter: Reporter) -> None:
        self._store = store
        self._upstream = upstream
        self._system = upstream.system
        self._keep_ms = keep_ms
        self._reporter = reporter
        self._archiver: Archiver | None = None
        self._warned_s: dict[str, float] = {}  # when each kind of problem was last reported
        self._upkeep: Future[None] | None = None  # the round that runs in the background, if any
        self._upkeep_due_s = -inf

    def run_once(self) -> Archiver:
        """Archive every write that was acknowledged before the call. Raises Failure."""
        archiver = self._patiently(self._open)
        upload = partial(self._upload, archiver, is_continuous=False)
        if self._keep_ms is not None:
            with suppress(Failure):  # A full bucket may need the space. A lasting error is raised below.
                prune(archiver.folder, self._keep_ms, self._system.wall_ms())
        target_seq = self._patiently(self._upstream.acknowledged_seq)
        is_behind = self._patiently(upload)
        while archiver.end.seq < target_seq:
            self._system.sleep(0 if is_behind else UPLOAD_S)
            is_behind = self._patiently(upload)
        self._patiently(lambda: self._keep_up(archiver, self._upstream))
        return archiver

    def _patiently(self, step: Callable[[], T]) -> T:
        return Retrier(self._system, ONCE_PATIENCE_S, UPLOAD_S).repeat(step, on=Failure)

    def run(self) -> NoReturn:
        """Archive until the process is stopped. Raises Refusal."""
        announced, exit_s = None, -inf
        while True:
            started_s, is_behind = self._system.now_s(), False
            try:
                archiver = self._open()
                is_behind = self._upload(archiver, is_continuous=True)
            except Failure as error:
                if not isinstance(error, Refusal):
                    exit_s = inf
                elif (exit_s := min(exit_s, started_s + REFUSAL_PATIENCE_S)) < started_s:
                    raise
                if self._warn(f"the archive is falling behind, and the archiver keeps trying: {error}"):
                    announced = None
            else:
                exit_s = inf
                if announced is not archiver:
                    announced = archiver
                    self._reporter.note(f"archiving to {archiver.folder.location}, which has seq {archiver.end.seq}")
            self._start_upkeep()  # After an error too, because pruning can make room in a full bucket.
            if not is_behind:
                self._system.sleep(max(0.0, started_s + UPLOAD_S - self._system.now_s()))

    def _open(self) -> Archiver:
        store = self._store
        if self._archiver is None and is_cluster_folder(store):
            raise Refusal(f"{store.location} is the folder of one cluster; give the location that contains it")
        identity = self._upstream.identity()
        if self._archiver is None or self._archiver.folder.identity != identity:
            if others := [each for each in identities_in(store) if each != identity]:
                self._reporter.note(
                    f"{store.location} also has archives of other clusters, as it does after a restore. They stay "
                    f"until you delete them: {', '.join(others)}"
                )
            self._archiver = Archiver(Folder(store, identity, self._reporter.warn, self._system), self._reporter)
        return self._archiver

    def _upload(self, archiver: Archiver, *, is_continuous: bool) -> bool:
        """An outage of the store is reported too, so that the members keep their log."""
        try:
            is_behind = archiver.upload_run(self._upstream, self._system.now_s())
        except UnusableError:
            return True
        except (StoreFailure, StoreRefusal):
            self._report(archiver, is_continuous)
            raise
        self._report(archiver, is_continuous)
        return is_behind

    def _report(self, archiver: Archiver, is_continuous: bool) -> None:
        if archiver.end.seq:  # A first attempt with a wrong location must not turn the warning on.
            with suppress(Failure):
                self._upstream.report(archiver.end.seq, is_continuous=is_continuous)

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
                self._keep_up(archiver, upstream)

        self._upkeep = self._system.in_background(work)

    def _keep_up(self, archiver: Archiver, upstream: Upstream) -> None:
        """Run each task even if another one fails, and raise the first error."""
        folder, errors = archiver.folder, []
        pruning = [] if self._keep_ms is None else [partial(prune, folder, self._keep_ms, self._system.wall_ms())]
        for task in (partial(archiver.review, upstream), *pruning, partial(merge, folder, self._system.wall_ms())):
            try:
                with suppress(UnusableError):  # The next round does without that object.
                    task()
            except Failure as error:
                errors.append(error)
        if errors:
            raise errors[0]

    def _warn(self, text: str) -> bool:
        """Report a problem, unless it was reported recently with other numbers. Return whether it is reported."""
        now_s, kind = self._system.now_s(), re.sub("[0-9a-f]+", "", text)
        self._warned_s = {each: at for each, at in self._warned_s.items() if at > now_s - REPEAT_S}
        if is_new := kind not in self._warned_s:
            self._warned_s[kind] = now_s
            self._reporter.warn(text)
        return is_new
