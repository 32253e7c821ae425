"""`inspect-log --state-at`: print the keyspace at a seq."""

from __future__ import annotations

import json
import tempfile
from itertools import groupby
from pathlib import Path

from kvnode.admin.formatting import count
from kvnode.admin.history.history import split_preamble
from kvnode.admin.history.listed_log import entries_at
from kvnode.admin.logged_members import last_membership, membership_object, membership_text
from kvnode.cli.inspect_log.entries import escape
from kvnode.cli.inspect_log.key_view import key_line, key_object
from kvnode.cli.inspect_log.views import terminal_width, write
from kvnode.cli.progress import Bar
from kvnode.log.checkpoint import place_of
from kvnode.log.errors import LogError
from kvnode.log.viewing.listing import list_log
from kvnode.membership import Membership


def show_state(data: Path, seq: int, key: bytes | None, db: int | None, *, as_json: bool, only_members: bool) -> None:
    """Print one line per key, by database and then in byte order. Raises LogError if the state cannot be rebuilt."""
    log = list_log(data)
    if not (log.is_directory or log.backup):
        raise LogError(f"{data} is a single log file; --state-at needs a data directory or a backup.")
    found, width = 0, terminal_width()
    with tempfile.TemporaryDirectory(prefix="kvnode-state-") as place, Bar("reading", log.size) as bar:
        time_ms, state = entries_at(log, seq, Path(place) / "log", bar, key)
        preamble, entries = split_preamble(state)
        membership = last_membership(preamble)
        if only_members:
            bar.hide()
            write([json.dumps(membership and membership_object(membership)) if as_json else _members_line(membership)])
            return
        for (number, each), made_by in groupby(entries, key=place_of):
            if key in (None, each) and db in (None, number):
                found += 1
                bar.hide()
                if as_json:
                    write([json.dumps(key_object(number, each, made_by, time_ms))])
                else:
                    write([key_line(number, each, made_by, time_ms, width)])
    if not as_json:  # Programs expect a key in every JSON line.
        if membership and key is None and db is None:
            write([_members_line(membership)])
        write([f"# {count(found, 'key')} at seq {seq}"])


def _members_line(membership: Membership | None) -> str:
    if membership is None:
        return "# the members are those with which the cluster was created"
    return f"# members since seq {membership.seq}: {escape(membership_text(membership))}"
