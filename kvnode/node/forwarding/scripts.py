"""Delivers the source of each script in a forwarded request to the leader, which may never have seen it.

From cluster version 2 on, a request lists its scripts as [SHA1, source], and a follower sends each source to a leader
once. After that it sends SENT in its place, and UNKNOWN for a script that it does not have. Below version 2, EVALSHA is
rewritten as EVAL, but only once per script within a transaction.

Safety: the leader resolves every listed script before it runs any command of the request. If it no longer has a source
that was sent, it refuses the whole request with a ForwardScripts message. The text of a reply never causes a resend.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from kvnode import versions
from kvnode.node.context import NodeContext
from kvnode.node.protocol.forwarding import ForwardScripts
from kvnode.node.sessions.session import RemoteSession, Session
from kvnode.reply import CommandError
from kvnode.store.commands.scripts import FLUSH, as_eval, find_source, is_eval, key_count, remember, sha_in
from kvnode.store.commands.transactions import EXEC, commands_in, pack, remember_scripts
from kvnode.store.execution.spec import Command
from kvnode.store.script_sources import RecentScripts, sha_of

SENT: Final = True
UNKNOWN: Final = False
SENT_MAX: Final = 10_000
OLD_CACHE_SCRIPTS: Final = 1_000
OLD_CACHE_BYTES: Final = 512 * 1024
"""The default size of the script cache of a leader that runs release 0.2.0."""


class ForwardedScripts:
    def __init__(self, node: NodeContext) -> None:
        self._turn = node.turn
        self._store = node.evaluation
        self._sent: set[bytes] = set()  # to the current leader
        self._received: dict[str, RecentScripts] = {}  # from each follower

    def reset(self) -> None:
        """Start over after a leader change."""
        self._sent.clear()
        self._received.clear()

    # The follower

    def attach(self, session: Session, commands: list[Command]) -> tuple[list[Command], list[list[Any]]]:
        """Return the commands to forward and the list of their scripts."""
        if self._store.keyspace.version < versions.SHARED_SCRIPTS:
            return [self._inline(session, command) for command in commands], []
        if len(self._sent) > SENT_MAX:
            self._sent.clear()
        listed: dict[bytes, bytes | bool] = {}
        for outer in commands:
            for command in commands_in(outer):
                sha = sha_in(command)
                if not sha or sha in listed:
                    continue
                source = find_source(self._store, session.scripts, sha)
                if source is None:
                    listed[sha] = UNKNOWN
                else:
                    listed[sha] = SENT if sha in self._sent else source
                    self._sent.add(sha)
            self._remember(session, outer)
        return commands, [[sha, each] for sha, each in listed.items()]

    def inlined_bytes(self, session: Session, command: Command) -> int:
        """Return by how much `attach` lengthens an EVALSHA."""
        if self._store.keyspace.version >= versions.SHARED_SCRIPTS:
            return 0
        self._remember(session, command)
        return len(find_source(self._store, session.scripts, sha_in(command)) or b"")

    def _remember(self, session: Session, command: Command) -> None:
        """Keep the command's scripts for its connection and, if there is time to compile, for the whole node."""
        if is_eval(command) and self._turn.has_time():
            with suppress(CommandError):  # The leader reports the compile error.
                remember(self._store, session.scripts, command[1])
        else:
            remember_scripts(self._store, session.scripts, command)

    def _inline(self, session: Session, outer: Command) -> Command:
        commands = commands_in(outer)
        inlined = list(self._inline_once(session, commands))
        self._remember(session, outer)
        if inlined == commands:
            return outer
        return pack(outer[1], inlined) if outer[0] == EXEC else inlined[0]

    def _inline_once(self, session: Session, commands: list[Command]) -> Iterator[Command]:
        """Repeat a source only if the other scripts since its last copy may have evicted it at the leader."""
        cached: set[bytes] = set()
        size = 0
        for command in commands:
            sha = sha_in(command)
            source = find_source(self._store, session.scripts, sha) if sha and sha not in cached else None
            if source is not None:
                command = as_eval(command, source)
            if is_eval(command):
                with suppress(CommandError):  # The leader does not load the script of an invalid command.
                    key_count(command)
                    size += len(command[1])
                    if size > OLD_CACHE_BYTES or len(cached) >= OLD_CACHE_SCRIPTS:
                        cached, size = set(), len(command[1])
                    cached.add(sha or sha_of(command[1]))
            yield command

    def on_reply(self, session: Session, reply: ForwardScripts) -> None:
        if reply.is_refused:
            self._sent.clear()
        if reply.is_flushed:
            session.scripts.clear()
            self._store.host.scripts.flush()  # This node may not have applied the entry yet.
        for source in reply.sources:
            session.scripts.add(sha_of(source), source)

    def on_settled(self, session: Session, commands: list[Command]) -> None:
        """Repeat for the connection any SCRIPT FLUSH among commands whose ForwardScripts message was lost."""
        ran = [command for outer in commands for command in commands_in(outer)]
        flushes = [position for position, command in enumerate(ran) if command[0] == FLUSH]
        if flushes:
            session.scripts.clear()
            for command in ran[flushes[-1] :]:
                remember_scripts(self._store, session.scripts, command)

    # The leader

    def resolve(self, session: RemoteSession, listed: list[list[Any]]) -> ForwardScripts | None:
        """Give the session every listed script. Return the message for the follower, if one is needed."""
        received = self._received.setdefault(session.peer, RecentScripts())
        session.scripts = RecentScripts(is_bounded=False)
        found: list[bytes] = []
        for sha, given in listed:
            if given is UNKNOWN:
                source = find_source(self._store, session.scripts, sha)
                if source is not None:
                    found.append(source)  # The follower keeps it, because the next leader may not have it.
                continue
            source = received.get(sha) if given is SENT else given
            if source is None:
                return ForwardScripts(session.request_id, True, False, [])
            received.add(sha, source)
            session.scripts.add(sha, source)
        return ForwardScripts(session.request_id, False, False, found) if found else None
