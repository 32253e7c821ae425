"""Parses RESP replies into Python values:

    $…  bytes     :…  int       _, $-1, *-1  None     *…, >…  list     -…  ErrorReply
    #…  bool      ,…  float     %…           dict     +…      Status   =…  Verbatim
    ~…  Members

hiredis does the parsing, but it loses some types that the shell displays differently, such as the status OK and the
string "OK". A reply that may contain such a type is parsed a second time in Python.
"""

from __future__ import annotations

from collections.abc import Callable
from io import BytesIO
from typing import Any

import hiredis

_HiredisReader: Any = hiredis.Reader
_Push: Any = hiredis.PushNotification
_DROPPED = (b"\n+", b"\n=", b"\n(", b"\n~")
"""Line prefixes of the RESP types that hiredis does not distinguish from bulk strings or arrays."""

INCOMPLETE = object()
"""Returned by a Reader until it has received a complete reply."""


class ErrorReply(str):
    """A node's error reply, without the leading '-'."""


class Status(bytes):
    """A RESP simple string. The shell prints it without quotes: OK, not "OK"."""


class Verbatim(bytes):
    """A RESP verbatim string: multi-line text for people, such as the reply to INFO."""


class Members(list[Any]):
    """A RESP set. It is a list, which keeps the order of the reply."""


class Reader:
    """An incremental reply parser. Pass data to `feed`, then call `gets` for the next reply.

    A pushed member list is not a reply, and goes to `on_members`.
    """

    def __init__(self, on_members: Callable[[Any], None] | None = None) -> None:
        self._on_members = on_members
        self._reader = _HiredisReader(replyError=ErrorReply, notEnoughData=INCOMPLETE)
        self._data = [b"\n"]

    def feed(self, data: bytes) -> None:
        self._reader.feed(data)
        self._data.append(data)

    def gets(self) -> Any:
        reply = self._reader.gets()
        while type(reply) is _Push and self._take_members(reply):
            source = BytesIO(b"".join(self._data[1:]))
            _typed(source)
            self._data = [b"\n", source.read()]
            reply = self._reader.gets()
        if reply is INCOMPLETE:
            return reply
        pieces, self._data = self._data, [b"\n"]
        if b"".join(pieces[:2]).startswith(b"\n$"):  # Avoid copying a large bulk string.
            return reply
        data = b"".join(pieces)
        if data.startswith(b"\n~") and not any(data.find(mark, 1) > 0 for mark in _DROPPED):
            return Members(reply)  # Avoid parsing a large set twice.
        return _typed(BytesIO(data[1:])) if any(mark in data for mark in _DROPPED) else reply

    def gets_plain(self) -> Any:
        """Return the next reply as hiredis parsed it. Unlike `gets`, this works with pipelined replies."""
        reply = self._reader.gets()
        while type(reply) is _Push and self._take_members(reply):
            reply = self._reader.gets()
        if reply is not INCOMPLETE:
            self._data = [b"\n"]
        return reply

    def skip_members(self) -> bool:
        """Consume the data that no command has asked for. Return False if more is needed to complete it.

        Raises ConnectionError if it is anything but member lists.
        """
        while (reply := self._reader.gets()) is not INCOMPLETE:
            if type(reply) is not _Push or not self._take_members(reply):
                raise ConnectionError("the server sent a reply without a request")
            if not self._reader.has_data():
                self._data = [b"\n"]
                return True
        return False

    def _take_members(self, push: Any) -> bool:
        if len(push) != 2 or push[0] != b"members":
            return False
        if self._on_members is not None:
            self._on_members(push[1])
        return True

    def has_data(self) -> bool:
        return bool(self._reader.has_data())


def _typed(source: BytesIO) -> Any:
    line = source.readline()
    kind, rest = line[:1], line[1:-2]
    match kind:
        case b"$" | b"=" if rest != b"-1":
            data = source.read(int(rest) + 2)[:-2]
            return Verbatim(data[4:]) if kind == b"=" else data
        case b"+":
            return Status(rest)
        case b"-":
            return ErrorReply(rest.decode("utf-8", "replace"))
        case b":" | b"(":
            return int(rest)
        case b",":
            return float(rest)
        case b"#":
            return rest == b"t"
        case b"%":
            return {_typed(source): _typed(source) for _ in range(int(rest))}
        case b"~":
            return Members(_typed(source) for _ in range(int(rest)))
        case b"*" | b">" if rest != b"-1":
            return [_typed(source) for _ in range(int(rest))]
    return None
