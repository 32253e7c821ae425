"""Tests the contents of the command table, command lookup and the output of COMMAND."""

from __future__ import annotations

from importlib import import_module
from pkgutil import iter_modules

import pytest

from kvnode.node import commands as session_commands
from kvnode.node.commands.table import COMMANDS
from kvnode.reply import CommandError, Reply, Status
from kvnode.store import commands
from kvnode.store.command_table import find, find_full, resolve
from kvnode.store.execution.spec import _DECLARED, ARGUMENTS_PER_SLICE, CommandSpec, Kind
from kvnode.store.execution.syntax import Arg
from tests.support.small_cluster import led_by

ROWS = [row for command in COMMANDS for row in (command, *command.subcommands)]


def has_keys(arguments: tuple[Arg, ...]) -> bool:
    return any(argument.type == "key" or has_keys(argument.arguments) for argument in arguments)


def refusal(*args: bytes) -> str:
    with pytest.raises(CommandError) as error:
        resolve(list(args))
    return error.value.text


def ask(*args: bytes) -> Reply:
    """Answer a command about the table. Those use neither a node nor a session."""
    return resolve(list(args)).answer(None, None, list(args))


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.name)
def test_every_declaration_is_complete(row: CommandSpec) -> None:
    assert row.name == row.name.upper()
    assert row.summary[:1].isalnum() or row.summary.startswith("[")
    assert not row.summary.endswith(".")
    assert (row.evaluate is None) == (row.kind is Kind.SESSION)
    assert (row.keys != (0, 0, 0) or row.more_keys is not None) == has_keys(row.arguments) or row.group == "scripting"
    assert find_full(row.name.encode()) is row
    assert find_full(row.name.lower().encode()) is row


def test_consecutive_subcommands_of_equal_length_are_told_apart() -> None:
    """The leader caches the last command by name and argument count, which must not apply to subcommands."""
    client = led_by("A").client("A")
    assert client.ask("XGROUP CREATE s g $ MKSTREAM") == b"OK"
    assert client.ask("XGROUP CREATECONSUMER s g c") == 1
    assert client.ask("XGROUP DELCONSUMER s g c") == 0
    assert client.ask("XINFO CONSUMERS s g") == []


@pytest.mark.parametrize("row", [row for row in ROWS if not row.subcommands], ids=lambda row: row.name)
def test_arity_fits_the_documented_arguments(row: CommandSpec) -> None:
    if row.name in ("QUIT", "CLIENT|LIST", "CLIENT|KILL", "PFMERGE"):
        return  # As in Redis, their arity may differ from their syntax.
    required, is_open = count_arguments(row.arguments)
    names = 2 if "|" in row.name else 1
    assert row.arity == (-(required + names) if is_open else required + names)


def count_arguments(arguments: tuple[Arg, ...]) -> tuple[int, bool]:
    """Return how many arguments are required, and whether there may be more."""
    required = 0
    is_open = False
    for argument in arguments:
        inner = count_arguments(argument.arguments)[0] if argument.type == "block" else 1
        if argument.type == "oneof":
            inner = min(count_arguments((choice,))[0] for choice in argument.arguments)
        required += 0 if argument.optional else inner + (argument.token is not None and argument.type != "pure-token")
        is_open |= argument.optional or argument.multiple
    return required, is_open


@pytest.mark.parametrize("name", [b"GET", b"get", b"Get", b"gEt"])
def test_names_are_found_in_any_case(name: bytes) -> None:
    command = find(name)
    assert command is not None
    assert command.name == "GET"
    assert resolve([b"client", name + b"name"]).name == "CLIENT|GETNAME"


@pytest.mark.parametrize("name", [b"", b"GETX", b"client|id", b"\xff", b"g" * 1_000_000])
def test_other_names_are_not_found(name: bytes) -> None:
    assert find(name) is None


