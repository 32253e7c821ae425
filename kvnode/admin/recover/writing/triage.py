"""Assigns each lost key to the plan or to a branch, or skips it. plan.py then looks at the live keys."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, starmap
from operator import lt, ne
from pathlib import Path

from kvclient.migration.pieces import LIST, SET, ZSET
from kvclient.migration.servers.server import Server
from kvnode.admin.errors import Refusal
from kvnode.admin.recover.finding.point import Later
from kvnode.admin.recover.finding.selection import Name, Tally
from kvnode.admin.recover.lost.bullmq import Queues, queue_among
from kvnode.admin.recover.lost.counters import Restart, live_restarts, logged_restarts
from kvnode.admin.recover.lost.dropped import in_no_queue
from kvnode.admin.recover.lost.lookalikes import lookalikes
from kvnode.admin.recover.lost.pauses import Pauses
from kvnode.admin.recover.lost.undo import Undo
from kvnode.admin.recover.values import StoredKey, keys_in
from kvnode.admin.recover.writing.celery import without_finished_tasks
from kvnode.admin.recover.writing.choice import Choice, OnConflict
from kvnode.admin.recover.writing.conflicts import Conflicts, DataCheck
from kvnode.admin.recover.writing.for_branch import Branches, ForBranch
from kvnode.admin.recover.writing.plan import Preview
from kvnode.admin.recover.writing.stages import Stages
from kvnode.log.checkpoint import key_entries
from kvnode.node.cache.rules import CacheRules
from kvnode.store.database import DATABASES
from kvnode.store.glob import matcher


class Triage:
    """Sorts out the keys of one recovery, and notes the reasons in `preview`.

    Call the public methods in order. They raise the errors of Server and Undo, and leave temporary files in `work`."""

    def __init__(self, server: Server, undo: Undo, later: Later, work: Path, choice: Choice) -> None:
        self._server, self._undo, self._later, self._work, self._choice = server, undo, later, work, choice
        self._skipped = CacheRules({} if undo.affected.scope.includes_cache else server.info)
        self._queues = Queues()
        self._restarts: list[Restart] = []
        self._in_other_branches: set[int] = set()
        self._waiting: set[Name] = set()
        self._for_branch = ForBranch((), set())
        self.preview = Preview(recovered=undo.recovered, reordered=undo.reordered)

    def sort(self, lost: Iterable[StoredKey], *, is_log_complete: bool, is_own: bool) -> None:
        """Read the lost keys, and find the counters that have restarted. `is_own` is false for another cluster's."""
        undo, pauses = self._undo, self._pauses()
        if self._skipped.is_declared:
            lost = self._without_cache(lost)
        self._stages = Stages(map(self._queues.examine, self._corrected(lost, pauses)), self._work / "lost")
        self.preview.resumed, self.preview.paused = pauses.resumed, pauses.left
        colliding: set[Name] = set()
        if not undo.replaces:
            # Safety: After a restore, both clusters have counted on from one value, and either may be ahead.
            is_undo = undo.point.undone is not None
            counts = ne if not is_own else lt if is_log_complete or undo.again or not is_undo else lambda *_: True
            live = [each for batch in self._stages.counters() for each in live_restarts(self._server, batch, counts)]
            found = {
                each[:2]: each for each in (*live, *logged_restarts(undo.point, self._later, undo.point.seq)[::-1])
            }
            self._restarts = [each for each in found.values() if not self._skipped.covers(*each.name, False)]
            names, kept_out = (each.name for each in self._restarts), chain(undo.superseded, undo.deleted_queues)
            colliding = self._queues.colliding(self._server, undo.timeline.restarted, names, kept_out, is_undo=is_undo)
        self._for_branch = ForBranch(self._choice.patterns, colliding)

    def settle_conflicts(self, branches: Branches) -> None:
        """Find the conflicts that the operator's choice leaves, and save the keys that are sent to a branch."""
        if not self._undo.again:  # Safety: Workers may have run the jobs in the branch of an earlier choice.
            self._in_other_branches = branches.keys_in_others(self._branch_names())
        self._find_conflicts()
        if (self.preview.conflicts or self._choice.seen) and self._choice.on_conflict is OnConflict.BRANCH:
            self._send_all_to_branch()
        else:
            self.preview.stops = not all(starmap(self._choice.accepts, self.preview.conflicts.names()))
        if self._for_branch and (first := next(rows := self._branch_rows(), None)):
            branches.save("queues", self._branch_names(), chain([first], rows))

    def _branch_names(self) -> list[object]:
        """Return what tells this branch from the others of its mistake. A narrower command shares that of BullMQ."""
        queues, patterns, scope = sorted(self._for_branch.queues), self._for_branch.patterns, self._undo.affected.scope
        return [*queues, *patterns, self._undo.point.option, scope.pattern, scope.db] if patterns else [*queues]

    def _find_conflicts(self) -> None:
        undo, preview = self._undo, self.preview
        # With restarted ids, a key that seems to be deleted or superseded may be lost after all.
        if undo.replaces or not (self._stages.count or preview.cached.count or undo.deleted or undo.superseded):
            return
        preview.conflicts = conflicts = Conflicts([each for each in self._restarts if not self._is_away(*each.name)])
        self._check_data()
        if undo.affected.spares_queues:
            conflicts.lookalikes = lookalikes(undo.point, undo.affected.scope, undo.queue_seqs, self._later)
        if self._choice.on_conflict is OnConflict.WARN:  # Safety: Workers would drop these jobs at once.
            self._waiting = {each.queue for each in conflicts.without_data if each.is_cache}

    def _check_data(self) -> None:
        undo, leaves_keys_out = self._undo, bool(self.preview.cached.count or self._for_branch)
        if undo.affected.is_whole and not leaves_keys_out:
            return
        rows: Iterable[StoredKey] = ()
        if undo.affected.spares_queues and leaves_keys_out:
            state = undo.point.source.state_at(undo.point.last_seq, place=self._work / "state")
            rows = (row for row in keys_in(key_entries(state.entries())) if row.type in (LIST, ZSET, SET))
        spared = Stages(rows, self._work / "spared").rows
        # A branch also gets the keys that clients have deleted since.
        deleted = {name for name in undo.deleted if self._for_branch.has(*name)}
        rows = (row for row in undo.for_branch().lost(self._work / "branch") if row[:2] in deleted) if deleted else ()
        revived = Stages(rows, self._work / "deleted").rows

        def lost(*types: bytes) -> Iterator[StoredKey]:
            return chain(self._rows_here(*types), revived(*types))

        check = DataCheck(self._server, lost, spared, self._for_branch, self._skipped)
        check.add_to(self.preview.conflicts, undo.point)

    def _send_all_to_branch(self) -> None:
        """Settle the conflicts, apart from those about keys that are not among the lost ones."""
        self._for_branch = ForBranch([b"*"], set())
        self.preview.conflicts = Conflicts(lookalikes=self.preview.conflicts.lookalikes)
        if not self._undo.affected.is_whole:
            self._check_data()

    def find_what_remains(self) -> None:
        """Note the keys that will be in no queue, and those that later writes keep out."""
        undo, preview = self._undo, self.preview
        preview.superseded, preview.deleted = Tally.of(self._here(undo.superseded)), Tally.of(self._here(undo.deleted))
        preview.deleted_queues, preview.resumed = self._here(undo.deleted_queues), preview.resumed - preview.colliding
        if undo.affected.spares_queues:
            point, kept_out = undo.point, set(undo.deleted_queues)

            def is_elsewhere(queue: Name) -> bool:
                is_left = not undo.affected.scope.has(*queue) or queue in kept_out
                # Among several undone entries, some may be a worker's, which no other run undoes.
                return self._is_away(*queue) or (is_left and point.last_seq == point.seq + 1)

            preview.unqueued = in_no_queue(point, is_elsewhere, self._rows_here, self._later, self._work / "queues")

    def batches(self) -> tuple[Iterator[list[StoredKey]], Iterator[list[StoredKey]]]:
        """Return the keys for the plan: the counters that clients must not restart meanwhile, and then the rest."""
        known, choice, stages = [[row] for row in self._queues.counters.values()], self._choice, self._stages

        def counters(*, is_accepted: bool) -> Iterator[list[StoredKey]]:
            for batch in stages.counters():
                rest = [row for row in batch if not self._queues.is_counter(row)] if known else batch
                yield rest if choice.accepts_all else [row for row in rest if choice.accepts(row[:2]) == is_accepted]

        guarded = () if choice.accepts_all else counters(is_accepted=False)
        return self._for_plan(known, guarded), self._for_plan(counters(is_accepted=True), stages.others())

    def _branch_rows(self) -> Iterator[StoredKey]:
        """Yield the keys for the branch in order. Raises Refusal if a pattern matches none."""
        preview, unused = self.preview, {pattern: matcher(pattern) for pattern in self._choice.patterns}
        pauses = self._pauses()
        for row in self._corrected(self._undo.for_branch().lost(self._work / "branch"), pauses):
            if self._for_branch.has(row.db, row.name):
                unused = {pattern: matches for pattern, matches in unused.items() if not matches(row.name)}
                if hash(row[:2]) not in self._in_other_branches:
                    preview.for_branch.add(row.db, [row.name])
                    preview.colliding.update(filter(None, [queue_among(self._for_branch.queues, row.db, row.name)]))
                    yield row
        for pattern in unused:  # Safety: After a typing error, the keys would be written to the cluster.
            raise Refusal(f"--to-branch {pattern.decode(errors='replace')!r} matches none of the lost keys")

    def _for_plan(self, *parts: Iterable[list[StoredKey]]) -> Iterator[list[StoredKey]]:
        for batch in chain(*parts):
            if self._for_branch or self._in_other_branches or self._waiting:
                for row in batch:
                    self.preview.in_other_branch.add(row.db, [row.name] * (hash(row[:2]) in self._in_other_branches))
                batch = [row for row in batch if not self._is_away(*row[:2]) and row[:2] not in self._waiting]
            if batch:
                yield batch

    def _is_away(self, db: int, key: bytes) -> bool:
        return self._for_branch.has(db, key) or hash((db, key)) in self._in_other_branches

    def _here(self, names: list[Name]) -> list[Name]:
        return [name for name in names if not self._is_away(*name)]

    def _rows_here(self, *types: bytes) -> Iterator[StoredKey]:
        """Yield the lost keys of these types that no other branch has."""
        return (row for row in self._stages.rows(*types) if hash(row[:2]) not in self._in_other_branches)

    def _pauses(self) -> Pauses:
        undone, flushes = self._undo.point.undone, self._undo.timeline.flushes
        return Pauses({db for db in range(DATABASES) if undone and not any(seq in undone for seq in flushes[db])})

    def _corrected(self, lost: Iterable[StoredKey], pauses: Pauses) -> Iterable[StoredKey]:
        """Apply what is known about Celery and BullMQ."""
        if self._undo.point.undone and not self._undo.again:
            lost = without_finished_tasks(self._server, lost)
        return pauses.without_pauses(lost) if self._undo.affected.has_deleted_keys else lost

    def _without_cache(self, lost: Iterable[StoredKey]) -> Iterator[StoredKey]:
        """Leave out the cache keys.

        Safety: Deleting a missing key logs nothing, so the log does not show that a value was invalidated since."""
        for row in lost:
            if self._skipped.covers(row.db, row.name, row.expires_ms > 0):
                self.preview.cached.add(row.db, [row.name])
            else:
                yield row
