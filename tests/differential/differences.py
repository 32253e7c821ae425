"""What differs from Redis 7.0 on purpose: the table by which the tests judge, and from which docs/COMMANDS.md is made.

Whatever else differs is a fault.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from itertools import takewhile
from math import isclose
from pathlib import Path

from kvnode.store.commands.spec import Arg, CommandSpec
from kvnode.store.commands.table import COMMANDS
from tests.differential.replies import Typed

Explains = Callable[[list[bytes], Typed, Typed], bool]
"""(command, our reply, theirs): whether that is how they are to differ."""

ALL = "all"


def _tells_limit(command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    return ours[0] == "-" and b", the limit is " in ours[1]


def _quotes_bytes(command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    """Errors that are alike up to where they quote bytes that are no text."""
    has_bytes = any(not byte.isascii() or not byte.isprintable() for byte in b" ".join(command).decode("latin-1"))
    if not has_bytes or ours[0] != "-" or theirs[0] != "-":
        return False
    alike = sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], zip(ours[1], theirs[1], strict=False)))
    return ours[1][alike : alike + 1] in (b"\\", b" ")


def _is_in_midst(command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    """A scan that is not over: each server has a cursor of its own, and other keys come first. Others' are refused."""
    if ours[0] == theirs[0] == "*":
        return any(reply[1][0][1] != b"0" for reply in (ours, theirs))
    return ours[0] == "-" and b" cursor" in ours[1]


def _is_nearly(command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    return ours[0] == theirs[0] == "$" and isclose(float(ours[1]), float(theirs[1]), rel_tol=1e-15)


def _always(kind: str, value: object) -> Explains:
    return lambda command, ours, theirs: ours == (kind, value)


def _has_one_database(command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    return ours == ("-", b"ERR DB index is out of range")


def _remembers_growth(command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    return ours[1] in (b"int", b"embstr", b"listpack") and theirs[1] in (b"embstr", b"raw", b"hashtable")


@dataclass(frozen=True, slots=True)
class Difference:
    """`commands`: their names, or ALL. Without `explains`, these are not sent to both; but with `is_same` they are, and
    have to be answered alike: the difference does not show there."""

    commands: str
    why: str
    explains: Explains | None = None
    is_same: bool = False

    def is_about(self, name: str) -> bool:
        return name in self.commands.split() or name.partition("|")[0] in self.commands.split()


DIFFERENCES = (
    Difference(
        ALL,
        "A key may have 64 KiB, a value 16 MiB, the keys and values of a reply 64 MiB, a pattern 1 KiB: nothing that a "
        "client sends may hold up the others. Redis allows 512 MiB, and replies of any length.",
        _tells_limit,
    ),
    Difference(ALL, "An error that quotes bytes that are no text writes them out: `\\xff`.", _quotes_bytes),
    Difference("KEYS", "The keys come in order.", is_same=True),
    Difference("LCS", "Values of up to 64 KiB, whose lengths multiplied are up to 16 Mi.", is_same=True),
    Difference("BITFIELD BITFIELD_RO", "Up to 2,000 words.", is_same=True),
    Difference("BITOP", "Up to 1,997 values, of 64 MiB together.", is_same=True),
    Difference(
        "MULTI", "`WAIT`, `BGSAVE`, and commands that change how a connection is answered are not queued.", is_same=True
    ),
    Difference("EXEC", "Outside a transaction, one with too many arguments leaves keys watched.", is_same=True),
    Difference(
        "EVAL EVALSHA EVAL_RO EVALSHA_RO",
        "The leader runs it, also after `READONLY`. A script that exceeds a [limit](LIMITS.md) is rolled back.",
        is_same=True,
    ),
    Difference(
        "SCRIPT|LOAD SCRIPT|FLUSH", "It is a durable write at every member ([limits](LIMITS.md)).", is_same=True
    ),
    Difference("WATCH", "A leader change also aborts the transaction.", is_same=True),
    Difference("SCAN", "A cursor goes on at any node, and after a restart.", _is_in_midst),
    Difference("HSCAN SSCAN ZSCAN", "The cursors are others.", _is_in_midst),
    Difference(
        "INCRBYFLOAT HINCRBYFLOAT",
        "Adds decimals of 34 digits: 1000.1 and 0.2 make 1000.3, where Redis on x86 answers 1000.29999999999999999. "
        "A number in hexadecimal is none.",
        _is_nearly,
    ),
    Difference("SELECT MOVE", "There is database 0 alone."),
    Difference("COPY", "There is database 0 alone.", _has_one_database),
    Difference("DUMP RESTORE", "The bytes have a form of their own: neither reads what the other has written."),
    Difference(
        "OBJECT|ENCODING",
        "As the value is now; in Redis, a value that has grown may keep the form that it had to take.",
        _remembers_growth,
    ),
    Difference("OBJECT|IDLETIME", "Always 0: when a key was last read is not noted.", _always(":", 0)),
    Difference("OBJECT|REFCOUNT", "Always 1.", _always(":", 1)),
    Difference("AUTH", "There are no users and no passwords yet."),
    Difference("CLUSTER", "Always the error that a Redis without Redis Cluster answers."),
    Difference("READONLY READWRITE", "About reads that may be stale; in Redis, about replicas of a Redis Cluster."),
    Difference("WAIT", "Counts the members that have the write on their disks; in Redis, those that have received it."),
    Difference("BGSAVE LASTSAVE", "About the checkpoints of the members."),
    Difference("INFO ROLE HELLO", "Tells of this node and its cluster."),
    Difference("CLIENT CONFIG DEBUG LATENCY MEMORY SLOWLOG", "About this node."),
    Difference("COMMAND", "Tells of the commands of this page."),
    Difference("QUIT RESET TIME", ""),  # the same, but no reply that could be compared
)

REDIS_COMMANDS = Path(__file__).with_name("redis-7.0.txt")
"""All but the internal ones, as COMMAND DOCS tells them, a line each: group, name, the words that are options."""


def redis_commands() -> dict[str, tuple[str, list[str]]]:
    """Name -> group, options."""
    lines = [line.split() for line in REDIS_COMMANDS.read_text().splitlines()]
    return {name: (group, options) for group, name, *options in lines}


def rows_to_compare() -> list[CommandSpec]:
    """What both know and ought to answer alike, without the options that only kvnode has."""
    known = redis_commands()
    every = [row for command in COMMANDS for row in (command.subcommands or (command,)) if row.name in known]
    return compared(replace(row, arguments=_only(row.arguments, {*known[row.name][1]})) for row in every)


def _only(arguments: tuple[Arg, ...], words: set[str]) -> tuple[Arg, ...]:
    """Those whose tokens are among `words`."""
    known = [arg for arg in arguments if words.issuperset((arg.token or "").split())]
    found = [replace(arg, arguments=_only(arg.arguments, words)) for arg in known]
    return tuple(arg for arg in found if arg.arguments or arg.type not in ("oneof", "block"))


def compared(rows: Iterable[CommandSpec]) -> list[CommandSpec]:
    apart = [difference for difference in DIFFERENCES if difference.explains is None and not difference.is_same]
    return [
        row
        for row in rows
        if not row.name.endswith("|HELP") and not any(difference.is_about(row.name) for difference in apart)
    ]


def is_on_purpose(name: str, command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    return any(
        row.explains(command, ours, theirs)
        for row in DIFFERENCES
        if row.explains is not None and (row.commands == ALL or row.is_about(name))
    )
