"""Log entries. Each is a tuple of a text verb and binary or integer fields; docs/reference/LOG_FORMAT.md lists them.

An entry records what a command did, not what was asked. `INCR n` is logged as `("SET", "n", "42")`, and a failed
command is not logged. Replay therefore executes no commands, and does not depend on what a command means today.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, Final

from kvnode.invariant import InvariantError
from kvnode.store.contents import Contents

Entry = tuple[Any, ...]

ENTRY_BYTES: Final = 64 * 1024
FIELD_BYTES: Final = 5  # the most that msgpack adds to a field
AFTER_KEY: Final = slice(2, None)


class Effect:
    """One kind of entry. `operands` names the fields after the verb, as `inspect-log --json` does: `name` for bytes and
    `name:int` for a number. If `repeated` is set, the last name stands for one or more groups of that many binary
    fields. The last `optional` fields may be absent. `version` is the cluster version that the entry needs.

    The other arguments describe the entry to readers of the log (verbs.py). `adds` and `removes` select the fields
    that name the elements which it adds or removes. With `removes_count`, it removes as many as its operand `count`
    says. With `deletes`, it deletes its key."""

    def __init__(
        self,
        apply: Callable[[Any, Entry], Any],
        operands: str = "",
        *,
        repeated: int = 0,
        optional: int = 0,
        version: int = 0,
        adds: slice | None = None,
        removes: slice | None = None,
        removes_count: bool = False,
        deletes: bool = False,
    ) -> None:
        self.apply = apply
        self.repeated = repeated
        self.optional = optional
        self.version = version
        self.adds = adds
        self.removes = removes
        self.removes_count = removes_count
        self.deletes = deletes
        self.names = operands.replace(":int", "").split()
        self.form = "".join(["n" if name.endswith(":int") else "b" for name in operands.split()]) + "b" * (repeated - 1)
        """A letter for each field: "b" for bytes and "n" for a number."""


def wrap(number: int, effect: Entry) -> Entry:
    """Return the entry for an effect in a database."""
    return ("IN", number, effect) if number else effect


def unwrap(entry: Entry) -> tuple[int, Entry]:
    """Return the number of an entry's database and its effect. The number is 0 for an entry that names none."""
    if entry[0] == "IN":
        return entry[1], entry[2]
    return 0, entry


def split(verb: str, key: bytes, fields: Iterable[bytes], group: int = 1) -> Iterator[Entry]:
    """Yield entries `(verb, key, *fields)` of up to ENTRY_BYTES, keeping each `group` consecutive fields together.

    Raises ValueError if the last group is incomplete."""
    taken: list[bytes] = []
    size = 0
    rest = iter(fields)
    while together := list(islice(rest, group)):
        if len(together) < group:
            raise ValueError("the last element is incomplete")
        more = FIELD_BYTES * group
        for field in together:
            more += len(field)
        if size and size + more > ENTRY_BYTES:
            yield (verb, key, *taken)
            taken, size = [], 0
        taken += together
        size += more
    if taken:
        yield (verb, key, *taken)


def existing(contents: Contents, entry: Entry) -> Any:
    """Return the value of the entry's key, which must exist."""
    value = contents.lookup(entry[1])
    if value is None:
        raise InvariantError(f"cannot apply entry: {entry!r:.200}")
    return value
