"""The synchronous client and the asyncio client.

Both have one method for each command in requests.py and collection_requests.py. They differ only in how they wait for
the network.
"""

from __future__ import annotations

import asyncio
import os
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from functools import partial
from math import inf
from time import monotonic
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

from kvclient import collection_requests, requests
from kvclient.calls import LINKS_MAX, Calls, NodeStatus, document_method
from kvclient.errors import NotApplied
from kvclient.feed import AsyncChangeFeed, ChangeFeed
from kvclient.pipeline import Pipeline
from kvclient.request_base import Argument, Arguments, Request
from kvclient.subscription import AsyncSubscription, Subscription
from kvclient.tls import TLS
from kvclient.wire import Link, Timeouts, finish, in_background

T = TypeVar("T")
P = ParamSpec("P")


def _method(request: Callable[P, Request[T]]) -> Callable[Concatenate[KVClient, P], T]:
    def method(client: KVClient, /, *args: P.args, **options: P.kwargs) -> T:
        return client.execute(request(*args, **options))

    return document_method(method, request)


class KVClient(Calls):
    """A synchronous client for a kvnode cluster. It is thread-safe and can be used after a fork.

    `nodes` is a "host:port" address, a list of addresses, or a comma-separated string. It defaults to the environment
    variable KVCLIENT_NODES, then to KVNODE_CLUSTER, then to ports 3000 to 3002 on localhost. An invalid address raises
    ValueError. `timeouts` overrides the default Timeouts. The client connects when it sends its first command.

    `db` is the database. It defaults to the one in an address such as redis://host:port/1, then to the environment
    variable KVCLIENT_DB, then to 0.

    `username` and `password` default to those in an address such as redis://user:password@host, then to KVCLIENT_USER
    and KVCLIENT_PASSWORD or KVCLIENT_PASSWORD_FILE. The default user's password also defaults to KVNODE_PASSWORD.

    `tls` is a bool, a TLS or an ssl.SSLContext. By default, TLS is turned on by a rediss:// URL, or by
    KVCLIENT_TLS and the variables that TLS describes. The node's certificate and hostname are verified.

    The client learns the cluster's current members and fails over to them, unless `discover` is false or it connects
    through a proxy. Given a single address, it uses only that node until the node is removed from the cluster.

    `cluster_identity` pins the cluster: only nodes with that `cluster_identity` in INFO raft get commands. It defaults
    to KVCLIENT_CLUSTER_IDENTITY, and "" pins nothing.

    Keys and values can be bytes, str (encoded as UTF-8) or int, and other types raise TypeError. They are returned as
    bytes. A failed command raises CommandError, NotApplied or Unknown (see `kvclient.errors`).
    """

    async def _wait_for_one(self, openings: list[Future[str]], timeout_s: float) -> None:
        wait(openings, timeout_s, FIRST_COMPLETED)

    async def _ask(self, link: Link, command: bytes, timeout_s: float, count: int = 1) -> Any:
        return link.ask(command, timeout_s, count)

    def execute(self, request: Request[T], *, only: str | None = None) -> T:
        """Execute a request from `kvclient.requests`. If `only` is given, send it to that address only."""
        return finish(self._execute(request, only))

    def close(self) -> None:
        """Close the idle connections. The client reconnects if it is used again."""
        self._close_idle()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def scan(self, match: Argument | None = None, count: int | None = None) -> Iterator[bytes]:
        """Iterate over all keys, or over those that match the glob pattern `match`.

        Each SCAN request examines about `count` keys. A key may be returned more than once.
        """
        cursor = b"0"
        while True:
            cursor, keys = self.execute(requests.scan(cursor, match, count))
            yield from keys
            if cursor == b"0":
                return

    def pipeline(self) -> Pipeline:
        """Return a Pipeline, which queues commands and executes them as one transaction."""
        return Pipeline(self.execute)

    def subscribe(
        self, channels: Arguments = (), *, patterns: Arguments = (), shard_channels: Arguments = ()
    ) -> Subscription:
        """Subscribe on a new connection, and return an iterator over the messages that are published from now on.

        Each argument is one name or several. Close the subscription when you are done, or use it in `with`.
        """
        return finish(self._subscribe(Subscription, channels, patterns, shard_channels))

    def changes(
        self,
        prefix: Argument = b"",
        *,
        cursor: Argument = "$",
        follow: bool = True,
        count: int | None = None,
        keys_only: bool = False,
        retry_s: float = inf,
    ) -> ChangeFeed:
        """Return an iterator over pages of the committed changes to the keys that start with `prefix`, in any database.

        `cursor` is "$" for the changes after this call, "0" for a snapshot first, or the cursor of an earlier page.
        Without changes, an empty page arrives about once a second. If `follow` is false, the iteration ends once it has
        returned everything that was committed before this call. `count` and `keys_only` are the options of CHANGES.

        Once a node has answered, the feed outlasts failures. It raises NotApplied only after it has tried all nodes for
        at least `retry_s` seconds. Compacted and Diverged mean that the cursor cannot be continued.
        """
        return finish(ChangeFeed(self, prefix, cursor, count, keys_only, retry_s)._open(follow))

    def status(self, nodes: str | Sequence[str] | None = None) -> list[NodeStatus]:
        """Query the configured nodes, or else `nodes`, in parallel and return a NodeStatus for each.

        Once a configured node has been removed from the cluster, the default is the current voters.
        """
        asked = self._choose_nodes(nodes)
        answers = [in_background(partial(finish, self._status(node))) for node in asked]
        return [answer.result() for answer in answers]

    command = _method(requests.command)
    ping = _method(requests.ping)
    get = _method(requests.get)
    set = _method(requests.set)
    set_get = _method(requests.set_get)
    upd = _method(requests.upd)
    getdel = _method(requests.getdel)
    append = _method(requests.append)
    strlen = _method(requests.strlen)
    incr = _method(requests.incr)
    decr = _method(requests.decr)
    delete = _method(requests.delete)
    exists = _method(requests.exists)
    mget = _method(requests.mget)
    mset = _method(requests.mset)
    keys = _method(requests.keys)
    range = _method(requests.range)
    dbsize = _method(requests.dbsize)
    flushall = _method(requests.flushall)
    info = _method(requests.info)
    type = _method(requests.type)
    expire = _method(requests.expire)
    pexpire = _method(requests.pexpire)
    expireat = _method(requests.expireat)
    pexpireat = _method(requests.pexpireat)
    persist = _method(requests.persist)
    ttl = _method(requests.ttl)
    pttl = _method(requests.pttl)
    hset = _method(requests.hset)
    hget = _method(requests.hget)
    hmget = _method(requests.hmget)
    hgetall = _method(requests.hgetall)
    hdel = _method(requests.hdel)
    hlen = _method(requests.hlen)
    hincrby = _method(requests.hincrby)
    rename = _method(requests.rename)
    eval = _method(requests.eval)
    flushdb = _method(requests.flushdb)
    publish = _method(requests.publish)
    spublish = _method(requests.spublish)
    lpush = _method(collection_requests.lpush)
    rpush = _method(collection_requests.rpush)
    lpop = _method(collection_requests.lpop)
    rpop = _method(collection_requests.rpop)
    blpop = _method(collection_requests.blpop)
    brpop = _method(collection_requests.brpop)
    lmove = _method(collection_requests.lmove)
    blmove = _method(collection_requests.blmove)
    llen = _method(collection_requests.llen)
    lindex = _method(collection_requests.lindex)
    lrange = _method(collection_requests.lrange)
    lrem = _method(collection_requests.lrem)
    ltrim = _method(collection_requests.ltrim)
    sadd = _method(collection_requests.sadd)
    srem = _method(collection_requests.srem)
    spop = _method(collection_requests.spop)
    scard = _method(collection_requests.scard)
    sismember = _method(collection_requests.sismember)
    smembers = _method(collection_requests.smembers)
    sinter = _method(collection_requests.sinter)
    sunion = _method(collection_requests.sunion)
    sdiff = _method(collection_requests.sdiff)
    zadd = _method(collection_requests.zadd)
    zincrby = _method(collection_requests.zincrby)
    zrem = _method(collection_requests.zrem)
    zremrangebyscore = _method(collection_requests.zremrangebyscore)
    zcard = _method(collection_requests.zcard)
    zcount = _method(collection_requests.zcount)
    zscore = _method(collection_requests.zscore)
    zrank = _method(collection_requests.zrank)
    zrange = _method(collection_requests.zrange)
    zrangebyscore = _method(collection_requests.zrangebyscore)
    zpopmin = _method(collection_requests.zpopmin)
    zpopmax = _method(collection_requests.zpopmax)
    bzpopmin = _method(collection_requests.bzpopmin)
    bzpopmax = _method(collection_requests.bzpopmax)
    xadd = _method(collection_requests.xadd)
    xlen = _method(collection_requests.xlen)
    xrange = _method(collection_requests.xrange)
    xrevrange = _method(collection_requests.xrevrange)
    xdel = _method(collection_requests.xdel)
    xtrim = _method(collection_requests.xtrim)
    xread = _method(collection_requests.xread)
    xgroup_create = _method(collection_requests.xgroup_create)
    xreadgroup = _method(collection_requests.xreadgroup)
    xack = _method(collection_requests.xack)
    xautoclaim = _method(collection_requests.xautoclaim)


