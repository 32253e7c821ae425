"""The values that a command's evaluation returns, before they are encoded for a client.

Status          a simple string, "+OK"
CommandError    an error reply, "-ERR …"; raised or returned
bytes, str      a bulk string (str as UTF-8)
int             an integer
None            null
list            an array of replies
dict            a map (RESP3), a flat array (RESP2)
Pairs           an array of pairs or a map (RESP3), a flat array or an array of pairs (RESP2)
Rows            an array whose elements are built while it is encoded
Members         a set (RESP3), an array (RESP2)
Resp3Value      a double, boolean, big number or verbatim string (RESP3), a bulk string or an integer (RESP2)
Verbatim        human-readable text, "=txt:…" (RESP3), a bulk string (RESP2)
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, Union


class Status:
    """A simple string reply. `text` has no CR or LF."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text

    def __repr__(self) -> str:
        return f"+{self.text}"


class Encoded:
    """A reply that is already encoded as RESP."""

    __slots__ = ("data",)

    def __init__(self, data: bytes) -> None:
        self.data = data

    def __repr__(self) -> str:
        return repr(self.data)


class NullArray:
    """The null array of RESP2. RESP3 encodes it as an ordinary null."""

    __slots__ = ()


class Verbatim:
    """Human-readable, multi-line text."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text

    def __repr__(self) -> str:
        return f"={self.text!r}"


class Pairs:
    """A list of field-value pairs, stored in `flat` as alternating fields and values.

    Unlike a dict, it may repeat a field and never pauses to rehash. If `is_map` is set, RESP3 clients receive a map.
    If `is_nested` is set, RESP2 clients receive an array of pairs instead of a flat array.
    """

    __slots__ = ("flat", "is_map", "is_nested")

    def __init__(self, flat: list[Reply], *, is_map: bool = False, is_nested: bool = False) -> None:
        self.flat = flat
        self.is_map = is_map
        self.is_nested = is_nested

    def __repr__(self) -> str:
        return f"Pairs is_map={self.is_map} {self.flat!r}"


class Rows(Pairs):
    """An array with one element for each pair of bytes in `flat`. `decode` builds the element from the pair alone.

    The elements never exist all at once. Collecting or freeing a million nested lists would pause the node."""

    __slots__ = ("decode",)

    def __init__(self, flat: list[Reply], decode: Callable[[Any, Any], Reply]) -> None:
        super().__init__(flat)
        self.decode = decode

    def elements(self) -> Iterator[Reply]:
        for i in range(0, len(self.flat), 2):
            yield self.decode(self.flat[i], self.flat[i + 1])


class Members:
    """The members of a set."""

    __slots__ = ("items",)

    def __init__(self, items: list[Reply]) -> None:
        self.items = items

    def __repr__(self) -> str:
        return f"~{self.items!r}"


class Resp3Value:
    """A scalar of a type that only RESP3 has. `data` is its RESP3 encoding, and RESP2 clients receive `fallback`."""

    __slots__ = ("data", "fallback")

    def __init__(self, data: bytes, fallback: bytes | int) -> None:
        self.data = data
        self.fallback = fallback

    def __repr__(self) -> str:
        return repr(self.data)


class CommandError(Exception):
    """An error reply: `text` begins with its code ("ERR", "CLUSTERDOWN", "UNKNOWN", …), without the leading '-'."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.text = text

    def __repr__(self) -> str:
        return f"-{self.text}"


class CommandAborted(CommandError):
    """An error that aborts a command partway. All of the command's effects are rolled back."""


def transferring(leader: str) -> str:
    """Return INFO's `why_no_writes` during a leadership transfer. `kvnode transfer-leader` recognizes this text."""
    return f"{leader} is transferring leadership"


RAISE_IT: Final = "; raise it with `kvnode config set`"
"""Ends an error that has named a limit on a single key, value or pattern."""


def over_limit(text: str, setting: str) -> str:
    """Return the text of an error for work that exceeds a setting in `settings.WORK_LIMITS`.

    The client's node recognizes the advice, and counts and logs the error (node/stats/error_stats.py)."""
    return f"{text}; raise {setting} with `kvnode config set`"


# This needs Union instead of |, because the alias has forward references and other aliases use it at run time.
Reply = Union[  # noqa: UP007
    Status, Encoded, NullArray, Verbatim, Pairs, Members, Resp3Value, CommandError,
    bytes, str, int, list["Reply"], dict["Reply", "Reply"], None,
]  # fmt: skip

OK: Final = Status("OK")
