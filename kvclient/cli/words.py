r"""Splits shell input into commands and arguments, and suggests corrections for mistyped command names.

Arguments are quoted as in redis-cli:

    bare    ends at the next whitespace
    "…"     supports \n \r \t \a \b \\ \" and \xHH (one byte)
    '…'     supports only \'

A closing quote must be followed by whitespace or the end of the input.

Each line is one command. A command continues on the next line only inside a quote that starts an argument and is closed
later, so the apostrophe in `Ocean's` never joins two lines. A byte-order mark or a copied shell prompt before a command
is ignored. A line that starts with `#` is a comment.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Collection
from difflib import get_close_matches
from functools import lru_cache
from itertools import accumulate

from kvclient.command_names import BEFORE_NAME, COMMANDS, KNOWN, UNSUPPORTED, without_prompt
from kvclient.declared_commands import READS

_SPACE = " \t\v\f\0\r\n"
_BLANK, _BARE, _END_OF_WORD = r"[ \t\v\f\0]", r"""[^ \t\v\f\0\r\n"']""", r"(?=[ \t\v\f\0\r\n]|\Z)"
_QUOTED = r""""(?:[^"\\]++|\\.)*+"|'(?:[^'\\]++|\\'|\\)*+'"""
# A quote that starts in the middle of an argument, such as an apostrophe, cannot span lines.
_QUOTED_IN_LINE = r""""(?:[^"\\\r\n]++|\\[^\r\n])*+"|'(?:[^'\\\r\n]++|\\'|\\)*+'"""
_WORD = re.compile(rf"({_BARE}*+)({_QUOTED})?{_END_OF_WORD}", re.DOTALL)
_WORDS_OF_COMMAND = rf"(?:{_BLANK}++|(?:{_QUOTED}|{_BARE}++(?:{_QUOTED_IN_LINE})?){_END_OF_WORD})*+"
# A malformed command or a comment extends to the end of its line.
_COMMAND = re.compile(rf"({BEFORE_NAME}(?:(?!#){_WORDS_OF_COMMAND})?[^\r\n]*+)(?:[\r\n]|\Z)", re.DOTALL)
_ESCAPE = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_ESCAPES = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"a": b"\a", b"b": b"\b"}
_LOOKS_QUOTED = re.compile(r"(?<!\S)[“”„‟«‘‚]|[”»](?!\S)")
_JOINERS = "\u200c\u200d"  # These zero-width characters are normal in some scripts and in emoji.

_SAFE_NAMES = """
    APPEND AUTH BGSAVE BITFIELD CLEAR CLIENT CLUSTER DECR DECRBY DISCARD EXEC EXIT GEOADD GETSET HELP HINCRBY
    HINCRBYFLOAT HMSET HSET HSETNX INCR INCRBY INCRBYFLOAT LASTSAVE LATENCY LINSERT LPUSH LPUSHX MSET MSETNX MULTI
    PERSIST PFADD PSETEX PSUBSCRIBE PUBLISH QUIT RAW READONLY READWRITE RPUSH RPUSHX SADD SET SETBIT SETEX SETNX
    SETRANGE SHELL SLOWLOG SPUBLISH SSUBSCRIBE STATUS SUBSCRIBE UNWATCH UPD WAIT WATCH XADD ZADD ZINCRBY
"""
_SUGGESTIBLE = frozenset(_SAFE_NAMES.split()).union(name.decode() for name in READS)
"""The only commands that may be suggested. This is an allowlist because the server may have commands that this client
does not know. It omits every command that can delete keys, elements or scripts, expire an existing value, or overwrite
one key with another."""


class SplitError(ValueError):
    """The text cannot be split. The message is for the user."""


def split(text: str) -> list[bytes]:
    """Split one command into its arguments. A comment gives an empty list. Raises SplitError."""
    text = without_prompt(text).strip(_SPACE)
    words: list[bytes] = []
    at = len(text) if text.startswith("#") else 0
    while at < len(text):
        if text[at] in _SPACE:
            at += 1
            continue
        if text[at] == "#" and text[at + 1 : at + 2] in tuple(_SPACE):
            raise SplitError('a comment must be on its own line; to pass # as an argument, write "#"')
        word = _WORD.match(text, at)
        if word is None:
            raise SplitError(_describe_quote_error(text, at))
        for row in re.split(r"[\r\n]", word[0])[1:]:
            if command_name(row) in COMMANDS:
                raise SplitError(
                    f"the quote at {_shown(text, at)} is closed only after a line that looks like a command, "
                    f"{_shown(row, 0)}: none of these lines was executed; for a newline, use \\n in double quotes"
                )
        words.append(_encode(word[1]) + _unquoted(word[2] or ""))
        at = word.end()
    return words


def _unquoted(quoted: str) -> bytes:
    data = _encode(quoted[1:-1])
    if quoted.startswith("'"):
        return data.replace(b"\\'", b"'")
    return _ESCAPE.sub(lambda found: bytes([int(found[1], 16)]) if found[1] else _ESCAPES.get(found[2], found[2]), data)


