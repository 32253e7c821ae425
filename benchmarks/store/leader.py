"""A leader's store without the node around it, and a CPU timer."""

from __future__ import annotations

import gc
import time
from collections.abc import Callable, Generator, Iterable
from pathlib import Path
from typing import Final

from kvnode import versions
from kvnode.log.files import RealFiles
from kvnode.node.checkpoint_builder.fold import Folding
from kvnode.reply import CommandError, Reply
from kvnode.scripting.scripts import Scripts
from kvnode.store import running
from kvnode.store.commands import transactions
from kvnode.store.effects import Entry
from kvnode.store.evaluation import UNDO_SLICE
from kvnode.store.execution.slicing import finish
from kvnode.store.keyspace import KeySpace
from kvnode.store.limits import MIB
from tests.support.store.hosts import OpenScriptHost, new_evaluation

Request = list[bytes]

NOW_MS: Final = 1_800_000_000_000
RUN_ALL: Final = b"""
local at, reply = 1, nil
while at <= #ARGV do
    local last = at + tonumber(ARGV[at])
    reply = redis.pcall(unpack(ARGV, at + 1, last))
    at = last + 1
end
return reply
"""
"""Runs the requests in ARGV, each preceded by its length, and returns the last reply."""


class Leader:
    """A leader's store without the node around it.

    The three `run` methods leave their changes in the open batch, and return the last reply or error."""

    def __init__(self) -> None:
        self.keyspace = KeySpace()
        self.keyspace.raise_version(versions.SUPPORTED)
        self.keyspace.now_ms = NOW_MS
        self.store = new_evaluation(self.keyspace)
        self.store.host.scripts = Scripts(20_000, 256 * MIB, time.process_time, host=OpenScriptHost())
        self._seq = 0

    def ask(self, *request: bytes) -> Reply:
        """Run one request, and raise its error if it fails."""
        reply = self.run_alone([list(request)])
        if isinstance(reply, CommandError):
            raise reply
        return reply

    def run_alone(self, requests: Iterable[Request]) -> Reply:
        store = self.store
        reply: Reply = None
        for request in requests:
            first = len(store.effects)
            found = running.run(store, request, False, True)
            reply = finish(found) if isinstance(found, Generator) else found
            store.finish(first)
        return reply

    def run_in_multi(self, requests: list[Request]) -> Reply:
        replies = self.run_alone([transactions.pack(b"", requests)])
        return replies[-1] if isinstance(replies, list) else replies

    def run_in_script(self, requests: list[Request]) -> Reply:
        return self.run_alone([[b"EVAL", RUN_ALL, b"0", *transactions.pack(b"", requests)[2:]]])

    def commit(self) -> None:
        self._seq += len(self.store.effects)
        self.store.mark_logged(self._seq)
        self.keyspace.journal.commit(self._seq)

    def roll_back(self) -> None:
        self.store.roll_back()
        while self.store.undo_some(UNDO_SLICE):
            pass

    def load(self, entries: Iterable[Entry]) -> None:
        """Apply committed entries. The key index is not updated until `idle`."""
        for entry in entries:
            self.keyspace.apply_entry(entry)

    def idle(self) -> None:
        """Do the work that a node leaves for idle turns."""
        while self.keyspace.merge_some() or self.keyspace.free_some():
            pass
        while not self.keyspace.db.expiries.is_indexed(self.keyspace.now_ms):
            self.keyspace.db.expiries.expired(self.keyspace.now_ms, 1)


def fold(entries: list[Entry], directory: Path) -> list[Entry]:
    """Return the entries of the checkpoint of this log. The log counts as small, so it is folded in memory."""
    folding = Folding(RealFiles(), directory / "checkpoint")
    folding.add(entries, 0)
    return list(folding.entries(None, lambda _: None))


def cpu_seconds(work: Callable[[], object]) -> float:
    """Return the CPU time of `work`. The cycle collector is paused, because its cost depends on the whole process."""
    gc.disable()
    try:
        begin = time.process_time()
        work()
        return time.process_time() - begin
    finally:
        gc.enable()
