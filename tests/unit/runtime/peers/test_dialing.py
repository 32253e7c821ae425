"""Tests a dial that times out or is canceled just as it connects, at each iteration of a real event loop."""

from __future__ import annotations

import asyncio
import socket
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
import uvloop
from structlog.testing import CapturingLogger

from kvnode.access.state import Access
from kvnode.config.config import Config, Member
from kvnode.node import events as ev
from kvnode.runtime.connections import Hub
from kvnode.runtime.peers import dialing
from kvnode.runtime.tls.contexts import load_tls
from tests.support.certificates import Authority


@pytest.mark.system
@pytest.mark.parametrize("transport", ["plain", "tls"])
@pytest.mark.parametrize("end", ["timeout", "cancel"])
def test_an_interrupted_dial_leaves_no_closed_link(tmp_path, monkeypatch, transport, end):
    monkeypatch.setattr(dialing, "DIAL_TIMEOUT_S", 0.02)
    options = Authority(tmp_path).node_options("A") if transport == "tls" else {}
    config = Config("A", Path("data"), (Member("A", "127.0.0.1", 1, "127.0.0.1", 2),), **options)

    async def dial(port, iterations):
        loop, errors = asyncio.get_running_loop(), []
        loop.set_exception_handler(lambda _, context: errors.append(context))
        hub = Hub(config, Access(), loop, CapturingLogger(), lambda: None)
        hub.use_tls(load_tls(config))
        hub.machine = SimpleNamespace(channels=("control",))
        member = Member("B", "127.0.0.1", 1, "127.0.0.1", port)
        task = asyncio.create_task(dialing.keep_dialing(hub, member, "control", dialing.Wakeup()))
        for _ in range(iterations):
            await asyncio.sleep(0)
        if end == "cancel":
            task.cancel()
        else:
            time.sleep(0.03)  # noqa: ASYNC251 - a long turn
        await asyncio.sleep(0.01)
        async with asyncio.timeout(15):
            while end == "timeout" and not hub.links:  # noqa: ASYNC110 - there is no event to wait for
                await asyncio.sleep(0.01)
        task.cancel()
        await asyncio.wait([task])
        for link in list(hub.links.values()):
            link.write_now(b"heartbeat")
            link.transport.abort()
            await link.closed.wait()
        dialed, closed = (
            {id for kind, (id, *_) in hub.events if kind is each} for each in (ev.LINK_DIALED, ev.LINK_CLOSED)
        )
        assert dialed <= closed
        assert not errors

    with socket.create_server(("127.0.0.1", 0)) as listener:
        for iterations in range(8):
            uvloop.run(dial(listener.getsockname()[1], iterations))
