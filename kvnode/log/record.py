"""Encoding and decoding of records. This module does no I/O.

A record is a batch of entries, and is the unit of writing, fsync and replication. It is stored in a *frame*: a msgpack
value with fixed-width fields, so that the header always has 11 bytes.

     0     1     2     3     4     5     6     7     8     9    10    11 …
    +-----+-----+-----------------------+-----+-----------------------+-----------+
    | 92  | ce  | checksum, uint32      | c6  | length, uint32        | payload   |
    +-----+-----+-----------------------+-----+-----------------------+-----------+
     array  uint32, CRC32C of the payload bin32

The payload is a msgpack array with seven or eight elements. A later release may append more.

    [prev_checksum, first_seq, term, time_ms, commit_seq, entries, nil, outcomes]

    prev_checksum   checksum of the previous record, which chains the records together; 0 before seq 1
    first_seq       seq (log index) of entries[0]; entry i has seq first_seq + i
    term            term of the leader that created the record; never lower than the previous record's
    time_ms         cluster time
    commit_seq      that leader's commit index when it created the record; always below first_seq
    entries         one or more entries, which this module does not interpret
    outcomes        optional; a binary value that node/forwarding/outcomes.py describes

A segment file starts with a header frame, which is not part of the checksum chain. Its payload starts with a string:

    ["kvnode log", format version, cluster id, node id, first_seq, prev_checksum, prev_term]

All integers are big-endian. A payload has 1 to PAYLOAD_BYTES_MAX bytes.

Zeros or random bytes at the end of a file cannot be mistaken for a record, because the first byte must be 0x92 and the
checksum must match. A record ends with nil or with the LF of a reply, never with a zero byte. Trailing zeros after the
segment header are therefore never part of a record.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence
from dataclasses import dataclass
from functools import reduce
from struct import Struct
from typing import Any, Final

import google_crc32c
import msgpack

from kvnode import portability
from kvnode.invariant import InvariantError
from kvnode.membership import VERB, Membership
from kvnode.packing import SLICE_BYTES, Packing, copy_in_slices, pack_in_slices, unpack_in_slices
from kvnode.record_head import RecordHead

FORMAT_VERSION: Final = 1
MAGIC: Final = "kvnode log"
HEADER_BYTES: Final = 11
PAYLOAD_BYTES_MAX: Final = 256 * 1024 * 1024
"""The largest length field that a reader accepts. It is part of the format and well above what a node writes."""
LARGE_RECORD_BYTES: Final = 2 * 1024 * 1024
"""A larger record is encoded, decoded and freed in slices. A batch of ordinary writes is smaller."""
SEQ_MAX: Final = 2**63 - 1

FRAME_START: Final = b"\x92\xce"
_FRAME: Final = Struct(">HIBI")
_UINT32: Final = Struct(">BI")
_ARRAY2_UINT32: Final = 0x92CE
_BIN32: Final = 0xC6
_HEAD_BYTES_MAX: Final = 5 + 5 * 9 + 5
"""The maximum size of a payload's fields before its first entry."""

_crc32c: Final = google_crc32c.value
_unpack: Final = msgpack.unpackb
_packing: Final = Packing()


READ_ERRORS: Final = {errno.EIO, errno.EBADMSG, errno.EILSEQ, errno.ENODATA} | portability.LINUX_READ_ERRORS
"""The errors with which a disk or file system reports unreadable data. Other errors do not indicate corruption."""


class BadRecord(Exception):
    """The bytes are not a valid record.

    - `reason`: a phrase for use in messages.
    - `offset`: where the record should start in the given bytes.
    - `is_short`: the data ends before the record does, so reading more bytes may help.
    - `may_be_torn`: a write that was interrupted by a crash could have caused this. It is false if the checksum
      matches, because the record was then written incorrectly or belongs somewhere else.
    """

    def __init__(self, reason: str, offset: int = 0, *, is_short: bool = False, may_be_torn: bool = True) -> None:
        super().__init__(f"{reason}, at offset {offset}")
        self.reason = reason
        self.offset = offset
        self.is_short = is_short
        self.may_be_torn = may_be_torn


