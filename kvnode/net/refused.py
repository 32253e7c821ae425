"""The placeholder that the parser returns for a request that is too large to buffer."""

from __future__ import annotations


class Refused(list[bytes]):
    """A request that exceeded a size limit. It looks like a command with an empty name. `text` is its error reply."""

    def __init__(self, text: str) -> None:
        super().__init__((b"",))
        self.text = text
