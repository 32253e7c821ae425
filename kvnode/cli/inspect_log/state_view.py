"""`inspect-log --state-at`: rebuild the keyspace at a seq from the preceding checkpoint and the log after it."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path

from kvnode.admin.backup.source import split_preamble
from kvnode.admin.formatting import count
from kvnode.admin.logged_members import last_membership, membership_object, membership_text
from kvnode.cli.inspect_log.entries import escape
from kvnode.cli.inspect_log.key_view import key_line, key_object
from kvnode.cli.inspect_log.views import terminal_width, write
from kvnode.cli.progress import Bar
from kvnode.log.backup_format import Backup
from kvnode.log.checkpoint import StoredState, checkpoint_path, checkpoint_seqs, place_of, read_checkpoint
from kvnode.log.errors import LogError
from kvnode.log.files import REAL
from kvnode.log.record import BadRecord
from kvnode.log.viewing.listing import Listing, list_log
from kvnode.log.viewing.reader import Found, Reader
from kvnode.membership import Membership
from kvnode.node.checkpoint_builder.fold import Folding
from kvnode.store.effects import Entry


def show_state(data: Path, seq: int, key: bytes | None, db: int | None, *, as_json: bool, only_members: bool) -> None:
    """Print one line per key, by database and then in byte order. Raises LogError if the state cannot be rebuilt."""
    log = list_log(data)
    if not (log.is_directory or log.backup):
        raise LogError(f"{data} is a single log file; --state-at needs a data directory or a backup.")
    found, width = 0, terminal_width()
    with tempfile.TemporaryDirectory(prefix="kvnode-state-") as place, Bar("reading", log.size) as bar:
        time_ms, state = state_at(log, seq, Path(place) / "log", bar)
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


def state_at(log: Listing, seq: int, place: Path, bar: Bar) -> tuple[int, Iterator[Entry]]:
    """Return the cluster time at `seq` and a minimal sequence of entries that recreates the state there.

    Changes that do not fit in memory go to temporary files next to `place`.
    """
    if log.backup:
        return _state_in_backup(log, log.backup, seq, place, bar)
    seqs = [each for each in checkpoint_seqs(REAL, log.path) if each <= seq]
    reason = ""
    for from_seq in [*reversed(seqs), 0]:
        try:
            time_ms, folding = _read_log(log, from_seq, seq, place, bar)
            path = checkpoint_path(log.path, from_seq)
            if from_seq:
                found = read_checkpoint(REAL, path)  # Verify the checkpoint before printing any of it.
                time_ms = time_ms or found.time_ms
            before = StoredState(REAL, path) if from_seq else None
            return time_ms, folding.entries(before, lambda _: None)
        except BadRecord as bad:
            reason = reason or bad.reason
    raise LogError(f"Cannot rebuild the state at seq {seq} from {log.path}: {reason}.")


def _state_in_backup(log: Listing, backup: Backup, seq: int, place: Path, bar: Bar) -> tuple[int, Iterator[Entry]]:
    first_seq, problem = backup.state.end.seq, f"{log.path} does not have the state at seq {seq}"
    if seq < first_seq:
        raise LogError(f"{problem}: its earliest state is at seq {first_seq}.")
    try:
        time_ms, folding = _read_log(log, first_seq, seq, place, bar)
    except BadRecord as bad:
        raise LogError(f"{problem}: {bad.reason}.") from None
    before = StoredState(REAL, backup.state.path, backup.start)
    return time_ms or backup.state.time_ms, folding.entries(before, lambda _: None)


def _read_log(log: Listing, from_seq: int, to_seq: int, place: Path, bar: Bar) -> tuple[int, Folding]:
    """Return the cluster time of the last entry in (from_seq, to_seq], or 0, and the changes that the range makes.

    Raises BadRecord if any of the entries is missing.
    """
    folding, last_seq, time_ms = Folding(REAL, place), from_seq, 0
    if to_seq == from_seq:
        return time_ms, folding
    if log.segments[0].first_seq > from_seq + 1:
        first_seq = log.segments[0].first_seq
        raise BadRecord(f"the log begins with seq {first_seq}, and no checkpoint covers the earlier entries")
    for item in Reader(log, from_seq + 1, to_seq).read(bar.add):
        if not isinstance(item, Found):
            raise BadRecord(str(item))
        record = item.record
        entries = record.entries[max(0, from_seq + 1 - record.first_seq) : to_seq + 1 - record.first_seq]
        folding.add(entries, record.size)
        last_seq, time_ms = record.last_seq, record.time_ms
    if last_seq < to_seq:
        raise BadRecord(f"the log ends at seq {last_seq}")
    return time_ms, folding
