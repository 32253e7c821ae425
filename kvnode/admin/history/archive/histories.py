"""Finds out whether a folder has more than one history, and separates them.

A cluster that was cloned or rolled back from snapshots keeps its identity, and so its folder, but logs other records
at the same seqs. A *history* is a chain of objects that their checksums link, and is named after its last point.
Nothing in the folder shows which one is production's, so only the operator can choose.
"""

from __future__ import annotations

import re
from array import array
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property, partial
from itertools import islice

from kvnode.admin.errors import Refusal
from kvnode.admin.history.archive.catalog import Catalog
from kvnode.admin.history.archive.folder import Folder, UnusableError
from kvnode.admin.history.archive.names import Base, Point, Run
from kvnode.admin.history.relation import Outline, Relation, outline_of_object, relate
from kvnode.log.mark import RecordEnd

OVERLAPS_MAX = 16
"""How many of the newest overlaps are compared, except by `kvnode verify`. Each needs a download."""
_SUFFIX = re.compile(r"(.+)/history-([0-9]{1,19})-([0-9a-f]{8})/?")


def split_history(location: str) -> tuple[str, Point | None]:
    """Return a location without the suffix that chooses a history, and that history's last point."""
    found = _SUFFIX.fullmatch(location)
    return (found[1], Point(int(found[2]), int(found[3], 16))) if found else (location, None)


def location_of(folder: Folder, end: Point) -> str:
    return f"{folder.location}/history-{end.seq}-{end.checksum:08x}"


