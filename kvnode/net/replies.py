"""Encodes replies (kvnode.reply) as RESP2 or RESP3.

    reply           RESP2               RESP3
    Status          +OK                 +OK
    CommandError    -ERR text           -ERR text
    int             :42                 :42
    bytes, str      $5 CRLF hello       $5 CRLF hello
    None            $-1                 _
    NullArray       *-1                 _
    list            *2 …                *2 …
    dict            *4, flat            %2 …
    Pairs           *4, flat or *2 *2 … *2 *2 … or %2 …
    Rows            *2 …                *2 …
    Members         *2 …                ~2 …
    Resp3Value      its fallback        its data
    Verbatim        $5 CRLF hello       =9 CRLF txt:hello

Status and error replies are single lines. Any CR or LF in them is replaced with a space, so that text supplied by a
client cannot end the reply early and inject another.
Source: https://redis.io/docs/latest/develop/reference/protocol-spec/
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

from kvnode.invariant import InvariantError
from kvnode.reply import OK, CommandError, Encoded, Members, NullArray, Pairs, Reply, Resp3Value, Rows, Status, Verbatim

RESP2: Final = 2
RESP3: Final = 3

OK_BYTES: Final = b"+OK\r\n"
NULL_BYTES: Final = {RESP2: b"$-1\r\n", RESP3: b"_\r\n"}
SLICE_ELEMENTS: Final = 5_000
"""Array elements encoded between pauses, about 1 to 2 ms of work."""
ROW_ELEMENTS: Final = 4
ROW_BYTES_PER_ELEMENT: Final = 16
"""A row of `Rows` counts as a few elements, and as more the longer its encoding is."""

SMALL_BULKS: Final = [b"$%d\r\n" % size for size in range(1024)]
# Most integer replies are small, such as the results of EXISTS and DEL.
_SMALL_INTEGERS: Final = tuple(b":%d\r\n" % number for number in range(256))
LONG_BYTES: Final = 16 * 1024
_NO_LINE_ENDS: Final = str.maketrans("\r\n", "  ")


def encode(reply: Reply, protocol: int) -> bytes:
    """Encode `reply` for RESP version `protocol`, which is 2 or 3."""
    if reply is OK:
        return OK_BYTES
    if isinstance(reply, bytes):
        size = len(reply)
        if size >= LONG_BYTES:
            return b"".join((b"$%d\r\n" % size, reply, b"\r\n"))  # `join` lets the pulse thread run.
        return SMALL_BULKS[size] + reply + b"\r\n" if size < len(SMALL_BULKS) else b"$%d\r\n%b\r\n" % (size, reply)
    if reply is None:
        return NULL_BYTES[protocol]
    if isinstance(reply, int):
        return _SMALL_INTEGERS[reply] if 0 <= reply < 256 else b":%d\r\n" % reply
    if isinstance(reply, list):
        parts = [b"*%d\r\n" % len(reply)]
        _append_all(parts, reply, protocol)
        return b"".join(parts)
    return _encode_rare(reply, protocol)


def _append_all(parts: list[bytes], elements: list[Reply], protocol: int) -> None:
    for element in elements:
        if isinstance(element, bytes) and len(element) >= LONG_BYTES:
            parts += (b"$%d\r\n" % len(element), element, b"\r\n")  # Large values are copied only by the final join.
        else:
            parts.append(encode(element, protocol))


def encode_error(text: str) -> bytes:
    """Encode an error reply. `text` starts with the error code and has no leading '-'."""
    return b"-%b\r\n" % _line(text)


def _encode_rare(reply: Reply, protocol: int) -> bytes:
    if isinstance(reply, Status):
        return b"+%b\r\n" % _line(reply.text)
    if isinstance(reply, CommandError):
        return encode_error(reply.text)
    if isinstance(reply, Encoded):
        return reply.data
    if isinstance(reply, NullArray):
        return b"*-1\r\n" if protocol == RESP2 else NULL_BYTES[protocol]
    if isinstance(reply, str):
        return encode(_utf8(reply), protocol)
    if isinstance(reply, Verbatim):
        text = reply.text.encode("utf-8", "surrogateescape")  # The text may contain a path that is not UTF-8.
        return b"=%d\r\ntxt:%b\r\n" % (len(text) + 4, text) if protocol == RESP3 else encode(text, protocol)
    if isinstance(reply, dict):
        header = b"%%%d\r\n" % len(reply) if protocol == RESP3 else b"*%d\r\n" % (2 * len(reply))
        return header + b"".join([encode(part, protocol) for pair in reply.items() for part in pair])
    if isinstance(reply, Pairs):
        return _encode_pairs(reply, protocol)
    if isinstance(reply, Members):
        parts = [_header(reply, protocol)]
        _append_all(parts, reply.items, protocol)
        return b"".join(parts)
    if isinstance(reply, Resp3Value):
        return reply.data if protocol == RESP3 else encode(reply.fallback, protocol)
    raise InvariantError(f"not a reply: {reply!r}")


def _header(reply: list[Reply] | Pairs | Members, protocol: int) -> bytes:
    if isinstance(reply, list):
        return b"*%d\r\n" % len(reply)
    if isinstance(reply, Members):
        return (b"~%d\r\n" if protocol == RESP3 else b"*%d\r\n") % len(reply.items)
    if isinstance(reply, Rows) or _has_pair_headers(reply, protocol):
        return b"*%d\r\n" % (len(reply.flat) // 2)
    return b"%%%d\r\n" % (len(reply.flat) // 2) if protocol == RESP3 else b"*%d\r\n" % len(reply.flat)


def _has_pair_headers(reply: Pairs, protocol: int) -> bool:
    return reply.is_nested if protocol == RESP2 else not reply.is_map


def _encode_pairs(reply: Pairs, protocol: int) -> bytes:
    parts, flat = [_header(reply, protocol)], reply.flat
    if isinstance(reply, Rows):
        for i in range(0, len(flat), 2):
            parts.append(encode(reply.decode(flat[i], flat[i + 1]), protocol))
    elif _has_pair_headers(reply, protocol):
        for i in range(0, len(flat), 2):
            parts.append(b"*2\r\n")
            _append_all(parts, flat[i : i + 2], protocol)
    else:
        _append_all(parts, flat, protocol)
    return b"".join(parts)


def encode_in_slices(reply: Reply, protocol: int) -> Generator[None, None, bytes]:
    """Encode a reply of any size incrementally. The generator yields every few milliseconds and returns the bytes."""
    if not isinstance(reply, (list, Pairs, Members)):
        return encode(reply, protocol)
    encoder = _SlicedEncoder(protocol)
    yield from encoder.add(reply)
    yield
    return b"".join(encoder.done + encoder.parts)


class _SlicedEncoder:
    """Encodes one large reply in slices.

    `parts` is the output of the current slice, and `done` is that of the earlier ones."""

    def __init__(self, protocol: int) -> None:
        self.parts: list[bytes] = []
        self.done: list[bytes] = []
        self._protocol = protocol
        self._work = 0  # elements in this slice, at any depth
        self._has_long = False

    def add(self, reply: list[Reply] | Pairs | Members) -> Generator[None, None, None]:
        protocol, parts = self._protocol, self.parts
        parts.append(_header(reply, protocol))
        if isinstance(reply, Rows):
            for row in reply.elements():
                parts.append(encode(row, protocol))
                if self._is_due(ROW_ELEMENTS + len(parts[-1]) // ROW_BYTES_PER_ELEMENT):
                    yield
            return
        elements = reply if isinstance(reply, list) else reply.items if isinstance(reply, Members) else reply.flat
        has_pair_headers = isinstance(reply, Pairs) and _has_pair_headers(reply, protocol)
        for i in range(len(elements)):
            element = elements[i]
            if has_pair_headers and i % 2 == 0:
                parts.append(b"*2\r\n")
            if isinstance(element, bytes) and len(element) >= LONG_BYTES:
                parts += (b"$%d\r\n" % len(element), element, b"\r\n")
                self._has_long = True
            elif isinstance(element, bytes) or not isinstance(element, (list, Pairs, Members)):
                parts.append(encode(element, protocol))
            else:
                yield from self.add(element)
            if self._is_due(1):
                yield

    def _is_due(self, work: int) -> bool:
        """Count work, and end the slice if it is full. Large values are copied only by the final join."""
        self._work += work
        if self._work < SLICE_ELEMENTS:
            return False
        self.done += self.parts if self._has_long else [b"".join(self.parts)]
        self.parts.clear()
        self._work, self._has_long = 0, False
        return True


def _line(text: str) -> bytes:
    if "\r" in text or "\n" in text:
        text = text.translate(_NO_LINE_ENDS)
    return _utf8(text)


def _utf8(text: str) -> bytes:
    # Text that quotes a client's bytes may contain surrogates, which UTF-8 cannot encode.
    return text.encode("utf-8", "replace")
