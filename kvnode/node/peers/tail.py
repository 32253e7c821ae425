"""An in-memory cache of the newest records, used to replicate them without reading the disk."""

from __future__ import annotations

from collections import OrderedDict

from kvnode.log.record import Record

TAIL_BYTES_MAX = 8 * 1024 * 1024


class Tail:
    """A contiguous suffix of the log. Records above `durable_seq` are never evicted, because they are not on disk yet.

    Records are stored as raw bytes, because 8 MiB of decoded records would be about 100,000 objects."""

    def __init__(self, durable_seq: int) -> None:
        self.durable_seq = durable_seq
        self._records: OrderedDict[int, tuple[int, bytes]] = OrderedDict()  # after_seq -> (last_seq, bytes)
        self._bytes = 0

    def append(self, record: Record) -> None:
        self._records[record.first_seq - 1] = (record.last_seq, record.raw)
        self._bytes += record.size
        while self._bytes > TAIL_BYTES_MAX and self._records[self.begins_after()][0] <= self.durable_seq:
            self._forget(last=False)

    def truncate_suffix(self, after_seq: int) -> None:
        while self._records and next(reversed(self._records)) >= after_seq:
            self._forget(last=True)
        self.durable_seq = min(self.durable_seq, after_seq)

    def _forget(self, *, last: bool) -> None:
        _, (_, raw) = self._records.popitem(last)
        self._bytes -= len(raw)

    def begins_after(self) -> int:
        """Return the seq just before the first cached record. All entries up to that seq are durable."""
        return next(iter(self._records), self.durable_seq)

    def read(self, after_seq: int, last_seq: int) -> bytes | None:
        """Return the bytes of the records in (after_seq, last_seq], or None if the range starts before the cache."""
        if after_seq == last_seq:
            return b""
        kept = self._records.get(after_seq)
        if kept is None:
            return None
        end_seq, raw = kept
        if end_seq == last_seq:
            return raw
        parts = [raw]
        while end_seq < last_seq:
            end_seq, raw = self._records[end_seq]
            parts.append(raw)
        return b"".join(parts)
