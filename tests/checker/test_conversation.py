"""Tests that the protocol fuzzer classifies its commands correctly, accepts a node's replies and rejects wrong ones."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest

from kvnode.store.execution.spec import CommandSpec
from kvnode.store.execution.syntax import Arg
from kvnode.store.limits import Limits
from tests.checker.commands import PROTOCOL_ERRORS, ROWS, CommandGenerator
from tests.checker.conversation import Conversation, UnexpectedReply
from tests.support.small_cluster import Client, Cluster, led_by

LIMITS = Limits(key_bytes_max=200, value_bytes_max=2000)
REQUEST_BYTES_MAX = 4096
SEEDS = range(6)
CLOSING = ("QUIT", "CLIENT|KILL")
NOT_ONE_REPLY = ("CLIENT|REPLY", "MONITOR", *(row.name for row in ROWS if row.name.endswith("SUBSCRIBE")))
CREATE = {
    "geo": [[b"GEOADD", b"5", b"5", b"5"]],
    "hash": [[b"HSET", b"5", b"5"]],
    "hyperloglog": [[b"PFADD", b"5"]],
    "list": [[b"RPUSH", b"5"]],
    "set": [[b"SADD", b"5"]],
    "sorted-set": [[b"ZADD", b"5", b"5"]],
    "stream": [[b"XADD", b"5", b"5", b"5"], [b"XGROUP CREATE", b"5", b"0"]],
    "string": [[b"SET", b"5"]],
}
"""By command group: the commands, without their key, that create a value for it."""
REFUSED = {
    "ACL|CAT": "Unknown category",
    "ACL|DRYRUN": "not found",
    "ACL|GENPASS": "number of bits",
    "ACL|IMPORT": "not in this node's ACL file",
    "ACL|SETUSER": "not a rule",
    "AUTH": "-",
    "BITOP": "a single source key",
    "CHANGES": "DIVERGED",
    **dict.fromkeys(("CLIENT|CACHING", "CLIENT|TRACKING"), "-"),
    "ASKING": "disabled",
    **{row.name: "disabled" for row in ROWS if row.name.startswith("CLUSTER|") and row.name != "CLUSTER|HELP"},
    "COMMAND|GETKEYS": "Invalid command",
    "COMMAND|GETKEYSANDFLAGS": "Invalid command",
    **dict.fromkeys(("CONFIG|CLUSTERSET", "CONFIG|CLUSTERUNSET", "CONFIG|CACHEKEYS"), "-"),  # A bad setting.
    "BACKUP": "-",
    "RELAY": "can be relayed",
    "CONFIG|SET": "CONFIG SET",
    "COPY": "the same",
    "DISCARD": "without MULTI",
    "EVAL": "none",
    "EVALSHA": "NOSCRIPT",
    "EVALSHA_RO": "NOSCRIPT",
    "EVAL_RO": "none",
    "EXEC": "without MULTI",
    **dict.fromkeys(("FCALL", "FCALL_RO", "FUNCTION|DELETE"), "not found"),
    **dict.fromkeys(("FUNCTION|KILL", "SCRIPT|KILL"), "NOTBUSY"),
    "FUNCTION|LOAD": "metadata",
    "FUNCTION|RESTORE": "payload",
    "FAILOVER": "not a member",
    **{row.name: "-" for row in ROWS if row.name.startswith(("GEORADIUS", "GEOSEARCH"))},
    "HELLO": "WRONGPASS",
    "LCS": "just use IDX",
    **dict.fromkeys(("MEMBER|ADD", "MEMBER|REMOVE", "MEMBER|REPLACE"), "not a member"),
    "MOVE": "the same",
    "OBJECT|FREQ": "LFU",
    "RESTORE": "-",
    **{row.name: "No such master" for row in ROWS if row.name.startswith("SENTINEL|")},
    "WAITAOF": "out of range",
    "XGROUP|CREATE": "BUSYGROUP",
    **dict.fromkeys(("ZINTER", "ZINTERSTORE", "ZUNION", "ZUNIONSTORE"), "-"),
    **dict.fromkeys(("XADD", "XREAD", "XREADGROUP", "XSETID", "XTRIM", "ZADD", "ZRANGE", "ZRANGESTORE"), "-"),
}
"""The errors that a command may get although it matches its syntax. "-" allows any error."""


def make_cluster() -> Cluster:
    return led_by("A", request_bytes_max=REQUEST_BYTES_MAX, key_bytes_max=200, value_bytes_max=2000)


def make_conversation(random: Random | None = None, prefix: bytes = b"mine.") -> Conversation:
    return Conversation(random or Random(1), prefix, LIMITS, REQUEST_BYTES_MAX, may_notify=True)


# Against in-process nodes


@pytest.mark.parametrize("member", ["A", "B"])
@pytest.mark.parametrize("seed", SEEDS)
def test_model_accepts_node_replies_to_fuzzed_input(member: str, seed: int) -> None:
    random = Random(f"{member} {seed}")
    cluster = make_cluster()
    for number in range(8):
        client, conversation = cluster.client(member), make_conversation(random, b"talk%d." % number)
        client.receive = conversation.received  # type: ignore[method-assign]
        for _ in range(10):
            data = conversation.generate(8)
            cut = random.choice((len(data), random.randrange(len(data))))
            for part in (data[:cut], data[cut:]):
                conversation.sent(part)
                client.send_bytes(part)
                cluster.settle()
            if conversation.due():
                cluster.run(4200)  # WAIT
            assert client.is_closed or not conversation.due()  # A protocol error cancels a blocking command before it.
            assert client.is_closed == conversation.is_over
            if client.is_closed:
                conversation.closed()
                break


def ask(cluster: Cluster, client: Client, row: CommandSpec, command: list[bytes]) -> object:
    """Create every key with the type that the command needs, run the command and return its reply."""
    keys = CommandGenerator(Random(1), b"mine.").keys
    client.ask([b"DEL", *keys])
    group = "list" if row.name.startswith("SORT") else row.group
    for name, *arguments in CREATE.get(group, CREATE["string"]):
        for key in keys:
            client.ask([*name.split(), key, *arguments])
    client.send(command)
    cluster.run(250 if command[0].upper() in (b"MEMBER", b"CHANGES", b"SAVE") else 50)  # These wait for a sweep.
    replies = client.take()
    assert len(replies) == 1, f"{command}: {replies}"
    return replies[0]


@pytest.mark.parametrize(
    "row", [row for row in ROWS if row.name not in CLOSING + NOT_ONE_REPLY], ids=lambda row: row.name
)
def test_valid_commands_succeed_and_invalid_ones_fail(row: CommandSpec) -> None:
    cluster = make_cluster()
    generator = CommandGenerator(Random(row.name), b"mine.")
    name = row.name.encode().split(b"|")
    for client in map(cluster.client, "AB"):
        for _ in range(5):
            command = generator.valid(row)
            reply = ask(cluster, client, row, command)
            client.ask("RESET")
            assert not is_error(reply) or (row.name in REFUSED and REFUSED[row.name] in str(reply)), (command, reply)
        wrong = [[*name[:-1], b"X" * len(name[-1]), *command[len(name) :]]]
        wrong += [[*command, b"more"]] * (row.arity > 0)
        wrong += [command[:-1]] * (row.arity > len(name))
        wrong += [generator.valid(without_integers(row))] * any(map(is_number, row.arguments))
        for command in wrong:
            assert is_error(ask(cluster, client, row, command)), command


def is_error(reply: object) -> bool:
    return isinstance(reply, str) and reply.startswith("-")


def is_number(arg: Arg) -> bool:
    return arg.type == "integer" and not arg.optional


def without_integers(row: CommandSpec) -> CommandSpec:
    """Return the command's syntax with a string in place of each required integer."""
    return replace(row, arguments=tuple(Arg("word", "key") if is_number(arg) else arg for arg in row.arguments))


