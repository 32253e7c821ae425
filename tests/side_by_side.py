"""Runs commands in a leader's store and in a redis-server, and compares the bytes of their replies."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Generator
from random import Random
from typing import Any

from kvnode.net.replies import encode
from kvnode.reply import CommandError, Reply
from kvnode.store.commands.running import run_in_slices
from kvnode.store.commands.spec import WRITE
from kvnode.store.commands.table import resolve
from kvnode.store.keyspace import KeySpace
from kvnode.store.types.registry import effects_of
from tests.evaluating import Leader, drain
from tests.key_space import content
from tests.unit.store.test_store_hashes_as_redis import Server


def words(*args: Any) -> list[bytes]:
    return [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]


def start(leader: Leader, *args: Any) -> Any:
    """Call a command's handler, and return its reply or its Reading."""
    command = words(*args)
    return resolve(command).evaluate(leader.evaluation, command)


def execute(leader: Leader, *args: Any) -> Reply:
    """Run a command as a node does, in slices if it is wide or long. Errors are returned."""
    command, store = words(*args), leader.evaluation
    store.expire(resolve(command).keys_of(command))
    savepoint, first = store.savepoint(), len(store.effects)
    try:
        spec = resolve(command)
        reply = drain(run_in_slices(store, command)) if spec.is_wide(command) else start(leader, *command)
    except CommandError as error:
        assert spec.is_wide(command) or len(store.effects) == first, "the command failed after it had taken effect"
        store.roll_back_to(savepoint)
        return error
    if isinstance(reply, Generator):
        assert len(store.effects) == first, "the handler changed something before it returned a Reading"
        try:
            reply = drain(run_in_slices(store, command) if spec.kind is WRITE else reply)
        except CommandError as error:
            store.roll_back_to(savepoint)
            return error
    store.finish(first)
    return reply


def assert_state_is_reproducible(leader: Leader) -> None:
    """Commit, and check that a follower and a key space loaded from dumps have the same contents and memory count."""
    leader.commit()
    loaded, keyspace = KeySpace(), leader.keyspace
    for key in content(keyspace):
        loaded.apply(list(effects_of(key, keyspace.lookup(key), keyspace.expires_ms(key))))
    assert content(keyspace) == content(leader.follower) == content(loaded)
    assert keyspace.db.memory == leader.follower.db.memory == loaded.db.memory


class SideBySide:
    """`unordered` names the commands whose replies may list their elements in any order."""

    def __init__(self, server: Server, protocol: int, unordered: tuple[str, ...] = ()) -> None:
        self.leader = Leader()
        self._server = server
        self._protocol = protocol
        self._unordered = words(*unordered)

    def compare(self, *args: Any) -> None:
        command = words(*args)
        expected = self._server.run(command)
        try:
            reply = encode(execute(self.leader, *command), self._protocol)
        except CommandError as error:  # the wrong arity
            reply = encode(error, self._protocol)
        if command[0].upper() in self._unordered:
            assert sorted(reply.split(b"\r\n")) == sorted(expected.split(b"\r\n")), command[:20]
        else:
            assert reply == expected, (command[:20], reply[:200], expected[:200])

    def compare_lines(self, lines: str) -> None:
        for line in lines.strip().splitlines():
            self.compare(*shlex.split(line))
        assert_state_is_reproducible(self.leader)

    def compare_random(self, request: Callable[[Random], list[Any]], count: int) -> None:
        """Compare random requests. In between, run others only in the store, and roll them back."""
        random = Random(self._protocol)
        for _ in range(count // 20):
            for _ in range(20):
                self.compare(*request(random))
            assert_state_is_reproducible(self.leader)
            for _ in range(5):
                execute(self.leader, *request(random))
            self.leader.roll_back()
