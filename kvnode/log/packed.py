"""A fast msgpack encoder for record payloads. It produces the same bytes as msgpack.packb in about half the time.

Most entries, including those inside a TX, are a SET or UPD with a short key and a short value. These are assembled from
precomputed prefixes, and everything else is passed to msgpack. There is no matching decoder, because the same technique
does not speed up decoding.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgpack

from kvnode.packing import Packing

_SHORT: Final = 256
"""Binaries shorter than this have a two-byte msgpack header: `c4` and the length."""
_SHORT_HEADS: Final = [bytes((0xC4, size)) for size in range(_SHORT)]
_FIELDS_HEAD: Final = b"\x97"
"""The msgpack header of an array with seven elements."""
_packing: Final = Packing()


def _heads(verb: str) -> list[bytes]:
    """Return the encoded bytes that precede the key in [verb, key, value], indexed by key length."""
    start: bytes = msgpack.packb((verb, None, None)).removesuffix(b"\xc0\xc0")
    return [start + head for head in _SHORT_HEADS]


_SET: Final = _heads("SET")
_UPD: Final = _heads("UPD")


_TX: Final[bytes] = msgpack.packb(("TX", None)).removesuffix(b"\xc0")


def pack_payload(numbers: Sequence[int], entries: Sequence[Any], origins: Any) -> bytes:
    """Encode the payload [*numbers, entries, origins]. `numbers` must have five elements."""
    parts = [_FIELDS_HEAD, _packing.pack(numbers)[1:]]
    _add(parts, entries)
    parts.append(_packing.pack(origins))
    return b"".join(parts)


def _add(parts: list[bytes], entries: Sequence[Any]) -> None:
    parts.append(_packing.array_head(len(entries)))
    for entry in entries:
        if type(entry) is tuple and len(entry) == 3:
            verb, key, value = entry[0], entry[1], entry[2]
            if type(verb) is str and type(key) is bytes and type(value) is bytes:
                heads = _SET if verb == "SET" else _UPD if verb == "UPD" else None
                key_bytes, value_bytes = len(key), len(value)
                if heads is not None and key_bytes < _SHORT and value_bytes < _SHORT:
                    parts.append(heads[key_bytes])
                    parts.append(key)
                    parts.append(_SHORT_HEADS[value_bytes])
                    parts.append(value)
                    continue
        if type(entry) is tuple and len(entry) == 2 and entry[0] == "TX" and type(entry[1]) is list:
            parts.append(_TX)
            _add(parts, entry[1])
        else:
            parts.append(_packing.pack(entry))
