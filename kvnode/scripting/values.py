"""Replies on their way into a script and out of it.

One string, number or nothing crosses as it is. Anything else is nothing, a kind, and what belongs to that kind.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

import msgpack

from kvnode.reply import CommandError, Pairs, Reply, Status, Verbatim

STATUS: Final = 1
ERROR: Final = 2
LIST: Final = 3  # its items follow
PACKED: Final = 4  # MessagePack, with statuses and errors as extensions of these kinds
ENDED: Final = 5  # the script is to end; the reason follows
FAILED: Final = 6  # the script raised an error

ITEMS_MAX: Final = 200  # that cross one by one
ESCAPED_BYTES_MAX: Final = 256  # Escaping invalid UTF-8 is too slow for longer messages.
EXACT_MAX: Final = 2**53
INT64_MIN: Final = -(2**63)
INT64_MAX: Final = 2**63 - 1

_FLAT: Final = frozenset({bytes, type(None)})

Crossing = bytes | int | float | None | tuple[Any, ...]


def into_lua(reply: Any, is_resp3: bool) -> Crossing:
    kind = type(reply)
    if kind is bytes or reply is None:
        return reply  # type: ignore[no-any-return]
    if kind is int:
        return reply if -EXACT_MAX <= reply <= EXACT_MAX else float(reply)
    if isinstance(reply, Status):
        return None, STATUS, _line(reply.text)
    if isinstance(reply, CommandError):
        return None, ERROR, _line(reply.text)
    if kind is list and len(reply) <= ITEMS_MAX and not is_resp3 and _FLAT.issuperset(map(type, reply)):
        return None, LIST, *[False if item is None else item for item in reply]
    plain = _plain(reply, is_resp3)
    return plain if type(plain) is bytes else (None, PACKED, msgpack.packb(plain, use_bin_type=False))


def size_of(crossing: Crossing) -> int:
    """About how many bytes Lua takes for it."""
    if type(crossing) is tuple:
        return sum([len(item) + 60 for item in crossing if type(item) is bytes])
    return len(crossing) if type(crossing) is bytes else 0


def _plain(reply: Any, is_resp3: bool) -> Any:
    """What msgpack can write."""
    if isinstance(reply, Pairs):
        pairs = zip(reply.flat[::2], reply.flat[1::2], strict=True)
        reply = reply.flat if not is_resp3 else dict(pairs) if reply.is_map else [list(pair) for pair in pairs]
    if isinstance(reply, list):
        return [_plain(item, is_resp3) for item in reply]
    if isinstance(reply, dict):
        if is_resp3:
            return {"map": {_plain(key, True): _plain(value, True) for key, value in reply.items()}}
        return [_plain(part, False) for pair in reply.items() for part in pair]
    if isinstance(reply, float):
        return {"double": reply} if is_resp3 else b"%.17g" % reply
    if isinstance(reply, Status):
        return _Extension(STATUS, _line(reply.text))
    if isinstance(reply, CommandError):
        return _Extension(ERROR, _line(reply.text))
    if isinstance(reply, Verbatim):
        reply = reply.text
    return reply.encode("utf-8", "surrogateescape") if isinstance(reply, str) else reply


def _line(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


_Extension = msgpack.ExtType


def out_of_lua(result: Any) -> Reply:
    """What a script returned, where that is a string, a number or nothing."""
    kind = type(result)
    if kind is bytes or result is None:
        return result  # type: ignore[no-any-return]
    if kind is bool:
        return int(result)
    if not INT64_MIN <= result <= INT64_MAX:  # nor is NaN between them
        return INT64_MIN
    return int(result)


def unpacked(data: bytes) -> Reply:
    """What a script returned, where that is a table."""
    reply: Reply = msgpack.unpackb(data, raw=True, strict_map_key=False, ext_hook=_special, object_pairs_hook=_map)
    return reply


def _map(pairs: Iterable[tuple[Reply, Reply]]) -> Reply:
    """A dict would not do: keys may be arrays, and different Lua keys may convert to the same reply."""
    return Pairs([part for pair in pairs for part in pair], is_map=True)


def _special(kind: int, text: bytes) -> Reply:
    return Status(one_line(text)) if kind == STATUS else CommandError(one_line(text))


def one_line(text: bytes) -> str:
    """A status or an error as text; the bytes that are none stay visible."""
    errors = "backslashreplace" if len(text) <= ESCAPED_BYTES_MAX else "replace"
    return text.decode("utf-8", errors).replace("\r", " ").replace("\n", " ")


def word(number: float) -> bytes:
    """A number as an argument of a command."""
    return b"%.17g" % number
