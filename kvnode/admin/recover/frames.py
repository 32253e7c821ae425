"""The format of plans and other private files: msgpack values in checksummed frames, and then a frame with nil."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgpack

from kvnode.admin.errors import Failure
from kvnode.log.files import REAL, replacing
from kvnode.log.record import HEADER_BYTES, frame


@contextmanager
def writing_frames(path: Path) -> Iterator[Callable[[object], None]]:
    """Yield a function that appends a value. The file appears, durably, when the block ends."""
    size = 0

    def append(value: object) -> None:
        nonlocal size
        data = frame(msgpack.packb(value))[0]
        REAL.pwrite(fd, data, size)
        size += len(data)

    with replacing(REAL, path) as fd:
        yield append
        append(None)


def read_frames(path: Path) -> Iterator[Any]:
    """Yield the values, with tuples for arrays. Raises Failure or OSError."""
    with path.open("rb") as file:
        size = path.stat().st_size
        while True:
            header = file.read(HEADER_BYTES)
            payload = file.read(min(size, int.from_bytes(header[-4:], "big")))
            if not payload or frame(payload)[0][:HEADER_BYTES] != header:
                raise Failure(f"{path} is corrupt; delete it, then repeat the command")
            if (value := msgpack.unpackb(payload, use_list=False)) is None:
                return
            yield value
