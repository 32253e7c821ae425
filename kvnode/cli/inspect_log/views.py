"""Print a log's entries, records or segments as text or as one JSON object per line.

In text, comment lines start with #. The record and segment tables have the same fields as the JSON objects.
"""

from __future__ import annotations

import json
import shutil
import sys
import time
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Any

from kvclient.cli.streams import exit_if_output_closed
from kvclient.cli.terminal import echo, escaped
from kvnode.admin.formatting import count
from kvnode.cli.inspect_log import entries
from kvnode.cli.inspect_log.filters import Choice
from kvnode.cli.inspect_log.key_view import key_line, key_object
from kvnode.cli.progress import Bar
from kvnode.log.checkpoint import checkpoint_path, checkpoint_seqs, find_key, key_entries, log_time, place_of
from kvnode.log.errors import LogError
from kvnode.log.files import REAL
from kvnode.log.record import BadRecord
from kvnode.log.viewing.listing import Listing, SegmentFile, list_log
from kvnode.log.viewing.reader import Fault, Found, Item, Reader, Replaced, follow

POLL_SECONDS = 0.1


def show(log: Listing, choice: Choice, *, by_record: bool, as_json: bool, is_following: bool) -> int:
    """Print the matching entries, or the records that contain them, and return the number of corrupt ranges.

    If `is_following` is set, keep printing new entries until Ctrl-C.
    """
    if is_following and log.mark is None:
        raise LogError(f"cannot follow {log.path}: there is no mark file to show which entries are durable.")
    reader = Reader(log, choice.from_seq, choice.to_seq)
    view = View(choice, by_record=by_record, as_json=as_json, width=None if as_json else terminal_width())
    is_terminal = sys.stdout.isatty()
    damaged = 0
    with Bar("reading", reader.bytes_to_read) as bar:

        def report(count: int) -> None:
            """Flush the output, so that matches appear during a long search, and advance the bar."""
            sys.stdout.flush()
            exit_if_output_closed()
            bar.add(count)

        def wait() -> None:
            report(0)
            time.sleep(POLL_SECONDS)

        items = follow(reader, wait, choice.to_seq) if is_following else reader.read(report)
        if not as_json:
            write([f"# {describe(log)}", *([] if by_record else [entries.HEADING])])
        if choice.key is not None and not by_record:
            write(in_checkpoint(log, choice, as_json=as_json))
        try:
            for item in items:
                lines = list(view.show(item))
                if lines and is_terminal:
                    bar.hide()
                write(lines)
                if isinstance(item, Fault):
                    damaged += not item.is_torn
                    if as_json and not by_record:
                        bar.hide()
                        echo(f"kvnode: {fault_text(item)}", err=True)
        except KeyboardInterrupt:
            if not is_following:
                raise
            if is_terminal:
                write([""])  # End the line on which the terminal echoed ^C.
        else:
            if not as_json:
                write([view.summary()])
    return damaged


def in_checkpoint(log: Listing, choice: Choice, *, as_json: bool) -> Iterator[str]:
    """Yield the key's values in the oldest checkpoint, if the start of the log has been compacted."""
    seqs = checkpoint_seqs(REAL, log.path) if log.is_directory and log.segments[0].first_seq > 1 else []
    if log.backup and log.backup.state.end.seq:
        seqs = [log.backup.state.end.seq]
    if not seqs or choice.key is None or (choice.from_seq or 0) > seqs[0]:
        return
    try:
        if log.backup:
            found = [entry for entry in key_entries(log.backup.entries(REAL)) if place_of(entry)[1] == choice.key]
            time_ms = log.backup.state.time_ms
        else:
            path = checkpoint_path(log.path, seqs[0])
            found = find_key(REAL, path, choice.key, choice.db)
            time_ms = log_time(REAL, path)
    except (BadRecord, OSError):
        return  # `kvnode verify` reports unreadable checkpoints.
    values = [(number, list(group)) for (number, _), group in groupby(found, place_of) if choice.db in (None, number)]
    for number, made_by in values or [(choice.db or 0, [])]:
        if as_json:
            yield json.dumps({"checkpoint_seq": seqs[0], **key_object(number, choice.key, made_by, time_ms)})
        else:
            width, begin = terminal_width(), f"# checkpoint at seq {seqs[0]}: "
            room = None if width is None else max(0, width - len(begin))
            what = key_line(number, choice.key, made_by, time_ms, room) if made_by else "the key does not exist"
            yield entries.cut(f"{begin}{what}", width)


