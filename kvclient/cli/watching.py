"""Prints the change feed, for `kvclient watch`."""

from __future__ import annotations

import os
import re
import shlex
import sys
import time
from collections.abc import Iterator

import click

from kvclient.cli import render
from kvclient.cli.streams import exit_if_output_closed
from kvclient.cli.terminal import echo
from kvclient.client import KVClient
from kvclient.errors import KVError, NotApplied
from kvclient.feed import Change, ChangeFeed, ChangePage

RETRY_PAUSE_S = 0.5


def check_prefix(prefix: bytes) -> None:
    """A pattern would silently match nothing. A prefix that does end with `*` can be watched without it."""
    text = os.fsdecode(prefix)
    if text.endswith("*"):
        start = text.partition("*")[0]
        advice = f"use {shlex.quote(render.printable(start))}" if start else "omit it to watch all keys"
        raise click.UsageError(f"PREFIX is the start of a key, not a pattern; {advice}")
    if any(character in text for character in "*?["):
        echo(f"PREFIX is not a pattern, so only keys that start with exactly {render.quoted(prefix)} match", err=True)
    elif re.fullmatch(r"\d+-[0-9a-f]{8}(-.*)?", text):
        echo("PREFIX looks like a cursor; to continue from a cursor, write --from before it", err=True)


def print_changes(
    client: KVClient, prefix: bytes, cursor: bytes, db: int | None, *, is_json: bool, keys_only: bool
) -> None:
    """Print changes until an exception: KeyboardInterrupt, KVError, or SystemExit if the output is closed."""
    if db:
        client.command("SELECT", db)  # The node refuses a database that does not exist or that the user cannot see.
    feed = client.changes(prefix, cursor=cursor, keys_only=keys_only, retry_s=0)
    first = printed = feed.cursor
    try:
        if not is_json and cursor.isdigit() and cursor != b"0":
            echo(f"watching after all changes with seq {first}, which may be a transaction or a snapshot", err=True)
        elif not is_json:
            echo(f"watching from cursor {printed}", err=True)
        elif cursor == b"$":
            _print([render.as_json({"cursor": printed})])
        for page in _pages(feed):
            changes = [each for each in page.changes if db in (None, each.db) or each.verb in ("FLUSHALL", "READY")]
            _print(json_lines(changes, printed, page.cursor) if is_json else list(map(text_line, changes)))
            printed = page.cursor
            exit_if_output_closed()
    except (KeyboardInterrupt, KVError) as error:
        if not is_json and (printed != first or isinstance(error, KeyboardInterrupt)):
            echo(f"continue with --from {printed}", err=True)
        raise


def _pages(feed: ChangeFeed) -> Iterator[ChangePage]:
    """Wait for the cluster here and not in the feed, to report an outage and to notice a closed output during it."""
    is_down = False
    while True:
        try:
            page = next(feed)
        except NotApplied as error:
            if type(error) is not NotApplied:
                raise
            if not is_down:
                echo(f"waiting for the cluster: {error.text}", err=True)
            is_down = True
            exit_if_output_closed()
            time.sleep(RETRY_PAUSE_S)
        else:
            if is_down:
                echo("the cluster is available again", err=True)
            is_down = False
            yield page


def _print(lines: list[str]) -> None:
    sys.stdout.write("".join(f"{line}\n" for line in lines))
    sys.stdout.flush()


def text_line(change: Change) -> str:
    seconds, ms = divmod(change.time_ms, 1000)
    words = [str(change.seq), time.strftime(f"%Y-%m-%dT%H:%M:%S.{ms:03}Z", time.gmtime(seconds))]
    words += [f"db{change.db}", render.printable(change.verb)]
    arguments = change.args if change.key is None else (change.key, *change.args)
    return " ".join(words + [render.quoted(each) if isinstance(each, bytes) else str(each) for each in arguments])


def json_lines(changes: list[Change], before: str, after: str) -> list[str]:
    """Safety: only a page's last line has the new cursor, so resuming from any line's cursor skips nothing."""
    if not changes:
        return [] if after == before else [render.as_json({"cursor": after})]
    lines = []
    for number, change in enumerate(changes, 1):
        fields = {name: getattr(change, name) for name in ("seq", "time_ms", "db", "verb", "key")}
        cursor = after if number == len(changes) else before
        lines.append(render.as_json({**fields, "args": list(change.args), "cursor": cursor}))
    return lines
