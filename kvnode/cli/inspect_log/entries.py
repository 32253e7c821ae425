"""Format log entries as text and as JSON. Stored data is always escaped before it reaches a terminal.

    Text:   seq  term  time (UTC)  verb  key  value          (for APPEND, the value is the appended part)
    JSON:   {"seq": 42, "term": 3, "time_ms": 1700000000000, "verb": "SET", "key": "k", "value": "v"}

The store's `Effect` names each operand for JSON. Repeated operands are a list there: a hash's fields and values are a
list of pairs. An expiry time is a UTC timestamp in text and Unix milliseconds in JSON. An operand is double-quoted if
it is empty or contains a space, a quote or a semicolon: `SET "a b" c`. Bytes that are not UTF-8 appear as `\\xff` in
text and as `{"base64": "…"}` in JSON.

A transaction is one entry. Its effects are joined by "; " in text and listed under "effects" in JSON. If a filter
matches only some of them, the text shows those with a count, such as `TX 1/3`. An unknown verb is shown with its
operands as "args", so that an older tool can read a newer log.

An effect outside database 0 is shown as `IN 1 SET k v` in text, and has "db" in JSON.

EMPTY and RENAMED are shown as DEL, which scripts look for. In JSON, "logged_as" has their own verb.
"""

from __future__ import annotations

import base64
import re
import sys
from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import groupby
from typing import Any

import click
from rich.cells import cell_len, set_cell_size

from kvnode.access.rules import without_hashes
from kvnode.admin.formatting import moment
from kvnode.admin.logged_members import last_membership, membership_object, membership_text
from kvnode.log.record import Record
from kvnode.membership import VERB as MEMBERS
from kvnode.store.keyspace import EFFECTS
from kvnode.store.setting_names import USER

SEQ_WIDTH = 8
TERM_WIDTH = 4
VERB_WIDTH = 8
WIDE_OPERANDS = 4
_BARE = bytes(code for code in range(0x21, 0x7F) if code not in b'";\\')
_NAMED = {"\n": "\\n", "\r": "\\r", "\t": "\\t", "\\": "\\\\"}
_MEANT = {"n": "\n", "r": "\r", "t": "\t", "\\": "\\", '"': '"'}
_ESCAPED = re.compile(r'(?s)\\(?:([nrt\\"])|x([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|.?)')
_SEPARATES = re.compile('[ ";]')

TRANSACTION = "TX"
IN_DATABASE = "IN"
SHOWN_AS_DEL = ("EMPTY", "RENAMED")
HEADING = f"{'seq':>{SEQ_WIDTH}} {'term':>{TERM_WIDTH}}  {'time':<24}  {'verb':<{VERB_WIDTH}} key value"


def line(record: Record, position: int, width: int | None = None, effects: Sequence[Any] | None = None) -> str:
    """Format one entry as a line without a newline, truncated to `width` terminal cells if given.

    For a transaction, `effects` selects the effects to show.
    """
    # Escaping a large value is slow, so stop at the visible part. A cell is assumed to show at most 4 bytes.
    limit = None if width is None else 4 * (width + 1)
    verb, rest = _verb_and_rest(record.entries[position], limit, effects)
    place = f"{record.first_seq + position:>{SEQ_WIDTH}} {record.term:>{TERM_WIDTH}}  {time_text(record.time_ms)}"
    return cut(f"{place}  {verb:<{VERB_WIDTH}} {rest}".rstrip(" "), width)


def as_object(record: Record, position: int) -> dict[str, Any]:
    """Return one entry as a JSON object."""
    place = {"seq": record.first_seq + position, "term": record.term, "time_ms": record.time_ms}
    return {**place, **_as_object(record.entries[position])}


@lru_cache(maxsize=1)  # All entries of a record have the same time.
def time_text(time_ms: int) -> str:
    """Return `moment(time_ms)`, padded to the width of the time column."""
    return f"{moment(time_ms):<24}"


def escape(data: object, limit: int | None = None) -> str:
    """Return a value as printable text on one line. Only the first `limit` bytes of a bytes value are used."""
    if isinstance(data, bytes):
        data = data[:limit].decode("utf-8", "surrogateescape")
    text = str(data)
    if text.isprintable() and "\\" not in text:
        return text
    return "".join(map(_escape, text))


def quoted(data: object, limit: int | None = None) -> str:
    """Escape a value, and quote it if it is empty or could be mistaken for several operands."""
    text = escape(data, limit)
    if text and not _SEPARATES.search(text):
        return text
    return '"' + text.replace('"', '\\"') + '"'


def joined(texts: Iterable[str], separator: str, limit: int | None) -> str:
    """Join `texts`, stopping after the first one that exceeds a total of `limit` characters.

    The limit avoids formatting all of a large hash or transaction when only one line is visible.
    """
    found: list[str] = []
    size = 0
    for text in texts:
        found.append(text)
        size += len(text) + len(separator)
        if limit is not None and size > limit:
            break
    return separator.join(found)


def unescape(text: str) -> bytes:
    """Reverse `quoted` or `escape`. Raises click.BadParameter."""
    if len(text) > 1 and text[0] == text[-1] == '"':
        text = text[1:-1]
    try:
        return _ESCAPED.sub(_unescaped, text).encode("utf-8", "surrogateescape")  # This reverses the decoding of argv.
    except UnicodeEncodeError:
        raise click.BadParameter("a surrogate is not a valid character") from None


