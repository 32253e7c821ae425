"""Entries of the log as lines for people and as JSON. Pure functions; stored data never reaches a terminal unescaped.

A line:   seq  term  time (UTC)  verb  key  value          (an APPEND's operand stands in the place of the value)
JSON:     {"seq": 42, "term": 3, "time_ms": 1700000000000, "verb": "SET", "key": "k", "value": "v"}

Fields of a hash follow its key, each with its value; in JSON they are a list of pairs. A deadline is a time in a line,
and milliseconds in JSON.

An operand with a blank, a quote or a semicolon in it, or with nothing, stands in double quotes: `SET "a b" c`.

Bytes that are not UTF-8 become `\\xff` in a line and `{"base64": "…"}` in JSON, so that nothing is lost there. A
transaction is one entry: its effects are joined by "; " in a line, and a list "effects" in JSON. Where only some of
them were asked for, a line shows these, and says so: `TX 1/3`. A verb that this version does not know is shown with
its operands as "args", so that an old tool reads a newer log.
"""

from __future__ import annotations

import base64
import re
import sys
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Any

import click
from rich.cells import cell_len, set_cell_size

from kvnode.log.record import Record

SEQ_WIDTH = 8
TERM_WIDTH = 4
VERB_WIDTH = 8
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_NAMED = {"\n": "\\n", "\r": "\\r", "\t": "\\t", "\\": "\\\\"}
_MEANT = {"n": "\n", "r": "\r", "t": "\t", "\\": "\\", '"': '"'}
_ESCAPED = re.compile(r'(?s)\\(?:([nrt\\"])|x([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|.?)')
_SEPARATES = re.compile('[ ";]')
_OPERANDS = {
    "SET": ("key", "value"),
    "UPD": ("key", "value"),
    "APPEND": ("key", "value"),
    "SETRANGE": ("key", "offset", "value"),
    "DEL": ("key",),
    "EXPIREAT": ("key", "deadline_ms"),
    "PERSIST": ("key",),
    "FLUSHALL": (),
    "NOOP": (),
    "CHECKPOINT": (),
    "LEVEL": ("level",),
    "VERSION": ("version",),
    "SCRIPTLOAD": ("source",),
    "SCRIPTFLUSH": (),
}
_HASH_VERBS = ("HSET", "HDEL")

TRANSACTION = "TX"
HEADING = f"{'seq':>{SEQ_WIDTH}} {'term':>{TERM_WIDTH}}  {'time':<24}  {'verb':<{VERB_WIDTH}} key value"


def line(record: Record, position: int, width: int | None = None, effects: Sequence[Any] | None = None) -> str:
    """One entry of a record as one line without its end, cut to `width` cells of a terminal where that is given.

    `effects`: of a transaction, show these alone.
    """
    # Four bytes take at least a cell, so more than this cannot be seen; escaping 16 MiB to cut it is slow.
    limit = None if width is None else 4 * (width + 1)
    verb, rest = _verb_and_rest(record.entries[position], limit, effects)
    place = f"{record.first_seq + position:>{SEQ_WIDTH}} {record.term:>{TERM_WIDTH}}  {time_text(record.time_ms)}"
    return cut(f"{place}  {verb:<{VERB_WIDTH}} {rest}".rstrip(" "), width)


def as_object(record: Record, position: int) -> dict[str, Any]:
    """One entry of a record for JSON."""
    place = {"seq": record.first_seq + position, "term": record.term, "time_ms": record.time_ms}
    return {**place, **_as_object(record.entries[position])}


@lru_cache(maxsize=1)  # the entries of a record have one time
def time_text(time_ms: int) -> str:
    """Log time as UTC with milliseconds; the plain number where no calendar reaches."""
    return f"{moment(time_ms):<24}"


def moment(time_ms: int) -> str:
    """The same where no column follows."""
    try:
        time = _EPOCH + timedelta(milliseconds=time_ms)
    except OverflowError:
        return str(time_ms)
    return f"{time:%Y-%m-%dT%H:%M:%S}.{time.microsecond // 1000:03}Z"


def escape(data: object, limit: int | None = None) -> str:
    """Any value of an entry as printable text on one line; of bytes, at most the first `limit`."""
    if isinstance(data, bytes):
        data = data[:limit].decode("utf-8", "surrogateescape")
    text = str(data)
    if text.isprintable() and "\\" not in text:
        return text
    return "".join(_escape(character) for character in text)


def quoted(data: object, limit: int | None = None) -> str:
    """`escape`, and in quotes where it could be taken for several operands, or for none."""
    text = escape(data, limit)
    if text and not _SEPARATES.search(text):
        return text
    return '"' + text.replace('"', '\\"') + '"'


