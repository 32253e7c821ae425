"""Fills one gap in a log that is under repair. Memory use is bounded regardless of the size of the gap.

Let L be the file with the last valid record before the gap, and R the file with the first valid record after it. A
segment file is named after its first seq. The drafts (replacement files) are written in this order:

  * If L and R are the same file, its draft holds the valid prefix, the missing records and the rest of the file.
  * Otherwise, the missing records before R's first seq come first. If L ends with garbage, they follow L's valid prefix
    in a draft of L. If L ends cleanly or does not exist, they start a new segment. Drafts roll over to new ones
    when they are full, and after each checkpoint.
  * Then, unless R is intact from its header on, its draft gets a new header, the remaining missing records and the rest
    of the file.

Files between L and R contain nothing usable. All drafts are written and verified first. Those files are then moved to
discarded/, last to first, and the drafts are renamed into place, first to last. Each step is durable, so a crash at any
point leaves the same gap or a smaller one.
"""

from __future__ import annotations

from collections.abc import Sequence

from kvnode.log.checkpoint import checkpoint_seqs
from kvnode.log.damage import Gap
from kvnode.log.discard import move_segments
from kvnode.log.errors import DoesNotFit
from kvnode.log.files import Files
from kvnode.log.identity import Identity
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord, Record, encode_header, split
from kvnode.log.repair.draft import Draft
from kvnode.log.repair.layout import Break
from kvnode.log.repair.runs import SegmentRuns
from kvnode.log.segment import header_after, segment_name


def select_missing_records(gap: Gap, at: RecordEnd, offered: bytes) -> tuple[list[Record], RecordEnd]:
    """Validate fetched records, and return those that belong in the gap and the end of the last one.

    `offered` must continue from `at`, which is `gap.before` on the first call. Records past the gap are ignored. The
    last record of the gap must chain to the valid record after it. Returns at least one record or raises DoesNotFit.
    """
    try:
        records = split(offered)
    except BadRecord as bad:
        raise DoesNotFit("within", f"the fetched records are corrupt: {bad}") from None
    missing = [record for record in records if record.last_seq <= gap.last_seq]
    if not missing or (missing[0].first_seq, missing[0].prev_checksum) != (at.seq + 1, at.checksum):
        raise DoesNotFit("before", f"the fetched records do not follow the record that ends at seq {at.seq}")
    last = missing[-1]
    is_end = last.last_seq == gap.last_seq
    if not is_end and len(missing) < len(records):
        raise DoesNotFit("after", f"a fetched record extends past the end of the gap at seq {gap.last_seq}")
    if is_end and (last.checksum != gap.next_prev_checksum or last.term > gap.next_term):
        raise DoesNotFit("after", f"the record at seq {gap.next_seq} does not follow the fetched records")
    return missing, RecordEnd(last.last_seq, last.term, last.checksum)


class GapFiller:
    """Writes the drafts that fill one gap and swaps them in.

    `end` is the end of the last record written, initially that of the last record before the gap. `unusable_files` are
    the files inside the gap, which contain nothing usable.

    `take` may raise DoesNotFit. All other exceptions come from the disk. Call `discard` after any exception.
    """

    def __init__(
        self, files: Files, identity: Identity, segments: Sequence[SegmentRuns], place: Break, segment_bytes: int
    ) -> None:
        self.gap = place.gap
        self.end = place.gap.before
        self.drafts: list[Draft] = []
        self._files = files
        self._identity = identity
        self._segment_bytes = segment_bytes
        self._checkpoint_seqs = checkpoint_seqs(files, place.right.path.parent)
        self._left, self._right = place.left, place.right
        by_path = {segment.path: segment for segment in segments}
        self._right_file = by_path[place.right.path]
        self._is_within_one = place.left is not None and place.left.path == place.right.path
        self._has_begun_right = False
        self.unusable_files = [
            segment.path
            for segment in segments
            if (place.left is None or segment.path > place.left.path) and segment.path < place.right.path
        ]
        has_junk = place.left is not None and place.left.end < by_path[place.left.path].end
        self._rewrites_left = self._is_within_one or has_junk

    @property
    def is_complete(self) -> bool:
        return self.end.seq == self.gap.last_seq

    def begin(self) -> None:
        """Copy the valid data before the gap. Must be called first."""
        left = self._left
        if left is not None and self._rewrites_left:
            self._begin(left.path.name).copy(left.path, 0, left.end)

    def take(self, records: Sequence[Record]) -> None:
        """Write the next records of the gap, as returned by `select_missing_records`. Raises DoesNotFit."""
        for record in records:
            self._place(record)
            self.end = RecordEnd(record.last_seq, record.term, record.checksum)

    def finish(self) -> None:
        """Copy the data after the filled gap, and make all drafts durable under their temporary names."""
        right = self._right
        if not self._is_within_one and not self._has_begun_right and not self._is_right_good():
            self._begin_right()
        if self._is_within_one or self._has_begun_right:
            self.drafts[-1].copy(right.path, right.start, self._right_file.end)
        for draft in self.drafts:
            draft.finish()

    def publish(self) -> None:
        """Replace the segment files with the drafts, in the order that the module docstring describes."""
        move_segments(self._files, self.unusable_files)
        for draft in self.drafts:
            draft.publish()

    def discard(self) -> None:
        for draft in self.drafts:
            draft.discard()

    def _place(self, record: Record) -> None:
        name = self._right_file.first_seq
        if not self._is_within_one and record.last_seq >= name:
            if record.first_seq < name:
                raise DoesNotFit("after", f"{record} crosses the segment boundary at seq {name}")
            if not self._has_begun_right:
                self._begin_right()
        elif not self.drafts or (not self._is_within_one and self._starts_segment(record)):
            self._begin(segment_name(record.first_seq), has_header=True)
        self.drafts[-1].write(record.raw)

    def _starts_segment(self, record: Record) -> bool:
        """Whether the record gets a new draft. A checkpoint is a restore point only if a segment starts after it."""
        draft = self.drafts[-1]
        is_due = draft.size + record.size > self._segment_bytes or record.first_seq - 1 in self._checkpoint_seqs
        return is_due and draft.path.name != segment_name(record.first_seq)

    def _begin_right(self) -> None:
        self._begin(self._right.path.name, has_header=True)
        self._has_begun_right = True

    def _begin(self, name: str, *, has_header: bool = False) -> Draft:
        """Start the next draft, which continues the log from `self.end`."""
        draft = Draft(self._files, self._right.path.with_name(name))
        self.drafts.append(draft)
        if has_header:
            draft.write(encode_header(header_after(self.end, self._identity)))
        return draft

    def _is_right_good(self) -> bool:
        header = self._right_file.header
        return self._right.has_header and header is not None and header.prev_term == self.end.term
