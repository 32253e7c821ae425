"""Print the entries or records of an archive. Only the objects in the requested range are downloaded."""

from __future__ import annotations

import sys

from kvclient.cli.streams import exit_if_output_closed
from kvclient.cli.terminal import echo
from kvnode.admin.history.archive.catalog import MissingRange
from kvnode.admin.history.archive.reader import ArchiveReader
from kvnode.cli.inspect_log import entries
from kvnode.cli.inspect_log.filters import Choice
from kvnode.cli.inspect_log.views import View, in_checkpoint, terminal_width, write
from kvnode.cli.progress import Bar
from kvnode.log.record import SEQ_MAX
from kvnode.log.viewing.listing import list_log


def show_archive(archive: ArchiveReader, choice: Choice, *, by_record: bool, as_json: bool) -> int:
    """Print the matches, and return the number of missing or corrupt ranges."""
    found = archive.catalog
    first_seq, last_seq = _range(archive, choice)
    view = View(choice, by_record=by_record, as_json=as_json, width=None if as_json else terminal_width())
    if not as_json:
        write([f"# {archive}: archive with the log from seq {found.first_seq} to {found.last_seq}"])
        write([] if by_record else [entries.HEADING])
    if choice.key is not None and not by_record and found.bases and (choice.from_seq or 1) <= found.bases[0].seq:
        write(in_checkpoint(list_log(archive.download(found.bases[0].seq)), choice, as_json=as_json))
    damaged = 0
    with Bar("reading", last_seq + 1 - first_seq) as bar:
        for item in archive.items(first_seq, last_seq):
            if isinstance(item, MissingRange):
                damaged += not item.was_skipped
                bar.hide()
                sys.stdout.flush()
                echo(f"kvnode: {item}" if as_json else f"# {item}", err=as_json)
                continue
            if item.offset == 0:
                sys.stdout.flush()
                exit_if_output_closed()
                bar(max(0, item.record.first_seq - first_seq))
            if lines := list(view.show(item)):
                bar.hide()
                write(lines)
    if not as_json:
        write([view.summary()])
    return damaged


def _range(archive: ArchiveReader, choice: Choice) -> tuple[int, int]:
    """Narrow the requested seqs by the runs at either end whose times cannot match."""
    found = archive.catalog
    first_seq, last_seq = found.first_seq, found.last_seq
    for run in found.log:
        if choice.from_ms is None or run.latest_ms >= choice.from_ms:
            break
        first_seq = run.last_seq + 1
    for run in reversed(found.log):
        if choice.to_ms is None or run.earliest_ms <= choice.to_ms:
            break
        last_seq = run.first_seq - 1
    return max(first_seq, choice.from_seq or 1), min(last_seq, choice.to_seq or SEQ_MAX)
