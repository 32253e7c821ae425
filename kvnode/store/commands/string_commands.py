"""The rows of the commands on strings."""

from __future__ import annotations

from typing import Final

from kvnode.store.commands import lcs, ranges, strings
from kvnode.store.commands.rows import KEY, KEYS, PAIRS, READ, VALUE, WRITE, row
from kvnode.store.commands.spec import Arg

EQUALS: Final = Arg("comparison-value", token="IFEQ")
CONDITION: Final = Arg("condition", "oneof", optional=True, arguments=(Arg.word("NX"), Arg.word("XX"), EQUALS))
OLD_VALUE: Final = Arg.flag("GET")
DELETE_CONDITION: Final = Arg(
    "condition", "oneof", optional=True, arguments=(Arg("ifeq-value", token="IFEQ"), Arg("ifne-value", token="IFNE"))
)
START: Final = Arg("start", "integer")
END: Final = Arg("end", "integer")


def expiration(no_time: str) -> Arg:
    """`no_time`: the word that names none."""
    times = (
        Arg("seconds", "integer", "EX"),
        Arg("milliseconds", "integer", "PX"),
        Arg("unix-time-seconds", "unix-time", "EXAT"),
        Arg("unix-time-milliseconds", "unix-time", "PXAT"),
    )
    return Arg("expiration", "oneof", optional=True, arguments=(*times, Arg.word(no_time)))


# fmt: off
STRING_COMMANDS: Final = (
    row("GET", 2, READ, strings.get, "string", "Return a key's string value, or null if the key is missing", KEY),
    row("SET", -3, WRITE, strings.set_, "string",
        "Store a string; NX only creates, XX only replaces, IFEQ compares first, GET returns the old value", KEY, VALUE,
        CONDITION, OLD_VALUE, expiration("KEEPTTL")),
    row("UPD", 3, WRITE, strings.upd, "string", "Replace the value of an existing key; fail if the key is missing", KEY,
        VALUE),
    row("SETNX", 3, WRITE, strings.setnx, "string",
        "Store a string unless the key exists; return 1 if it was stored, 0 otherwise", KEY, VALUE),
    row("SETEX", 4, WRITE, strings.setex, "string", "Store a string with a TTL in seconds", KEY,
        Arg("seconds", "integer"), VALUE),
    row("PSETEX", 4, WRITE, strings.psetex, "string", "Store a string with a TTL in milliseconds", KEY,
        Arg("milliseconds", "integer"), VALUE),
    row("GETSET", 3, WRITE, strings.getset, "string", "Store a string and return the previous value", KEY, VALUE),
    row("GETDEL", 2, WRITE, strings.getdel, "string", "Delete a key and return its value", KEY),
    row("GETEX", -2, WRITE, strings.getex, "string", "Return a key's value, and set its TTL or remove it with PERSIST",
        KEY, expiration("PERSIST")),
    row("DELIFEQ", 3, WRITE, strings.delifeq, "string",
        "Delete a key if it has the given value; return 1 if it was deleted, 0 otherwise", KEY, VALUE),
    row("DELEX", -2, WRITE, strings.delex, "string",
        "Delete a key, optionally only if its value matches (IFEQ) or differs (IFNE); return 1 or 0", KEY,
        DELETE_CONDITION),
    row("MGET", -2, READ, strings.mget, "string", "Read several keys atomically, with null for each missing one", KEYS,
        complexity="O(N) for N keys"),
    row("MSET", -3, WRITE, strings.mset, "string", "Store several strings atomically", PAIRS,
        complexity="O(N) for N keys"),
    row("MSETNX", -3, WRITE, strings.msetnx, "string",
        "Store several strings atomically unless any of the keys exists; return 1 if stored, 0 otherwise", PAIRS,
        complexity="O(N) for N keys", slices=strings.msetnx_in_slices),
    row("APPEND", 3, WRITE, ranges.append, "string", "Append to a string and return its new length", KEY, VALUE,
        complexity="O(N) for N bytes appended"),
    row("STRLEN", 2, READ, ranges.strlen, "string", "Return a string's length in bytes, or 0 if the key is missing",
        KEY),
    row("GETRANGE", 4, READ, ranges.getrange, "string",
        "Return bytes start to end of a string, inclusive; -1 is the last byte", KEY, START, END,
        complexity="O(N) for N bytes in the reply"),
    row("SUBSTR", 4, READ, ranges.getrange, "string", "Return part of a string; the old name of GETRANGE", KEY, START,
        END, complexity="O(N) for N bytes in the reply"),
    row("SETRANGE", 4, WRITE, ranges.setrange, "string",
        "Overwrite a string at an offset, padding with zeros if needed, and return its length", KEY,
        Arg("offset", "integer"), VALUE, complexity="O(N) for N bytes written, including padding"),
    row("LCS", -3, READ, lcs.lcs, "string",
        "Return the longest common subsequence of two strings, its length (LEN) or its ranges (IDX)",
        Arg("key1", "key"), Arg("key2", "key"), Arg.flag("LEN"), Arg.flag("IDX"),
        Arg("min-match-len", "integer", "MINMATCHLEN", optional=True), Arg.flag("WITHMATCHLEN"),
        complexity="O(N*M) for strings of N and M bytes"),
)

NUMBER_COMMANDS: Final = (
    row("INCR", 2, WRITE, strings.incr, "string", "Add 1 to an integer value; a missing key counts as 0", KEY),
    row("DECR", 2, WRITE, strings.decr, "string", "Subtract 1 from an integer value; a missing key counts as 0", KEY),
    row("INCRBY", 3, WRITE, strings.incrby, "string", "Add an integer to a value; a missing key counts as 0", KEY,
        Arg("increment", "integer")),
    row("DECRBY", 3, WRITE, strings.decrby, "string", "Subtract an integer from a value; a missing key counts as 0",
        KEY, Arg("decrement", "integer")),
    row("INCRBYFLOAT", 3, WRITE, strings.incrbyfloat, "string", "Add a float to a value; a missing key counts as 0",
        KEY, Arg("increment", "double")),
)
# fmt: on
