"""Renders docs/use/COMMANDS.md from the command table, for tests/generate.py."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kvnode.node.commands.table import COMMANDS
from kvnode.store.execution.spec import CommandSpec
from kvnode.store.execution.syntax import Arg
from tests.differential.differences import ALL, DIFFERENCES, Difference, redis_commands

HEAD = """# Commands
Commands have the syntax and behavior of Redis 7.0, apart from the [differences](#differences-from-redis) below. [Differential tests](../internals/TESTING.md) check this for the data commands. `help COMMAND` in `kvclient shell` shows a command's arguments."""  # noqa: E501
GENERAL_DIFFERENCES = (
    "`CLIENT`, `COMMAND`, `CONFIG`, `HELLO`, `INFO`, `LATENCY`, `MEMORY`, `ROLE` and `SLOWLOG` apply to the node that "
    "you are connected to, and the details of their replies differ.",
    "The leader's [`maxmemory`](../operate/SIZING.md#limiting-memory) applies to the whole cluster, and nothing is "
    "evicted. Like `MEMORY USAGE`, it counts only data.",
    "Every node answers [`SENTINEL`](FAILOVER.md#sentinel-clients), which Redis has only in Sentinel mode.",
)
HIDDEN_IN_REDIS = {"DEBUG|DIGEST"}
"""Commands that Redis 7.0 has but does not list in COMMAND DOCS."""
ALWAYS_FAILING = {name for each in DIFFERENCES if each.why.startswith("Always fails") for name in each.commands.split()}
"""These commands exist only to explain their error, so they are listed as missing."""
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


def render() -> str:
    """Return the page as Markdown."""
    known = redis_commands()
    ours = {row.name for row in _rows(COMMANDS)}
    rows = [row for row in _rows(COMMANDS) if not row.name.endswith("|HELP")]
    shared = [row for row in rows if row.name in known or row.name in HIDDEN_IN_REDIS or row.group == "sentinel"]
    missing = {name: group for name, (group, _) in known.items() if name not in ours and _is_shown(name, ours)}
    lines = [
        HEAD,
        "\n## Supported",
        *_by_group({row.name: row.group for row in shared if row.name not in ALWAYS_FAILING}),
        "\n## Not in kvnode",
        *_by_group(missing | {row.name: row.group for row in shared if row.name in ALWAYS_FAILING}),
        "\n## Not in Redis 7.0",
        *(f"- `{_spoken(row.name)} {row.usage}`: {row.summary}." for row in rows if row not in shared),
        "\n## Differences from Redis",
        *(f"- {text}" for text in GENERAL_DIFFERENCES),
        *(f"- {difference.why}" for difference in DIFFERENCES if difference.commands == ALL),
        *_differences(shared, known),
    ]
    return "\n".join([*lines, ""])


def _by_group(group_of: dict[str, str]) -> Iterator[str]:
    """Yield one line of command names for each group."""
    for group in sorted(set(group_of.values()), key=GROUPS.index):
        yield f"- **{_title(group)}:** {_listed(name for name in group_of if group_of[name] == group)}"


def _differences(rows: list[CommandSpec], known: RedisCommands) -> Iterator[str]:
    """Yield each difference once, at the first command that it applies to."""
    seen = set()
    for group in GROUPS:
        if group in SECTIONS:
            yield f"\n### {SECTIONS[group]}\n| Commands | Difference |\n| --- | --- |"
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


def _notes(row: CommandSpec, known: RedisCommands) -> Iterator[Difference]:
    """Yield a command's declared differences, then the options that only one of the servers has."""
    yield from (difference for difference in DIFFERENCES if difference.is_about(row.name) and difference.why)
    if row.name in known:
        theirs = known[row.name][1]
        if missing := [word for word in theirs if word not in _tokens(row.arguments, with_values=True)]:
            yield Difference(row.name, f"Does not support {_listed(missing)}.")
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
