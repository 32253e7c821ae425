"""Corrupts every byte of a small log with three segments, and truncates each segment at every length.

Recovery must never replay a corrupt record or silently lose one that the durable marker covers. It must classify each
fault as one of these:

- A gap, if valid data follows it. Recovery changes nothing, and repair from an intact copy restores the records byte
  for byte.
- A torn write, if no valid data follows and it is above the durable marker. Recovery keeps exactly the records before
  it and saves a copy of the truncated bytes. The node remains a voter.
- A corrupt tail, if no valid data follows and it is at or below the marker. Recovery keeps the records before it, and
  the node becomes a non-voter.

A crash can also leave valid data after a torn write. test_wal_power_loss.py covers that case.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import pytest

from kvnode.log.damage import Gap
from kvnode.log.discard import DISCARDED
from kvnode.log.errors import DamageError
from kvnode.log.record import Record, encode, encode_header
from tests.support.forms import size
from tests.support.log.memory_disk import MemoryDisk
from tests.support.log.memory_logs import DIRECTORY, chain, make_log, open_memory, raws, segment_paths
from tests.support.log.repairable_log import (
    LOG,
    MARKS,
    RECORDS,
    SEGMENTS,
    copy_of_log,
    end_of,
    identity_of,
    mark_of,
    repair_gaps,
    segments_of,
    survey_log,
)


@dataclass
class Layout:
    """One segment of the test log. `starts` has its records' offsets, and `before` counts the records before it."""

    path: Path
    data: bytes
    starts: list[int]
    before: int

    def __str__(self) -> str:
        return self.path.stem.lstrip("0")

    @property
    def end(self) -> int:
        """The number of records in the log up to the end of this segment."""
        return self.before + len(self.starts)

    def good_in(self, data: bytes) -> int:
        """Return `good_until` for the first offset at which `data` differs from this segment."""
        pairs = enumerate(zip(self.data, data, strict=False))
        return self.good_until(next((at for at, (a, b) in pairs if a != b), min(len(self.data), len(data))))

    def good_until(self, offset: int) -> int:
        """Return the number of records in the log that end before `offset`, or -1 if it is in the header."""
        if offset < self.starts[0]:
            return -1
        return self.before + sum(start <= offset for start in self.starts) - (0 if offset == len(self.data) else 1)

    def ends_cleanly(self, data: bytes) -> bool:
        """Whether `data` is this segment truncated at a record boundary, apart from trailing zeros."""
        return data.rstrip(b"\0") in [self.data[:start].rstrip(b"\0") for start in self.starts]


def layouts() -> list[Layout]:
    found = []
    count = 0
    for path in SEGMENTS:
        data = bytes(LOG.file(path).data)
        starts = [data.index(record.raw) for record in RECORDS if record.raw in data]
        found.append(Layout(path, data, starts, count))
        count += len(starts)
    return found


LAYOUTS = layouts()


def test_fixture_log_has_three_segments() -> None:
    assert [len(layout.starts) for layout in LAYOUTS] == [6, 5, 1]
    assert LAYOUTS[-1].end == len(RECORDS)


def check_torn(disk: MemoryDisk, good: int, what: str) -> None:
    """Check that recovery truncates a torn write after the first `good` records, without demoting the node."""
    found = survey_log(disk)
    assert (found.torn is not None, found.gaps, found.tail_damage) == (True, [], None), what
    assert found.last_seq == end_of(RECORDS[:good]).seq, what
    assert [finding.severity for finding in found.findings] == ["WARNING"], what
    seen: list[Record] = []
    recovered = open_memory(disk, seen=seen)
    assert raws(seen) == raws(RECORDS[:good]), what
    assert recovered.cut is not None, what
    assert recovered.findings == [str(recovered.cut)], what
    assert identity_of(disk).set_aside == "", what
    assert survey_log(disk.copy()).findings == [], what


