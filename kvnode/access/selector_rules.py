"""Reads the rules about commands, keys and channels, which together make a selector."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from kvnode.access.categories import CATEGORIES, OTHER_REDIS_COMMANDS
from kvnode.access.permissions import READS_AND_WRITES, WORD_BYTES_MAX, Selector
from kvnode.access.targets import READS, WRITES
from kvnode.store.command_table import find, find_full

_ALIASES: Final = {b"allkeys": b"~*", b"allchannels": b"&*", b"allcommands": b"+@all", b"nocommands": b"-@all"}
_CATEGORIES: Final = frozenset(f"@{category}".encode() for category in CATEGORIES)
_PARTIAL_ACCESS: Final = re.compile(rb"%([RWrw]+)~(.*)", re.DOTALL)


class RuleError(Exception):
    """One word is invalid. Safety: The message never quotes the word, which could be a password or a part of one."""


class SelectorBuilder:
    """Applies rules in order, starting from a selector that allows nothing."""

    def __init__(self) -> None:
        self._commands = {b"@all": b"-@all"}  # the last rule for each name, in order
        self._keys: dict[bytes, int] = {}
        self._channels: dict[bytes, None] = {}
        self._has_all_keys = False

    def build(self) -> Selector:
        return Selector(list(self._commands.values()), self._keys, list(self._channels))

    def apply(self, word: bytes) -> None:
        """Raises RuleError."""
        if len(word) > WORD_BYTES_MAX:
            raise RuleError(f"the rule is too long ({len(word)} bytes, the limit is {WORD_BYTES_MAX})")
        marker = word[:1]
        if marker in (b"+", b"-"):
            self._add_command(word.lower())
        elif marker == b"~":
            self._add_keys(word[1:], READS_AND_WRITES)
            self._has_all_keys = word == b"~*"
        elif marker == b"%":
            self._add_keys(*_partial_access(word))
        elif marker == b"&":
            self._add_channels(word[1:])
        else:
            self._apply_keyword(word.lower())

    def _apply_keyword(self, keyword: bytes) -> None:
        if keyword in _ALIASES:
            self.apply(_ALIASES[keyword])
        elif keyword == b"resetkeys":
            self._keys, self._has_all_keys = {}, False
        elif keyword == b"resetchannels":
            self._channels = {}
        elif keyword == b"resetdbs" or keyword.startswith((b"db=", b"db+=", b"db-=")):
            raise RuleError("rules for single databases are not supported; a user's rules apply to every database")
        elif keyword.startswith((b'"', b"'")):
            raise RuleError("an ACL file has no quoting, unlike redis.conf; remove the quotes")
        elif keyword != b"alldbs":  # Valkey writes this, and it is always true here.
            raise RuleError(
                "this is not a rule that is valid here; a password starts with > and has no spaces, "
                "a key pattern starts with ~, and a command starts with + or -"
            )

    def _add_command(self, rule: bytes) -> None:
        name = rule[1:]
        if name == b"@all":
            self._commands.clear()
        elif name not in _CATEGORIES:
            _check_command(name, rule.startswith(b"+"))
        self._commands.pop(name, None)  # Safety: The last rule wins, so a repeated name moves to the end.
        self._commands[name] = rule

    def _add_keys(self, pattern: bytes, access: int) -> None:
        if self._has_all_keys and (pattern, access) != (b"*", READS_AND_WRITES):
            raise RuleError("a key pattern has no effect after ~* or allkeys; remove that rule or add resetkeys")
        self._keys[pattern] = self._keys.get(pattern, 0) | access

    def _add_channels(self, pattern: bytes) -> None:
        if pattern == b"*":
            self._channels.clear()
        elif b"*" in self._channels:
            raise RuleError(
                "a channel pattern has no effect after &* or allchannels; remove that rule or add resetchannels"
            )
        self._channels[pattern] = None


def _partial_access(word: bytes) -> tuple[bytes, int]:
    match = _PARTIAL_ACCESS.fullmatch(word)
    if match is None:
        raise RuleError("a key pattern starts with ~, %R~, %W~ or %RW~")
    letters = match[1].upper()
    return match[2], (READS if b"R" in letters else 0) | (WRITES if b"W" in letters else 0)


@lru_cache(maxsize=1024)
def _check_command(name: bytes, is_allowed: bool) -> None:
    """Safety: A misspelled name is refused. If `-flushal` were ignored, FLUSHALL would stay allowed."""
    if _is_command(name):
        return
    if name.startswith(b"@"):
        raise RuleError(f"unknown category; the categories are all, {', '.join(CATEGORIES)}")
    command, _, argument = name.partition(b"|")
    if not argument or not _is_command(command):
        raise RuleError("unknown command")
    if b"|" in argument:
        raise RuleError("a rule cannot name an argument of a subcommand")
    if _has_subcommands(command):
        raise RuleError("unknown subcommand")
    if not is_allowed:
        raise RuleError("a first argument can only be allowed; deny the command, then allow each argument")


def _is_command(name: bytes) -> bool:
    spec = find_full(name.upper())
    if spec is not None:
        return not spec.internal_name
    if find(b"AUTH") is None:
        raise RuntimeError("the command table is incomplete; import kvnode.node.commands.table before parsing rules")
    return name.decode("latin-1") in OTHER_REDIS_COMMANDS


def _has_subcommands(command: bytes) -> bool:
    """DEBUG has none in Redis, so a file may allow it with any first argument."""
    spec = find(command)
    has_own = spec is not None and bool(spec.subcommands)
    return command != b"debug" and (has_own or f"{command.decode()}|help" in OTHER_REDIS_COMMANDS)
