"""Tests that the metadata files (`identity`, `ballot` and `mark`) round-trip and that corruption is detected."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgpack
import pytest

from kvnode.log.errors import ForeignLogError
from kvnode.log.hard_state import COPY_OFFSET, HardState, decode_hard_state, encode_hard_state
from kvnode.log.identity import Identity, cluster_id, decode_identity, encode_identity, refuse_foreign
from kvnode.log.mark import MARK_BYTES, RecordEnd, decode_mark, encode_mark
from kvnode.log.metadata import decode_metadata, encode_metadata
from kvnode.log.record import BadRecord, frame

IDENTITY = Identity("c1", "B", ("A", "B", "C"), may_vote=True)


@pytest.mark.parametrize(
    ("encoded", "decoder", "value"),
    [
        (encode_identity(IDENTITY), decode_identity, IDENTITY),
        (encode_mark(RecordEnd(2**62, 9, 2**32 - 1)), decode_mark, RecordEnd(2**62, 9, 2**32 - 1)),
        (encode_mark(RecordEnd()), decode_mark, RecordEnd()),
    ],
)
def test_every_bit_flip_and_truncation_of_metadata_is_detected(
    encoded: bytes, decoder: Callable[[bytes], Any], value: Any
) -> None:
    assert decoder(encoded) == value
    metadata_bytes = len(encoded.rstrip(b"\0"))
    for bit in range(8 * metadata_bytes):
        changed = bytearray(encoded)
        changed[bit // 8] ^= 1 << bit % 8
        with pytest.raises(BadRecord):
            decoder(bytes(changed))
    for length in range(metadata_bytes):
        with pytest.raises(BadRecord):
            decoder(encoded[:length])


@pytest.mark.parametrize("mark", [RecordEnd(), RecordEnd(1, 1, 1), RecordEnd(2**63 - 1, 2**63 - 1, 2**32 - 1)])
def test_durable_marker_has_a_fixed_size_within_one_sector(mark: RecordEnd) -> None:
    assert len(encode_mark(mark)) == MARK_BYTES <= 512


@pytest.mark.parametrize("hard_state", [HardState(), HardState(7, None), HardState(2**62, "B")])
def test_hard_state_is_recovered_from_either_copy(hard_state: HardState) -> None:
    encoded = encode_hard_state(hard_state)
    assert decode_hard_state(encoded) == (hard_state, True)
    for offset in (*range(len(encoded) - COPY_OFFSET), *range(COPY_OFFSET, len(encoded))):
        changed = bytearray(encoded)
        changed[offset] ^= 0xFF
        assert decode_hard_state(bytes(changed)) == (hard_state, False)
    assert decode_hard_state(encoded[:COPY_OFFSET]) == (hard_state, False)
    changed[0] ^= 0xFF
    with pytest.raises(BadRecord, match="both copies"):
        decode_hard_state(bytes(changed))


def test_conflicting_hard_state_copies_are_rejected() -> None:
    first, second = encode_hard_state(HardState(1, "A")), encode_hard_state(HardState(1, "B"))
    with pytest.raises(BadRecord, match="differ"):
        decode_hard_state(first[:COPY_OFFSET] + second[COPY_OFFSET:])


def test_metadata_of_another_kind_or_version_is_rejected() -> None:
    metadata = encode_metadata("kind", [1, "x", None])
    assert decode_metadata(metadata + b"junk", "kind", (int, str, object)) == [1, "x", None]
    for data, types in ((metadata, (int, int)), (metadata, (int, str, object, int)), (metadata, (bool,))):
        with pytest.raises(BadRecord, match="missing or has the wrong type"):
            decode_metadata(data, "kind", types)
    with pytest.raises(BadRecord, match="not a kind"):
        decode_metadata(encode_metadata("other", []), "kind", ())
    with pytest.raises(BadRecord, match="version"):
        decode_metadata(frame(msgpack.packb(["kind", 2, 1]))[0], "kind", ())
    with pytest.raises(BadRecord, match="msgpack"):
        decode_metadata(frame(b"\xc1")[0], "kind", ())


@pytest.mark.parametrize("fields", [[-1, None], [1, 2], [1, b"A"]])
def test_hard_state_with_invalid_fields_is_rejected(fields: list[Any]) -> None:
    with pytest.raises(BadRecord):
        decode_hard_state(encode_metadata("kvnode ballot", fields))


def test_cluster_id_depends_on_the_member_set_and_the_name() -> None:
    assert cluster_id(["A", "B"]) == cluster_id(("B", "A")) != cluster_id(["A", "B"], "name")
    assert cluster_id(["AB"]) != cluster_id(["A", "B"])


def test_identity_check_ignores_voter_status() -> None:
    refuse_foreign("data", IDENTITY, Identity("c1", "B", ("A", "B", "C"), may_vote=False))
    with pytest.raises(ForeignLogError, match="another cluster"):
        refuse_foreign("data", IDENTITY, Identity("c2", "B", ("A", "B", "C"), may_vote=False))