class Histories:
    """The histories in a catalog. Objects are downloaded only where their names leave a doubt."""

    def __init__(self, folder: Folder, found: Catalog) -> None:
        self._folder, self._found = folder, found
        self._gap_ends = {marker.last_seq for marker in found.skip_markers}

    # Detecting

    def are_several(self, overlaps_max: int | None = OVERLAPS_MAX) -> bool:
        """Whether the folder has more than one history.

        Release 0.5.0 recorded no conflicts, so the objects are compared too."""
        if self._found.conflicts or self._has_late_run_in_gap():
            return True
        for one, other in islice(self._overlaps(), overlaps_max):
            with suppress(UnusableError):
                if relate(self._outline(one), self._outline(other)) is Relation.DIVERGED:
                    return True
        return False

    def _has_late_run_in_gap(self) -> bool:
        """Whether some cluster logged a skipped seq later than another one made the checkpoint that covers it."""
        log, times = self._found.log, {base.seq: base.time_ms for base in self._found.bases}
        for gap in self._found.skip_markers:
            inside = log[log.count_ending_by(gap.first_seq - 1) : log.count_ending_by(gap.last_seq)]
            if inside and gap.last_seq in times and inside[-1].latest_ms > times[gap.last_seq]:
                return True
        return False

    def _overlaps(self) -> Iterator[tuple[Run | Base, Run | Base]]:
        """Yield each loose end with every other object that has its seq, the newest first."""
        for seq, one in reversed(self._loose_ends()):
            others: list[Run | Base] = [*self._runs_with(seq), *self._bases_at(seq)]
            yield from ((one, other) for other in others if other != one)

    def _loose_ends(self) -> list[tuple[int, Run | Base]]:
        """Return the objects at which a history may end, with their last seqs, in that order.

        Those are the checkpoints after gaps, and all runs except those that alone end where another one starts."""
        runs = self._found.usable_runs
        ending_at: dict[int, list[int]] = {}
        for index, (first_seq, last_seq) in enumerate(runs.seqs()):
            if len(ending_at.get(first_seq - 1, ())) == 1 and first_seq - 1 not in self._gap_ends:
                del ending_at[first_seq - 1]
            ending_at.setdefault(last_seq, []).append(index)
        ends: list[tuple[int, Run | Base]] = [(seq, runs[each]) for seq in ending_at for each in ending_at[seq]]
        ends += [(seq, base) for seq in self._gap_ends for base in self._bases_at(seq)]
        return sorted(ends, key=lambda end: end[0])

    def _runs_with(self, seq: int) -> list[Run]:
        return [self._found.usable_runs[index] for index in self._found.indexes_with(seq)]

    def _bases_at(self, seq: int) -> list[Base]:
        """Return the checkpoints that follow a gap at `seq`.

        Any other checkpoint than the one after a gap was uploaded after the run that has its seq."""
        return [base for base in self._found.bases if base.seq == seq] if seq in self._gap_ends else []

    # Separating

    def describe(self) -> dict[str, str]:
        """Return the location of each history, and what it can restore. A gap ends one, as it proves no ancestry."""
        shared = {conflict.shared for conflict in self._found.conflicts}
        described = {}
        for end in sorted({*self._ends(), *shared}):
            if spans := self.ending_at(end).spans():
                note = "; a cluster that has these writes could not archive any later ones" if end in shared else ""
                described[location_of(self._folder, end)] = f"{spans[-1]}{note}"
        return described

    def _ends(self) -> Iterator[Point]:
        for seq, last in [*self._loose_ends(), *((base.seq, base) for base in self._found.bases[-1:])]:
            with suppress(UnusableError):
                end = self._folder.end_of(last)
                if not any(self._has(run, end) for run in self._runs_with(seq + 1)):
                    yield end

    def ending_at(self, end: Point) -> Catalog:
        """Return the objects of one history. A reader still verifies each link that is assumed here."""
        found = self._found
        chain = array("I", self._ancestors(end))
        runs = found.usable_runs.select(reversed(chain))

        def belongs(base: Base) -> bool:
            if base.seq == end.seq:
                return self._has(base, end)
            if not runs or not runs[0].first_seq - 1 <= base.seq < end.seq:
                return False
            if base.seq not in self._gap_ends and len(found.indexes_with(base.seq)) <= 1:
                return True
            with suppress(UnusableError):
                return self._has(runs.starting_by(base.seq + 1)[-1], self._folder.end_of(base))
            return False

        return found.narrowed(runs, [*filter(belongs, found.bases)], end.seq)

    def _ancestors(self, end: Point) -> Iterator[int]:
        """Yield the indexes of the runs that lead to a point, the newest first."""
        runs = self._found.usable_runs
        indexes = [each for each in self._found.indexes_with(end.seq) if self._has(runs[each], end)]
        while indexes:
            first = self._follows_alone.rindex(False, 0, indexes[0] + 1)
            yield from range(indexes[0], first - 1, -1)
            run = runs[first]
            indexes = self._found.indexes_with(seq := run.first_seq - 1)
            if len(indexes) > 1 or seq in self._gap_ends or (indexes and runs[indexes[0]].last_seq != seq):
                start = Point(seq, self._folder.checksum_at(run, seq) or 0)
                indexes = [each for each in indexes if self._has(runs[each], start)]

    @cached_property
    def _follows_alone(self) -> bytearray:
        """For each usable run, whether the previous one ends right before it, and is the only object with that seq."""
        flags, previous_seq, earlier_seq = bytearray(), -1, -1
        for first_seq, last_seq in self._found.usable_runs.seqs():
            flags.append(earlier_seq < previous_seq == first_seq - 1 and previous_seq not in self._gap_ends)
            previous_seq, earlier_seq = last_seq, max(earlier_seq, previous_seq)
        return flags

    def _outline(self, stored: Run | Base) -> Outline:
        seq, checksum = self._folder.end_of(stored)
        return outline_of_object(RecordEnd(seq, 0, checksum), partial(self._folder.checksum_at, stored))

    def _has(self, stored: Run | Base, point: Point) -> bool:
        with suppress(UnusableError):
            return self._outline(stored).has(RecordEnd(point.seq, 0, point.checksum)) is True
        return False


class SeveralHistoriesError(Refusal):
    """Asks the operator for one of `locations`. `found` has the objects of all of them."""

    def __init__(self, folder: Folder, found: Catalog) -> None:
        described = Histories(folder, found).describe()
        unlisted = " No known state of the other cluster is archived here." if len(described) < 2 else ""
        choices = "".join(f"\n  {location}\n    {text}" for location, text in described.items())
        super().__init__(
            f"{folder.location} was used by clusters with different histories, as happens when one is cloned or rolled "
            f"back from snapshots.{unlisted} If your archiver has moved to a new location, use that. Otherwise give "
            f"one of these, whose last writes `kvnode inspect-log LOCATION --last 20` shows:{choices}"
        )
        self.found, self.locations = found, list(described)
