"""The commands that a leader answers in the middle of a script: the kills, and those that set up a connection.

Safety: The turn is only half done, so these commands use neither the keyspace nor the turn's outputs. They change only
an idle session, which has no part in the turn.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

from kvnode.net.refused import Refused
from kvnode.net.requests import Requests
from kvnode.node.commands.host import NodeHost
from kvnode.node.commands.table import answer
from kvnode.node.sessions.session import Session
from kvnode.reply import OK, CommandError, Reply
from kvnode.store.command_table import resolve
from kvnode.store.execution.arguments import keyword, printable
from kvnode.store.execution.slicing import finish
from kvnode.store.execution.spec import Command

KILLS: Final = ("SCRIPT|KILL", "FUNCTION|KILL")
SETUP: Final = ("AUTH", "HELLO", "PING", "SELECT", "CLIENT|MEMBERS", "CLIENT|SETINFO", "CLIENT|SETNAME")
PROMPT_SETUP: Final = [[b"COMMAND", b"DOCS"]]
"""redis-cli sends this before its first prompt. The reply is large, so it is not answered in a pipeline."""
COMMANDS_MAX: Final = 8
"""A longer pipeline waits for the script."""


def can_answer(host: NodeHost, session: Session) -> bool:
    """Safety: A reply must not overtake an earlier one, which may still be among the turn's outputs."""
    is_answered = session.is_idle and session.output.answered_turn != host.node.turn.number
    gets_pushes = session.subscriber is not None or session.is_monitor or session.tracker is not None
    is_halfway = session.transaction is not None or session.input.requests.is_partial
    return is_answered and not (gets_pushes or is_halfway or session.is_ending or session.info.is_sentinel)


def answer_all(host: NodeHost, session: Session, data: bytes) -> bytes | None:
    """Return the replies to `data`. If any of it must wait for the script, do nothing and return None."""
    config = host.node.config
    requests = Requests(config.request_bytes_max, config.arguments_max)
    commands = requests.feed(data)
    if requests.is_partial or requests.fault or len(commands) > COMMANDS_MAX:
        return None
    if commands != PROMPT_SETUP and not all(_may_run(host, session, each) for each in commands):
        return None
    replies = b"".join([session.encode(_answer(host, session, each), host.sessions.known_seq) for each in commands])
    session.done += len(commands)
    return replies


def _may_run(host: NodeHost, session: Session, command: Command) -> bool:
    """ioredis begins each connection with a plain INFO. Any other INFO waits, and so gets current figures."""
    if len(command) == 1 and keyword(command[0]) == b"INFO":
        return session.id not in host.clients()
    if host.gate.is_cluster_login(command) and host.gate.access.cluster_users is None:
        return False
    try:
        return resolve(command).name in KILLS + SETUP
    except CommandError:
        return keyword(command[0]) == b"CLIENT"  # Libraries try the subcommands of newer servers when they connect.


def _answer(host: NodeHost, session: Session, command: Command) -> Reply:
    """Safety: Like any other command, a kill passes the gate."""
    command = host.gate.check(session, command, host.node.turn.now_ms)
    if isinstance(command, Refused):
        session.is_ending |= command.closes
        return CommandError(command.text)
    try:
        spec = resolve(command)
        host.node.stats.of(spec.name).calls += 1
        if spec.name in KILLS:
            killer = f"{printable(session.login.username)} at {session.info.address}"
            host.script_kills.kill_own(spec.name == "FUNCTION|KILL", killer)
            return OK
        reply = answer(host, session, spec, command)
        return finish(reply) if isinstance(reply, Generator) else reply
    except CommandError as error:
        return error
