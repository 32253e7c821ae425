"""`kvnode archive`: copy the committed log continuously to a directory or a bucket."""

from __future__ import annotations

import re
import signal
import sys
import time
from contextlib import closing, suppress
from pathlib import Path

import click

from kvclient.cli.terminal import echo
from kvnode.admin.formatting import moment
from kvnode.cli.common import ignore_sighup_as_service, interruptible
from kvnode.cli.connecting import Connect
from kvnode.cli.finding import cluster_options, find_addresses
from kvnode.cli.progress import REPORTER, StderrReporter
from kvnode.config.parsing import clean
from kvnode.runtime.journal import with_priority

SECONDS = {"s|secs?|seconds?": 1, "mins?|minutes?": 60, "h|hours?": 3600, "d|days?": 86_400, "w|weeks?": 604_800}
"""A bare `m` is refused: somebody who meant months would lose nearly all history."""


def duration_ms(text: str) -> int:
    for unit, seconds in SECONDS.items():
        if found := re.fullmatch(rf"0*([1-9][0-9]{{0,8}}) ?(?:{unit})", clean(text).lower()):
            return int(found[1]) * seconds * 1000
    raise click.BadParameter(f"{text!r} is not a whole number above 0 with a unit, such as 90min, 36h, 14d or 8w")


class LogReporter(StderrReporter):
    """Adds the time to each line, and repeats a warning if its cause returns."""

    def note(self, text: str, level: str = "info") -> None:
        echo(with_priority(level, f"{moment(time.time_ns() // 1_000_000)} {text}"), err=True)

    def warn(self, text: str) -> None:
        self.note(f"warning: {text}", "warning")


@click.command(short_help="Copy the log continuously to a directory or a bucket.")
@click.argument("location")
@click.option("--keep", type=duration_ms, metavar="TIME",
              help="Delete history that is older than this, such as 36h or 14d. [default: keep all]")  # fmt: skip
@click.option("--interval", type=duration_ms, metavar="TIME",
              help="Upload this often, such as 30s or 5min. A lost site loses that much. [default: 1s]")  # fmt: skip
@click.option("--once", is_flag=True, help="Archive the writes that were acknowledged so far, and exit.")
@cluster_options
def archive(
    connect: Connect,
    location: str,
    keep: int | None,
    interval: int | None,
    once: bool,
    cluster: str | None,
    file: Path | None,
    nodes: tuple[str, ...],
) -> None:
    """Copy a cluster's committed log to LOCATION every second, until stopped.

    \b
      kvnode archive s3://bucket/prod --keep 14d
      kvnode archive /mnt/backups/prod --once

    LOCATION is a directory, or an s3://, gs:// or az:// URL. A URL needs kvnode's extra `archive`, and takes its
    credentials from the usual variables, such as AWS_ACCESS_KEY_ID. `kvnode restore`, `recover`, `verify` and
    `inspect-log` accept the same LOCATION.

    The command finds the cluster as `kvnode status` does, which also shows the archive's lag. It needs an admin, or a
    user with the rules +info +dbsize +backup %R~*. It resumes after the last archived seq, and retries during outages.
    Several archivers may share a location, but a cluster that was cloned from snapshots needs its own.

    \b
    Exit codes:
      0    stopped by Ctrl-C or SIGTERM, or --once has finished
      1    --once failed; what it has uploaded stays usable
      2    invalid usage, access was denied, or LOCATION cannot be used
      130  --once was interrupted by Ctrl-C (143: by SIGTERM)
    """
    from kvnode.admin.archive.service import UPLOAD_S, Service
    from kvnode.admin.archive.upstream import Upstream
    from kvnode.admin.history.archive.stores.opening import open_store
    from kvnode.node.protocol.reports import ARCHIVE_INTERVAL_MS_MAX
    from kvnode.runtime.tuning.allocator import return_large_buffers

    if interval and once:
        raise click.UsageError("--interval and --once are mutually exclusive")
    if interval and interval > ARCHIVE_INTERVAL_MS_MAX:
        raise click.UsageError("--interval must be at most 1d; for rarer uploads, run --once from a timer")
    store = open_store(location.strip())
    with closing(Upstream(*find_addresses(connect, cluster, file, nodes))) as upstream:
        if once:
            with interruptible("repeat the command to finish"):
                done = Service(store, upstream, keep, REPORTER).run_once()
            echo(f"{done.folder.location}: archived up to seq {done.end.seq} ({moment(done.end_ms)})")
        else:
            return_large_buffers()  # Otherwise the process grows with each hourly merge.
            ignore_sighup_as_service()
            signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
            with suppress(KeyboardInterrupt, SystemExit):
                Service(store, upstream, keep, LogReporter(), interval / 1000 if interval else UPLOAD_S).run()
            if interval:
                upstream.close()  # The signal may have come between a request and its reply.
                with interruptible("the last writes were not archived"):
                    Service(store, upstream, None, LogReporter()).upload_rest()
