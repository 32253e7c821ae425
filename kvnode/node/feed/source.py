"""Fills a page from this node's log or from one of its checkpoints, in slices.

Safety: Only applied records are read, and each must have the checksum that Raft's index has for it.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from io import BytesIO
from itertools import islice
from typing import Any, Final

import msgpack

from kvnode.log.checkpoint import MAGIC
from kvnode.log.record import HEADER_BYTES, BadRecord, unframe
from kvnode.node.applying import Applier
from kvnode.node.checkpoints import Checkpoints
from kvnode.node.disk_ops import BEHIND, ReadFeedFrame, ReadFeedRecords
from kvnode.node.feed.page import Page
from kvnode.node.feed.request import NOW, START, UNCHECKED, Cursor, invalid_cursor
from kvnode.node.peers.peers import Peers
from kvnode.node.repair.repair import Repair
from kvnode.reply import CommandError, over_limit
from kvnode.store.effects import Entry

Filling = Generator[Any, Any, None]
"""It yields None between slices, or a disk read whose result it must then be sent."""

WHOLE_BYTES_MAX = 64 * 1024
"""A larger record is decoded effect by effect. Tests lower it."""
NEAR_BYTES_MAX: Final = 256 * 1024
SKIPPED_FRAMES_MAX = 1_000
START_AGAIN: Final = "start again with cursor 0"


class NotReady(Exception):
    """This node cannot continue from the cursor now, but may soon. The argument says why."""


class _Snapshot:
    """A checkpoint's header, and the offsets of its first frames.

    Safety: Cursors number the frames. A client's offset could point into a value that imitates a frame."""

    def __init__(self) -> None:
        self.offsets = [0]
        self.header: Entry = ()
        self.header_checksum = 0


