"""Lets the operator settle the conflicts of `kvnode recover`: on a terminal by a question, elsewhere by commands."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice

import click

from kvclient.cli.terminal import echo
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.recover.finding.deletions import ELEMENT_SPANS_MAX
from kvnode.admin.recover.finding.point import undone_by
from kvnode.admin.recover.folder import Job
from kvnode.admin.recover.writing.choice import CONFLICTS_SHOWN, Choice, OnConflict
from kvnode.admin.recover.writing.conflicts import Conflicts
from kvnode.cli.data.recover_report import command_line, shown

HARMLESS = (
    "these counters are only statistics",
    "no job needs the data that is named",
    "those entries belong to the mistake",
)
LEAVE_OUT = "If the application has made the entries like that of {}, leave them out"
SOME = (
    "If a counter numbers jobs or records, send it to a branch with all keys that have its ids in their names or "
    "values, such as the sessions of users. To do so, add --to-branch PATTERN for each group of them, such as 'user:*'."
)
BOTH = "If the jobs need that data, also undo the entries that have deleted it"
WIDER = "A queue and its data must both be within any --match, and both or neither within --to-branch."
CACHE = "If the jobs need those cache keys, write the cache too, whose other values may be outdated"
ALL = "If you are unsure, send all keys to a branch, where a worker can run the old jobs"


def choose(job: Job, conflicts: Conflicts, earlier: Choice) -> Choice:
    """Return the operator's choice, which the commands printed from now on carry. Raises Refusal or Failure."""
    advice = [*_advice(job, conflicts)]
    if not sys.stdin.isatty():
        raise Refusal("\n".join(["nothing was written, because the log cannot settle the conflicts above.", *advice]))
    echo("\n".join(["The log cannot settle the conflicts above.", *advice]), err=True)
    answer = _answer("Write anyway (w), send some keys to a branch (s), send all (a), or quit (q)? ").lower()
    choice = None
    if answer in ("w", "write", "a", "all"):
        choice = Choice(OnConflict.WRITE if answer[0] == "w" else OnConflict.BRANCH, earlier.patterns)
    elif answer in ("s", "some") and (patterns := _patterns(_answer("Patterns for the branch, separated by spaces: "))):
        choice = Choice(OnConflict.ASK, (*earlier.patterns, *patterns))
    if choice is None:
        raise Failure("nothing was written")
    given = click.get_current_context().params
    given["on_conflict"], given["to_branch"] = choice.on_conflict.value, tuple(map(os.fsdecode, choice.patterns))
    return choice


def _advice(job: Job, conflicts: Conflicts) -> Iterator[str]:
    undone, found = undone_by(job.option), (conflicts.restarts, conflicts.without_data, conflicts.lookalikes)
    conditions = ", and ".join(text for text, each in zip(HARMLESS, found, strict=True) if each)
    yield f"If {conditions}, write anyway:\n  {_command(job, on_conflict='write')}"
    if conflicts.restarts:
        yield SOME
    for name, own in islice(conflicts.lookalikes.items(), CONFLICTS_SHOWN):
        if len(own) <= ELEMENT_SPANS_MAX and (rest := undone.without(own)).spans:
            yield f"{LEAVE_OUT.format(shown(name))}:\n  {command_line(rest.option)}"
    seqs = {seq for each in conflicts.without_data for seq in each.seqs}
    if seqs and len((both := undone.including(seqs)).spans) <= ELEMENT_SPANS_MAX:
        yield f"{BOTH}:\n  {command_line(both.option)}"
    if lacks_data := any(not each.is_cache for each in conflicts.without_data):
        yield WIDER
    if any(each.is_cache for each in conflicts.without_data):
        yield f"{CACHE}:\n  {_command(job, include_cache=True)}"
    if conflicts.restarts or not lacks_data:  # A branch would lack that data too.
        yield f"{ALL}:\n  {_command(job, on_conflict='branch')}"


def _command(job: Job, **changes: object) -> str:
    return command_line(job.option, **changes)


def _answer(question: str) -> str:
    echo(question, nl=False, err=True)
    return sys.stdin.readline().strip()


def _patterns(text: str) -> list[bytes]:
    with suppress(ValueError):  # A quote is not closed.
        return [*map(os.fsencode, shlex.split(text))]
    return []