def _describe_quote_error(text: str, at: int) -> str:
    """Explain why the argument at offset `at` cannot be parsed."""
    quote = next(place for place in range(at, len(text)) if text[place] in "\"'")
    if re.compile(_QUOTED, re.DOTALL).match(text, quote):
        return "a closing quote must be followed by a space"
    is_apostrophe = text[quote] == "'" and quote > at
    remedy = f'; write "{_shown(text, at).split(maxsplit=1)[0]}"' if is_apostrophe else ""
    return f"unclosed quote: {_shown(text, quote)}{remedy}"


def lines(text: str) -> list[str]:
    """Split `text` into commands. Comments and malformed lines are included, and empty lines are dropped."""
    pieces = (without_prompt(piece).strip(_SPACE) for piece in _COMMAND.findall(text))
    return [piece for piece in pieces if piece]


@lru_cache(maxsize=4)
def command_start_lines(text: str) -> frozenset[int]:
    """Return the zero-based numbers of the lines that start a command. The other lines start inside a quote."""
    return frozenset(accumulate((piece.count("\n") + 1 for piece in _COMMAND.findall(text)), initial=0))


def look_alikes(text: str) -> list[str]:
    """Return warnings about unquoted characters that look like quotes or spaces but are treated as data."""
    bare = re.sub(_QUOTED, "", text, flags=re.DOTALL)
    found = []
    if _LOOKS_QUOTED.search(bare):
        found.append('typographic quotes are treated as data; use "…" to quote an argument')
    # Find Unicode spaces, which do not separate arguments, and zero-width characters.
    unseen = {c for c in bare if c not in " " + _JOINERS and unicodedata.category(c) in ("Zs", "Zl", "Zp", "Cf")}
    found += [f"U+{ord(c):04X} ({unicodedata.name(c, '?').lower()}) is treated as data" for c in sorted(unseen)]
    return found


def unknown_command_hint(word: str, names: Collection[str]) -> str:
    """Explain why `word` is not one of the commands in `names`: kvnode lacks it, or it is a typo. May return ""."""
    if word.upper() in UNSUPPORTED:
        return f"kvnode does not support the Redis command {word.upper()}"
    return did_you_mean(word, names)


def did_you_mean(word: str, names: Collection[str]) -> str:
    """Return "did you mean X?" for a mistyped command, or "" if there is no safe suggestion.

    `names` holds the available commands, in uppercase. The word is also compared with the Redis commands that are not
    available, so that neither HTTL nor a typo of it is corrected to an unrelated command.

    Safety: if the best match could destroy data, nothing is suggested, because users follow suggestions without
    checking them.
    """
    first = re.split(r"\W", word.upper(), maxsplit=1)[0]
    best = _best_match(first, KNOWN.union(names))
    return f"did you mean {best}?" if best in names and best in _SUGGESTIBLE else ""


def _best_match(word: str, names: Collection[str]) -> str:
    """Return the name that is most similar to `word`, or "" if none is similar."""
    same_length = [name for name in names if len(name) == len(word)]
    reordered = [name for name in same_length if sorted(name) == sorted(word)]  # GTE for GET
    one_wrong = [name for name in same_length if sum(a != b for a, b in zip(name, word, strict=True)) == 1]
    prefixes = [name for name in names if len(name) > 2 and word.startswith(name)]  # INCREMENT for INCR
    for candidates, cutoff in ((reordered, 0), (one_wrong, 0), (names, 0.8), (prefixes, 0), (names, 0.65)):
        if matches := get_close_matches(word, candidates, n=1, cutoff=cutoff):
            return matches[0]
    return ""


def has_unknown_command(text: str) -> bool:
    """Whether a command in `text` has an unknown name. It may be a password that was pasted into the wrong window."""
    names = map(command_name, lines(text))
    return any(name not in KNOWN and name != "?" and not name.startswith("#") for name in names)


def command_name(row: str) -> str:
    """Return the first word of a line in uppercase, even if the line cannot be split."""
    words = without_prompt(row).split(maxsplit=1)
    return words[0].strip("\"'").upper() if words else ""


def typed(text: str) -> tuple[list[str], str]:
    """Split the line being typed into its completed words and the word under the cursor."""
    *_, line = text.split("\n")
    line = re.sub(_QUOTED_IN_LINE, "_", line)  # Spaces inside quotes do not separate words.
    line = re.sub(r"""(?<!\S)["'].*""", "_", line)  # The same holds after a quote that is still open.
    words = line.split(" ")
    return [word for word in words[:-1] if word], words[-1]


def _shown(text: str, at: int) -> str:
    """Return a short excerpt of `text` from offset `at`, for an error message."""
    return text[at : at + 20].splitlines()[0]


def _encode(text: str) -> bytes:
    # Bytes that are not UTF-8 arrive from the terminal, a pipe or the command line as surrogate escapes.
    return text.encode("utf-8", "surrogateescape")