def read_error_to_bad_record(error: OSError) -> BadRecord:
    """Convert a disk read error to BadRecord. Re-raise any error that does not indicate corruption."""
    if error.errno not in READ_ERRORS:
        raise error
    return BadRecord(f"the disk reports a read error ({error.strerror})")


class Record(RecordHead):
    """A decoded record. `raw` is the complete frame, as it is stored on disk and sent to peers."""

    __slots__ = ("commit_seq", "entries", "outcomes", "raw", "time_ms")

    def __init__(
        self,
        raw: bytes,
        checksum: int,
        prev_checksum: int,
        first_seq: int,
        term: int,
        time_ms: int,
        commit_seq: int,
        entries: Sequence[Any],
        outcomes: bytes | None,
    ) -> None:
        super().__init__(first_seq, first_seq + len(entries) - 1, term, checksum, prev_checksum, len(raw))
        self.raw = raw
        self.time_ms = time_ms
        self.commit_seq = commit_seq
        self.entries = entries
        self.outcomes = outcomes

    def __repr__(self) -> str:
        return f"record {self.first_seq}-{self.last_seq}@{self.term} {self.size}B crc={self.checksum:08x}"

    def membership(self) -> Membership | None:
        """Raises ValueError if the entry is malformed."""
        if self.first_seq != self.last_seq or self.entries[0][0] != VERB:
            return None
        return Membership.parse(self.entries[0])


@dataclass(frozen=True, slots=True)
class SegmentHeader:
    """The header of a segment file. The `prev_*` fields describe the record before `first_seq`, or are 0 if none."""

    cluster_id: str
    node_id: str
    first_seq: int
    prev_checksum: int
    prev_term: int
    version: int = FORMAT_VERSION


def frame(payload: bytes) -> tuple[bytes, int]:
    """Return the framed payload and its checksum."""
    checksum = _crc32c(payload)
    return b"".join((_header(checksum, len(payload)), payload)), checksum


def _frame_slices(slices: list[bytes]) -> tuple[bytes, int]:
    checksum = reduce(google_crc32c.extend, slices, 0)
    return b"".join([_header(checksum, sum(map(len, slices))), *slices]), checksum


def _header(checksum: int, length: int) -> bytes:
    if not 0 < length <= PAYLOAD_BYTES_MAX:
        raise InvariantError(f"cannot write a record with a payload of {length} bytes")
    return _FRAME.pack(_ARRAY2_UINT32, checksum, _BIN32, length)


def unframe(data: bytes, offset: int = 0) -> tuple[int, bytes]:
    """Verify the frame at `offset` and return (checksum, payload). Raises BadRecord.

    A corrupt length field cannot cause an allocation larger than `data`.
    """
    checksum, length, payload = _verify(data, offset)
    start = offset + HEADER_BYTES
    return checksum, payload if len(payload) == length else copy_in_slices(data, start, start + length)


def _verify(data: bytes, offset: int) -> tuple[int, int, bytes]:
    """Return a frame's checksum, length and payload. Of a large payload, only the first slice is returned."""
    start = offset + HEADER_BYTES
    if start > len(data):
        if FRAME_START.startswith(data[offset : offset + 2]):
            raise BadRecord("truncated record header", offset, is_short=True)
        raise BadRecord("invalid record header", offset)
    header: tuple[int, int, int, int] = _FRAME.unpack_from(data, offset)
    head, checksum, kind, length = header
    if head != _ARRAY2_UINT32 or kind != _BIN32:
        raise BadRecord("invalid record header", offset)
    if not 0 < length <= PAYLOAD_BYTES_MAX:
        raise BadRecord(f"invalid record length {length}", offset)
    end = start + length
    if end > len(data):
        raise BadRecord(f"truncated record (expected {HEADER_BYTES + length} bytes)", offset, is_short=True)
    at = end if length <= LARGE_RECORD_BYTES else start + SLICE_BYTES
    payload = data[start:at]
    found: int = _crc32c(payload)
    while at < end:
        found = google_crc32c.extend(found, data[at : min(at + SLICE_BYTES, end)])
        at += SLICE_BYTES
    if found != checksum:
        raise BadRecord("checksum mismatch", offset)
    return checksum, length, payload


