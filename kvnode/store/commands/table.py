"""The command table: every command there is, and how to find the row for a request.

Parsing, dispatch, COMMAND DOCS, the shell's completion and the documentation all go by these rows.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from kvnode.reply import CommandError
from kvnode.store.commands import scripts, transactions
from kvnode.store.commands.arguments import printable
from kvnode.store.commands.data_commands import DATA_COMMANDS
from kvnode.store.commands.session_commands import SESSION_COMMANDS
from kvnode.store.commands.spec import CommandSpec, Kind

_FIRST: Final = """
    APPEND CLIENT COMMAND CONFIG DBSIZE DEBUG DECR DECRBY DEL ECHO EXISTS FLUSHALL FLUSHDB GET GETDEL GETSET HELLO INCR
    INCRBY INFO KEYS MGET MSET PING QUIT RANGE READONLY READWRITE RESET ROLE SCAN SELECT SET SETNX STRLEN TIME TYPE UPD
    WAIT
"""
"""What version 0.1.0 had."""


def _since_first(command: CommandSpec) -> CommandSpec:
    if command.name.partition("|")[0] not in _FIRST.split() or command.name in ("CONFIG|SET", "CONFIG|RESETSTAT"):
        return command
    return replace(command, since="0.1.0", subcommands=tuple(map(_since_first, command.subcommands)))


COMMANDS: Final[tuple[CommandSpec, ...]] = tuple(
    sorted(map(_since_first, DATA_COMMANDS + SESSION_COMMANDS), key=lambda command: command.name)
)
CONTAINERS: Final = {command.name: command for command in COMMANDS if command.subcommands}


_INTERNAL: Final = {
    transactions.EXEC: CommandSpec(
        "EXEC",
        -2,
        Kind.WRITE,
        "Run a queued transaction",
        evaluate=transactions.execute,
        slices=transactions.execute_in_slices,
    ),
    transactions.WATCH: CommandSpec(
        "WATCH", -4, Kind.WRITE, "Register watched keys on the leader", evaluate=transactions.watch
    ),
    **scripts.INTERNAL_COMMANDS,
}
"""What nodes make of those of their clients."""
_ROWS: Final = {row.name.encode(): row for command in COMMANDS for row in (command, *command.subcommands)} | _INTERNAL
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