def check_gap(
    disk: MemoryDisk,
    first: int,
    after: int,
    what: str,
    *,
    read_first: list[bytes] | None = None,
    splits: bool = False,
) -> Gap:
    """Check that exactly RECORDS[first:after] are reported as a gap, and that repair restores them.

    Recovery must replay the records before the gap, or `read_first` if given, and then fail. With `splits`, repair
    cannot tell that the missing records belong to the preceding segment, so it must put them in a new one.
    """
    found = survey_log(disk)
    assert (found.torn, found.tail_damage, len(found.gaps)) == (None, None, 1), what
    gap = found.gaps[0]
    assert gap.before == end_of(RECORDS[:first]), what
    assert gap.next_seq == (RECORDS[after].first_seq if after < len(RECORDS) else RECORDS[-1].last_seq + 1), what
    assert gap.next_prev_checksum == end_of(RECORDS[:after]).checksum, what
    assert (gap.first_seq, gap.last_seq) == (gap.before.seq + 1, gap.next_seq - 1), what
    assert (found.last_seq, found.end.checksum) == (RECORDS[-1].last_seq, RECORDS[-1].checksum), what
    assert [finding.severity for finding in found.findings] == ["FAILURE"], what
    before = disk.contents()
    seen: list[Record] = []
    with pytest.raises(DamageError) as caught:
        open_memory(disk, seen=seen)
    assert caught.value.gaps == (gap,), what
    assert raws(seen) == (raws(RECORDS[:first]) if read_first is None else read_first), what
    assert disk.contents() == before, what
    assert repair_gaps(disk) == 1, what
    if splits:
        assert len(segments_of(disk)) == len(SEGMENTS) + 1, what
    else:
        assert segments_of(disk) == segments_of(LOG), what
    check_intact(disk, len(RECORDS), what)
    assert identity_of(disk).set_aside == "", what
    return gap


def check_corrupt_tail(disk: MemoryDisk, good: int, what: str) -> None:
    """Check that recovery keeps the first `good` records and makes the node a non-voter."""
    found = survey_log(disk)
    assert (found.torn, found.gaps) == (None, []), what
    assert found.tail_damage is not None, what
    assert found.last_seq == end_of(RECORDS[:good]).seq, what
    seen: list[Record] = []
    recovered = open_memory(disk, seen=seen)
    assert raws(seen) == raws(RECORDS[:good]), what
    assert recovered.identity == identity_of(disk), what
    assert not recovered.identity.may_vote, what
    assert recovered.identity.set_aside, what
    assert not recovered.is_empty, what
    assert recovered.findings, what
    assert recovered.commit_seq <= recovered.last_seq, what
    assert mark_of(disk) == end_of(RECORDS[:good]), what
    check_intact(disk, good, what)


def check_intact(disk: MemoryDisk, count: int, what: str) -> None:
    """Check that a restart replays the first `count` records and finds no problems."""
    again: list[Record] = []
    recovered = open_memory(disk.copy(), seen=again)
    assert raws(again) == raws(RECORDS[:count]), what
    assert (recovered.cut, recovered.findings) == (None, []), what


def check_corrupt_byte(disk: MemoryDisk, layout: Layout, offset: int, synced: int, what: str) -> None:
    """Check the outcome of corrupting the segment's byte at `offset`."""
    good = layout.good_until(offset)
    if good < 0:
        check_gap(disk, layout.before, layout.before, what)
    elif good < len(RECORDS) - 1:
        check_gap(disk, good, good + 1, what)
    elif good >= synced:
        check_torn(disk, good, what)
    else:
        check_corrupt_tail(disk, good, what)


@pytest.mark.parametrize("synced", size([len(RECORDS)], [0, 6, len(RECORDS)]))
def test_corruption_of_any_byte_is_detected(synced: int) -> None:
    """The position of the durable marker matters only in the last segment."""
    for layout in LAYOUTS[-1:] if synced else LAYOUTS:
        for offset in range(len(layout.data)):
            disk = copy_of_log(synced)
            change = bytes([layout.data[offset] ^ 0xFF])
            disk.put(layout.path, layout.data[:offset] + change + layout.data[offset + 1 :])
            check_corrupt_byte(
                disk, layout, offset, synced, f"byte {offset} of {layout.path.name}, marker after {synced}"
            )


TAILS = {"nothing": b"", "zeros": bytes(4096), "garbage": b"\xffjunk\x92\xce" * 9}


