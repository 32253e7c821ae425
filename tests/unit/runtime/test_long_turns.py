"""Tests how the runtime uses its links during and after a turn that blocks the event loop."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import uvloop

from kvnode.access.state import Access
from kvnode.config.config import Config
from kvnode.node import events as ev
from kvnode.node.turn import Outputs
from kvnode.runtime.connections import LinkConnection
from kvnode.runtime.loop import Runtime

HEARTBEAT_MS = 5


@asynccontextmanager
async def connected_runtime(sock: socket.socket) -> AsyncIterator[tuple[Runtime, LinkConnection]]:
    """Yield a runtime with one link, on `sock`. It has no state machine yet."""
    loop = asyncio.get_running_loop()
    runtime = Runtime(Config("A", Path("data"), (), heartbeat_ms=HEARTBEAT_MS), Access(), loop, None)
    link: Any = LinkConnection(runtime.hub)
    link.raw, _ = await loop.create_connection(asyncio.Protocol, sock=sock)
    link.transport, link.is_new = link.raw, False
    link.transport.set_protocol(link)
    runtime.hub.links[link.id] = link
    try:
        yield runtime, link
    finally:
        runtime.hub.machine = None
        link.transport.abort()
        await link.closed.wait()


@pytest.mark.system
def test_a_heartbeat_is_sent_in_order_without_returning_to_the_event_loop() -> None:
    async def run(ours: socket.socket, theirs: socket.socket) -> None:
        async with connected_runtime(ours) as (runtime, link):
            limits = link.transport.get_write_buffer_limits()
            link.transport.write(b"buffered ")
            runtime.resend({link.id: b"heartbeat", link.id + 1: b"for a closed link"})
            assert theirs.recv(100, socket.MSG_DONTWAIT) == b"buffered heartbeat"
            runtime.resend({link.id: b"heartbeat"})
            assert theirs.recv(100, socket.MSG_DONTWAIT) == b"heartbeat"
            assert link.transport.get_write_buffer_limits() == limits

    ours, theirs = socket.socketpair()
    with ours, theirs:
        uvloop.run(run(ours, theirs))


@pytest.mark.system
@pytest.mark.parametrize("is_in_turn", [True, False], ids=["in a turn", "between turns"])
def test_the_links_are_read_before_the_turn_that_follows_a_delay(is_in_turn: bool) -> None:
    turns: list[list[ev.Event]] = []

    def delay() -> None:
        theirs.send(b"reply")
        time.sleep(2 * HEARTBEAT_MS / 1000)

    class Machine:
        def turn(self, now_ms: float, wall_ms: float, events: list[ev.Event]) -> Outputs:
            turns.append(events)
            if is_in_turn and len(turns) == 1:
                delay()
            outputs = Outputs()
            outputs.deadline_ms = now_ms + 60_000
            return outputs

    async def run() -> None:
        async with connected_runtime(ours) as (runtime, link):
            runtime.hub.machine = Machine()  # type: ignore[assignment]
            runtime.loop.call_soon(runtime._post_all, [])  # Two disk completions in one round of callbacks.
            if not is_in_turn:
                runtime.loop.call_soon(delay)
            runtime.loop.call_soon(runtime._post_all, [])
            while len(turns) < 2:  # noqa: ASYNC110 - there is no event to wait for
                await asyncio.sleep(0)
            assert turns[1] == [ev.LINK_BYTES(link.id, b"reply")]

    ours, theirs = socket.socketpair()
    with ours, theirs:
        uvloop.run(run())
