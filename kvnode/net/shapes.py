"""The parser's fast path for commands that differ only in the bytes of their arguments, as most consecutive ones do.

A shape is a request template: the canonical RESP encoding of a command, including its name and the lengths of its
arguments but not their contents.

    *3 CRLF $3 CRLF SET CRLF $16 CRLF | 16 bytes | CRLF $64 CRLF | 64 bytes | CRLF

Input that has the fixed parts at the expected offsets is a valid command, so the arguments can be sliced out without
parsing any lengths. Shapes are learned from commands that the other parsers have read, and are cached by encoded size.
Trying a shape that does not match costs about 10% of a normal parse.
"""

from __future__ import annotations

from typing import Final

SIZE_MAX: Final = 2048
"""Maximum encoded size of a command with a shape. For larger commands, parsing is cheap compared with copying."""
WORDS_MAX: Final = 9
MISSES_MAX: Final = 16
"""Number of misses after which a cached shape is replaced. Learning a shape costs more than parsing one command."""


class Shape:
    """A request template. `size` is the encoded size of one command, and `misses` counts failed matches."""

    def __init__(self, command: list[bytes]) -> None:
        """Build the shape of `command`, which must have at least one argument."""
        name = command[0]
        self._blank = [name] * len(command)
        self._heads: list[bytes] = []  # the fixed bytes before each argument
        self._ends: list[int] = []  # the length of each head plus its argument
        self.size = 0
        self.misses = 0
        head = b"\r\n*%d\r\n$%d\r\n%b\r\n" % (len(command), len(name), name)
        for argument in command[1:]:
            head += b"$%d\r\n" % len(argument)
            end = len(head) + len(argument)
            self._heads.append(head)
            self._ends.append(end)
            self.size += end
            head = b"\r\n"

    def read(self, data: bytes) -> list[list[bytes]] | None:
        """Return the commands in `data` if it consists entirely of commands with this shape, otherwise None."""
        if not data.endswith(b"\r\n"):
            return None
        commands: list[list[bytes]] = []
        heads, ends, blank = self._heads, self._ends, self._blank
        pieces = len(heads)
        data = b"\r\n" + data  # Every head starts with a CRLF, so the first command needs one too.
        position = 0
        size = len(data) - 2
        while position < size:
            command = blank[:]
            for i in range(pieces):
                head = heads[i]
                start = position + len(head)
                if data[position:start] != head:
                    return None
                position += ends[i]
                command[i + 1] = data[start:position]
            commands.append(command)
        return commands if position == size else None


_by_size: Final[list[Shape | None]] = [None] * (SIZE_MAX + 1)


def of_size(size: int) -> Shape | None:
    """Return the cached shape for commands of `size` bytes, if any."""
    return _by_size[size] if size <= SIZE_MAX else None


def learn(command: list[bytes], size: int) -> Shape | None:
    """Record a command that no shape matched, and return the shape to use for commands of `size` bytes.

    The command's own shape is cached if there is none for that size yet, or if the cached one has missed too often.
    """
    if size > SIZE_MAX or not 2 <= len(command) <= WORDS_MAX:
        return None
    known = _by_size[size]
    if known is not None:
        known.misses += 1
        if known.misses < MISSES_MAX:
            return known
    shape = Shape(command)
    if shape.size == size:
        _by_size[size] = shape
    return _by_size[size]
