"""Asks the change feed what has happened since a seq. These functions raise the errors of Server."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from kvclient.migration.follow.other_writers import seq_of
from kvclient.migration.servers.server import Server
from kvclient.replies import ErrorReply
from kvnode.admin.history.narrow import Name
from kvnode.admin.recover.markers import STEM, run_of
from kvnode.store.verbs import flushed_by

PAGE_CHANGES = 1000


class _Change(NamedTuple):
    seq: int
    db: int
    verb: str
    key: bytes


class _NoFeed(Exception):
    """The log is compacted, or the user may not read it."""


def current_seq(server: Server) -> int:
    server.ask(0, b"DBSIZE")  # This waits for a leader. After a read, a follower's INFO is current.
    server.refresh_info()
    return int(server.info.get("commit_seq", 0))


def flushed_since(server: Server, after_seq: int) -> set[int] | None:
    """Return the databases that were flushed, or None if the cluster cannot tell."""
    try:
        changes = _changes(server, after_seq, _end(server), STEM)
        return {db for each in changes for db in flushed_by(each.db, (each.verb,))}
    except _NoFeed:
        return None


def runs_since(server: Server, after_seq: int, prefixes: list[bytes]) -> set[str]:
    """Return the recoveries that have written in the retained log, among those whose markers have one of `prefixes`."""
    runs: set[str] = set()
    for prefix in prefixes:
        with suppress(_NoFeed):
            changes = _changes(server, _retained_after(server, after_seq), _end(server), prefix)
            runs.update(run for change in changes if change.verb == "SET" and (run := run_of(change.key)))
    return runs


def clients_changes(server: Server, after_seq: int, prefixes: list[bytes]) -> Iterator[tuple[str, Name]]:
    """Yield the verb and the key of each change in the retained log, apart from those of such recoveries.

    A recovery's entries are large, so only the gaps between them are fetched."""
    with suppress(_NoFeed):
        seq, end = _retained_after(server, after_seq), _end(server)
        markers = (change for prefix in prefixes for change in _changes(server, seq, end, prefix))
        for own in sorted({change.seq for change in markers if run_of(change.key)} | {end + 1}):
            yield from ((each.verb, (each.db, each.key)) for each in _changes(server, seq, own - 1, b""))
            seq = own


def _retained_after(server: Server, seq: int) -> int:
    server.refresh_info()
    return max(seq, int(server.info.get("oldest_seq", 1)) - 1)


def _end(server: Server) -> int:
    return seq_of(_page(server, b"$")[0])


def _changes(server: Server, after_seq: int, last_seq: int, prefix: bytes) -> Iterator[_Change]:
    """Yield the changes of the keys with a prefix, and all flushes. Raises _NoFeed."""
    cursor = b"%d" % after_seq
    while (left := last_seq - seq_of(cursor)) > 0:
        cursor, changes = _page(server, cursor, b"KEYSONLY", b"PREFIX", prefix, b"COUNT", min(left, PAGE_CHANGES))
        for seq, _, db, verb, key, *_ in changes:
            if seq <= last_seq:
                yield _Change(seq, db, verb.decode(), key or b"")


def _page(server: Server, *words: bytes | int) -> Any:
    if isinstance(page := server.ask(0, b"CHANGES", *words), ErrorReply):
        raise _NoFeed
    return page
