"""Tests for slow DNS lookups, late failures and invalid hostnames, and for connecting to peers that have them."""

from __future__ import annotations

import asyncio
import gc
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any, cast

import pytest
import uvloop

from kvnode.config.config import Member
from kvnode.node import events as ev
from kvnode.runtime.peers import dialing as names_module
from kvnode.runtime.peers.dialing import Name, Wakeup, keep_dialing, look_up
from kvnode.runtime.tls.guard import TlsGuard
from tests.support.fake_resolver import FakeResolver, fake_resolver

UNKNOWN = socket.gaierror(socket.EAI_NONAME, "Name or service not known")


@pytest.fixture
def names() -> Iterator[FakeResolver]:
    with fake_resolver() as names:
        yield names


@pytest.fixture
def short_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(names_module, "PATIENCE_S", 0.01)


def run(main: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run `main` on uvloop. Fail if an error reaches the loop's exception handler, which could stop a node."""
    faults: list[dict[str, Any]] = []

    async def watched() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: faults.append(context))
        await main()
        gc.collect()

    uvloop.run(watched())
    assert faults == []


@pytest.mark.parametrize(
    ("host", "address"), [("127.0.0.1", "127.0.0.1"), ("127.1", "127.0.0.1"), ("0:0::1", "::1"), ("fe80::1%lo",) * 2]
)
def test_numeric_host_resolves_immediately(names: FakeResolver, host: str, address: str) -> None:
    answer = look_up(host)
    assert answer.done()
    assert answer.result() == (address,)


@pytest.mark.system
def test_lookup_returns_distinct_addresses_in_order(names: FakeResolver) -> None:
    names.answer("b.test", "::1", "127.0.0.2", "127.0.0.1", "127.0.0.2")
    assert look_up("b.test").result(10) == ("::1", "127.0.0.2", "127.0.0.1")


@pytest.mark.system
@pytest.mark.parametrize("host", ["node-b..internal", "x" * 64 + ".test"])
def test_invalid_hostname_raises_gaierror(names: FakeResolver, host: str) -> None:
    with pytest.raises(socket.gaierror, match="invalid hostname"):
        look_up(host).result(10)
    assert names.asked == []


