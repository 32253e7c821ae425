"""Tests that the server log keeps working when a line cannot be written."""

from __future__ import annotations

import io

import pytest

from kvnode.runtime.server_log import _Lines

pytestmark = pytest.mark.system


class FlakyFile(io.StringIO):
    """A file that rejects some lines with a full disk or an encoding error."""

    def write(self, text: str) -> int:
        if "no room" in text.splitlines()[-1]:
            raise OSError("No space left on device")
        text.encode("ascii")
        return super().write(text)


def test_unwritable_lines_are_counted_and_logging_continues() -> None:
    file = FlakyFile()
    lines = _Lines()
    lines.open(file)
    for text in ("first\n", "there is no room for this\n", "caf\xe9\n", "last\n"):
        lines.write(text)
    lines.close()
    written = file.getvalue().splitlines()
    assert written == ["first", "(2 log lines were dropped: stderr was blocked or could not be written)", "last"]
