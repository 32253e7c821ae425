"""Answers COMMAND, its subcommands and the HELP of each container from the command table.

redis-cli builds its hints and help from COMMAND DOCS, and some clients take key positions from COMMAND.
"""

from __future__ import annotations

from typing import Final

from kvnode.reply import CommandError, Reply, Status
from kvnode.store.commands.arguments import parse_int64, syntax_error
from kvnode.store.commands.spec import READ, WRITE, CommandSpec
from kvnode.store.commands.syntax import Arg
from kvnode.store.commands.table import COMMANDS, CONTAINERS, find_full, resolve
from kvnode.store.glob import matcher
from kvnode.store.limits import DEFAULT_LIMITS

ROWS_MAX: Final = 512
"""Limits the reply of COMMAND INFO. It exceeds the size of the table, so only repeated names can reach it."""


def answer(command: CommandSpec, args: list[bytes]) -> Reply:
    """Answer COMMAND, one of its subcommands, or a HELP."""
    if command.name == "COMMAND|COUNT":
        return len(COMMANDS)
    if command.name == "COMMAND|GETKEYS":
        return keys(args[2:])
    answers = {"COMMAND": info, "COMMAND|DOCS": docs, "COMMAND|INFO": info, "COMMAND|LIST": names}
    return answers[command.name](args[2:]) if command.name in answers else help_lines(command)


def keys(request: list[bytes]) -> Reply:
    """Answer COMMAND GETKEYS."""
    if find_full(request[0]) is None:
        raise CommandError("ERR Invalid command specified")
    try:
        command = resolve(request)
    except CommandError:
        raise CommandError("ERR Invalid number of arguments specified for command") from None
    if command.group == "scripting":
        found = request[3 : 3 + parse_int64(request[2])] if len(request) > 2 else []
    else:
        found = command.keys_of(request)
    if not found:
        raise CommandError("ERR The command has no key arguments")
    return list[Reply](found)


def docs(wanted: list[bytes]) -> Reply:
    """Answer COMMAND DOCS for the known commands in `wanted`, or for all commands if it is empty."""
    specs = {spec.name: spec for name in wanted if (spec := find_full(name))}.values() if wanted else COMMANDS
    return {spec.name.lower(): _docs_of(spec) for spec in specs}


def _docs_of(command: CommandSpec) -> Reply:
    reply: dict[Reply, Reply] = {
        "summary": command.summary,
        "since": command.since,
        "group": command.group,
        "complexity": command.complexity,
    }
    if command.arguments:
        reply["arguments"] = [_docs_of_argument(arg) for arg in command.arguments]
    if command.subcommands:
        reply["subcommands"] = {spec.name.lower(): _docs_of(spec) for spec in command.subcommands}
    return reply


def _docs_of_argument(arg: Arg) -> Reply:
    reply: dict[Reply, Reply] = {"name": arg.name, "type": arg.type}
    if arg.type == "key":
        reply["key_spec_index"] = 0
    if arg.token is not None:
        reply["token"] = arg.token
    if flags := _flags(optional=arg.optional, multiple=arg.multiple):
        reply["flags"] = flags
    if arg.arguments:
        reply["arguments"] = [_docs_of_argument(inner) for inner in arg.arguments]
    return reply


def info(wanted: list[bytes]) -> Reply:
    """Answer COMMAND INFO for `wanted`, with null for an unknown name, or for all commands if it is empty."""
    specs = [find_full(name) for name in wanted] if wanted else COMMANDS
    if sum(1 + len(spec.subcommands) for spec in specs if spec is not None) > ROWS_MAX:
        raise CommandError(f"ERR too many commands requested (the limit is {ROWS_MAX}, including subcommands)")
    return [None if spec is None else _info_of(spec) for spec in specs]


def _info_of(command: CommandSpec) -> Reply:
    """The three empty arrays are the ACL categories, the tips and the key specifications."""
    flags = _flags(
        readonly=command.kind is READ,
        write=command.kind is WRITE,
        denyoom=command.grows,
        loading=command.loading,
        stale=command.loading,
        fast=command.complexity == "O(1)",
    )
    subcommands = [_info_of(spec) for spec in command.subcommands]
    return [command.name.lower(), command.arity, flags, *command.keys, [], [], [], subcommands]


def _flags(**flags: bool) -> Reply:
    return [Status(flag) for flag, is_set in flags.items() if is_set]


def names(options: list[bytes]) -> Reply:
    """Answer COMMAND LIST."""
    every = [spec.name.lower() for command in COMMANDS for spec in (command, *command.subcommands)]
    if not options:
        return list[Reply](every)
    if [option.upper() for option in options[:2]] != [b"FILTERBY", b"PATTERN"] or len(options) != 3:
        raise syntax_error()
    DEFAULT_LIMITS.check_pattern(options[2])
    matches = matcher(options[2].lower())
    return [name for name in every if matches(name.encode())]


def help_lines(command: CommandSpec) -> Reply:
    """Answer a container's HELP with the syntax and summary of each subcommand."""
    container = CONTAINERS[command.name.partition("|")[0]]
    lines = [f"{container.name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"]
    for spec in container.subcommands:
        lines += [f"{spec.name.partition('|')[2]} {spec.usage}".rstrip(), f"    {spec.summary}."]
    return [Status(line) for line in lines]