@pytest.mark.parametrize(
    ("args", "text"),
    [
        ((b"foo",), "ERR unknown command 'foo', with args beginning with: "),
        ((b"foo", b"a", b"b c"), "ERR unknown command 'foo', with args beginning with: 'a' 'b c' "),
        ((b"f\r\n\x1b",), "ERR unknown command 'f   ', with args beginning with: "),
        ((b"\xff",), "ERR unknown command '\\xff', with args beginning with: "),
        ((b"x" * 200, b"y" * 200), f"ERR unknown command '{'x' * 128}', with args beginning with: '{'y' * 128}' "),
        (
            (b"x", *[b"y" * 60] * 9),
            f"ERR unknown command 'x', with args beginning with: '{'y' * 60}' '{'y' * 60}' '{'y' * 2}' ",
        ),
        (
            (b"x", "ä".encode() * 60, b"y" * 60),
            f"ERR unknown command 'x', with args beginning with: '{'ä' * 60}' '{'y' * 5}' ",
        ),
        ((b"GET",), "ERR wrong number of arguments for 'get' command"),
        ((b"get", b"a", b"b"), "ERR wrong number of arguments for 'get' command"),
        ((b"mget",), "ERR wrong number of arguments for 'mget' command"),
        ((b"client",), "ERR wrong number of arguments for 'client' command"),
        ((b"client", b"SetName"), "ERR wrong number of arguments for 'client|setname' command"),
        ((b"client", b"nosuch", b"on"), "ERR unknown subcommand 'nosuch'. Try CLIENT HELP."),
        ((b"config", b"\n"), "ERR unknown subcommand ' '. Try CONFIG HELP."),
    ],
)
def test_errors_match_those_of_redis(args: tuple[bytes, ...], text: str) -> None:
    assert refusal(*args) == text


def test_every_declaration_is_in_the_table_once() -> None:
    for package in (commands, session_commands):
        for module in iter_modules(package.__path__):
            import_module(f"{package.__name__}.{module.name}")
    for specs in _DECLARED.values():
        for spec in specs:
            found = find_full(spec.internal_name or spec.name.encode())
            assert found is not None, f"list the module of {spec.name} in table.py"
            assert (found.evaluate, found.answer) == (spec.evaluate, spec.answer)
    assert len({row.name for row in ROWS}) == len(ROWS)


@pytest.mark.parametrize("row", [row for row in ROWS if row.splits is True], ids=lambda row: row.name)
def test_slices_of_a_split_command_hold_whole_repetitions(row: CommandSpec) -> None:
    *fixed, repeated = row.arguments
    assert count_arguments(tuple(fixed)) == (len(fixed), False)
    assert repeated.multiple
    assert ARGUMENTS_PER_SLICE % (len(repeated.arguments) or 1) == 0


def test_only_commands_that_opt_in_are_split() -> None:
    keys = [b"key"] * ARGUMENTS_PER_SLICE
    requests = [[b"DEL", *keys], [b"MSETNX", *keys], [b"BITOP", b"OR", *keys], [b"EVAL", b"return 1", b"0", *keys]]
    assert [resolve(request).is_wide(request) for request in requests] == [True, True, False, False]


def test_key_positions() -> None:
    positions = {row.name: row.keys for row in COMMANDS}
    assert positions["GET"] == positions["SET"] == (1, 1, 1)
    assert positions["DEL"] == (1, -1, 1)
    assert positions["MSET"] == (1, -1, 2)
    assert positions["LCS"] == (1, 2, 1)
    assert positions["BITOP"] == (2, -1, 1)
    assert positions["RANGE"] == positions["PING"] == (0, 0, 0)


def test_docs_of_one_command() -> None:
    docs = ask(b"COMMAND", b"DOCS", b"Upd", b"nosuch", b"client|nosuch")
    assert docs == {
        "upd": {
            "summary": "Replace the value of an existing key; fail if the key is missing",
            "since": "0.1.0",
            "group": "string",
            "complexity": "O(1)",
            "arguments": [
                {"name": "key", "type": "key", "key_spec_index": 0},
                {"name": "value", "type": "string"},
            ],
        }
    }


