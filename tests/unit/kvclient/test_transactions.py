"""Tests transactions and other multi-command exchanges on one connection, including node failures partway through."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from kvclient import CommandError, KVClient, NotApplied, Timeouts, Unknown
from kvclient.cli.conversation import Conversation
from tests.support.kvclient.fake_node import fake_node

pytestmark = pytest.mark.system

Run = Callable[..., list[Any]]
Answers = dict[bytes, bytes]


def answer(**others: bytes) -> Callable[[list[bytes]], bytes]:
    """Reply like a node that supports transactions. `others` overrides the replies to some commands."""
    answers = {"MULTI": b"+OK\r\n", "WATCH": b"+OK\r\n", "EXEC": b"*2\r\n+OK\r\n-ERR no integer\r\n", **others}
    return lambda command: answers.get(command[0].decode(), b"+QUEUED\r\n")


def names(received: list[list[bytes]]) -> bytes:
    return b" ".join(command[0] for command in received)


def execute(client: Any) -> Any:
    return client.pipeline().set("k", "v").incr("n").execute()


def test_a_transaction(run: Run) -> None:
    with fake_node(answer()) as node:
        ((was_set, error),) = run([node.address], execute)
        assert (was_set, type(error), error.text) == (True, CommandError, "ERR no integer")
        assert names(node.received) == b"MULTI SET INCRBY EXEC"


@pytest.mark.parametrize("reply", [b"", b"-LOADING\r\n", b"-ERR unknown command\r\n"])
def test_nothing_is_sent_before_multi_is_answered(run: Run, reply: bytes) -> None:
    with fake_node(answer(MULTI=reply)) as a, fake_node(answer()) as b:
        assert run([a.address, b.address], execute)[0][0] is True
        assert names(a.received) == b"MULTI"


def test_a_transaction_without_an_answer_is_not_sent_again(run: Run) -> None:
    with fake_node(answer(EXEC=b"")) as a, fake_node(answer()) as b:
        with pytest.raises(Unknown, match="may have been applied"):
            run([a.address, b.address], execute)
        assert b.received == []


def test_a_transaction_that_was_not_applied_goes_to_the_next_node(run: Run) -> None:
    with fake_node(answer(EXEC=b"-CLUSTERDOWN no leader\r\n")) as a, fake_node(answer()) as b:
        assert run([a.address, b.address], execute)[0][0] is True
        assert a.received == b.received


def test_an_aborted_transaction_raises_its_first_error(run: Run) -> None:
    node = fake_node(answer(SET=b"-ERR too long\r\n", EXEC=b"-EXECABORT\r\n"))
    with node as a, pytest.raises(CommandError, match="too long"):
        run([a.address], execute)


def test_commands_that_need_a_dedicated_connection_are_rejected(run: Run) -> None:
    with fake_node(answer()) as node:
        with pytest.raises(CommandError, match="a dedicated connection"):
            run([node.address], lambda client: client.command("multi"))
        with pytest.raises(AttributeError):
            run([node.address], lambda client: client.pipeline().close())
        assert node.received == []


@pytest.mark.parametrize("reply", [b"", b"-LOADING\r\n"])
@pytest.mark.parametrize("step", ["MULTI", "EVAL"])
def test_script_fails_over_before_exec_is_sent(run: Run, step: str, reply: bytes) -> None:
    with fake_node(answer(**{step: reply})) as a, fake_node(answer(EXEC=b"*1\r\n:7\r\n")) as b:
        assert run([a.address, b.address], lambda client: client.eval("script", 0)) == [7]
        assert a.received[-1][0] == step.encode()


@pytest.mark.parametrize(
    ("reply", "error"), [(b"", Unknown), (b"-UNKNOWN lost\r\n", Unknown), (b"-MISCONF full\r\n", NotApplied)]
)
def test_node_errors_keep_their_meaning_for_scripts(run: Run, reply: bytes, error: type[Exception]) -> None:
    with fake_node(answer(EXEC=reply)) as a, fake_node(answer()) as b:
        with pytest.raises(error):
            run([a.address, b.address], lambda client: client.eval("script", 0))
        assert b.received == []


# Transactions in the shell


def talk(address: list[str], *lines: bytes) -> Any:
    """Run the commands and return the last reply."""
    with KVClient(address, timeouts=Timeouts(0.3, 5, 0.3)) as client:
        conversation = Conversation(client)
        for line in lines:
            reply = conversation.command(line.split())
        return reply


def test_a_conversation_keeps_its_connection() -> None:
    with fake_node(answer()) as node:
        assert talk([node.address], b"WATCH k", b"GET k", b"MULTI", b"SET k v", b"EXEC", b"PING") == b"QUEUED"
        assert node.connections == 1


@pytest.mark.parametrize(
    ("lines", "error"),
    [
        ((b"MULTI", b"LOST k"), NotApplied),
        ((b"MULTI", b"SET k v", b"EXEC"), Unknown),
        ((b"WATCH k", b"GET k"), NotApplied),
        ((b"WATCH k", b"LOST k"), Unknown),
    ],
)
def test_a_lost_shell_transaction_does_not_fail_over(lines: tuple[bytes, ...], error: type[Exception]) -> None:
    with fake_node(answer(LOST=b"", EXEC=b"", GET=b"")) as a, fake_node(answer()) as b:
        with pytest.raises(error):
            talk([a.address, b.address], *lines)
        assert b.received == []


@pytest.mark.parametrize("begin", [b"MULTI", b"WATCH k"])
def test_a_lost_transaction_rejects_commands_until_it_is_ended(begin: bytes) -> None:
    with fake_node(answer()) as node, KVClient(node.address) as client:
        conversation = Conversation(client)
        for end in (b"EXEC", b"DISCARD"):
            conversation.command(begin.split())
            node.hang_up()
            received = len(node.received)
            for line in (b"SET k v", b"MULTI", b"GET k"):
                with pytest.raises(NotApplied, match="lost the connection"):
                    conversation.command(line.split())
            if end == b"EXEC":
                with pytest.raises(NotApplied, match="lost the connection"):
                    conversation.command([end])
            else:
                assert conversation.command([end]) == b"OK"
            assert not conversation.in_transaction
            assert len(node.received) == received
        assert conversation.command([b"PING"]) == b"QUEUED"
