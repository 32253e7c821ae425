"""Gives scripts and functions access to their caller's permissions, INFO, PUBSUB, SCRIPT KILL and the server log."""

from __future__ import annotations

from typing import Final

from kvnode import log_events
from kvnode.access.targets import READS, WRITES
from kvnode.config.settings import LOG_LEVELS
from kvnode.node.commands.host import NodeHost
from kvnode.node.commands.table import answer
from kvnode.reply import CommandError
from kvnode.scripting.host import ScriptHost
from kvnode.store.command_table import find, find_full, resolve

LEVELS: Final = ("debug", "debug", "info", "warning")
LINES_PER_SECOND: Final = 100


class NodeScriptHost(ScriptHost):
    def __init__(self, host: NodeHost) -> None:
        self._host = host
        self._second = 0  # the second in which `_lines` were counted
        self._lines = 0  # in that second

    def may_call(self, command: list[bytes]) -> bool:
        spec = find(command[0])
        if spec is not None and spec.subcommands and len(command) > 1:
            spec = find_full(b"|".join(command[:2]))
        if spec is None or spec.internal_name:
            raise CommandError("ERR Invalid command passed to redis.acl_check_cmd()")
        permissions = self._host.sessions.caller.login.permissions
        if permissions is None:
            return False
        missing = [b""] * (abs(spec.arity) - len(command))  # As in Redis, missing arguments are not checked.
        denial = permissions.check(spec, command + missing)
        return denial is None or (denial.name == b"" and b"" not in command)

    def may_use_all_keys(self, command: list[bytes]) -> bool:
        permissions = self._host.sessions.caller.login.permissions
        selectors = [] if permissions is None else permissions.selectors_for(resolve(command), command)
        return any(selector.keys_for(READS | WRITES).matches_all for selector in selectors)

    def answer(self, command: list[bytes]) -> object:
        return answer(self._host, self._host.sessions.caller, resolve(command), command)

    def describe_caller(self) -> bytes:
        """Safety: A script may loop only for lack of a permission, which must not get other users' calls refused."""
        caller = self._host.sessions.caller
        permissions = caller.login.permissions
        rules = permissions.text if caller.is_restricted and permissions is not None else b""
        return b"%d %b" % (caller.database, rules)

    def on_long(self, name: bytes, is_function: bool) -> None:
        self._host.script_kills.on_long_script(name, is_function)

    def on_long_end(self) -> None:
        self._host.script_kills.on_long_script_end()

    def log(self, level: int, script: bytes, message: bytes) -> None:
        """Safety: The message is a field of a fixed event, which the logger escapes, so it cannot forge a line."""
        if LOG_LEVELS.index(LEVELS[level]) < LOG_LEVELS.index(self._host.node.config.log_level):
            return
        turn = self._host.node.turn
        if (second := int(turn.now_ms // 1000)) != self._second:
            self._second, self._lines = second, 0
        self._lines += 1
        if self._lines <= LINES_PER_SECOND:
            text = message.decode("utf-8", "backslashreplace")
            turn.log_event(LEVELS[level], log_events.SCRIPT_MESSAGE, script=script.decode(), message=text)
        elif self._lines == LINES_PER_SECOND + 1:
            turn.log_event("warning", log_events.SCRIPT_MESSAGES_DROPPED, limit_per_second=LINES_PER_SECOND)
