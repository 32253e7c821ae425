"""The command table: collects all declarations and finds the one for a request."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from kvnode.reply import CommandError
from kvnode.store.commands import (
    bitfield,
    bits,
    dumps,
    expiry,
    hashes,
    inspection,
    keys,
    large_hashes,
    lcs,
    random_fields,
    ranges,
    scans,
    scripts,
    strings,
    transactions,
)
from kvnode.store.commands.arguments import printable
from kvnode.store.commands.session_commands import SESSION_COMMANDS
from kvnode.store.commands.spec import DECLARED, CommandSpec, Kind, declare

_MODULES: Final = {
    "string": [strings, ranges, lcs],
    "bitmap": [bits, bitfield],
    "hash": [hashes, large_hashes, random_fields],
    "generic": [keys, expiry, dumps, scans, inspection],
    "scripting": [scripts],
    "transactions": [transactions],
}
"""The modules that declare commands, by the default group of those commands."""


def _collect() -> list[CommandSpec]:
    """Return all declarations with their groups. Internal commands have no group."""
    found = [replace(spec, group=group) for group, specs in SESSION_COMMANDS.items() for spec in specs]
    for group, modules in _MODULES.items():
        for module in modules:
            for spec in DECLARED[module.__name__]:
                found.append(spec if spec.group or spec.internal_name else replace(spec, group=group))
    return found


def _with_subcommands(command: CommandSpec, public: list[CommandSpec]) -> CommandSpec:
    name = command.name
    subcommands = [spec for spec in public if spec.name.startswith(f"{name}|")]
    if not subcommands:
        return command
    help_ = declare(f"{name}|HELP", Kind.SESSION, f"List the subcommands of {name}", loading=True)
    return replace(command, subcommands=(*subcommands, replace(help_, group=command.group, since=command.since)))


_SPECS: Final = _collect()
_PUBLIC: Final = [spec for spec in _SPECS if not spec.internal_name]
COMMANDS: Final[tuple[CommandSpec, ...]] = tuple(
    sorted([_with_subcommands(spec, _PUBLIC) for spec in _PUBLIC if "|" not in spec.name], key=lambda spec: spec.name)
)
CONTAINERS: Final = {command.name: command for command in COMMANDS if command.subcommands}
_ROWS: Final = {row.name.encode(): row for command in COMMANDS for row in (command, *command.subcommands)} | {
    spec.internal_name: spec for spec in _SPECS if spec.internal_name
}
_BAR: Final = ord("|")  # `b"|" in name` raises and catches an error within: a tenth of a transaction
_NAME_BYTES_MAX: Final = 64  # longer than any name: nothing to spell in upper case


def find_full(name: bytes) -> CommandSpec | None:
    """The row of `name` in any mixture of cases, or None. It may be that of a subcommand: `client|setname`."""
    command = _ROWS.get(name)
    return _ROWS.get(name.upper()) if command is None and len(name) <= _NAME_BYTES_MAX else command


def find(name: bytes) -> CommandSpec | None:
    """The same of a command as clients send it."""
    return None if _BAR in name else find_full(name)


# What clients send most: called without a detour by way of their rows.
GET: Final = find(b"GET")
SET: Final = find(b"SET")


def resolve(args: list[bytes]) -> CommandSpec:
    """The row for a whole request, that of the subcommand for a container; `args` is not empty.

    Raises CommandError, in the words of Redis, for an unknown command or subcommand and a wrong number of arguments.
    """
    command = find(args[0])
    if command is None:
        raise unknown_command(args)
    if command.subcommands and len(args) > 1:
        subcommand = find_full(b"%b|%b" % (args[0], args[1][:_NAME_BYTES_MAX]))
        if subcommand is None:
            text = f"ERR unknown subcommand '{printable(args[1])}'. Try {command.name} HELP."
            raise CommandError(text)
        command = subcommand
    count = len(args)
    arity = command.arity
    if count != arity and (arity >= 0 or count < -arity):
        raise wrong_arity(command)
    return command


def wrong_arity(command: CommandSpec) -> CommandError:
    if command.name == "EXEC":
        text = "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command"
        return CommandError(text)
    return CommandError(f"ERR wrong number of arguments for '{command.name.lower()}' command")


def unknown_command(args: list[bytes]) -> CommandError:
    """As Redis: the name, and as many arguments as begin within 128 bytes."""
    shown = ""
    bytes_left = 128
    for arg in args[1:]:
        if bytes_left <= 0:
            break
        shown += f"'{printable(arg, bytes_left)}' "
        bytes_left -= min(len(arg), bytes_left) + len("'' ")
    return CommandError(f"ERR unknown command '{printable(args[0])}', with args beginning with: {shown}")
