"""The change feed, which the clients' `changes` method opens. It repeats CHANGES over the pooled connections.

Safety: the cursor moves only when a page is handed to the caller, so a failed or canceled call can be repeated at any
node without skipping or repeating a change.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import Any, Self

from kvclient.attempts import Attempts
from kvclient.calls import Calls
from kvclient.errors import CommandError, Compacted, KVError, NotApplied, Unknown, from_reply
from kvclient.nodes import Node
from kvclient.request_base import Argument, as_options, build, encode
from kvclient.wire import finish, reason_of

BLOCK_MS = 1_000
"""Each call waits only this long, so that the feed notices a frozen node and its caller regains control."""
PAUSE_S_MIN, PAUSE_S_MAX = 0.05, 1.0
PATIENCE_MAX = 16


@dataclass(frozen=True, slots=True)
class Change:
    """One committed effect, such as the verb "SET" with the value in `args`. See docs/reference/CHANGE_FEED.md.

    The changes of one command, transaction or script share a `seq`. `key` is None for FLUSHDB, FLUSHALL and READY.
    """

    seq: int
    time_ms: int
    db: int
    verb: str
    key: bytes | None
    args: tuple[bytes | int, ...]


@dataclass(frozen=True, slots=True)
class ChangePage:
    """The changes of zero or more whole transactions, and the cursor that continues after them."""

    cursor: str
    changes: list[Change]

    @property
    def seq(self) -> int:
        """The seq up to which the feed has returned all changes. It is 0 until a snapshot is complete."""
        return int(self.cursor.partition("-")[0])


def _decode(reply: Any) -> ChangePage:
    cursor, rows = reply[1] if isinstance(reply[0], int) else reply  # With CLIENT REPLYSEQ ON, a seq comes first.
    changes = [Change(seq, ms, db, verb.decode(), key, tuple(args)) for seq, ms, db, verb, key, *args in rows]
    return ChangePage(cursor.decode(), changes)


class _Round(Attempts):
    """Tries every node once. Each adds `call_s` to the deadline, so that slow nodes cannot hide one that works.

    `patience` multiplies the timeouts. `lacking` has the errors of the nodes that lack the log or the command.
    """

    def __init__(self, nodes: Sequence[Node], call_s: float, patience: int) -> None:
        super().__init__(nodes, 0, is_read=True, deadline=time.monotonic() + patience * call_s * len(nodes))
        self.lacking: list[KVError] = []
        self.has_found_cluster = self.has_timed_out = False
        self._patience = patience

    @property
    def is_hopeless(self) -> bool:
        return len(self.lacking) == len(self._failures)

    def time_left(self, now: float, at_most: float) -> float:
        return super().time_left(now, self._patience * at_most)

    def lost(self, node: Node, reason: object) -> None:
        self.has_found_cluster = True
        self.has_timed_out |= reason == reason_of(TimeoutError())
        super().lost(node, reason)

    def error_reply(self, node: Node, text: str) -> None:
        error = from_reply(text)
        if isinstance(error, Compacted):
            self.lacking.append(Compacted(text, address=str(node)))
        elif text.startswith("ERR unknown command"):
            text = "ERR unknown command 'CHANGES'; the server must be kvnode 0.4.0 or newer"
            self.lacking.append(CommandError(text, address=str(node)))
        elif type(error) in (NotApplied, Unknown):
            self.has_found_cluster = True
        else:
            super().error_reply(node, text)
            return
        self._is_admitted = True
        self.not_applied(node, text)


class BaseFeed:
    """The logic of both feed classes, written once as coroutines (see calls.py)."""

    def __init__(
        self, client: Calls, prefix: Argument, cursor: Argument, count: int | None, keys_only: bool, retry_s: float
    ) -> None:
        self._client = client
        if cursor is None:
            raise TypeError('cursor cannot be None; pass "0" to start with a snapshot, or "$" to start now')
        self._cursor = encode(cursor).decode(errors="replace").strip()
        self._options: list[Argument] = ["PREFIX", encode(prefix), *as_options(count=count, keysonly=bool(keys_only))]
        self._retry_s = retry_s
        self._end_seq = inf
        self._patience = 1  # the factor on each node's timeout, which doubles after a round with a timeout
        self._has_found_cluster = self._is_reading = self._is_over = False

    @property
    def cursor(self) -> str:
        """Where the next page starts. It is never `$`."""
        return self._cursor

    @property
    def end_seq(self) -> int | None:
        """The seq at which the iteration ends, or None if the feed follows. The last page may go beyond it."""
        return None if self._end_seq == inf else int(self._end_seq)

    def close(self) -> None:
        """End the iteration. Another thread or task may call this; a read in progress then returns a last page."""
        self._is_over = True

    async def _sleep(self, seconds: float) -> None:
        raise NotImplementedError

    async def _open(self, follow: bool) -> Self:
        now = await self._fetch("$")
        if self._cursor == "$":  # Safety: each later call would take `$` for a later position.
            self._cursor = now.cursor
        if follow:
            self._options += ["BLOCK", BLOCK_MS]
        else:
            self._end_seq = now.seq
        return self

    async def _next(self) -> ChangePage:
        if self._is_reading:
            raise RuntimeError("another thread or task is already reading from this feed")
        self._is_reading = True
        try:
            page = await self._fetch(self._cursor)
            self._cursor = page.cursor
            if page.seq >= self._end_seq:
                self.close()
            return page
        finally:
            self._is_reading = False

    async def _fetch(self, cursor: str) -> ChangePage:
        client, request = self._client, build(_decode, "CHANGES", cursor, *self._options)
        give_up_at, compacted_at, pause_s = time.monotonic() + self._retry_s, inf, PAUSE_S_MIN
        while not self._is_over:
            attempts = _Round(client._discovery.order, client.timeouts.call_s, self._patience)
            try:
                page = await client._execute(request, None, attempts=attempts)
            except NotApplied as error:
                if type(error) is not NotApplied:  # Waiting does not fix a password, a permission or a certificate.
                    raise
                now = time.monotonic()
                self._has_found_cluster |= attempts.has_found_cluster
                if attempts.has_timed_out:  # A very large page may take longer than `node_s` at every node.
                    self._patience = min(2 * self._patience, PATIENCE_MAX)
                if compacted := [each for each in attempts.lacking if isinstance(each, Compacted)]:
                    compacted_at = min(compacted_at, now)  # A node that is restarting may still have the log.
                    if attempts.is_hopeless or now >= compacted_at + client.timeouts.call_s:
                        raise compacted[0] from None
                elif attempts.is_hopeless:
                    raise attempts.lacking[0] from None
                elif now >= give_up_at or not self._has_found_cluster:
                    raise
            else:
                self._has_found_cluster, self._patience = True, 1
                return page
            await self._sleep(pause_s)
            pause_s = min(2 * pause_s, PAUSE_S_MAX)
        return ChangePage(cursor, [])


class ChangeFeed(BaseFeed):
    """An iterator over pages of changes, as returned by `KVClient.changes`. One thread may read at a time.

    It holds no connection between pages, so closing it is optional. After an error, it continues where it was.
    """

    async def _sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - the synchronous client never suspends

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> ChangePage:
        if self._is_over:
            raise StopIteration
        return finish(self._next())


class AsyncChangeFeed(BaseFeed):
    """The asyncio version of ChangeFeed. Canceling a read loses no change."""

    async def _sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> ChangePage:
        if self._is_over:
            raise StopAsyncIteration
        return await self._next()