@pytest.mark.parametrize("synced", [0, 9, 11, len(RECORDS)])
@pytest.mark.parametrize("tail", TAILS)
def test_last_segment_truncated_at_any_length_keeps_complete_records(synced: int, tail: str) -> None:
    layout = LAYOUTS[-1]
    for length in range(0, len(layout.data), size(5, 1)):
        what = f"truncated at {length}, then {tail}, marker after {synced}"
        disk = copy_of_log(synced)
        disk.put(layout.path, layout.data[:length] + TAILS[tail])
        good = layout.good_in(layout.data[:length] + TAILS[tail])
        if good < 0:
            # A crash never leaves a segment without a complete header, so this is corruption.
            check_corrupt_tail(disk, layout.before, what)
        elif layout.ends_cleanly(layout.data[:length] + TAILS[tail]) and good >= synced:
            check_intact(disk, good, what)
        elif good >= synced:
            check_torn(disk, good, what)
        else:
            check_corrupt_tail(disk, good, what)


@pytest.mark.parametrize(("layout", "synced"), [(LAYOUTS[0], 0), (LAYOUTS[1], len(RECORDS))], ids=["first", "middle"])
@pytest.mark.parametrize("tail", TAILS)
def test_earlier_segment_truncated_at_any_length_is_a_gap(layout: Layout, synced: int, tail: str) -> None:
    for length in range(0, len(layout.data), size(5, 1)):
        what = f"{layout.path.name} truncated at {length}, then {tail}, marker after {synced}"
        disk = copy_of_log(synced)
        disk.put(layout.path, layout.data[:length] + TAILS[tail])
        good = layout.good_in(layout.data[:length] + TAILS[tail])
        is_clean = layout.ends_cleanly(layout.data[:length] + TAILS[tail])
        check_gap(disk, max(good, layout.before), layout.end, what, splits=is_clean and good > layout.before)


LONG = chain(3000, entries=1)


def long_log(batch: int) -> MemoryDisk:
    """Return a disk with LONG in one segment, written `batch` records at a time.

    The durable marker is still that of an empty log, as it can be after a power failure.
    """
    disk = MemoryDisk()
    log = open_memory(disk, segment_bytes=1 << 30).log
    log.save_hard_state(1, None)
    for start in range(0, len(LONG), batch):
        log.append(LONG[start : start + batch])
    log.close()
    stopped = disk.copy()
    stopped.put(DIRECTORY / "mark", MARKS[0])
    return stopped


def overwrite(disk: MemoryDisk, offset: int, data: bytes) -> int:
    """Overwrite the segment at `offset` and return the number of records that end before it."""
    (path,) = segment_paths(disk)
    old = bytes(disk.file(path).data)
    disk.put(path, old[:offset] + data + old[offset + len(data) :])
    return sum(old.index(record.raw) + record.size <= offset for record in LONG)


def test_bit_rot_above_the_marker_does_not_truncate_later_records() -> None:
    """Later records show that the corrupt one was committed, so this node may have acknowledged it."""
    disk = long_log(1)
    good = overwrite(disk, 9000, b"\xff")
    (gap,) = survey_log(disk).gaps
    assert (gap.first_seq, gap.last_seq) == (good + 1, good + 1)
    with pytest.raises(DamageError):
        open_memory(disk)
    assert repair_gaps(disk, LONG) == 1
    seen: list[Record] = []
    assert open_memory(disk, seen=seen).findings == []
    assert raws(seen) == raws(LONG)


def test_corruption_before_a_later_segment_is_not_a_torn_write() -> None:
    """A segment is durable before the next one is created, even if none of its records is known to be committed."""
    records: list[Record] = []
    for seq in range(1, 13):
        checksum = records[-1].checksum if records else 0
        records.append(encode(checksum, seq, 1, 1000, 0, [["SET", b"k", b"v" * 50]]))
    disk = make_log(records, synced=0)
    path = segment_paths(disk)[-2]
    disk.put(path, bytes(disk.file(path).data).rstrip(b"\0")[:-1] + b"\xff")
    found = survey_log(disk)
    assert (found.torn, len(found.gaps), found.last_seq) == (None, 1, 12)


