"""Tests how shell input is split into commands and arguments."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvclient.cli.render import quoted
from kvclient.cli.words import SplitError, command_start_lines, lines, look_alikes, split, typed
from kvclient.command_names import COMMANDS
from kvnode.node.commands.table import COMMANDS as TABLE


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("set key value", [b"set", b"key", b"value"]),
        ("  get\t key  ", [b"get", b"key"]),
        (r'set k "a b\n\x00\"\\\q"', [b"set", b"k", b'a b\n\x00"\\q']),
        (r"set k 'it\'s \n'", [b"set", b"k", b"it's \\n"]),
        ('set k ""', [b"set", b"k", b""]),
        ('set k pre"post"', [b"set", b"k", b"prepost"]),
        (r'"\xzz"', [b"xzz"]),
        ("get ü\udcff", [b"get", b"\xc3\xbc\xff"]),
    ],
)
def test_a_line_is_split_into_arguments(text: str, words: list[bytes]) -> None:
    assert split(text) == words


@pytest.mark.parametrize("text", ['get "a', "get 'a", 'get "a"b', 'get "', 'get "\\', "set k don't"])
def test_broken_quotes(text: str) -> None:
    with pytest.raises(SplitError, match="quote"):
        split(text)


def test_the_error_for_an_apostrophe_shows_how_to_quote_it() -> None:
    with pytest.raises(SplitError, match=r"""unclosed quote: 's now; write "Ocean's"$"""):
        split("set film Ocean's now")


def test_several_commands_and_line_feeds_within_quotes() -> None:
    text = 'set a "1\n2"\n\n  get a\r\nping'
    assert lines(text) == ['set a "1\n2"', "get a", "ping"]
    assert split('set a "1\n2"') == [b"set", b"a", b"1\n2"]
    assert lines("del a\rget b\r") == ["del a", "get b"]
    assert lines("set a 'b c'\rget b") == ["set a 'b c'", "get b"]
    assert lines("\n \0\n") == []


@pytest.mark.parametrize(
    "text",
    [
        "set film Ocean's\nset note dogs'\nget film",
        'set size 5"\nset other 6"',
        'get a\nget "b\nget c',
        "set a b\n# don't\nget a\n#'\nget b",
        "set a 'tis\nset b rock'n'roll",
    ],
)
def test_an_unclosed_or_mid_word_quote_does_not_span_lines(text: str) -> None:
    assert lines(text) == text.split("\n")
    assert command_start_lines(text) >= set(range(len(text.split("\n"))))


def test_a_quoted_line_that_looks_like_a_command_is_rejected() -> None:
    text = "set a 'tis\nDEL b\nset c dogs'"
    assert lines(f"{text}\nget b") == [text, "get b"]
    assert command_start_lines(f"get a\n{text}\nget b") >= {0, 1, 4}
    assert not command_start_lines(f"get a\n{text}\nget b") & {2, 3}
    with pytest.raises(SplitError, match="DEL b: none of these lines was executed"):
        split(text)


def test_the_shell_knows_every_server_command() -> None:
    assert {command.name for command in TABLE} <= COMMANDS


@pytest.mark.parametrize(
    "before",
    [
        "\ufeff",
        "127.0.0.1:3000> ",
        "[::1]:3000> ",
        "node-1.example.org:3000>",
        "redis 127.0.0.1:6379> ",
        "127.0.0.1:6379[1]> ",
        "127.0.0.1:6379(TX)> ",
        "not connected> ",
        "> ",
        "> localhost:3000> ",
    ],
)
def test_a_pasted_prompt_or_byte_order_mark_is_ignored(before: str) -> None:
    assert split(f"{before}SET a b") == [b"SET", b"a", b"b"]
    assert lines(f"GET b\n{before}SET a b\n{before}") == ["GET b", "SET a b"]


def test_comments_must_be_on_their_own_line() -> None:
    assert (split("# what don't"), split("  #GET a"), split("\ufeff#")) == ([], [], [])
    assert split("SET color #fff") == [b"SET", b"color", b"#fff"]
    assert split("SET a #") == split('SET a "#"') == [b"SET", b"a", b"#"]
    assert split('DEL a "#" b') == [b"DEL", b"a", b"#", b"b"]
    with pytest.raises(SplitError, match='a comment must be on its own line; to pass # as an argument, write "#"'):
        split("DEL a # the old one")


def test_look_alike_spaces_and_quotes_are_data_and_cause_a_warning() -> None:
    assert split("SET a b\u00a0") == [b"SET", b"a", b"b\xc2\xa0"]
    assert look_alikes("SET a b\u00a0") == ["U+00A0 (no-break space) is treated as data"]
    assert split("SET g “hello”") == [b"SET", b"g", "“hello”".encode()]
    assert [remark.partition(" are")[0] for remark in look_alikes("SET g “hello”")] == ["typographic quotes"]
    assert look_alikes('SET film "“a” \u00a0" Ocean’s é 👩\u200d💻') == []
    assert look_alikes("GET \u200ea") == ["U+200E (left-to-right mark) is treated as data"]


@given(st.lists(st.binary(), min_size=1))
@example([b"\\", b'"', b"\x1b[31m", "\u202e".encode(), b"\xff\xc3"])
def test_quoted_output_round_trips_as_input(words: list[bytes]) -> None:
    text = " ".join(map(quoted, words))
    assert text.isprintable()
    assert split(text) == words


@given(st.text(alphabet=st.characters(codec="utf-8")))
def test_any_text_is_split_or_refused(text: str) -> None:
    for line in lines(text):
        try:
            assert split(line) or line.startswith("#")
        except SplitError:
            continue
        assert lines(line) == [line]


def test_typed_separates_completed_words_from_the_current_one() -> None:
    assert typed("") == ([], "")
    assert typed("set  k va") == (["set", "k"], "va")
    assert typed("get a\nset ") == (["set"], "")
