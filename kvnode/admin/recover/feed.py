"""Asks the change feed what has happened since a seq. These functions raise the errors of Server."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby
from operator import itemgetter
from typing import Any, NamedTuple

from kvclient.migration.follow.other_writers import seq_of
from kvclient.migration.servers.server import Server
from kvclient.replies import ErrorReply
from kvnode.admin.history.narrow import Name
from kvnode.admin.recover.markers import STEM, run_of
from kvnode.store.verbs import flushed_by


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
        return {db for each in _changes(server, after_seq, STEM) for db in flushed_by(each.db, (each.verb,))}
    except _NoFeed:
        return None


def runs_since(server: Server, after_seq: int, prefixes: list[bytes]) -> set[str]:
    """Return the recoveries that have written in the retained log, among those whose markers have one of `prefixes`."""
    changes = (change for prefix in prefixes for change in _retained(server, after_seq, prefix))
    return {run for change in changes if change.verb == "SET" and (run := run_of(change.key))}


def clients_changes(server: Server, after_seq: int) -> Iterator[tuple[str, Name]]:
    """Yield the verb and the key of each change in the retained log that no recovery has made."""
    for _, same in groupby(_retained(server, after_seq, b""), itemgetter(0)):
        entry = [*same]
        if not any(run_of(change.key) for change in entry):
            yield from ((change.verb, (change.db, change.key)) for change in entry)


def _retained(server: Server, after_seq: int, prefix: bytes) -> Iterator[_Change]:
    server.refresh_info()
    try:
        yield from _changes(server, max(after_seq, int(server.info.get("oldest_seq", 1)) - 1), prefix)
    except _NoFeed:
        return


def _changes(server: Server, after_seq: int, prefix: bytes) -> Iterator[_Change]:
    """Yield the changes of the keys with a prefix, and all flushes. Raises _NoFeed."""
    cursor, end = b"%d" % after_seq, _page(server, b"$")[0]
    while seq_of(cursor) < seq_of(end):
        cursor, changes = _page(server, cursor, b"KEYSONLY", b"PREFIX", prefix)
        yield from (_Change(seq, db, verb.decode(), key or b"") for seq, _, db, verb, key, *_ in changes)


def _page(server: Server, *words: bytes) -> Any:
    if isinstance(page := server.ask(0, b"CHANGES", *words), ErrorReply):
        raise _NoFeed
    return page
