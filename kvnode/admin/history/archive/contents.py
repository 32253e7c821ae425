"""Verifies the bytes of runs and checkpoints without decoding their entries. All functions raise BadRecord."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from typing import NamedTuple

import msgpack

from kvnode.admin.history.archive.names import Run
from kvnode.log.checkpoint import DIGEST_BYTES, HEADER_TYPES, MAGIC
from kvnode.log.mark import RecordEnd
from kvnode.log.record import HEADER_BYTES, SEQ_MAX, BadRecord, decode_timed_head, frame, unframe, why_not_next


class Batch:
    """Consecutive records. `end` is the end of the last one, or the position that the first one must follow."""

    def __init__(self, after: RecordEnd | None = None) -> None:
        self.end = after or RecordEnd()
        self.size = 0
        self._is_chained = after is not None
        self._pieces: list[bytes] = []
        self._first_seq, self._earliest_ms, self._latest_ms = 0, SEQ_MAX, 0

    def add(self, data: bytes, until_seq: int = SEQ_MAX) -> None:
        """Add the records in `data` that come after `end`, up to `until_seq`. After an error, discard the batch."""
        start = offset = 0
        while offset < len(data):
            head, time_ms = decode_timed_head(data, offset)
            if head.last_seq > until_seq:
                break
            end = self.end
            if head.last_seq <= end.seq and start == offset:
                start = offset = offset + head.size
                continue
            if self._is_chained and (reason := why_not_next(head, end.seq, end.term, end.checksum)):
                raise BadRecord(reason, offset)
            self.end, self._is_chained = RecordEnd(head.last_seq, head.term, head.checksum), True
            self._first_seq = self._first_seq or head.first_seq
            self._earliest_ms, self._latest_ms = min(self._earliest_ms, time_ms), max(self._latest_ms, time_ms)
            offset += head.size
        self._pieces.append(data[start:offset])
        self.size += offset - start

    def run(self) -> Run:
        return Run(self._first_seq, self.end.seq, self._earliest_ms, self._latest_ms, self.end.checksum, self.size)

    def checksums(self) -> Iterator[tuple[int, int]]:
        """Yield the seq and the checksum before the first record, and at the end of each."""
        data, offset = self.data(), 0
        while offset < len(data):
            head, _ = decode_timed_head(data, offset)
            if not offset:
                yield head.first_seq - 1, head.prev_checksum
            yield head.last_seq, head.checksum
            offset += head.size

    def data(self) -> bytes:
        self._pieces = [b"".join(self._pieces)]
        return self._pieces[0]


class Header(NamedTuple):
    """The first frame of a checkpoint, which says whose state it holds and at which point."""

    cluster_id: str
    end: RecordEnd
    time_ms: int


def checkpoint_header(data: bytes) -> Header:
    """Decode the header at the start of a checkpoint."""
    try:
        fields = msgpack.unpackb(unframe(data)[1])
    except ValueError:
        fields = None
    if type(fields) is not list or fields[:1] != [MAGIC] or list(map(type, fields[2:7])) != HEADER_TYPES[1]:
        raise BadRecord("not a checkpoint")
    return Header(fields[2], RecordEnd(*fields[3:6]), fields[6])


def checkpoint_frames(pieces: Iterable[bytes], digest: str) -> Iterator[bytes]:
    """Yield the verified frames of a checkpoint. The trailer comes only if the whole checkpoint has this digest."""
    hashed, held = blake2b(digest_size=DIGEST_BYTES), b""
    for data in _frames(pieces):
        if held:
            hashed.update(held)
            yield held
        held = data
    if hashed.hexdigest() != digest or not held.endswith(hashed.digest()):
        raise BadRecord("the checkpoint's digest does not match")
    yield held


def _frames(pieces: Iterable[bytes]) -> Iterator[bytes]:
    rest = bytearray()
    for piece in pieces:
        rest += piece
        while len(rest) >= (size := HEADER_BYTES + int.from_bytes(rest[7:HEADER_BYTES])):
            data = bytes(memoryview(rest)[:size])
            del rest[:size]
            unframe(data)
            yield data
        try:
            unframe(bytes(rest[:HEADER_BYTES]))  # A corrupt length must not make `rest` grow without bound.
        except BadRecord as bad:
            if not bad.is_short:
                raise
    if rest:
        raise BadRecord("the checkpoint is truncated")


def empty_checkpoint(cluster_id: str) -> tuple[bytes, str]:
    """Return the checkpoint of the state before seq 1, and its digest."""
    header = frame(msgpack.packb([MAGIC, 1, cluster_id, 0, 0, 0, 0]))[0]
    digest = blake2b(header, digest_size=DIGEST_BYTES).digest()
    return header + frame(msgpack.packb(["end", 0, 0, digest]))[0], digest.hex()
