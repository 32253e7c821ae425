"""Tests blocking commands and subscriptions against nodes that are slow, silent or gone."""

from __future__ import annotations

import asyncio
import signal
import threading
import time
from math import inf

import pytest
import uvloop
from click.testing import CliRunner

from kvclient import (
    AsyncKVClient,
    CommandError,
    KVClient,
    Message,
    NotApplied,
    SubscriptionLost,
    Timeouts,
    Unknown,
    requests,
)
from kvclient.cli.commands import main
from kvclient.cli.conversation import Conversation
from kvclient.cli.output import Form, Output
from kvclient.cli.shell import Shell
from tests.support.kvclient.fake_node import bulk, fake_node, unused_address

pytestmark = pytest.mark.system

BRIEF = Timeouts(node_s=0.2, call_s=0.2)
POPPED = b"*2\r\n" + bulk(b"q") + bulk(b"job")
both_loops = pytest.mark.parametrize("run_loop", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])


def late(reply):
    """Return an answer that takes longer than BRIEF allows, except for WATCH."""

    def answer(command):
        if command[0] == b"WATCH":
            return b"+OK\r\n"
        time.sleep(0.3)
        return reply

    return answer


@pytest.mark.parametrize(
    ("line", "seconds"),
    [
        ("GET 5", 0),
        ("BLPOP", 0),
        ("blpop a b 1.5", 1.5),
        ("BRPOP a 0", inf),
        ("BRPOP a -1", 0),
        ("BRPOP a nan", 0),
        ("BZPOPMIN a soon", 0),
        ("BLMOVE a b LEFT LEFT 3", 3),
        ("BLMPOP 2 1 a LEFT COUNT 7", 2),
        ("XREAD count 1 block 250 STREAMS s $", 0.25),
        ("XREAD STREAMS BLOCK 0", 0),
        ("XREADGROUP GROUP BLOCK 5 STREAMS s >", 0),
        ("XREADGROUP GROUP STREAMS c NOACK BLOCK 0 STREAMS s >", inf),
    ],
)
def test_how_long_a_command_blocks(line, seconds):
    assert requests.command(*line.split()).blocks_s == seconds


@pytest.mark.parametrize("timeout", [0, 1e15])
def test_a_blocking_command_outlasts_the_timeouts(run, timeout):
    with fake_node(late(POPPED)) as node:
        assert run([node.address], lambda c: c.blpop("q", timeout), timeouts=BRIEF) == [(b"q", b"job")]


def test_a_blocking_command_outlasts_the_timeouts_after_watch():
    with fake_node(late(POPPED)) as node, KVClient(node.address, timeouts=BRIEF) as client:
        conversation = Conversation(client)
        conversation.command([b"WATCH", b"k"])
        assert conversation.command([b"BLPOP", b"q", b"5"]) == [b"q", b"job"]


def test_a_blocking_command_gives_up_on_a_silent_node(run):
    with fake_node(lambda _: None) as node, pytest.raises(Unknown, match="timed out"):
        run([node.address], lambda c: c.blpop("q", 0.01), timeouts=BRIEF)


@pytest.mark.parametrize(
    ("line", "error", "text"),
    [
        ("BLPOP q 0", Unknown, "shuts down or has no leader"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", Unknown, "shuts down or has no leader"),
        ("XREAD BLOCK 0 STREAMS s $", NotApplied, "would skip entries"),
        ("SPOP s", Unknown, "may have been applied"),
        ("PUBLISH c m", Unknown, "may have been applied"),
    ],
)
def test_commands_that_are_not_resent(line, error, text):
    with fake_node(lambda _: b"") as a, fake_node(lambda _: b"_\r\n") as b, KVClient([a.address, b.address]) as client:
        with pytest.raises(error, match=text):
            client.command(*line.split())
        assert b.received == []


def test_a_read_that_blocked_past_the_deadline_is_still_retried(run):
    timeouts = Timeouts(call_s=0.25)
    with fake_node(late(b"")) as a, fake_node(lambda _: b"_\r\n") as b:
        assert run([a.address, b.address], lambda c: c.xread({"s": "1-1"}, block=0), timeouts=timeouts) == [{}]


@both_loops
def test_canceling_a_blocked_call_closes_its_connection(run_loop):
    async def cancel(node):
        async with AsyncKVClient(node.address) as client:
            call = asyncio.create_task(client.blpop("q"))
            await asyncio.to_thread(arrived.wait, 10)
            call.cancel()
            await asyncio.wait([call])
            assert await asyncio.to_thread(node.wait_for_disconnect)
            assert call.cancelled()

    arrived = threading.Event()
    with fake_node(lambda _: arrived.set()) as node:
        run_loop(cancel(node))


@pytest.mark.parametrize(("line", "printed"), [("BLPOP q 1", "interrupted"), ("SUBSCRIBE c", "stopped listening")])
def test_ctrl_c_in_the_shell_closes_the_waiting_connection(line, printed, capsys):
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with fake_node(lambda _: signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)) as node:
            with pytest.raises(KeyboardInterrupt) as interrupt:
                Shell(KVClient(node.address), Output(Form.PRETTY, has_color=False))._run_input(line)
            assert node.wait_for_disconnect(), interrupt  # The traceback keeps the connection from being collected.
    finally:
        signal.signal(signal.SIGINT, before)
    assert printed in capsys.readouterr().out


