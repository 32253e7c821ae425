"""`inspect-log --diff`: show the common prefix of two logs and the first record and entry that differ."""

from __future__ import annotations

import json
from collections.abc import Iterator
from itertools import zip_longest
from pathlib import Path
from typing import Any

from kvnode.cli.inspect_log import entries
from kvnode.cli.inspect_log.views import describe, heading, record_object, row, terminal_width, write
from kvnode.cli.progress import Bar
from kvnode.log.viewing.compare import Comparison, compare
from kvnode.log.viewing.listing import list_log
from kvnode.log.viewing.reader import Found


def show_diff(one: Path, other: Path, *, as_json: bool) -> bool:
    """Print the comparison and return whether the logs diverge. A log that is a prefix of the other does not."""
    logs = list_log(one), list_log(other)
    size = sum(log.size for log in logs)
    with Bar("reading", size) as bar:
        comparison = compare(*logs, bar.add)
    if as_json:
        write([json.dumps(diff_object(comparison) | {"bytes_read": bar.bytes_done, "bytes_total": size})])
    else:
        write([*diff_lines(comparison), f"# {bar.bytes_done:,} of {size:,} bytes were read"])
    return comparison.result == "parted"


def diff_lines(comparison: Comparison) -> Iterator[str]:
    """Yield the comparison as text. Each log is labeled with its node id, or with its path if the ids are equal."""
    names = [log.whose[1] for log in comparison.logs]
    if names[0] == names[1]:
        names = [entries.quoted(str(log.path)) for log in comparison.logs]
    one, other = names
    width = max(map(len, names))
    for name, log in zip(names, comparison.logs, strict=True):
        yield f"{name:<{width}}  {describe(log)}"
    sides = [(name, found) for name, found in zip(names, comparison.parted, strict=True) if found is not None]
    first_seq = min((found.record.first_seq for _, found in sides), default=0)
    how = {
        "equal": "both logs end there and are identical",
        "a is a prefix": f"{one} ends there and is a prefix of {other}, which continues with:",
        "b is a prefix": f"{other} ends there and is a prefix of {one}, which continues with:",
        "parted": f"the logs diverge at seq {first_seq}:",
    }
    yield f"{_common_prefix(comparison)}; {how[comparison.result]}"
    for number, (name, found) in enumerate(sides):
        if number == 0:
            yield f"{'':{width}}  {heading(record_object(found))}"
        yield f"{name:<{width}}  {row(record_object(found))}"
    if comparison.result == "parted":
        position = _first_difference(comparison)
        is_same = position is None
        yield "both records have the same entries, starting with:" if is_same else "the first entry that differs:"
        for name, found in sides:
            text = f"the record ends at seq {found.record.last_seq}"
            if _has(found, position or 0):
                text = entries.line(found.record, position or 0)
            yield entries.cut(f"{name:<{width}}  {text}", terminal_width())


def diff_object(comparison: Comparison) -> dict[str, Any]:
    """Return the comparison as a JSON object."""
    position = _first_difference(comparison) or 0
    checksum = comparison.equal_checksum
    return {
        "result": comparison.result,
        "equal_seq": comparison.equal_seq,
        "equal_checksum": None if checksum is None else f"{checksum:08x}",
        **{
            name: {
                "data": str(log.path),
                "node": log.whose[1],
                "cluster": log.whose[0],
                "record": None if found is None else record_object(found),
                "entry": entries.as_object(found.record, position) if found and _has(found, position) else None,
            }
            for name, log, found in zip("ab", comparison.logs, comparison.parted, strict=True)
        },
    }


def _common_prefix(comparison: Comparison) -> str:
    if comparison.equal_seq is None:
        return "the first difference is in entries that only one log still retains"
    if comparison.equal_seq == 0:
        return "no common prefix"
    return f"equal up to seq {comparison.equal_seq} (checksum {comparison.equal_checksum:08x})"


def _first_difference(comparison: Comparison) -> int | None:
    """Return the position of the first entry that differs between the two records, or None if there is none."""
    one, other = (() if found is None else found.record.entries for found in comparison.parted)
    if not one or not other:
        return None
    pairs = enumerate(zip_longest(one, other))
    return next((position for position, (left, right) in pairs if left != right), None)


def _has(found: Found, position: int) -> bool:
    return position < len(found.record.entries)
