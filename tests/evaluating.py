"""Test helpers: a leader's store without a node, and a redis-server to compare its replies with."""

from __future__ import annotations

import shutil
import socket
import subprocess
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import hiredis
import msgpack
import pytest

import kvnode.node.commands.table  # noqa: F401 - This adds the session commands to the table.
from kvnode.reply import CommandError, Reply, Status
from kvnode.store.commands.table import resolve
from kvnode.store.evaluation import Evaluation
from kvnode.store.keyspace import KeySpace
from kvnode.store.limits import DEFAULT_LIMITS, Limits
from tests.cluster.harness import eventually
from tests.key_space import Content, committed_content, content


class Leader:
    """A leader's store, and a follower that applies each record when it is committed."""

    def __init__(self, limits: Limits = DEFAULT_LIMITS) -> None:
        self.keyspace = KeySpace(limits)
        self.evaluation = Evaluation(self.keyspace)
        self.follower = KeySpace(limits)
        self.records: list[tuple[int, bytes]] = []
        self.last_seq = 0

    def ask(self, *args: str | bytes) -> Any:
        """Run one command as a leader does; the reply as `plain_reply` has it."""
        words = [arg.encode() if isinstance(arg, str) else arg for arg in args]
        evaluation = self.evaluation
        bookmark = len(evaluation.effects)
        try:
            command = resolve(words)
            assert command.evaluate is not None
            evaluation.expire(command.keys_of(words))
            if command.whole:
                self.commit()
            bookmark = len(evaluation.effects)
            reply = command.evaluate(evaluation, words)
            reply = drain(reply) if isinstance(reply, Generator) else reply
        except CommandError as error:
            assert len(evaluation.effects) == bookmark, "refused after it had taken effect"
            return plain_reply(error)
        evaluation.finish(bookmark)
        return plain_reply(reply)

    def log(self) -> list[Any]:
        """The entries of the open batch, which are logged now and not committed."""
        self.last_seq += len(self.evaluation.effects)
        entries = self.evaluation.mark_logged(self.last_seq)
        if entries:
            self.records.append((self.last_seq, msgpack.packb(entries)))
        return entries

    def commit(self) -> list[Any]:
        """The same, and all that is logged is committed, too."""
        entries = self.log()
        for seq, record in self.records:
            self.follower.apply(msgpack.unpackb(record, use_list=False))
            self.keyspace.journal.commit(seq)
            assert committed_content(self.evaluation) == content(self.follower)
        self.records.clear()
        return entries

    def roll_back(self) -> None:
        """What is not committed has not happened."""
        self.evaluation.roll_back(logged=True)
        while self.evaluation.is_rolling_back:
            self.evaluation.undo_some(1_000)
        self.records.clear()
        assert self.content() == content(self.follower)

    def content(self) -> Content:
        return content(self.keyspace)


def drain(reading: Generator[Any, None, Any]) -> Any:
    while True:
        try:
            next(reading)
        except StopIteration as stop:
            return stop.value


def plain_reply(reply: Reply) -> Any:
    """An error is its text with a '-' before, all other text is bytes."""
    if isinstance(reply, CommandError):
        return repr(reply)
    if isinstance(reply, Status):
        return reply.text.encode()
    return reply.encode() if isinstance(reply, str) else reply


class Redis:
    """A connection, and replies in the same form: error texts are complete, unlike those of redis-py."""

    def __init__(self, connected: socket.socket) -> None:
        self._socket = connected
        self._reader = hiredis.Reader()

    def ask(self, *args: str | bytes | int) -> Any:
        self._socket.sendall(hiredis.pack_command(args))
        while (reply := self._reader.gets()) is False:
            self._reader.feed(self._socket.recv(65536))
        return f"-{reply}" if isinstance(reply, hiredis.ReplyError) else reply


@contextmanager
def running_redis(directory: Path) -> Iterator[Redis]:
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed (Debian: apt-get install redis-server)")
    path = directory / "socket"
    options = ["--port", "0", "--unixsocket", path, "--dir", directory, "--save", ""]
    command = ["redis-server", *map(str, options)]
    with socket.socket(socket.AF_UNIX) as client, subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:

            def answers() -> bool:
                with suppress(OSError):
                    client.connect(str(path))
                    return True
                return False

            eventually(answers, "redis-server answers", 10)
            yield Redis(client)
        finally:
            process.terminate()
