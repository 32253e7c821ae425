"""Tests how a connection that was accepted during a script is handed to the event loop."""

from __future__ import annotations

import asyncio
import socket
from dataclasses import replace

import pytest
import uvloop
from structlog.testing import CapturingLogger

from kvnode.access.state import Access
from kvnode.node import events as ev
from kvnode.runtime.connections import Hub
from kvnode.runtime.script_kill.poller import Poller
from kvnode.runtime.tls.contexts import load_tls
from tests.support.certificates import Authority
from tests.support.small_cluster import led_by


@pytest.mark.system
@pytest.mark.parametrize("reloaded", ["nothing", "users", "tls", "log"])
def test_a_connection_that_has_missed_a_reload_is_closed(tmp_path, reloaded):
    node = led_by("A", "A")["A"]

    async def hand_over(listener):
        hub = Hub(node.config, Access(), asyncio.get_running_loop(), CapturingLogger(), lambda: None)
        hub.node = node
        poller = Poller(hub, node, [listener])
        for _ in range(3):
            poller.poll()
        poller.close()
        if reloaded == "users":
            hub.access.users = replace(hub.access.users)
        elif reloaded == "tls":
            hub.use_tls(load_tls(replace(node.config, **Authority(tmp_path).node_options("A"))))
        elif reloaded == "log":
            hub.node = None
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
        for client in hub.clients.values():
            client.close()
        received = [arguments[1] for kind, arguments in hub.events if kind is ev.CLIENT_BYTES]
        assert (received, len(hub.clients)) == (([b"GET k\r\n"], 1) if reloaded == "nothing" else ([], 0))

    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as caller:
        caller.sendall(b"GET k\r\n")
        uvloop.run(hand_over(listener))


@pytest.mark.system
def test_a_job_returns_if_its_worker_gives_up_on_a_new_connection():
    cluster = led_by("A", "A")
    node, worker = cluster["A"], cluster.client("A")
    worker.ask("RPUSH queue:q job")
    worker.ask("BLPOP queue:q 0")

    async def give_up(listener):
        hub = Hub(node.config, Access(), asyncio.get_running_loop(), CapturingLogger(), lambda: None)
        poller = Poller(hub, node, [listener])
        with socket.create_connection(listener.getsockname()) as caller:
            for request in (b"", b"HELLO 3\r\n", b"HSET running job 1\r\n"):
                caller.sendall(request)
                poller.poll()
        poller.poll()
        poller.close()
        return hub.events

    with socket.create_server(("127.0.0.1", 0)) as listener:
        cluster.hosts["A"].events += uvloop.run(give_up(listener))
    cluster.now_ms += 1_500
    cluster.run(11_000)
    assert (worker.ask("EXISTS running"), worker.ask("LLEN queue:q")) == (0, 1)
