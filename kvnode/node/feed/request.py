"""The arguments of CHANGES. Clients store cursors, so every later release must accept their present forms.

42-1a2b3c4d         after seq 42, whose record has that checksum
0-1a2b3c4d-42-3-7   in the checkpoint at seq 42, whose header has that checksum, after 7 entries of frame 3
"""

from __future__ import annotations

import re
from math import inf
from typing import Final

from kvnode.reply import CommandError
from kvnode.store.execution.arguments import each_option, parse_at_least, printable

COUNT_DEFAULT: Final = 1_000
COUNT_MAX: Final = 100_000
UNCHECKED: Final = -1

_NUMBER: Final = rb"([0-9]{1,18})"
_IN_LOG: Final = re.compile(rb"%b(?:-([0-9a-f]{8}))?" % _NUMBER)
_IN_SNAPSHOT: Final = re.compile(rb"0-([0-9a-f]{8})-%b-([1-9][0-9]{0,17})-%b" % (_NUMBER, _NUMBER))


class Cursor:
    """A position in the log, or in a checkpoint if `frame` is not 0."""

    def __init__(self, seq: int, checksum: int, frame: int = 0, entries: int = 0) -> None:
        self.seq = seq
        self.checksum = checksum
        self.frame = frame
        self.entries = entries

    def encode(self) -> bytes:
        if self.frame:
            return b"0-%08x-%d-%d-%d" % (self.checksum, self.seq, self.frame, self.entries)
        return b"%d-%08x" % (self.seq, self.checksum)


START: Final = Cursor(0, UNCHECKED)
NOW: Final = Cursor(0, UNCHECKED)


def invalid_cursor(text: bytes) -> CommandError:
    return CommandError(f"ERR invalid cursor '{printable(text)}'; use 0, $, a seq or a cursor that CHANGES returned")


def _parse_cursor(text: bytes) -> Cursor:
    if text == b"$":
        return NOW
    if match := _IN_LOG.fullmatch(text):
        seq = int(match[1])
        if match[2]:
            return Cursor(seq, int(match[2], 16))
        return Cursor(seq, UNCHECKED) if seq else START
    if match := _IN_SNAPSHOT.fullmatch(text):
        return Cursor(int(match[2]), int(match[1], 16), int(match[3]), int(match[4]))
    raise invalid_cursor(text)


class FeedRequest:
    """The parsed arguments of CHANGES.

    `block_ms` is 0 without BLOCK, and infinite for BLOCK 0. Invalid arguments raise CommandError."""

    def __init__(self, args: list[bytes]) -> None:
        self.cursor = _parse_cursor(args[1])
        given = list(each_option(args[2:], [b"KEYSONLY"], [b"PREFIX", b"COUNT", b"BLOCK"]))
        if len({value for name, value in given if name == b"PREFIX"}) > 1:
            raise CommandError("ERR CHANGES takes only one PREFIX")
        options = dict(given)
        self.prefix = options.get(b"PREFIX", b"")
        self.is_keys_only = b"KEYSONLY" in options
        self.count = COUNT_DEFAULT
        self.block_ms = 0.0
        if b"COUNT" in options:
            error = f"ERR COUNT must be an integer from 1 to {COUNT_MAX}"
            self.count = parse_at_least(options[b"COUNT"], 1, error)
            if self.count > COUNT_MAX:
                raise CommandError(error)
        if b"BLOCK" in options:
            error = "ERR BLOCK must be a number of milliseconds, or 0 for no limit"
            self.block_ms = float(parse_at_least(options[b"BLOCK"], 0, error)) or inf