def joined(texts: Iterable[str], separator: str, limit: int | None) -> str:
    """Those that have room in `limit` characters, and the first that has not; all without one. A hash may have very
    many fields, and a transaction effects."""
    found: list[str] = []
    size = 0
    for text in texts:
        found.append(text)
        size += len(text) + len(separator)
        if limit is not None and size > limit:
            break
    return separator.join(found)


def unescape(text: str) -> bytes:
    """The bytes that `quoted` or `escape` shows as `text`. Raises click.BadParameter."""
    if len(text) > 1 and text[0] == text[-1] == '"':
        text = text[1:-1]
    try:
        return _ESCAPED.sub(_unescaped, text).encode("utf-8", "surrogateescape")  # as a command's arguments are decoded
    except UnicodeEncodeError:
        raise click.BadParameter("a surrogate is no character") from None


def _unescaped(match: re.Match[str]) -> str:
    named, byte, short, long = match.groups()
    if named:
        return _MEANT[named]
    if not (byte or short or long):
        raise click.BadParameter(f"{match[0]} is no escape; a backslash itself is written as \\\\")
    code = int(byte or short or long, 16)
    if code > sys.maxunicode:
        raise click.BadParameter(f"{match[0]} is no character")
    return chr(0xDC00 + code if byte and code > 0x7F else code)


def cut(text: str, width: int | None) -> str:
    """At most `width` cells where that is given, with an ellipsis where something is missing."""
    if width is None or cell_len(text) <= width:
        return text
    return set_cell_size(text, max(0, width - 1)).rstrip() + "…"


def _escape(character: str) -> str:
    code = ord(character)
    if 0xDC80 <= code <= 0xDCFF:  # a byte that was not UTF-8
        return f"\\x{code - 0xDC00:02x}"
    if character in _NAMED:
        return _NAMED[character]
    if character.isprintable():
        return character
    return f"\\x{code:02x}" if code < 0x80 else f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"


def effects_of(entry: Any) -> Sequence[Any] | None:
    """Of a transaction; None for any other entry."""
    is_transaction = isinstance(entry, list | tuple) and len(entry) > 1 and entry[0] == TRANSACTION
    return entry[1] if is_transaction and isinstance(entry[1], list | tuple) else None


def _checked(entry: Any) -> Sequence[Any]:
    """The log's checksums vouch for its bytes, not for their sense: what is no entry is shown all the same."""
    return entry if isinstance(entry, list | tuple) and entry else ("?", entry)


def _verb_and_rest(entry: Any, limit: int | None, shown: Sequence[Any] | None = None) -> tuple[str, str]:
    effects = effects_of(entry)
    if effects is None:
        verb, *operands = _checked(entry)
        if verb == "EXPIREAT" and len(operands) == 2 and isinstance(operands[1], int):
            operands[1] = moment(operands[1])
        return escape(verb), joined((quoted(operand, limit) for operand in operands), " ", limit)
    shown = effects if shown is None else shown
    verb = TRANSACTION if len(shown) == len(effects) else f"{TRANSACTION} {len(shown)}/{len(effects)}"
    return verb, joined((" ".join(_verb_and_rest(effect, limit)).rstrip(" ") for effect in shown), "; ", limit)


def _as_object(entry: Any) -> dict[str, Any]:
    effects = effects_of(entry)
    if effects is not None:
        return {"verb": TRANSACTION, "effects": [_as_object(effect) for effect in effects]}
    verb, *operands = _checked(entry)
    if verb in _HASH_VERBS and operands:
        key, *fields = operands
        return {"verb": verb, "key": plain(key), "fields": plain(fields if verb == "HDEL" else pairs(fields))}
    names = _OPERANDS.get(verb) if isinstance(verb, str) else None
    if names is None or len(names) != len(operands):
        return {"verb": plain(verb), "args": [plain(operand) for operand in operands]}
    return {"verb": verb, **{name: plain(operand) for name, operand in zip(names, operands, strict=True)}}


def pairs(fields: Sequence[Any]) -> list[Sequence[Any]]:
    """Each field of a hash with its value."""
    return [fields[at : at + 2] for at in range(0, len(fields), 2)]


def plain(value: Any) -> Any:
    """A msgpack value as JSON can hold it."""
    if isinstance(value, bytes):
        try:
            return value.decode("utf-8")
        except UnicodeDecodeError:
            return {"base64": base64.b64encode(value).decode("ascii")}
    if isinstance(value, list | tuple):
        return [plain(item) for item in value]
    if isinstance(value, dict):
        return [[plain(key), plain(item)] for key, item in value.items()]
    return value if value is None or isinstance(value, bool | int | float | str) else repr(value)
