"""How a branch's first state differs from its source's: it lacks some settings, and its expiry times may be later."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import chain

from kvnode import versions
from kvnode.admin.errors import Refusal
from kvnode.admin.history.history import split_preamble
from kvnode.store.effects import Entry, unwrap, wrap
from kvnode.store.events import RECEIPTS
from kvnode.store.execution.arguments import INT64_MAX
from kvnode.store.setting_names import CONFIG, USER
from kvnode.store.types.hashes import EXPIRES_MS_MAX

_DROPPED_SETTINGS = {
    CONFIG + name
    for name in (b"archive_lag_warn_ms", b"clients_max", b"cluster_version_max", b"maxmemory", b"retain_bytes")
} | {CONFIG + b"worker_user"}
"""These concern production's machines and users. The others stay, because the application may depend on them."""


@dataclass(slots=True)
class Counts:
    """Which databases have keys, and what the node will change by itself once it runs."""

    databases: set[int] = field(default_factory=set)
    expired_keys: int = 0
    expired_fields: int = 0
    """Those of the hashes that remain. A hash without a live field counts as an expired key."""
    receipts: int = 0
    """The blocking pops that were not confirmed yet. Their elements return to their queues."""

    def add_hash(self, fields: int, expired: int) -> None:
        if 0 < fields == expired:
            self.expired_keys += 1
        else:
            self.expired_fields += expired


def rewrite(entries: Iterator[Entry], shift_ms: int, now_ms: int, counts: Counts) -> Iterator[Entry]:
    """Turn a checkpoint's entries into the branch's. `counts` is complete once they have all been read."""
    preamble, keys = split_preamble(entries)
    if shift_ms:
        keys = (_shifted(entry, shift_ms) for entry in keys)
    # The node would otherwise refuse newer commands for a minute, as after an upgrade.
    return chain([("VERSION", versions.SUPPORTED)], filter(_is_kept, preamble), _counted(keys, now_ms, counts))


def _is_kept(entry: Entry) -> bool:
    """Whether the branch keeps an entry of the preamble.

    Safety: Production's passwords must not open the branch, and their hashes must not reach staging."""
    if entry[0] == "SETTING":
        return not (entry[1].startswith(USER) or entry[1] in _DROPPED_SETTINGS)
    if entry[0] == "VERSION":
        if entry[1] > versions.SUPPORTED:
            raise Refusal(f"the source has cluster version {entry[1]}, which needs a newer release of kvnode")
        return False
    return True


def _shifted(entry: Entry, shift_ms: int) -> Entry:
    database, effect = unwrap(entry)
    if effect[0] == "EXPIREAT":
        return wrap(database, ("EXPIREAT", effect[1], min(effect[2] + shift_ms, INT64_MAX)))
    if effect[0] == "HEXPIREAT":
        fields = list(effect)
        fields[3::2] = [b"%d" % min(int(time) + shift_ms, EXPIRES_MS_MAX) for time in effect[3::2]]
        return wrap(database, tuple(fields))
    return entry


def _counted(entries: Iterator[Entry], now_ms: int, counts: Counts) -> Iterator[Entry]:
    """Yield the entries, and count them.

    A checkpoint has a key's value first, then the expiry times of its fields, and then its own."""
    hash_name, fields, expired = None, 0, 0  # the last hash, the number of its fields, and how many have expired
    for entry in entries:
        yield entry
        database, effect = unwrap(entry)
        verb = effect[0]
        counts.databases.add(database)
        if verb == "HSET":
            if hash_name != (database, effect[1]):
                counts.add_hash(fields, expired)
                hash_name, fields, expired = (database, effect[1]), 0, 0
            added = len(effect) // 2 - 1
            fields += added
            if effect[1] == RECEIPTS:
                counts.receipts += added
        elif verb == "HEXPIREAT":
            expired += sum(int(time) <= now_ms for time in effect[3::2])
        elif verb == "EXPIREAT" and effect[2] <= now_ms:
            if hash_name == (database, effect[1]):
                expired = fields
            else:
                counts.expired_keys += 1
    counts.add_hash(fields, expired)
