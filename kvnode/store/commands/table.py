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
    lcs,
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
    "hash": [hashes],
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
_BAR: Final = ord("|")  # `b"|" in name` is slow, because it raises and catches an exception internally
_NAME_BYTES_MAX: Final = 64  # longer than any name, so longer input is not converted to upper case


def find_full(name: bytes) -> CommandSpec | None:
    """Look up a command or a subcommand such as `client|setname`, ignoring case."""
    command = _ROWS.get(name)
    return _ROWS.get(name.upper()) if command is None and len(name) <= _NAME_BYTES_MAX else command


def find(name: bytes) -> CommandSpec | None:
    """Look up the first argument of a request, which cannot name a subcommand."""
    return None if _BAR in name else find_full(name)


# The node calls the handlers of these frequent commands directly.
GET: Final = find(b"GET")
SET: Final = find(b"SET")


def resolve(args: list[bytes]) -> CommandSpec:
    """Return the spec of a non-empty request. Raises Redis's error for an unknown name or the wrong arity."""
    command = find(args[0])
    if command is None:
        raise unknown_command(args)
    if command.subcommands and len(args) > 1:
        subcommand = find_full(b"%b|%b" % (args[0], args[1][:_NAME_BYTES_MAX]))
        if subcommand is None:
            raise CommandError(f"ERR unknown subcommand '{printable(args[1])}'. Try {command.name} HELP.")
        command = subcommand
    count = len(args)
    arity = command.arity
    if count != arity and (arity >= 0 or count < -arity):
        raise wrong_arity(command)
    return command


def wrong_arity(command: CommandSpec) -> CommandError:
    prefix = "EXECABORT Transaction discarded because of:" if command.name == "EXEC" else "ERR"
    return CommandError(f"{prefix} wrong number of arguments for '{command.name.lower()}' command")


def unknown_command(args: list[bytes]) -> CommandError:
    """Return Redis's error, which quotes the name and the first 128 bytes of the arguments."""
    shown = ""
    bytes_left = 128
    for arg in args[1:]:
        if bytes_left <= 0:
            break
        shown += f"'{printable(arg, bytes_left)}' "
        bytes_left -= min(len(arg), bytes_left) + len("'' ")
    return CommandError(f"ERR unknown command '{printable(args[0])}', with args beginning with: {shown}")
