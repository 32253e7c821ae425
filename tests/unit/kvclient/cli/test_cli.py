"""Tests the `kvclient` command line."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from click.testing import CliRunner, Result

from kvclient.cli.commands import main
from tests.support.kvclient.fake_node import FakeNode, bulk, fake_node, unused_address

pytestmark = pytest.mark.system


def answer(command: list[bytes]) -> bytes:
    """Return canned replies that are enough to test the output."""
    match [command[0].upper(), *command[1:]]:
        case [b"GET", b"missing"]:
            return b"_\r\n"
        case [b"GET", key]:
            return bulk(b"value of " + key)
        case [b"SET" | b"MSET", *_]:
            return b"+OK\r\n"
        case [b"MGET" | b"KEYS", *_]:
            return b"*2\r\n" + bulk(b"one") + bulk(b"\xff")
        case [b"RANGE", *_]:
            return b"*4\r\n" + b"".join(map(bulk, (b"a", b"1", b"b", b"2")))
        case [b"SCAN", *_]:
            return b"*2\r\n" + bulk(b"0") + b"*1\r\n" + bulk(b"key")
        case [b"INFO", *_]:
            text = b"# Raft\r\nnode:A\r\nrole:leader\r\nterm:4\r\n"
            return b"=%d\r\ntxt:%b\r\n" % (len(text) + 4, text)
        case [b"INCRBY" | b"DEL", *_]:
            return b":5\r\n"
        case [b"UPD", *_]:
            return b"-ERR no such key\r\n"
        case _:
            return b"-ERR unknown command\r\n"


@pytest.fixture
def node() -> Iterator[FakeNode]:
    with fake_node(answer) as node:
        yield node


def run(node: FakeNode | str, *args: str, stdin: str | bytes | None = None) -> Result:
    address = node if isinstance(node, str) else node.address
    return CliRunner().invoke(main, args, input=stdin, env={"KVCLIENT_NODES": address})


def all_commands(group: click.Group) -> Iterator[tuple[str, click.Command]]:
    for name, command in group.commands.items():
        yield name, command
        if isinstance(command, click.Group):
            yield from all_commands(command)


def test_every_command_and_option_has_a_help_and_is_in_the_docs() -> None:
    page = (Path(__file__).parents[4] / "docs/reference/CLI.md").read_text()
    for name, command in all_commands(main):
        assert command.help, name
        assert len(command.get_short_help_str(limit=200).split("\n")[0]) < 60, name
        assert f"### kvclient {name}\n" in page, name
        for parameter in command.params:
            if isinstance(parameter, click.Option):
                assert parameter.help, (name, parameter.name)


@pytest.mark.parametrize(
    ("args", "sent", "printed"),
    [
        (["get", "k"], b"GET k", "value of k\n"),
        (["get", "missing"], b"GET missing", "\n"),
        (["get", "missing", "--json"], b"GET missing", "null\n"),
        (["get", "missing", "--pretty"], b"GET missing", "(nil)\n"),
        (["--pretty", "get", "k"], b"GET k", '"value of k"\n'),
        (["--pretty", "get", "k", "--json"], b"GET k", '"value of k"\n'),
        (["get", "-n", "k"], b"GET k", "value of k"),
        (["get", "k", "--timeout", "2.5"], b"GET k", "value of k\n"),
        (["get", "k", "--timeout", "500 ms"], b"GET k", "value of k\n"),
        (["get", "k", "--timeout", "5s"], b"GET k", "value of k\n"),
        (["get", "k", "--timeout", "999999"], b"GET k", "value of k\n"),
        (["get", "k", "--timeout", "1e30"], b"GET k", "value of k\n"),
        (["set", "k", "v"], b"SET k v", "OK\n"),
        (["set", "k", "v", "--nx", "--get"], b"SET k v NX GET", "OK\n"),
        (["set", "k", "-5"], b"SET k -5", "OK\n"),
        (["set", "--xx", "-5", "--json", "-6"], b"SET -5 -6 XX", '"OK"\n'),
        (["set", "--", "-k", "--nx"], b"SET -k --nx", "OK\n"),
        (["incr", "n", "--by", "-5"], b"INCRBY n -5", "5\n"),
        (["incr", "n", "--by=-5", "--pretty"], b"INCRBY n -5", "(integer) 5\n"),
        (["del", "a", "b"], b"DEL a b", "5\n"),
        (["mset", "a", "1", "b", "2"], b"MSET a 1 b 2", "OK\n"),
        (["keys", "--json"], b"KEYS *", '["one", {"b64": "/w=="}]\n'),
        (["scan", "--match", "k*"], b"SCAN 0 MATCH k* COUNT 1000", "key\n"),
        (["range", "a", "--limit", "2"], b"RANGE a + LIMIT 2", "a\n1\nb\n2\n"),
        (["raw", "GET", "-k"], b"GET -k", "value of -k\n"),
        (["raw", "SET", "k", "--json"], b"SET k --json", "OK\n"),
        (["info", "raft", "--json"], b"INFO raft", '{"node": "A", "role": "leader", "term": 4}\n'),
        (["info"], b"INFO", "# Raft\r\nnode:A\r\nrole:leader\r\nterm:4\r\n"),
    ],
)
def test_a_command(node: FakeNode, args: list[str], sent: bytes, printed: str) -> None:
    result = run(node, *args)
    assert b" ".join(node.received[-1]) == sent
    assert result.stdout_bytes.replace(b"\r\n", b"\n") == printed.replace("\r\n", "\n").encode()
    assert (result.exit_code, result.stderr) == (0, "")


def test_bytes_pass_through_standard_input_and_output(node: FakeNode) -> None:
    data = bytes(range(256)) + b"\r\n"
    assert run(node, "set", "k", "-", stdin=data).exit_code == 0
    assert node.received[-1] == [b"SET", b"k", data]
    assert run(node, "keys").stdout_bytes == b"one\n\xff\n"


def test_an_error_goes_to_stderr_and_exits_with_1(node: FakeNode) -> None:
    result = run(node, "upd", "k", "v")
    assert (result.exit_code, result.stdout, result.stderr) == (1, "", "(error) ERR no such key\n")
    with unused_address() as refusing:
        result = run(node, "--node", refusing, "get", "k")
        assert (result.exit_code, result.stdout) == (1, "")
        assert result.stderr == f"(error) no node accepted the command: {refusing}: connection refused\n"


@pytest.mark.parametrize(
    "args",
    [
        ["get"],
        ["get", "k", "--jsno"],
        ["get", "k", "--node", "a:99999"],
        ["set", "k", "v", "--nx", "--xx"],
        ["mset", "a", "1", "b"],
        ["del"],
        ["incr", "n", "--by", "x"],
        ["nothing"],
        ["--timeout", "0", "get", "k"],
        ["--timeout", "nan", "get", "k"],
        ["--timeout", "inf", "get", "k"],
        ["--timeout", "40ms", "get", "k"],
        ["--timeout", "s", "get", "k"],
    ],
)
def test_a_usage_error_exits_with_2(node: FakeNode, args: list[str]) -> None:
    result = run(node, *args)
    assert (result.exit_code, result.stdout) == (2, "")
    assert "Error: " in result.stderr
    assert node.received == []


def test_an_invalid_variable_is_named_in_the_error() -> None:
    result = run("a:b", "get", "k")
    assert result.exit_code == 2
    assert "KVCLIENT_NODES: 'a:b' is not a valid address" in result.stderr


def test_flushall_asks_first(node: FakeNode) -> None:
    assert run(node, "flushall", stdin="n\n").exit_code == 1
    assert node.received == []
    run(node, "flushall", "--yes")
    assert node.received == [[b"FLUSHALL"]]


def test_status(node: FakeNode) -> None:
    with unused_address() as refusing:
        both = ["status", "--node", node.address, "--node", refusing]
        result = run(node, *both, "--pretty")
        assert result.exit_code == 0
        heading, first, second = result.stdout.splitlines()
        assert heading.split()[:5] == ["address", "node", "role", "leader", "term"]
        assert first.split()[:5] == [node.address, "A", "leader", "-", "4"]
        assert second.split(maxsplit=1) == [refusing, "connection refused"]
        result = run(node, *both, "--json")
        assert [status["error"] is None for status in json.loads(result.stdout)] == [True, False]
        assert run(node, "status", "--node", refusing).exit_code == 1


@pytest.mark.parametrize(
    ("state", "label"),
    [
        ("cut off, disk full, no vote", "no quorum, disk full, non-voter"),
        ("set aside", "repairing"),
        ("damage, strays", "corrupt, diverged"),
    ],
)
def test_status_uses_standard_terms_only_in_the_table(state: str, label: str) -> None:
    with fake_node(lambda command: bulk(f"node:A\r\nrole:follower\r\nstate:{state}\r\n".encode())) as node:
        assert run(node, "status", "--pretty").stdout.splitlines()[1].endswith(f"  {label}")
        assert run(node, "status", "--raw").stdout.splitlines()[1].endswith(f"\t{state}")
        assert json.loads(run(node, "status", "--json").stdout)[0]["state"] == state


def test_piped_input_prints_each_reply_and_exits_with_the_last_code(node: FakeNode) -> None:
    result = run(node, "shell", stdin='SET k "a b"\n\nUPD k v\nGET k\r\n')
    assert result.stdout == "OK\n(error) ERR no such key\nvalue of k\n"
    assert (result.exit_code, result.stderr) == (0, "")
    assert node.received[0] == [b"SET", b"k", b"a b"]


@pytest.mark.parametrize(
    ("stdin", "status"),
    [("", 0), ("GET k", 0), ("GET k\nUPD k v\n", 1), ("UPD k v\nexit\nGET k\n", 1), ('GET "k\n', 1)],
)
def test_exit_code_of_piped_input(node: FakeNode, stdin: str, status: int) -> None:
    assert run(node, "shell", stdin=stdin).exit_code == status


def test_a_pipe_may_hold_any_bytes(node: FakeNode) -> None:
    run(node, "shell", stdin=b'SET k \xff"\n')
    assert node.received == []
    run(node, "shell", stdin=b"SET k \xff\xc3\n")
    assert node.received == [[b"SET", b"k", b"\xff\xc3"]]


@pytest.mark.parametrize(
    "script",
    [
        "\ufeffDEL a\nGET b\n".encode(),
        b"DEL a\rGET b\r",
        b"DEL a\r\n\r\nGET b",
        "DEL a\r\nGET b\r\n".encode("utf-16"),
        "DEL a\nGET b".encode("utf-16-le"),
        "DEL a\nGET b\n".encode("utf-16-be"),
        "DEL a\nGET b\n".encode("utf-32"),
        b"DEL a\n" + "GET b\n".encode("utf-16-le"),
        b"DEL a\r\n" + "GET b\r\n".encode("utf-16"),
        b"127.0.0.1:3000> DEL a\n# don't\n127.0.0.1:3000> GET b\n127.0.0.1:3000> \n",
    ],
)
def test_piped_input_accepts_common_encodings_and_newlines(node: FakeNode, script: bytes) -> None:
    assert run(node, "shell", stdin=script).stdout == "5\nvalue of b\n"
    assert node.received == [[b"DEL", b"a"], [b"GET", b"b"]]


def test_piped_input_with_an_invalid_encoding_is_rejected(node: FakeNode) -> None:
    result = run(node, "shell", stdin="DEL \ud800".encode("utf-16-le", "surrogatepass"))
    assert result.stdout.endswith("as UTF-8\n")
    assert (result.exit_code, node.received) == (1, [])


def test_quotes_in_piped_input_do_not_span_lines(node: FakeNode) -> None:
    for end in ("\n", "\r"):
        run(node, "shell", stdin=f"SET film Ocean's{end}SET note dogs'{end}GET k{end}")
        assert node.received.pop() == [b"GET", b"k"]
        assert node.received == []


@pytest.mark.parametrize("script", ["UPD k v\nGET k\n", 'GET "k\nGET k\n'])
def test_the_fail_option_stops_at_the_first_error(node: FakeNode, script: str) -> None:
    result = run(node, "shell", "--fail", stdin=script)
    assert (result.exit_code, len(result.stdout.splitlines())) == (1, 1)
    assert result.stderr.startswith("stopped at the first failed command: ")
    assert [b"GET", b"k"] not in node.received


@pytest.mark.parametrize(
    ("args", "status", "status_without"),
    [
        (["get", "k"], 0, 0),
        (["get", "missing"], 3, 0),
        (["get", "-n", "missing"], 3, 0),
        (["raw", "GET", "missing"], 3, 0),
        (["del", "a"], 0, 0),
        (["upd", "k", "v"], 1, 1),
        (["shell"], 3, 0),
    ],
)
def test_the_exit_status_option_reports_a_missing_key(
    node: FakeNode, args: list[str], status: int, status_without: int
) -> None:
    script = "GET k\nGET missing\n"
    assert run(node, "--exit-status", *args, stdin=script).exit_code == status
    assert run(node, *args, stdin=script).exit_code == status_without


@pytest.mark.parametrize("name", ["GET", "Get"])
def test_command_names_are_case_insensitive(node: FakeNode, name: str) -> None:
    assert run(node, name, "k").stdout == "value of k\n"


def test_an_unknown_command_gets_a_suggestion(node: FakeNode) -> None:
    assert "No such command 'GTE'; did you mean get?" in run(node, "GTE", "k").stderr
    assert "Use `kvclient raw` to send any command" in run(node, "BITCOUNT", "k").stderr


@pytest.mark.parametrize(
    ("command", "status", "received"),
    [
        ("set k - <&-", 1, []),
        ("shell <&-", 1, []),
        ("set k v >&- 2>&-", 0, [[b"SET", b"k", b"v"]]),
        ("get k >/dev/full", 74, [[b"GET", b"k"]]),
    ],
)
def test_closed_or_full_standard_streams_are_handled(
    node: FakeNode, command: str, status: int, received: list[list[bytes]]
) -> None:
    environment = {"KVCLIENT_NODES": node.address, "PYTHONPATH": str(Path(__file__).parents[4])}
    result = subprocess.run(f"{sys.executable} -m kvclient {command}", shell=True, env=environment, capture_output=True)
    assert (result.returncode, node.received) == (status, received)
    assert result.stderr.count(b"\n") == int(status > 0)


@pytest.mark.parametrize(
    "flags", ["-h {0} -p {1}", "-p {1} --raw -h {0}", "-c -3 -p {1}", "-u redis://{0}:{1}", "-n 0 -h {0} -p{1}"]
)
def test_the_flags_of_redis_cli_choose_the_node(node: FakeNode, flags: str) -> None:
    with unused_address() as default:
        result = run(default, *flags.format(*node.address.split(":")).split(), "set", "k", "v")
    assert (result.exit_code, result.stdout) == (0, "OK\n")


@pytest.mark.parametrize("line", ["-h", "--raw -h", "-h --raw", "-h set", "set -h", "set k -h", "-h localhost set -h"])
def test_a_bare_h_prints_help(node: FakeNode, line: str) -> None:
    result = run(node, *line.split())
    assert (result.exit_code, result.stdout[:6]) == (0, "Usage:")


@pytest.mark.parametrize("line", ["set -- -h v", "raw SET -h v"])
def test_h_can_be_a_key(node: FakeNode, line: str) -> None:
    assert run(node, *line.split()).stdout == "OK\n"


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("set k v -h {0}", "before the command"),
        ("set k v -p {1}", "before the command"),
        ("del k -c", "before the command"),
        ("-h set k v", "No such command"),
        ("-h {0}", "Missing command"),
        ("-p {1} -h --raw set k v", "one hostname"),
        ("-h {0}:{1} set k v", "one hostname"),
        ("-p 0 set k v", "range"),
        ("-p {1} --node {0}:{1} set k v", "cannot be combined"),
    ],
)
def test_misused_flags_of_redis_cli_are_usage_errors(node: FakeNode, line: str, reason: str) -> None:
    result = run(node, *line.format(*node.address.split(":")).split())
    assert (result.exit_code, reason in result.stderr) == (2, True), result.output