# Against scripted replies


@pytest.mark.parametrize(
    ("sent", "received", "why"),
    [
        ("SET mine.0.a 1\r\nGET mine.0.a\r\n", "+OK\r\n$-1\r\n", "and not b'1'"),
        ("SET mine.0.a 1\r\nGET mine.0.a\r\n", "-CLUSTERDOWN x\r\n$1\r\n1\r\n", "and not None"),
        ("ECHO a\r\nECHO b\r\n", "$1\r\nb\r\n$1\r\na\r\n", "and not b'a'"),
        ("PING\r\n", "+PONG\r\n+PONG\r\n", "unsolicited reply"),
        ("CLIENT REPLY OFF\r\n", "+OK\r\n", "unsolicited reply"),
        ("CLIENT REPLY SKIP\r\nECHO a\r\nECHO b\r\n", "$1\r\na\r\n", "and not b'b'"),
        ("CLIENT REPLYSEQ ON\r\nECHO a\r\n", "*2\r\n:1\r\n+OK\r\n$1\r\na\r\n", "without its seq"),
        ("GTE a\r\n", "$-1\r\n", "unknown command"),
        ("GET a b\r\n", "$-1\r\n", "wrong number"),
        ("KEYS *\r\n", "-ERR no\r\n", "no error"),
        ("GET a\r\n", "-UNKNOWN x\r\n", "unknown outcome"),
        ("CHANGES 0\r\n", "+OK\r\n", "not a page"),
        ("CHANGES 0\r\n", "*2\r\n+1-0\r\n*1\r\n*1\r\n:1\r\n", "not a page"),
        ("CHANGES $\r\n", "-UNKNOWN x\r\n", "unknown outcome"),
        ("CHANGES x\r\n", "*2\r\n+1-0\r\n*0\r\n", "invalid cursor"),
        ("CONFIG GET notify-keyspace-events\r\n", "-UNKNOWN x\r\n", "unknown outcome"),
        ("READONLY\r\nGET mine.0.a\r\n", "+OK\r\n-ERR no\r\n", "no error"),
    ],
)
def test_wrong_reply_is_detected(sent: str, received: str, why: str) -> None:
    conversation = make_conversation()
    conversation.sent(sent.encode())
    with pytest.raises(UnexpectedReply, match=why):
        conversation.received(received.encode())


