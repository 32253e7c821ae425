"""The encoding shared by the metadata files (`identity`, `ballot` and `mark`).

Each file holds a frame (record.py) whose payload is a msgpack array:

    [checksum, payload]    payload = [kind, format version, field, field, …]

Readers accept extra fields within the same format version and ignore any bytes after the frame.
"""

from __future__ import annotations

from typing import Any, Final

import msgpack

from kvnode.log.record import BadRecord, frame, unframe
from kvnode.packing import Packing

METADATA_BYTES_MAX: Final = 64 * 1024
VERSION: Final = 1

_packing: Final = Packing()


class NewerMetadataFormat(BadRecord):
    """The file is not corrupt, but a newer release wrote it in an unsupported format."""


def encode_metadata(kind: str, fields: list[Any]) -> bytes:
    """Encode the fields of a metadata file as one frame."""
    return frame(_packing.pack([kind, VERSION, *fields]))[0]


def decode_metadata(data: bytes, kind: str, types: tuple[type, ...]) -> list[Any]:
    """Return the fields of the frame at the start of `data`. Raises BadRecord.

    `types` gives the types of the required fields, with `object` for any type. More fields may follow.
    """
    _, payload = unframe(data)
    try:
        array = msgpack.unpackb(payload)
    except (ValueError, TypeError, OverflowError):
        raise BadRecord("the payload is not valid msgpack") from None
    if type(array) is not list or array[:1] != [kind]:
        raise BadRecord(f"not a {kind} file")
    version = array[1] if len(array) > 1 else None
    if version != VERSION:
        raise NewerMetadataFormat(
            f"the file has format version {version!r}, but this release supports only version {VERSION}"
        )
    fields: list[Any] = array[2:]
    if len(fields) < len(types) or any(type(f) is not t is not object for f, t in zip(fields, types, strict=False)):
        raise BadRecord(f"a field of the {kind} file is missing or has the wrong type")
    return fields
