"""Notices that a source is being written: one large value with WATCH, and the whole server from its INFO."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from enum import Enum, auto
from hashlib import sha256
from typing import Any

from kvclient.migration.pieces import HASH, LIST, SET, STRING, ZSET, Uncopyable
from kvclient.migration.reading.hash_digest import HashDigest
from kvclient.migration.servers.server import Interrupted, Server
from kvclient.replies import ErrorReply
from kvclient.wire import pack

CHANGED = "it changed while it was being read; stop its writers and repeat the command"
REREADS_MAX = 2
OWN_ENTRIES_MAX = 10
"""An allowance for the checkpoint entries and no-ops that a kvnode leader logs without any client."""


def is_race(reason: str) -> bool:
    """Whether a key could not be read only because a client changed it meanwhile."""
    return reason == CHANGED or any(
        f"replied: {text}" in reason for text in ("WRONGTYPE", "NOGROUP", "ERR no such key")
    )


class _Watch(Enum):
    """The outcome of a WATCH on a value that was being read."""

    UNCHANGED = auto()
    ABORTED = auto()
    """The key has changed, or kvnode has a new leader."""
    LOST = auto()
    """The connection was closed."""
    DENIED = auto()


def watched(
    server: Server, db: int, key: bytes, type: bytes, length: int, read: Callable[[], Iterator[Any]]
) -> Iterator[Any]:
    """Yield the pieces of `read()`, and then raise Uncopyable unless they are the key's value at one moment.

    A WATCH can be denied, or fail although the key is unchanged. The value is then read again, and must be the same.
    That also happens if a field of a hash expires, so the fields that have expired by then are not compared.
    `length` is from before the first reading. It counts expired fields that the server hides and is still deleting.
    """
    first = _Reading(server, db, key, type)
    yield from first.of(read())
    if first.watch is _Watch.UNCHANGED:
        return
    for _ in range(REREADS_MAX):
        again = _Reading(server, db, key, type)
        for _ in again.of(read()):
            pass
        if not again.equals(first):  # Safety: the first reading may mix several states of the value.
            break
        is_expiring = type == HASH and (again.fields.has_expiry or again.fields.at(0)[0] < length)
        if again.watch is not _Watch.ABORTED or is_expiring:
            return
    raise Uncopyable(CHANGED)


class _Reading:
    """One pass over a value under WATCH. Its digest does not depend on the sizes of pages or on the order of a scan."""

    def __init__(self, server: Server, db: int, key: bytes, type: bytes) -> None:
        self._server, self._db, self._key, self._type = server, db, key, type
        self._ordered, self._unordered = sha256(), 0
        self.fields = HashDigest()
        self.watch = _Watch.DENIED

    def equals(self, other: _Reading) -> bool:
        now_ms = self._server.now_ms()
        ours, theirs = ((each._ordered.digest(), each._unordered, each.fields.at(now_ms)) for each in (self, other))
        return ours == theirs

    def of(self, pieces: Iterator[Any]) -> Iterator[Any]:
        server, commands = self._server, [pack((b"UNWATCH",)), pack((b"WATCH", self._key))]
        replies = server.retry(lambda: server.exchange(self._db, commands))
        logins = server.logins
        for piece in pieces:
            self._add(piece)
            yield piece
        if not any(isinstance(reply, ErrorReply) for reply in replies):
            self.watch = self._end(logins)

    def _add(self, piece: Any) -> None:
        if self._type == SET:
            self._unordered += sum(map(hash, piece))
        elif self._type == HASH:
            self.fields.add(piece)
        elif self._type in (LIST, ZSET):
            self._ordered.update(pack(tuple(piece)).partition(b"\r\n")[2])
        else:
            self._ordered.update(piece if self._type == STRING else repr(piece).encode())

    def _end(self, logins: int) -> _Watch:
        try:
            _, reply = self._server.exchange(self._db, [pack((b"MULTI",)), pack((b"EXEC",))])
        except Interrupted:
            return _Watch.LOST
        if isinstance(reply, ErrorReply):
            self._server.close()  # A denied EXEC may leave the transaction open.
            return _Watch.DENIED
        if self._server.logins != logins:  # Safety: a new connection watches nothing, so its EXEC always succeeds.
            return _Watch.LOST
        return _Watch.ABORTED if reply is None else _Watch.UNCHANGED


def was_written(before: dict[str, Any], after: dict[str, Any]) -> bool | None:
    """Whether a client has written between two replies to INFO, or None if they do not tell. Expiry does not count."""
    if "kvnode_version" not in before:
        name = "rdb_changes_since_last_save"  # A save resets it.
        if after.get(name, 0) not in (0, before.get(name)):
            return True
        is_same = name in before and all(before.get(each) == after.get(each) for each in (name, "rdb_saves"))
        return False if is_same else None
    if "last_seq" not in before or "applied_seq" not in after:
        return None
    entries = after["applied_seq"] - before["last_seq"] - OWN_ENTRIES_MAX
    # Elections and upgrades add entries too, and only the leader counts expired keys.
    same = ("node", "term", "cluster_version")
    if before.get("leader") != before.get("node") or any(before.get(name) != after.get(name) for name in same):
        return None if entries > 0 else False
    keys, fields = (after.get(name, 0) - before.get(name, 0) for name in ("expired_keys", "expired_subkeys"))
    if keys < entries <= keys + 2 * fields:  # An entry can delete many fields, and a hash's last field can take two.
        return None
    return bool(entries > keys)
