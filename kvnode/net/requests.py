"""Parses client requests: RESP arrays of bulk strings and inline commands, mixed freely and split at any byte.

    *2 CRLF                     an array of two elements
    $3 CRLF  GET CRLF           a bulk string: length, bytes, CRLF
    $3 CRLF  key CRLF
    GET key CRLF                the same command inline (a bare LF is also accepted)

Inline arguments follow the quoting rules of redis-cli (`sdssplitargs`):

    SET greeting "hello\\r\\n"     double quotes: \\n \\r \\t \\b \\a, \\xHH, and \\ before any other character
    SET path 'C:\\new'            single quotes: only \\' is an escape
    SET a pre"fix"               a quote may open inside an argument, but the closing quote must end the argument

Empty lines and arrays of length <= 0 are skipped. Lengths are decimal, with no plus sign, spaces or leading zeros.

There are two parsers. The fast path reads complete, valid arrays and stops at anything else. The incremental parser
handles any input and reports all errors. It buffers only the bytes received and never allocates for a declared length.

Limits: A header or inline line may have 64 KiB, a request 2**31 - 1 arguments, and a bulk string 512 MiB. Beyond these
limits the framing cannot be trusted, so the connection is closed with a protocol error. A request that exceeds
`request_bytes_max` (encoded size) or `arguments_max` is read to its end, discarded, and returned as `Refused`.
Source: https://redis.io/docs/latest/develop/reference/protocol-spec/ and Redis 7.0, networking.c, for the error texts.
"""

from __future__ import annotations

import re
from io import BytesIO
from typing import TYPE_CHECKING, Final

from kvnode.net.refused import Refused
from kvnode.reply import over_limit

if TYPE_CHECKING:
    from mypy_extensions import i64

LINE_BYTES_MAX: Final = 64 * 1024
ARRAY_LENGTH_MAX: Final = 2**31 - 1
ARGUMENTS_MAX: Final = 1024 * 1024  # the highest value of the setting `arguments_max`
BULK_BYTES_MAX: Final = 512 * 1024 * 1024
REQUEST_BYTES_MAX: Final = 64 * 1024 * 1024
LARGE_BULK_BYTES: Final = 64 * 1024
"""A larger bulk string that arrives in pieces gets a buffer of its own, which becomes the argument without a copy."""

NO_BULK: Final = -2
"""The value of `_bulk_size` when no bulk string is pending. Adding 2 for the trailing CRLF gives 0 bytes."""

# These are literals because mypyc does not inline the result of ord().
_STAR: Final = 0x2A
_DOLLAR: Final = 0x24
_CR: Final = 0x0D
_LF: Final = 0x0A
_ZERO: Final = 0x30
# A request starts with '*' or a command name. Any other RESP type byte means that the stream is out of sync. A control
# character or non-ASCII byte indicates another protocol, such as TLS or the peer protocol.
_WORD_BEGINS: Final = set(range(33, 127)) - set(b"$+-:_#,(!=%~>|")
_NO_REQUEST: Final = frozenset(range(256)) - _WORD_BEGINS - set(b" \t\r\n")
# A browser sends these when a web page directs it to this port (cross-protocol scripting).
_HTTP_WORDS: Final = frozenset((b"post", b"host:"))

# The possessive quantifiers (*+) prevent backtracking, so an unclosed quote fails quickly even on a long line.
_WORD: Final = re.compile(
    rb"""
    ([^\s"']*+)
    (?: "((?: \\. | [^"\\] )*+)"
      | '((?: \\' | [^'] )*+)'
    )?
    (?: \s++ | \Z )
    """,
    re.VERBOSE | re.DOTALL,
)
_ESCAPE: Final = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_CONTROLS: Final = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


