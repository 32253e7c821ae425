"""A log on standard output: its entries, records or segments, as lines for people or as one JSON object in each line.

Lines stand between others that begin with #. A table of records or segments has the fields of the JSON objects.
"""

from __future__ import annotations

import json
import shutil
import sys
import time
from collections.abc import Iterable, Iterator
from typing import Any

import click

from kvclient.streams import end_if_unread
from kvnode.cli import entries
from kvnode.cli.filters import Choice
from kvnode.cli.key_view import key_line, key_object
from kvnode.cli.progress import Bar
from kvnode.log.checkpoint import checkpoint_path, checkpoint_seqs, find_key, key_entries, log_time
from kvnode.log.errors import LogError
from kvnode.log.files import REAL
from kvnode.log.record import BadRecord
from kvnode.log.viewing.listing import Listing, SegmentFile, look_at
from kvnode.log.viewing.reader import Fault, Found, Item, Reader, Replaced, follow

POLL_SECONDS = 0.1


def show(log: Listing, choice: Choice, *, by_record: bool, as_json: bool, goes_on: bool) -> int:
    """The entries of the choice, or the records that hold one, as they are found. Returns how many places are damaged.

    `goes_on`: with those to come, until Ctrl-C."""
    if goes_on and log.mark is None:
        raise LogError(f"can not follow {log.path}: there is no file mark that says what is durable.")
    reader = Reader(log, choice.from_seq, choice.to_seq)
    view = View(choice, by_record=by_record, as_json=as_json, width=None if as_json else terminal_width())
    is_terminal = sys.stdout.isatty()
    damaged = 0
    with Bar("reading", reader.bytes_to_read) as bar:

        def report(count: int) -> None:
            """What was found so far is seen while the search goes on."""
            sys.stdout.flush()
            end_if_unread()
            bar.add(count)

        def wait() -> None:
            report(0)
            time.sleep(POLL_SECONDS)

        items = follow(reader, wait, choice.to_seq) if goes_on else reader.read(report)
        if not as_json:
            write([f"# {describe(log)}", *([] if by_record else [entries.HEADING])])
        if choice.key is not None and not by_record:
            write(_in_checkpoint(log, choice, as_json=as_json))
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
                        click.echo(f"kvnode: {fault_text(item)}", err=True)
        except KeyboardInterrupt:
            if not goes_on:
                raise
            if is_terminal:
                write([""])  # the terminal shows ^C
        else:
            if not as_json:
                write([view.summary()])
    return damaged


def _in_checkpoint(log: Listing, choice: Choice, *, as_json: bool) -> Iterator[str]:
    """What the oldest checkpoint says of the key, where the log no longer begins with the first entry."""
    seqs = checkpoint_seqs(REAL, log.path) if log.is_directory and log.segments[0].first_seq > 1 else []
    if log.backup and log.backup.state.end.seq:
        seqs = [log.backup.state.end.seq]
    if not seqs or choice.key is None or (choice.from_seq or 0) > seqs[0]:
        return
    try:
        if log.backup:
            found = [entry for entry in key_entries(log.backup.entries(REAL)) if entry[1] == choice.key]
            time_ms = log.backup.state.time_ms
        else:
            path = checkpoint_path(log.path, seqs[0])
            found = find_key(REAL, path, choice.key)
            time_ms = log_time(REAL, path)
    except (BadRecord, OSError):
        return  # `kvnode verify` says so
    if as_json:
        yield json.dumps({"checkpoint_seq": seqs[0], **key_object(choice.key, found, time_ms)})
    else:
        width, begin = terminal_width(), f"# checkpoint at seq {seqs[0]}: "
        room = None if width is None else max(0, width - len(begin))
        what = key_line(choice.key, found, time_ms, room) if found else "there is no such key"
        yield entries.cut(f"{begin}{what}", width)