class FeedSource:
    """Fills the pages of the change feed from this node's log and checkpoints."""

    def __init__(self, peers: Peers, applier: Applier, checkpoints: Checkpoints, repair: Repair) -> None:
        self._index = peers.raft.index
        self._tail = peers.tail
        self._applier = applier
        self._checkpoints = checkpoints
        self.record_server, self._scrubber = repair.record_server, repair.scrubber
        self._snapshots: dict[int, _Snapshot] = {}
        self._last_token = 0

    def now(self) -> Cursor:
        seq = self._applier.applied_seq
        return Cursor(seq, self._index.checksum_at(seq))

    def is_near(self, cursor: Cursor) -> bool:
        """Whether little follows the cursor, and all of it is in memory."""
        if cursor is START or cursor.frame:
            return False
        if cursor is NOW or cursor.seq >= self._applier.applied_seq:
            return True
        return cursor.seq >= self._tail.begins_after() and self.bytes_after(cursor.seq) <= NEAR_BYTES_MAX

    def bytes_after(self, seq: int) -> int:
        return self._index.bytes_until(self._applier.applied_seq) - self._index.bytes_until(self._end_before(seq))

    def _end_before(self, seq: int) -> int:
        return self._index.end_at_or_before(seq, self._index.last_term)

    def fill(self, page: Page) -> Filling:
        """Raises CommandError or NotReady. The page is then still valid up to its cursor.

        Safety: This node must have applied everything that was committed when the request arrived. Otherwise it could
        not tell a cursor from another node from one that has diverged."""
        cursor = page.cursor
        if cursor is NOW:
            page.cursor = self.now()
        elif cursor.seq > self._applier.applied_seq:
            raise _diverged(f"the log ends at seq {self._applier.applied_seq}, before the cursor")
        elif cursor.frame or (cursor is START and self._checkpoints.seq):
            yield from self._read_snapshot(page)
        else:
            if cursor is START:
                page.add(0, 0, ("FLUSHALL",))
                page.add(0, 0, ("READY",))
                page.cursor = Cursor(0, 0)
            yield from self._read_log(page)
            if page.cursor.seq < self._applier.applied_seq:
                self.record_server.pins.use_log(cursor.seq)  # The reader may have to repeat this call.

    def _token(self) -> int:
        self._last_token += 1
        return self._last_token

    # The log

    def _read_log(self, page: Page) -> Filling:
        index, first_seq = self._index, page.cursor.seq
        while True:
            after_seq = self._locate(page.cursor)
            if page.is_full or page.unexamined_bytes <= 0 or after_seq == self._applier.applied_seq:
                return
            # Chunks start at the size of a page, and double while the reader sees few of their changes.
            wanted_seq = min(2 * page.cursor.seq - first_seq + page.count_max, self._applier.applied_seq)
            if after_seq < self._tail.begins_after():
                wanted_seq = min(wanted_seq, self._tail.begins_after())
            size = index.bytes_until(self._end_before(wanted_seq)) - index.bytes_until(after_seq)
            size = min(size, page.unexamined_bytes)
            expected = index.records_after(after_seq, size)
            data = self._tail.read(after_seq, expected[-1][0])
            if data is None:
                stored, base_seq = yield ReadFeedRecords(self._token(), after_seq, size)
                if after_seq < base_seq:
                    raise _compacted(base_seq)
                data = bytes(stored)
            yield from self._add_records(page, after_seq, expected, data)

    def _locate(self, cursor: Cursor) -> int:
        """Check the cursor, complete a plain seq, and return the last end of a record at or before it."""
        index = self._index
        if cursor.seq < index.base_seq:
            if not self._checkpoints.has_read_history:
                raise NotReady("this node has just started and is still indexing its older log")
            raise _compacted(index.base_seq)
        after_seq = self._end_before(cursor.seq)
        checksum = index.checksum_at(after_seq if after_seq == cursor.seq else index.end_of_chunk(after_seq, 0))
        # Safety: A restored cluster uses the same seqs again, for other entries.
        if cursor.checksum not in (checksum, UNCHECKED):
            raise _diverged(f"the log has another entry at seq {cursor.seq} than the cursor names")
        cursor.checksum = checksum
        return after_seq

    def _add_records(self, page: Page, after_seq: int, expected: list[tuple[int, int]], data: bytes) -> Filling:
        """`data` may end before the last expected record, at the end of a segment."""
        if len(data) > NEAR_BYTES_MAX:
            self._applier.evaluation.pulse()
        offset = 0
        for last_seq, checksum in expected:
            payload = _payload_at(data, offset, checksum)
            if not payload:
                self._scrubber.suspect(after_seq)
                raise NotReady(f"this node cannot read its log after seq {after_seq}")
            offset += HEADER_BYTES + len(payload)
            page.examined_bytes += HEADER_BYTES + len(payload)
            seq = page.cursor.seq
            time_ms, entries = _decode(payload, seq - after_seq)
            for entry in entries:
                seq += 1
                kept = len(page.rows)
                for effect in entry[1] if entry[0] == "TX" else (entry,):
                    page.add(seq, time_ms, effect)
                    if page.size > page.bytes_max and len(page.rows) > 1:
                        del page.rows[kept:]  # Safety: A page ends between entries.
                        raise _too_large(seq, page.bytes_max)
                    if page.should_pause():
                        yield None
                page.cursor = Cursor(seq, checksum)
                if page.is_full:
                    return
            if offset == len(data):
                return
            after_seq = last_seq

    # Checkpoints

    def _read_snapshot(self, page: Page) -> Filling:
        cursor = page.cursor
        seq = self._checkpoints.seq if cursor is START else cursor.seq
        if self._checkpoints.seq < seq <= self._applier.checkpoint_seq:
            raise NotReady(f"this node has not written the checkpoint at seq {seq} yet")
        snapshot = self._snapshots.get(seq) or _Snapshot()
        if not snapshot.header:
            snapshot.header, snapshot.header_checksum = yield from self._read_frame(page, seq, snapshot, 0)
            self._snapshots = {at: each for at, each in self._snapshots.items() if at >= self._index.base_seq}
            self._snapshots[seq] = snapshot
        if cursor is not START and cursor.checksum != snapshot.header_checksum:
            raise _diverged(f"the snapshot at seq {seq} is another one than the cursor names")
        self.record_server.pins.use(seq, cursor.frame, cursor.entries)
        checksum, time_ms = snapshot.header[5], snapshot.header[6]
        if cursor is START:
            page.add(seq, time_ms, ("FLUSHALL",))
            page.cursor = Cursor(seq, snapshot.header_checksum, 1)
        while not page.is_full and page.unexamined_bytes > 0:
            frame, done = page.cursor.frame, page.cursor.entries
            block, _ = yield from self._read_frame(page, seq, snapshot, frame)
            if done >= len(block):
                raise invalid_cursor(page.cursor.encode())
            if block[0] == "end":
                page.add(seq, time_ms, ("READY",))
                page.cursor = Cursor(seq, checksum)
                return
            while done < len(block) and not page.is_full:
                page.add(seq, time_ms, block[done])
                done += 1
                if page.should_pause():
                    yield None
            page.cursor = Cursor(seq, snapshot.header_checksum, frame + done // len(block), done % len(block))

    def _read_frame(self, page: Page, seq: int, snapshot: _Snapshot, frame: int) -> Generator[Any, Any, Any]:
        """Return the contents and the checksum of a checkpoint's frame. The header is frame 0."""
        offsets = snapshot.offsets
        while True:
            known = min(frame, len(offsets) - 1)
            skipped = min(frame - known, SKIPPED_FRAMES_MAX)
            why, ends, items, checksum = yield ReadFeedFrame(self._token(), seq, offsets[known], skipped)
            number = known + len(ends) - 1
            is_bad = bool(why) or not _is_in_place(items, seq, number)
            if is_bad and (why == BEHIND or self._checkpoints.is_lost(seq)) and page.cursor is not START:
                raise CommandError(f"COMPACTED this node does not have the snapshot at seq {seq}; {START_AGAIN}")
            if is_bad:
                self._snapshots.pop(seq, None)
                self._checkpoints.suspect()
                raise NotReady(f"this node cannot read its checkpoint at seq {seq}")
            is_last = items[0] == "end"
            offsets[known + 1 : number + 2] = ends[:-1] if is_last else ends
            if number == frame:
                page.examined_bytes += ends[-1] - offsets[frame] if frame else 0
                return items, checksum
            if is_last:
                raise invalid_cursor(page.cursor.encode())


def _is_in_place(items: Entry, seq: int, frame: int) -> bool:
    """Whether a valid frame belongs at this position of the checkpoint. The trailer counts the blocks."""
    if frame == 0:
        return bool(items[0] == MAGIC and items[3] == seq)
    return bool(items[1] == frame - 1) if items[0] == "end" else isinstance(items[0], tuple)


def _payload_at(data: bytes, offset: int, expected_checksum: int) -> bytes:
    """Return the payload of the record at `offset`, or b"" if it is corrupt or another record."""
    try:
        checksum, payload = unframe(data, offset)
    except BadRecord:
        return b""
    return payload if checksum == expected_checksum else b""


def _decode(payload: bytes, skipped: int) -> tuple[int, Any]:
    """Return a record's time, and its entries after the first `skipped`."""
    if len(payload) <= WHOLE_BYTES_MAX:
        fields = msgpack.unpackb(payload, use_list=False)
        return fields[3], fields[5][skipped:]
    unpacker = msgpack.Unpacker(BytesIO(payload), use_list=False, max_buffer_size=0)
    unpacker.read_array_header()
    head = [unpacker.unpack() for _ in range(5)]
    count = unpacker.read_array_header()
    for _ in range(skipped):
        unpacker.skip()
    return head[3], _lazy_entries(unpacker, count - skipped)


def _lazy_entries(unpacker: Any, count: int) -> Iterator[Entry]:
    """The effects of a TX are an iterator, which the caller must exhaust before it takes the next entry."""
    for _ in range(count):
        length, verb = unpacker.read_array_header(), unpacker.unpack()
        if verb == "TX":
            yield verb, islice(unpacker, unpacker.read_array_header())
        else:
            yield (verb, *islice(unpacker, length - 1))


def _compacted(base_seq: int) -> CommandError:
    return CommandError(f"COMPACTED the oldest seq in this node's log is {base_seq + 1}; {START_AGAIN}")


def _diverged(finding: str) -> CommandError:
    return CommandError(
        f"DIVERGED {finding}, so the cursor is mistyped, or this is a restored or different cluster; {START_AGAIN}"
    )


def _too_large(seq: int, limit: int) -> CommandError:
    text = f"ERR the changes at seq {seq} exceed {limit} bytes (KEYSONLY omits their values, cursor {seq} skips them)"
    return CommandError(over_limit(text, "output_bytes_max"))
