"""A forked child can use an inherited client, and never uses its parent's connections or locks."""

import asyncio
import ctypes
import os
import threading
from contextlib import ExitStack

import pytest

from kvclient import AsyncKVClient, KVClient, NotApplied
from kvclient.calls import LINKS_MAX
from kvclient.cli.conversation import Conversation
from tests.support.cluster.forking import child_running, run_in_child

pytestmark = pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")


@pytest.fixture
def client(shared):
    with KVClient(shared.spec) as client:
        client.ping()
        yield client


def test_concurrent_processes_receive_their_own_replies(client):
    def write_and_read():
        key = b"%d" % os.getpid()
        for _ in range(20):
            assert client.pipeline().set(key, key).get(key).execute() == [True, key]
            assert client.get(key) == key

    with ExitStack() as children:
        for _ in range(3):
            children.enter_context(child_running(write_and_read))
        write_and_read()


@pytest.mark.parametrize("fork", [os.fork, ctypes.PyDLL(None).fork], ids=["python", "c"])
def test_child_opens_its_own_connection_and_parent_keeps_its_own(client, fork):
    connection_id = client.command("CLIENT", "ID")
    pipeline = client.pipeline().command("CLIENT", "ID")

    def check():
        (own_id,) = pipeline.execute()
        assert client.command("CLIENT", "ID") == own_id != connection_id
        client.close()

    run_in_child(check, fork)
    assert pipeline.execute() == [connection_id]


def test_child_does_not_wait_for_a_lock_held_by_a_parent_thread(client):
    link = client._hold_link()
    client._release_link(link)
    barrier = threading.Barrier(2)

    def hold_lock():
        with link.open()._condition:
            barrier.wait()
            barrier.wait()

    thread = threading.Thread(target=hold_lock)
    thread.start()
    barrier.wait()
    try:
        run_in_child(client.ping)
        run_in_child(client.close)
    finally:
        barrier.wait()
        thread.join()


def test_child_may_reuse_inherited_descriptor_numbers(client):
    """Daemons close all descriptors after the fork and then open their own files."""
    link = client._hold_link()
    client._release_link(link)
    descriptor = link._socket.fileno()

    def check():
        os.dup2(os.open(os.devnull, os.O_RDONLY), descriptor)
        assert client.ping()
        assert os.path.sameopenfile(descriptor, os.open(os.devnull, os.O_RDONLY))

    run_in_child(check)


def test_open_transaction_stays_with_the_parent(client):
    conversation = Conversation(client)
    for line in (b"WATCH n", b"MULTI", b"INCR n"):
        conversation.command(line.split())

    def check():
        for line in (b"INCR n", b"EXEC"):
            with pytest.raises(NotApplied):
                conversation.command(line.split())

    run_in_child(check)
    assert conversation.command([b"EXEC"]) == [1]


@pytest.mark.parametrize("calls_in_flight", [0, LINKS_MAX + 1])
def test_asyncio_client_works_in_a_new_event_loop_in_the_child(shared, calls_in_flight):
    async def main():
        async with AsyncKVClient(shared.spec) as client:
            connection_id = await client.command("CLIENT", "ID")
            expected = [b"%d" % number for number in range(calls_in_flight)]
            calls = asyncio.gather(*(client.command("ECHO", text) for text in expected))
            await asyncio.sleep(0)  # The calls take every slot of the client's semaphore.

            def check():
                assert asyncio.run(client.command("CLIENT", "ID")) != connection_id

            run_in_child(check)
            assert await calls == expected
            assert await client.ping()

    asyncio.run(main())
