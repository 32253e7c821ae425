"""Asks the change feed what has happened since a seq. These functions raise the errors of Server."""

from __future__ import annotations

from typing import Any

from kvclient.migration.follow.other_writers import seq_of
from kvclient.migration.servers.server import Server
from kvclient.replies import ErrorReply
from kvnode.admin.recover.markers import STEM, run_of


def current_seq(server: Server) -> int:
    server.ask(0, b"DBSIZE")  # This waits for a leader. After a read, a follower's INFO is current.
    server.refresh_info()
    return int(server.info.get("commit_seq", 0))


def has_flushed(server: Server, after_seq: int, db: int | None) -> bool | None:
    """Return whether a database, or any, was flushed. None means that the cluster cannot tell."""
    if (changes := _changes(server, after_seq, STEM)) is None:
        return None
    return any(verb == b"FLUSHALL" or (verb == b"FLUSHDB" and db in (None, its)) for _, _, its, verb, *_ in changes)


def runs_since(server: Server, after_seq: int, prefixes: list[bytes]) -> set[str]:
    """Return the recoveries that have written in the retained log, among those whose markers have one of `prefixes`."""
    server.refresh_info()
    after_seq = max(after_seq, int(server.info.get("oldest_seq", 1)) - 1)
    changes = [change for prefix in prefixes for change in _changes(server, after_seq, prefix) or ()]
    return {run for change in changes if change[3] == b"SET" and (run := run_of(change[4]))}


def _changes(server: Server, after_seq: int, prefix: bytes) -> list[Any] | None:
    """The feed shows flushes whatever the prefix."""
    cursor, end = b"%d" % after_seq, server.ask(0, b"CHANGES", b"$")
    if isinstance(end, ErrorReply):
        return None
    found: list[Any] = []
    while seq_of(cursor) < seq_of(end[0]):
        page = server.ask(0, b"CHANGES", cursor, b"KEYSONLY", b"PREFIX", prefix)
        if isinstance(page, ErrorReply):
            return None
        cursor, changes = page
        found += changes
    return found
