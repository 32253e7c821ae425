"""The application of a mixed run: jobs, a declared cache, client-side caches, readers of the feed and admins.

Each client has a thread. After a timeout or a temporary error, it closes its connections and picks a random member.
The keys are in a database of their own, which the checks of the string workloads ignore.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import count
from random import Random
from threading import Event, Thread
from typing import Any

import hiredis

from kvnode.node.queues.receipts import HOLD_MS
from tests.torture.checks import require
from tests.torture.mixed.admins import Admins
from tests.torture.mixed.cluster import ChangingCluster
from tests.torture.mixed.connection import Connection

DATABASE = 1
LIST, SORTED_SET, RECORDED = b"queue:list", b"queue:sorted", b"recorded"
COUNTER_PREFIX = b"counter:"
COUNTERS = [COUNTER_PREFIX + b"%d" % number for number in range(8)]
PUSHES = (("LPUSH", LIST), ("LPUSH", LIST), ("ZADD", SORTED_SET, 0))
POPS = (("BRPOP", LIST, 1), ("BLPOP", LIST, 1), ("BZPOPMIN", SORTED_SET, 1))
TRACKING_MODES = ((), (), ("BCAST", "PREFIX", COUNTER_PREFIX))
CACHE_POLICIES = "allkeys-lru", "allkeys-lfu", "volatile-lru", "volatile-ttl"
WRITE_PAGE = "redis.call('SETRANGE', KEYS[1], ARGV[1], 'x') if ARGV[2] then redis.call('EXPIRE', KEYS[1], ARGV[2]) end"
PAGE_PREFIX, PAGES, PAGE_BYTES = b"page:", 16, 256 * 1024
LASTING_PAGE = PAGE_PREFIX + b"0"
"""Only this page has no TTL."""
WORKER_USER = "worker"
ADD_WORKER_USER = "ACL", "SETUSER", WORKER_USER, "on", ">secret", "~*", "+@all", "-@admin"
STEP_S = 0.03
RECONNECT_S = 0.2
WORK_S_MAX = 0.1
"""The time between a pop and its record. It lets most faults meet a job that only its receipt protects."""
NOTICE_MS = 300
"""A worker must send its record this long before its node would confirm the pop."""

Connect = Callable[[], Connection]
Role = Callable[[Connect, Random], None]


def seq_of(cursor: bytes) -> int:
    return int(cursor.partition(b"-")[0])


class Application:
    """Keeps what its clients have seen, across all rounds."""

    def __init__(self, cluster: ChangingCluster, request_timeout_ms: int) -> None:
        self.socket_timeout_s = request_timeout_ms / 1000 + 1  # As in the manual's settings for Celery.
        self.pushed: set[bytes] = set()
        """The jobs whose push was acknowledged."""
        self.dropped: dict[bytes, str] = {}
        """Why a worker last gave up each job."""
        self.counters = dict.fromkeys(COUNTERS, 0)
        """The last acknowledged values."""
        self.cursor = b"1"
        self.changes: list[list[Any]] = []
        """The feed up to `cursor`."""
        self.copies: list[tuple[int, dict[bytes, bytes]]] = []
        """The counters at a seq, according to a reader that began with a snapshot."""
        self.counts: Counter[str] = Counter()
        self.faults: list[str] = []
        self._cluster = cluster
        self._prompt_s = (min(HOLD_MS, request_timeout_ms / 4) - NOTICE_MS) / 1000
        self._kept: set[bytes] = set()
        self._pages: set[bytes] = set()
        self._numbers = count()
        self._is_done = Event()
        self._admins = Admins(self.counts)

    @property
    def owed(self) -> set[bytes]:
        """The jobs that the cluster must have."""
        return self.pushed - self._kept

    @contextmanager
    def running(self, seed: str, *, only_workers: bool = False) -> Iterator[None]:
        workers: list[Role] = [partial(self._work, pop) for pop in POPS * 2]
        roles: list[Role] = [
            self._produce,
            self._count,
            self._follow,
            self._copy,
            self._fill,
            self._view_usage,
            *workers,
        ]
        roles += [partial(self._cache, mode) for mode in TRACKING_MODES]
        roles += [
            partial(self._administer, task) for task in (self._admins.grant_and_revoke, self._admins.change_setting)
        ]
        roles = workers if only_workers else roles
        threads = [Thread(target=self._run, args=(role, Random(f"{seed} {at}"))) for at, role in enumerate(roles)]
        self._is_done.clear()
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self._is_done.set()
            for thread in threads:
                thread.join()

    def _run(self, role: Role, random: Random) -> None:
        while not self._is_done.wait(RECONNECT_S):
            node = random.choice(self._cluster.ids)
            try:
                with ExitStack() as stack:
                    role(partial(self._connect, stack, node), random)
            except OSError:
                continue
            except Exception as error:  # The checks report it as a violation.
                self.faults.append(f"a client of {node}: {error!r}")
                return

    def _connect(self, stack: ExitStack, node: str) -> Connection:
        connection = stack.enter_context(closing(Connection(self._cluster, node, self.socket_timeout_s)))
        connection.ask("SELECT", DATABASE)
        return connection

    def _administer(self, task: Callable[..., None], connect: Connect, random: Random) -> None:
        with ExitStack() as stack:
            task(connect(), self._connect(stack, random.choice(self._cluster.ids)), random)

    # Jobs

    def _produce(self, connect: Connect, random: Random) -> None:
        connection = connect()
        while not self._is_done.wait(STEP_S):
            job = b"job%d" % next(self._numbers)
            connection.ask(*random.choice(PUSHES), job)
            self.pushed.add(job)

    def _view_usage(self, connect: Connect, random: Random) -> None:
        """The set makes the two keys queues of Sidekiq."""
        connection = connect()
        connection.ask("SADD", "queues", *(key.removeprefix(b"queue:") for key in (LIST, SORTED_SET)))
        self.counts["usage reports"] += connection.ask("USAGE", 0) is not None
        self._is_done.wait(random.random())

    def _work(self, pop: tuple[Any, ...], connect: Connect, random: Random) -> None:
        """Record each job on the same connection, like RQ, or on a second, like Celery. Drop it if that fails.

        Half of the workers log in as the cluster's `worker_user`."""
        popping = connect()
        recording = connect() if random.random() < 0.5 else popping
        for connection in {popping, recording} if random.random() < 0.5 else ():
            connection.ask("AUTH", WORKER_USER, "secret")
        while not self._is_done.is_set():
            if reply := popping.ask(*pop):
                time.sleep(random.uniform(0, WORK_S_MAX))
                self._record(recording, reply[1], popping.silent_s)

    def _record(self, connection: Connection, job: bytes, popped_s: float) -> None:
        """A receipt only protects a prompt worker. One that a busy machine has delayed keeps its job."""
        sent_s = 0.0
        try:
            connection.send("SADD", RECORDED, job)
            sent_s = time.monotonic()
            self.counts["jobs recorded" if connection.receive() else "jobs repeated"] += 1
        except OSError as error:
            if (sent_s or time.monotonic()) - popped_s < self._prompt_s:
                self.dropped[job] = f"dropped at {connection.node} after {error!r}"
                self.counts["jobs dropped"] += 1
            else:
                self._kept.add(job)
                self.counts["jobs kept by late workers"] += 1
            raise

    # Caches

    def _fill(self, connect: Connect, random: Random) -> None:
        """Write pages, which a leader must evict, and change the policy and the exemption. No write may get -OOM."""
        connection = connect()
        exempt, policy = b"%b%d" % (PAGE_PREFIX, random.randrange(PAGES)), random.choice(CACHE_POLICIES)
        connection.ask("CONFIG", "CLUSTERSET", "cache_exempt_keys", exempt, "cache_policy", policy)
        while not self._is_done.wait(3 * STEP_S):
            key = b"%b%d" % (PAGE_PREFIX, random.randrange(PAGES))
            try:
                # The log holds only the last byte of the page.
                evicted = key in self._pages and not connection.ask("EXISTS", key)
                connection.ask("EVAL", WRITE_PAGE, 1, key, PAGE_BYTES, *[10**8] * (key != LASTING_PAGE))
            except ConnectionError as error:
                require(not str(error).startswith("OOM"), f"{key!r} got {error}")
                raise
            self._pages.add(key)
            self.counts["evictions"] += evicted

    def _count(self, connect: Connect, random: Random) -> None:
        connection = connect()
        while not self._is_done.wait(STEP_S):
            key = random.choice(COUNTERS)
            value = connection.ask("INCR", key)
            require(value > self.counters[key], f"INCR {key!r} returned {value} after {self.counters[key]}")
            self.counters[key] = value

    def _cache(self, mode: tuple[Any, ...], connect: Connect, random: Random) -> None:
        """Every reply must follow the invalidations of all writes that were acknowledged before its request."""
        connection = connect()
        connection.ask("HELLO", 3)
        connection.ask("CLIENT", "TRACKING", "ON", *mode)
        cache: dict[bytes, int] = {}
        while not self._is_done.wait(2 * STEP_S):
            acknowledged, key = dict(self.counters), random.choice(COUNTERS)
            is_hit = key in cache
            reply = connection.ask("PING") if is_hit else connection.ask("GET", key)
            while connection.invalidations:
                for invalid in connection.invalidations.pop() or COUNTERS:
                    self.counts["invalidations"] += cache.pop(invalid, None) is not None
            if not is_hit:
                cache[key] = int(reply or 0)
            stale = {key: (value, acknowledged[key]) for key, value in cache.items() if value < acknowledged[key]}
            require(not stale, f"the cache is stale (cached, acknowledged): {stale}")

    # The feed

    def _follow(self, connect: Connect, random: Random) -> None:
        connection = connect()
        while not self._is_done.wait(2 * STEP_S):
            self.read_feed(connection, "COUNT", random.choice((1, 20, 1000)), "BLOCK", 500)

    def read_feed(self, connection: Connection, *options: str | int) -> None:
        self.cursor, changes = _page(connection, self.cursor, *options)
        self.changes += changes
        self.counts["changes"] += len(changes)

    def _copy(self, connect: Connect, random: Random) -> None:
        """Load a snapshot in small pages, and follow it for a while."""
        connection, cursor = connect(), b"0"
        copy: dict[bytes, bytes] = {}
        while not self._is_done.wait(4 * STEP_S):
            cursor, changes = _page(connection, cursor, "PREFIX", COUNTER_PREFIX, "COUNT", 3)
            copy |= {key: arguments[0] for _, _, _, _, key, *arguments in changes if key}
            if seq_of(cursor):
                self.copies.append((seq_of(cursor), dict(copy)))
                self.counts["copies"] += 1
                if random.random() < 0.1:
                    return


def _page(connection: Connection, cursor: bytes, *options: str | bytes | int) -> Any:
    try:
        return connection.ask("CHANGES", cursor, *options)
    except hiredis.ReplyError as error:
        if str(error).startswith("COMPACTED"):  # This member has installed a checkpoint. Another has the log.
            raise ConnectionError(str(error)) from error
        raise
