"""Tests the record codec: every record round-trips, and invalid input raises only BadRecord."""

from __future__ import annotations

import io
from typing import Any

import google_crc32c
import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode import packing
from kvnode.invariant import InvariantError
from kvnode.log.record import (
    HEADER_BYTES,
    LARGE_RECORD_BYTES,
    PAYLOAD_BYTES_MAX,
    BadRecord,
    Record,
    SegmentHeader,
    decode,
    decode_header,
    encode,
    encode_header,
    frame,
    split,
)
from tests.support.log.memory_logs import chain

SIZES = st.sampled_from([0, 1, 20, 254, 255, 256, 300])  # A msgpack length prefix grows at 256 bytes.
BINARY = st.builds(lambda byte, size: bytes([byte]) * size, st.integers(0, 255), SIZES)
ENTRY = st.one_of(
    st.tuples(st.sampled_from(["SET", "UPD", "APPEND"]), BINARY, BINARY),
    st.tuples(st.just("SET"), BINARY, st.integers(0, 3)),
    st.tuples(st.just("SET"), st.text(max_size=3), BINARY),
    st.tuples(st.just("SET"), BINARY, BINARY, BINARY),
    st.tuples(st.just("DEL"), st.binary(max_size=20)),
    st.just(("NOOP",)),
    st.tuples(st.just("TX"), st.lists(st.tuples(st.just("DEL"), st.binary(max_size=5)), max_size=3)),
)
OUTCOMES = st.none() | st.binary()


def as_decoded(value: Any) -> Any:
    return tuple(as_decoded(item) for item in value) if isinstance(value, list | tuple) else value


@given(
    st.integers(0, 2**32 - 1),
    st.integers(1, 2**62),
    st.integers(1, 2**62),
    st.integers(0, 2**62),
    st.lists(ENTRY, min_size=1, max_size=5),
    OUTCOMES,
)
def test_record_round_trips(
    prev: int, first_seq: int, term: int, time_ms: int, entries: list[Any], outcomes: bytes | None
) -> None:
    made = encode(prev, first_seq, term, time_ms, first_seq - 1, entries, outcomes)
    found = decode(made.raw)
    assert (found.prev_checksum, found.first_seq, found.last_seq) == (prev, first_seq, first_seq + len(entries) - 1)
    assert (found.term, found.time_ms, found.commit_seq, found.checksum) == (
        term,
        time_ms,
        first_seq - 1,
        made.checksum,
    )
    assert found.entries == as_decoded(entries)
    assert found.outcomes == outcomes
    assert found.raw == made.raw
    assert found.size == made.size == len(made.raw)
    fields = [prev, first_seq, term, time_ms, first_seq - 1, entries, None]
    assert made.raw[HEADER_BYTES:] == msgpack.packb(fields if outcomes is None else [*fields, outcomes])


@pytest.mark.parametrize("count", [1, 15, 16, 65_535, 65_536])
def test_a_record_of_any_number_of_entries_is_msgpack(count: int) -> None:
    entries = [("SET", b"k", b"v")] * count
    assert encode(1, 2, 3, 4, 1, entries).raw[HEADER_BYTES:] == msgpack.packb([1, 2, 3, 4, 1, entries, None])


def test_record_has_the_documented_byte_layout() -> None:
    record = encode(7, 3, 2, 1000, 1, [("SET", b"k", b"v")])
    payload = msgpack.packb([7, 3, 2, 1000, 1, [["SET", b"k", b"v"]], None])
    checksum = google_crc32c.value(payload)
    assert record.raw == b"\x92\xce" + checksum.to_bytes(4, "big") + b"\xc6" + len(payload).to_bytes(4, "big") + payload
    assert len(record.raw) == HEADER_BYTES + len(payload)
    assert repr(record) == f"record 3-3@2 {len(record.raw)}B crc={checksum:08x}"