def test_blocked_calls_do_not_use_up_the_connections_of_the_asyncio_client(monkeypatch):
    async def push_while_blocked(node):
        async with AsyncKVClient(node.address) as client:
            blocked = asyncio.create_task(client.blpop("q"))
            await asyncio.sleep(0)
            assert await client.rpush("q", "job") == 1
            blocked.cancel()

    monkeypatch.setattr("kvclient.client.LINKS_MAX", 1)
    with fake_node(lambda command: b":1\r\n" if command[0] == b"RPUSH" else None) as node:
        asyncio.run(push_while_blocked(node))


# --- subscriptions ---


def push(*items):
    return b">%d\r\n" % len(items) + b"".join(b":%d\r\n" % x if isinstance(x, int) else bulk(x) for x in items)


def publisher(ping=b"+PONG\r\n"):
    """Return an answer that confirms each name and sends one message for it at once."""

    def answer(command):
        kind, replies = command[0].lower(), b""
        if kind == b"ping":
            return ping
        for name in command[1:]:
            channel = [name, b"matched"] if kind == b"psubscribe" else [name]
            replies += push(kind, name, 1) + push(kind.replace(b"subscribe", b"message"), *channel, b"\n+\xff")
        return replies

    return answer


def test_a_subscription_yields_messages_and_then_reports_the_loss():
    with unused_address() as down, fake_node(publisher()) as node, KVClient([down, node.address]) as client:
        with client.subscribe(["a", "b"], patterns="m*", shard_channels=b"s") as subscription:
            node.hang_up()
            assert [next(subscription) for _ in range(4)] == [
                Message("message", b"a", b"\n+\xff"),
                Message("message", b"b", b"\n+\xff"),
                Message("pmessage", b"matched", b"\n+\xff", b"m*"),
                Message("smessage", b"s", b"\n+\xff"),
            ]
            for _ in range(2):
                with pytest.raises(SubscriptionLost, match="shuts down or has no leader"):
                    next(subscription)
        assert (list(subscription), node.connections) == ([], 1)


@pytest.mark.parametrize("reply", [b"", b"-LOADING\r\n"])
def test_subscribing_skips_a_node_that_fails(reply):
    with fake_node(lambda _: reply) as a, fake_node(publisher()) as b, KVClient([a.address, b.address]) as client:
        subscription = client.subscribe("c")
        subscription.close()
        assert subscription.node == b.address


def test_subscribing_reports_a_refusal():
    with fake_node(lambda _: b"-ERR unknown command\r\n") as node, KVClient(node.address) as client:
        with pytest.raises(CommandError, match="unknown command"):
            client.subscribe("c")
        with pytest.raises(TypeError, match="channel or pattern is required"):
            client.subscribe([])


@pytest.mark.parametrize("ping", [b"+PONG\r\n", None])
def test_an_idle_subscription_lasts_only_while_its_node_responds(ping):
    with fake_node(publisher(ping)) as node, KVClient(node.address, timeouts=BRIEF).subscribe("c") as subscription:
        assert subscription.get()
        if ping:
            assert subscription.get(0.5) is None
        else:
            with pytest.raises(SubscriptionLost, match="timed out"):
                subscription.get(10)


def test_closing_a_subscription_stops_its_reader():
    with fake_node(publisher()) as node, KVClient(node.address) as client:
        subscription = client.subscribe("c")
        next(subscription)
        threading.Timer(0.05, subscription.close).start()
        assert list(subscription) == []
        assert node.wait_for_disconnect()


@both_loops
def test_an_asyncio_subscription_survives_a_canceled_read(run_loop):
    async def listen(node):
        async with AsyncKVClient(node.address) as client, await client.subscribe("c") as subscription:
            assert (await anext(subscription)).channel == b"c"
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(subscription.get(), 0.01)
            assert await subscription.get(0) is None
            reader = asyncio.create_task(subscription.get())
            await asyncio.sleep(0)
            with pytest.raises(RuntimeError, match="already reading"):
                await subscription.get()
            await subscription.close()
            assert await reader is None
            assert [message async for message in subscription] == []
            assert await asyncio.to_thread(node.wait_for_disconnect)

    with fake_node(publisher()) as node:
        run_loop(listen(node))


@pytest.mark.parametrize("name", ["SUBSCRIBE", "psubscribe", "UNSUBSCRIBE"])
def test_a_pooled_connection_never_changes_subscriptions(name):
    with fake_node(publisher()) as node, KVClient(node.address) as client:
        for send in (client.command, client.pipeline().command, lambda *words: Conversation(client).command(words)):
            with pytest.raises(CommandError, match=name.upper()):
                send(name.encode(), b"a", b"b")
        assert node.received == []


@pytest.mark.parametrize(
    ("args", "printed"),
    [
        ("--raw subscribe c", b"subscribe\nc\n1\nmessage\nc\n\n+\xff\n"),
        ("--json raw psubscribe m*", b'["psubscribe", "m*", 1]\n["pmessage", "m*", "matched", {"b64": "Civ/"}]\n'),
        ("--pretty shell", b'1) "ssubscribe"\n2) "s"\n3) (integer) 1\n1) "smessage"\n2) "s"\n3) "\\n+\\xff"\n'),
    ],
)
def test_the_command_line_prints_messages_until_the_connection_is_lost(args, printed):
    with fake_node(publisher(ping=b"")) as node:
        result = CliRunner().invoke(main, f"--node {node.address} --timeout 0.2 {args}", input="SSUBSCRIBE s\n")
    assert result.stdout_bytes.startswith(printed)
    assert (result.exit_code, "(error) lost the subscription" in result.output) == (1, True)