def test_torn_write_of_many_records_is_truncated() -> None:
    """A follower that catches up writes many committed records at once.

    Later records then show the invalid one as committed, but a whole sector of zeros identifies the write as torn.
    """
    disk = long_log(len(LONG))
    good = overwrite(disk, 9216, bytes(512))
    found = survey_log(disk)
    assert (found.gaps, found.tail_damage, found.last_seq) == ([], None, good)
    recovered = open_memory(disk)
    assert (recovered.last_seq, recovered.is_damaged, recovered.identity.set_aside) == (good, False, "")


@pytest.mark.parametrize("zeros", [(9000, 400), (9300, 512)])
def test_zeros_that_cover_no_whole_sector_are_not_a_torn_write(zeros: tuple[int, int]) -> None:
    disk = long_log(len(LONG))
    overwrite(disk, zeros[0], bytes(zeros[1]))
    assert survey_log(disk).gaps


def test_zeroed_sector_far_from_the_end_is_not_a_torn_write(monkeypatch: pytest.MonkeyPatch) -> None:
    """The sector is more than the largest write away from the end, so the last write cannot have included it."""
    monkeypatch.setattr("kvnode.log.repair.layout.WRITE_BYTES_MAX", 100_000)
    disk = long_log(1)
    overwrite(disk, 9216, bytes(512))
    assert survey_log(disk).gaps
    with pytest.raises(DamageError):
        open_memory(disk)


def test_torn_tail_is_saved_in_a_copy_and_reported() -> None:
    disk = copy_of_log(9)
    layout = LAYOUTS[-1]
    disk.put(layout.path, layout.data[:-5])
    recovered = open_memory(disk)
    offset = layout.starts[-1]
    assert recovered.cut is not None
    assert (recovered.cut.path, recovered.cut.offset) == (layout.path, offset)
    assert recovered.cut.size == len(layout.data) - 5 - offset
    assert recovered.cut.first_seq == RECORDS[-1].first_seq
    assert recovered.cut.copy.parent == DIRECTORY / DISCARDED
    assert bytes(disk.file(recovered.cut.copy).data).endswith(layout.data[offset:-5])
    assert str(recovered.cut.copy) in str(recovered.cut)


@pytest.mark.parametrize("count", [1, 700, 1 << 20])
def test_trailing_zeros_are_treated_as_preallocated_space(count: int) -> None:
    disk = copy_of_log(11)
    layout = LAYOUTS[-1]
    disk.put(layout.path, layout.data + bytes(count))
    assert survey_log(disk).findings == []
    recovered = open_memory(disk)
    assert (recovered.cut, recovered.findings) == (None, [])
    follow = encode(recovered.last_checksum, recovered.last_seq + 1, recovered.last_term, 0, 0, [["NOOP"]])
    recovered.log.append([follow])
    assert bytes(disk.file(layout.path).data).startswith(layout.data + follow.raw)
    recovered.log.close()
    assert bytes(disk.file(layout.path).data) == layout.data + follow.raw


@pytest.mark.parametrize(
    ("tail", "reason_suffix"),
    [
        (RECORDS[-1].raw[:-1], "the log ends with an incomplete record"),
        (RECORDS[-1].raw[:7], "the log ends with an incomplete record"),
        (b"\x92", "the log ends with an incomplete record"),
        (b"*3\r\n$3\r\nSET\r\n", "the log ends with garbage"),
        (RECORDS[-1].raw[:-1] + b"\x55", "the log ends with a record whose checksum is wrong"),
        (b"junk" + RECORDS[-1].raw, "the log ends with garbage, and valid records follow"),
        (RECORDS[-1].raw[:-1] + b"\x55" + RECORDS[-1].raw, "checksum is wrong, and valid records follow"),
        (b"junk" + RECORDS[0].raw, "the log ends with garbage"),
    ],
)
def test_truncation_report_describes_the_torn_tail(tail: bytes, reason_suffix: str) -> None:
    disk = copy_of_log(11)
    layout = LAYOUTS[-1]
    disk.put(layout.path, layout.data[: layout.starts[-1]] + tail)
    found = survey_log(disk)
    assert found.torn is not None
    cut = open_memory(disk).cut
    assert cut is not None
    assert cut.reason == found.torn.reason
    assert cut.reason.endswith(reason_suffix)


