"""Tests that the protocol fuzzer classifies its commands correctly, accepts a node's replies and rejects wrong ones."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest

from kvnode.store.execution.spec import CommandSpec
from kvnode.store.execution.syntax import Arg
from kvnode.store.limits import Limits
from tests.checker.commands import FAULTS, ROWS, Speech
from tests.checker.conversation import Conversation, Unexpected
from tests.support.small_cluster import Client, Cluster, led_by

LIMITS = Limits(key_bytes_max=200, value_bytes_max=2000)
REQUEST_BYTES_MAX = 4096
SEEDS = range(6)
ENDS = ("QUIT", "CLIENT|KILL")
NOT_ONE_REPLY = ("CLIENT|REPLY", "MONITOR", *(row.name for row in ROWS if row.name.endswith("SUBSCRIBE")))
CREATE = {
    "hash": [[b"HSET", b"5", b"5"]],
    "list": [[b"RPUSH", b"5"]],
    "set": [[b"SADD", b"5"]],
    "sorted_set": [[b"ZADD", b"5", b"5"]],
    "sort": [[b"RPUSH", b"5"]],
    "stream": [[b"XADD", b"5", b"5", b"5"], [b"XGROUP CREATE", b"5", b"0"]],
    "": [[b"SET", b"5"]],
}
"""By the start of a handler's module name: the commands, without their key, that create a value for it."""
REFUSED = {
    "ACL|CAT": "Unknown category",
    "ACL|DRYRUN": "not found",
    "ACL|GENPASS": "number of bits",
    **dict.fromkeys(("ACL|DELUSER", "ACL|SAVE", "ACL|SETUSER"), "not supported"),
    "AUTH": "-",
    "BITOP": "a single source key",
    "CLUSTER": "disabled",
    "COMMAND|GETKEYS": "Invalid command",
    "COMMAND|GETKEYSANDFLAGS": "Invalid command",
    "CONFIG|SET": "CONFIG SET",
    "COPY": "the same",
    "DISCARD": "without MULTI",
    "EVAL": "none",
    "EVALSHA": "NOSCRIPT",
    "EVALSHA_RO": "NOSCRIPT",
    "EVAL_RO": "none",
    "EXEC": "without MULTI",
    "FAILOVER": "not a member",
    "HELLO": "WRONGPASS",
    "LCS": "just use IDX",
    "MOVE": "the same",
    "OBJECT|FREQ": "LFU",
    "RESTORE": "-",
    **{row.name: "No such master" for row in ROWS if row.name.startswith("SENTINEL|")},
    "XGROUP|CREATE": "BUSYGROUP",
    **dict.fromkeys(("ZINTER", "ZINTERSTORE", "ZUNION", "ZUNIONSTORE"), "-"),
    **dict.fromkeys(("XADD", "XREAD", "XREADGROUP", "XSETID", "XTRIM", "ZADD", "ZRANGE", "ZRANGESTORE"), "-"),
}
"""The errors that a command may get although it matches its syntax. "-" allows any error."""


def a_cluster() -> Cluster:
    return led_by("A", request_bytes_max=REQUEST_BYTES_MAX, key_bytes_max=200, value_bytes_max=2000)


def a_conversation(random: Random | None = None, prefix: bytes = b"mine.") -> Conversation:
    return Conversation(random or Random(1), prefix, LIMITS, REQUEST_BYTES_MAX)


# At nodes


@pytest.mark.parametrize("member", ["A", "B"])
@pytest.mark.parametrize("seed", SEEDS)
def test_nodes_answer_whatever_is_said(member: str, seed: int) -> None:
    random = Random(f"{member} {seed}")
    cluster = a_cluster()
    for number in range(8):
        client, talk = cluster.client(member), a_conversation(random, b"talk%d." % number)
        client.receive = talk.heard  # type: ignore[method-assign]
        for _ in range(10):
            data = talk.say(8)
            cut = random.choice((len(data), random.randrange(len(data))))
            for part in (data[:cut], data[cut:]):
                talk.sent(part)
                client.send_bytes(part)
                cluster.settle()
            if talk.due():
                cluster.run(4200)  # WAIT
            assert client.is_closed or not talk.due()  # A protocol error cancels a blocking command before it.
            assert client.is_closed == talk.is_over
            if client.is_closed:
                talk.closed()
                break


def ask(cluster: Cluster, client: Client, row: CommandSpec, command: list[bytes]) -> object:
    """One command on a connection where it was never silent, with all keys there, as it wants them."""
    keys = Speech(Random(1), b"mine.").keys
    client.ask([b"DEL", *keys])
    module = row.evaluate.__module__.rpartition(".")[2] if row.evaluate else ""
    for name, *arguments in next(commands for start, commands in CREATE.items() if module.startswith(start)):
        for key in keys:
            client.ask([*name.split(), key, *arguments])
    client.send(command)
    cluster.run(50)
    replies = client.take()
    assert len(replies) == 1, f"{command}: {replies}"
    return replies[0]