def _async_method(request: Callable[P, Request[T]]) -> Callable[Concatenate[AsyncKVClient, P], Coroutine[Any, Any, T]]:
    async def method(client: AsyncKVClient, /, *args: P.args, **options: P.kwargs) -> T:
        return await client.execute(request(*args, **options))

    return document_method(method, request)


class AsyncKVClient(Calls):
    """An asyncio client with the same arguments, methods and errors as KVClient.

    Any number of tasks in one event loop can share a client. A forked child can use an inherited client in a new event
    loop.

    Canceling a call closes its connection, and the outcome of its command is unknown. A blocked command stops waiting.
    """

    def __init__(
        self,
        nodes: str | Sequence[str] | None = None,
        *,
        db: int | None = None,
        timeouts: Timeouts | None = None,
        username: str | bytes | None = None,
        password: str | bytes | None = None,
        tls: bool | TLS | ssl.SSLContext | None = None,
        discover: bool = True,
        cluster_identity: str | None = None,
    ) -> None:
        super().__init__(
            nodes,
            db=db,
            timeouts=timeouts,
            username=username,
            password=password,
            tls=tls,
            discover=discover,
            cluster_identity=cluster_identity,
        )
        self._pid = os.getpid()
        self._slots = asyncio.Semaphore(LINKS_MAX)

    async def _wait_for_one(self, openings: list[Future[str]], timeout_s: float) -> None:
        waiting = list(map(asyncio.wrap_future, openings))
        try:
            await asyncio.wait(waiting, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for opening in waiting:
                opening.cancel()  # Cancels only the wrapper: the connection attempt may outlive the event loop.

    async def _ask(self, link: Link, command: bytes, timeout_s: float, count: int = 1) -> Any:
        return await link.ask_async(command, timeout_s, count)

    async def execute(self, request: Request[T], *, only: str | None = None) -> T:
        """Execute a request from `kvclient.requests`. If `only` is given, send it to that address only."""
        deadline = monotonic() + self.timeouts.call_s
        if request.blocks_s:  # If blocked calls held the slots, the write that they wait for could not be sent.
            return await self._execute(request, only, deadline)
        if self._pid != os.getpid():  # The parent's tasks will never release their slots in this process.
            self._pid, self._slots = os.getpid(), asyncio.Semaphore(LINKS_MAX)
        slots = self._slots
        try:
            async with asyncio.timeout(self.timeouts.call_s if slots.locked() else None):
                await slots.acquire()
        except TimeoutError:
            raise NotApplied(f"timed out waiting for a connection: {LINKS_MAX} calls are in flight") from None
        try:
            return await self._execute(request, only, deadline)
        finally:
            slots.release()

    async def close(self) -> None:
        """Close the idle connections. The client can be used again, including from another event loop."""
        self._slots = asyncio.Semaphore(LINKS_MAX)
        self._close_idle()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def scan(self, match: Argument | None = None, count: int | None = None) -> AsyncIterator[bytes]:
        """Iterate over all keys, or over those that match the glob pattern `match`.

        Each SCAN request examines about `count` keys. A key may be returned more than once.
        """
        cursor = b"0"
        while True:
            cursor, keys = await self.execute(requests.scan(cursor, match, count))
            for key in keys:
                yield key
            if cursor == b"0":
                return

    def pipeline(self) -> Pipeline:
        """Return a Pipeline, which queues commands and executes them as one transaction."""
        return Pipeline(self.execute)

    async def subscribe(
        self, channels: Arguments = (), *, patterns: Arguments = (), shard_channels: Arguments = ()
    ) -> AsyncSubscription:
        """Subscribe on a new connection, and return an iterator over the messages that are published from now on.

        Each argument is one name or several. Close the subscription when you are done, or use it in `async with`.
        """
        return await self._subscribe(AsyncSubscription, channels, patterns, shard_channels)

    async def changes(
        self,
        prefix: Argument = b"",
        *,
        cursor: Argument = "$",
        follow: bool = True,
        count: int | None = None,
        keys_only: bool = False,
        retry_s: float = inf,
    ) -> AsyncChangeFeed:
        """Like `KVClient.changes`. Write `async for page in await client.changes(…)`."""
        return await AsyncChangeFeed(self, prefix, cursor, count, keys_only, retry_s)._open(follow)

    async def status(self, nodes: str | Sequence[str] | None = None) -> list[NodeStatus]:
        """Query the configured nodes, or else `nodes`, in parallel and return a NodeStatus for each.

        Once a configured node has been removed from the cluster, the default is the current voters.
        """
        asked = self._choose_nodes(nodes)
        return list(await asyncio.gather(*map(self._status, asked)))

    command = _async_method(requests.command)
    ping = _async_method(requests.ping)
    get = _async_method(requests.get)
    set = _async_method(requests.set)
    set_get = _async_method(requests.set_get)
    upd = _async_method(requests.upd)
    getdel = _async_method(requests.getdel)
    append = _async_method(requests.append)
    strlen = _async_method(requests.strlen)
    incr = _async_method(requests.incr)
    decr = _async_method(requests.decr)
    delete = _async_method(requests.delete)
    exists = _async_method(requests.exists)
    mget = _async_method(requests.mget)
    mset = _async_method(requests.mset)
    keys = _async_method(requests.keys)
    range = _async_method(requests.range)
    dbsize = _async_method(requests.dbsize)
    flushall = _async_method(requests.flushall)
    info = _async_method(requests.info)
    type = _async_method(requests.type)
    expire = _async_method(requests.expire)
    pexpire = _async_method(requests.pexpire)
    expireat = _async_method(requests.expireat)
    pexpireat = _async_method(requests.pexpireat)
    persist = _async_method(requests.persist)
    ttl = _async_method(requests.ttl)
    pttl = _async_method(requests.pttl)
    hset = _async_method(requests.hset)
    hget = _async_method(requests.hget)
    hmget = _async_method(requests.hmget)
    hgetall = _async_method(requests.hgetall)
    hdel = _async_method(requests.hdel)
    hlen = _async_method(requests.hlen)
    hincrby = _async_method(requests.hincrby)
    rename = _async_method(requests.rename)
    eval = _async_method(requests.eval)
    flushdb = _async_method(requests.flushdb)
    publish = _async_method(requests.publish)
    spublish = _async_method(requests.spublish)
    lpush = _async_method(collection_requests.lpush)
    rpush = _async_method(collection_requests.rpush)
    lpop = _async_method(collection_requests.lpop)
    rpop = _async_method(collection_requests.rpop)
    blpop = _async_method(collection_requests.blpop)
    brpop = _async_method(collection_requests.brpop)
    lmove = _async_method(collection_requests.lmove)
    blmove = _async_method(collection_requests.blmove)
    llen = _async_method(collection_requests.llen)
    lindex = _async_method(collection_requests.lindex)
    lrange = _async_method(collection_requests.lrange)
    lrem = _async_method(collection_requests.lrem)
    ltrim = _async_method(collection_requests.ltrim)
    sadd = _async_method(collection_requests.sadd)
    srem = _async_method(collection_requests.srem)
    spop = _async_method(collection_requests.spop)
    scard = _async_method(collection_requests.scard)
    sismember = _async_method(collection_requests.sismember)
    smembers = _async_method(collection_requests.smembers)
    sinter = _async_method(collection_requests.sinter)
    sunion = _async_method(collection_requests.sunion)
    sdiff = _async_method(collection_requests.sdiff)
    zadd = _async_method(collection_requests.zadd)
    zincrby = _async_method(collection_requests.zincrby)
    zrem = _async_method(collection_requests.zrem)
    zremrangebyscore = _async_method(collection_requests.zremrangebyscore)
    zcard = _async_method(collection_requests.zcard)
    zcount = _async_method(collection_requests.zcount)
    zscore = _async_method(collection_requests.zscore)
    zrank = _async_method(collection_requests.zrank)
    zrange = _async_method(collection_requests.zrange)
    zrangebyscore = _async_method(collection_requests.zrangebyscore)
    zpopmin = _async_method(collection_requests.zpopmin)
    zpopmax = _async_method(collection_requests.zpopmax)
    bzpopmin = _async_method(collection_requests.bzpopmin)
    bzpopmax = _async_method(collection_requests.bzpopmax)
    xadd = _async_method(collection_requests.xadd)
    xlen = _async_method(collection_requests.xlen)
    xrange = _async_method(collection_requests.xrange)
    xrevrange = _async_method(collection_requests.xrevrange)
    xdel = _async_method(collection_requests.xdel)
    xtrim = _async_method(collection_requests.xtrim)
    xread = _async_method(collection_requests.xread)
    xgroup_create = _async_method(collection_requests.xgroup_create)
    xreadgroup = _async_method(collection_requests.xreadgroup)
    xack = _async_method(collection_requests.xack)
    xautoclaim = _async_method(collection_requests.xautoclaim)
