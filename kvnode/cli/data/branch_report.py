"""Describes what a branch contains, so that the operator can check the moment."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta

from kvnode.admin.branch.build import Branch
from kvnode.admin.formatting import count, moment
from kvnode.cli.inspect_log import entries

ENTRY_WIDTH = 160


def describe_branch(branch: Branch) -> Iterator[str]:
    state, counts, record = branch.state, branch.counts, branch.left_out
    yield f"{count(state.keys, 'key')} from {branch.source_name} at seq {state.end.seq}, {moment(state.time_ms)}"
    if record is not None:
        entry = entries.line(record, state.end.seq + 1 - record.first_seq, ENTRY_WIDTH)
        yield f"First entry left out:\n{entries.HEADING}\n{entry}"
    if branch.shift_ms:
        yield f"All expiry times are later by {timedelta(seconds=round(branch.shift_ms / 1000))}."
    numbers = {"key": counts.expired_keys, "hash field": counts.expired_fields}
    if expired := " and ".join(count(number, noun) for noun, number in numbers.items() if number):
        advice = "" if branch.shift_ms else " Pass --shift-expiry to keep the TTLs of that moment."
        yield f"The branch deletes {expired} whose expiry time has passed.{advice}"
    if counts.receipts:
        yield (
            f"Workers had just taken {count(counts.receipts, 'job')}, which production may have run since. "
            "The branch delivers such jobs again within 10 seconds."
        )


def describe_databases(branch: Branch, database: int) -> str:
    """Say where the keys are, because a worker in another database would find no jobs. `database` is the URL's."""
    if not (others := ", ".join(map(str, sorted(branch.counts.databases - {database})))):
        return f"The branch's URL names database {database}." if database else ""
    verdict = "has keys" if database in branch.counts.databases else "is empty"
    return (
        f"The branch's URL names database {database}, which {verdict}. Other databases with keys: {others}. A worker "
        "for one of those needs a URL that ends with its /NUMBER."
    )
