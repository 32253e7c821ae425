"""`kvnode inspect-log`: what stands in the log of a running or stopped node, without a write to it."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import click

from kvnode.cli.common import INTERRUPTED, Failure, Refusal

VERBS = (
    *("SET", "UPD", "APPEND", "SETRANGE", "HSET", "HDEL", "EXPIREAT", "PERSIST", "DEL", "FLUSHALL"),
    *("NOOP", "CHECKPOINT", "LEVEL", "VERSION", "SCRIPTLOAD", "SCRIPTFLUSH", "TX"),
)
EXCLUDED = {
    "--diff": ("--records", "--segments", "--follow", "--from", "--to", "--last", "--key", "--verb", "--term"),
    "--segments": ("--records", "--follow", "--key", "--verb", "--term"),
    "--from-time": ("--diff", "--segments", "--state-at"),
    "--to-time": ("--diff", "--segments", "--state-at"),
    "--last": ("--from",),
    "--state-at": ("--diff", "--segments", "--records", "--follow", "--from", "--to", "--last", "--verb", "--term"),
}


def terms(text: str) -> tuple[int, int]:
    """N or N-M."""
    match = re.fullmatch(r"([0-9]{1,19})(?:-([0-9]{1,19}))?", text)
    low, high = (int(match[1]), int(match[2] or match[1])) if match else (0, 0)
    if not 0 < low <= high:
        raise click.BadParameter(f"{text}: give a term, or two with a - between them")
    return low, high


def key_bytes(text: str) -> bytes:
    """A key as it is shown."""
    from kvnode.cli.entries import unescape

    return unescape(text)


def timestamp(text: str) -> int:
    """Parse a time as `kvnode restore --until-time` does."""
    from kvnode.cli.timestamps import parse_moment

    try:
        return parse_moment(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


@click.command("inspect-log", short_help="Show the entries in the log of a data directory or a backup.")
@click.argument("data", type=click.Path(path_type=Path, readable=False), nargs=-1, required=True, metavar="DATA")
@click.option("--from", "from_seq", type=click.IntRange(1), metavar="SEQ", help="First entry to show.")
@click.option("--to", "to_seq", type=click.IntRange(1), metavar="SEQ", help="Last entry to show.")
@click.option("--from-time", type=timestamp, metavar="TIME", help="Only entries from this time on (default zone: UTC).")
@click.option("--to-time", type=timestamp, metavar="TIME", help="Only entries up to this time.")
@click.option("--last", type=click.IntRange(1), metavar="N", help="The last N entries, instead of --from.")
@click.option(
    "--key",
    type=key_bytes,
    metavar="KEY",
    help="Only what changed this key, written as it is shown: \\x00 is a zero byte.",
)
@click.option("--verb", "verbs", type=click.Choice(VERBS, case_sensitive=False), multiple=True, metavar="VERB",
              help="Only entries of this verb; may be repeated.")  # fmt: skip
@click.option("--term", type=terms, metavar="N[-M]", help="Only entries of this term, or of these.")
@click.option("--follow", "-f", is_flag=True, help="Go on with new entries as they become durable, until Ctrl-C.")
@click.option("--records", is_flag=True, help="A line for each record: where it stands, and whether it is good.")
@click.option("--segments", is_flag=True, help="A line for each file of the log.")
@click.option("--diff", is_flag=True, help="Compare two logs: up to where they are equal, and how they part.")
@click.option(
    "--state-at", type=click.IntRange(0), metavar="SEQ", help="All keys, with what they held after this entry."
)
@click.option("--json", "as_json", is_flag=True, help="One JSON object in a line instead of each line.")
def inspect_log(
    data: tuple[Path, ...],
    from_seq: int | None,
    to_seq: int | None,
    from_time: int | None,
    to_time: int | None,
    last: int | None,
    key: bytes | None,
    verbs: tuple[str, ...],
    term: tuple[int, int] | None,
    follow: bool,
    records: bool,
    segments: bool,
    diff: bool,
    state_at: int | None,
    as_json: bool,
) -> None:
    """Show the log in DATA, one line per entry: seq, term, time (UTC), verb, key, value.

    DATA is a backup, a data directory, or one file of a data directory, including those in discarded/. The node may be
    running; nothing is written and nothing is locked. On a terminal entries are cut to its width, in a pipe they are
    whole.

    \b
      kvnode inspect-log data/A --last 20 --follow          watch what is written
      kvnode inspect-log data/A --key user:7                the history of a key
      kvnode inspect-log data/A --verb flushall             when everything was removed
      kvnode inspect-log data/A --state-at 4711             all keys as they were then
      kvnode inspect-log --diff data/A data/B               where two logs part

    The first entries go in time, and a checkpoint stands for them: with --key it is told what that says of the key.

    A damaged place gets a line of its own, and what can be read after it is shown. An unfinished record at the end is
    no damage: it is just being written, or a crash has left it.

    Exit code 0: shown. 1: the log is damaged, or, with --diff, they part. 2: it cannot be read at all.
    """
    given = {"--from": from_seq, "--to": to_seq, "--last": last, "--key": key, "--verb": verbs, "--term": term}
    given |= {"--follow": follow, "--records": records, "--segments": segments, "--diff": diff}
    given |= {"--state-at": state_at, "--from-time": from_time, "--to-time": to_time}
    names = {name for name, value in given.items() if value not in (None, False, ())}
    for option, others in EXCLUDED.items():
        if option in names and (both := names.intersection(others)):
            raise Refusal(f"{option} and {min(both)} exclude each other")
    if len(data) != (2 if diff else 1):
        raise Refusal("--diff compares two logs: give both" if diff else "give one DATA; two are for --diff")
    if from_seq and to_seq and from_seq > to_seq:
        raise Refusal(f"--from {from_seq} is above --to {to_seq}")
    if from_time is not None and to_time is not None and from_time > to_time:
        raise Refusal("--from-time is later than --to-time")
    from kvnode.cli.diff_view import show_diff
    from kvnode.cli.filters import Choice
    from kvnode.cli.state_view import show_state
    from kvnode.cli.views import count, show, show_segments
    from kvnode.log.errors import LogError
    from kvnode.log.viewing.listing import look_at
    from kvnode.log.viewing.reader import find_last_seq

    try:
        if diff:
            sys.exit(show_diff(*data, as_json=as_json))
        if state_at is not None:
            show_state(data[0], state_at, key, as_json=as_json)
            return
        log = look_at(data[0])
        if follow and log.backup:
            raise Refusal(f"--follow needs a data directory, but {log.path} is a backup or a checkpoint")
        if last is not None:
            from_seq = max(1, find_last_seq(log) - last + 1)
        choice = Choice(from_seq, to_seq, term, frozenset(verbs), key, from_time, to_time)
        if segments:
            damaged = show_segments(log, choice, as_json=as_json)
        else:
            damaged = show(log, choice, by_record=records, goes_on=follow, as_json=as_json)
    except LogError as error:
        raise Refusal(str(error)) from None
    except OSError as error:
        raise Refusal(f"can not read {error.filename or data[0]}: {error.strerror}.") from None
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)
    if damaged:
        raise Failure(f"the log is damaged in {count(damaged, 'place')}; `kvnode verify` says what follows from that")