def test_lookup_fails_if_no_thread_can_be_started(names: FakeResolver, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(**_: object) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(names_module, "Thread", refuse)
    with pytest.raises(OSError, match="can't start new thread"):
        look_up("b.test").result(10)


@pytest.mark.system
def test_slow_lookups_do_not_block_another(names: FakeResolver) -> None:
    names.answer("quick.test", "127.0.0.1")
    for number in range(20):
        look_up(f"slow{number}.test")
    assert look_up("quick.test").result(10) == ("127.0.0.1",)


@pytest.mark.system
@pytest.mark.usefixtures("short_timeout")
def test_late_lookup_failure_does_not_reach_the_event_loop(names: FakeResolver) -> None:
    async def main() -> None:
        name = Name("b.test")
        assert await name.addresses() == ()
        failing = name._answer
        assert failing is not None
        names.answer("b.test", error=UNKNOWN)
        assert await asyncio.to_thread(failing.exception, 10)

    run(main)


@pytest.mark.system
@pytest.mark.usefixtures("short_timeout")
def test_late_lookup_result_is_used_by_the_next_caller(names: FakeResolver) -> None:
    async def main() -> None:
        name = Name("b.test")
        assert [await name.addresses() for _ in range(3)] == [()] * 3
        late = name._answer
        assert late is not None
        names.answer("b.test", "127.0.0.1")
        await asyncio.to_thread(late.result, 10)
        names.stop_answering("b.test")
        assert await name.addresses() == ("127.0.0.1",)
        assert names.asked == ["b.test"]

    run(main)


@pytest.mark.system
@pytest.mark.usefixtures("short_timeout")
def test_cached_addresses_are_used_while_dns_fails(names: FakeResolver) -> None:
    async def main() -> None:
        name = Name("b.test")
        names.answer("b.test", "127.0.0.1")
        while not await name.addresses():
            pass
        names.stop_answering("b.test")
        assert await name.addresses() == ("127.0.0.1",)
        names.answer("b.test", error=UNKNOWN)
        assert await name.addresses() == ("127.0.0.1",)
        names.answer("b.test", "127.0.0.2")
        while await name.addresses() != ("127.0.0.2",):
            pass

    run(main)


@pytest.mark.system
def test_process_exit_does_not_wait_for_lookups() -> None:
    program = """
import socket, threading, uvloop
from kvnode.runtime.peers import dialing

def wait_long(*arguments, flags=0, **options):
    if flags:
        raise socket.gaierror(socket.EAI_NONAME, "not numeric")
    threading.Event().wait(10)
    print("looked up")

socket.getaddrinfo = wait_long
dialing.PATIENCE_S = 0.01
uvloop.run(dialing.Name("b.test").addresses())
print("stopped")
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=30, check=False)
    assert (done.stdout, done.stderr, done.returncode) == ("stopped\n", "", 0)


class FakeHub:
    """The part of Hub that dialing uses. `dialed` receives the address of each established connection."""

    def __init__(self) -> None:
        self.machine = SimpleNamespace(channels=("records",))
        self.node = None
        self.links: dict[int, Any] = {}
        self.tls_guard = TlsGuard(asyncio.get_running_loop(), None)
        self.pending_handshakes: dict[int, Any] = {}
        self.dialed: asyncio.Queue[str] = asyncio.Queue()
        self.wakeup = Wakeup()
        self._ids = iter(range(1000))

    def next_id(self) -> int:
        return next(self._ids)

    def post(self, kind: ev.Kind, link_id: int, *arguments: Any) -> None:
        if kind is ev.LINK_DIALED:
            self.dialed.put_nowait(arguments[2])


@asynccontextmanager
async def dialing(host: str, port: int) -> AsyncIterator[FakeHub]:
    runtime = FakeHub()
    member = Member("B", host, 1, host, port)
    task = asyncio.create_task(keep_dialing(cast(Any, runtime), member, "records", runtime.wakeup))
    try:
        yield runtime
        assert not task.done()
    finally:
        task.cancel()
        await asyncio.wait([task])


@pytest.mark.system
def test_a_wakeup_ends_the_wait_between_attempts_but_not_twice_in_a_row(monkeypatch: pytest.MonkeyPatch) -> None:
    attempts = []

    async def no_addresses(name: Name) -> tuple[str, ...]:
        attempts.append(name)
        return ()

    monkeypatch.setattr(Name, "addresses", no_addresses)
    monkeypatch.setattr(names_module, "DIAL_AGAIN_S", (3600,))

    async def main() -> None:
        async with dialing("b.test", 1) as hub:
            for expected in (1, 2, 2):
                for _ in range(10):
                    await asyncio.sleep(0)
                assert len(attempts) == expected
                hub.wakeup.wake()

    uvloop.run(main())


@pytest.mark.system
def test_all_addresses_of_a_member_are_dialed(names: FakeResolver) -> None:
    """The first address refuses the connection, and an unrelated server at the second one closes it."""
    names.answer("b.test", "127.0.0.2", "127.0.0.3", "127.0.0.1")

    async def main() -> None:
        with socket.create_server(("127.0.0.1", 0)) as member:
            port = member.getsockname()[1]
            stranger = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.3", port)
            async with stranger, dialing("b.test", port) as runtime:
                assert await runtime.dialed.get() == f"127.0.0.3:{port}"
                assert await runtime.dialed.get() == f"127.0.0.1:{port}"

    run(main)


@pytest.mark.system
@pytest.mark.usefixtures("short_timeout")
def test_unresolvable_member_is_redialed_until_it_resolves(names: FakeResolver) -> None:
    async def main() -> None:
        with socket.create_server(("127.0.0.1", 0)) as member:
            port = member.getsockname()[1]
            async with dialing("b.test", port) as runtime, dialing("node-b..internal", port):
                await asyncio.to_thread(names.wait_until_asked, "b.test")
                names.answer("b.test", error=UNKNOWN)
                await asyncio.to_thread(names.wait_until_asked, "b.test", 3)
                names.answer("b.test", "127.0.0.1")
                assert await runtime.dialed.get() == f"127.0.0.1:{port}"

    run(main)
