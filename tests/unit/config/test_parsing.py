"""kvnode and kvclient each have a copy of the rules for values and passwords. Both copies get the same cases."""

import pytest

from kvclient import nodes
from kvclient.credentials import parse_password, read_password_file
from kvnode.config import parsing


@pytest.mark.parametrize(
    ("text", "cleaned"),
    [
        *((text, "a") for text in (" a\r\n", "\ufeffa\u200b", "\u00a0a", '"a"', "“a”", "‘a’", "„a“", "\"' a '\"")),
        *((text, "a") for text in ('\ufeff"a"', '"\ufeffa"', "' a \u200b '", "\"\u200b'a'\"")),
        *((text, "") for text in ("", '""', '"\u200b"')),
        *((text, text) for text in ('"', '"a', "\"a'", '"a","b"', "a\u200bb", "a b")),
    ],
)
def test_client_and_node_clean_a_value_alike(text, cleaned):
    assert nodes.clean(text) == parsing.clean(text) == cleaned


@pytest.mark.parametrize(
    "data",
    [
        *(
            b"a b",
            b"a\n",
            b"a\r\n",
            b"a\r",
            b"\xef\xbb\xbfa\r\n",
            b"\n\t a \n\n",
            b'"a"',
            b"a\xe2\x80\x8b",
            b"\xc3\xa4",
        ),
        *(b"", b"\n", b"\xef\xbb\xbf\r\n", b"a\nb", b"a\rb", b"\xe4", b"a\0", b"a\0bcdefgh", b"\xc2\xa0a"),
        *("a".encode("utf-16"), "abc".encode("utf-16-be"), b"\xed\xb2\x80"),
        *(pytest.param(b"x" * size + b"\n", id=str(size)) for size in (4096, 4097)),
    ],
)
def test_client_and_node_read_a_password_alike(data, tmp_path):
    def outcome(read):
        try:
            return read()
        except ValueError as error:
            return str(error).removeprefix("source: ").replace("line 1 ", "it ")

    path, text = tmp_path / "password", data.decode("utf-8", "surrogateescape")
    path.write_bytes(data)
    at_node = outcome(lambda: parsing.parse_password(parsing.decode_file(data)))
    assert outcome(lambda: read_password_file(str(path), "source")) == at_node
    assert outcome(lambda: parse_password(text, "source")) == outcome(lambda: parsing.parse_password(text))