class View:
    """Formats the items read from a log and keeps totals for the summary."""

    def __init__(self, choice: Choice, *, by_record: bool, as_json: bool, width: int | None) -> None:
        """Lines are truncated to `width` terminal cells, unless it is None."""
        self._choice = choice
        self._by_record = by_record
        self._as_json = as_json
        self._width = width
        self._records = self._entries = self._matched = self._bytes = 0

    def show(self, item: Item) -> Iterator[str]:
        if isinstance(item, Found):
            yield from self._record(item)
        elif isinstance(item, Replaced):
            text = f"# the log was truncated: the entries shown above after seq {item.after_seq} were removed"
            yield json.dumps({"replaced_after_seq": item.after_seq}) if self._as_json else text
        elif not self._as_json:
            yield f"# {fault_text(item)}"
        elif self._by_record:
            yield json.dumps(fault_object(item))

    def _record(self, found: Found) -> Iterator[str]:
        record = found.record
        is_first = not self._matched
        matches = list(self._choice.matches(record))
        self._records += 1
        self._entries += len(self._choice.positions(record))
        self._matched += len(matches)
        self._bytes += record.size
        if self._by_record:
            values = record_object(found)
            if matches and is_first and not self._as_json:
                yield heading(values)
            if matches:
                yield json.dumps(values) if self._as_json else row(values)
            return
        for position, effects in matches:
            if self._as_json:
                yield json.dumps(entries.as_object(record, position))
            else:
                yield entries.line(record, position, self._width, effects)

    def summary(self) -> str:
        what = f"{self._matched:,} of {count(self._entries, 'entry', 'entries')}"
        return f"# {what} in {count(self._records, 'record')}, {count(self._bytes, 'byte')}"


def show_segments(log: Listing, choice: Choice, *, as_json: bool) -> int:
    """Print the segments that overlap the seq range, and return the number of corrupt ranges."""
    first = log.position_of(choice.from_seq or 1)
    after = len(log.segments) if choice.to_seq is None else max(log.position_of(choice.to_seq), first) + 1
    last_seq = log.segments[after].first_seq - 1 if after < len(log.segments) else None
    rows = {segment.path: segment_object(log, segment) for segment in log.segments[first:after]}
    faults = []
    reader = Reader(log, log.segments[first].first_seq, last_seq)
    with Bar("reading", reader.bytes_to_read) as bar:
        for item in reader.read(bar.add):
            if isinstance(item, Replaced) or item.path not in rows:  # The log changed, so start over.
                return show_segments(list_log(log.path), choice, as_json=as_json)
            if isinstance(item, Fault):
                faults.append(item)
                rows[item.path]["faults"].append(fault_object(item))
                rows[item.path]["valid"] &= item.is_torn
            else:
                _add_record(rows[item.path], item)
    if as_json:
        write(map(json.dumps, rows.values()))
    else:
        write([f"# {describe(log)}", heading(rows[log.segments[first].path]), *map(row, rows.values())])
        total = {name: sum(values[name] for values in rows.values()) for name in ("records", "entries", "bytes")}
        contents = f"{count(total['records'], 'record')}, {count(total['entries'], 'entry', 'entries')}"
        write([f"# {count(len(rows), 'segment')}, {contents}, {count(total['bytes'], 'byte')}"])
        write(f"# {fault_text(fault)}" for fault in faults)
    return sum(not fault.is_torn for fault in faults)


