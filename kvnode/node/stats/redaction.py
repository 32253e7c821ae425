"""Prepares commands for MONITOR and SLOWLOG: hides the arguments that may be secrets, and truncates long commands.

Safety: An unknown or malformed command may be a mistyped AUTH, so its arguments are hidden. An unknown name is hidden
too, because it may be a password that was pasted into the wrong window.
"""

from __future__ import annotations

from typing import Final

from kvnode.access.categories import OTHER_REDIS_COMMANDS
from kvnode.store.command_table import find, try_resolve
from kvnode.store.commands import receipts, scripts
from kvnode.store.commands.transactions import ANSWERED, EXEC, WATCH, first_commands_in
from kvnode.store.execution.arguments import keyword
from kvnode.store.execution.spec import SESSION

REDACTED: Final = b"(redacted)"
UNKNOWN_NAME: Final = b"(unknown command)"
_WITH_SECRETS: Final = ("ACL|", "CONFIG|", "COMMAND|GETKEYS", "RELAY")
_FIRST_OWN_ARGUMENT: Final = {WATCH: 3, scripts.EXISTS: 2}
"""In these internal commands, the node's arguments precede the client's."""


def shown(command: list[bytes], words_max: int, word_bytes_max: int) -> list[bytes]:
    """Return the command as an operator may see it. Truncation is marked as in Redis's SLOWLOG."""
    words = _without_secrets(command, words_max, word_bytes_max)
    kept = [
        word
        if len(word) <= word_bytes_max
        else b"%b... (%d more bytes)" % (word[:word_bytes_max], len(word) - word_bytes_max)
        for word in (words if len(words) <= words_max else words[: words_max - 1])
    ]
    more = len(words) - len(kept)
    return [*kept, b"... (%d more arguments)" % more] if more else kept


def _without_secrets(command: list[bytes], words_max: int, word_bytes_max: int) -> list[bytes]:
    if (spec := try_resolve(command)) is None:
        name = command[0]
        is_known = find(name) is not None or name[:32].decode("latin-1").lower() in OTHER_REDIS_COMMANDS
        return _hide_rest(command, [name if is_known else UNKNOWN_NAME])
    if spec.internal_name == EXEC:  # Each queued command becomes one argument.
        queued = [each for each in first_commands_in(command, words_max - 1) if each[0] != ANSWERED]
        return [b"EXEC", *[b" ".join(shown(each, words_max, word_bytes_max)) for each in queued]]
    if spec.internal_name and spec.name.startswith(_WITH_SECRETS):
        return [*spec.name.encode().split(b"|"), REDACTED]
    if spec.internal_name:
        first = _FIRST_OWN_ARGUMENT.get(spec.internal_name, 1) if spec.blocks is None else receipts.FIRST_OWN_ARGUMENT
        return spec.name.encode().split(b"|") + command[first:]
    if spec.kind is not SESSION:
        return command
    if spec.name == "HELLO":
        return _hide_rest(command, _start_of_hello(command))
    if spec.name == "AUTH":
        return _hide_rest(command, command[:1])
    return _hide_rest(command, command[:2]) if spec.name.startswith(_WITH_SECRETS) else command


def _hide_rest(command: list[bytes], start: list[bytes]) -> list[bytes]:
    return start + [REDACTED] * (len(command) - len(start))


def _start_of_hello(command: list[bytes]) -> list[bytes]:
    """Return the words up to the first that is malformed or follows the keyword AUTH."""
    if command[1:2] not in ([b"2"], [b"3"]):
        return command[:1]
    at = 4 if len(command) > 3 and keyword(command[2]) == b"SETNAME" and keyword(command[3]) != b"AUTH" else 2
    return command[: at + 1] if len(command) > at and keyword(command[at]) == b"AUTH" else command[:at]
