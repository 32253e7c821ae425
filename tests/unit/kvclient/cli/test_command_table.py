"""Tests the shell's help, hints and completion, which are built from the command table."""

from __future__ import annotations

import pytest
from prompt_toolkit.completion import CompleteEvent
from prompt_toolkit.document import Document

from kvclient.cli.command_table import OWN_COMMANDS, Command, choices, describe, describe_group, hint, parse
from kvclient.cli.prompt import CommandCompleter, hint_after


def argument(name: bytes, kind: bytes = b"string", **more: object) -> dict[bytes, object]:
    return {b"name": name, b"type": kind} | {key.encode(): value for key, value in more.items()}


def token(name: bytes) -> dict[bytes, object]:
    return argument(name.lower(), b"pure-token", token=name)


PAIR = argument(
    b"data", b"block", flags=[b"multiple"], arguments=[argument(b"key", b"key"), argument(b"value")]
)  # fmt: skip
REPLY = {
    b"get": {b"summary": b"Get a value", b"group": b"string", b"arguments": [argument(b"key", b"key")]},
    b"set": {
        b"summary": b"Set a value",
        b"since": b"1.0",
        b"group": b"string",
        b"arguments": [
            argument(b"key", b"key"),
            argument(b"value"),
            argument(b"condition", b"oneof", flags=[b"optional"], arguments=[token(b"NX"), token(b"XX")]),
            token(b"GET") | {b"flags": [b"optional"]},
        ],
    },
    b"mset": {b"group": b"string", b"arguments": [PAIR]},
    b"del": {b"arguments": [argument(b"key", b"key", flags=[b"multiple"])]},
    b"scan": {
        b"arguments": [
            argument(b"cursor", b"integer"),
            argument(b"pattern", b"pattern", token=b"MATCH", flags=[b"optional"]),
            argument(b"count", b"integer", token=b"COUNT", flags=[b"optional"]),
        ]
    },
    b"client": {
        b"summary": b"Connections",
        b"subcommands": {
            b"client|id": {b"summary": b"Its id"},
            b"client|setname": {b"summary": b"Names it", b"arguments": [argument(b"connection-name")]},
        },
    },
}
TABLE = parse(REPLY)


@pytest.mark.parametrize(
    ("line", "rest"),
    [
        ("set", "key value [NX | XX] [GET]"),
        ("SET k", "value [NX | XX] [GET]"),
        ("set k v", "[NX | XX] [GET]"),
        ("set k v nx", "[GET]"),
        ("set k v get", "[NX | XX]"),
        ("set k v get nx", ""),
        ("set k v nonsense", ""),
        ("get a b", ""),
        ("scan", "cursor [MATCH pattern] [COUNT count]"),
        ("scan 0 count", "count [MATCH pattern]"),
        ("scan 0 count 5", "[MATCH pattern]"),
        ("scan 0 count 5 match a*", ""),
        ("mset a", "value [key value ...]"),
        ("mset a 1", "[key value ...]"),
        ("mset a 1 b", "value [key value ...]"),
        ("del a b", "[key ...]"),
        ("client", "subcommand"),
        ("client setname", "connection-name"),
        ("client nothing", ""),
        ("nothing", ""),
    ],
)
def test_the_hint_after_finished_words(line: str, rest: str) -> None:
    assert hint(TABLE, line.split()) == rest


def test_a_space_separates_the_hint_from_the_current_word() -> None:
    assert hint_after(TABLE, "") == ""
    assert hint_after(TABLE, "get") == " key"
    assert hint_after(TABLE, "get ") == "key"
    assert hint_after(TABLE, "ping\nget ") == "key"
    assert hint_after(TABLE, 'mset "a b" ') == "value [key value ...]"
    assert hint_after(TABLE, 'mset "a b c') == " value [key value ...]"


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("ge", ["get"]),
        ("GE", ["GET"]),
        ("S", ["SCAN", "SET"]),
        ("get", []),
        ("client ", ["ID", "SETNAME"]),
        ("client s", ["setname"]),
        ("help cl", ["clear", "client"]),
        ("help client i", ["id"]),
        ("set k v n", ["nx"]),
        ("set k v ", ["NX", "XX", "GET"]),
        ("set k v xx ", ["GET"]),
        ("get ", []),
        ("ex", ["exit"]),
    ],
)
def test_completion(text: str, names: list[str]) -> None:
    completer = CommandCompleter(OWN_COMMANDS | TABLE)
    found = completer.get_completions(Document(text), CompleteEvent(completion_requested=True))
    assert [completion.text for completion in found] == names


def test_nested_choices_and_symbols() -> None:
    table = {"XADD": Command("XADD", syntax="key [<MAXLEN | MINID> [= | ~] threshold] <* | id> field value")}
    assert list(choices(table, ["xadd", "x"])) == ["MAXLEN", "MINID"]
    assert hint(table, ["xadd", "x", "maxlen", "~"]) == "threshold <* | id> field value"
    assert hint(table, ["xadd", "x", "maxlen", "5"]) == "<* | id> field value"
    assert hint(table, ["xadd", "x", "*"]) == hint(table, ["xadd", "x", "1-1"]) == "field value"


def test_help_texts() -> None:
    assert list(describe(TABLE["SET"])) == [
        "  SET key value [NX | XX] [GET]",
        "  summary: Set a value",
        "  group: string",
        "  since: 1.0",
    ]
    assert "    SETNAME  Names it" in describe(TABLE["CLIENT"])
    assert "  GET   Get a value" in describe_group(TABLE, "@string")
    assert describe_group(TABLE, "Strings") == describe_group(TABLE, "@string")


@pytest.mark.parametrize("reply", [None, b"x", [], [b"a"], [b"a", None], {b"a": {b"arguments": [None]}}])
def test_malformed_command_docs_are_tolerated(reply: object) -> None:
    assert parse(reply) == {}
