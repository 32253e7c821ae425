"""Formats replies as text, in one of three formats:

raw     For programs. Each value is followed by a newline. Null is an empty line, and an array has a line per element.
pretty  For people, in the style of redis-cli. Control characters are escaped, so data cannot affect the terminal.
json    One line per reply. Bytes that are not valid UTF-8 become {"b64": "…"}, and infinities "inf" and "-inf".
"""

from __future__ import annotations

import base64
import json
import math
from collections.abc import Iterator
from typing import Any

from kvclient.replies import ErrorReply, Members, Status, Verbatim

_ESCAPES = {"\n": "\\n", "\r": "\\r", "\t": "\\t", "\a": "\\a", "\b": "\\b", "\\": "\\\\", '"': '\\"'}


def raw(reply: Any) -> Iterator[bytes]:
    """Yield the lines of the raw format, without newlines."""
    match reply:
        case None:
            yield b""
        case dict():
            yield from raw([item for pair in reply.items() for item in pair])
        case list():
            for item in reply:
                yield from raw(item)
        case Verbatim():
            yield reply.replace(b"\r\n", b"\n").removesuffix(b"\n")
        case bytes():
            yield reply
        case bool():
            yield str(reply).lower().encode()
        case float():
            yield _double(reply).encode()
        case ErrorReply():
            yield b"(error) " + printable(reply).encode()
        case _:
            yield str(reply).encode()


def pretty(reply: Any) -> Iterator[str]:
    """Yield the lines that redis-cli would print to a terminal."""
    match reply:
        case None:
            yield "(nil)"
        case dict():
            yield from _numbered("#", [_entry(*pair) for pair in reply.items()]) if reply else ["(empty map)"]
        case Members():
            yield from _numbered("~", [list(pretty(item)) for item in reply]) if reply else ["(empty set)"]
        case list():
            yield from _numbered(")", [list(pretty(item)) for item in reply]) if reply else ["(empty array)"]
        case Verbatim():
            yield from text_lines(reply)
        case Status():
            yield printable(reply.decode("utf-8", "replace"))
        case bytes():
            yield quoted(reply)
        case bool():
            yield f"({str(reply).lower()})"
        case int():
            yield f"(integer) {reply}"
        case float():
            yield f"(double) {_double(reply)}"
        case ErrorReply():
            yield f"(error) {printable(reply)}"
        case _:
            yield printable(str(reply))


def _double(number: float) -> str:
    return repr(number).removesuffix(".0")


def _numbered(mark: str, items: list[list[str]]) -> Iterator[str]:
    """Number the items, and indent their continuation lines."""
    width = len(str(len(items)))
    for number, (first, *others) in enumerate(items, 1):
        yield f"{number:>{width}}{mark} {first}"
        yield from (" " * (width + 2) + line for line in others)


def _entry(key: Any, value: Any) -> list[str]:
    name, lines = " ".join(pretty(key)), list(pretty(value))
    return [f"{name} => {lines[0]}"] if len(lines) == 1 else [f"{name} =>", *lines]


def quoted(data: bytes) -> str:
    """Return `data` as a double-quoted string that the shell can read back. Printable UTF-8 is not escaped."""
    return '"' + "".join(_escaped(character) for character in data.decode("utf-8", "surrogateescape")) + '"'


def _escaped(character: str) -> str:
    if character in _ESCAPES:
        return _ESCAPES[character]
    if character.isprintable():
        return character
    try:
        return "".join(f"\\x{byte:02x}" for byte in character.encode("utf-8", "surrogateescape"))
    except UnicodeEncodeError:  # JSON can hold a surrogate that stands for no byte.
        return f"\\u{ord(character):04x}"


def printable(text: str) -> str:
    """Escape the control characters in `text`, including newlines."""
    return "".join(
        character if character.isprintable() or character == " " else _escaped(character) for character in text
    )


def text_lines(data: bytes) -> Iterator[str]:
    """Split text into lines and escape the control characters in each."""
    for line in data.decode("utf-8", "replace").removesuffix("\n").split("\n"):
        yield printable(line.removesuffix("\r").expandtabs())


def as_json(reply: Any) -> str:
    """Return one line of JSON. It is pure ASCII, so it is safe for any terminal or encoding."""
    return json.dumps(plain(reply))


def plain(reply: Any) -> Any:
    match reply:
        case bytes():
            try:
                return reply.decode()
            except UnicodeDecodeError:
                return {"b64": base64.b64encode(reply).decode()}
        case dict():
            return {_name(key): plain(value) for key, value in reply.items()}
        case list():
            return [plain(item) for item in reply]
        case float() if not math.isfinite(reply):
            return _double(reply)  # JSON has no such numbers.
        case ErrorReply():
            return {"error": reply}
    return reply


def _name(key: Any) -> str:
    return key.decode("utf-8", "backslashreplace") if isinstance(key, bytes) else str(key)
