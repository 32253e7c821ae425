"""Outgoing peer connections: resolves hostnames and keeps one connection open per peer and channel.

getaddrinfo can block for a minute and cannot be canceled. Each lookup therefore runs in its own daemon thread, so the
caller can time out and the process can exit without waiting. The event loop's resolver is not suitable: it runs only
two lookups at a time, delays process exit, and reports a loop error if a lookup fails after `create_connection` was
canceled.
"""

from __future__ import annotations

import asyncio
import socket
from concurrent.futures import Future
from contextlib import suppress
from threading import Thread
from typing import cast

from kvnode.config.config import Member
from kvnode.runtime.connections import Hub, LinkConnection

DIAL_TIMEOUT_S = 2.0
"""Connection timeout for each of a peer's addresses."""
DIAL_AGAIN_S = (0.05, 0.1, 0.2, 0.4)
"""Delays between connection attempts. The last one repeats."""

PATIENCE_S = 2.0
"""How long to wait for a DNS lookup before using the previous result."""
_NUMERIC = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV

Addresses = tuple[str, ...]
"""One or more IP addresses, in the order in which they should be tried."""


def look_up(host: str) -> Future[Addresses]:
    """Resolve `host` in the background. An IP address resolves immediately. The future fails only with OSError."""
    answer: Future[Addresses] = Future()
    answer.set_running_or_notify_cancel()  # A caller that times out must not cancel the future.
    with suppress(OSError):
        answer.set_result(_ask(host, socket.AI_NUMERICHOST))
        return answer

    def ask() -> None:
        try:
            answer.set_result(_ask(host))
        except OSError as error:
            answer.set_exception(error)

    try:
        Thread(target=ask, name=f"look-up of {host}", daemon=True).start()
    except RuntimeError as error:  # The thread limit has been reached.
        answer.set_exception(OSError(str(error)))
    return answer


def _ask(host: str, flags: int = 0) -> Addresses:
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM, flags=flags)
    except ValueError:  # UnicodeError: a label is empty or longer than 63 characters.
        raise socket.gaierror(socket.EAI_NONAME, "invalid hostname") from None
    return tuple(dict.fromkeys(socket.getnameinfo(address, _NUMERIC)[0] for *_, address in found))


class Name:
    """A hostname that one task resolves repeatedly, with the last successful result as a fallback."""

    def __init__(self, host: str) -> None:
        self.host = host
        self._known: Addresses = ()
        self._answer: Future[Addresses] | None = None

    async def addresses(self) -> Addresses:
        """Resolve the hostname. If the lookup fails or is slow, return the previous result, or () if there is none.

        A slow lookup keeps running, and the next call uses its result.
        """
        answer = self._answer = self._answer or look_up(self.host)
        with suppress(OSError):  # Includes TimeoutError.
            async with asyncio.timeout(PATIENCE_S):
                await asyncio.wrap_future(answer)
        if answer.done():
            self._answer = None
            with suppress(OSError):
                self._known = answer.result()
        return self._known


class Wakeup:
    """Ends the dialers' waits early: when the log is open, and when a peer connects, which may just have restarted."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def wake(self) -> None:
        self._event.set()
        self._event.clear()

    async def wait(self, seconds: float) -> bool:
        """Sleep, and return whether `wake` ended the sleep."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                return await self._event.wait()
        return False


async def _connect(connection: LinkConnection, address: str, port: int) -> None:
    """Connect, or raise OSError.

    A timeout or cancellation can arrive just after `connection_made`, typically after a long turn. uvloop then closes
    the transport without calling `connection_lost` or marking it as closing, and any write to it would raise."""
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(DIAL_TIMEOUT_S):
            await loop.create_connection(lambda: cast(asyncio.Protocol, connection), address, port)
    except (OSError, asyncio.CancelledError):
        if not connection.closed.is_set():
            (connection.secure or connection).connection_lost(None)
        raise


async def keep_dialing(hub: Hub, member: Member, channel: str, wakeup: Wakeup) -> None:
    """Keep a connection to `member` open on `channel`, whenever the current state machine uses that channel."""
    loop = asyncio.get_running_loop()
    name = Name(member.peer_host)
    attempt = 0
    was_woken = False
    while True:
        while hub.machine is None or channel not in hub.machine.channels:
            await wakeup.wait(DIAL_AGAIN_S[0])
        is_urgent = False
        for address in await name.addresses():
            connection = LinkConnection(hub, member, channel)
            try:
                await _connect(connection, address, member.peer_port)
            except OSError:  # Includes TimeoutError. The node logs peer connects and disconnects.
                continue
            before = loop.time()
            await connection.closed.wait()
            is_urgent = connection.is_redial_urgent
            if is_urgent or loop.time() - before > 1:
                attempt, was_woken = 0, False
                break
        if is_urgent:  # After a change of the TLS settings, the member is there, and waits for heartbeats.
            continue
        delay_s = DIAL_AGAIN_S[min(attempt, len(DIAL_AGAIN_S) - 1)]
        if was_woken:  # Otherwise two nodes that refuse each other would wake each other without a pause.
            await asyncio.sleep(delay_s)
            was_woken = False
        else:
            was_woken = await wakeup.wait(delay_s)
        if not was_woken:
            attempt += 1
