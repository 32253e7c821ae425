"""Parses the syntax string of a command into its arguments, and derives the arity and the key positions from them.

    WORD           a keyword; so are the symbols *, $, = and ~
    name           a string; `key` is a key and `pattern` is a glob pattern
    name:type      an argument of another type: int, float, time (a Unix time) or key
    [a b]          optional
    [a|b], <a|b>   alternatives, optional or required
    a [a ...]      one or more
    [a ...]        zero or more

An invalid syntax string raises ValueError, which happens at import time.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from typing import Final

_TYPES: Final = {"int": "integer", "float": "double", "time": "unix-time", "key": "key"}
_ANNOTATION: Final = re.compile(rf":({'|'.join(_TYPES)})\b")
_TOKEN: Final = re.compile(r"[][<>|]|[^][<>|\s]+")
_SYMBOLS: Final = ("*", "$", "=", "~")
_CLOSING: Final = {"[": "]", "<": ">"}


@dataclass(frozen=True, slots=True)
class Arg:
    """An argument as COMMAND DOCS describes it. `token` is the keyword that precedes it.

    `type` is one of Redis's: key, string, integer, double, unix-time, pattern, pure-token, oneof or block."""

    name: str
    type: str = "string"
    token: str | None = None
    optional: bool = False
    multiple: bool = False
    arguments: tuple[Arg, ...] = ()


def without_types(syntax: str) -> str:
    return _ANNOTATION.sub("", syntax)


def parse(syntax: str) -> tuple[Arg, ...]:
    """Parse the part of a syntax string that follows the command's name."""
    tokens = _TOKEN.findall(syntax)
    arguments = _sequence(tokens)
    if tokens:
        raise ValueError(f"unexpected {tokens[0]!r} in {syntax!r}")
    return tuple(arguments)


def _sequence(tokens: list[str]) -> list[Arg]:
    """Consume consecutive arguments from the front of `tokens`."""
    found: list[Arg] = []
    while tokens and tokens[0] not in ("]", ">", "|", "..."):
        token = tokens.pop(0)
        if token not in _CLOSING:
            found.append(_word(token))
            continue
        choices = [_sequence(tokens)]
        while _accept(tokens, "|"):
            choices.append(_sequence(tokens))
        repeats = _accept(tokens, "...")
        if not all(choices) or not _accept(tokens, _CLOSING[token]):
            raise ValueError(f"{token!r} is not closed or has an empty alternative")
        arg = _combine([_group(choice) for choice in choices], "oneof")
        optional = token == "["
        if repeats and len(choices) == 1 and found[-len(choices[0]) :] == choices[0]:
            del found[-len(choices[0]) :]
            optional = False
        if repeats and arg.token:  # In COMMAND DOCS, `multiple` alone would not repeat the keyword.
            arg = Arg(arg.name, "block", arguments=(arg,))
        found.append(replace(arg, optional=optional or arg.optional, multiple=repeats or arg.multiple))
    return found


def _accept(tokens: list[str], token: str) -> bool:
    return tokens[:1] == [token] and bool(tokens.pop(0))


def _word(word: str) -> Arg:
    if word.isupper() or word in _SYMBOLS:
        return Arg(word.lower(), "pure-token", word)
    name = without_types(word)
    if name != word:
        return Arg(name, _TYPES[word.rpartition(":")[2]])
    return Arg(name, name if name in ("key", "pattern") else "string")


def _group(parts: list[Arg]) -> Arg:
    """Turn a sequence into one argument. Its leading keywords become the token."""
    keywords = []
    while len(parts) > 1 and parts[0].type == "pure-token" and not parts[0].optional:
        keywords.append(parts[0].name.upper())
        parts = parts[1:]
    arg = _combine(parts, "block")
    if keywords and (arg.token or arg.optional or arg.multiple):
        arg = Arg(arg.name, "block", arguments=(arg,))
    return replace(arg, token=" ".join(keywords)) if keywords else arg


def _combine(parts: list[Arg], type: str) -> Arg:
    return parts[0] if len(parts) == 1 else Arg("_".join(part.name for part in parts), type, arguments=tuple(parts))


def count(arguments: tuple[Arg, ...]) -> tuple[int, bool]:
    """Return how many arguments a request needs at least, and whether it may have more."""
    least, is_open = 0, False
    for arg in arguments:
        if arg.type == "oneof":
            counts = {count((choice,)) for choice in arg.arguments}
            size, varies = min(counts)[0], len(counts) > 1 or min(counts)[1]
        else:
            size, varies = count(arg.arguments) if arg.type == "block" else (int(arg.type != "pure-token"), False)
        least += 0 if arg.optional else size + len((arg.token or "").split())
        is_open = is_open or varies or arg.optional or arg.multiple
    return least, is_open


def key_positions(arguments: tuple[Arg, ...], start: int) -> tuple[int, int, int]:
    """Return the first key, last key and step of the required keys. `start` is the position of the first argument.

    A negative last key counts from the end. Keys after `numkeys` or after a keyword are not included."""
    first = last = 0
    for index, arg in enumerate(arguments):
        if arg.name == "numkeys" or (arg.token and not arg.optional and arg.type in ("pure-token", "key", "block")):
            break
        if arg.optional or (arg.arguments or (arg,))[0].type != "key":
            continue
        offset, is_open = count(arguments[:index])
        after, is_open_after = count(arguments[index + 1 :])
        if is_open or (first and start + offset != last + 1) or (arg.multiple and is_open_after):
            raise ValueError("keys must be adjacent, and at fixed positions from the start and from the end")
        first, last = first or start + offset, start + offset
        if arg.multiple:
            return first, -1 - after, len(arg.arguments) or 1
    return first, last, int(first > 0)