def encode(
    prev_checksum: int,
    first_seq: int,
    term: int,
    time_ms: int,
    commit_seq: int,
    entries: Sequence[Any],
    outcomes: bytes | None = None,
    expected_bytes: int = 0,
) -> Record:
    """Encode a batch of entries as one record of about `expected_bytes`. The module docstring describes the fields."""
    if not entries:
        raise InvariantError("a record needs at least one entry")
    if not 0 <= commit_seq < first_seq:
        raise InvariantError(f"a record that starts at seq {first_seq} cannot have commit index {commit_seq}")
    fields: list[Any] = [prev_checksum, first_seq, term, time_ms, commit_seq, entries, None]
    if outcomes is not None:
        fields.append(outcomes)
    is_large = expected_bytes > LARGE_RECORD_BYTES
    raw, checksum = _frame_slices(pack_in_slices(fields)) if is_large else frame(_packing.pack(fields))
    return Record(raw, checksum, prev_checksum, first_seq, term, time_ms, commit_seq, entries, outcomes)


def decode(raw: bytes) -> Record:
    """Decode exactly one record. Raises BadRecord if it is invalid or other bytes follow it."""
    record = decode_at(raw, 0)
    if len(record.raw) != len(raw):
        raise BadRecord("unexpected data after the record", len(record.raw))
    return record


def decode_at(data: bytes, offset: int) -> Record:
    """Decode the record at `offset`, checking its framing, checksum, field types and ranges. Raises BadRecord."""
    checksum, size, fields = _read_fields(data, offset)
    if len(fields) < 7:
        raise BadRecord("a record field is missing", offset, may_be_torn=False)
    for i in range(5):
        if type(fields[i]) is not int:
            raise BadRecord("a record field has the wrong type", offset, may_be_torn=False)
    prev_checksum: int = fields[0]
    first_seq: int = fields[1]
    term: int = fields[2]
    time_ms: int = fields[3]
    commit_seq: int = fields[4]
    entries, reserved = fields[5], fields[6]
    if type(entries) is not tuple or not entries or (reserved is not None and type(reserved) is not tuple):
        raise BadRecord("the record's entries are not a list", offset, may_be_torn=False)
    end_seq = first_seq + len(entries)
    # `>> 63` is nonzero if a value is negative or above SEQ_MAX. Comparing with SEQ_MAX directly would be slow,
    # because it does not fit in a small integer in compiled code.
    is_high = prev_checksum >> 32 or end_seq >> 63 or term >> 63 or time_ms >> 63
    if is_high or term == 0 or not 0 <= commit_seq < first_seq:
        raise BadRecord("a record field is out of range", offset, may_be_torn=False)
    if size == len(data):
        raw = data
    elif size > LARGE_RECORD_BYTES:
        raw = copy_in_slices(data, offset, offset + size)
    else:
        raw = data[offset : offset + size]
    outcomes = fields[7] if len(fields) > 7 and type(fields[7]) is bytes else None
    return Record(raw, checksum, prev_checksum, first_seq, term, time_ms, commit_seq, entries, outcomes)


def decode_head(data: bytes, offset: int) -> RecordHead:
    """Verify the checksum of the record at `offset` and decode its position, but not its entries. Raises BadRecord."""
    return decode_timed_head(data, offset)[0]


def decode_timed_head(data: bytes, offset: int) -> tuple[RecordHead, int]:
    """Like `decode_head`, but also return the record's `time_ms`."""
    checksum, length, payload = _verify(data, offset)
    unpacker = msgpack.Unpacker()
    unpacker.feed(payload[:_HEAD_BYTES_MAX])
    try:
        unpacker.read_array_header()
        prev_checksum, first_seq, term, time_ms, _ = (int(unpacker.unpack()) for _ in range(5))
        last_seq = first_seq + unpacker.read_array_header() - 1
    except (ValueError, TypeError, msgpack.OutOfData):
        raise BadRecord("the payload is not a valid record", offset, may_be_torn=False) from None
    return RecordHead(first_seq, last_seq, term, checksum, prev_checksum, HEADER_BYTES + length), time_ms


