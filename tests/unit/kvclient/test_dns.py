"""Both clients with slow or failing DNS, and with a node that accepts connections but never replies."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from kvclient import KVClient, NotApplied, Timeouts, wire
from tests.support.fake_resolver import FakeResolver, fake_resolver
from tests.support.kvclient.fake_node import FakeNode, bulk, fake_node

pytestmark = pytest.mark.system

CALL = Timeouts(node_s=5, call_s=5)
"""The timeouts of `kvclient --timeout 5`, with which one node can use up the whole call."""
SHORT = Timeouts(node_s=5, call_s=0.1)
UNKNOWN = socket.gaierror(socket.EAI_NONAME, "Name or service not known")

Run = Callable[..., Any]


@pytest.fixture
def names() -> Iterator[FakeResolver]:
    with fake_resolver() as names:
        yield names


@pytest.fixture
def node() -> Iterator[FakeNode]:
    with fake_node(lambda _: b"+PONG\r\n") as node:
        yield node


def port_of(node: FakeNode) -> str:
    return node.address.rpartition(":")[2]


def ping(client: Any) -> Any:
    return client.ping()


def test_slow_dns_does_not_block_failover(names: FakeResolver, node: FakeNode, run: Run) -> None:
    silent = [f"silent{number}.test:1" for number in range(2)]
    assert run([*silent, node.address], ping, lambda client: client.node, timeouts=CALL) == [True, node.address]


def test_a_stalled_handshake_does_not_block_failover(node: FakeNode, run: Run) -> None:
    with fake_node(lambda _: b"+PONG\r\n", greeting=None) as frozen:
        assert run([frozen.address, node.address], ping, timeouts=CALL) == [True]
        with pytest.raises(NotApplied, match=r"^no node accepted the command: 127\.0\.0\.1:\d+: timed out$"):
            run([frozen.address], ping, timeouts=Timeouts(node_s=0.1))
        assert frozen.received == []


def test_slow_dns_respects_the_call_timeout(names: FakeResolver, run: Run) -> None:
    with pytest.raises(NotApplied) as caught:
        run(["silent.test:1"], ping, timeouts=SHORT)
    assert caught.value.text == "no node accepted the command: silent.test:1: timed out"


def test_an_invalid_hostname_is_reported_as_unresolvable(names: FakeResolver, run: Run) -> None:
    names.answer("b.test", error=UNKNOWN)
    with pytest.raises(NotApplied) as caught:
        run(["node-b..internal:1", "b.test:1"], ping, timeouts=CALL)
    assert caught.value.text.count("cannot resolve the hostname") == 2


def test_a_slow_lookup_is_reused_by_a_later_call(names: FakeResolver, node: FakeNode, run: Run) -> None:
    def fails(client: Any) -> Any:
        if isinstance(client, KVClient):
            with pytest.raises(NotApplied):
                client.ping()
            return None

        async def fails_too() -> None:
            with pytest.raises(NotApplied):
                await client.ping()

        return fails_too()

    def answers(_: Any) -> None:
        names.answer_once("late.test", "127.0.0.1")

    results = run([f"late.test:{port_of(node)}"], fails, fails, answers, ping, timeouts=Timeouts(call_s=0.5))
    assert results == [None, None, None, True]
    assert names.asked == ["late.test"]


def test_all_addresses_of_a_name_are_tried(names: FakeResolver, node: FakeNode, run: Run) -> None:
    names.answer("b.test", "127.0.0.2", "127.0.0.1", "127.0.0.3")
    assert run([f"b.test:{port_of(node)}"], ping, timeouts=CALL) == [True]
    names.answer("b.test", "127.0.0.2", "127.0.0.3")
    with pytest.raises(NotApplied, match="connection refused"):
        run([f"b.test:{port_of(node)}"], ping, timeouts=CALL)


def test_a_call_connects_inline_if_no_thread_can_start(
    node: FakeNode, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(**_: object) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr(wire, "Thread", refuse)
    assert run([node.address], ping, timeouts=CALL) == [True]


def test_status_asks_all_nodes_at_once(run: Run) -> None:
    both = threading.Barrier(2)

    def answer(_: list[bytes]) -> bytes:
        both.wait(10)  # Each node replies only after both have been queried.
        return bulk(b"# Raft\r\nrole:leader\r\n")

    with fake_node(answer) as a, fake_node(answer) as b:
        (statuses,) = run([a.address, b.address], lambda client: client.status(), timeouts=Timeouts())
    assert [status.fields for status in statuses] == [{"role": "leader"}] * 2
