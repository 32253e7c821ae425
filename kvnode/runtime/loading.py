"""What clients hear while there is no node: its log is being read, or healed.

Commands that need no data are answered as a node answers them, by the same handlers, and what they set for the
connection holds when a node takes it over. All others are answered -LOADING, and so certainly not applied.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Generator, Mapping
from typing import Final

from kvnode.config import Config
from kvnode.net.refused import Refused
from kvnode.net.requests import Requests
from kvnode.node import info
from kvnode.node.service.session_commands import NOTHING, CommandContext, SessionCommands
from kvnode.node.service.transactions import ABORTED, Queue
from kvnode.node.sessions.session import Command, Session
from kvnode.reply import OK, CommandError, Reply
from kvnode.store.commands.scripts import is_eval
from kvnode.store.commands.session_commands import NEED_DATA
from kvnode.store.commands.spec import Kind, finish
from kvnode.store.commands.table import resolve
from kvnode.store.script_sources import sha_of

READING: Final = "this node is reading its log"
SET_ASIDE: Final = "this node is set aside: it heals its log with the records of other members"
ANSWER_BYTES_MAX: Final = 256 * 1024
"""To all that has arrived at once: some milliseconds' work."""
COMMAND_BYTES: Final = 200
"""What a command costs beside its reply, as if that were longer."""
NOT_READ: Final = {"stats", "raft", "commandstats", "keyspace"}
"""The sections of INFO that only a node can tell."""


class Progress:
    """Why there is no node, and how far the log is read. (A process reads one at a time.)"""

    def __init__(self) -> None:
        self.begin()

    def begin(self) -> None:
        self.why = READING
        self.started_s = time.monotonic()
        self.started_wall_s = time.time()
        self.bytes = (0, 0)

    def note(self, done: int, total: int) -> None:
        """From the thread that reads."""
        self.bytes = (done, total)

    @property
    def percent(self) -> float:
        done, total = self.bytes
        return 100 * done / total if total else 0

    def fields(self) -> info.Fields:
        """By Redis's names. Clients wait as long as the estimate says before they ask again: never less than a second,
        also when all is read and something else is still to be done."""
        done, total = self.bytes
        took_s = time.monotonic() - self.started_s
        yield "loading", 1
        yield "loading_start_time", int(self.started_wall_s)
        yield "loading_total_bytes", total
        yield "loading_loaded_bytes", done
        yield "loading_loaded_perc", f"{self.percent:.2f}"
        yield "loading_eta_seconds", max(1, round(took_s * (total - done) / done)) if done else 1


PROGRESS: Final = Progress()


class LoadingClient(SessionCommands):
    """One connection. `session` goes on to the node, with whatever part of a command its parser holds. `all`: all such
    connections, by their ids."""

    def __init__(
        self, config: Config, all: Mapping[int, LoadingClient], transport: asyncio.Transport, id: int, address: str
    ) -> None:
        self.config = config
        self.all = all
        self.transport = transport
        self.session = Session(id, address, Requests(config.request_bytes_max, config.arguments_max), _now_ms())

    def receive(self, data: bytes) -> None:
        """Answer all that `data` completes. Nothing waits here for a next turn: what comes after ANSWER_BYTES_MAX is
        refused, whatever it is."""
        session, refusal = self.session, _refusal()
        session.heard_ms = _now_ms()
        replies: list[bytes] = []
        left = ANSWER_BYTES_MAX
        for command in session.requests.feed(data):
            reply = self._answer(command, refusal) if left > 0 else refusal
            replies.append(b"" if reply is NOTHING else session.encode(reply, 0))
            left -= COMMAND_BYTES + len(replies[-1])
            if session.is_ending:
                break
        if session.requests.fault is not None and not session.is_ending:
            replies.append(session.encode(CommandError(session.requests.fault), 0))
            session.is_ending = True
        self.transport.write(b"".join(replies))
        if session.is_ending:
            self.transport.close()

    def _answer(self, command: Command, refusal: CommandError) -> Reply:
        queue: Queue | None = self.session.queue
        try:
            if isinstance(command, Refused):
                raise CommandError(command.text)
            spec = resolve(command)
            if is_eval(command):  # The client may send only the SHA1 from now on.
                self.session.scripts.add(sha_of(command[1]), command[1])
            if spec.name in ("MULTI", "EXEC", "DISCARD") or (queue is not None and spec.name not in ("RESET", "QUIT")):
                return self._transact(queue, spec.name, refusal)
            if spec.kind is not Kind.SESSION or spec.name in NEED_DATA:
                return refusal
            reply = self.reply(self.session, spec, command)
            return finish(reply) if isinstance(reply, Generator) else reply
        except CommandError as error:
            if queue is not None:
                queue.fault = ABORTED
            return error

    def _transact(self, queue: Queue | None, name: str, refusal: CommandError) -> Reply:
        """MULTI is taken, and what follows it refused, as by Redis. Were MULTI refused, a node might be there for what
        follows it, and run that command by command."""
        session = self.session
        if name == "MULTI" and queue is None:
            session.queue = Queue()
            return OK
        if queue is None:
            raise CommandError(f"ERR {name} without MULTI")
        if name not in ("EXEC", "DISCARD"):
            raise refusal
        session.queue = None
        return OK if name == "DISCARD" else CommandError(queue.fault) if queue.fault else refusal

    # What the handlers ask for

    def here(self) -> CommandContext:
        return CommandContext(self.config, _now_ms(), time.time() * 1000, info.ReplicationInfo())

    def sessions(self) -> Mapping[int, Session]:
        return {id: client.session for id, client in self.all.items()}

    def close_when_answered(self, session: Session) -> None:
        session.is_ending = True
        if session is not self.session:
            self.all[session.id].transport.abort()  # it may be one that does not read

    def sections(self, wanted: set[str]) -> Mapping[str, info.Fields]:
        if wanted & NOT_READ:
            raise _refusal()
        state = "set aside" if PROGRESS.why == SET_ASIDE else f"loading {PROGRESS.percent:.0f} %"
        about = [("node", self.config.id), ("state", state), ("members", info.members(self.config))]
        return {
            "Server": info.server(self.config, 1000 * (time.monotonic() - PROGRESS.started_s)),
            "Clients": info.clients(self.config, len(self.all), 0),
            "Memory": info.memory(),
            "Persistence": [*PROGRESS.fields(), *about],
            "Replication": info.replication(info.ReplicationInfo()),
            "CPU": info.cpu(),
        }


def _refusal() -> CommandError:
    percent = f": {PROGRESS.percent:.0f} %" if PROGRESS.why == READING and PROGRESS.bytes[1] else ""
    return CommandError(f"LOADING {PROGRESS.why}{percent}; the command was not applied")


def _now_ms() -> float:
    return time.monotonic() * 1000