class View:
    """What is shown of each item of a log."""

    def __init__(self, choice: Choice, *, by_record: bool, as_json: bool, width: int | None) -> None:
        """`width`: entries are cut to so many cells."""
        self._choice = choice
        self._by_record = by_record
        self._as_json = as_json
        self._width = width
        self._records = self._entries = self._matched = self._bytes = 0

    def show(self, item: Item) -> Iterator[str]:
        if isinstance(item, Found):
            yield from self._record(item)
        elif isinstance(item, Replaced):
            text = f"# the log was cut: what is shown above after seq {item.after_seq} is no longer in it"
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
    """The segments that may hold an entry of the choice. Returns how many places are damaged."""
    first = log.position_of(choice.from_seq or 1)
    after = len(log.segments) if choice.to_seq is None else max(log.position_of(choice.to_seq), first) + 1
    last_seq = log.segments[after].first_seq - 1 if after < len(log.segments) else None
    rows = {segment.path: segment_object(log, segment) for segment in log.segments[first:after]}
    faults = []
    reader = Reader(log, log.segments[first].first_seq, last_seq)
    with Bar("reading", reader.bytes_to_read) as bar:
        for item in reader.read(bar.add):
            if isinstance(item, Replaced) or item.path not in rows:  # what was counted holds no more
                return show_segments(look_at(log.path), choice, as_json=as_json)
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
    """A segment for JSON, before a record of it was read; null is what only a record tells."""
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
    """A good record for JSON."""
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
    """A fault for JSON; first_seq to last_seq are the entries that cannot be read for it, null for none."""
    is_missing = not fault.size and fault.first_seq is not None
    state = "unfinished" if fault.is_torn else "missing" if is_missing else "damaged"
    fields = _fields(fault, "offset", "size", "first_seq", "last_seq")
    return {"segment": fault.path.name, **fields, "valid": False, "state": state, "reason": fault.reason}


def _fields(thing: object, *names: str) -> dict[str, Any]:
    return {name: getattr(thing, name) for name in names}


def fault_text(fault: Fault) -> str:
    if fault.is_torn:
        return f"unfinished: {fault} ({count(fault.size, 'byte')} that are not known to be durable)"
    return f"damage: {fault}"


def describe(log: Listing) -> str:
    """Whose log this is, in one line."""
    cluster_id, node_id = log.whose
    if log.backup:
        seq = log.backup.state.end.seq
        content = f"with its log from seq {seq + 1}"
        if not log.backup.has_log:
            content = f"at seq {seq}, without a log (--state-at {seq} lists its keys)"
        return f"{log.path}: backup of cluster {cluster_id} {content}, {count(log.size, 'byte')}"
    return (
        f"{log.path}: node {node_id} of cluster {cluster_id}, {count(len(log.segments), 'segment')} "
        f"from seq {log.segments[0].first_seq} on, {count(log.size, 'byte')}"
    )


def count(number: int, one: str, many: str = "") -> str:
    """A number with its noun: 1 entry, 2,000 entries."""
    return f"{number:,} {one if number == 1 else many or one + 's'}"


def heading(values: dict[str, Any]) -> str:
    """The names of the fields of a JSON object, above the columns of `row`."""
    return " ".join(f"{name.removesuffix('_ms'):>{width}}" for name, width in _widths(values).items())


def row(values: dict[str, Any]) -> str:
    """The fields of a JSON object in columns, lists apart. What is too wide moves the others: nothing is cut."""
    return " ".join(f"{_cell(name, values[name]):>{width}}" for name, width in _widths(values).items())


def _widths(values: dict[str, Any]) -> dict[str, int]:
    names = [name for name, value in values.items() if not isinstance(value, list)]
    return {name: 24 if name == "segment" or "time" in name else max(len(name), 7) for name in names}


def _cell(name: str, value: Any) -> str:
    if value is None or isinstance(value, bool):
        return {None: "-", True: "yes", False: "no"}[value]
    return entries.time_text(value) if name.endswith("time_ms") else str(value)


def write(lines: Iterable[str]) -> None:
    sys.stdout.writelines(f"{line}\n" for line in lines)


def terminal_width() -> int | None:
    """None where standard output is no terminal: a pipe gets whole lines."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else None
