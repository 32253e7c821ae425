"""Clients that fill a cache beside the jobs of full_memory.py, and an admin who keeps changing its declaration.

S40: A key disappears only if the log declares it as cache at that point, and never inside a transaction or script.
"""

from __future__ import annotations

from fnmatch import fnmatchcase
from functools import partial
from typing import Any

from kvnode import versions
from kvnode.log.record import Record
from tests.simulation.checks import Checks
from tests.simulation.job_clients import SynchronousClient
from tests.simulation.model import RECEIPTS, Key, effects_of
from tests.simulation.world import Violation

PREFIX = "e:"
STEMS = ("page", "page:lock", "view", "order")
DATABASES = (0, 7)
DECLARATIONS = (
    "SET cache_keys e:page*",
    "SET cache_keys e:page*,e:view:[0-4],e:*:1",
    "SET cache_databases 7",
    "SET maxmemory_policy volatile-lru",
    "SET maxmemory_policy allkeys-lru cache_exempt_keys *queue:*,jobs:*,*users*,e:order*",
    "SET cache_exempt_keys *queue:*,jobs:*,*users*,*lock*",
    "UNSET cache_exempt_keys maxmemory_policy",
    "UNSET cache_keys cache_databases",
)
POLICIES = (
    *(f"SET cache_policy {policy}" for policy in ("volatile-lru", "volatile-ttl", "allkeys-lfu")),
    "SET maxmemory_policy volatile-ttl",
)
"""In any order, these and DECLARATIONS cover no key of the other workloads."""
WRITE_TWICE = "redis.call('SET',KEYS[1],ARGV[1])redis.call('SET',KEYS[2],ARGV[1])return(redis.call('EXISTS',KEYS[1]))"


class CacheWriter(SynchronousClient):
    version = versions.EVICTION

    def __init__(self, number: int, checks: Checks) -> None:
        super().__init__(f"cache writer {number}", checks, 20)
        self.written: dict[Key, int] = {}  # when the last acknowledged write of each key began
        self._database = DATABASES[number % len(DATABASES)]

    def _act(self) -> None:
        if not self._connections:
            self._ask(f"SELECT {self._database}", self.rest)
            return
        key, other = (f"{PREFIX}{self.random.choice(STEMS)}:{self.random.randrange(8)}" for _ in range(2))
        value = "v" * self.random.choice((1, 100, 1000))
        writes = f"SET {key} {value}", f"SET {key} {value} EX {10**10}", f"EVAL {WRITE_TWICE} 2 {key} {other} {value}"
        if self.random.random() < 0.3:
            self._ask(f"GET {key}", self.rest)
        else:
            self._ask(self.random.choice(writes), partial(self._on_written, key, self.world.tick()))

    def _on_written(self, key: str, began: int, reply: Any) -> None:
        if not reply:
            raise Violation(f"S40 {key} has vanished inside a script [{self._host!r}]")
        self.written[self._database, key.encode()] = began
        self.rest()


class Declarer(SynchronousClient):
    version = versions.EVICTION

    def __init__(self, checks: Checks) -> None:
        super().__init__("declarer", checks, checks.world.options.safety_ms / 40)

    def _act(self) -> None:
        node = self._host.node
        has_policies = node is not None and node.applier.keyspace.version >= versions.CACHE_POLICIES
        self._ask(f"CONFIG CLUSTER{self.random.choice(DECLARATIONS + POLICIES * has_policies)}", self.rest)


def _is_declared(settings: dict[bytes, bytes], database: int, key: bytes, has_ttl: bool) -> bool:
    def words(name: bytes) -> list[bytes]:
        return settings.get(b"config:" + name, b"")[1:].split()

    if key == RECEIPTS or any(fnmatchcase(key, pattern) for pattern in words(b"cache_exempt_keys")):
        return False
    policies = words(b"maxmemory_policy")
    if b"%d" % database in words(b"cache_databases") or any(fnmatchcase(key, each) for each in words(b"cache_keys")):
        policies += words(b"cache_policy") or [b"allkeys-lru"]
    return any(each.startswith(b"allkeys") or (has_ttl and each.startswith(b"volatile")) for each in policies)


class Evictions:
    def __init__(self, checks: Checks) -> None:
        self.world, self._hosts = checks.world, checks.hosts
        self._writers = [CacheWriter(number, checks) for number in range(len(DATABASES))]
        self._declarer = Declarer(checks)

    def start(self) -> None:
        for client in (*self._writers, self._declarer):
            client.rest()

    def check(self, records: list[Record]) -> None:
        evicted = self._check_log(records)
        for key, began in (item for writer in self._writers for item in writer.written.items()):
            for host in self._hosts if began > (self.world.rolled_back_at or 0) else ():
                if (host.node.applier.keyspace.lookup_in(*key) is None) != (key in evicted):
                    raise Violation(f"S40 {key} is {'back' if key in evicted else 'gone, but not evicted'} [{host!r}]")

    def _check_log(self, records: list[Record]) -> set[Key]:
        """Return the keys that have not been written since their eviction."""
        settings: dict[bytes, bytes] = {}
        last_verbs: dict[Key, str] = {}
        for seq, entry in (each for record in records for each in enumerate(record.entries, record.first_seq)):
            for database, (verb, *operands) in effects_of(entry):
                if verb == "SETTING":
                    settings[operands[0]] = operands[1]
                elif verb == "EVICT":
                    has_ttl = last_verbs.get((database, operands[0])) == "EXPIREAT"
                    if entry[0] == "TX" or not _is_declared(settings, database, operands[0], has_ttl):
                        raise Violation(f"S40 seq {seq} evicts a key that must stay: {entry} with {settings}")
                    self.world.count("keys evicted")
                if verb in ("SET", "EXPIREAT", "EVICT"):
                    last_verbs[database, operands[0]] = verb
        return {key for key, verb in last_verbs.items() if verb == "EVICT"}