def test_docs_give_the_release_that_added_a_command() -> None:
    docs = ask(b"COMMAND", b"DOCS", b"hset", b"xinfo|stream", b"client|pause")
    assert [each["since"] for each in docs.values()] == ["0.2.0", "0.3.0", "0.4.0"]


def test_docs_of_everything() -> None:
    docs = ask(b"COMMAND", b"DOCS")
    assert isinstance(docs, dict)
    assert list(docs) == [row.name.lower() for row in COMMANDS]
    assert set(docs["client"]["subcommands"]) >= {"client|id", "client|setname"}
    condition = docs["set"]["arguments"][2]
    assert repr(condition["flags"]) == "[+optional]"
    assert [choice["token"] for choice in condition["arguments"]] == ["NX", "XX", "IFEQ"]


def test_info() -> None:
    get, mset, unknown, client = ask(b"COMMAND", b"INFO", b"get", b"mset", b"nosuch", b"client|id")
    assert repr(get) == "['get', 2, [+readonly, +fast], 1, 1, 1, [+@read, +@string, +@fast], [], [], []]"
    assert repr(mset) == "['mset', -3, [+write, +denyoom], 1, -1, 2, [+@write, +@string, +@slow], [], [], []]"
    assert unknown is None
    assert client[:2] == ["client|id", 2]
    assert len(ask(b"COMMAND", b"INFO")) == len(ask(b"COMMAND")) == ask(b"COMMAND", b"COUNT") == len(COMMANDS)


def test_list() -> None:
    assert ask(b"COMMAND", b"LIST") == [row.name.lower() for row in ROWS]
    assert ask(b"COMMAND", b"LIST", b"filterby", b"pattern", b"GET*E*") == ["getdel", "getex", "getrange", "getset"]
    transaction = ["discard", "exec", "multi", "unwatch", "watch"]
    assert ask(b"COMMAND", b"LIST", b"FILTERBY", b"aclcat", b"Transaction") == transaction
    assert ask(b"COMMAND", b"LIST", b"FILTERBY", b"ACLCAT", b"\xff") == []
    with pytest.raises(CommandError, match="syntax error"):
        ask(b"COMMAND", b"LIST", b"FILTERBY", b"MODULE")
    with pytest.raises(CommandError, match="pattern is too long"):
        ask(b"COMMAND", b"LIST", b"FILTERBY", b"PATTERN", b"a" * 2_000)


def test_help_of_a_container() -> None:
    lines = ask(b"COMMAND", b"HELP")
    texts = [line.text for line in lines if isinstance(line, Status)]
    assert texts[0] == "COMMAND <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"
    assert "DOCS [command-name [command-name ...]]" in texts
    assert len(texts) == len(lines)


@pytest.mark.parametrize(
    ("name", "usage"),
    [
        (
            b"set",
            "key value [NX|XX|IFEQ comparison-value] [GET] [EX seconds|PX milliseconds|EXAT unix-time-seconds|"
            "PXAT unix-time-milliseconds|KEEPTTL]",
        ),
        (b"bitcount", "key [start end [BYTE|BIT]]"),
        (b"bitfield_ro", "key [GET encoding offset [GET encoding offset ...]]"),
        (b"mset", "key value [key value ...]"),
        (b"scan", "cursor [MATCH pattern] [COUNT count] [TYPE type]"),
        (b"client|reply", "<ON|OFF|SKIP>"),
        (b"hello", "[protover [AUTH username password] [SETNAME clientname]]"),
        (b"dbsize", ""),
    ],
)
def test_usage(name: bytes, usage: str) -> None:
    row = find_full(name)
    assert row is not None
    assert row.usage == usage