class Requests:
    """The request parser of one connection.

    `fault` is None, or the error reply to send before the connection is closed.
    """

    def __init__(self, request_bytes_max: int = REQUEST_BYTES_MAX, arguments_max: int = ARGUMENTS_MAX) -> None:
        self.fault: str | None = None
        self.number = 0  # identifies the partial request and changes when a new one starts
        self._request_bytes_max = self._arguments_max = 0
        self._fast_bytes_max: i64 = 0
        self._is_between = True  # no partial request is buffered, and `fault` is None
        self._held = bytearray()  # input that could not be parsed yet
        self._wanted = 0  # the size that `_held` must reach before it is parsed again
        self._arguments: list[bytes] | None = None  # the arguments read so far of the current array
        self._arguments_missing = 0
        self._request_bytes = 0  # the encoded size of that array, up to the end of the last declared bulk string
        self._bulk_size = NO_BULK  # the size of that bulk string until it has been read, less what `_large` has
        self._large: BytesIO | None = None
        self.set_limits(request_bytes_max, arguments_max)

    def set_limits(self, request_bytes_max: int, arguments_max: int) -> None:
        self._request_bytes_max = request_bytes_max
        self._arguments_max = arguments_max
        # A request of this size cannot exceed any limit, because an argument takes at least 6 bytes.
        self._fast_bytes_max = min(request_bytes_max, 6 * min(arguments_max, ARGUMENTS_MAX))

    @property
    def buffered_bytes(self) -> int:
        """The number of bytes buffered for an incomplete request."""
        if self._arguments is None or isinstance(self._arguments, Refused):
            return len(self._held)
        return len(self._held) + self._request_bytes - (self._bulk_size + 2)

    @property
    def buffered_arguments(self) -> int:
        return 0 if self._arguments is None else len(self._arguments)

    @property
    def missing_bytes(self) -> int:
        """The rest of the argument that is being received, by its declared length."""
        return max(0, self._bulk_size - len(self._held))

    @property
    def is_inside_last_argument(self) -> bool:
        return self._arguments_missing == 1 and self._bulk_size != NO_BULK

    def is_inside_bulk(self, size: int) -> bool:
        """Whether the next `size` bytes all belong to the argument that is being received."""
        return len(self._held) + size <= self._bulk_size

    @property
    def is_partial(self) -> bool:
        """Whether a request has been partly received."""
        return not self._is_between and self.fault is None

    def fail(self, fault: str) -> None:
        """Set `fault`, drop the buffered input, and ignore all later input."""
        self.fault = fault
        self._is_between = False
        self._held, self._arguments, self._large = bytearray(), None, None  # These may be large.

    def feed(self, data: bytes) -> list[list[bytes]]:
        """Consume received bytes, and return the commands that they complete, each as a list of name and arguments.

        On a protocol error, set `fault` and return the commands before the error. All later input is ignored.
        """
        commands: list[list[bytes]] = []
        position: i64 = 0
        if self._is_between:
            position = _read_arrays(data, 0, self._fast_bytes_max, commands)
            if position == len(data):
                return commands
            self.number += 1
        elif self.fault is not None:
            return commands
        if self._held:
            self._held += data
            if len(self._held) < self._wanted:
                return commands
            data, self._held = bytes(self._held), bytearray()
        try:
            self._parse(data, position, commands)
            self._is_between = self._arguments is None and not self._held
        except _FaultError as error:
            self.fail(f"ERR Protocol error: {error}")
        if commands:
            self.number += 1
        return commands

    def _parse(self, data: bytes, position: int, commands: list[list[bytes]]) -> None:
        """Append complete commands to `commands`, and keep any incomplete one in the parser state."""
        while position < len(data):
            if self._arguments is not None:
                position = self._read_bulk(data, position, self._arguments)
            elif (end := _read_arrays(data, position, self._fast_bytes_max, commands)) > position:
                position = end
            else:
                position = self._read_line(data, position, commands)
            if self._arguments is not None and not self._arguments_missing:
                commands.append(self._arguments)
                self._arguments = None

    def _read_line(self, data: bytes, position: int, commands: list[list[bytes]]) -> int:
        """Read the header of an array, or an inline command. Return the position after it."""
        if data[position] in _NO_REQUEST:
            raise _FaultError(f"expected '*', got '{_printable(data[position])}'")
        is_array = data[position] == _STAR
        end = self._end_of_line(data, position, "mbulk count string" if is_array else "inline request")
        if is_array and end <= len(data):
            count = _decimal(data[position + 1 : end])
            if count is None or count > ARRAY_LENGTH_MAX:
                raise _FaultError("invalid multibulk length")
            if count > 0:
                self._arguments, self._arguments_missing, self._request_bytes = [], count, end - position
                if count > self._arguments_max:
                    self._arguments = _too_many_arguments(count, self._arguments_max)
        elif end <= len(data) and (words := _read_inline(data[position:end])):
            commands.append(words)
        return end

    def _read_bulk(self, data: bytes, position: int, arguments: list[bytes]) -> int:
        """Read the header or the available data of a bulk string. Return the position after it."""
        if self._bulk_size == NO_BULK:
            if data[position] != _DOLLAR:
                raise _FaultError(f"expected '$', got '{_printable(data[position])}'")
            end = self._end_of_line(data, position, "bulk count string")
            if end > len(data):
                return end
            size = _decimal(data[position + 1 : end])
            if size is None or not 0 <= size <= BULK_BYTES_MAX:
                raise _FaultError("invalid bulk length")
            self._bulk_size = size
            self._request_bytes += end - position + size + 2
            if self._request_bytes > self._request_bytes_max and not isinstance(arguments, Refused):
                text = f"ERR request is too large (the limit is {self._request_bytes_max} bytes)"
                self._arguments = Refused(over_limit(text, "request_bytes_max"))
            return end
        if isinstance(arguments, Refused):  # Skip the data without buffering it.
            passed = min(self._bulk_size, len(data) - position)
            self._bulk_size -= passed
            position += passed
        elif self._large is not None or self._bulk_size > max(LARGE_BULK_BYTES, len(data) - position):
            self._large = self._large or BytesIO()
            passed = self._large.write(data[position : position + self._bulk_size])
            self._bulk_size -= passed
            position += passed
        end = position + self._bulk_size + 2
        if end > len(data):
            return self._hold(data, position, self._bulk_size + 2)
        if data[end - 2] != _CR or data[end - 1] != _LF:
            raise _FaultError("expected CRLF after a bulk")
        if self._large is not None:
            arguments.append(self._large.getvalue())
            self._large = None
        elif not isinstance(arguments, Refused):
            arguments.append(data[position : end - 2])
        self._arguments_missing -= 1
        self._bulk_size = NO_BULK
        return end

    def _end_of_line(self, data: bytes, position: int, kind: str) -> int:
        """Return the position after the line. If it is incomplete, buffer it and return a position past the end."""
        end = data.find(b"\n", position, position + LINE_BYTES_MAX) + 1
        if not end and len(data) - position >= LINE_BYTES_MAX:
            raise _FaultError(f"too big {kind}")
        return end or self._hold(data, position, 0)

    def _hold(self, data: bytes, position: int, wanted: int) -> int:
        """Buffer the rest of `data` for the next chunk. Return a position past the end."""
        self._held, self._wanted = bytearray(data[position:]), wanted
        return len(data) + 1