def test_any_msgpack_reader_streams_a_log() -> None:
    records = chain(5)
    data = encode_header(SegmentHeader("c", "A", 1, 0, 0)) + b"".join(record.raw for record in records)
    values = list(msgpack.Unpacker(io.BytesIO(data)))
    assert msgpack.unpackb(values[0][1])[:2] == ["kvnode log", 1]
    assert [checksum for checksum, _ in values[1:]] == [record.checksum for record in records]
    assert [msgpack.unpackb(payload)[1] for _, payload in values[1:]] == [1, 3, 5, 7, 9]


def test_every_bit_flip_and_truncation_of_a_record_is_detected() -> None:
    raw = chain(1)[0].raw
    for bit in range(8 * len(raw)):
        changed = bytearray(raw)
        changed[bit // 8] ^= 1 << bit % 8
        with pytest.raises(BadRecord):
            decode(bytes(changed))
    for length in range(len(raw)):
        with pytest.raises(BadRecord) as caught:
            decode(raw[:length])
        assert caught.value.is_short
    with pytest.raises(BadRecord, match="unexpected data after"):
        decode(raw + b"\0")


@given(st.binary(max_size=200))
def test_random_bytes_raise_bad_record(data: bytes) -> None:
    with pytest.raises(BadRecord):
        decode(data)
    with pytest.raises(BadRecord):
        decode(frame(data or b"\0")[0])
    with pytest.raises(BadRecord):
        decode_header(frame(data or b"\0")[0])


@given(st.recursive(st.none() | st.integers() | st.text(max_size=3), lambda inner: st.lists(inner, max_size=8)))
def test_a_payload_with_a_good_checksum_is_never_torn(value: Any) -> None:
    try:
        raw = frame(msgpack.packb(value))[0]
    except OverflowError:
        return
    with pytest.raises(BadRecord) as caught:
        decode(raw)
    assert not caught.value.may_be_torn


GOOD = [0, 5, 1, 1000, 4, [["NOOP"]], None]


@pytest.mark.parametrize(
    ("position", "value"),
    [
        (0, -1), (0, 2**32), (0, None), (0, True), (1, 0), (1, 2**63), (1, "5"), (2, 0), (2, 1.0), (3, -1), (3, []),
        (4, 5), (4, -1), (4, 2**63), (5, []), (5, None), (5, {}), (5, b"xx"), (6, 0), (6, "x"),
    ],
)  # fmt: skip
def test_record_with_an_invalid_field_is_rejected(position: int, value: Any) -> None:
    fields = list(GOOD)
    assert decode(frame(msgpack.packb(fields))[0]).last_seq == 5
    fields[position] = value
    with pytest.raises(BadRecord) as caught:
        decode(frame(msgpack.packb(fields))[0])
    assert not caught.value.may_be_torn


def test_extra_fields_are_accepted_and_missing_fields_are_rejected() -> None:
    assert decode(frame(msgpack.packb([*GOOD, {"new": 1}]))[0]).entries == (("NOOP",),)
    with pytest.raises(BadRecord, match="missing"):
        decode(frame(msgpack.packb(GOOD[:6]))[0])
    header = ["kvnode log", 1, "c", "A", 9, 5, 2]
    assert decode_header(frame(msgpack.packb([*header, 1]))[0])[0] == SegmentHeader("c", "A", 9, 5, 2)
    with pytest.raises(BadRecord, match="missing"):
        decode_header(frame(msgpack.packb(header[:6]))[0])


def test_deeply_nested_payload_is_rejected() -> None:
    with pytest.raises(BadRecord):
        decode(frame(b"\x91" * 100_000 + b"\xc0")[0])


@pytest.mark.parametrize("length", [0, PAYLOAD_BYTES_MAX + 1, 2**32 - 1])
def test_invalid_record_length_is_rejected(length: int) -> None:
    with pytest.raises(BadRecord, match="invalid record length") as caught:
        decode(b"\x92\xce\0\0\0\0\xc6" + length.to_bytes(4, "big") + b"x")
    assert not caught.value.is_short


def test_zeros_are_not_a_valid_record() -> None:
    for count in (1, 11, 5000):
        with pytest.raises(BadRecord) as caught:
            decode(bytes(count))
        assert not caught.value.is_short


def test_split_returns_each_concatenated_record() -> None:
    records = chain(4, entries=3)
    data = b"".join(record.raw for record in records)
    for given_data in (data, memoryview(data)):
        assert [record.raw for record in split(given_data)] == [record.raw for record in records]
    assert split(b"") == []


@pytest.mark.parametrize(
    ("other", "reason"),
    [
        (lambda first: first, "starts at seq 1, expected 3"),
        (lambda first: chain(3, after=first)[1], "starts at seq 5, expected 3"),
        (lambda first: encode(first.checksum ^ 1, 3, 5, 0, 0, [["NOOP"]]), "checksum chain mismatch"),
        (lambda first: encode(first.checksum, 3, 4, 0, 0, [["NOOP"]]), "lower than"),
    ],
)
def test_split_rejects_records_that_do_not_chain(other: Any, reason: str) -> None:
    first: Record = chain(1, term=5)[0]
    with pytest.raises(BadRecord, match=reason) as caught:
        split(first.raw + other(first).raw)
    assert caught.value.offset == len(first.raw)
    assert not caught.value.may_be_torn


def test_encode_rejects_an_empty_or_self_committing_record() -> None:
    with pytest.raises(InvariantError):
        encode(0, 1, 1, 0, 0, [])
    with pytest.raises(InvariantError):
        encode(0, 1, 1, 0, 1, [["NOOP"]])


# Large records

LARGE_ENTRIES = {
    "wide effects": [("NOOP",), ("TX", [("IN", 1, ("RPUSH", b"k", *[b"element"] * 5_000))] * 60), ("TX", [])],
    "small effects": [("TX", [("DEL", b"%020d" % number) for number in range(100_000)])],
    "small entries": [("SET", b"%d" % number, bytes(300)) for number in range(9_000)],
}


@pytest.mark.parametrize("outcomes", [None, b"+OK\r\n" * 100_000], ids=["no outcomes", "outcomes"])
@pytest.mark.parametrize("kind", LARGE_ENTRIES)
def test_a_large_record_has_the_same_encoding_and_lets_other_threads_run(kind, outcomes, monkeypatch):
    pauses = []
    monkeypatch.setattr(packing, "_release_gil", lambda: pauses.append(1))
    fields = (7, 2, 1, 99, 1, LARGE_ENTRIES[kind], outcomes)
    raw = encode(*fields).raw
    assert encode(*fields, expected_bytes=len(raw)).raw == raw
    assert len(pauses) >= LARGE_RECORD_BYTES // packing.SLICE_BYTES
    pauses.clear()
    record = decode(raw)
    assert len(pauses) >= (len(raw) - len(outcomes or b"")) // packing.SLICE_BYTES
    assert record.entries == msgpack.unpackb(raw[HEADER_BYTES:], use_list=False)[5]
    assert record.outcomes == outcomes


@pytest.mark.parametrize(
    "end",
    [b"", b"\xc0\xc0", b"\xc1", b"\xdd\xff\xff\xff\xff", b"\xc6\xff\xff\xff\xff", b"\xa1\xff", b"\x91" * 5_000],
    ids=["short", "extra", "reserved", "long array", "long value", "not UTF-8", "nested"],
)
def test_a_large_payload_with_an_invalid_end_is_rejected(end):
    payload = encode(0, 1, 1, 0, 0, [("SET", b"k", bytes(LARGE_RECORD_BYTES))]).raw[HEADER_BYTES:]
    with pytest.raises(BadRecord, match="not valid msgpack"):
        decode(frame(payload[:-1] + end)[0])


@pytest.mark.parametrize("position", [HEADER_BYTES, packing.SLICE_BYTES + HEADER_BYTES, LARGE_RECORD_BYTES, -2])
def test_the_checksum_covers_every_slice_of_a_large_record(position):
    raw = bytearray(encode(0, 1, 1, 0, 0, [("SET", b"k", bytes(LARGE_RECORD_BYTES))]).raw)
    raw[position] ^= 1
    with pytest.raises(BadRecord, match="checksum mismatch"):
        decode(bytes(raw))
