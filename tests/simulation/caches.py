"""Simulated client-side caches, and S28: a cache is never stale while its connection is open.

When a reply arrives, all cached values must have been current at some time since its request was sent. Once the faults
have stopped, each cache must equal the committed state without any further request, and no node may keep anything after
the clients have left.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

import hiredis

from kvnode import versions
from kvnode.store.types.hashes import HASH
from kvnode.store.types.strings import string_of
from tests.simulation.checks import Checks
from tests.simulation.client_connection import ClientConnection
from tests.simulation.clients import pick_node
from tests.simulation.history_checks import CACHED_HASH, History
from tests.simulation.world import Violation

KEYS = ("cache:a", "cache:b", "cache:c", "cache:d")
MODES = ("", "", "OPTIN", "OPTOUT", "BCAST", "BCAST PREFIX cache:")
READS = (
    "GET {key}",
    "GET {key}",
    "MGET {key} {other}",
    "MULTI; PTTL {key}; GET {key}; EXEC",
    "MULTI; GET {key}; SET {key} {value}; EXEC",
    "MULTI; SET {key} {value}; GET {key}; SET {other} {value}; EXEC",
    "EVAL return(redis.call('GET',ARGV[1])) 0 {key}",
)
WRITES = ("SET {key} {value}", "SET {key} {value} NX", "SET {key} {value} PX 700", "DEL {key}", "RENAME {key} {other}")
FIELD_READ = "HGET cache:hash cached"
FIELD_COMMANDS = (
    *[FIELD_READ] * 5,
    *["HSETEX cache:hash PX 300 FIELDS 1 cached {value}"] * 2,
    "HSETEX cache:hash PX 700 FIELDS 1 other 1",
    "HPEXPIRE cache:hash 50 FIELDS 1 cached",
)
SETTLE_MS = 3_000.0
WAIT_MS_MAX = 60_000.0


class Cache:
    """Pipelines reads and writes at any node. `snapshots` holds its values with the seqs between which they must hold.

    With REDIRECT, invalidations arrive on `listener` in no order with the replies. The client then does not cache a
    key that was invalidated while its read was in flight."""

    def __init__(self, number: int, checks: Checks) -> None:
        self.id = f"cache{number}"
        self.world = checks.world
        self.checks = checks
        self.random = self.world.random(self.id)
        self.snapshots: list[tuple[dict[bytes, Any], int, int]] = []
        self._reset()

    def _reset(self) -> None:
        self.connection: Any = None
        self.listener: Any = None
        self.values: dict[bytes, Any] = {}
        self.sent: deque[tuple[list[bytes], int, int]] = deque()  # with the commit seq and `World.order` at the time
        self._queued: list[list[bytes]] = []
        self._invalidated: dict[bytes | None, int] = {}
        self._mode, self._is_noloop = self.random.choice(MODES), self.random.random() < 0.3
        self._is_readonly = self.random.random() < 0.15

    def step(self) -> None:
        if self.world.is_faulty:
            self.world.after(self.random.expovariate(60 / self.world.options.safety_ms), self.step)
            if self.random.random() < 0.03:
                self.leave()
            self.act()

    def act(self) -> None:
        random = self.random
        if self.connection is None:
            self._connect()
        elif len(self.sent) < 20:
            texts = [random.choice(random.choice((READS, READS, WRITES, ("PING",)))) for _ in range(5)]
            node = self.connection.host.node
            if node and node.applier.keyspace.version >= versions.FIELD_EXPIRY:
                texts.insert(random.randrange(3), random.choice(FIELD_COMMANDS))
            self._send(self.connection, "; ".join(map(self._fill, texts[: random.randint(1, 5)])))

    def _fill(self, text: str) -> str:
        key, other = self.random.sample(KEYS, 2)
        text = f"CLIENT CACHING YES; {text}" if self._mode == "OPTIN" and text in (*READS, FIELD_READ) else text
        return text.format(key=key, other=other, value=f"cached{self.world.tick()}")

    def _connect(self) -> None:
        host = pick_node(self.checks.hosts, self.random)
        if host is None or host.node is None or host.node.applier.keyspace.version < versions.HASHES_AND_EXPIRY:
            return
        self.connection, options = ClientConnection(self, host), self._mode + " NOLOOP" * self._is_noloop
        if self.random.random() < 0.25:
            self.listener = ClientConnection(self, host)
            self._send(self.listener, "SUBSCRIBE __redis__:invalidate")
            options += f" REDIRECT {self.listener.ids[1]}"
        self._send(self.connection, f"HELLO 3; CLIENT TRACKING ON {options}" + "; READONLY" * self._is_readonly)

    def _send(self, connection: ClientConnection, text: str) -> None:
        commands = [part.split() for part in text.encode().split(b";")]
        if connection is self.connection:
            self.sent += [(command, self.checks.committed_seq, self.world.tick()) for command in commands]
        connection.send(*commands)

    def leave(self) -> None:
        for connection in filter(None, (self.connection, self.listener)):
            connection.close()
        self._reset()

    def on_closed(self, connection: ClientConnection) -> None:
        self.world.count("cache connections closed")
        self.leave()

    def on_data(self, connection: ClientConnection, data: bytes) -> None:
        for reply in connection.replies(data):
            kind = reply[0] if isinstance(reply, list) and reply else None
            if kind in (b"invalidate", b"message"):
                self._invalidate(reply[-1])
            elif connection is self.connection and kind != b"tracking-redir-broken":
                self._on_reply(*self.sent.popleft(), reply)

    def _invalidate(self, keys: list[bytes] | None) -> None:
        self.world.count("cache invalidations" if keys else "cache flushes")
        self._invalidated |= dict.fromkeys(keys or [None], self.world.tick())
        self.values = {key: value for key, value in self.values.items() if keys and key not in keys}

    def _on_reply(self, command: list[bytes], sent_seq: int, order: int, reply: Any) -> None:
        if reply == b"QUEUED":
            self._queued.append(command)
            return
        queued, self._queued = self._queued, []
        if isinstance(reply, hiredis.ReplyError):
            if command[0] in (b"HELLO", b"CLIENT", b"MULTI"):
                self.leave()
            return
        if command[0] == b"PING" or (command[0] in (b"GET", b"SET", b"EXEC") and not self._is_readonly):
            if self.listener is None:
                self.snapshots.append((dict(self.values), sent_seq, self.checks.committed_seq))
            self.world.count("cache replies")
        for each, result in zip(queued, reply, strict=True) if command[0] == b"EXEC" else [(command, reply)]:
            self._store(each, result, order)

    def _store(self, command: list[bytes], reply: Any, order: int) -> None:
        if command[0] in (b"SET", b"DEL", b"RENAME", b"HSETEX", b"HPEXPIRE") and self._is_noloop and reply:
            self.values = {key: value for key, value in self.values.items() if key not in command}
        elif command[0] in (b"GET", b"MGET", b"EVAL", b"HGET"):
            command = command[:2] if command[0] == b"HGET" else command
            for key, value in zip(command[1:], reply, strict=True) if command[0] == b"MGET" else [(command[-1], reply)]:
                is_overtaken = max(self._invalidated.get(key, 0), self._invalidated.get(None, 0)) > order
                may_hide_expired = self._is_readonly and value is None
                if not (self.listener and is_overtaken) and not may_hide_expired:
                    self.values[key] = value


class Caches:
    def __init__(self, checks: Checks) -> None:
        self.world = checks.world
        self.hosts = checks.hosts
        self.clients = [Cache(number, checks) for number in range(self.world.options.caches)]

    def start(self) -> None:
        for client in self.clients:
            self.world.after(client.random.random() * 1500, client.step)

    def finish(self, has_converged: Callable[[], bool]) -> None:
        """The cluster has converged, and the other clients are done."""
        for _ in range(3):
            for client in self.clients:
                if client.connection and not client.connection.host.must_serve(client.connection):
                    client.leave()  # Its machine has lost power, which only a request or a keepalive would reveal.
            self._wait_until(lambda: not any(client.sent for client in self.clients), "a request hangs")
            self._wait_until(lambda: has_converged() and all(map(self._is_current, self.clients)), "a cache is stale")
            self.world.count("cache values at the end", sum(len(client.values) for client in self.clients))
            for client in self.clients:
                client.act()
        for client in self.clients:
            client.leave()
        self.world.run_until(self.world.now_ms + SETTLE_MS)
        self._wait_until(lambda: has_converged() and self._is_freed(), "a node keeps tracking after all have left")

    def _is_current(self, client: Cache) -> bool:
        keyspace = self.hosts[0].node.applier.keyspace
        current = {key: string_of(keyspace.lookup(key)) for key in map(str.encode, KEYS)}
        current[CACHED_HASH] = HASH.read(keyspace.lookup(CACHED_HASH)).get(b"cached")
        return all(current[key] == value for key, value in client.values.items())

    def _is_freed(self) -> bool:
        parts = [host.node.services.tracking for host in self.hosts]
        return not any(each.is_active or each.keys.memory or each.prefixes.by_length for each in parts)

    def _wait_until(self, is_done: Callable[[], bool], failure: str) -> None:
        self.world.run_until(self.world.now_ms + WAIT_MS_MAX, is_done)
        if not is_done():
            raise Violation(f"S28 {failure}: {[(each.connection, each.values, each.sent) for each in self.clients]}")

    def check(self, history: History) -> None:
        for client in self.clients if self.world.rolled_back_at is None else []:
            for values, first_seq, last_seq in client.snapshots:
                for key, value in values.items():
                    if all((history.value(key, seq) or None) != value for seq in range(first_seq, last_seq + 1)):
                        raise Violation(f"S28 {client.id} has {key!r} = {value!r}, which is stale at seq {first_seq}")
                self.world.count("cache values checked", len(values))
