"""Subscriptions to channels. Each has its own connection, which the clients' `subscribe` method opens.

Safety: a subscription never reconnects, because the messages published in between would be missing unnoticed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from time import monotonic
from typing import Any, Self

from kvclient.errors import SubscriptionLost
from kvclient.replies import INCOMPLETE, ErrorReply
from kvclient.wire import FAILURES, WHY_CLOSED, Link, finish, pack, reason_of

_PING = pack((b"PING",))


@dataclass(frozen=True, slots=True)
class Message:
    """A published message.

    `kind` is "message", "smessage" for a shard channel, or "pmessage" if the channel matched `pattern`.
    """

    kind: str
    channel: bytes
    data: bytes
    pattern: bytes | None = None


class BaseSubscription:
    """The logic of both subscription classes, written once as coroutines (see calls.py).

    `node` is the address of the node. `confirmations` holds its reply for each channel and pattern.
    """

    def __init__(self, link: Link, node_s: float) -> None:
        self.node = str(link.node)
        self.confirmations: list[list[Any]] = []
        self._link = link
        self._messages: deque[Message] = deque()
        self._node_s = node_s
        self._silent_at = monotonic() + node_s
        """When a node that sends nothing gets a PING or, if it already has one, counts as lost."""
        self._has_pinged = False
        self._is_reading = False
        self._is_closed = False
        self._lost = ""

    async def _wait(self, timeout_s: float) -> bool:
        """Wait until the connection has data, like `Link.wait`."""
        raise NotImplementedError

    async def _confirm(self, commands: Sequence[Sequence[bytes]], timeout_s: float) -> ErrorReply | None:
        """Wait for the replies to `commands`. Return the first error, if there is one. Raises one of FAILURES."""
        until = monotonic() + timeout_s
        expected = sum(max(1, len(command) - 1) for command in commands)
        while len(self.confirmations) < expected:
            reply = await self._receive(until)
            if reply is INCOMPLETE:
                raise TimeoutError
            if isinstance(reply, ErrorReply):
                return reply
            self._record(reply)
        return None

    async def _get(self, timeout_s: float | None) -> Message | None:
        if self._is_reading:
            raise RuntimeError("another thread or task is already reading from this subscription")
        until = inf if timeout_s is None else monotonic() + timeout_s
        self._is_reading = True
        try:
            while not (self._messages or self._is_closed or self._lost):
                reply = await self._receive(until)
                if reply is INCOMPLETE:
                    return None
                self._record(reply)
        except FAILURES as failure:
            hint = f"; {WHY_CLOSED}, or if the subscriber falls behind or has missed keyspace events"
            hint = hint if isinstance(failure, ConnectionError) else ""
            self._lost = f"lost the subscription at {self.node} ({reason_of(failure)}) and may miss messages{hint}"
        finally:
            self._is_reading = False
            if self._is_closed or self._lost:
                self._link.close()
        if self._is_closed:
            return None
        if self._lost:
            raise SubscriptionLost(self._lost)
        return self._messages.popleft()

    async def _receive(self, until: float) -> Any:
        """Return the next reply, or INCOMPLETE at the time `until`. Raises one of FAILURES."""
        self._link.drop_if_inherited()
        while (reply := self._link.next_reply()) is INCOMPLETE:
            if await self._wait(max(0.0, min(until, self._silent_at) - monotonic())):
                self._link.receive()
                self._silent_at, self._has_pinged = monotonic() + self._node_s, False
            elif monotonic() >= self._silent_at:
                if self._has_pinged:
                    raise TimeoutError
                self._link.send(_PING)
                self._silent_at, self._has_pinged = monotonic() + self._node_s, True
            elif monotonic() >= until:
                break
        return reply

    def _record(self, reply: Any) -> None:
        match reply:
            case [b"message" | b"smessage" as kind, channel, data]:
                self._messages.append(Message(kind.decode(), channel, data))
            case [b"pmessage", pattern, channel, data]:
                self._messages.append(Message("pmessage", channel, data, pattern))
            case [b"subscribe" | b"psubscribe" | b"ssubscribe", _, _]:
                self.confirmations.append(list(reply))

    def _close(self) -> None:
        self._is_closed = True
        if self._is_reading:
            self._link.shut_down()  # This wakes the reader, which closes the socket.
        else:
            self._link.close()


class Subscription(BaseSubscription):
    """An iterator over published messages, as returned by `KVClient.subscribe`. It ends when it is closed.

    If the connection is lost, every further read raises SubscriptionLost. One thread may read at a time.
    """

    async def _wait(self, timeout_s: float) -> bool:
        return self._link.wait(timeout_s)

    def get(self, timeout_s: float | None = None) -> Message | None:
        """Return the next message, or None after `timeout_s` seconds or if the subscription is closed."""
        try:
            return finish(self._get(timeout_s))
        except KeyboardInterrupt:  # It can occur after data has left the socket, which would leave a gap.
            self._lost = f"the subscription at {self.node} was interrupted and may miss messages"
            self._link.close()
            raise

    def close(self) -> None:
        """End the subscription. Another thread may call this to stop the reader."""
        self._close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Message:
        if (message := self.get()) is None:
            raise StopIteration
        return message

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncSubscription(BaseSubscription):
    """The asyncio version of Subscription. Canceling a read loses no message and keeps the subscription open."""

    async def _wait(self, timeout_s: float) -> bool:
        return await self._link.wait_async(timeout_s)

    async def get(self, timeout_s: float | None = None) -> Message | None:
        """Return the next message, or None after `timeout_s` seconds or if the subscription is closed."""
        return await self._get(timeout_s)

    async def close(self) -> None:
        """End the subscription. Another task may call this to stop the reader."""
        self._close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        if (message := await self.get()) is None:
            raise StopAsyncIteration
        return message

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