def segment_object(log: Listing, segment: SegmentFile) -> dict[str, Any]:
    """Return a segment's initial JSON object. `_add_record` fills in the fields that depend on its records."""
    place = {"segment": segment.path.name, "first_seq": segment.first_seq, "last_seq": None}
    amount = {"records": 0, "entries": 0, "bytes": segment.size}
    unknown = dict.fromkeys(("first_term", "last_term", "first_time_ms", "last_time_ms"))
    is_sealed = segment != log.segments[-1] if log.is_directory else None
    return {**place, **amount, **unknown, "sealed": is_sealed, "valid": True, "faults": []}


def _add_record(values: dict[str, Any], found: Found) -> None:
    record = found.record
    if not values["records"]:
        values |= {"first_term": record.term, "first_time_ms": record.time_ms}
    values |= {"last_seq": record.last_seq, "last_term": record.term, "last_time_ms": record.time_ms}
    values["records"] += 1
    values["entries"] += len(record.entries)


def record_object(found: Found) -> dict[str, Any]:
    """Return a valid record as a JSON object."""
    record = found.record
    return {
        "segment": found.path.name,
        "offset": found.offset,
        **_fields(record, "size", "first_seq", "last_seq", "term", "time_ms", "commit_seq"),
        "entries": len(record.entries),
        "checksum": f"{record.checksum:08x}",
        "prev_checksum": f"{record.prev_checksum:08x}",
        "valid": True,
    }


def fault_object(fault: Fault) -> dict[str, Any]:
    """Return a fault as a JSON object. `first_seq` and `last_seq` give the unreadable entries, or are null."""
    is_missing = not fault.size and fault.first_seq is not None
    state = "unfinished" if fault.is_torn else "missing" if is_missing else "damaged"
    fields = _fields(fault, "offset", "size", "first_seq", "last_seq")
    return {"segment": fault.path.name, **fields, "valid": False, "state": state, "reason": fault.reason}


def _fields(thing: object, *names: str) -> dict[str, Any]:
    return {name: getattr(thing, name) for name in names}


def fault_text(fault: Fault) -> str:
    if fault.is_torn:
        return f"unfinished: {fault} ({count(fault.size, 'byte')} that are not known to be durable)"
    return f"corrupt: {fault}"


def describe(log: Listing) -> str:
    """Describe a log and its owner in one line."""
    cluster_id, node_id = log.whose
    if log.backup:
        seq = log.backup.state.end.seq
        content = f"with its log from seq {seq + 1}"
        if not log.backup.has_log:
            content = f"at seq {seq}, without a log (--state-at {seq} lists its keys)"
        return f"{log.path}: backup of cluster {cluster_id} {content}, {count(log.size, 'byte')}"
    return (
        f"{log.path}: node {node_id} of cluster {cluster_id}, {count(len(log.segments), 'segment')} "
        f"from seq {log.segments[0].first_seq}, {count(log.size, 'byte')}"
    )


def heading(values: dict[str, Any]) -> str:
    """Format the field names of a JSON object as the header for `row`."""
    return " ".join(f"{name.removesuffix('_ms'):>{width}}" for name, width in _widths(values).items())


def row(values: dict[str, Any]) -> str:
    """Format the fields of a JSON object, except lists, as a table row. Wide values are not truncated."""
    return " ".join(f"{_cell(name, values[name]):>{width}}" for name, width in _widths(values).items())


def _widths(values: dict[str, Any]) -> dict[str, int]:
    names = [name for name, value in values.items() if not isinstance(value, list)]
    return {name: 24 if name == "segment" or "time" in name else max(len(name), 7) for name in names}


def _cell(name: str, value: Any) -> str:
    if value is None or isinstance(value, bool):
        return {None: "-", True: "yes", False: "no"}[value]
    return entries.time_text(value) if name.endswith("time_ms") else str(value)


def write(lines: Iterable[str]) -> None:
    sys.stdout.writelines(f"{escaped(line)}\n" for line in lines)


def terminal_width() -> int | None:
    """Return the terminal's width, or None if standard output is not a terminal."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else None
