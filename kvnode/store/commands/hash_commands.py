"""The rows of the commands on hashes."""

from __future__ import annotations

from typing import Final

from kvnode.store.commands import hashes, large_hashes, random_fields
from kvnode.store.commands.rows import KEY, READ, VALUE, WRITE, row
from kvnode.store.commands.spec import Arg

FIELD: Final = Arg("field")
FIELDS: Final = Arg("field", multiple=True)
FIELD_VALUES: Final = Arg("field_value", "block", multiple=True, arguments=(FIELD, VALUE))
RANDOM_COUNT: Final = Arg(
    "options", "block", optional=True, arguments=(Arg("count", "integer"), Arg.flag("WITHVALUES"))
)

# fmt: off
HASH_COMMANDS: Final = (
    row("HSET", -4, WRITE, hashes.hset, "hash", "Set hash fields and return how many were added", KEY, FIELD_VALUES,
        complexity="O(N) for N fields"),
    row("HMSET", -4, WRITE, hashes.hmset, "hash", "Set hash fields like HSET, but return OK", KEY, FIELD_VALUES,
        complexity="O(N) for N fields"),
    row("HSETNX", 4, WRITE, hashes.hsetnx, "hash",
        "Set a hash field unless it exists; return 1 if it was set, 0 otherwise", KEY, FIELD, VALUE),
    row("HGET", 3, READ, hashes.hget, "hash", "Return a hash field's value, or null if it is missing", KEY, FIELD),
    row("HMGET", -3, READ, hashes.hmget, "hash", "Read several hash fields atomically, with null for each missing one",
        KEY, FIELDS, complexity="O(N) for N fields"),
    row("HGETALL", 2, READ, hashes.hgetall, "hash", "Read every field and value of a hash atomically", KEY,
        complexity="O(N) for N fields in the hash"),
    row("HKEYS", 2, READ, hashes.hkeys, "hash", "List the field names of a hash", KEY,
        complexity="O(N) for N fields in the hash"),
    row("HVALS", 2, READ, hashes.hvals, "hash", "List the values of a hash", KEY,
        complexity="O(N) for N fields in the hash"),
    row("HLEN", 2, READ, hashes.hlen, "hash", "Count the fields of a hash", KEY),
    row("HEXISTS", 3, READ, hashes.hexists, "hash", "Return 1 if a hash has the field, 0 otherwise", KEY, FIELD),
    row("HSTRLEN", 3, READ, hashes.hstrlen, "hash",
        "Return the length of a hash field's value in bytes, or 0 if it is missing", KEY, FIELD),
    row("HDEL", -3, WRITE, hashes.hdel, "hash",
        "Delete hash fields and return how many existed; an empty hash is deleted", KEY, FIELDS,
        complexity="O(N) for N fields"),
    row("HINCRBY", 4, WRITE, hashes.hincrby, "hash", "Add an integer to a hash field; a missing field counts as 0", KEY,
        FIELD, Arg("increment", "integer")),
    row("HINCRBYFLOAT", 4, WRITE, hashes.hincrbyfloat, "hash",
        "Add a float to a hash field; a missing field counts as 0", KEY, FIELD, Arg("increment", "double")),
    row("HRANDFIELD", -2, READ, random_fields.hrandfield, "hash",
        "Return random fields of a hash; a negative count allows repeats", KEY, RANDOM_COUNT,
        complexity="O(N) for N fields in the hash; O(1) for a small count"),
    row("HSCAN", -3, READ, large_hashes.hscan, "hash",
        "Return a batch of hash fields and values, and the next cursor; a scan starts and ends at 0", KEY,
        Arg("cursor", "integer"), Arg("pattern", "pattern", "MATCH", optional=True),
        Arg("count", "integer", "COUNT", optional=True), complexity="O(N) for N fields scanned (COUNT, default 10)"),
)
# fmt: on
