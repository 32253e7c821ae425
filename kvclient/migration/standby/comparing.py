"""What `done` checks: that the writers have stopped, and that the finished standby will equal the cluster."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby
from operator import attrgetter
from typing import Any

from kvclient.feed import Change
from kvclient.migration.exclusion import Exclusion
from kvclient.migration.pieces import (
    NO_EXPIRY,
    STANDBY_MARKER,
    Batch,
    Large,
    Report,
    Uncopyable,
    all_fields_expire_by,
    field_expiry,
    with_field_expiry,
)
from kvclient.migration.reading.hash_digest import MARGIN_MS
from kvclient.migration.reading.server_source import ServerSource, Unread
from kvclient.migration.servers.receipts import RECEIPTS
from kvclient.migration.servers.server import Server
from kvclient.migration.standby.parking import restored
from kvclient.migration.writing.verifying import Verification
from kvclient.wire import pack

EXAMPLES = 5


def without_own_keys() -> Exclusion:
    """The cluster confirms and returns its receipts by itself, so they may change without a writer."""
    return Exclusion([RECEIPTS.decode(), STANDBY_MARKER.decode()])


class Writers:
    """Tells clients' writes from expiry, in pages that the standby has not applied yet.

    `keys` has examples of what clients have written. `has_returned` says that the cluster has returned a popped job."""

    def __init__(self) -> None:
        self.keys: dict[bytes, None] = {}
        self.has_returned = False

    def inspect(self, standby: Server, changes: list[Change]) -> None:
        """Raises Interrupted."""
        removals: list[Change] = []
        for _, group in groupby(changes, attrgetter("seq")):
            entry = list(group)
            if {each.verb for each in entry if each.key == RECEIPTS} == {"HDEL"}:  # A pop would add a receipt.
                self.has_returned |= any(each.key != RECEIPTS for each in entry)
                continue
            for each in entry:
                if each.verb in ("DEL", "HDEL", "EXPIREAT"):
                    removals.append(each)
                else:
                    self._note(each)
        # A hash whose fields have all expired gets a TTL in the past, and then a DEL.
        emptied = {(c.db, c.key) for c in removals if c.verb == "EXPIREAT" and int(c.args[0]) <= c.time_ms}
        for db, group in groupby((c for c in removals if (c.db, c.key) not in emptied), attrgetter("db")):
            asked = list(group)
            for change, reply in zip(asked, standby.exchange(db, [*map(_question, asked)]), strict=True):
                times = reply if isinstance(reply, list) else [reply]
                has_expired = all(
                    isinstance(ms, int) and ms != NO_EXPIRY and restored(ms) <= change.time_ms for ms in times
                )
                if change.verb == "EXPIREAT" or not has_expired:
                    self._note(change)

    def _note(self, change: Change) -> None:
        if len(self.keys) < EXAMPLES and change.key != RECEIPTS:
            self.keys[change.verb.encode() if change.key is None else change.key] = None


def _question(change: Change) -> bytes:
    of_fields = b"HPEXPIRETIME", change.key, b"FIELDS", len(change.args), *change.args
    packed: bytes = pack(of_fields if change.verb == "HDEL" else (b"PEXPIRETIME", change.key))
    return packed


class _RestoredSource(ServerSource):
    """Reads a standby with the TTLs that finishing will give it."""

    def fetch(self, db: int, keys: list[bytes], unread: Unread, *, in_pieces: bool = False) -> Iterator[Batch | Large]:
        for item in super().fetch(db, keys, unread, in_pieces=in_pieces):
            if isinstance(item, Batch):
                yield Batch(db, [(key, type, restored(ms), _restored(value)) for key, type, ms, value in item.keys])
            else:
                yield item._replace(expires_ms=restored(item.expires_ms), pieces=map(_restored, item.pieces))


def _restored(piece: Any) -> Any:
    times = field_expiry(piece)
    return with_field_expiry(list(piece), {field: restored(ms) for field, ms in times.items()}) if times else piece


class StandbyVerification(Verification):
    """Compares the cluster with a standby, which still has the keys that have expired since its last page."""

    def __init__(self, standby: Server, cluster: Server, report: Report) -> None:
        super().__init__(_RestoredSource(standby, without_own_keys()), report)
        self._cluster = cluster

    def _unexpired(self, db: int, keys: list[bytes]) -> list[bytes]:
        now_ms, expired = self._cluster.now_ms() + MARGIN_MS, set()
        for item in self._other.fetch(db, keys, lambda *_: None):
            rows = [(*row[:3], [row[3]]) for row in item.keys] if isinstance(item, Batch) else [item[1:5]]
            for key, _, expires_ms, pieces in rows:
                try:
                    if 0 <= expires_ms <= now_ms or all(all_fields_expire_by(piece, now_ms) for piece in pieces):
                        expired.add(key)
                except Uncopyable:
                    continue
        return [key for key in keys if key not in expired]