def test_unexplained_or_premature_close_is_detected() -> None:
    for sent, received in (
        ("PING\r\n", ""),
        ("PING\r\n", "+PONG\r\n"),
        ("QUIT\r\n", ""),
        ("GET a\r\n*x\r\n", "$-1\r\n"),
    ):
        conversation = make_conversation()
        conversation.sent(sent.encode())
        conversation.received(received.encode())
        with pytest.raises(UnexpectedReply, match="closed"):
            conversation.closed()


def test_only_a_blocking_command_that_has_started_may_end_the_connection() -> None:
    conversation = make_conversation()
    conversation.sent(b"PING\r\nBLPOP mine.0.a 0.01\r\nPING\r\n")
    with pytest.raises(UnexpectedReply, match="closed"):
        conversation.closed()
    conversation.received(b"+PONG\r\n")
    conversation.closed()


def test_values_are_not_checked_after_an_unknown_outcome() -> None:
    conversation = make_conversation()
    conversation.sent(b"SET mine.0.a 1\r\nGET mine.0.a\r\nGET mine.0.a\r\n")
    conversation.received(b"-UNKNOWN x\r\n$-1\r\n$1\r\n1\r\n")
    assert not conversation.due()


def test_keys_without_the_fuzzers_prefix_may_hold_anything() -> None:
    """Broken framing can turn any argument into a key, which another fuzzer may have written."""
    conversation = make_conversation()
    conversation.sent(b"STRLEN +1\r\nGET +1\r\nCOPY +1 mine.0.a\r\nGET mine.0.a\r\n")
    conversation.received(b"-WRONGTYPE x\r\n$1\r\n1\r\n:1\r\n$1\r\n1\r\n")
    assert not conversation.due()
    conversation.sent(b"STRLEN mine.1.a\r\n")
    with pytest.raises(UnexpectedReply, match="and not 0"):
        conversation.received(b"-WRONGTYPE x\r\n")


def test_a_transaction_in_which_a_command_was_refused_does_nothing() -> None:
    """A node that is still loading replies like this."""
    conversation = make_conversation()
    aborted = b"-EXECABORT Transaction discarded because of previous errors.\r\n"
    conversation.sent(b"MULTI\r\nSET mine.0.a 1\r\nEXEC\r\nGET mine.0.a\r\nMULTI\r\nSET mine.0.a 1\r\nEXEC\r\n")
    conversation.received(b"+OK\r\n-LOADING x\r\n" + aborted + b"$-1\r\n+OK\r\n+QUEUED\r\n")
    with pytest.raises(UnexpectedReply, match="EXECABORT"):
        conversation.received(aborted)


@pytest.mark.parametrize("command", [b"RESET", b"CLIENT REPLYSEQ OFF"])
def test_replies_keep_their_seq_only_if_the_command_that_ends_it_was_refused(command: bytes) -> None:
    """A node that installs a checkpoint refuses the rest of a pipeline."""
    requests = b"CLIENT REPLYSEQ ON\r\n%b\r\nGET\r\n" % command
    accepted, refusal = b"*2\r\n:7\r\n+OK\r\n", b"*2\r\n:7\r\n-LOADING x\r\n"
    conversation = make_conversation()
    conversation.sent(requests)
    conversation.received(accepted + refusal + refusal)
    assert not conversation.due()
    conversation = make_conversation()
    conversation.sent(requests)
    with pytest.raises(UnexpectedReply, match="wrong number of arguments"):
        conversation.received(accepted + b"+OK\r\n" + refusal)


@pytest.mark.parametrize("command", [b"EXEC", b"DISCARD"])
def test_a_watch_outlasts_a_command_that_ends_no_transaction(command: bytes) -> None:
    conversation = make_conversation()
    conversation.sent(b"WATCH mine.0.a\r\n%b\r\nSET mine.0.a 1\r\nMULTI\r\nEXEC\r\nMULTI\r\nEXEC\r\n" % command)
    conversation.received(b"+OK\r\n-ERR %b without MULTI\r\n+OK\r\n+OK\r\n*-1\r\n+OK\r\n" % command)
    with pytest.raises(UnexpectedReply, match="'EXEC' -> None"):
        conversation.received(b"*-1\r\n")


@pytest.mark.parametrize("fault", PROTOCOL_ERRORS)
def test_each_protocol_error_ends_the_conversation(fault: bytes) -> None:
    conversation = make_conversation()
    conversation.sent(fault)
    conversation.sent(b"PING\r\n")
    assert conversation.is_over
    assert conversation.due()[-1].command == [b""]