@pytest.mark.parametrize("row", [row for row in ROWS if row.name not in ENDS + NOT_ONE_REPLY], ids=lambda row: row.name)
def test_what_is_as_its_row_says_is_no_error_and_what_is_not_is_one(row: CommandSpec) -> None:
    cluster = a_cluster()
    speech = Speech(Random(row.name), b"mine.")
    name = row.name.encode().split(b"|")
    for client in map(cluster.client, "AB"):
        for _ in range(5):
            command = speech.right(row)
            reply = ask(cluster, client, row, command)
            client.ask("RESET")
            assert not is_error(reply) or (row.name in REFUSED and REFUSED[row.name] in str(reply)), (command, reply)
        wrong = [[*name[:-1], b"X" * len(name[-1]), *command[len(name) :]]]
        wrong += [[*command, b"more"]] * (row.arity > 0)
        wrong += [command[:-1]] * (row.arity > len(name))
        wrong += [speech.right(without_integers(row))] * any(map(is_number, row.arguments))
        for command in wrong:
            assert is_error(ask(cluster, client, row, command)), command


def is_error(reply: object) -> bool:
    return isinstance(reply, str) and reply.startswith("-")


def is_number(arg: Arg) -> bool:
    return arg.type == "integer" and not arg.optional


def without_integers(row: CommandSpec) -> CommandSpec:
    """The row, with a word wherever it has to have a number."""
    return replace(row, arguments=tuple(Arg("word", "key") if is_number(arg) else arg for arg in row.arguments))


# Other answers


@pytest.mark.parametrize(
    ("said", "heard", "why"),
    [
        ("SET mine.0.a 1\r\nGET mine.0.a\r\n", "+OK\r\n$-1\r\n", "and not b'1'"),
        ("SET mine.0.a 1\r\nGET mine.0.a\r\n", "-CLUSTERDOWN x\r\n$1\r\n1\r\n", "and not None"),
        ("ECHO a\r\nECHO b\r\n", "$1\r\nb\r\n$1\r\na\r\n", "and not b'a'"),
        ("PING\r\n", "+PONG\r\n+PONG\r\n", "nobody asked"),
        ("CLIENT REPLY OFF\r\n", "+OK\r\n", "nobody asked"),
        ("CLIENT REPLY SKIP\r\nECHO a\r\nECHO b\r\n", "$1\r\na\r\n", "and not b'b'"),
        ("CLIENT REPLYSEQ ON\r\nECHO a\r\n", "*2\r\n:1\r\n+OK\r\n$1\r\na\r\n", "without its seq"),
        ("GTE a\r\n", "$-1\r\n", "unknown command"),
        ("GET a b\r\n", "$-1\r\n", "wrong number"),
        ("KEYS *\r\n", "-ERR no\r\n", "no error"),
        ("GET a\r\n", "-UNKNOWN x\r\n", "in doubt"),
        ("READONLY\r\nGET mine.0.a\r\n", "+OK\r\n-ERR no\r\n", "no error"),
    ],
)
def test_another_answer_is_noticed(said: str, heard: str, why: str) -> None:
    talk = a_conversation()
    talk.sent(said.encode())
    with pytest.raises(Unexpected, match=why):
        talk.heard(heard.encode())


def test_a_connection_ends_for_a_reason_and_after_all_replies() -> None:
    for said, heard in (("PING\r\n", ""), ("PING\r\n", "+PONG\r\n"), ("QUIT\r\n", ""), ("GET a\r\n*x\r\n", "$-1\r\n")):
        talk = a_conversation()
        talk.sent(said.encode())
        talk.heard(heard.encode())
        with pytest.raises(Unexpected, match="closed"):
            talk.closed()


def test_only_a_blocking_command_that_has_started_may_end_the_connection() -> None:
    talk = a_conversation()
    talk.sent(b"PING\r\nBLPOP mine.0.a 0.01\r\nPING\r\n")
    with pytest.raises(Unexpected, match="closed"):
        talk.closed()
    talk.heard(b"+PONG\r\n")
    talk.closed()


def test_what_is_in_doubt_is_not_judged() -> None:
    talk = a_conversation()
    talk.sent(b"SET mine.0.a 1\r\nGET mine.0.a\r\nGET mine.0.a\r\n")
    talk.heard(b"-UNKNOWN x\r\n$-1\r\n$1\r\n1\r\n")
    assert not talk.due()


def test_what_others_have_made_of_a_word_is_theirs() -> None:
    """Damaged framing, where the same word was to stand in another place."""
    talk = a_conversation()
    talk.sent(b"STRLEN +1\r\nGET +1\r\nCOPY +1 mine.0.a\r\nGET mine.0.a\r\n")
    talk.heard(b"-WRONGTYPE x\r\n$1\r\n1\r\n:1\r\n$1\r\n1\r\n")
    assert not talk.due()
    talk.sent(b"STRLEN mine.1.a\r\n")
    with pytest.raises(Unexpected, match="and not 0"):
        talk.heard(b"-WRONGTYPE x\r\n")


def test_a_transaction_in_which_a_command_was_refused_does_nothing() -> None:
    """A node that begins answers so."""
    talk = a_conversation()
    aborted = b"-EXECABORT Transaction discarded because of previous errors.\r\n"
    talk.sent(b"MULTI\r\nSET mine.0.a 1\r\nEXEC\r\nGET mine.0.a\r\nMULTI\r\nSET mine.0.a 1\r\nEXEC\r\n")
    talk.heard(b"+OK\r\n-LOADING x\r\n" + aborted + b"$-1\r\n+OK\r\n+QUEUED\r\n")
    with pytest.raises(Unexpected, match="EXECABORT"):
        talk.heard(aborted)


@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_is_one(fault: bytes) -> None:
    talk = a_conversation()
    talk.sent(fault)
    talk.sent(b"PING\r\n")
    assert talk.is_over
    assert talk.due()[-1].command == [b""]
