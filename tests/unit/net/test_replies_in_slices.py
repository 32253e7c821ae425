"""Tests that incremental reply encoding produces the same bytes, in slices of bounded size."""

from collections.abc import Generator

import pytest

from kvnode.net.replies import RESP2, RESP3, SLICE_ELEMENTS, encode, encode_in_slices
from kvnode.reply import OK, Members, Pairs, Reply, Rows

LONG: list[Reply] = [b"key:%d" % number for number in range(3 * SLICE_ELEMENTS + 7)]
PAIRS = Pairs([*LONG, None])
NESTED = Pairs([b"key", Rows(PAIRS.flat, lambda name, value: [name, [value]])], is_map=True, is_nested=True)


def drain(slices: Generator[None, None, bytes]) -> tuple[bytes, int]:
    pauses = 0
    while True:
        try:
            next(slices)
            pauses += 1
        except StopIteration as stop:
            return stop.value, pauses


@pytest.mark.parametrize("protocol", [RESP2, RESP3])
@pytest.mark.parametrize(
    "reply",
    [
        *[OK, None, 7, b"value", [], LONG, [b"0", LONG], [None, [1, [b"a", LONG]]], [bytes(20_000), *LONG]],
        *[PAIRS, Pairs(PAIRS.flat, is_map=True), NESTED, [Members(LONG)]],
    ],
)
def test_incremental_encoding_matches_encode(reply: Reply, protocol: int) -> None:
    data, _ = drain(encode_in_slices(reply, protocol))
    assert data == encode(reply, protocol)


def test_a_long_array_is_encoded_in_slices() -> None:
    for reply in ([b"0", LONG], PAIRS):
        _, pauses = drain(encode_in_slices(reply, RESP3))
        assert pauses == 4


def test_slices_count_elements_at_any_depth() -> None:
    for reply in (NESTED, [[[name]] for name in LONG]):
        _, pauses = drain(encode_in_slices(reply, RESP2))
        assert 6 <= pauses <= 12


def test_nested_pairs_are_a_map_only_in_resp3() -> None:
    reply = Pairs([b"k", Rows([1, 2], lambda first, second: first + second)], is_map=True, is_nested=True)
    assert encode(reply, RESP2) == b"*1\r\n*2\r\n$1\r\nk\r\n*1\r\n:3\r\n"
    assert encode(reply, RESP3) == b"%1\r\n$1\r\nk\r\n*1\r\n:3\r\n"
