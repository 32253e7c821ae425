"""Recognizes commands that may contain a password, and keeps it out of the history and of error messages.

Safety: when in doubt, a command counts as secret. The only cost is a missing history entry or a shorter message.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence
from difflib import SequenceMatcher

from kvclient.command_names import KNOWN, without_prompt

HIDDEN = "(not shown, because it may contain a password)"

_URL_WITH_PASSWORD = re.compile(r"://[^\s/]{0,4096}@|REDISS?://.{0,4096}@|[?&]PASSWORD=", re.IGNORECASE)
_PASSWORD_SETTING = re.compile(r"PAS|PWD|AUTH|REQUIRE|SECRET")
_PUBLIC_ACL = frozenset(
    {"CAT", "DELUSER", "DRYRUN", "GENPASS", "GETUSER", "HELP", "LIST", "LOAD", "LOG", "USERS", "WHOAMI"}
)
_ECHO = re.compile(r"(unknown command|unknown subcommand|HELLO option|SETUSER modifier) ['`].*", re.DOTALL)


def is_secret(text: str) -> bool:
    """Whether any line of `text` may contain a password. The text does not have to be well formed."""
    return any(map(_is_secret_line, re.split(r"[\r\n]+", text)))


def _is_secret_line(line: str) -> bool:
    if _URL_WITH_PASSWORD.search(line):
        return True
    # Quotes, a comment sign, and the odd spaces that come with a paste must not hide the command's name.
    normal = unicodedata.normalize("NFKC", without_prompt(line)).upper()
    name, *rest = re.findall(r"[^\s\"'“”‘’`#\0\ufeff\u200b]+", normal) or [""]
    if "AUTH" in rest[:-1] or "SETUSER" in rest:
        return True
    match name:
        case "AUTH" | "MIGRATE":
            return bool(rest)
        case "HELLO":
            return rest not in ([], ["2"], ["3"])
        case "ACL":
            return bool(rest) and rest[0] not in _PUBLIC_ACL
        case "CONFIG" | "SENTINEL":
            return rest[:1] != ["GET"] and any(map(_PASSWORD_SETTING.search, rest))
    if name in KNOWN:
        return False
    is_typo = any(SequenceMatcher(None, name[:20], each).ratio() >= 0.7 for each in ("AUTH", "HELLO", "MIGRATE"))
    return is_typo or sorted(name[:5]) == sorted("AUTH") or any(map(_PASSWORD_SETTING.search, [name, *rest]))


def is_secret_command(command: Sequence[bytes]) -> bool:
    """Like `is_secret`, for a command that is already split. Only the start of a huge command is examined."""
    return _is_secret_line(" ".join(word[:8192].decode("utf-8", "replace") for word in command[:64]))


def without_echo(error: str) -> str:
    """Remove the arguments that a server repeats in an error reply."""
    return _ECHO.sub(r"\1", error)


def without_urls(message: str) -> str:
    """Remove the credentials from a message that quotes command-line arguments, even if a space has split the URL."""
    return (
        re.sub(r"://.*@", "://…@", message, flags=re.DOTALL)
        if "://" in message
        else re.sub(r"[^\s(']+@", "…@", message)
    )