@pytest.mark.parametrize("synced", [0, len(RECORDS)])
def test_missing_earlier_segment_is_a_gap(synced: int) -> None:
    for layout in LAYOUTS[:-1]:
        disk = copy_of_log(synced)
        disk.remove(layout.path)
        gap = check_gap(disk, layout.before, layout.end, f"{layout.path.name} missing, marker after {synced}")
        assert "the previous segment is missing" in str(gap)


def test_missing_last_segment_is_detected_by_the_marker() -> None:
    disk = copy_of_log()
    disk.remove(SEGMENTS[-1])
    check_corrupt_tail(disk, LAYOUTS[-1].before, "the last segment is missing")
    above_the_marker = copy_of_log(11)
    above_the_marker.remove(SEGMENTS[-1])
    check_intact(above_the_marker, LAYOUTS[-1].before, "a lost segment above the marker cannot be detected")


def test_two_adjacent_missing_segments_are_one_gap() -> None:
    disk = copy_of_log()
    disk.remove(SEGMENTS[0])
    disk.remove(SEGMENTS[1])
    check_gap(disk, 0, LAYOUTS[-1].before, "the first two segments are missing")


def test_losing_all_segments_makes_the_node_a_non_voter() -> None:
    disk = copy_of_log()
    for path in SEGMENTS:
        disk.remove(path)
    check_corrupt_tail(disk, 0, "no segment")


@pytest.mark.parametrize("synced", [11, len(RECORDS)])
def test_misplaced_valid_record_is_corruption_even_above_the_marker(synced: int) -> None:
    last, before_last = RECORDS[-1], RECORDS[-2]
    wrong_chain = encode(before_last.checksum ^ 1, last.first_seq, 1, 0, 0, [["NOOP"]])
    wrong_seq = encode(before_last.checksum, last.first_seq - 1, 1, 0, 0, [["NOOP"]])
    for wrong in (RECORDS[0], before_last, wrong_chain, wrong_seq):
        disk = copy_of_log(synced)
        layout = LAYOUTS[-1]
        disk.put(layout.path, layout.data[: layout.starts[-1]] + wrong.raw)
        check_corrupt_tail(disk, 11, f"{wrong} in place of the last record")


def test_valid_record_that_skips_seqs_marks_the_end_of_a_gap() -> None:
    """Only the repair of the gap can show whether the record really belongs to this log."""
    disk = copy_of_log(11)
    layout = LAYOUTS[-1]
    later = encode(77, RECORDS[-1].first_seq + 1, 1, 0, 0, [["NOOP"]])
    disk.put(layout.path, layout.data[: layout.starts[-1]] + later.raw)
    (gap,) = survey_log(disk).gaps
    assert (gap.before, gap.next_seq, gap.next_prev_checksum) == (end_of(RECORDS[:11]), later.first_seq, 77)


def test_decreasing_term_is_corruption() -> None:
    records = chain(2, term=3)
    disk = make_log(records)
    lower = chain(1, term=2, after=records[-1])[0]
    path = segment_paths(disk)[-1]
    disk.put(path, bytes(disk.file(path).data) + lower.raw)
    recovered = open_memory(disk)
    assert "lower than the previous record's term 3" in recovered.identity.set_aside
    assert recovered.last_seq == records[-1].last_seq


def test_swapped_segments_are_detected() -> None:
    disk = copy_of_log(0)
    disk.put(SEGMENTS[0], LAYOUTS[1].data)
    disk.put(SEGMENTS[1], LAYOUTS[0].data)
    gap = check_gap(disk, 0, LAYOUTS[-1].before, "the first two segments swapped")
    assert "the file name has 1" in str(gap)
    disk = copy_of_log(0)
    disk.put(SEGMENTS[1], LAYOUTS[2].data)
    disk.put(SEGMENTS[2], LAYOUTS[1].data)
    check_corrupt_tail(disk, LAYOUTS[1].before, "the last two segments swapped")


OTHER = make_log(chain(12, value=b"w"))