def _unescaped(match: re.Match[str]) -> str:
    named, byte, short, long = match.groups()
    if named:
        return _MEANT[named]
    if not (byte or short or long):
        raise click.BadParameter(f"{match[0]} is not a valid escape; write a literal backslash as \\\\")
    code = int(byte or short or long, 16)
    if code > sys.maxunicode:
        raise click.BadParameter(f"{match[0]} is not a valid character")
    return chr(0xDC00 + code if byte and code > 0x7F else code)


def cut(text: str, width: int | None) -> str:
    """Truncate `text` to `width` terminal cells, ending with an ellipsis. None means no limit."""
    if width is None or cell_len(text) <= width:
        return text
    return set_cell_size(text, max(0, width - 1)).rstrip() + "…"


@lru_cache(maxsize=4096)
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
    """Return the effects of a transaction, or None for any other entry."""
    is_transaction = isinstance(entry, list | tuple) and len(entry) > 1 and entry[0] == TRANSACTION
    return entry[1] if is_transaction and isinstance(entry[1], list | tuple) else None


def database_of(entry: Any) -> tuple[int, Any]:
    """Return the number of an entry's database and its effect. The number is 0 for any entry but a valid IN."""
    if isinstance(entry, list | tuple) and len(entry) == 3 and entry[0] == IN_DATABASE:
        _, number, effect = entry
        if type(number) is int and number > 0:
            return number, effect
    return 0, entry


def _checked(entry: Any) -> Sequence[Any]:
    """Hide password hashes, and give a malformed entry the verb "?". A valid checksum does not imply a valid entry."""
    match entry:
        case ["SETTING", bytes(name), bytes(rules)] if name.startswith(USER):
            return "SETTING", name, without_hashes(rules)
    return entry if isinstance(entry, list | tuple) and entry else ("?", entry)


def field_moment(text: Any) -> Any:
    """Format the expiry time of a hash field, unless it is malformed."""
    return moment(int(text)) if isinstance(text, bytes) and text.isdigit() and len(text) < 20 else text


def _field_moments(times: list[Any]) -> list[Any]:
    """One command gives all its fields the same time, so each run of equal times is formatted once."""
    found: list[Any] = []
    for time, run in groupby(times):
        text, equal = field_moment(time), list(run)
        found += [text.encode()] * len(equal) if isinstance(text, str) else equal
    return found


def _operands_text(operands: list[Any], limit: int | None) -> str:
    """Most wide entries need no quotes or escapes, which one pass over all their operands shows."""
    is_wide = limit is None and len(operands) > WIDE_OPERANDS and set(map(type, operands)) == {bytes}
    if is_wide and all(operands) and not b"".join(operands).translate(None, _BARE):
        return b" ".join(operands).decode()
    return joined((quoted(operand, limit) for operand in operands), " ", limit)


def effect_text(effect: Any, limit: int | None) -> str:
    return " ".join(_verb_and_rest(effect, limit)).rstrip(" ")


def _verb_and_rest(entry: Any, limit: int | None, shown: Sequence[Any] | None = None) -> tuple[str, str]:
    number, effect = database_of(entry)
    if number:
        return f"{IN_DATABASE} {number}", effect_text(effect, limit)
    effects = effects_of(entry)
    if effects is None:
        verb, *operands = _checked(entry)
        if verb == MEMBERS and (membership := last_membership([entry])):
            return verb, escape(membership_text(membership))
        if verb in SHOWN_AS_DEL and named_operands(verb, operands):
            verb, operands = "DEL", operands[:1]
        if verb == "EXPIREAT" and len(operands) == 2 and isinstance(operands[1], int):
            operands[1] = moment(operands[1])
        if verb == "HEXPIREAT":
            operands[2::2] = _field_moments(operands[2::2])
        return escape(verb), _operands_text(operands, limit)
    shown = effects if shown is None else shown
    verb = TRANSACTION if len(shown) == len(effects) else f"{TRANSACTION} {len(shown)}/{len(effects)}"
    return verb, joined((effect_text(effect, limit) for effect in shown), "; ", limit)


def _as_object(entry: Any) -> dict[str, Any]:
    number, effect = database_of(entry)
    if number:
        return {"db": number, **_as_object(effect)}
    effects = effects_of(entry)
    if effects is not None:
        return {"verb": TRANSACTION, "effects": [_as_object(effect) for effect in effects]}
    verb, *operands = _checked(entry)
    if verb == MEMBERS and (membership := last_membership([entry])):
        return {"verb": verb, **membership_object(membership)}
    operands = plain(operands)
    named = named_operands(verb, operands)
    if named is None:
        return {"verb": plain(verb), "args": operands}
    if verb in SHOWN_AS_DEL:
        return {"verb": "DEL", **named, "logged_as": verb}
    return {"verb": verb, **named}


def named_operands(verb: Any, operands: Sequence[Any]) -> dict[str, Any] | None:
    """Return an entry's operands by name, or None if its verb is unknown or they do not fit it."""
    effect = EFFECTS.get(verb) if isinstance(verb, str) and verb not in (TRANSACTION, IN_DATABASE) else None
    if effect is None:
        return None
    names, size = effect.names, effect.repeated
    if size and len(operands) >= len(names) - 1:
        rest = operands[len(names) - 1 :]
        groups = rest if size == 1 else [rest[at : at + size] for at in range(0, len(rest), size)]
        operands = [*operands[: len(names) - 1], groups]
    return dict(zip(names, operands, strict=False)) if 0 <= len(names) - len(operands) <= effect.optional else None


def plain(value: Any) -> Any:
    """Convert a msgpack value to one that JSON can represent."""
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
