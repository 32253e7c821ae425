"""Renders COMMANDS.md and DIFFERENCES.md from the command table, for tests/generate.py."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kvnode.node.commands.table import COMMANDS
from kvnode.store.execution.spec import CommandSpec
from kvnode.store.execution.syntax import Arg
from tests.differential.differences import ALL, DIFFERENCES, FROM_REDIS_8, Difference, redis_commands

HEAD = """# Commands
Commands have the syntax and behavior of Redis 7.4, apart from [these differences](DIFFERENCES.md). `HGETDEL`, `HGETEX` and `HSETEX` follow Redis 8. `help COMMAND` in `kvclient shell` shows a command's arguments. kvnode also [adds commands](DIFFERENCES.md#additional-commands), such as `UPD` and `RANGE`."""  # noqa: E501
DIFFERENCES_HEAD = """# Differences from Redis
The [supported commands](COMMANDS.md) differ from Redis 7.4 in these ways. [Differential tests](../internals/TESTING.md) check this for the data commands.
"""  # noqa: E501
ALSO_MISSING = "`DEBUG` has only `DIGEST`."
"""COMMAND DOCS does not show this."""
GENERAL_DIFFERENCES = (
    "kvnode reports Redis 7.4.7 from [cluster version](VERSIONS.md) 4 on, and 7.0.15 before. A node that "
    "is still loading, or has no data yet, goes by its `cluster_version_max`.",
    "`CLIENT`, `COMMAND`, `CONFIG`, `HELLO`, `INFO`, `LATENCY`, `MEMORY`, `ROLE` and `SLOWLOG` apply to the node that "
    "you are connected to, and the details of their replies differ.",
    "The leader's [`maxmemory`](SIZING.md#limiting-memory) applies to the whole cluster, and only "
    "[cache keys](../guide/CACHE.md) are evicted, in one order for all policies. "
    "Like `MEMORY USAGE`, it counts only data.",
    "Every node answers [`SENTINEL`](../guide/CLIENTS.md#configure-a-library), which Redis has only in Sentinel mode.",
)
HIDDEN_IN_REDIS = {"DEBUG|DIGEST"}
"""Commands that Redis 7.4 has but does not list in COMMAND DOCS."""
GROUPS = (
    *("string", "bitmap", "hash", "list", "set", "sorted-set", "stream", "hyperloglog", "geo"),
    *("generic", "transactions", "scripting", "pubsub", "connection", "server", "sentinel", "cluster"),
)
"""Redis's command groups, in page order."""
SECTIONS = {
    "string": "Data types",
    "generic": "Keys, transactions, scripts and pub/sub",
    "connection": "Connection and server",
}
"""The headings of the differences, each by the first group that it covers."""

RedisCommands = dict[str, tuple[str, list[str]]]


def render() -> dict[str, str]:
    """Return the Markdown of each page by its path."""
    known = redis_commands()
    ours = {row.name for row in _rows(COMMANDS)}
    rows = [row for row in _rows(COMMANDS) if not row.name.endswith("|HELP")]
    shared = [row for row in rows if row.name in {*known, *HIDDEN_IN_REDIS, *FROM_REDIS_8} or row.group == "sentinel"]
    missing = {name: group for name, (group, _) in sorted(known.items()) if name not in ours and _is_shown(name, ours)}
    commands = [
        HEAD,
        "\n## Supported",
        *_by_group({row.name: row.group for row in shared}),
        "\n## Not in kvnode",
        "This list is complete for Redis 7.4, without modules and Sentinel mode.\n",
        *_by_group(missing),
        f"- **Options:** {_listed(option for row in shared for option in _missing_options(row, known))}",
        f"\n{ALSO_MISSING}",
    ]
    differences = [
        DIFFERENCES_HEAD,
        *(f"- {text}" for text in GENERAL_DIFFERENCES),
        *(f"- {difference.why}" for difference in DIFFERENCES if difference.commands == ALL),
        *_differences(shared, known),
        "\n## Additional commands\nRedis 7.4 does not have these.\n",
        *(f"- `{_spoken(row.name)} {row.usage}".rstrip() + f"`: {row.summary}." for row in rows if row not in shared),
    ]
    return {"docs/reference/COMMANDS.md": "\n".join(commands), "docs/reference/DIFFERENCES.md": "\n".join(differences)}


def _by_group(group_of: dict[str, str]) -> Iterator[str]:
    """Yield one line of command names for each group."""
    for group in sorted(set(group_of.values()), key=GROUPS.index):
        yield f"- **{_title(group)}:** {_listed(name for name in group_of if group_of[name] == group)}"


def _differences(rows: list[CommandSpec], known: RedisCommands) -> Iterator[str]:
    """Yield each difference once, at the first command that it applies to."""
    seen = set()
    for group in GROUPS:
        if group in SECTIONS:
            yield f"\n## {SECTIONS[group]}\n| Commands | Difference |\n| --- | --- |"
        for note in (note for row in rows if row.group == group for note in _notes(row, known)):
            if note not in seen:
                seen.add(note)
                yield f"| {_listed(note.commands.split())} | {note.why} |"


def _rows(commands: Iterable[CommandSpec]) -> Iterator[CommandSpec]:
    """Yield every command and subcommand that a client can call."""
    for command in commands:
        if not command.subcommands or command.arity == -1:
            yield command
        yield from command.subcommands


def _is_shown(name: str, ours: set[str]) -> bool:
    """Whether to list a missing command. Subcommands are listed only if kvnode has their parent command."""
    container, is_subcommand, _ = name.partition("|")
    is_here = any(our.startswith(f"{container}|") for our in ours)
    return is_here == bool(is_subcommand)


def _missing_options(row: CommandSpec, known: RedisCommands) -> list[str]:
    theirs = known[row.name][1] if row.name in known else []
    return [f"{row.name} … {word}" for word in theirs if word not in _tokens(row.arguments, with_values=True)]


def _notes(row: CommandSpec, known: RedisCommands) -> Iterator[Difference]:
    """Yield a command's declared differences, then the options that only kvnode has."""
    yield from (difference for difference in DIFFERENCES if difference.is_about(row.name) and difference.why)
    if row.name in known:
        theirs = known[row.name][1]
        if more := _tokens([arg for arg in row.arguments if arg.optional], with_values=False).difference(theirs):
            yield Difference(row.name, f"Adds {_listed(sorted(more))}.")


def _tokens(arguments: Iterable[Arg], with_values: bool) -> set[str]:
    """Return the option keywords. `with_values` adds keywords that are values, as in `TYPE <NORMAL|MASTER>`."""
    found = set()
    for arg in arguments:
        found.update((arg.token or "").split())
        if with_values or arg.token is None:
            found |= _tokens(arg.arguments, with_values)
    return found


def _listed(words: Iterable[str]) -> str:
    return ", ".join(f"`{_spoken(word)}`" for word in words)


def _spoken(name: str) -> str:
    return name.replace("|", " ")


def _title(group: str) -> str:
    return {"hyperloglog": "HyperLogLog", "pubsub": "Pub/Sub"}.get(group, group.replace("-", " ").capitalize())
