"""A reusable msgpack packer. `msgpack.packb` creates a packer per call, which costs more than packing a record.

Values must consist of built-in types. Packing then runs no Python code, so another thread cannot interrupt it.
"""

from __future__ import annotations

from typing import Any, Final

import msgpack

KEPT_BYTES_MAX: Final = 4 * 1024 * 1024
"""A packer's buffer never shrinks, so the packer is replaced after packing a value larger than this."""


class Packing:
    def __init__(self) -> None:
        self._packer = msgpack.Packer()

    def pack(self, value: Any) -> bytes:
        data: bytes = self._packer.pack(value)
        if len(data) > KEPT_BYTES_MAX:
            self._packer = msgpack.Packer()
        return data