@pytest.mark.parametrize("layout", LAYOUTS[:-1], ids=str)
def test_earlier_segment_from_a_diverged_log_is_a_gap(layout: Layout) -> None:
    disk = copy_of_log(0)
    disk.put(layout.path, bytes(OTHER.file(layout.path).data))
    # Recovery replays a diverged first segment, because the mismatch only shows at the second one.
    read_first = raws(chain(6, value=b"w")) if layout.before == 0 else None
    check_gap(disk, layout.before, layout.end, f"diverged records in {layout.path.name}", read_first=read_first)


def test_last_segment_from_a_diverged_log_is_a_corrupt_tail() -> None:
    disk = copy_of_log(0)
    disk.put(SEGMENTS[-1], bytes(OTHER.file(SEGMENTS[-1]).data))
    check_corrupt_tail(disk, LAYOUTS[-1].before, "diverged records in the last segment")


@pytest.mark.parametrize("owner", [("other", "A"), ("", "B")])
@pytest.mark.parametrize("position", range(3))
def test_segment_from_another_node_or_cluster_is_treated_as_missing(owner: tuple[str, str], position: int) -> None:
    disk = copy_of_log(0)
    layout = LAYOUTS[position]
    (segment,) = [s for s in survey_log(disk).segments if s.path == layout.path]
    header = segment.header
    assert header is not None
    foreign = type(header)(
        owner[0] or header.cluster_id, owner[1], header.first_seq, header.prev_checksum, header.prev_term
    )
    disk.put(layout.path, encode_header(foreign) + layout.data[layout.starts[0] :])
    if layout is LAYOUTS[-1]:
        check_corrupt_tail(disk, layout.before, f"{owner} in the last segment")
    else:
        check_gap(disk, layout.before, layout.end, f"{owner} in {layout.path.name}")


@pytest.mark.parametrize("synced", [0, len(RECORDS)])
def test_unreadable_tail_is_corruption(synced: int) -> None:
    """A crash does not cause read errors, so this is never a torn write. The readable part is saved in a copy."""
    for offset in (0, LAYOUTS[-1].starts[-1] + 20):
        disk = copy_of_log(synced)
        disk.file(SEGMENTS[-1]).unreadable = {offset}
        check_corrupt_tail(disk, LAYOUTS[-1].before, f"byte {offset} is unreadable, marker after {synced}")
        assert len(disk.listdir(DIRECTORY / DISCARDED)) == 1


@pytest.mark.parametrize("layout", LAYOUTS[:-1], ids=str)
def test_unreadable_earlier_segment_is_a_gap(layout: Layout) -> None:
    disk = copy_of_log(0)
    disk.file(layout.path).unreadable = {0}
    gap = check_gap(disk, layout.before, layout.end, f"{layout.path.name} is unreadable")
    assert "read error" in gap.reason


FOREIGN_CONTENTS = {
    "empty": b"",
    "zeros": bytes(4096),
    "random": bytes(range(256)) * 20,
    "an AOF": b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n" * 40,
    "frames": b"\x92\xce" * 500,
}


@pytest.mark.parametrize("content", FOREIGN_CONTENTS)
@pytest.mark.parametrize("layout", LAYOUTS, ids=str)
def test_segment_with_foreign_contents_is_treated_as_missing(layout: Layout, content: str) -> None:
    disk = copy_of_log(0)
    disk.put(layout.path, FOREIGN_CONTENTS[content])
    what = f"{content} in place of {layout.path.name}"
    if layout is LAYOUTS[-1]:
        check_corrupt_tail(disk, layout.before, what)
    else:
        check_gap(disk, layout.before, layout.end, what)


def test_corruption_error_names_the_file_offset_and_entries() -> None:
    disk = copy_of_log()
    layout = LAYOUTS[1]
    offset = layout.starts[1]
    disk.put(layout.path, layout.data[: offset + 20] + b"\0" + layout.data[offset + 21 :])
    with pytest.raises(DamageError) as caught:
        open_memory(disk)
    damage = caught.value.damage
    record = RECORDS[layout.before + 1]
    assert (damage.path, damage.offset) == (layout.path, offset)
    assert (damage.first_seq, damage.last_seq) == (record.first_seq, record.last_seq)
    for part in (str(layout.path), str(offset), f"entries {record.first_seq} to {record.last_seq}", "repair mode"):
        assert part in str(caught.value)
