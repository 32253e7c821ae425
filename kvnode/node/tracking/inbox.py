"""The invalidations that a connection has yet to be sent, by the seq of their change."""

from __future__ import annotations

from heapq import heappop, heappush
from typing import Final

from kvnode.net.replies import RESP3

KEY_BYTES: Final = 128
KEYS_PER_MESSAGE: Final = 1_000
AT_ONCE: Final = 0
"""The seq of an invalidation that has no place in the log, such as an eviction."""
_PUSH: Final = b">2\r\n$10\r\ninvalidate\r\n"
_MESSAGE: Final = b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n"


class Inbox:
    """The invalidations that one connection has yet to be sent.

    The key None stands for all keys. `taken_seq` is the highest seq that has left the inbox."""

    def __init__(self) -> None:
        self.memory = self.taken_seq = 0
        self._keys: dict[int, dict[bytes | None, None]] = {}
        self._seqs: list[int] = []  # a heap

    def add(self, seq: int, key: bytes | None) -> None:
        keys = self._keys.get(seq)
        if keys is None:
            keys = self._keys[seq] = {}
            heappush(self._seqs, seq)
        if key not in keys:
            keys[key] = None
            self.memory += KEY_BYTES + len(key or b"")

    def take(self, last_seq: int, skipped_seqs: set[int]) -> list[bytes | None]:
        """Remove the keys up to `last_seq`, and return each once. As in Redis, a flush is never skipped."""
        taken: dict[bytes | None, None] = {}
        while self._seqs and self._seqs[0] <= last_seq:
            seq = heappop(self._seqs)
            self.taken_seq = max(self.taken_seq, seq)
            for key in self._keys.pop(seq):
                self.memory -= KEY_BYTES + len(key or b"")
                if key is None or seq not in skipped_seqs:
                    taken[key] = None
        return list(taken)


def encode_invalidations(keys: list[bytes | None], protocol: int, is_broadcast: bool) -> bytes:
    """As in Redis, only a broadcast has several keys in a message."""
    head = _PUSH if protocol == RESP3 else _MESSAGE
    names = [b"$%d\r\n%b\r\n" % (len(key), key) for key in keys if key is not None]
    step = KEYS_PER_MESSAGE if is_broadcast else 1
    parts: list[bytes] = []
    for start in range(0, len(names), step):
        some = names[start : start + step]
        parts.append(b"%b*%d\r\n%b" % (head, len(some), b"".join(some)))
    if len(names) < len(keys):
        parts.append(head + (b"_\r\n" if protocol == RESP3 else b"$-1\r\n"))
    return b"".join(parts)
