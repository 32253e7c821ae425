"""Finds the keys from which a source's clients pop, and which a cluster would not redeliver.

A queue that its workers keep empty is not a key, so only MONITOR shows its name. Lists that exist are candidates too,
because their workers may be stopped or busy.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from functools import cache, partial

from kvclient.job_libraries import pattern_of
from kvclient.migration.pieces import LIST, ZSET
from kvclient.migration.servers.activity import command_calls, list_clients
from kvclient.migration.servers.server import Server
from kvclient.redelivery import ADVICE, Rules, named
from kvclient.wire import FAILURES, pack

POPS = {"BLPOP": LIST, "BRPOP": LIST, "BLMPOP": LIST, "BZPOPMIN": ZSET, "BZPOPMAX": ZSET, "BZMPOP": ZSET}
WATCH_S = 3.0
"""Most idle workers repeat their pop within this time."""
WATCHED_BYTES_MAX = 32 * 1024 * 1024
"""MONITOR slows a busy server down, and makes it buffer what this process has not read."""
KEYS_MAX = 1000
_POP = re.compile(rb'[\d.]+ \[(\d+) (?!lua])(\S+)] "(%b)" (.*)' % "|".join(POPS).encode(), re.IGNORECASE)
_ARGUMENT = re.compile(rb'"((?:\\.|[^"\\])*)"')


class QueueFinder:
    """Finds the job queues of a source that a cluster would not protect.

    `popped` has patterns for the unprotected keys that clients were seen to pop, and `possible` for candidates."""

    def __init__(self, cluster_info: Mapping[str, object]) -> None:
        self.popped: set[str] = set()
        self.possible: set[str] = set()
        self._rules = Rules(cluster_info)
        self._seen: set[bytes] = set()
        self._types: set[bytes] = set()  # those that the application pops
        self._unseen: list[str] = []  # the addresses of blocked clients whose keys are unknown
        self._candidates: list[tuple[int, bytes]] = []
        self._server: Server | None = None
        self._has = cache(self._ask)

    def watch(self, server: Server) -> None:
        """Call this for each primary."""
        types = {POPS[name] for name, count in command_calls(server).items() if count and name in POPS}
        blocked = [
            client
            for client in list_clients(server)
            if "b" in client.get("flags", "") and client.get("cmd", "").upper() in POPS
        ]
        types.update(POPS[client["cmd"].upper()] for client in blocked)  # INFO may not count their calls yet.
        self._types |= types
        unseen = {client.get("addr", "") for client in blocked}
        self._server = None if server.is_shard else server  # Its queues have hash tags, which the patterns cover.
        for address, db, name, keys in list(_pops(server)) if types else ():
            unseen.discard(address)
            if len(self._seen) < KEYS_MAX:
                self._seen.update(keys)
                self.popped.update(map(pattern_of, self._rules.unprotected(name, keys, partial(self._has, db))))
        self._unseen += sorted(unseen)

    def _ask(self, db: int, key: bytes, member: bytes | None) -> bool:
        """Look for a library's registration, as a node would. An error, such as a denial, counts as none."""
        command = (b"SCARD", key) if member is None else (b"SISMEMBER", key, member)
        reply = 0 if self._server is None else self._server.ask(db, *command)
        return isinstance(reply, int) and reply > 0

    def examine_key(self, db: int, key: bytes, type: bytes) -> None:
        """The source is being read meanwhile, so only the patterns are tried yet."""
        is_candidate = type in self._types and key not in self._seen and len(self._candidates) < KEYS_MAX
        if is_candidate and self._rules.unprotected(b"", [key], lambda key, member: False):
            self._candidates.append((db, key))

    def finish(self) -> None:
        """Call this after the last key."""
        for db, key in self._candidates:
            self.possible.update(map(pattern_of, self._rules.unprotected(b"", [key], partial(self._has, db))))

    def warnings(self) -> Iterator[str]:
        risk = "a node's crash can lose an element that a client pops from"
        if self.popped:
            yield f"{risk} {named(sorted(self.popped))}. {ADVICE}"
        if self.possible:
            yield f"if they are queues, {risk} {named(sorted(self.possible))}. {ADVICE}"
        if self._types and not self._seen:
            yield (
                "the application uses blocking pops, but MONITOR is denied or showed none, so empty queues are "
                "unknown; after the move, `kvnode status` names the unprotected ones"
            )
        elif self._unseen:
            yield (
                f"the clients at {named(self._unseen)} were already blocked in a pop, so their queues are unknown; "
                "after the move, `kvnode status` names the unprotected ones"
            )


def _pops(server: Server) -> Iterator[tuple[str, int, bytes, list[bytes]]]:
    """Yield the client's address, and the database, the name and the keys of each blocking pop in the next seconds."""
    with closing(server.detach()) as connection, suppress(*FAILURES):
        for line in connection.stream(pack((b"MONITOR",)), time.monotonic() + WATCH_S, WATCHED_BYTES_MAX):
            if not isinstance(line, bytes):
                return
            if found := _POP.match(line):
                db, address, name = int(found[1]), found[2].decode(errors="replace"), found[3].upper()
                words = [word.decode("unicode_escape").encode("latin-1") for word in _ARGUMENT.findall(found[4])]
                if not name.endswith(b"MPOP"):
                    yield address, db, name, words[:-1]
                elif words[1:] and words[1].isdigit():
                    yield address, db, name, words[2 : 2 + int(words[1][:9])]
