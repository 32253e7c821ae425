"""Tests the retry policy of CHANGES with exact sequences of failures. tests/cluster/kvclient uses real nodes."""

import asyncio
import threading
import time
from math import inf

import pytest

from kvclient import (
    AsyncKVClient,
    CommandError,
    Compacted,
    Diverged,
    KVClient,
    NotApplied,
    PermissionDenied,
    Timeouts,
    requests,
)
from kvclient.errors import from_ambiguous_reply
from tests.support.kvclient.fake_node import bulk, fake_node, unused_address

pytestmark = pytest.mark.system

NOW, NEXT = b"5-0000000a", b"6-0000000b"
PAGE = b"*2\r\n" + bulk(NEXT) + b"*0\r\n"
COMPACTED, DOWN, OLD = b"-COMPACTED x\r\n", b"-CLUSTERDOWN x\r\n", b"-ERR unknown command 'CHANGES'\r\n"


def node_with(*replies, delay_s=0):
    """The node resolves `$` without BLOCK. Other calls get `replies` in turn, and then the last one again."""
    left = list(replies)

    def answer(command):
        if command[1] == b"$" and b"BLOCK" not in command:
            return b"*2\r\n" + bulk(NOW) + b"*0\r\n"
        time.sleep(delay_s)
        return left.pop(0) if len(left) > 1 else left[0]

    return fake_node(answer)


def next_cursor(client):
    async def read():
        return (await anext(await client.changes())).cursor.encode()

    return read() if isinstance(client, AsyncKVClient) else next(client.changes()).cursor.encode()


@pytest.mark.parametrize(
    ("line", "seconds"),
    [
        ("CHANGES", 0),
        ("changes $ block 0", inf),
        ("CHANGES 1 PREFIX BLOCK COUNT 5", 0),
        ("CHANGES 1 KEYSONLY PREFIX BLOCK BLOCK 1500", 1.5),
    ],
)
def test_block_extends_the_timeout(line, seconds):
    request = requests.command(*line.split())
    assert (request.blocks_s, request.reads) == (seconds, True)


@pytest.mark.parametrize("failure", [b"", DOWN, COMPACTED, OLD, b"-LOADING x\r\n", b"-OOM x\r\n"])
def test_the_next_node_gets_the_same_cursor(run, failure):
    with node_with(failure) as first, node_with(PAGE) as second:
        assert run([first.address, second.address], next_cursor, timeouts=Timeouts()) == [NEXT]
        assert [command[1] for command in second.received] == [NOW]


@pytest.mark.parametrize("failure", [b"", DOWN])
def test_a_blocked_command_is_not_retried_from_a_later_now(run, failure):
    with node_with(failure) as first, node_with(PAGE) as second:
        run([first.address, second.address], lambda c: c.command("changes", "$", "BLOCK", 0), timeouts=Timeouts())
        assert second.received == [[b"CHANGES", NOW, b"BLOCK", b"0"]]


@pytest.mark.parametrize(
    ("reply", "error"),
    [(COMPACTED, Compacted), (b"-DIVERGED x\r\n", Diverged), (OLD, CommandError), (b"-NOPERM x\r\n", PermissionDenied)],
)
def test_a_lasting_error_is_not_retried(run, reply, error):
    with node_with(OLD) as old, node_with(reply, PAGE) as node, pytest.raises(error) as raised:
        run([old.address, node.address], next_cursor, timeouts=Timeouts())
    assert type(raised.value) is error


@pytest.mark.parametrize("lack", [COMPACTED, OLD])
def test_the_feed_waits_for_the_only_node_that_can_serve_it(run, lack):
    with node_with(lack) as first, node_with(b"", DOWN, PAGE) as second:
        assert run([first.address, second.address], next_cursor, timeouts=Timeouts()) == [NEXT]


def test_a_dead_node_only_delays_compacted(run):
    with node_with(COMPACTED) as node, unused_address() as dead, pytest.raises(Compacted):
        run([node.address, dead], next_cursor, timeouts=Timeouts(call_s=0.5))


def test_a_wrong_address_is_reported(run):
    with unused_address() as dead, pytest.raises(NotApplied, match="refused"):
        run([dead], next_cursor)


def test_a_page_that_takes_longer_than_the_timeout_arrives():
    with node_with(PAGE, delay_s=0.7) as node, KVClient(node.address, timeouts=Timeouts(0.5, 0.5)) as client:
        assert [page.seq for page in client.changes(follow=False, retry_s=10)] == [6]


def test_the_feed_continues_after_it_has_given_up():
    with node_with(DOWN, PAGE) as node, KVClient(node.address) as client:
        feed = client.changes(retry_s=0)
        with pytest.raises(NotApplied, match="CLUSTERDOWN"):
            next(feed)
        assert (feed.cursor.encode(), next(feed).seq) == (NOW, 6)


def test_a_missing_cursor_does_not_mean_now():
    with unused_address() as dead, pytest.raises(TypeError):
        KVClient(dead).changes(cursor=None)


def test_a_canceled_read_keeps_the_cursor_and_a_second_reader_is_refused():
    async def read(node):
        async with AsyncKVClient(node.address) as client:
            feed = await client.changes()
            reading = asyncio.ensure_future(anext(feed))
            while len(node.received) < 2:  # noqa: ASYNC110 - the node is a thread
                await asyncio.sleep(0.01)
            with pytest.raises(RuntimeError, match="already reading"):
                await anext(feed)
            reading.cancel()
            await asyncio.wait([reading])
            assert (await anext(feed)).seq == 6

    with node_with(None, PAGE) as node:
        asyncio.run(read(node))
        assert [command[1] for command in node.received] == [b"$", NOW, NOW]


@pytest.mark.parametrize("text", ["COMPACTED x", "DIVERGED x"])
def test_a_scripts_error_is_not_an_error_of_the_feed(text):
    assert type(from_ambiguous_reply(text)) is CommandError


def test_another_thread_can_close_a_feed_during_an_outage():
    with node_with(DOWN) as node, KVClient(node.address) as client:
        feed = client.changes()
        threading.Timer(0.2, feed.close).start()
        assert [change for page in feed for change in page.changes] == []
        assert feed.cursor == NOW.decode()
