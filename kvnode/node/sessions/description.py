"""Describes a connection in the format of CLIENT LIST."""

from __future__ import annotations

from kvnode.config.config import Config
from kvnode.node.sessions.parts import Subscriber
from kvnode.node.sessions.placeholders import REPLY
from kvnode.node.sessions.session import Session
from kvnode.store.command_table import find, find_full


def describe(
    session: Session, config: Config, now_ms: float, is_blocked: bool = False, unsent_bytes: int = 0, command: str = ""
) -> str:
    """Return the supported Redis 7.0 fields in Redis's order. `command` names one that has not started."""
    library = session.info.library
    age_s, idle_s = (int((now_ms - since_ms) / 1000) for since_ms in (session.started_ms, session.input.heard_ms))
    total = session.own_memory() + session.memory_in_flight() + unsent_bytes
    queued = -1 if session.transaction is None else len(session.transaction.commands)
    channels, patterns, shard_channels = map(len, (session.subscriber or Subscriber()).names)
    flags = "O" * session.is_monitor
    flags += "P" * (session.subscriber is not None) + "x" * (queued >= 0) + "b" * is_blocked
    tracking, redirect = ("", -1) if session.tracker is None else session.tracker.describe()
    flags += tracking + "r" * session.is_readonly
    return (
        f"id={session.id} addr={session.info.address.replace(' ', '-')} laddr={config.me.client_address} "
        f"name={session.info.name.decode()} age={age_s} idle={idle_s} flags={flags or 'N'} "
        f"db={session.database} sub={channels} psub={patterns} ssub={shard_channels} multi={queued} "
        f"qbuf={session.input_memory()} qbuf-free=0 argv-mem=0 multi-mem={session.transaction_memory()} "
        f"obl={session.output.pending_bytes} oll=0 "
        f"omem={unsent_bytes} tot-mem={total} events={'w' if session.output.is_backed_up else 'r'} "
        f"cmd={command.lower() or _last_command(session)} "
        f"user={session.login.username.decode(errors='replace')} redir={redirect} "
        f"resp={session.protocol} "
        f"lib-name={library.get(b'LIB-NAME', b'').decode()} lib-ver={library.get(b'LIB-VER', b'').decode()}"
    )


def _last_command(session: Session) -> str:
    words = session.last_command[1:2] if session.last_command[:1] == [REPLY] else session.last_command
    spec = find(words[0]) if words else None
    if spec is not None and spec.subcommands and len(words) > 1:
        spec = find_full(b"%b|%b" % (words[0], words[1]))
    return "NULL" if spec is None else spec.name.lower()
