"""Reads the lines of piped input and detects their encoding.

UTF-8 and arbitrary bytes are read line by line. PowerShell and Windows editors write UTF-16 or UTF-32, sometimes
appended to UTF-8 lines. From the first such line, the rest of the input is read to its end and decoded at once.

Lines may end with LF, CR LF or CR. `kvclient.cli.words` handles a lone CR, because it knows whether the CR is quoted.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import BinaryIO

# UTF-32 comes first because its byte-order mark starts with that of UTF-16. Without a mark, UTF-16 is recognized by the
# zero bytes next to ASCII characters, which no command name contains.
_WIDE = {
    "utf-32": re.compile(rb"\xff\xfe\0\0|\0\0\xfe\xff"),
    "utf-16": re.compile(rb"\xff\xfe|\xfe\xff"),
    "utf-16-be": re.compile(rb"\0[ -~]\0[\r -~]"),
    "utf-16-le": re.compile(rb"[ -~]\0[\r -~]"),
}


def read_lines(source: BinaryIO) -> Iterator[str]:
    """Yield the lines of `source`. Invalid UTF-8 becomes surrogate escapes.

    Raises UnicodeDecodeError if UTF-16 or UTF-32 input is truncated or invalid.
    """
    for line in source:
        for encoding, beginning in _WIDE.items():
            if beginning.match(line):
                yield from (line + source.read()).decode(encoding).split("\n")
                return
        yield line.decode("utf-8", "surrogateescape")
