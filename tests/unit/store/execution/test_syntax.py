"""Tests the parser of command syntax strings, and the arity and key positions that are derived from them."""

from __future__ import annotations

import pytest

from kvnode.store.execution.spec import WRITE, declare
from kvnode.store.execution.syntax import Arg, parse

KEY, VALUE = Arg("key", "key"), Arg("value")
NX, XX = Arg("nx", "pure-token", "NX"), Arg("xx", "pure-token", "XX")


@pytest.mark.parametrize(
    ("syntax", "arguments"),
    [
        ("", []),
        ("key pattern value ip:port", [KEY, Arg("pattern", "pattern"), VALUE, Arg("ip:port")]),
        (
            "a:int b:float c:time d:key",
            [Arg("a", "integer"), Arg("b", "double"), Arg("c", "unix-time"), Arg("d", "key")],
        ),
        ("[NX]", [Arg("nx", "pure-token", "NX", optional=True)]),
        ("[COUNT count:int]", [Arg("count", "integer", "COUNT", optional=True)]),
        ("[FILTERBY PATTERN pattern]", [Arg("pattern", "pattern", "FILTERBY PATTERN", optional=True)]),
        ("<NX|XX>", [Arg("nx_xx", "oneof", arguments=(NX, XX))]),
        ("[IF <NX|XX>]", [Arg("nx_xx", "oneof", "IF", optional=True, arguments=(NX, XX))]),
        ("[NX | IFEQ value]", [Arg("nx_value", "oneof", optional=True, arguments=(NX, Arg("value", token="IFEQ")))]),
        ("[key [value]]", [Arg("key_value", "block", optional=True, arguments=(KEY, Arg("value", optional=True)))]),
        ("key [key ...]", [Arg("key", "key", multiple=True)]),
        ("[key [key ...]]", [Arg("key", "key", optional=True, multiple=True)]),
        ("key [value ...]", [KEY, Arg("value", optional=True, multiple=True)]),
        ("NX key value [key value ...]", [NX, Arg("key_value", "block", multiple=True, arguments=(KEY, VALUE))]),
    ],
)
def test_parse(syntax: str, arguments: list[Arg]) -> None:
    assert list(parse(syntax)) == arguments


def test_a_keyword_repeats_only_if_it_is_inside_the_repetition() -> None:
    (once,) = parse("[ID id [id ...]]")
    assert once == Arg("id", "block", "ID", optional=True, arguments=(Arg("id", multiple=True),))
    (each,) = parse("[ID id [ID id ...]]")
    assert each == Arg("id", "block", optional=True, multiple=True, arguments=(Arg("id", token="ID"),))


@pytest.mark.parametrize(
    ("syntax", "arity", "keys"),
    [
        ("DBSIZE", 1, (0, 0, 0)),
        ("GET key", 2, (1, 1, 1)),
        ("SET key value [NX|XX]", -3, (1, 1, 1)),
        ("DEL key [key ...]", -2, (1, -1, 1)),
        ("MSET key value [key value ...]", -3, (1, -1, 2)),
        ("HSET key field value [field value ...]", -4, (1, 1, 1)),
        ("BITOP <AND|OR> destkey:key key [key ...]", -4, (2, -1, 1)),
        ("LMOVE source:key destination:key <LEFT|RIGHT> <LEFT|RIGHT>", 5, (1, 2, 1)),
        ("TRIM key <ALL|MAXLEN count:int>", -3, (1, 1, 1)),
        ("EVAL script numkeys:int [key [key ...]]", -3, (0, 0, 0)),
        ("OBJECT|ENCODING key", 3, (2, 2, 1)),
    ],
)
def test_arity_and_key_positions(syntax: str, arity: int, keys: tuple[int, int, int]) -> None:
    spec = declare(syntax, "write", "Summary")
    assert (spec.arity, spec.keys) == (arity, keys)


def test_an_internal_subcommand_has_a_name_of_one_argument() -> None:
    assert declare("SCRIPT|LOAD script", "write", "Summary", internal_name=b"\0SCRIPTLOAD").arity == 2


def test_the_usage_omits_types() -> None:
    assert declare("KILL [ip:port] [ID id:int]", "write", "Summary").usage == "[ip:port] [ID id]"


@pytest.mark.parametrize("syntax", ["[a", "a]", "<a]", "[]", "[a|]", "a|b", "a ...", "[a ... b]"])
def test_malformed_syntax_is_rejected(syntax: str) -> None:
    with pytest.raises(ValueError, match=r"unexpected|not closed"):
        parse(syntax)


@pytest.mark.parametrize("syntax", ["X [NX] key", "X key value other:key", "X key [key ...] [timeout]"])
def test_keys_that_positions_cannot_describe_are_rejected(syntax: str) -> None:
    with pytest.raises(ValueError, match="keys must be adjacent"):
        declare(syntax, "write", "Summary")


def test_flags_set_the_fields_of_a_declaration() -> None:
    spec = declare("NEW key other:key", "write grows fast @list @dangerous (OW update, RO access)", "Summary")
    assert (spec.kind, spec.grows, spec.fast, spec.frees) == (WRITE, True, True, False)
    assert (spec.categories, spec.key_flags) == (("list", "dangerous"), ("OW update", "RO access"))


@pytest.mark.parametrize("flags", ["", "fast", "write grow", "read (RO acess)", "read (access)", "read (RO, RO, RO)"])
def test_misspelled_flags_are_refused(flags: str) -> None:
    with pytest.raises((TypeError, ValueError)):
        declare("NEW key", flags, "Summary")
