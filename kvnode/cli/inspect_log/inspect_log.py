"""`kvnode inspect-log`: show the log of a running or stopped node without modifying it."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.formatting import count, moment
from kvnode.cli.common import INTERRUPTED
from kvnode.cli.points import TIME_FORMS, Seq, parse_time
from kvnode.cli.progress import REPORTER

if TYPE_CHECKING:
    from kvnode.admin.history.places import Archive, LocalPlace

_VIEWS = ("--records", "--segments", "--follow")
_RANGES = ("--from-seq", "--until-seq", "--last", "--verb", "--term")
EXCLUDED = {
    "--diff": (*_VIEWS, *_RANGES, "--key"),
    "--segments": ("--records", "--follow", "--key", "--verb", "--term"),
    "--from-time": ("--diff", "--segments", "--state-at"),
    "--until-time": ("--diff", "--segments", "--state-at"),
    "--db": ("--diff", "--segments"),
    "--last": ("--from-seq",),
    "--state-at": ("--diff", *_VIEWS, *_RANGES),
}


def terms(text: str) -> tuple[int, int]:
    """Parse a term `N` or a range of terms `N-M`."""
    match = re.fullmatch(r"([0-9]{1,19})(?:-([0-9]{1,19}))?", text)
    low, high = (int(match[1]), int(match[2] or match[1])) if match else (0, 0)
    if not 0 < low <= high:
        raise click.BadParameter(f"{text}: expected a term (3) or a range of terms (3-5)")
    return low, high


def key_bytes(text: str) -> bytes:
    """Parse a key that is quoted and escaped as in the output."""
    from kvnode.cli.inspect_log.entries import unescape

    return unescape(text)


def verb(text: str) -> str:
    """Parse the verb of a log entry, in any case."""
    from kvnode.store.keyspace import EFFECTS

    if text.upper() not in EFFECTS:
        raise click.BadParameter(f"{text!r} is not one of {', '.join(EFFECTS)}")
    return text.upper()


def database(text: str) -> int:
    """Parse the number of a database."""
    from kvnode.store.database import DATABASES

    if text not in map(str, range(DATABASES)):
        raise click.BadParameter(f"{text!r} is not a number from 0 to {DATABASES - 1}")
    return int(text)


def seq_or_time(text: str) -> int | str:
    """Return a number as a seq, and any other text unchanged."""
    return Seq(0).convert(text, None, None) if re.fullmatch(r"\s*[-+]?[0-9,]+\s*", text) else text


@click.command("inspect-log", short_help="Show the log in a data directory, a backup or an archive.")
@click.argument("data", type=click.Path(readable=False), nargs=-1, required=True, metavar="DATA")
@click.option("--from-seq", "--from", "from_seq", type=Seq(1), metavar="SEQ", help="First entry to show.")
@click.option("--until-seq", "--to", "to_seq", type=Seq(1), metavar="SEQ", help="Last entry to show.")
@click.option("--from-time", metavar="TIME", help=f"Only entries from this time on. {TIME_FORMS}")
@click.option("--until-time", "--to-time", "to_time", metavar="TIME", help="Only entries up to this time.")
@click.option("--last", type=click.IntRange(1), metavar="N", help="Only the last N entries of the log.")
@click.option(
    "--key",
    type=key_bytes,
    metavar="KEY",
    help="Only entries that changed this key. Escape it as in the output, such as \\x00 for a zero byte.",
)
@click.option("--db", type=database, metavar="N", help="Only this database (default: all).")
@click.option("--verb", "verbs", type=verb, multiple=True, metavar="VERB",
              help="Only entries with this operation, such as SET or DEL. May be repeated.")  # fmt: skip
@click.option("--term", type=terms, metavar="N[-M]", help="Only entries from this Raft term or range of terms.")
@click.option("--follow", "-f", is_flag=True, help="Keep showing new entries as they become durable, until Ctrl-C.")
@click.option("--records", is_flag=True, help="List records (batches of entries) with their offsets and checksums.")
@click.option("--segments", is_flag=True, help="List the log's segment files.")
@click.option("--diff", is_flag=True, help="Compare two logs and show where they diverge.")
@click.option(
    "--state-at",
    type=seq_or_time,
    metavar="SEQ|TIME",
    help="Show all keys and their values after this entry or at this time, or with --verb members, the members.",
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
def inspect_log(
    data: tuple[str, ...],
    from_seq: int | None,
    to_seq: int | None,
    from_time: str | None,
    to_time: str | None,
    last: int | None,
    key: bytes | None,
    db: int | None,
    verbs: tuple[str, ...],
    term: tuple[int, int] | None,
    follow: bool,
    records: bool,
    segments: bool,
    diff: bool,
    state_at: int | str | None,
    as_json: bool,
) -> None:
    """Show the log (WAL) in DATA, one entry per line.

    The columns are seq (log index), term, time (UTC), verb (operation), key and value. Lines are truncated to the
    terminal's width unless the output is redirected. IN 3 marks an entry in database 3.

    DATA is an archive, a backup, a data directory, or one file of a data directory, including those in discarded/. The
    node may be running. Nothing is modified or locked.

    \b
      kvnode inspect-log data/A --last 20 --follow   # watch new writes
      kvnode inspect-log data/A --key user:7         # history of a key
      kvnode inspect-log data/A --verb flushall      # find a FLUSHALL
      kvnode inspect-log data/A --state-at 4711      # all keys at seq 4711
      kvnode inspect-log --diff data/A data/B        # where two logs diverge

    Compaction eventually replaces old entries with a checkpoint. In that case, --key also shows the key's value in the
    oldest checkpoint.

    Each corrupt range is reported on its own line, and the output continues after it. An incomplete record at the end
    is not corruption: it is still being written or was left by a crash.

    \b
    Exit codes:
      0    success, or --follow was stopped by Ctrl-C
      1    the log is corrupt, or (with --diff) the logs diverge
      2    invalid usage, or DATA is not a readable log
      130  interrupted by Ctrl-C
    """
    given: dict[str, object] = {"--from-seq": from_seq, "--until-seq": to_seq, "--last": last, "--key": key}
    given |= {"--verb": verbs, "--term": term, "--follow": follow, "--records": records, "--segments": segments}
    given |= {"--diff": diff, "--state-at": state_at, "--from-time": from_time, "--until-time": to_time, "--db": db}
    names = {name for name, value in given.items() if value is not None and value is not False and value != ()}
    only_members = state_at is not None and verbs == ("MEMBERS",) and key is None and db is None
    if only_members:
        names.remove("--verb")
    for option, others in EXCLUDED.items():
        if option in names and (both := names.intersection(others)):
            raise Refusal(f"{option} and {min(both)} are mutually exclusive")
    if len(data) != (2 if diff else 1):
        raise Refusal("--diff needs two DATA arguments" if diff else "expected one DATA argument, or two with --diff")
    if from_seq and to_seq and from_seq > to_seq:
        raise Refusal(f"--from-seq {from_seq} is greater than --until-seq {to_seq}")
    from_ms = None if from_time is None else parse_time("--from-time", from_time)
    to_ms = None if to_time is None else parse_time("--until-time", to_time)
    if from_ms is not None and to_ms is not None and from_ms > to_ms:
        raise Refusal("--from-time is later than --until-time")
    from kvnode.admin.history.places import LocalPlace
    from kvnode.cli.inspect_log.archive_view import show_archive
    from kvnode.cli.inspect_log.diff_view import show_diff
    from kvnode.cli.inspect_log.filters import Choice
    from kvnode.cli.inspect_log.state_view import show_state
    from kvnode.cli.inspect_log.views import show, show_segments
    from kvnode.cli.places import place_of
    from kvnode.log.errors import LogError
    from kvnode.log.viewing.listing import list_log
    from kvnode.log.viewing.reader import find_last_seq

    def choose(last_seq: Callable[[], int]) -> Choice:
        first_seq = from_seq if last is None else max(1, last_seq() - last + 1)
        return Choice(first_seq, to_seq, term, frozenset(verbs), key, from_ms, to_ms, db)

    try:
        place, *_ = places = [place_of(text, Path) for text in data]
        paths = [each.path for each in places if isinstance(each, LocalPlace)]
        if len(paths) < len(places) and (unfit := names & {"--diff", "--follow", "--segments"}):
            raise Refusal(f"{min(unfit)} needs a data directory; `kvnode verify` summarizes an archive")
        if diff:
            sys.exit(show_diff(*paths, as_json=as_json))
        if isinstance(state_at, str):
            state_at = _seq_at(place, parse_time("--state-at", state_at))
        if state_at is not None:
            path = place.path if isinstance(place, LocalPlace) else place.reader.download(state_at)
            show_state(path, state_at, key, db, as_json=as_json, only_members=only_members)
            return
        if isinstance(place, LocalPlace):
            log = list_log(place.path)
            if follow and log.backup:
                raise Refusal(f"--follow needs a data directory, but {log.path} is a backup or a checkpoint")
            choice = choose(lambda: find_last_seq(log))
            if segments:
                damaged = show_segments(log, choice, as_json=as_json)
            else:
                damaged = show(log, choice, by_record=records, is_following=follow, as_json=as_json)
        else:
            choice = choose(lambda: place.reader.catalog.last_seq)
            damaged = show_archive(place.reader, choice, by_record=records, as_json=as_json)
    except LogError as error:
        raise Refusal(str(error)) from None
    except OSError as error:
        raise Refusal(f"cannot read {error.filename or data[0]}: {error.strerror}.") from None
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)
    if damaged:
        raise Failure(f"the log has {count(damaged, 'corrupt range')}; run `kvnode verify` for details")


def _seq_at(place: LocalPlace | Archive, time_ms: int) -> int:
    from kvnode.admin.history.places import LocalPlace
    from kvnode.admin.history.restore_point import seq_at, seq_in_archive
    from kvnode.log.record import SEQ_MAX

    if isinstance(place, LocalPlace):
        seq = seq_at(place.path, time_ms, SEQ_MAX, REPORTER)
    else:
        seq = seq_in_archive(place.reader, time_ms, SEQ_MAX)
    REPORTER.note(f"--state-at is read as {moment(time_ms)}, which is seq {seq}; a time without a zone is UTC")
    return seq
