"""Help, syntax hints and completion for the shell, built from the server's COMMAND DOCS reply.

A command's syntax is a string in the style of redis-cli's help: `key value [NX | XX] [COUNT count] [key value ...]`. It
is split into *pieces*, each a word or a bracketed group. Every typed argument consumes a piece, and the remaining
pieces form the hint. See https://redis.io/docs/latest/commands/command-docs/ for the reply format.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from textwrap import shorten
from typing import Any

from kvclient.cli.render import plain


@dataclass(frozen=True, slots=True)
class Command:
    """The documentation of one command. `name` is uppercase and includes a subcommand's parent: "CLIENT ID"."""

    name: str
    summary: str = ""
    complexity: str = ""
    group: str = ""
    since: str = ""
    syntax: str = ""
    subcommands: dict[str, Command] = field(default_factory=dict)


Table = dict[str, Command]

OWN_COMMANDS = {
    "HELP": Command("HELP", summary="List the groups, or describe a @group or a command", group="shell"),
    "CLEAR": Command("CLEAR", summary="Clear the screen", group="shell"),
    "EXIT": Command("EXIT", summary="Exit the shell (same as Ctrl-D)", group="shell"),
    "QUIT": Command("QUIT", summary="Exit the shell (same as Ctrl-D)", group="shell"),
}
"""Commands that the shell handles itself."""


def parse(reply: Any) -> Table:
    """Build the table from a COMMAND DOCS reply. Any other reply gives an empty table."""
    try:
        return _commands(plain(reply))
    except (AttributeError, TypeError):
        return {}


def _commands(docs: Mapping[str, Any]) -> Table:
    return {name.rpartition("|")[2].upper(): _command(name, docs[name]) for name in sorted(docs)}


def _command(name: str, docs: Mapping[str, Any]) -> Command:
    texts = {field: docs.get(field, "") for field in ("summary", "complexity", "group", "since")}
    subcommands = _commands(docs.get("subcommands", {}))
    syntax = "subcommand" if subcommands else " ".join(map(_syntax, docs.get("arguments", [])))
    return Command(name.replace("|", " ").upper(), **texts, syntax=syntax, subcommands=subcommands)


def _syntax(argument: Mapping[str, Any]) -> str:
    token, flags = argument.get("token", ""), argument.get("flags", [])
    parts = list(map(_syntax, argument.get("arguments", [])))
    match argument.get("type"):
        case "pure-token":
            value = ""
        case "oneof":
            value = " | ".join(parts) if "optional" in flags and not token else f"<{' | '.join(parts)}>"
        case "block":
            value = " ".join(parts)
        case _:
            value = argument.get("display_text") or argument.get("name", "")
    text = f"{token} {value}".strip()
    if "multiple" in flags:
        text += f" [{value if token and 'multiple_token' not in flags else text} ...]"
    return f"[{text}]" if "optional" in flags else text


# --- hints and completion ---


def find(table: Table, words: Sequence[str]) -> tuple[Command | None, int]:
    """Return the command or subcommand that `words` starts with, and the number of words in its name."""
    command = table.get(words[0].upper()) if words else None
    if command and len(words) > 1 and (subcommand := command.subcommands.get(words[1].upper())):
        return subcommand, 2
    return command, 1


def hint(table: Table, words: Sequence[str]) -> str:
    """Return the syntax that may follow the completed words of a line, or "" for an unknown command."""
    return " ".join(_rest(table, words))


def choices(table: Table, words: Sequence[str]) -> dict[str, str]:
    """Return the command names or option keywords that may follow `words`, each with its summary if it has one."""
    command, count = find(table, words)
    if not words or (command and command.subcommands and count == len(words)):
        names = command.subcommands if command else table
        return {name: names[name].summary for name in sorted(names)}
    return {first: "" for _, (first, *_) in _next(_rest(table, words)) if first.isupper()}


def _rest(table: Table, words: Sequence[str]) -> list[str]:
    """Return the pieces that `words` has not consumed. The list is empty if there are too many words."""
    command, count = find(table, words)
    rest = _pieces(command.syntax) if command else []
    for word in words[count:]:
        rest = _after(rest, word)
    return rest


def _after(rest: list[str], word: str) -> list[str]:
    """Return the pieces that remain after `word`, or an empty list if the word fits none of them."""
    choices = list(_next(rest))
    tokens = [choice for choice in choices if choice[1][0] == word.upper()]
    values = [choice for choice in choices if choice[1][0] != choice[1][0].upper()]
    for piece, (_, *owed) in tokens + values:
        again = [piece] if owed[-1:] == ["..."] else []
        at = rest.index(piece)
        before = rest[:at] if piece.startswith("[") else []
        return [*owed[: len(owed) - len(again)], *again, *before, *rest[at + 1 :]]
    return []


def _next(rest: list[str]) -> Iterator[tuple[str, list[str]]]:
    """Yield the pieces that the next word can match: all optional ones up to and including the first required one.

    A piece is yielded once for each of its alternatives, together with the parts of that alternative.
    """
    for piece in rest:
        yield from ((piece, parts) for parts in _alternatives(piece))
        if not piece.startswith("["):
            return


def _alternatives(piece: str) -> Iterator[list[str]]:
    """Yield the parts of each alternative. One that starts with a choice, such as `<MAXLEN | MINID> n`, is expanded."""
    for is_bar, alternative in groupby(_pieces(piece[1:-1] if piece[0] in "[<" else piece), lambda part: part == "|"):
        if not is_bar:
            first, *others = alternative
            yield from (start + others for start in (_alternatives(first) if first[0] == "<" else [[first]]))


def _pieces(syntax: str) -> list[str]:
    """Split `syntax` at the spaces that are outside brackets."""
    pieces, depth = [""], 0
    for character in syntax:
        depth += (character in "[<") - (character in "]>")
        if character == " " and depth == 0:
            pieces.append("")
        else:
            pieces[-1] += character
    return [piece for piece in pieces if piece]


# --- help ---


def groups(table: Table) -> dict[str, list[Command]]:
    """Return the commands of each group. The groups are sorted by name."""
    found: dict[str, list[Command]] = {}
    for command in table.values():
        found.setdefault(command.group or "other", []).append(command)
    return dict(sorted(found.items()))


def overview(table: Table) -> Iterator[str]:
    """Yield one help line for each group, with as many of its commands as fit into 80 columns."""
    for group, commands in groups(table).items():
        names = " ".join(sorted((command.name for command in commands), key=len))  # Basic commands have short names.
        yield f"  @{group:<13} {shorten(names, 62, placeholder=' ...')}"


def describe_group(table: Table, topic: str) -> list[str]:
    """Return the help lines for a group such as `@sorted-set` or `sorted sets`, or none if there is no such group."""
    name = topic.lower().removeprefix("@").replace("_", "-").replace(" ", "-")
    commands = next((each for group, each in groups(table).items() if name in (group, f"{group}s", f"{group}es")), [])
    width = max((len(command.name) for command in commands), default=0)
    return [f"  {command.name:<{width}}  {command.summary}".rstrip() for command in commands]


def describe(command: Command) -> Iterator[str]:
    """Yield the help lines for one command."""
    yield f"  {command.name} {command.syntax}".rstrip()
    for label in ("summary", "complexity", "group", "since"):
        if text := getattr(command, label):
            yield f"  {label}: {text}"
    width = max(map(len, command.subcommands), default=0)
    yield from (f"    {name:<{width}}  {each.summary}" for name, each in command.subcommands.items())
