"""What `kvnode recover` prints."""

from __future__ import annotations

from kvclient.cli.render import quoted
from kvclient.cli.terminal import echo
from kvnode.admin.backup.source import LogSource
from kvnode.admin.formatting import count, moment
from kvnode.admin.recover.deletions import Deletion, Name, Scope, recent_deletions
from kvnode.admin.recover.folder import Job
from kvnode.admin.recover.history import extent, undo_option
from kvnode.admin.recover.plan import Preview, Tally
from kvnode.admin.recover.writer import Outcome
from kvnode.cli.command_line import running_command
from kvnode.cli.progress import REPORTER, Bar

KEY_BYTES_SHOWN = 100


def command_line(point: str) -> str:
    """Return the running command with another point."""
    return f"{running_command(undo=None, until_seq=None, until_time=None)} {point}"


def print_deletions(source: LogSource, scope: Scope) -> None:
    with Bar("searching", source.size) as bar:
        deletions, omitted = recent_deletions(source, scope, bar.add)
    echo(f"{'Flushes and' if deletions else 'There are no flushes or'} deletions from {extent(source)}.")
    for deletion in deletions:
        _print_deletion(deletion)
    if omitted:
        echo(f"\nThe list omits {count(omitted, 'earlier one')}; a narrower --match finds them.")
    echo("\nTo recover keys as they were at a time, use --until-time; `now` stands for the source's newest state.")


def _print_deletion(deletion: Deletion) -> None:
    point = undo_option(deletion.first_seq, deletion.last_seq)
    keys = deletion.keys + (0 if deletion.prefix else deletion.others)
    text = deletion.flush or _counted(Tally(keys, [deletion.example]), "deleted")
    if deletion.prefix and deletion.others:
        point += f" --match '{deletion.prefix.decode()}*'"
        text += f" (without --match, {deletion.others:,} more)"
    echo(f"\n{moment(deletion.time_ms)}  {text}\n  {command_line(point)}")


def print_preview(job: Job, preview: Preview | None, *, replace: bool) -> None:
    point = f"{job.option} ({moment(job.time_ms)})"
    if job.finished_ms:
        echo(f"The recovery {point} finished at {moment(job.finished_ms)}, so nothing is written.")
        echo("To recover from a later mistake, pass --again.")
        return
    if preview is None:
        echo(f"Continuing the recovery {point} of {count(job.keys, 'key')}.")
        return
    echo(f"Recovery {point}:")
    echo(f"  {_counted(preview.missing, 'missing')}")
    if preview.existing.count:
        fate = "to be OVERWRITTEN" if replace else "left alone (--replace overwrites)"
        echo(f"  {_counted(preview.existing, f'in the cluster and {fate}')}")
    if preview.expired.count:
        echo(f"  {_counted(preview.expired, 'expired and skipped')}")
    if preview.existing.count and not replace:
        again = running_command(undo=None, until_seq=None, until_time=None, patterns=None)
        echo("For the old jobs of a queue that exists, wait until it is empty, and then run:")
        echo(f"  {again} {job.option} --match QUEUE")
    if not (preview.missing.count or preview.existing.count or preview.expired.count):
        echo("The source has no matching key at that point, so there is nothing to write. Check any --match or --db.")
    elif job.keys:
        echo("Recovered queues repeat their jobs, and keys that were deleted on purpose return too.")
    else:
        echo("There is nothing to write. Without a point, the command lists the recent deletions.")


def print_failure(name: Name, reason: str) -> None:
    REPORTER.note(f"cannot recover {_shown(name)}: {reason}")


def print_outcome(outcome: Outcome) -> None:
    echo(f"Recovered {count(outcome.written, 'key')}.")
    if outcome.earlier:
        echo(f"  {count(outcome.earlier, 'more key')} handled before an interruption or a failover")
    if outcome.existing.count:
        echo(f"  {_counted(outcome.existing, 'created by clients meanwhile and left alone')}")
    if outcome.expired:
        echo(f"  {count(outcome.expired, 'key')} expired meanwhile")


def _counted(tally: Tally, state: str) -> str:
    examples = [*map(_shown, tally.examples), *["..."] * (tally.count > len(tally.examples))]
    return f"{count(tally.count, 'key')} {state}{': ' if examples else ''}{', '.join(examples)}"


def _shown(name: Name) -> str:
    db, key = name
    return quoted(key[:KEY_BYTES_SHOWN]) + "..." * (len(key) > KEY_BYTES_SHOWN) + (f" (database {db})" if db else "")
