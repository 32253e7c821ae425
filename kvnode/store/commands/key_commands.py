"""The rows of the commands on keys as such, and on all of them."""

from __future__ import annotations

from typing import Final

from kvnode.store.commands import dumps, expiry, keys, scans
from kvnode.store.commands.rows import KEY, KEYS, READ, WRITE, row
from kvnode.store.commands.spec import Arg

FLUSH_MODE: Final = Arg.choice("mode", "ASYNC", "SYNC", optional=True)
SCAN_OPTIONS: Final = (
    Arg("pattern", "pattern", "MATCH", optional=True),
    Arg("count", "integer", "COUNT", optional=True),
    Arg("type", "string", "TYPE", optional=True),
)
LIMIT: Final = Arg("limit", "integer", "LIMIT", optional=True)
NEW_KEY: Final = Arg("newkey", "key")
REPLACE: Final = Arg.flag("REPLACE")
DATABASE: Final = Arg("destination-db", "integer", "DB", optional=True)
RESTORE_OPTIONS: Final = (
    REPLACE,
    Arg.flag("ABSTTL"),
    Arg("seconds", "integer", "IDLETIME", optional=True),
    Arg("frequency", "integer", "FREQ", optional=True),
)
OF_VALUE: Final = "O(N) for N bytes in the value"
SECONDS: Final = Arg("seconds", "integer")
MILLISECONDS: Final = Arg("milliseconds", "integer")
UNIX_SECONDS: Final = Arg("unix-time-seconds", "unix-time")
UNIX_MILLISECONDS: Final = Arg("unix-time-milliseconds", "unix-time")
IF: Final = Arg.choice("condition", "NX", "XX", "GT", "LT", optional=True)

# fmt: off
EXPIRY_COMMANDS: Final = (
    row("EXPIRE", -3, WRITE, expiry.expire, "generic",
        "Set a TTL in seconds; return 0 if the key is missing or the condition fails, 1 otherwise", KEY, SECONDS, IF),
    row("PEXPIRE", -3, WRITE, expiry.pexpire, "generic", "Set a TTL in milliseconds, like EXPIRE", KEY, MILLISECONDS,
        IF),
    row("EXPIREAT", -3, WRITE, expiry.expireat, "generic", "Make a key expire at a Unix time in seconds", KEY,
        UNIX_SECONDS, IF),
    row("PEXPIREAT", -3, WRITE, expiry.pexpireat, "generic", "Make a key expire at a Unix time in milliseconds", KEY,
        UNIX_MILLISECONDS, IF),
    row("PERSIST", 2, WRITE, expiry.persist, "generic", "Remove a key's TTL; return 1 if it had one, 0 otherwise",
        KEY),
    row("TTL", 2, READ, expiry.ttl, "generic",
        "Return a key's TTL in seconds, -1 if it has none, or -2 if the key is missing", KEY),
    row("PTTL", 2, READ, expiry.pttl, "generic",
        "Return a key's TTL in milliseconds, -1 if it has none, or -2 if the key is missing", KEY),
    row("EXPIRETIME", 2, READ, expiry.expiretime, "generic",
        "Return a key's expiry time in Unix seconds, -1 if it has none, or -2 if the key is missing", KEY),
    row("PEXPIRETIME", 2, READ, expiry.pexpiretime, "generic",
        "Return a key's expiry time in Unix milliseconds, like EXPIRETIME", KEY),
)

KEY_COMMANDS: Final = (
    *EXPIRY_COMMANDS,
    row("DEL", -2, WRITE, keys.delete, "generic", "Delete keys and return how many existed", KEYS,
        complexity="O(N) for N keys"),
    row("EXISTS", -2, READ, keys.exists, "generic", "Count how many of the keys exist; a repeated key counts each time",
        KEYS, complexity="O(N) for N keys"),
    row("TYPE", 2, READ, keys.type_, "generic", "Return a key's type: string, hash, or none if the key is missing",
        KEY),
    row("UNLINK", -2, WRITE, keys.delete, "generic", "Delete keys; the same as DEL", KEYS,
        complexity="O(N) for N keys"),
    row("TOUCH", -2, READ, keys.exists, "generic", "Count how many of the keys exist; the same as EXISTS", KEYS,
        complexity="O(N) for N keys"),
    row("RENAME", 3, WRITE, keys.rename, "generic", "Rename a key, overwriting newkey if it exists", KEY, NEW_KEY,
        complexity=OF_VALUE),
    row("RENAMENX", 3, WRITE, keys.renamenx, "generic",
        "Rename a key unless newkey exists; return 1 if it was renamed, 0 otherwise", KEY, NEW_KEY,
        complexity=OF_VALUE),
    row("COPY", -3, WRITE, keys.copy, "generic",
        "Copy a value and its TTL; return 0 if source is missing or, without REPLACE, destination exists",
        Arg("source", "key"), Arg("destination", "key"), DATABASE, REPLACE, complexity=OF_VALUE),
    row("MOVE", 3, WRITE, keys.move, "generic", "Always fails, because kvnode has only database 0", KEY,
        Arg("db", "integer")),
    row("RANDOMKEY", 1, READ, keys.randomkey, "generic", "Return an arbitrary key, or null if there are no keys",
        whole=True),
    row("DUMP", 2, READ, dumps.dump, "generic", "Serialize a value for RESTORE, or return null if the key is missing",
        KEY, complexity=OF_VALUE),
    row("RESTORE", -4, WRITE, dumps.restore, "generic",
        "Create a key from the output of DUMP, with a TTL in milliseconds or 0 for none", KEY, Arg("ttl", "integer"),
        Arg("serialized-value"), *RESTORE_OPTIONS, complexity=OF_VALUE),
    row("FLUSHALL", -1, WRITE, keys.flush, "server", "Delete every key in the cluster", FLUSH_MODE),
    row("FLUSHDB", -1, WRITE, keys.flush, "server", "Delete every key in the cluster; the same as FLUSHALL",
        FLUSH_MODE),
)

WHOLE_COMMANDS: Final = (
    row("KEYS", 2, READ, scans.keys, "generic", "List the keys that match a glob pattern, in sorted order",
        Arg("pattern", "pattern"), complexity="O(N) for N keys in the store", whole=True),
    row("SCAN", -2, READ, scans.scan, "generic",
        "Return a batch of keys and the next cursor, valid on any node; a scan starts and ends at 0",
        Arg("cursor", "integer"), *SCAN_OPTIONS, complexity="O(N) for N keys scanned (COUNT, default 10)", whole=True),
    row("RANGE", -3, READ, scans.range_, "generic",
        "Return the keys in [start, end) and their values, sorted; use - and + for no bound", Arg("start"), Arg("end"),
        LIMIT, complexity="O(log(M)+N) for M keys in the store and N in the reply", whole=True),
    row("DBSIZE", 1, READ, scans.dbsize, "server", "Count all keys", whole=True),
)
# fmt: on
