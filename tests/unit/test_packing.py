"""Compares the sliced codec and copies with their plain forms, and counts the copies of a large value."""

import tracemalloc
from random import Random
from unittest.mock import patch

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode import packing
from kvnode.log import record
from kvnode.net.frames import frame, unpack
from kvnode.net.requests import LARGE_BULK_BYTES, Requests
from kvnode.packing import pack_fields, unpack_fields
from kvnode.store.commands.keys.dumps import decode_payload, encode_payload

LARGE = Random(0).randbytes(8 * 1024 * 1024 + 1)
BINARIES = st.sampled_from([0, 300, 100_000, packing.SLICE_BYTES - 5, packing.SLICE_BYTES]).map(lambda n: LARGE[:n])
VALUES = st.recursive(
    BINARIES | st.integers(0, 2**63) | st.none() | st.sampled_from([3, 300_000]).map(lambda n: "x" * n),
    lambda values: st.lists(values) | st.lists(values).map(tuple),
    max_leaves=20,
)


@pytest.fixture(autouse=True, scope="module")
def _no_pauses():
    with patch.object(packing, "_release_gil", lambda: None):
        yield


@given(st.lists(VALUES, max_size=20), st.booleans(), st.floats(0, 0.999))
def test_slices_give_the_results_of_msgpack(array, use_list, share):
    data = msgpack.packb(array)
    assert b"".join(packing.pack_in_slices(array)) == data
    found = packing.unpack_in_slices(b"<%b>" % data, 1, 1 + len(data), use_list=use_list)
    assert found == msgpack.unpackb(data, use_list=use_list)
    with pytest.raises(ValueError, match=r"incomplete|exceeds"):
        packing.unpack_in_slices(data, 0, int(share * len(data)), use_list=use_list)


@pytest.mark.parametrize("start", [0, 5, len(LARGE)])
@pytest.mark.parametrize("count", [0, 3_000_000, 9_000_000])
@pytest.mark.parametrize("size", [0, 3_000_000, 7_000_000])
def test_a_sliced_splice_equals_an_assignment(start, count, size):
    string, data = bytearray(LARGE), LARGE[1 : 1 + size]
    assert packing.splice_in_slices(string, start, count, data) == LARGE[start : start + count]
    assert string == LARGE[:start] + data + LARGE[start + count :]


def with_one_copy(function, *arguments):
    tracemalloc.start()
    try:
        result = function(*arguments)
        assert tracemalloc.get_traced_memory()[1] < 1.5 * len(LARGE)
    finally:
        tracemalloc.stop()
    return result


@pytest.mark.parametrize("entry", [("SET", b"k", LARGE), ("TX", [("IN", 1, ("RPUSH", b"k", LARGE, b"last"))])])
def test_a_record_copies_a_large_value_once_each_way(entry):
    entries = [*[("DEL", b"k")] * 2_000, entry]
    raw = with_one_copy(record.encode, 0, 1, 1, 0, 0, entries, None, len(LARGE)).raw
    assert msgpack.packb(with_one_copy(record.decode, raw).entries) == msgpack.packb(entries)


def test_a_frame_copies_a_large_value_once_each_way():
    message = [1, [[b"SET", b"k", LARGE, b"NX"]]]
    data = with_one_copy(frame, message, len(LARGE))
    assert data == frame(message)
    assert with_one_copy(unpack, data[4:]) == message


def test_a_stream_entry_and_a_dump_copy_a_large_value_once():
    assert with_one_copy(unpack_fields, with_one_copy(pack_fields, (b"f", LARGE))) == [b"f", LARGE]
    assert decode_payload(with_one_copy(encode_payload, "string", [LARGE]), 1) == ("string", [LARGE])


def parse(data, step):
    requests = Requests()
    return [command for at in range(0, len(data), step) for command in requests.feed(data[at : at + step])]


def test_a_request_copies_a_large_value_once():
    assert with_one_copy(parse, b"*1\r\n$%d\r\n%b\r\n" % (len(LARGE), LARGE), 100_000) == [[LARGE]]


def test_a_large_argument_may_be_split_anywhere_near_its_end():
    value = LARGE[: LARGE_BULK_BYTES + 1]
    data = b"*2\r\n" + b"$%d\r\n%b\r\n" % (len(value), value) * 2 + b"PING\r\n"
    for step in [1, *range(len(value), len(value) + 30)]:
        assert parse(data, step) == [[value, value], [b"PING"]]
