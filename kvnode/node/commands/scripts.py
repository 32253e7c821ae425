"""SCRIPT LOAD, EXISTS and FLUSH at the client's node.

Below cluster version 2 they affect only this node. From version 2 on, `replicated` turns them into commands on the
replicated state, which take the same path as other reads and writes.
"""

from __future__ import annotations

from kvnode import versions
from kvnode.node.commands.connection import LATER
from kvnode.node.commands.host import NodeHost
from kvnode.node.script_kills import NOT_BUSY
from kvnode.node.sessions.session import Session
from kvnode.reply import OK, CommandError, Reply
from kvnode.store.commands import scripts
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.spec import Command, command


@command("SCRIPT|LOAD script", "session", "Store a script on every node and return its SHA1")
def load(host: NodeHost, session: Session, args: Command) -> Reply:
    host.node.turn.has_time()  # Compiling counts toward the length of the turn.
    return scripts.remember(host.store, session.scripts, args[2])


@command("SCRIPT|EXISTS sha1 [sha1 ...]", "session", "Check which scripts EVALSHA can run")
def exists(host: NodeHost, session: Session, args: Command) -> Reply:
    return list(_found(host.store, session, args[2:]))


@command("SCRIPT|FLUSH [ASYNC|SYNC]", "session", "Remove all loaded scripts and this connection's cached scripts")
def flush(host: NodeHost, session: Session, args: Command) -> Reply:
    if not _is_valid_flush(args):
        raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    host.store.host.scripts.flush()
    for client in host.clients().values():
        client.scripts.clear()
    return OK


@command("FUNCTION|KILL", "session", "Stop the function that the leader is running, and roll it back")
@command("SCRIPT|KILL", "session", "Stop the script that the leader is running, and roll it back")
def kill(host: NodeHost, session: Session, args: Command) -> Reply:
    """A leader that is running a script answers in during_script.py instead. As in Redis, MULTI kills nothing."""
    is_in_multi = not session.pending_replies or session.pending_replies[-1].commands[0] is not args
    if is_in_multi or host.node.raft.leading is not None:
        raise CommandError(NOT_BUSY)
    host.script_kills.kill_leaders(args[0].upper() == b"FUNCTION", session.pending_replies[-1])
    return LATER


def replicated(
    store: Evaluation, session: Session, name: str, args: Command, *, follows_flush: bool = False
) -> Command | None:
    """Return the internal command that replaces a session command, or None if this node answers it alone.

    `follows_flush`: an earlier command of the same transaction is SCRIPT FLUSH, which has not run yet."""
    if store.keyspace.version < versions.SHARED_SCRIPTS:
        return None
    if name == "SCRIPT|LOAD":
        return [scripts.LOAD, args[2]]
    if name == "SCRIPT|EXISTS":
        found = bytes(len(args) - 2) if follows_flush else _found(store, session, args[2:])
        return None if all(found) else [scripts.EXISTS, found, *args[2:]]
    if name == "SCRIPT|FLUSH" and _is_valid_flush(args):
        return [scripts.FLUSH]  # Safety: nothing is removed before the leader runs it, because it may be refused.
    return None


def _found(store: Evaluation, session: Session, shas: list[bytes]) -> bytes:
    return bytes(scripts.find_source(store, session.scripts, sha.lower()) is not None for sha in shas)


def _is_valid_flush(args: Command) -> bool:
    return [arg.upper() for arg in args[2:]] in ([], [b"ASYNC"], [b"SYNC"])
