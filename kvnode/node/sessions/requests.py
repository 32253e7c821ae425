"""The forms in which a client's commands wait to run: as bytes, in a batch, and in a transaction."""

from __future__ import annotations

from collections import deque
from itertools import chain
from typing import Final

from kvnode.net.refused import Refused
from kvnode.reply import CommandError, Encoded, Reply
from kvnode.store.command_table import resolve
from kvnode.store.execution.databases import parse_database
from kvnode.store.execution.spec import SESSION, Command, CommandSpec

# The memory that Python takes besides the bytes themselves, for the budget in memory.py.
WORD_BYTES: Final = 48
COMMAND_BYTES: Final = 96
BATCH_BYTES: Final = 256

QUEUED: Final = Encoded(b"+QUEUED\r\n")
ABORTED: Final = "EXECABORT Transaction discarded because of previous errors."
WORDS_MAX: Final = 1024 * 1024


def memory_of(commands: list[Command]) -> int:
    size: int = sum(map(len, chain.from_iterable(commands))) + WORD_BYTES * sum(map(len, commands))
    return size + COMMAND_BYTES * len(commands) + BATCH_BYTES


class Unparsed:
    """Input that has been read, but not parsed yet (see intake.py)."""

    def __init__(self) -> None:
        self.size = self._offset = 0
        self._chunks: deque[bytes] = deque()

    @property
    def memory(self) -> int:
        return self.size + self._offset + WORD_BYTES * len(self._chunks)

    def add(self, data: bytes) -> None:
        self._chunks.append(data)
        self.size += len(data)

    def take(self, size: int) -> bytes:
        """Remove and return up to `size` bytes."""
        parts: list[bytes] = []
        while self._chunks and size > 0:
            part = self._chunks[0][self._offset : self._offset + size]
            parts.append(part)
            size -= len(part)
            self.size -= len(part)
            self._offset += len(part)
            if self._offset == len(self._chunks[0]):
                self._chunks.popleft()
                self._offset = 0
        return b"".join(parts)


class RequestBatch:
    """Commands that arrived together.

    `commands[position:]` have not run yet and are refused after `deadline_ms`. `size` is the approximate byte count.
    `place` numbers their place among the messages of a subscribed connection, or is 0 (see pubsub/order.py)."""

    _memory = 0
    pause_mark: object = None
    """Where and in which mode CLIENT PAUSE holds the batch. This saves examining a transaction at every sweep."""
    has_current_users = False
    """Whether the node has passed a read barrier since the commands arrived (cluster/cluster_users.py)."""

    def __init__(self, commands: list[Command], deadline_ms: float, size: int) -> None:
        self.commands = commands
        self.deadline_ms = deadline_ms
        self.position = 0
        self.size = size
        self.place = 0

    @property
    def next_command(self) -> Command:
        return self.commands[self.position]

    def memory(self) -> int:
        self._memory = self._memory or memory_of(self.commands)
        return self._memory

    def split(self, at: int) -> RequestBatch:
        """Remove the commands from position `at` on, and return them as a batch."""
        rest = RequestBatch(self.commands[at:], self.deadline_ms, 0)
        rest.place = self.place
        self.commands, self._memory = self.commands[:at], 0
        return rest

    def replace_next(self, command: Command) -> None:
        self.commands[self.position] = command
        self._memory = 0

    def replace(self, at: int, commands: list[Command]) -> None:
        self.commands[at : at + len(commands)] = commands
        self._memory = 0


class Transaction:
    """The commands queued since MULTI.

    `fault` is the error that EXEC will return, if any. `needs_node` is set if this node must run or rewrite some of the
    commands before they go to the leader."""

    def __init__(self, database: int) -> None:
        self._database = database
        self.commands: list[Command] = []
        self.words = self.size = 0
        self.fault = ""
        self.needs_node = False

    @property
    def memory(self) -> int:
        count = len(self.commands)
        return self.size + WORD_BYTES * (self.words - count) + COMMAND_BYTES * count if count else 0

    def add(self, command: Command, bytes_max: int) -> Reply:
        """Queue `command` and return the immediate reply, QUEUED or an error."""
        reply: Reply = QUEUED
        try:
            spec = resolve(command)
            if spec.sets_mode or spec.no_multi:
                self._check_mode(spec, command)
            if spec.kind is SESSION or spec.group == "scripting":
                self.needs_node = True
            self.words += len(command) + 1
            for word in command:  # under mypyc, this loop is much faster than `sum(map(...))`
                self.size += len(word)
            if self.words > WORDS_MAX or self.size > bytes_max:
                limits = f"the limits are {WORDS_MAX} arguments and {bytes_max} bytes"
                raise CommandError(f"ERR the transaction is too long ({limits})")
        except CommandError as error:
            reply = CommandError(command.text) if isinstance(command, Refused) else error
            self.fault = ABORTED
        self.commands.append(command)
        return reply

    def _check_mode(self, spec: CommandSpec, command: Command) -> None:
        """Safety: A change of database aborts the transaction, or its later commands would use the wrong one."""
        if spec.name != "SELECT":
            raise CommandError(f"ERR {spec.name.replace('|', ' ')} is not allowed inside a transaction")
        try:
            number = parse_database(command[1])
        except CommandError:
            return  # As in Redis, EXEC reports this.
        if number != self._database:
            raise CommandError("ERR SELECT cannot change the database inside a transaction")
