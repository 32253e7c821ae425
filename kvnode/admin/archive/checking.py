"""Reads a whole archive for `kvnode verify`, and reports its problems and the times that can be restored."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict
from itertools import pairwise
from typing import Any

from kvnode.admin.errors import Failure
from kvnode.admin.formatting import moment
from kvnode.admin.history.archive.catalog import Catalog, MissingRange
from kvnode.admin.history.archive.folder import UnusableError
from kvnode.admin.history.archive.histories import SeveralHistoriesError
from kvnode.admin.history.archive.reader import ArchiveReader
from kvnode.admin.reporter import Reporter
from kvnode.admin.verify import OK, verify_backup
from kvnode.log.damage import FAILURE, WARNING

STATE_FIELDS = ("cluster_id", "cluster_identity", "seq", "term", "time_ms", "keys", "digest", "membership")


def verify_archive(archive: ArchiveReader, reporter: Reporter) -> dict[str, Any]:
    """Return the report. Its STATE_FIELDS describe the newest state, or are None. Raises Failure."""
    archive.folder.warn = lambda _: None  # The report lists the corrupt objects.
    try:
        archive.list_again(overlaps_max=None)
        _read_everything(archive, reporter)
    except SeveralHistoriesError as error:
        report = _report(archive, error.found, {}, [(FAILURE, str(error))])
        return report | {"restorable": [], "histories": error.locations}
    state: dict[str, Any] = {}
    if archive.catalog.last_seq and archive.catalog.base_for(archive.catalog.last_seq):
        state = verify_backup(archive.download(), reporter)
    found = archive.catalog
    problems = [(FAILURE, f"{name} is corrupt: {reason}") for name, reason in sorted(archive.folder.corrupt.items())]
    problems += _problems(found)
    if state.get("status") != OK:
        problems.append((FAILURE, "the newest state cannot be restored"))
    return _report(archive, found, state, problems)


def _report(
    archive: ArchiveReader, found: Catalog, state: dict[str, Any], problems: list[tuple[str, str]]
) -> dict[str, Any]:
    statuses = {status for status, _ in problems}
    return {
        "archive": archive.location,
        "status": next((each for each in (FAILURE, WARNING) if each in statuses), OK),
        "objects": found.object_count(),
        "bytes": found.size(),
        **{name: state.get(name) for name in STATE_FIELDS},
        "restorable": [asdict(span) for span in found.spans()],
        "histories": [],
        "problems": [{"status": status, "summary": text} for status, text in problems],
    }


def _read_everything(archive: ArchiveReader, reporter: Reporter) -> None:
    checksums = {}
    with reporter.progress("reading", archive.catalog.size()) as progress:
        for base in archive.catalog.bases:
            with suppress(UnusableError):
                header, frames = archive.folder.read_base(base)
                for data in frames:
                    progress.add(len(data))
                checksums[base.seq] = header.end.checksum
        archive.list_again()
        for item in archive.items():
            if not isinstance(item, MissingRange):
                record = item.record
                progress.add(record.size)
                if checksums.get(record.first_seq - 1, record.prev_checksum) != record.prev_checksum:
                    raise Failure(f"{archive}/{item.path} does not continue its checkpoint: their checksums differ")


def _problems(found: Catalog) -> Iterator[tuple[str, str]]:
    oldest_seq = found.bases[0].seq if found.bases else 0
    if found.log and found.log[0].last_seq <= oldest_seq:
        yield WARNING, f"the log before seq {oldest_seq} has no checkpoint; it is being pruned, or one is missing"
    for base, numbers in sorted(found.parts.items()):
        if len(numbers) < base.parts and base.seq >= oldest_seq:
            # Parts are uploaded in order.
            is_unfinished = max(numbers) == len(numbers)
            text = f"the checkpoint at seq {base.seq} has only {len(numbers)} of its {base.parts} parts"
            yield (WARNING, f"{text}; its upload may be unfinished") if is_unfinished else (FAILURE, text)
    for missing in found.missing_ranges():
        yield WARNING if missing.was_skipped else FAILURE, str(missing)
        if any(marker.last_seq == missing.last_seq for marker in found.skip_markers) and not found.base_for(
            missing.last_seq
        ):
            yield FAILURE, f"the checkpoint at seq {missing.last_seq} is missing or corrupt"
    for before, after in pairwise(found.spans()):
        yield WARNING, f"the times between {moment(before.last_ms)} and {moment(after.first_ms)} cannot be restored"
