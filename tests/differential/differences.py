"""The intended differences from Redis 7.4. The differential tests and docs/reference/DIFFERENCES.md use this table.

Any other difference is a bug.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import pairwise, takewhile
from math import isclose
from pathlib import Path

from kvnode.node.commands.table import COMMANDS
from kvnode.store.execution.spec import CommandSpec
from kvnode.store.execution.syntax import Arg
from tests.differential.replies import Typed

Explains = Callable[[list[bytes], Typed, Typed], bool]
"""Given a command, kvnode's reply and Redis's reply, returns whether they differ in the intended way."""

ALL = "all"
UNEQUAL_FIELDS = (b"idle", b"seen-time", b"radix-tree-keys", b"radix-tree-nodes")
MISSING_FIELDS = (b"inactive", b"active-time")
REWORDED = (
    (b"ERR Unbalanced XREAD list", b"ERR Unbalanced 'xread"),
    (b"ERR Invalid stream ID", b"ERR The + ID is meaningless"),
)
"""How an error begins in kvnode, and in Redis."""


def _is_limit_error(command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    """Only a large offset makes a generated command exceed a limit."""
    has_offset = command[0].upper() in (b"SETRANGE", b"SETBIT", b"BITFIELD")
    return has_offset and ours[0] == "-" and ours[1].startswith(b"ERR value is too long")


def _quotes_bytes(command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    """Whether both replies are errors that are equal up to the point where they quote binary data."""
    has_bytes = any(not byte.isascii() or not byte.isprintable() for byte in b" ".join(command).decode("latin-1"))
    if not has_bytes or ours[0] != "-" or theirs[0] != "-":
        return False
    alike = sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], zip(ours[1], theirs[1], strict=False)))
    return ours[1][alike : alike + 1] in (b"\\", b" ")


def _is_shortened(command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    return ours[0] == theirs[0] == "-" and len(ours[1]) > 128 and theirs[1].startswith(ours[1])


def _is_unfinished_scan(command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    """Whether a scan is unfinished, so that cursors and key order differ, or kvnode rejected a foreign cursor."""
    if ours[0] == theirs[0] == "*":
        return any(reply[1][0][1] != b"0" for reply in (ours, theirs))
    return ours[0] == "-" and b" cursor" in ours[1]


def _has_equal_scores(command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    """Whether the replies are equal once Redis's scores have 17 digits."""

    def is_same(our: Typed, their: Typed) -> bool:
        if our[0] == their[0] == "*" and our[1] and their[1]:
            return len(our[1]) == len(their[1]) and all(map(is_same, our[1], their[1]))
        with suppress(TypeError, ValueError):
            return our == their or our == (their[0], b"%.17g" % float(their[1]))
        return False

    def scanned(reply: Typed) -> list[tuple[bytes, float]]:
        items = [item for _, item in reply[1][1][1]]
        return sorted(zip(items[::2], map(float, items[1::2]), strict=True))

    if command[0].upper() == b"ZSCAN":
        return ours[0] == theirs[0] == "*" and scanned(ours) == scanned(theirs)
    return command[0].upper().startswith((b"Z", b"BZ")) and is_same(ours, theirs)