def split(data: bytes | memoryview) -> list[Record]:
    """Decode a sequence of complete, consecutive records. Raises BadRecord.

    Each record is verified and must follow the previous one in seq, checksum chain and term. The caller must check that
    the first record continues its log.
    """
    run = bytes(data)
    records: list[Record] = []
    offset = 0
    end = len(run)
    while offset < end:
        record = decode_at(run, offset)
        if records and (reason := why_not_after(records[-1], record)):
            raise BadRecord(reason, offset, may_be_torn=False)
        records.append(record)
        offset += len(record.raw)
    return records


def check_chain(data: bytes) -> None:
    """Verify the checksums of consecutive records and their chain, without decoding entries. Raises BadRecord."""
    offset = previous = 0
    while offset < len(data):
        checksum, length, payload = _verify(data, offset)
        # Nearly every `prev_checksum` is a uint32 after a one-byte array header, which is quick to compare.
        is_linked = not offset or payload[1:6] == _UINT32.pack(0xCE, previous)
        if not is_linked and decode_head(data, offset).prev_checksum != previous:
            raise BadRecord("checksum chain mismatch", offset, may_be_torn=False)
        previous = checksum
        offset += HEADER_BYTES + length


def why_not_after(previous: Record, record: Record) -> str | None:
    """Return None if `record` continues `previous`. Otherwise return the reason why it does not."""
    return why_not_next(record, previous.last_seq, previous.term, previous.checksum)


def why_not_next(record: RecordHead, last_seq: int, last_term: int, last_checksum: int) -> str | None:
    """Return None if `record` continues a log with the given end (0, 0, 0 if empty). Otherwise return the reason."""
    if record.first_seq != last_seq + 1:
        return f"the record starts at seq {record.first_seq}, expected {last_seq + 1}"
    if record.prev_checksum != last_checksum:
        return f"checksum chain mismatch: the record follows {record.prev_checksum:08x}, expected {last_checksum:08x}"
    if record.term < last_term:
        return f"the record's term {record.term} is lower than the previous record's term {last_term}"
    return None


def encode_header(header: SegmentHeader) -> bytes:
    """Encode a segment header as a frame."""
    fields = [
        MAGIC,
        header.version,
        header.cluster_id,
        header.node_id,
        header.first_seq,
        header.prev_checksum,
        header.prev_term,
    ]
    return frame(_packing.pack(fields))[0]


def decode_header(data: bytes) -> tuple[SegmentHeader, int]:
    """Decode the header at the start of a segment and return it with its size. Raises BadRecord."""
    _, size, fields = _read_fields(data, 0)
    if not fields or fields[0] != MAGIC:
        raise BadRecord("not a kvnode segment header", may_be_torn=False)
    if len(fields) < 7 or [type(field) for field in fields[1:7]] != [int, str, str, int, int, int]:
        raise BadRecord("a segment header field is missing or has the wrong type", may_be_torn=False)
    version, cluster_id, node_id, first_seq, prev_checksum, prev_term = fields[1:7]
    if not (0 < first_seq <= SEQ_MAX and 0 <= prev_checksum < 2**32 and 0 <= prev_term <= SEQ_MAX):
        raise BadRecord("a segment header field is out of range", may_be_torn=False)
    header = SegmentHeader(cluster_id, node_id, first_seq, prev_checksum, prev_term, version)
    return header, size


def _read_fields(data: bytes, offset: int) -> tuple[int, int, tuple[Any, ...]]:
    """Return a frame's checksum, size and array. Once the checksum has matched, an error cannot be a torn write.

    Arrays are decoded as tuples, which take about 33% less time to create than lists. The garbage collector also stops
    tracking tuples that contain only bytes.
    """
    checksum, length, payload = _verify(data, offset)
    size = HEADER_BYTES + length
    try:
        if length > LARGE_RECORD_BYTES:
            fields = unpack_in_slices(data, offset + HEADER_BYTES, offset + size, use_list=False)
        else:
            fields = _unpack(payload, use_list=False, raw=False, strict_map_key=True)
    except (ValueError, TypeError, OverflowError) as error:
        reason = f"the payload is not valid msgpack ({str(error) or type(error).__name__})"
        raise BadRecord(reason, offset, may_be_torn=False) from None
    if type(fields) is not tuple:
        raise BadRecord("the record's payload is not an array", offset, may_be_torn=False)
    return checksum, size, fields