class _FaultError(Exception):
    """The input is not valid RESP. The message becomes part of `fault`."""


def _too_many_arguments(count: int, limit: int) -> Refused:
    text = f"ERR request has too many arguments ({count}, the limit is {limit})"
    if count > ARGUMENTS_MAX:
        return Refused(f"{text}; split it, because arguments_max cannot exceed {ARGUMENTS_MAX}")
    return Refused(over_limit(text, "arguments_max"))


def _read_arrays(data: bytes, position: i64, bytes_max: i64, commands: list[list[bytes]]) -> i64:
    """Append the complete, valid arrays in the next `bytes_max` bytes to `commands`. Return the position after them.

    This is the hot path. With i64 positions, mypyc compiles it to plain C that allocates only the results.
    """
    end: i64 = min(len(data), position + bytes_max)
    command: list[bytes] = []
    missing: i64 = 0  # the arguments that `command` still needs; 0 between commands
    at = position
    while at < end and data[at] == (_DOLLAR if missing else _STAR):
        start = at = at + 1
        length: i64 = 0
        while at < end and length <= end:  # The second condition prevents an overflow.
            digit: i64 = data[at] - _ZERO
            if not 0 <= digit <= 9:
                break
            length = 10 * length + digit
            at += 1
        if at == start or at + 2 > end or data[at] != _CR or data[at + 1] != _LF:
            break
        if data[start] == _ZERO and (at > start + 1 or not missing):  # A leading zero, or an empty array.
            break
        at += 2
        if not missing:
            missing = length
            continue
        start, at = at, at + length + 2
        if at > end or data[at - 2] != _CR or data[at - 1] != _LF:
            break
        command.append(data[start : at - 2])
        missing -= 1
        if not missing:
            commands.append(command)
            command, position = [], at
    return position


def _read_inline(line: bytes) -> list[bytes]:
    words = split_words(line.removesuffix(b"\n").removesuffix(b"\r"))
    if words is None:
        raise _FaultError("unbalanced quotes in request")
    if words and words[0].lower() in _HTTP_WORDS:
        raise _FaultError("this is not an HTTP server")
    return words


def split_words(line: bytes) -> list[bytes] | None:
    """Split an inline command into arguments. Return [] for a blank line, or None if the quotes are unbalanced."""
    words = []
    position = len(line) - len(line.lstrip())
    while position < len(line):
        word = _WORD.match(line, position)
        if word is None:
            return None
        plain, double, single = word.groups()
        if double is not None:
            plain += _ESCAPE.sub(_unescape, double)
        elif single is not None:
            plain += single.replace(b"\\'", b"'")
        words.append(plain)
        position = word.end()
    return words


def _unescape(escape: re.Match[bytes]) -> bytes:
    digits, character = escape.groups()
    if digits is not None:
        return bytes.fromhex(digits.decode())
    return _CONTROLS.get(character, character)


def _decimal(line: bytes) -> int | None:
    """Parse the number in a header line that includes its CRLF. Return None unless it is a canonical 64-bit integer."""
    digits = line[:-2]
    if not line.endswith(b"\r\n") or len(digits) > 20:
        return None
    magnitude = digits.removeprefix(b"-")
    if not magnitude.isdigit() or (magnitude.startswith(b"0") and digits != b"0"):
        return None
    number = int(digits)
    return number if -(2**63) <= number < 2**63 else None


def _printable(character: int) -> str:
    return chr(character) if 32 <= character < 127 else f"\\x{character:02x}"