def _is_reworded(command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    are_errors = ours[0] == theirs[0] == "-"
    return are_errors and any(ours[1].startswith(our) and theirs[1].startswith(their) for our, their in REWORDED)


def _skips_range_check(command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    is_no_string = ours in ((":", 0), (":", -1)) or (ours[0] == "-" and ours[1].startswith(b"WRONGTYPE"))
    return is_no_string and theirs[0] == "-" and theirs[1].startswith((b"ERR syntax", b"ERR value is not an integer"))


def _is_close(command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    return ours[0] == theirs[0] == "$" and isclose(float(ours[1]), float(theirs[1]), rel_tol=1e-15)


def _is_same_without_times(command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    """Compare replies apart from idle times, timestamps and the sizes of radix trees. Unit tests compare the times."""

    def masked(reply: Typed) -> object:
        kind, value = reply
        if not isinstance(value, list):
            return reply
        if "".join(each[0] for each in value) in ("$$::", "$::"):  # a pending entry, with its time and its count
            return kind, value[:-2], value[-1]
        pairs = [pair for pair in pairwise([("", None), *value]) if all(each[1] not in MISSING_FIELDS for each in pair)]
        return kind, [each[0] if name in UNEQUAL_FIELDS else masked(each) for (_, name), each in pairs]

    return masked(ours) == masked(theirs)


def _is_reordered(command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    has_by = b"BY" in map(bytes.upper, command)
    return has_by and ours[0] == theirs[0] == "*" and sorted(ours[1], key=repr) == sorted(theirs[1], key=repr)


def _always(kind: str, value: object) -> Explains:
    return lambda command, ours, theirs: ours == (kind, value)


def _is_stale_encoding(command: list[bytes], ours: Typed, theirs: Typed) -> bool:
    compact, general = (b"int", b"embstr", b"listpack", b"intset"), (b"embstr", b"raw", b"hashtable", b"skiplist")
    is_newer = theirs[1] == b"listpack" and ours[1] in (b"quicklist", b"hashtable", b"intset")
    is_newer |= (ours[1], theirs[1]) == (b"listpack", b"listpackex")
    return is_newer or (ours[1] in compact and theirs[1] in general)


@dataclass(frozen=True, slots=True)
class Difference:
    """One intended difference. `commands` is a space-separated list of names or ALL, and `why` is the text for the
    page.

    If `explains` is set, the tests compare the commands and accept the differences that it recognizes. If `is_same` is
    set, the replies must be equal, because the tests never trigger the difference. Otherwise the commands are not
    compared.
    """

    commands: str
    why: str
    explains: Explains | None = None
    is_same: bool = False

    def is_about(self, name: str) -> bool:
        return name in self.commands.split() or name.partition("|")[0] in self.commands.split()


DIFFERENCES = (
    Difference(
        ALL,
        "Keys, values, patterns and replies have lower [size limits](CONFIGURATION.md#settings), so that "
        "one client cannot block the others.",
        _is_limit_error,
    ),
    Difference(ALL, "Error messages escape binary data, as in `\\xff`.", _quotes_bytes),
    Difference(
        ALL,
        "Scores, and the numbers that scripts pass to commands, have up to 17 digits, as in Redis 7.0: "
        "`0.10000000000000001` parses to the same number as `0.1`.",
        _has_equal_scores,
    ),
    Difference(ALL, "Errors, such as `NOPERM`, keep the wording of Redis 7.0.", _is_reworded),
    Difference(ALL, "Error messages quote at most 128 bytes of an argument.", _is_shortened),
    Difference("BITCOUNT BITPOS", "The range is checked only if the key holds a string.", _skips_range_check),
    Difference("KEYS", "Returns the keys in sorted order.", is_same=True),
    Difference("LCS", "Each value is limited to 64 KiB, and the product of their lengths to 16,777,216.", is_same=True),
    Difference("BITFIELD BITFIELD_RO", "At most 2,000 arguments.", is_same=True),
    Difference("BITFIELD", "`SAT` turns a signed value near -2^63 into the minimum, not the maximum.", is_same=True),
    Difference("LPOS LREM", "A rank or count of -2^63 is accepted.", is_same=True),
    Difference(
        "ZRANGE ZRANGESTORE ZRANGEBYLEX ZREVRANGEBYLEX ZLEXCOUNT ZREMRANGEBYLEX",
        "If a set's scores put its names out of order, a range of names is unspecified in both servers.",
        is_same=True,
    ),
    Difference("BITOP", "At most 1,997 source keys.", is_same=True),
    Difference("HSETEX", "Adds Valkey's `NX` and `XX`, which test the key.", is_same=True),
    Difference("HGETALL HKEYS HVALS", "Fields are sorted by name, not in insertion order.", is_same=True),
    Difference("SMEMBERS SUNION SINTER SDIFF", "Members are sorted.", is_same=True),
    Difference(
        "HRANDFIELD SRANDMEMBER ZRANDMEMBER",
        "A negative count is [limited](LIMITS.md#data).",
        is_same=True,
    ),
    Difference(
        "COPY MOVE DUMP RESTORE",
        "A large value blocks the node, and collections have a [size limit](LIMITS.md#data).",
        is_same=True,
    ),
    Difference(
        "MULTI",
        "A transaction has [size limits](LIMITS.md#transactions). "
        "It cannot contain `WAIT`, `WAITAOF`, `SAVE`, `BGSAVE`, `FAILOVER`, `MEMBER`, `CHANGES`, "
        "`DEBUG DIGEST`, `AUTH`, `HELLO`, `READONLY`, `READWRITE`, `CLIENT REPLY`, `CLIENT REPLYSEQ`, `MONITOR`, "
        "or an `ACL` subcommand other than `WHOAMI`, `CAT`, `DRYRUN` and `HELP`.",
        is_same=True,
    ),
    Difference("EXEC", "Outside a transaction, `EXEC` with extra arguments does not unwatch keys.", is_same=True),
    Difference(
        "WATCH",
        "`EXEC` also aborts after a leader change, or if [too many keys](LIMITS.md#transactions) are watched.",
        is_same=True,
    ),
    Difference(
        "EVAL EVALSHA EVAL_RO EVALSHA_RO FCALL FCALL_RO",
        "Runs on the leader, even after `READONLY`. A script that exceeds its time or memory limit is aborted and "
        "rolled back. The Lua environment also differs; see [Scripts](LIMITS.md#scripts).",
        is_same=True,
    ),
    Difference(
        "FUNCTION|LOAD FUNCTION|DELETE FUNCTION|FLUSH",
        "Changing a library needs [access to all keys](FEATURES.md#permissions).",
        is_same=True,
    ),
    Difference("FUNCTION|LIST", "Libraries are sorted by name. An empty description is null.", is_same=True),
    Difference(
        "FUNCTION|KILL SCRIPT|KILL",
        "Works at any node. A script that has written is killed too, and rolled back.",
        is_same=True,
    ),
    Difference(
        "SCRIPT|LOAD",
        "A replicated, durable write. Loaded scripts are [limited](LIMITS.md#scripts).",
        is_same=True,
    ),
    Difference(
        "SCRIPT|FLUSH",
        "A replicated, durable write. Other connections keep the scripts that they sent with `EVAL`.",
        is_same=True,
    ),
    Difference(
        "SORT SORT_RO",
        "`ALPHA` compares bytes, whatever the locale. A set is sorted even with `BY nosort`.",
        _is_reordered,
    ),
    Difference("ZADD ZINCRBY", "A score of -0 is stored as 0.", is_same=True),
    Difference(
        "PFCOUNT",
        "Only reads. Redis also caches the estimate in bytes 8 to 15 of the counter, which aborts a `WATCH`.",
        is_same=True,
    ),
    Difference("PFADD", "Detects more corrupt counters, and then adds none of its elements.", is_same=True),
    Difference("PFCOUNT PFMERGE", "At most 10,000 keys.", is_same=True),
    Difference(
        "GEOSEARCH GEOSEARCHSTORE GEORADIUS GEORADIUS_RO GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO",
        "With `COUNT`, the order of members at exactly the same distance can differ, and so can the choice among them.",
        is_same=True,
    ),
    Difference(
        "GEORADIUS GEORADIUSBYMEMBER",
        "Runs on the leader as a write, even without `STORE`, so other commands wait for it. Prefer `GEOSEARCH`.",
        is_same=True,
    ),
    Difference("XADD XTRIM", "`~` trims in batches of up to 100 entries, so the counts can differ.", is_same=True),
    Difference(
        "XREADGROUP",
        "A read that finds nothing updates the consumer's idle time at most every 10 s, and a blocked consumer counts "
        "as idle.",
        is_same=True,
    ),
    Difference("XCLAIM XAUTOCLAIM", "A call that claims nothing does not create or update its consumer.", is_same=True),
    Difference(
        "XREAD XREADGROUP XAUTOCLAIM",
        "Returns fewer entries if they exceed the limit on a reply's size or time, even without `COUNT`. "
        "The next call continues.",
        is_same=True,
    ),
    Difference("XINFO|STREAM", "`radix-tree-keys` and `radix-tree-nodes` are estimates.", _is_same_without_times),
    Difference(
        "XINFO|CONSUMERS XINFO|STREAM",
        "A consumer lacks the fields `inactive` and `active-time`, which older clients reject.",
        _is_same_without_times,
    ),
    Difference(
        "XINFO|GROUPS",
        "`lag` and `entries-read` follow Redis 7.0, so `lag` can be [too high](LIMITS.md#data).",
        is_same=True,
    ),
    Difference("XPENDING", "", _is_same_without_times),
    Difference("SCAN", "A cursor is valid on every node and survives restarts.", _is_unfinished_scan),
    Difference("HSCAN SSCAN ZSCAN", "Cursor values and batch sizes differ.", _is_unfinished_scan),
    Difference(
        "INCRBYFLOAT HINCRBYFLOAT",
        "Uses 34-digit decimal arithmetic: 1000.1 + 0.2 is 1000.3, while Redis on x86 returns 1000.29999999999999999. "
        "Hexadecimal numbers are rejected.",
        _is_close,
    ),
    Difference(
        "SELECT",
        "There are 16 databases. A transaction cannot change the database, and a script's choice ends with the script.",
        is_same=True,
    ),
    Difference(
        "BLPOP BRPOP BLMOVE BRPOPLPUSH BLMPOP BZPOPMIN BZPOPMAX BZMPOP",
        "Clients are served in order [per node](DELIVERY.md#blocking-commands), and jobs can be "
        "[redelivered](../guide/QUEUES.md#redelivery).",
        is_same=True,
    ),
    Difference(
        "SUBSCRIBE PSUBSCRIBE SSUBSCRIBE UNSUBSCRIBE PUNSUBSCRIBE SUNSUBSCRIBE", "Not allowed inside a transaction."
    ),
    Difference(
        "PUBLISH SPUBLISH",
        "A [logged write](DELIVERY.md#publish-and-subscribe). The reply counts the subscribers of all nodes. "
        "`PUBLISH` refuses the channels of [Sentinel's events](SENTINEL.md#events).",
        is_same=True,
    ),
    Difference("PUBSUB", "Covers the subscribers of all nodes.", is_same=True),
    Difference("DUMP RESTORE FUNCTION|DUMP FUNCTION|RESTORE", "The format is incompatible with Redis's."),
    Difference(
        "OBJECT|ENCODING",
        "Depends only on the current value, not on earlier commands. Lists and sets are never `listpack`.",
        _is_stale_encoding,
    ),
    Difference("OBJECT|IDLETIME", "Always 0.", _always(":", 0)),
    Difference("OBJECT|REFCOUNT", "Always 1.", _always(":", 1)),
    Difference("AUTH", "Not allowed inside a transaction. Repeated failures are slowed down."),
    Difference(
        "ACL|SETUSER ACL|DELUSER ACL|SAVE",
        "A change is durable at once and applies to the whole cluster. It needs a quorum and a user with all rights, "
        "and cannot name `default` or a user in the node's ACL file.",
    ),
    Difference("ACL|LIST ACL|GETUSER", "Command rules keep their order instead of being recomputed."),
    Difference("ACL|LOAD", "Reloads this node only. A node also reloads its ACL file whenever that changes."),
    Difference("ACL|LOG", "Covers this node. Names are truncated to 256 bytes."),
    Difference("ACL|CAT", "Lists kvnode's commands. The `SENTINEL` queries are in `@connection`, not `@admin`."),
    Difference("CLUSTER ASKING", "Needs [`cluster_protocol`](CLUSTER_CLIENTS.md). There is one shard."),
    Difference(
        "READONLY",
        "Lets this node serve the connection's reads locally, so they may be stale. "
        "It has no effect with `cluster_protocol`.",
    ),
    Difference("READWRITE", "Makes the connection's reads linearizable again."),
    Difference(
        "WAIT", "Counts the nodes that have fsynced the write, not only received it. It fails without a quorum."
    ),
    Difference("WAITAOF", "The local count is the leader's, at any node. It fails without a quorum."),
    Difference("CLIENT|INFO CLIENT|LIST", "The fields `fd`, `watch`, `rbs` and `rbp` are missing."),
    Difference("BGSAVE", "Starts a checkpoint (snapshot) on every node."),
    Difference(
        "SAVE",
        "Like `BGSAVE`, but waits for this node's checkpoint, which is slow under load. Other clients are not blocked.",
    ),
    Difference(
        "CLIENT|PAUSE CLIENT|UNPAUSE",
        "[Applies to the whole cluster](FEATURES.md#pause-the-clients), and only to reads and writes. "
        "Not allowed inside a transaction.",
    ),
    Difference("FAILOVER", "[Transfers leadership](MEMBERS.md#transfer-leadership). Any node accepts it."),
    Difference("MODULE", "The list is always empty."),
    Difference("LASTSAVE", "Returns the time of this node's latest checkpoint."),
    Difference(
        "CLIENT|TRACKING",
        "[Closes the connection](FEATURES.md#client-side-caching) instead of dropping an invalidation. "
        "`REDIRECT` stays within a node. Not allowed inside a transaction.",
    ),
    Difference("CLIENT|TRACKINGINFO", "Not allowed inside a transaction."),
    Difference("CLIENT|CACHING", "Inside a transaction, `YES` covers all of its commands, and `NO` is ignored."),
    Difference("CLIENT|NO-EVICT CLIENT|NO-TOUCH", "Has no effect."),
    Difference(
        "CONFIG|SET",
        "Changes [some settings](CONFIGURATION.md) on this node until it restarts, "
        "or [`notify-keyspace-events`](FEATURES.md#keyspace-notifications) or "
        "[`maxmemory` and its policy](../guide/CACHE.md) "
        "for the whole cluster.",
    ),
    Difference("DEBUG|DIGEST", "Covers this node's data, which may lag. Digests cannot be compared with Redis's."),
    Difference("INFO", "The [fields](METRICS.md#info) differ."),
    Difference(
        "MONITOR",
        "Shows the commands of [this node's clients](../guide/MONITORING.md#monitor) as they arrive, "
        "without the calls of scripts. It needs access to all keys and channels. The connection may still use keys.",
    ),
    Difference("SLOWLOG|GET", "At the default threshold, only [some commands](STATUS.md#slow-log) are timed."),
    Difference("LATENCY|HISTOGRAM", "Always empty."),
    # These replies describe the server or the connection, so they cannot be compared.
    Difference("ACL CLIENT COMMAND CONFIG DEBUG HELLO LATENCY MEMORY QUIT RESET ROLE SLOWLOG TIME", ""),
)

REDIS_COMMANDS = Path(__file__).with_name("redis-7.4.txt")
"""Redis's commands from COMMAND DOCS, one per line: group, name and option keywords."""


FROM_REDIS_8 = ("HGETDEL", "HGETEX", "HSETEX")
"""The commands that are compared with Redis 8.8."""


def redis_commands() -> dict[str, tuple[str, list[str]]]:
    """Return the group and the option keywords of each Redis command."""
    lines = [line.split() for line in REDIS_COMMANDS.read_text().splitlines()]
    return {name: (group, options) for group, name, *options in lines}


def rows_to_compare() -> list[CommandSpec]:
    """Return the commands that both servers should answer alike, without the options that only kvnode has."""
    known = redis_commands()
    every = [row for command in COMMANDS for row in (command.subcommands or (command,)) if row.name in known]
    return compared(replace(row, arguments=_only(row.arguments, {*known[row.name][1]})) for row in every)


def rows_of_redis_8() -> list[CommandSpec]:
    words = {"FIELDS", "FNX", "FXX", "EX", "PX", "EXAT", "PXAT", "KEEPTTL", "PERSIST"}
    return [replace(row, arguments=_only(row.arguments, words)) for row in COMMANDS if row.name in FROM_REDIS_8]


def _only(arguments: tuple[Arg, ...], words: set[str]) -> tuple[Arg, ...]:
    """Return the arguments whose tokens are all in `words`."""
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
