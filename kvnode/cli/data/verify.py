"""`kvnode verify`: check a data directory, a backup or an archive. It changes nothing and takes no lock."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from kvclient.cli.terminal import echo, joined, styled
from kvnode.admin.errors import Failure, NoAnswer
from kvnode.admin.formatting import count, moment, named
from kvnode.admin.paths import path_of
from kvnode.cli.common import FAILED, interruptible
from kvnode.cli.connecting import Connect
from kvnode.cli.finding import cluster_options, find_addresses, sourced_root
from kvnode.cli.node_addresses import nodes_in_environment
from kvnode.cli.progress import REPORTER

COLORS = {"OK": "green", "WARNING": "yellow", "FAILURE": "red"}


@click.command(short_help="Check a data directory, a backup or an archive.")
@click.argument("data", type=click.Path(readable=False))
@click.option("--json", "as_json", is_flag=True, help="Print the report as one JSON object.")
@cluster_options
def verify(
    connect: Connect, data: str, as_json: bool, cluster: str | None, file: Path | None, nodes: tuple[str, ...]
) -> None:
    """Check the data directory, backup file or archive DATA for corruption.

    For a directory, this checks the metadata files, log segments, record checksums and checkpoints. Each check reports
    OK, WARNING or FAILURE, and corrupt or missing entries are listed with their file and offset. The last line says
    what `kvnode start` would do. Nothing is modified, and the node may be running.

    For a backup, this checks that the file is intact and summarizes its contents. For an archive, it reads the log
    and all checkpoints, lists the times that can be restored, and rebuilds the newest state in TMPDIR. If env.sh
    or an option names a cluster, it also checks that the archive is that of this cluster.

    \b
    Exit codes:
      0  no check reported FAILURE
      1  at least one check reported FAILURE
      2  invalid usage, or DATA is not a readable data directory, backup or archive
    """
    from kvnode.admin.archive.checking import verify_archive
    from kvnode.admin.history.places import Archive
    from kvnode.admin.restore.archive_checks import pinned_identity, with_confirmation, with_current_cluster
    from kvnode.admin.verify import seems_backup, verify_backup, verify_directory
    from kvnode.cli.places import place_of

    place = place_of(data, Path)
    if isinstance(place, Archive):
        with interruptible("the archive was not verified"):
            report = verify_archive(place.reader, REPORTER)
            leader = None
            if nodes or cluster or file or nodes_in_environment(cluster, file):
                with suppress(Failure, NoAnswer):  # An archive must be verifiable when the cluster is gone.
                    report, leader = with_confirmation(
                        report, place.reader, *find_addresses(connect, cluster, file, nodes)
                    )
        report = with_current_cluster(report, data, leader, pinned_identity(sourced_root()))
        lines = _archive_lines(report)
    elif seems_backup(place.path):
        report = verify_backup(path_of(data), REPORTER)
        lines = _backup_lines(report)
    else:
        report = verify_directory(place.path, REPORTER)
        lines = directory_lines(report)
    echo(json.dumps(report, indent=2) if as_json else joined(lines))
    sys.exit(exit_code_of(report))


def exit_code_of(report: dict[str, Any]) -> int:
    return FAILED if report["status"] == "FAILURE" else 0


def directory_lines(report: dict[str, Any], *, only_bad: bool = False) -> Iterator[str]:
    """Yield the report as colored text: one line per check with its details below, then what a start would do."""
    shown = [check for check in report["checks"] if check["status"] != "OK" or not only_bad]
    for check in shown:
        status = check["status"]
        yield styled(f"{status:<8}", f" {check['check']:<10} {check['summary']}", fg=COLORS[status])
        if status != "OK":
            yield from (f"{'':10}{place}" for place in _places(Path(report["directory"]), check))
    if shown:
        yield ""
    yield report["start"]["text"]


def _places(directory: Path, check: dict[str, Any]) -> Iterator[str]:
    from kvnode.admin.verify import format_range

    readable = [format_range(place) for place in check["ranges"] if place["status"] == "readable"]
    if readable:
        yield f"{'readable':<9} {named(readable)}"
    others = [place for place in check["ranges"] if place["status"] != "readable"] + check["findings"]
    for place in others:
        entries = f"{place['status']:<9} {format_range(place)}  " if "status" in place else ""
        path, offset = Path(place["path"]), place["offset"]
        where = f"{path.name} at offset {offset}: " if offset else f"{path.name}: "
        yield f"{entries}{where if path != directory else ''}{place['reason']}"


def _archive_lines(report: dict[str, Any]) -> Iterator[str]:
    from kvnode.admin.history.archive.catalog import Span

    rows = [
        (
            "OK",
            "archive",
            f"{report['archive']}, {count(report['objects'], 'object')}, {count(report['bytes'], 'byte')}",
        )
    ]
    rows += [("OK", "restorable", str(Span(**span))) for span in report["restorable"]]
    if report["digest"]:
        rows += [("OK", "state", _state(report)), ("OK", "digest", report["digest"])]
    rows += [(problem["status"], problem.get("check", "objects"), problem["summary"]) for problem in report["problems"]]
    for status, name, text in rows:
        yield styled(f"{status:<8}", f" {name:<10} {text}", fg=COLORS[status])
    if ("FAILURE", "objects") in (row[:2] for row in rows) and not report.get("histories"):
        yield ""
        yield "Move corrupt objects out of the archive. `kvnode archive` then uploads what the newest state needs."


def _state(report: dict[str, Any]) -> str:
    return (
        f"{count(report['keys'], 'key')} at seq {report['seq']} of term {report['term']}, {moment(report['time_ms'])}"
    )


def _backup_lines(report: dict[str, Any]) -> Iterator[str]:
    if report["damage"] is not None:
        where = f"corrupt at offset {report['damage']['offset']}: {report['damage']['reason']}"
        yield styled("FAILURE ", f" file       {where}", fg="red")
        yield ""
        yield "This backup cannot be restored. Copy the file again or take a new backup."
        return
    log, identity = report["log"], report["cluster_identity"]
    rows = {
        "file": f"intact, {count(report['bytes'], 'byte')}",
        "cluster": report["cluster_id"] + (f", identity {identity}" if identity else ""),
        "state": _state(report),
        "digest": report["digest"],
        "log": f"from seq {log['first_seq']} to {log['last_seq']}" if log else "not included",
    }
    if report["membership"]:
        rows["voters"] = ",".join(f"{id}={address}" for id, address in report["membership"]["voters"].items())
    for name, text in rows.items():
        yield styled("OK      ", f" {name:<10} {text}", fg="green")
